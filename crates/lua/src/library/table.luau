-- The `table` library, and `unpack`.
local globals, host = ...
local arguments = host.arguments
local check_type, int32 = arguments.check_type, arguments.int32

local library = { getn = table.getn }
globals.table = library

function globals.unpack(...)
    local list, first, last = ...
    check_type("table", list, 1, "unpack")
    first, last = int32(first, 2, "unpack", 1), int32(last, 3, "unpack", rawlen(list))
    if last - first + 1 + select("#", ...) > arguments.MAX_VALUES then
        arguments.fail("too many results to unpack")
    end
    return unpack(list, first, last)
end

function library.concat(list, separator, first, last)
    separator = arguments.text(separator, 2, "concat", "")
    check_type("table", list, 1, "concat")
    first, last = int32(first, 3, "concat", 1), int32(last, 4, "concat", rawlen(list))
    local texts = {}
    for index = first, last do
        local item = rawget(list, index)
        if type(item) == "number" then
            item = arguments.format_number(item)
        elseif type(item) ~= "string" then
            local message = "invalid value (%s) at index %d in table for 'concat'"
            arguments.fail(string.format(message, type(item), index))
        end
        table.insert(texts, item)
    end
    return table.concat(texts, separator)
end

function library.insert(list, ...)
    if select("#", ...) ~= 2 then
        table.insert(list, ...)
        return
    end
    local position, value = ...
    check_type("table", list, 1, "insert")
    position = int32(position, 2, "insert")
    -- Luau moves the later elements only if the position is positive.
    if position < 1 then
        for index = rawlen(list), position, -1 do
            rawset(list, index + 1, rawget(list, index))
        end
    end
    table.insert(list, position, value)
end

function library.remove(list, position)
    return table.remove(list, position and int32(position, 2, "remove"))
end

function library.maxn(list)
    return table.maxn(list)
end

function library.setn()
    arguments.fail("'setn' is obsolete")
end

-- Only Lua functions are interrupted, so the loops below must not call a C function directly.
function library.sort(list, is_less)
    if is_less ~= nil then
        check_type("function", is_less, 2, "sort")
    end
    table.sort(list, function(a, b)
        return if is_less == nil then a < b else is_less(a, b)
    end)
end

for _, name in { "foreach", "foreachi" } do
    local each = table[name]
    library[name] = function(items, visit)
        check_type("function", visit, 2, name)
        return each(items, function(key, value)
            return visit(key, value)
        end)
    end
end
