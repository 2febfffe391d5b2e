//! Compares the `string`, `table`, `math`, `struct` and `cmsgpack` libraries with those of a real Redis 7.0 on x86-64.
//!
//! Each function is called with all combinations of some arguments. Errors are equal whatever their text,
//! unless the function is wrapped in `exact`.

#![expect(clippy::unwrap_used, reason = "a test that fails panics")]

#[path = "../../../redis/tests/it/differential/server.rs"]
#[expect(dead_code, reason = "shared with the tests of `quorate-redis`")]
mod server;

use bytes::Bytes;
use quorate_lua::Luau;
use quorate_redis::{Protocol, Script, ScriptEngine};

use self::server::Server;
use crate::{frame::Frame, store::patient_limits};

const HELPERS: &str = concat!(include_str!("differential.lua"), include_str!("packing.lua"));

/// Each case is a function and the names of lists in [`HELPERS`], one per argument.
fn compare(cases: impl IntoIterator<Item = impl AsRef<str>>) {
    let Some(mut server) = Server::start() else { return };
    let mut differences = Vec::new();
    for case in cases {
        let case = case.as_ref();
        let body = Bytes::from(format!("{HELPERS} return try({case})"));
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
    compare(["names, {'math', 'string', 'struct', 'table'}"]);
}

#[test]
fn strings_and_comments_may_contain_nul_bytes() {
    let literals = [
        "'a\0b', \"\x001\", '\\1\0', '\\\0', '\\\\\0', '\\'\0\"', '--\0', '[[\0'",
        "[[\0]], [==[\r\n\"\0]]\\0\n\r1\r]=]]==], [[']] .. '\0', ({[ [[\0]] ] = 1})['\\0']",
        "1, -- it's \0\n 2, --[=[ \0 ]] \"\n ]=] 3, --[ \0\n '\0'",
    ];
    compare(literals.map(|it| format!("function(text) return text end, {{{it}}}")));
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

#[test]
#[ignore = "slow"]
fn struct_behaves_as_in_redis() {
    compare([
        "exact(struct.pack), layouts, scalars",
        "exact(struct.pack), layouts",
        "exact(struct.pack), all_bytes, {1}",
        "exact(struct.pack), scalars",
        "exact(struct.pack), random_strings(1500, 5, options), {-2}, {'258'}, {1e10}, {0.5}, {77}",
        "exact(struct.unpack), layouts, records, {NIL, 2, 9, 10}",
        "exact(struct.unpack), random_strings(800, 6, options), records",
        "exact(struct.unpack), {'', 'b', '!i', 'z'}, {'abcdefghi'}, integers",
        "exact(struct.unpack), {'c2'}, scalars",
        "exact(function(n) return struct.unpack('dc0', struct.pack('dc3', n, 'abc')) end), scalars",
        "exact(function(n) return struct.unpack('sc0', struct.pack('sc3', n, 'abc')) end), scalars",
        "exact(function(n) return #{struct.unpack(('c'):rep(n), ('a'):rep(n))} end), counts",
        "exact(function(n) return #{struct.unpack(('b'):rep(n), ('a'):rep(n), 1)} end), counts",
        "exact(struct.size), all_bytes",
        "exact(struct.size), random_strings(1500, 6, layouts)",
    ]);
}

#[test]
fn the_formats_of_redisson_behave_as_in_redis() {
    let cases = [
        "'Bc0I', #s, s, n",
        "'dLc0', n, #s, s",
        "'Lc0Lc0', #s, s, 1, 'v'",
        "'Lc0Lc0hd', #s, s, #s, s, -1, n",
        "'Lc0Lc0Lc0d', #s, s, 0, '', #tostring(n), n, n",
        "'BBc0Lc0Lc0', 1, 2, 'id', #s, s, #s, s",
    ];
    compare(cases.map(|arguments| {
        format!(
            "exact(function(s, n)
                local packed = struct.pack({arguments})
                return packed, struct.unpack(({{{arguments}}})[1], packed)
            end), records, {{0, '5', '1750000000037', 0.1}}"
        )
    }));
}

#[test]
#[ignore = "slow"]
fn cmsgpack_packs_as_in_redis() {
    compare([
        "exact(cmsgpack.pack), scalars, {NIL, 1}",
        "exact(cmsgpack.pack), tables",
        "exact(function(v) return cmsgpack.unpack(cmsgpack.pack(v, {a = v, b = {v}})) end), scalars",
        "function(n) local s = cmsgpack.pack(('a'):rep(n)) return s:sub(1, 6), #cmsgpack.unpack(s) end, lengths",
        "function(n) local s = cmsgpack.pack(sequence(n, 1)) return s:sub(1, 6), #cmsgpack.unpack(s) end, lengths",
        "function(n) local s = cmsgpack.pack(sequence(n, 2)) return s:byte(), #s, cmsgpack.unpack(s)[n] end, lengths",
        "function(key) local t = {} t[key or t] = key and t return cmsgpack.pack(t) end, {1, 'a', false}",
        "exact(function(n) return #cmsgpack.pack(unpack({}, 1, n)) end), {0, 4000, 4001}",
        "function(name) return cmsgpack[name] end, {'_NAME', '_VERSION'}",
    ]);
}

#[test]
#[ignore = "slow"]
fn cmsgpack_unpacks_as_in_redis() {
    compare([
        "exact(cmsgpack.unpack), scalars",
        "exact(function(tag, rest) return cmsgpack.unpack_one(tag .. rest) end), all_bytes, records",
        "exact(cmsgpack.unpack), random_strings(3000, 9, message_parts)",
        "exact(cmsgpack.unpack_one), {NIL, '', 'abc'}, integers",
        "exact(cmsgpack.unpack_limit), {NIL, '', 'abc'}, integers, integers",
        "function(f) return pcall(f) end, {cmsgpack.unpack, cmsgpack.unpack_one, cmsgpack.unpack_limit}",
        "exact(function(n) return #{cmsgpack.unpack_limit(('a'):rep(9000), n)} end), {7998, 7999, 8000}",
        r"exact(function(start, part, n) return #{cmsgpack.unpack(start .. part:rep(n) .. 'a')} end),
            {'', 'a'}, {'\161a', '\144', '\145', '\129', '\129\161a'}, {3999, 4000, 7998, 7999, 9000}",
    ]);
}

#[test]
fn the_fast_path_of_struct_unpack_behaves_as_in_redis() {
    compare([r"exact(struct.unpack),
        {'', 'bBhH', '>iI', 'lL', '>L<l', 'fd', 'Bc0I', '>Hc0', 'Ic0', 'Lc0', 'dLc0', 'Bc0c0', 'Bc01', 'bc0'},
        {'', '\1', '\2' .. ('\0'):rep(20), '\0\1' .. ('1'):rep(20), ('\254'):rep(300), ('\255'):rep(16)}, small"]);
}

#[test]
fn bit_operations_behave_as_in_redis() {
    let operands = "{0, -1, 2.5, '3', 33, 2 ^ 31, 2 ^ 40 + 5, NIL}";
    let names = "tobit bnot bswap band bor bxor lshift rshift arshift rol ror".split(' ');
    compare(names.map(|name| format!("bit.{name}, {operands}, {operands}, {{-1, 6}}")));
}
