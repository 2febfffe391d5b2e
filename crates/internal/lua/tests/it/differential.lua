-- The arguments and helpers of differential.rs. It runs in both interpreters.

-- Stands for nil in a list of arguments.
local NIL = {}

local small = {NIL, false, -2, -1, 0, 1, 2, 2.9, -1.5, '3', 'x', 7, 2 ^ 32 + 2}
local integers = {
    255, 256, 2 ^ 31 - 1, 2 ^ 31, -2 ^ 31, -2 ^ 31 - 1, 2 ^ 32 - 1, -2 ^ 32, 9999999999, 1750000000037,
    2 ^ 53, 2 ^ 63, math.huge, -math.huge, tonumber('nan'), unpack(small),
}
local counts = {7000, 7997, 7998, 8000, 100000}
local numbers = {
    0, tonumber('-0'), 1, -1, 0.5, -2.5, 3, 65, 0.1 + 0.2, 1e-7, 2 ^ 32 + 66, 1e15, 1750000000000001,
    2 ^ 63, 1e300, math.huge, -math.huge, tonumber('nan'),
}
local values = {
    NIL, true, {}, '', 'aB', ' 10 ', '0x1F', '1e2', 'a\0b', '"\n\r\\\200', ('x\0'):rep(60), unpack(numbers),
}
local lists = {{}, {'a'}, {3, 1, 2, 5, 4}, {'b', 'c', 'a'}, {1e15, 1 / 3, 'x'}, {[0] = 'z', 'a', true}, 'a'}
local formats = {
    '%d', '%i', '%5d', '%-5d|', '%+05d', '% d', '%.3d', '%u', '%o', '%x', '%#X', '%c', '%3c', '%-3c', '%e', '%E',
    '%f', '%.0f', '%10.3f', '%g', '%G', '%.17g', '%s', '%5s', '%-5s|', '%.2s', '%q', '%5q', '%a', '%ld',
    '%100d', '%.100f', '%------d', '%5%', '%1.2.3f',
}
local subjects = {'', 'a', 'gG h-z', 'key:12 (a(b)c) [x]', 'a\0b.\t\200', '^aa$%g'}
local patterns = {
    '', '.', '.-', '.*', 'a?', '^a', 'a$', '^$', '$a', '%a+', '%A+', '%c', '%d+', '%l+', '%p+', '%s', '%u', '%w+',
    '%x+', '%z', '%Z+', '%g+', '%G', '%%g', '[%g]', '[^%G]+', '[%g-z]+', '[!-%g]+', '[]%g]', '%b%g', '%y', '%.',
    '[a-c]+', '[^a]', '[]]', '[a-]', '%b()', '%f[%w]%w+', '%f[%z]', '(a)%1', '()', '(%a+):(%d+)', '((a)(.))',
    '\0', 'a\0b', 'a\0b.', '.\0x', '[\0]', '%', '[', '(', ')', '%b', '%f', '%0', '%1', ('()'):rep(33),
}
local replacements = {
    '', 'x', '%0', '%1', '%2', '%3', '%%', '%%%1', '%', 'x%', '%%%', '%.', '%-%a', '% ', '\0', '%\0', 1 / 3, true,
    NIL, {a = 'x', b = false, ['1'] = 1e15, 'first'}, {a = {}}, string.upper, function() end,
    function() return 1 / 3, 2 end, function() return true end,
}

local function random_patterns(count)
    local alphabet, result = 'ag%%%[[]]^$-*+?.()bf1z\0', {}
    math.randomseed(1)
    for index = 1, count do
        result[index] = ''
        for _ = 1, math.random(7) do
            local position = math.random(#alphabet)
            result[index] = result[index] .. alphabet:sub(position, position)
        end
    end
    return result
end

local function names(library)
    local result = {}
    for name in pairs(_G[library]) do
        if name ~= 'dump' then
            table.insert(result, name)
        end
    end
    table.sort(result)
    return unpack(result)
end

local function matches(subject, pattern)
    local result = {}
    for first, second in string.gmatch(subject, pattern) do
        table.insert(result, first .. '/' .. tostring(second))
    end
    return unpack(result)
end

local function random(seed, ...)
    math.randomseed(seed)
    return math.random(...), math.random(...), math.random(...)
end

-- Returns the results of a function that changes a list, and the list's elements.
local function on_copy(change)
    return function(list, ...)
        local copy = {[0] = list[0], unpack(list)}
        local results = {change(copy, ...)}
        return #results, results[1], unpack(copy, -3, 8)
    end
end

-- Makes a value fit for a reply without losing its type or any digits.
local function describe(...)
    local result = {...}
    for index = 1, select('#', ...) do
        local value = result[index]
        if type(value) == 'number' then
            result[index] = value ~= value and 'nan' or {double = value}
        elseif type(value) == 'string' then
            result[index] = '<' .. value .. '>'
        else
            result[index] = value == true and 'true' or type(value)
        end
    end
    return result
end

local function outcome(is_ok, ...)
    return is_ok and describe(...) or 'error'
end

-- Calls a function with every combination of one element of each list.
local function try(call, ...)
    local choices, chosen, results = {...}, {}, {}
    local function choose(position)
        if position > #choices then
            local result = outcome(pcall(call, unpack(chosen, 1, #choices)))
            return table.insert(results, {describe(unpack(chosen, 1, #choices)), result})
        end
        for _, value in ipairs(choices[position]) do
            chosen[position] = value
            if value == NIL then
                chosen[position] = nil
            end
            choose(position + 1)
        end
    end
    choose(1)
    return results
end
