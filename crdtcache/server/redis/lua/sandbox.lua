-- The world that a script sees: `GLOBALS`, and nothing else of this Lua state.
--
-- Each run gets an empty table as its globals, and an empty one for each library. They read through to the shared
-- tables, and their metatables are hidden. So even `rawset` changes nothing for the next script.

local CHUNK = "@user_script"
local GLOBALS = {}
for name in string.gmatch([[
    _VERSION assert error gcinfo getmetatable ipairs next pairs rawequal rawget rawset select setmetatable
    tonumber tostring type unpack xpcall coroutine math string table
]], "%S+") do
    GLOBALS[name] = _G[name]
end
string.dump = nil
getmetatable("").__metatable = false -- it leads to the real `string`

local function refuse_change()
    error("Attempt to modify a readonly table", 2)
end

local VIEWS = {} -- the metatable of a read-only view, by library
local function view(library)
    VIEWS[library] = VIEWS[library] or { __index = library, __newindex = refuse_change, __metatable = false }
    return setmetatable({}, VIEWS[library])
end

local ENVIRONMENT = { __newindex = refuse_change, __metatable = false }
function ENVIRONMENT.__index(globals, name)
    local value = GLOBALS[name]
    if name == "_G" then return globals end
    if value == nil then error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2) end
    if type(value) == "table" then value = view(value) end
    rawset(globals, name, value)
    return value
end

-- As in Redis, `pcall` returns the text of an error that `redis.call` has raised.
local function with_text(ok, ...)
    local failure = ...
    if not ok and type(failure) == "table" and type(rawget(failure, "err")) == "string" then return false, failure.err end
    return ok, ...
end
function GLOBALS.pcall(...) return with_text(pcall(...)) end

-- Wraps a function of Python, because its exceptions are objects that no script may get.
local function from_python(call)
    return function(...)
        local ok, value, reason = pcall(call, ...)
        if not ok then error("not enough memory", 0) end
        return value, reason
    end
end

-- The error handler of a run: the text of the error, and the line of the script if a tail call has not erased it.
local function describe(failure)
    local text = type(failure) == "table" and rawget(failure, "err")
    if type(text) ~= "string" then text = type(failure) == "table" and "ERR unknown error" or "ERR " .. tostring(failure) end
    for level = 2, 20 do
        local frame = debug.getinfo(level, "Sl")
        if frame and frame.source == CHUNK then return { text = text, line = frame.currentline } end
    end
    return { text = text }
end

-- `host` has the functions of Python and the limit of memory. Returns the function that runs one script.
return function(host, resp, make_cjson)
    local ask, sha1 = from_python(host.ask), from_python(host.sha1)
    local spoken -- the protocol of the replies to `redis.call`
    local compiled = setmetatable({}, { __mode = "v" })

    local rep = string.rep
    function string.rep(text, count) -- fails at once, and not when the memory is full
        if type(text) == "string" and #text * (tonumber(count) or 0) > host.memory then error("not enough memory", 0) end
        return rep(text, count)
    end

    local redis = { LOG_DEBUG = 0, LOG_VERBOSE = 1, LOG_NOTICE = 2, LOG_WARNING = 3 }
    redis.REDIS_VERSION, redis.REDIS_VERSION_NUM = "7.4.0", 0x070400
    redis.REPL_NONE, redis.REPL_AOF, redis.REPL_SLAVE, redis.REPL_REPLICA, redis.REPL_ALL = 0, 1, 2, 2, 3
    GLOBALS.redis, GLOBALS.cjson = redis, make_cjson(from_python(host.decode))

    function redis.pcall(...)
        local parts, count = { ... }, select("#", ...)
        if count == 0 then return { err = "ERR Please specify at least one argument for this redis lib call" } end
        for index = 1, count do
            if type(parts[index]) == "number" then parts[index] = string.format("%.17g", parts[index]) end
            if type(parts[index]) ~= "string" then
                return { err = "ERR Lua redis lib command arguments must be strings or integers" }
            end
        end
        return (resp.read(ask(spoken, parts), 1))
    end

    function redis.call(...)
        local reply = redis.pcall(...)
        if type(reply) == "table" and reply.err then error(reply) end
        return reply
    end

    function redis.error_reply(text)
        if type(text) ~= "string" then return { err = "ERR wrong number or type of arguments" } end
        text = string.gsub(text, "^%-", "")
        return { err = string.find(text, " ", 1, true) and text or "ERR " .. text }
    end

    function redis.status_reply(text)
        return type(text) == "string" and { ok = text } or { err = "ERR wrong number or type of arguments" }
    end

    function redis.sha1hex(...)
        if select("#", ...) ~= 1 then error({ err = "ERR wrong number of arguments" }) end
        local text = ...
        return (sha1((type(text) == "string" or type(text) == "number") and tostring(text) or ""))
    end

    function redis.setresp(version)
        if version ~= 2 and version ~= 3 then error({ err = "ERR RESP version must be 2 or 3." }) end
        spoken = version
    end

    function redis.replicate_commands() return true end -- scripts for Redis 3 and 4 begin with it
    function redis.log() end

    function redis.set_repl(targets)
        if targets ~= redis.REPL_ALL then error({ err = "ERR each write is replicated, so only REPL_ALL is supported" }) end
    end

    local function compile(source)
        if string.byte(source) == 27 then return nil, "user_script:1: bytecode is not accepted" end
        return loadstring(source, CHUNK)
    end

    -- Returns the reply for the client, or nil if the memory was full, or nil and why the script does not compile.
    return function(source, digest, version, keys, args)
        local script, fault = compiled[digest], nil
        if not script then script, fault = compile(source) end
        if not script then return nil, fault end
        compiled[digest] = script
        if not keys then return resp.write(digest, version) end

        spoken = 2
        setfenv(script, setmetatable({ KEYS = keys, ARGV = args }, ENVIRONMENT))
        local ok, result = xpcall(function()
            local value = script()
            return resp.write(value, version, spoken)
        end, describe)
        setfenv(script, {})
        if ok then return result end
        if type(result) ~= "table" then result = { text = "ERR " .. tostring(result) } end -- `describe` was not called
        if result.text == "ERR not enough memory" then return nil end
        local line = result.line or (string.find(source, "\n", 1, true) and "?" or 1)
        return resp.write({ err = result.text .. " script: " .. digest .. ", on " .. CHUNK .. ":" .. line .. "." }, version)
    end
end
