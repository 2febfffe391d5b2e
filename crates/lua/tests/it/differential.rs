//! Compares the `string`, `table` and `math` libraries with those of a real Redis 7.0 on x86-64.
//!
//! Each function is called with all combinations of some arguments. Errors are equal whatever their text.

#![expect(clippy::unwrap_used, reason = "a test that fails panics")]

#[path = "../../../redis/tests/it/differential/server.rs"]
#[expect(dead_code, reason = "shared with the tests of `quorate-redis`")]
mod server;

use bytes::Bytes;
use quorate_lua::Luau;
use quorate_redis::{Protocol, Script, ScriptEngine};

use self::server::Server;
use crate::{frame::Frame, store::patient_limits};

/// Each case is a function and the names of lists in `differential.lua`, one per argument.
fn compare(cases: impl IntoIterator<Item = impl AsRef<str>>) {
    let Some(mut server) = Server::start() else { return };
    let mut differences = Vec::new();
    for case in cases {
        let case = case.as_ref();
        let body = Bytes::from(format!("{} return try({case})", include_str!("differential.lua")));
        let script = Script::new(&body, &[], &[]);
        let reply = Luau::new(patient_limits()).run(script, &mut |_| unreachable!()).unwrap();
        let actual = Frame::of(&reply, Protocol::Resp2);
        let expected = server.pipeline(&[vec!["EVAL".into(), body, "0".into()]]).remove(0);
        assert!(!expected.items.is_empty(), "{case}: {expected:?}");
        assert_eq!(actual.text, expected.text, "{case}");
        let pairs = actual.items.iter().zip(&expected.items).filter(|(a, b)| a != b);
        differences
            .extend(pairs.take(5).map(|(a, b)| format!("{case}: {a:?}, but in Redis {b:?}")));
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[test]
fn the_libraries_have_the_functions_of_redis() {
    compare(["names, {'math', 'string', 'table'}"]);
}

#[test]
fn string_functions_behave_as_in_redis() {
    compare([
        "string.len, values",
        "string.lower, values",
        "string.upper, values",
        "string.reverse, values",
        "string.rep, values, small",
        "string.sub, {'', 'abcdef', 1 / 3}, integers, integers",
        "string.byte, {'', 'abcdef'}, integers, integers",
        "string.char, integers, small",
        "string.format, formats, values",
        "string.format, {'', 1e15, '%', '%%%s%%%d', '%s %s %s', 'a\\0%s'}, values, {1}",
        "function(n) return #{('a'):rep(n):byte(1, -1)} end, counts",
    ]);
}

#[test]
fn patterns_and_replacements_behave_as_in_redis() {
    compare([
        "string.find, subjects, patterns",
        "string.match, subjects, patterns",
        "matches, subjects, patterns",
        "string.gsub, subjects, patterns, {'<%1>'}",
        "string.find, subjects, random_patterns(1000)",
        "string.find, {'a.c'}, {'', '.', 'c', '$'}, integers, {false, true}",
        "string.match, {'abc'}, {'', '.', '()'}, integers",
        "string.gsub, {'a1b'}, {'', '%d', '(%a)(%d?)', '()a'}, replacements",
        "string.gsub, {'aaaa'}, {'a'}, {'b'}, integers",
        "string.gsub, values, values, {'x'}",
    ]);
}

#[test]
fn table_functions_behave_as_in_redis() {
    compare([
        "table.concat, lists, values",
        "table.concat, lists, {','}, small, integers",
        "table.getn, lists",
        "table.setn, lists, {1}",
        "table.maxn, lists",
        "table.foreach, {{}, {a = 1}}, {type, 1}",
        "table.foreachi, lists, {math.max, 1}",
        "on_copy(table.insert), lists, values",
        "on_copy(table.insert), lists, small, {'x', NIL}",
        "on_copy(table.insert), lists, {1}, {2}, {3}",
        "on_copy(table.remove), lists, integers",
        "on_copy(table.sort), lists, {NIL, false, function(a, b) return a > b end}",
        "unpack, lists, small, small",
        "function(n) return select('#', unpack({}, 1, n)) end, counts",
    ]);
}

#[test]
fn math_functions_behave_as_in_redis() {
    let unary = "abs acos asin atan ceil cos cosh deg exp floor frexp log log10 modf rad sin sinh \
        sqrt tan tanh";
    compare(unary.split(' ').map(|name| format!("math.{name}, values, {{2}}")));
    let binary = "atan2 fmod ldexp max min mod pow";
    compare(binary.split(' ').map(|name| format!("math.{name}, values, values")));
    compare([
        "random, integers",
        "random, {1}, integers",
        "random, {2}, integers, integers",
        "random, {1}, {1}, {1}, {1}",
    ]);
}

#[test]
fn conversions_and_operators_behave_as_in_redis() {
    compare([
        "tostring, numbers",
        "tonumber, values",
        "tonumber, {'', ' 10 ', '0x1F', '-1', 'z', 101}, {2, 16, 36, 99}",
        "select, integers, {'a'}, {'b'}",
        "function(a, b) return a % b, a / b, a < b, a ^ b end, numbers, numbers",
    ]);
}
