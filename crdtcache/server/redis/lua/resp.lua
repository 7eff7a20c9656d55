-- Converts between replies in RESP and values of Lua, by the rules of Redis.

local concat, find, format, gsub, sub = table.concat, string.find, string.format, string.gsub, string.sub
local DEEPEST = 1000

-- The value of the reply that begins at `at`, and where the next one begins.
local function read(reply, at)
    local stop = find(reply, "\r\n", at, true)
    local kind, line = sub(reply, at, at), sub(reply, at + 1, stop - 1)
    at = stop + 2
    if kind == "+" then return { ok = line }, at end
    if kind == "-" then return { err = line }, at end
    if kind == "_" then return nil, at end
    local number = tonumber(line)
    if kind == ":" then return number, at end
    if number < 0 then return false, at end
    if kind == "$" then return sub(reply, at, at + number - 1), at + number + 2 end
    local items = {}
    for index = 1, number do
        local name = index
        if kind == "%" then name, at = read(reply, at) end
        items[name], at = read(reply, at)
    end
    return kind == "%" and { map = items } or items, at
end

local function line(kind, text)
    return kind .. gsub(text, "[\r\n]", " ") .. "\r\n"
end

local function bulk(text)
    return "$" .. #text .. "\r\n" .. text .. "\r\n"
end

-- The reply for `value`. `version` is the protocol of the client, and `spoken` the one that the script has chosen.
local function write(value, version, spoken)
    local out, null = {}, version == 2 and "$-1\r\n" or "_\r\n"
    local append

    local function append_table(items, depth)
        if depth > DEEPEST then error("reached lua stack limit", 0) end
        local at, count = #out + 1, 0
        local err, ok, double = rawget(items, "err"), rawget(items, "ok"), rawget(items, "double")
        local map, set = rawget(items, "map"), rawget(items, "set")
        local big, verbatim = rawget(items, "big_number"), rawget(items, "verbatim_string")
        out[at] = "" -- the header, once the items are counted
        if type(err) == "string" then
            out[at] = line("-", err)
        elseif type(ok) == "string" then
            out[at] = line("+", ok)
        elseif type(double) == "number" then
            out[at] = version == 2 and bulk(format("%.17g", double)) or format(",%.17g\r\n", double)
        elseif type(big) == "string" then
            out[at] = version == 2 and bulk((gsub(big, "[\r\n]", " "))) or line("(", big)
        elseif type(verbatim) == "table" and type(verbatim.format) == "string" and type(verbatim.string) == "string" then
            local text = sub(verbatim.format .. "   ", 1, 3) .. ":" .. verbatim.string
            out[at] = version == 2 and bulk(verbatim.string) or "=" .. sub(bulk(text), 2)
        elseif type(map) == "table" then
            for name, each in next, map do
                append(name, depth + 1)
                append(each, depth + 1)
                count = count + 1
            end
            out[at] = version == 2 and line("*", 2 * count) or line("%", count)
        elseif type(set) == "table" then
            for name in next, set do
                append(name, depth + 1)
                count = count + 1
            end
            out[at] = line(version == 2 and "*" or "~", count)
        else
            for index, each in ipairs(items) do
                append(each, depth + 1)
                count = index
            end
            out[at] = line("*", count)
        end
    end

    function append(each, depth)
        local kind = type(each)
        if kind == "table" then
            append_table(each, depth)
        elseif kind == "string" then
            out[#out + 1] = bulk(each)
        elseif kind == "number" then
            out[#out + 1] = format(":%d\r\n", each)
        elseif kind ~= "boolean" or (spoken == 2 and not each) then
            out[#out + 1] = null
        elseif spoken == 3 and version == 3 then
            out[#out + 1] = each and "#t\r\n" or "#f\r\n"
        else
            out[#out + 1] = each and ":1\r\n" or ":0\r\n"
        end
    end

    append(value, 1)
    return concat(out)
end

return { read = read, write = write }
