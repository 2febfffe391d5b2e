-- The `string` library.
local globals, host = ...
local arguments = host.arguments
local int32 = arguments.int32

local function to_text(value, position, name)
    return if type(value) == "string" then value else arguments.text(value, position, name)
end

local function index(value, position, name, default)
    local number = if value == nil then default else value
    local fits = type(number) == "number" and math.abs(number) < 2 ^ 31
    return if fits then number else arguments.index(number, position, name)
end

local library = {}
globals.string = library

local string_metatable = getmetatable("")
string_metatable.__index = library
table.freeze(string_metatable)

for _, name in { "len", "lower", "reverse", "upper" } do
    local operation = string[name]
    library[name] = function(text)
        return operation(to_text(text, 1, name))
    end
end

function library.rep(text, count)
    return string.rep(to_text(text, 1, "rep"), int32(count, 2, "rep"))
end

function library.sub(text, first, last)
    return string.sub(to_text(text, 1, "sub"), index(first, 2, "sub"), index(last, 3, "sub", -1))
end

function library.byte(text, first, last)
    text, first = to_text(text, 1, "byte"), index(first, 2, "byte", 1)
    if last == nil or last == first then
        return string.byte(text, first)
    end
    local slice = string.sub(text, first, index(last, 3, "byte", first))
    if #slice + 3 > arguments.MAX_VALUES then
        arguments.fail("stack overflow (string slice too long)")
    end
    return string.byte(slice, 1, -1)
end

local function converted_char(...)
    local codes = { ... }
    for position = 1, select("#", ...) do
        codes[position] = int32(codes[position], position, "char")
    end
    return string.char(unpack(codes))
end

function library.char(...)
    for position = 1, select("#", ...) do
        local code = select(position, ...)
        if not (type(code) == "number" and code >= 0 and code < 256) then
            return converted_char(...)
        end
    end
    return string.char(...)
end

-- Lua 5.1 treats patterns and most formatted items as C strings.
local function before_nul(text)
    local position = string.find(text, "\0", 1, true)
    return if position then string.sub(text, 1, position - 1) else text
end

-- For each conversion, a function that prepares its argument for Luau's `format`.
local converters = {
    q = function(value, position, name)
        return to_text(value, position, name)
    end,
    s = function(value, position, name, item)
        local text = to_text(value, position, name)
        return if #text >= 100 and not string.find(item, ".", 1, true) then text else before_nul(text)
    end,
    c = function(value, position, name, item)
        return before_nul(string.format(item, arguments.number(value, position, name)))
    end,
    -- Luau compiles interpolated strings to this conversion.
    ["*"] = globals.tostring,
}

-- Parsing a template takes much longer than filling it in.
local parsed_templates = setmetatable({}, { __mode = "v" })

local function parse_template(template)
    local parsed = {}
    parsed.template = string.gsub(template, "(%%[-+ #%d.]*(.?))", function(item, conversion)
        if item ~= "%%" then
            table.insert(parsed, { text = item, convert = converters[conversion] or arguments.number })
        end
        return if conversion == "c" then "%s" else item
    end)
    parsed_templates[template] = parsed
    return parsed
end

function library.format(template, ...)
    local parsed = parsed_templates[template] or parse_template(to_text(template, 1, "format"))
    local values = { ... }
    for position, item in ipairs(parsed) do
        values[position] = item.convert(values[position], position + 1, "format", item.text)
    end
    return string.format(parsed.template, unpack(values, 1, #parsed))
end

-- In Lua 5.1, `%g` and `%G` are letters. In Luau they are classes.
local function unescape_g(pattern)
    local items, position, set_start = {}, 1, nil
    local function peek(shape)
        return string.match(pattern, shape, position)
    end
    while position <= #pattern do
        local item
        if not set_start then
            item = peek("^%[%^?")
            set_start = item and position + #item
            item = item or peek("^%%b..") or peek("^%%?.")
        elseif position > set_start and peek("^%]") then
            item, set_start = "]", nil
        else
            item = peek("^%%.") or peek("^.%-[^%]]") or peek("^.")
        end
        position += #item
        local letter = string.match(item, "^%%([gG])$")
        -- In a set, a single letter could become the start of a range.
        table.insert(items, if letter and set_start then letter .. "-" .. letter else letter or item)
    end
    return table.concat(items)
end

-- Translating a pattern takes much longer than most searches.
local parsed_patterns = setmetatable({}, {
    __mode = "v",
    __index = function(cache, original)
        local pattern = before_nul(original)
        local has_g = string.find(pattern, "%g", 1, true) or string.find(pattern, "%G", 1, true)
        local parsed = {
            translated = if has_g then unescape_g(pattern) else pattern,
            is_literal = not string.find(pattern, "[$^*+?.([%%-]"),
        }
        cache[original] = parsed
        return parsed
    end,
})

local function search_arguments(text, pattern, name)
    text, pattern = to_text(text, 1, name), to_text(pattern, 2, name)
    if #text * #pattern > host.max_search_cost then
        host.exceed_search_limit()
    end
    return text, pattern
end

-- In Lua 5.1, a search from beyond the end still finds the empty string.
local function search_start(text, start, name)
    return if start == nil then 1 else math.min(index(start, 3, name), #text + 1)
end

function library.find(text, pattern, start, is_plain)
    text, pattern = search_arguments(text, pattern, "find")
    start = search_start(text, start, "find")
    if is_plain or parsed_patterns[pattern].is_literal then
        return string.find(text, pattern, start, true)
    end
    return string.find(text, parsed_patterns[pattern].translated, start)
end

function library.match(text, pattern, start)
    text, pattern = search_arguments(text, pattern, "match")
    return string.match(text, parsed_patterns[pattern].translated, search_start(text, start, "match"))
end

function library.gmatch(text, pattern)
    text, pattern = search_arguments(text, pattern, "gmatch")
    return string.gmatch(text, parsed_patterns[pattern].translated)
end
library.gfind = library.gmatch

-- In Lua 5.1, any character of a replacement may be escaped, even the terminating NUL.
local function unescape_replacement(character)
    return if character == "" then "\0" elseif character == "%" or tonumber(character) then nil else character
end

local function translate_replacement(replacement)
    if type(replacement) == "function" then
        return function(...)
            return arguments.format_number((replacement(...)))
        end
    elseif type(replacement) == "table" then
        return function(capture)
            return arguments.format_number(replacement[capture])
        end
    elseif type(replacement) == "string" and string.find(replacement, "%", 1, true) then
        return (string.gsub(replacement, "%%(.?)", unescape_replacement))
    end
    return arguments.format_number(replacement)
end

function library.gsub(text, pattern, replacement, limit)
    text, pattern = search_arguments(text, pattern, "gsub")
    limit = limit and int32(limit, 4, "gsub")
    return string.gsub(text, parsed_patterns[pattern].translated, translate_replacement(replacement), limit)
end
