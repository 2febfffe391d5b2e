-- The wrk script that generates the load for wrk.py. Each thread sends its requests to a different node.
-- Arguments: MIX KEYS VALUE_BYTES THREADS. Environment: ADDRESSES, FIELDS, PUT_FIELDS,
-- QUERY for writes, GET_QUERY, and PREFIX for new keys.

local threads = 0

function setup(thread)
    local addresses = {}
    for address in string.gmatch(os.getenv("ADDRESSES"), "[^,]+") do
        addresses[#addresses + 1] = address
    end
    thread.addr = wrk.lookup(string.match(addresses[threads % #addresses + 1], "(.+):(%d+)"))[1]
    thread:set("first", threads)
    threads = threads + 1
end

local mix, keys, step, number, prefix, fields, get_rest, put_rest

function init(arguments)
    mix, keys, step = arguments[1], tonumber(arguments[2]), tonumber(arguments[4])
    number, prefix = first, os.getenv("PREFIX")
    math.randomseed(os.time() * step + first)
    fields = " HTTP/1.1\r\nHost: localhost\r\n" .. os.getenv("FIELDS")
    get_rest = (os.getenv("GET_QUERY") or "") .. fields .. "\r\n"
    local value = string.rep("v", tonumber(arguments[3]))
    put_rest = os.getenv("QUERY") .. fields .. os.getenv("PUT_FIELDS") .. "Content-Length: " .. #value .. "\r\n\r\n" .. value
end

function request()
    number = number + step
    if mix == "load" then
        return string.format("PUT /kv/k%07d", number % keys) .. put_rest
    elseif mix == "add" then
        return "POST /kv/counter?add=1" .. fields .. "\r\n"
    elseif mix == "create" then
        return string.format("PUT /kv/%s-%07d", prefix, number) .. put_rest
    end
    local path = string.format("/kv/k%07d", math.random(0, keys - 1))
    return mix == "get" and "GET " .. path .. get_rest or "PUT " .. path .. put_rest
end

function done(summary)
    local errors = summary.errors
    local failed = errors.status + errors.connect + errors.read + errors.write + errors.timeout
    io.write(string.format("RESULT %d %d %d\n", summary.requests, summary.duration, failed))
end
