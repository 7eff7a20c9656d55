-- The library `cjson` with the settings that it has in Redis. Python parses, and this file writes.

local concat, format, gsub = table.concat, string.format, string.gsub
local DEEPEST = 1000
local null = newproxy()

local ESCAPES = { ['"'] = '\\"', ["\\"] = "\\\\", ["/"] = "\\/", ["\127"] = "\\u007f" }
for byte = 0, 31 do ESCAPES[string.char(byte)] = format("\\u%04x", byte) end
for char, letter in pairs({ ["\b"] = "b", ["\t"] = "t", ["\n"] = "n", ["\f"] = "f", ["\r"] = "r" }) do
    ESCAPES[char] = "\\" .. letter
end

local function refuse(value, reason)
    error("Cannot serialise " .. type(value) .. ": " .. reason, 0)
end

-- The length of `items` as a JSON array; 0 if it is an object.
local function array_length(items)
    local count, last = 0, 0
    for name in next, items do
        if type(name) ~= "number" or name < 1 or name % 1 ~= 0 then return 0 end
        count, last = count + 1, math.max(last, name)
    end
    if last > 10 and last > 2 * count then refuse(items, "excessively sparse array") end
    return last
end

local function encode(value, depth)
    local kind = type(value)
    if value == nil or value == null then return "null" end
    if kind == "boolean" then return tostring(value) end
    if kind == "string" then return '"' .. gsub(value, '[%c"\\/]', ESCAPES) .. '"' end
    if kind == "number" then
        if value - value ~= 0 then refuse(value, "must not be NaN or Inf") end
        return format("%.14g", value)
    end
    if kind ~= "table" then refuse(value, "type not supported") end
    if depth > DEEPEST then error("Cannot serialise, excessive nesting (" .. depth .. ")", 0) end
    local parts, length = {}, array_length(value)
    if length > 0 then
        for index = 1, length do parts[index] = encode(rawget(value, index), depth + 1) end
        return "[" .. concat(parts, ",") .. "]"
    end
    for name, each in next, value do
        if type(name) ~= "string" and type(name) ~= "number" then refuse(name, "table key must be a number or string") end
        parts[#parts + 1] = encode(tostring(name)) .. ":" .. encode(each, depth + 1)
    end
    return "{" .. concat(parts, ",") .. "}"
end

-- `decode(text, null)` returns the value, or else nil and the reason.
return function(decode)
    return {
        null = null,
        encode = function(value) return encode(value, 1) end,
        decode = function(text)
            if type(text) ~= "string" and type(text) ~= "number" then
                error("bad argument #1 to 'decode' (string expected, got " .. type(text) .. ")", 2)
            end
            local value, reason = decode(tostring(text), null)
            if reason then error(reason, 2) end
            return value
        end,
    }
end
