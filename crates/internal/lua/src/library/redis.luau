-- The `redis` library. Returns the function that runs a script.
local globals, host = ...

-- Executes a command of the current run. Returns its reply, and whether that is an error.
local execute

local redis = {
    REDIS_VERSION = "7.0.15",
    REDIS_VERSION_NUM = 0x07000f,
    LOG_DEBUG = 0,
    LOG_VERBOSE = 1,
    LOG_NOTICE = 2,
    LOG_WARNING = 3,
}
globals.redis = redis

local function raise(message)
    error({ err = "ERR " .. message })
end

function redis.call(...)
    local reply, is_error = execute(...)
    if is_error then
        error(reply)
    end
    return reply
end

function redis.pcall(...)
    return (execute(...))
end

function redis.error_reply(text, ...)
    if type(text) ~= "string" or select("#", ...) > 0 then
        return { err = "ERR wrong number or type of arguments" }
    end
    if string.sub(text, 1, 1) == "-" then
        text = string.sub(text, 2)
    end
    local has_code = string.find(text, " ", 1, true)
    return { err = if has_code then text else "ERR " .. text }
end

function redis.status_reply(text, ...)
    if type(text) ~= "string" or select("#", ...) > 0 then
        return { err = "ERR wrong number or type of arguments" }
    end
    return { ok = text }
end

function redis.sha1hex(...)
    if select("#", ...) ~= 1 then
        raise("wrong number of arguments")
    end
    local text = ...
    local is_text = type(text) == "string" or type(text) == "number"
    return host.sha1(if is_text then globals.tostring(text) else "")
end

function redis.log() end

function redis.replicate_commands()
    return true
end

function redis.setresp(version)
    if tonumber(version) == 3 then
        host.note_unsupported()
        raise("redis.setresp(3) is not supported: scripts receive replies in RESP2")
    elseif tonumber(version) ~= 2 then
        raise("RESP version must be 2 or 3.")
    end
end

local error_line

local function record_line(raised)
    error_line = host.arguments.script_line()
    return raised
end

-- Returns whether the script succeeded, its result or error, and the line of the error.
local function run(script, execute_command, seed)
    execute, error_line = execute_command, 1
    host.set_random_state(seed)
    local is_ok, result = xpcall(script, record_line)
    return is_ok, result, error_line
end

return run
