-- The fast path of `struct.unpack`, which scripts call for each element of a collection.
--
-- Passing values to Rust and back takes longer than decoding them. So Luau's `string.unpack` reads the formats
-- that it has an equivalent for. All others, and all errors, are left to `structs.rs`.
local globals, host = ...
local native, finish = host.struct.unpack, host.finish_native

-- `string.unpack` cannot be interrupted.
local MAX_FORMAT_LENGTH = 32

local OPTIONS = {
    ["<"] = "<", [">"] = ">", f = "f", d = "d",
    b = "i1", h = "i2", i = "i4", l = "i8",
    B = "I1", H = "I2", I = "I4", L = "I8",
    Bc0 = "s1", Hc0 = "s2", Ic0 = "s4", Lc0 = "s8",
}

local function translate(format)
    local result = "<"
    for option in string.gmatch(format, ".c?%d*") do
        if not OPTIONS[option] then
            return nil
        end
        result ..= OPTIONS[option]
    end
    return result
end

-- The values are tables, because strings are never removed from a weak table.
local translations = setmetatable({}, {
    __mode = "v",
    __index = function(cache, format)
        local translation = { format = translate(format) }
        cache[format] = translation
        return translation
    end,
})

local function finish_fast(format, data, start, is_ok, ...)
    if is_ok then
        return ...
    end
    return finish("unpack", 4, native(format, data, start))
end

function globals.struct.unpack(...)
    local format, data, start = ...
    local is_usual = type(format) == "string" and #format <= MAX_FORMAT_LENGTH and type(data) == "string"
        and (start == nil or type(start) == "number" and start >= 1 and start <= #data)
    local translated = is_usual and translations[format].format
    if translated then
        return finish_fast(format, data, start, pcall(string.unpack, translated, data, start))
    end
    return finish("unpack", 3, native(...))
end
