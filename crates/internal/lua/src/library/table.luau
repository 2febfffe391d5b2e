-- The `table` library, and `unpack`.
local globals, host = ...
local arguments = host.arguments
local int32 = arguments.int32

local function check_type(expected, value, position, name)
    if type(value) ~= expected then
        arguments.wrong_type(expected, value, position, name)
    end
end

local library = { getn = table.getn }
globals.table = library

function globals.unpack(...)
    local list, first, last = ...
    check_type("table", list, 1, "unpack")
    first = if first == nil then 1 else int32(first, 2, "unpack")
    last = if last == nil then rawlen(list) else int32(last, 3, "unpack")
    if last - first + 1 + select("#", ...) > arguments.MAX_VALUES then
        arguments.fail("too many results to unpack")
    end
    return unpack(list, first, last)
end

function library.concat(list, separator, first, last)
    if type(separator) ~= "string" then
        separator = arguments.text(separator, 2, "concat", "")
    end
    check_type("table", list, 1, "concat")
    first = if first == nil then 1 else int32(first, 3, "concat")
    last = if last == nil then rawlen(list) else int32(last, 4, "concat")
    -- A copy, which only a list with numbers needs: Luau formats them differently.
    local texts
    for index = first, last do
        local item = rawget(list, index)
        if type(item) == "number" then
            texts = texts or table.move(list, first, index, 1, {})
            item = arguments.format_number(item)
        elseif type(item) ~= "string" then
            local message = "invalid value (%s) at index %d in table for 'concat'"
            arguments.fail(string.format(message, type(item), index))
        end
        if texts then
            texts[index - first + 1] = item
        end
    end
    return if texts then table.concat(texts, separator) else table.concat(list, separator, first, last)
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
