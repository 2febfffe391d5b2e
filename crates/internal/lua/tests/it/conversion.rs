//! Results, commands, replies and errors.

use bytes::Bytes;
use quorate_lua::Luau;
use quorate_redis::{Reply, Script, ScriptEngine};

use crate::store::{assert_errors, assert_replies};

#[test]
fn results_are_converted_as_in_redis() {
    assert_replies(&[
        ("", "_|"),
        ("return {3.9, -3.9, true, false, 'a', type}", "*6|:3|:-3|:1|_|$1|a|_|"),
        ("return 1e30", ":-9223372036854775808|"),
        ("return {1, {2}, nil, 4}", "*2|:1|*1|:2|"),
        ("return {{ok = 'A'}, {err = 'B c'}, {ok = 1}}", "*3|+A|-B c|*0|"),
        (
            "return {{double = 1.5}, {map = {a = 1}}, {set = {b = 1}}}",
            "*3|,1.5|%1|$1|a|:1|~1|$1|b|",
        ),
        ("return {verbatim_string = {format = 'txt', string = 'a'}}", "=5|txt:a|"),
        ("return setmetatable({}, {__index = function() return 'a' end})", "*0|"),
    ]);
}

#[test]
fn scripts_see_replies_as_in_resp2() {
    assert_replies(&[
        ("return redis.call('SET', 'k', 1).ok", "$2|OK|"),
        ("return redis.call('GET', 'k') == false", ":1|"),
        ("return redis.call('INCR', 'k') + 1", ":2|"),
        ("return redis.call('ZINCRBY', 'k', 0.1, 'a')", "$19|0.10000000000000001|"),
        ("redis.call('HSET', 'k', 'a', 1) return redis.call('HGETALL', 'k')", "*2|$1|a|$1|1|"),
        ("redis.call('ZADD', 'k', 2, 'a') return redis.call('ZPOPMIN', 'k', 1)", "*2|$1|a|$1|2|"),
        ("return #redis.call('HMGET', 'k', 'a', 'b')", ":2|"),
    ]);
}

#[test]
fn numbers_have_17_digits_in_commands_and_14_in_tostring() {
    assert_replies(&[
        ("return redis.call('ECHO', 1700000000000001)", "$16|1700000000000001|"),
        ("return redis.call('ECHO', 1e17)", "$5|1e+17|"),
        ("return redis.call('ECHO', 0.1)", "$19|0.10000000000000001|"),
        ("return redis.call('ECHO', 2 ^ -14)", "$15|6.103515625e-05|"),
        ("return redis.call('ECHO', -math.huge)", "$4|-inf|"),
        ("return {tostring(0.1 + 0.2), tostring(1e15), tostring(7)}", "*3|$3|0.3|$5|1e+15|$1|7|"),
    ]);
}

#[test]
fn strings_are_binary_safe() {
    let bytes = [Bytes::from_iter(0..=u8::MAX)];
    let body = b"return redis.call(cjson.decode(cjson.encode(KEYS[1]))) .. '\xff' .. ARGV[1]";
    let reply = Luau::default()
        .run(Script::new(body, &bytes, &bytes), &mut |command| Reply::Bulk(command[0].clone()));
    assert_eq!(reply, Ok(Reply::Bulk([&bytes[0], &b"\xff"[..], &bytes[0]].concat().into())));
}

#[test]
fn an_error_names_the_script_and_the_line() {
    assert_replies(&[
        ("\nerror('a')", "-ERR user_script:2: a script: SHA, on @user_script:2.|"),
        ("error({err = 'CODE a'})", "-CODE a script: SHA, on @user_script:1.|"),
        ("error()", "-ERR nil script: SHA, on @user_script:1.|"),
        (
            "redis.call('SADD', 'k', 1)\nredis.call('GET', 'k')",
            "-WRONGTYPE Operation against a key holding the wrong kind of value \
             script: SHA, on @user_script:2.|",
        ),
    ]);
}

#[test]
fn an_error_table_without_a_message_is_an_error_reply() {
    assert_errors(&[("error({})", "ERR unknown error")]);
}

#[test]
fn the_error_of_a_command_can_be_caught() {
    assert_replies(&[
        ("return redis.pcall('INCRBY', 'k', 'x')", "-ERR value is not an integer or out of range|"),
        ("return type(select(2, pcall(redis.call, 'INCR')))", "$6|string|"),
        ("return {xpcall(function() redis.call('INCR') end, type)}", "*2|_|$5|table|"),
        ("return {pcall(unpack, {1, 2})}", "*3|:1|:1|:2|"),
    ]);
}

#[test]
fn a_command_needs_string_or_number_arguments() {
    assert_errors(&[
        ("redis.call()", "ERR Please specify at least one argument"),
        ("redis.call('GET', nil)", "ERR Lua redis lib command arguments must be strings"),
        ("return redis.pcall('GET', {})", "ERR Lua redis lib command arguments must be strings"),
    ]);
}

#[test]
fn check_compiles_a_script_without_running_it() {
    assert_eq!(Luau::default().check(b"while true do end"), Ok(()));
    let Err(Reply::Error(text)) = Luau::default().check(b"\nreturn +") else { panic!("compiled") };
    assert!(text.starts_with(b"ERR Error compiling script (new function): user_script:2: "));
}

#[test]
fn an_error_in_a_long_sequence_of_operators_names_its_line() {
    for lines in 300..308 {
        let body = format!("local x, t = 1, {{}} {}x = x + t", "x = x + 1\n".repeat(lines));
        assert_errors(&[(&body, &format!("on @user_script:{}.", lines + 1))]);
    }
}
