-- Detects the use of names that Redis has and this sandbox lacks.
local globals, host = ...

local function watch(library, names)
    local is_unsupported = {}
    for name in string.gmatch(names, "%S+") do
        is_unsupported[name] = true
    end
    setmetatable(library, table.freeze({
        __index = function(_, name)
            if is_unsupported[name] then
                host.note_unsupported()
            end
            if library == globals then
                error("Script attempted to access nonexistent global variable '" .. tostring(name) .. "'", 2)
            end
            return nil
        end,
    }))
end

watch(globals, "arg collectgarbage coroutine gcinfo load loadstring os")
watch(globals.cmsgpack, "_COPYRIGHT _DESCRIPTION")
watch(globals.string, "dump")
watch(globals.redis, "acl_check_cmd breakpoint debug set_repl REPL_ALL REPL_AOF REPL_NONE REPL_REPLICA REPL_SLAVE")
watch(globals.cjson, [[decode_invalid_numbers decode_max_depth encode_invalid_numbers encode_keep_buffer
    encode_max_depth encode_number_precision encode_sparse_array new _NAME _VERSION]])
