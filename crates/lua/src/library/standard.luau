-- The parts of Lua 5.1's standard library that scripts may use. A function is wrapped if it could
-- otherwise catch the error of a limit, or run for long without an interrupt.
local globals, host = ...

local function copy(source, names, target)
    for name in string.gmatch(names, "%S+") do
        target[name] = assert(source[name], name)
    end
    return target
end

copy(_G, [[assert error getmetatable ipairs next pairs rawequal rawget rawset select setmetatable
    tonumber type unpack]], globals)
globals.math = copy(math, [[abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge
    ldexp log log10 max min modf pi pow rad random randomseed sin sinh sqrt tan tanh]], {})
globals.math.mod = math.fmod
globals.string = copy(string, "byte char format len lower rep reverse sub upper", {})
globals.table = copy(table, "concat getn insert maxn remove", {})
globals._G = globals
globals._VERSION = "Lua 5.1"

setmetatable(globals, table.freeze({
    __index = function(_, name)
        error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
    end,
}))

local string_metatable = getmetatable("")
string_metatable.__index = globals.string
table.freeze(string_metatable)

function globals.tostring(value)
    return if type(value) == "number" then string.format("%.14g", value) else tostring(value)
end

local function finish_pcall(is_ok, ...)
    if is_ok then
        return true, ...
    end
    local raised = host.check_caught((...))
    -- Redis 7.0 unwraps the error of a command, for scripts that were written for older versions.
    if type(raised) == "table" and type(rawget(raised, "err")) == "string" then
        return false, raised.err
    end
    return false, raised
end

function globals.pcall(...)
    return finish_pcall(pcall(...))
end

-- The handler runs after the stack has unwound, so that it never sees the error of a limit.
local function finish_xpcall(handler, is_ok, ...)
    if is_ok then
        return true, ...
    end
    local _, result = globals.pcall(handler, (host.check_caught((...))))
    return false, result
end

function globals.xpcall(body, handler)
    return finish_xpcall(handler, pcall(body))
end

local function length(text)
    local longest_number = 24
    return if type(text) == "string" then #text else longest_number
end

for _, name in { "find", "gmatch", "gsub", "match" } do
    local search = string[name]
    globals.string[name] = function(text, pattern, ...)
        if length(text) * length(pattern) > host.max_search_cost then
            host.exceed_search_limit()
        end
        return search(text, pattern, ...)
    end
end

-- Only Lua functions are interrupted, so the loops below must not call a C function directly.
function globals.table.sort(list, is_less)
    table.sort(list, function(a, b)
        return if is_less == nil then a < b else is_less(a, b)
    end)
end

for _, name in { "foreach", "foreachi" } do
    local each = table[name]
    globals.table[name] = function(items, visit)
        return each(items, function(key, value)
            return visit(key, value)
        end)
    end
end
