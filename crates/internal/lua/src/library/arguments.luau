-- Converts the arguments of library functions as Lua 5.1 does on x86-64. Each conversion takes the
-- value, its position, the function's name, and the default if the argument is optional.
local _, host = ...

local arguments = {}
host.arguments = arguments

-- The number of arguments and results that a library function may have together.
arguments.MAX_VALUES = host.max_stack_values

-- Library code has no line numbers, so the first frame that has one belongs to the script.
function arguments.script_line()
    for level = 2, 10 do
        local line = debug.info(level, "l")
        if line and line > 0 then
            return line
        end
    end
    return 1
end

function arguments.fail(message)
    error("user_script:" .. arguments.script_line() .. ": " .. message, 0)
end

function arguments.reject(position, name, reason)
    arguments.fail(string.format("bad argument #%d to '%s' (%s)", position, name, reason))
end

local function wrong_type(expected, value, position, name)
    arguments.reject(position, name, expected .. " expected, got " .. type(value))
end
arguments.wrong_type = wrong_type

-- Converts a number to a string, and returns any other value unchanged.
function arguments.format_number(value)
    if type(value) ~= "number" then
        return value
    end
    local is_exact = value % 1 == 0 and math.abs(value) < 1e14
    return if is_exact then tostring(value) else string.format("%.14g", value)
end

function arguments.text(value, position, name, default)
    if type(value) == "string" then
        return value
    elseif type(value) == "number" then
        return arguments.format_number(value)
    end
    return value == nil and default or wrong_type("string", value, position, name)
end

function arguments.number(value, position, name)
    return tonumber(value) or wrong_type("number", value, position, name)
end

local function int64(value, position, name, default)
    local number = tonumber(value) or value == nil and default or wrong_type("number", value, position, name)
    return if math.abs(number) < 2 ^ 63 then math.modf(number) else -2 ^ 63
end

-- Keeps the low 32 bits, where Luau's conversion is undefined.
function arguments.int32(value, position, name, default)
    if type(value) == "number" and value % 2 ^ 31 // 1 == value then
        return value
    end
    local bits = int64(value, position, name, default) % 2 ^ 32
    return if bits >= 2 ^ 31 then bits - 2 ^ 32 else bits
end

-- An index into a string, limited to the range that Luau converts correctly.
function arguments.index(value, position, name, default)
    return math.clamp(int64(value, position, name, default), 1 - 2 ^ 31, 2 ^ 31 - 1)
end
