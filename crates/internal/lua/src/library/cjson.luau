-- The `cjson` library.
local globals, host = ...

globals.cjson = {
    null = host.null,

    encode = function(...)
        if select("#", ...) ~= 1 then
            error("bad argument #1 to 'encode' (expected 1 argument)", 2)
        end
        local result, message = host.encode_json(...)
        return if message then error(message, 2) else result
    end,

    decode = function(text)
        if type(text) ~= "string" and type(text) ~= "number" then
            error("bad argument #1 to 'decode' (string expected, got " .. type(text) .. ")", 2)
        end
        local result, message = host.decode_json(if type(text) == "string" then text else globals.tostring(text))
        return if message then error(message, 2) else result
    end,
}
