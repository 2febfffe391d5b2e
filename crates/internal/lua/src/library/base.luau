-- The parts of Lua 5.1's base library that scripts may use.
local globals, host = ...
local arguments = host.arguments

local UNCHANGED = "assert error getmetatable ipairs next pairs rawequal rawget rawset setmetatable tonumber type"
for name in string.gmatch(UNCHANGED, "%S+") do
    globals[name] = _G[name]
end
globals._G = globals
globals._VERSION = "Lua 5.1"

function globals.tostring(value)
    return if type(value) == "number" then arguments.format_number(value) else tostring(value)
end

function globals.select(position, ...)
    if position == "#" then
        return (select("#", ...))
    end
    local is_count = type(position) == "string" and string.sub(position, 1, 1) == "#"
    return select(if is_count then "#" else arguments.int32(position, 1, "select"), ...)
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
