-- The arguments and helpers for `struct` and `cmsgpack`. It follows differential.lua.

-- Writes a value with all its digits and entries, independently of the order of a table.
local function dump(value, depth)
    if type(value) == 'number' then
        return value ~= value and 'nan' or ('%.17g'):format(value)
    elseif type(value) == 'string' then
        return '<' .. value .. '>'
    elseif type(value) ~= 'table' then
        return tostring(value)
    elseif depth > 20 then
        return '...'
    end
    local entries = {}
    for key, item in pairs(value) do
        -- The order of digits does not depend on the locale.
        local order = dump(key, depth + 1):gsub('.', function(c) return ('%03d'):format(c:byte()) end)
        table.insert(entries, {order .. '999', dump(item, depth + 1)})
    end
    table.sort(entries, function(a, b) return a[1] < b[1] or a[1] == b[1] and a[2] < b[2] end)
    for index, entry in ipairs(entries) do
        entries[index] = table.concat(entry, '=')
    end
    return '{' .. table.concat(entries, ',') .. '}'
end

local function dump_all(...)
    local results = {...}
    for index = 1, select('#', ...) do
        results[index] = dump(results[index], 0)
    end
    return table.concat(results, ' ')
end

-- Makes the text of an error and the entries of tables part of the comparison.
local function exact(call)
    return function(...) return dump_all(pcall(call, ...)) end
end

local function random_strings(count, max_parts, parts)
    local result = {}
    math.randomseed(count)
    for index = 1, count do
        result[index] = ''
        for _ = 1, math.random(max_parts) do
            result[index] = result[index] .. parts[math.random(#parts)]
        end
    end
    return result
end

local all_bytes = {}
for code = 0, 255 do
    table.insert(all_bytes, string.char(code))
end

local scalars = {false, cjson.null, type, 0 / 0, -1e300, 1e-46, 3.5e38, -0.5, '1\0x', unpack(values)}
for _, bits in ipairs({5, 7, 8, 15, 16, 31, 32, 53, 63, 64}) do
    for _, number in ipairs({2 ^ bits - 1, 2 ^ bits, 1.5 * 2 ^ bits, -2 ^ bits, -2 ^ bits - 1}) do
        table.insert(scalars, number)
    end
end

local options = {
    '', 'b', 'B', 'h', 'H', 'l', 'L', 'T', 'i', 'I', 'i0', 'i1', 'i3', 'I3', 'i6', 'i8', 'i9', 'I9', 'i16', '>i32',
    'f', 'd', '>f', '>d', '>h', 'x', 'c', 'c0', 'c2', 's', ' ', '<', '>', '!', '!2', '!4', '!16',
}
local layouts = {
    'i33', 'c2147483647', 'c2147483648', '!0', '!3', '!99999999999', 'b2', 'b\0b', 'z', '=', unpack(options),
}
local records = {'', '2ab\0', '\1\2\0\200\3\0\0\0', ('\255'):rep(40), ('\2\0\0\0\129\49\7'):rep(20)}

local lengths = {0, 1, 15, 16, 31, 32, 255, 256, 65535, 65536}
local message_parts = {
    '\0', '\1', '\2', '\255', '\128', '\129', '\130', '\144', '\145', '\147', '\160', '\161a', '\192', '\194', '\195',
    '\204', '\209', '\217', '\220\0', '\222\0', '\202\127\192\0\0', '\221\255\255\255\255',
}
local tables = {
    {}, {{}}, {1, 'a', true, 0.5}, {a = {b = {}}}, {[2] = 1}, {[0] = 1}, {[1.5] = 1}, {[2 ^ 32] = 1}, {[{1}] = type},
    {[true] = false}, {[2] = 'b', [1] = 'a'}, {1, nil, 3}, {1, a = 2}, {cjson.null},
    setmetatable({1}, {__index = error, __len = error, __iter = error}),
}

local function sequence(length, first)
    local result = {}
    for index = 1, length do
        result[first + index - 1] = true
    end
    return result
end
