-- The `bit` library (LuaBitOp): operations on signed 32-bit integers.
--
-- Each function names its operation, because Luau runs a built-in without a call only if it is named directly.
local globals, host = ...
local to_number = host.arguments.number

-- Adding and subtracting this number rounds to the nearest integer, as LuaBitOp does.
local ROUNDING = 2 ^ 52 + 2 ^ 51

local function unsigned(value, position, name)
    local bits = ((tonumber(value) or to_number(value, position, name)) + ROUNDING - ROUNDING) % 2 ^ 32
    return if bits == bits then bits else 0
end

local function signed(bits)
    return if bits >= 2 ^ 31 then bits - 2 ^ 32 else bits
end

local bit = {}
globals.bit = bit

function bit.tobit(value)
    return signed(unsigned(value, 1, "tobit"))
end

function bit.bnot(value)
    return signed(bit32.bnot(unsigned(value, 1, "bnot")))
end

function bit.bswap(value)
    return signed(bit32.byteswap(unsigned(value, 1, "bswap")))
end

function bit.band(first, ...)
    local bits = unsigned(first, 1, "band")
    for index = 1, select("#", ...) do
        bits = bit32.band(bits, unsigned((select(index, ...)), index + 1, "band"))
    end
    return signed(bits)
end

function bit.bor(first, ...)
    local bits = unsigned(first, 1, "bor")
    for index = 1, select("#", ...) do
        bits = bit32.bor(bits, unsigned((select(index, ...)), index + 1, "bor"))
    end
    return signed(bits)
end

function bit.bxor(first, ...)
    local bits = unsigned(first, 1, "bxor")
    for index = 1, select("#", ...) do
        bits = bit32.bxor(bits, unsigned((select(index, ...)), index + 1, "bxor"))
    end
    return signed(bits)
end

function bit.lshift(value, count)
    return signed(bit32.lshift(unsigned(value, 1, "lshift"), unsigned(count, 2, "lshift") % 32))
end

function bit.rshift(value, count)
    return signed(bit32.rshift(unsigned(value, 1, "rshift"), unsigned(count, 2, "rshift") % 32))
end

function bit.arshift(value, count)
    return signed(bit32.arshift(unsigned(value, 1, "arshift"), unsigned(count, 2, "arshift") % 32))
end

function bit.rol(value, count)
    return signed(bit32.lrotate(unsigned(value, 1, "rol"), unsigned(count, 2, "rol") % 32))
end

function bit.ror(value, count)
    return signed(bit32.rrotate(unsigned(value, 1, "ror"), unsigned(count, 2, "ror") % 32))
end

function bit.tohex(value, digits)
    digits = if digits == nil then 8 else signed(unsigned(digits, 2, "tohex"))
    local text = string.format(if digits < 0 then "%08X" else "%08x", unsigned(value, 1, "tohex"))
    return string.sub(text, 9 - math.min(math.abs(digits), 8))
end
