-- The libraries `struct` and `cmsgpack`, whose functions are written in Rust. See `native.rs`.
local globals, host = ...

-- `caller_level` is the stack level of the code that has called the library.
local function finish(name, caller_level, error_kind, ...)
    if not error_kind then
        return ...
    end
    local message, position = ...
    -- Lua 5.1 knows neither the line nor the name if the caller is a library function, such as `pcall`.
    local line = debug.info(caller_level, "l")
    local is_from_script = line and line > 0
    if error_kind == "argument" then
        message = string.format("bad argument #%d to '%s' (%s)", position, if is_from_script then name else "?", message)
    end
    if is_from_script and error_kind ~= "bare" then
        host.arguments.fail(message)
    end
    error(message, 0)
end
host.finish_native = finish

local function wrap(functions)
    local library = {}
    for name, native in functions do
        library[name] = function(...)
            return finish(name, 3, native(...))
        end
    end
    return library
end

globals.struct = wrap(host.struct)
globals.cmsgpack = wrap(host.cmsgpack)
globals.cmsgpack._NAME = "cmsgpack"
globals.cmsgpack._VERSION = "lua-cmsgpack 0.4.0"
