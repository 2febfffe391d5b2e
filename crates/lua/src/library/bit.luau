-- The `bit` library (LuaBitOp): operations on signed 32-bit integers.
local globals = ...

-- Adding and subtracting this number rounds to the nearest integer, as LuaBitOp does.
local ROUNDING = 2 ^ 52 + 2 ^ 51

local function unsigned(value, position, name)
    local number = tonumber(value)
    if not number then
        local message = "bad argument #%d to '%s' (number expected, got %s)"
        error(string.format(message, position, name, type(value)), 3)
    end
    local bits = (number + ROUNDING - ROUNDING) % 2 ^ 32
    return if bits == bits then bits else 0
end

local function signed(bits)
    return if bits >= 2 ^ 31 then bits - 2 ^ 32 else bits
end

local bit = {}
globals.bit = bit

for name, operation in { tobit = bit32.bor, bnot = bit32.bnot, bswap = bit32.byteswap } do
    bit[name] = function(value)
        return signed(operation(unsigned(value, 1, name)))
    end
end

for name, operation in { band = bit32.band, bor = bit32.bor, bxor = bit32.bxor } do
    bit[name] = function(...)
        local values = table.pack(...)
        local bits = unsigned(values[1], 1, name)
        for position = 2, values.n do
            bits = operation(bits, unsigned(values[position], position, name))
        end
        return signed(bits)
    end
end

local shifts = {
    lshift = bit32.lshift,
    rshift = bit32.rshift,
    arshift = bit32.arshift,
    rol = bit32.lrotate,
    ror = bit32.rrotate,
}
for name, operation in shifts do
    bit[name] = function(value, count)
        return signed(operation(unsigned(value, 1, name), unsigned(count, 2, name) % 32))
    end
end

function bit.tohex(value, digits)
    digits = if digits == nil then 8 else signed(unsigned(digits, 2, "tohex"))
    local text = string.format(if digits < 0 then "%08X" else "%08x", unsigned(value, 1, "tohex"))
    return string.sub(text, 9 - math.min(math.abs(digits), 8))
end
