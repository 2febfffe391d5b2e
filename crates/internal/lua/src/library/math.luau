-- The `math` library.
local globals, host = ...
local arguments = host.arguments
local number, int32 = arguments.number, arguments.int32

local library = { huge = math.huge, pi = math.pi }
globals.math = library

local UNARY = "abs acos asin atan ceil cos cosh deg exp floor frexp log log10 modf rad sin sinh sqrt tan tanh"
for name in string.gmatch(UNARY, "%S+") do
    local operation = math[name]
    library[name] = function(x)
        return operation(tonumber(x) or number(x, 1, name))
    end
end

for name, operation in { atan2 = math.atan2, fmod = math.fmod, mod = math.fmod, pow = math.pow } do
    library[name] = function(x, y)
        return operation(tonumber(x) or number(x, 1, name), tonumber(y) or number(y, 2, name))
    end
end

for name, sign in { max = 1, min = -1 } do
    library[name] = function(first, ...)
        local result = tonumber(first) or number(first, 1, name)
        for index = 1, select("#", ...) do
            local other = select(index, ...)
            other = tonumber(other) or number(other, index + 1, name)
            if sign * other > sign * result then
                result = other
            end
        end
        return result
    end
end

function library.ldexp(x, exponent)
    return math.ldexp(number(x, 1, "ldexp"), int32(exponent, 2, "ldexp"))
end

-- As in Redis, the generator is POSIX's `lrand48`.
local state = 0

function host.set_random_state(bits)
    state = bits
end

function library.randomseed(seed)
    state = int32(seed, 1, "randomseed") % 2 ^ 32 * 2 ^ 16 + 0x330E
end

local function random_fraction()
    -- Multiplies by 0x5DEECE66D in halves of 24 bits, whose products are exact.
    local high, low = state // 2 ^ 24, state % 2 ^ 24
    state = ((high * 0xECE66D + low * 0x5DE) % 2 ^ 24 * 2 ^ 24 + low * 0xECE66D + 11) % 2 ^ 48
    return state // 2 ^ 17 % (2 ^ 31 - 1) / (2 ^ 31 - 1)
end

function library.random(...)
    local fraction, count = random_fraction(), select("#", ...)
    if count == 0 then
        return fraction
    elseif count > 2 then
        arguments.fail("wrong number of arguments")
    end
    local low = if count == 2 then int32((...), 1, "random") else 1
    local high = int32((select(count, ...)), count, "random")
    if low > high then
        arguments.reject(count, "random", "interval is empty")
    end
    return math.floor(fraction * int32(high - low + 1)) + low
end
