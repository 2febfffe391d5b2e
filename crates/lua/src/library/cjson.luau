-- The `cjson` library.
local globals, host = ...

local function unwrap(result, message)
    if message then
        error(message, 3)
    end
    return result
end

globals.cjson = {
    null = host.null,

    encode = function(...)
        if select("#", ...) ~= 1 then
            error("bad argument #1 to 'encode' (expected 1 argument)", 2)
        end
        return unwrap(host.encode_json(...))
    end,

    decode = function(text)
        if type(text) ~= "string" and type(text) ~= "number" then
            error("bad argument #1 to 'decode' (string expected, got " .. type(text) .. ")", 2)
        end
        return unwrap(host.decode_json(globals.tostring(text)))
    end,
}
