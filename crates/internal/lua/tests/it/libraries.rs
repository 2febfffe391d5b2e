//! `redis`, `cjson`, `bit`, and the standard functions that the sandbox wraps.

use quorate_lua::Luau;
use quorate_redis::{Reply, Script, ScriptEngine};

use crate::store::{assert_errors, assert_replies, patient_limits};

#[test]
fn the_redis_library_has_the_usual_helpers() {
    assert_replies(&[
        ("return redis.error_reply('a')", "-ERR a|"),
        ("return redis.error_reply('-CODE a')", "-CODE a|"),
        ("return redis.status_reply('a')", "+a|"),
        ("return redis.status_reply(1)", "-ERR wrong number or type of arguments|"),
        ("return redis.sha1hex('')", "$40|da39a3ee5e6b4b0d3255bfef95601890afd80709|"),
        ("redis.log(redis.LOG_WARNING, 'a') redis.setresp(2)", "_|"),
        ("return {redis.replicate_commands(), redis.REDIS_VERSION_NUM}", "*2|:1|:458767|"),
    ]);
}

#[test]
fn a_shebang_line_is_rejected() {
    assert_errors(&[("#!lua flags=no-writes\nreturn 1", "not supported")]);
}

#[test]
fn nul_bytes_change_no_line_numbers_and_are_rejected_in_code() {
    assert_errors(&[
        ("local text = [[\n\0\n]] --[[\0\n]] error('here')", "user_script:4"),
        ("local text = '\0' \0 return 1", "NUL byte"),
        ("return [[\0", "NUL byte"),
        ("return '\0", "Error compiling script"),
    ]);
}

#[test]
fn wrapped_standard_functions_keep_their_behavior() {
    assert_replies(&[
        ("return {('a.b'):find('.', 1, true)}", "*2|:2|:2|"),
        ("return {('a=1'):match('(%a)=(%d)')}", "*2|$1|a|$1|1|"),
        ("return {string.gsub(121, 1, 'x')}", "*2|$3|x2x|:2|"),
        ("for word in ('a b'):gmatch('%a') do return word end", "$1|a|"),
        ("local t = {2, 3, 1} table.sort(t) return t", "*3|:1|:2|:3|"),
        ("local t = {1, 2} table.sort(t, function(a, b) return a > b end) return t", "*2|:2|:1|"),
        ("local a, b = 1 return `{a} {b}%`", "$6|1 nil%|"),
        ("return table.foreachi({5}, math.max)", ":5|"),
    ]);
}

#[test]
fn random_numbers_depend_only_on_the_seed() {
    let random = |seed| {
        let mut script = Script::new(b"return math.random(1e9)", &[], &[]);
        script.seed = seed;
        Luau::default().run(script, &mut |_| unreachable!()).unwrap()
    };
    assert_eq!(random(1), random(1));
    assert_ne!(random(1), random(2));
    assert_ne!(random(0), random(1 << 40));
}

#[test]
fn bit_operations_use_signed_32_bit_integers() {
    assert_replies(&[
        (
            "return {bit.tobit(2 ^ 32 + 1.5), bit.tobit(2.5), bit.tobit(2 ^ 32 - 1)}",
            "*3|:2|:2|:-1|",
        ),
        ("return {bit.band('7', 6, 3), bit.bor(1, 4), bit.bxor(-1, 1)}", "*3|:2|:5|:-2|"),
        ("return {bit.lshift(1, 33), bit.rshift(-1, 28), bit.arshift(-8, 1)}", "*3|:2|:15|:-4|"),
        ("return {bit.rol(2 ^ 31, 1), bit.ror(2, 1), bit.bswap(2 ^ 24)}", "*3|:1|:1|:1|"),
        ("return {bit.tohex(bit.bnot(0)), bit.tohex(255, -4)}", "*2|$8|ffffffff|$4|00FF|"),
    ]);
    assert_errors(&[("bit.band({})", "bad argument #1 to 'band' (number expected, got table)")]);
}

#[test]
fn cjson_encodes_and_decodes() {
    assert_replies(&[
        ("return cjson.encode({1, nil, {}, true, 0.1, 1e15})", "$26|[1,null,{},true,0.1,1e+15]|"),
        ("return cjson.encode({[1.5] = cjson.null})", r#"$12|{"1.5":null}|"#),
        (r"return cjson.encode('/\n\1')", r#"$12|"\/\n\u0001"|"#),
        (r#"return cjson.decode(' {"a" : [1e2, " b", false, []]} ').a"#, "*4|:100|$2| b|_|*0|"),
        (r#"return cjson.decode([["\u00e9\ud83d\ude00\t"]])"#, "$7|é😀\t|"),
        ("return cjson.decode('[null]')[1] == cjson.null", ":1|"),
        ("return type(select(2, pcall(cjson.decode, '')))", "$6|string|"),
    ]);
}

#[test]
fn cjson_rejects_invalid_input() {
    assert_errors(&[
        ("cjson.encode({[100] = 1})", "user_script:1: Cannot serialise table: excessively sparse"),
        ("cjson.encode({[true] = 1})", "table key must be a number or string"),
        ("cjson.encode(1 / 0)", "must not be NaN or Inf"),
        ("cjson.encode(type)", "Cannot serialise function"),
        ("cjson.decode('[1,')", "Expected value but found T_END at character 4"),
        ("cjson.decode('{a')", "Expected object key string but found invalid token"),
        ("cjson.decode('1 2')", "Expected the end"),
        ("cjson.decode('\"a')", "unexpected end of string"),
        (r#"cjson.decode([["\ud800"]])"#, "escape code"),
    ]);
}

#[test]
fn the_writes_of_a_script_are_discarded_if_it_stops_at_an_unsupported_feature() {
    let run = |body: &str| {
        Luau::new(patient_limits()).run(Script::new(body.as_bytes(), &[], &[]), &mut |_| Reply::OK)
    };
    for (body, expected) in [
        ("coroutine.running()", "nonexistent global variable 'coroutine'"),
        ("return {err = select(2, pcall(function() return gcinfo end))}", "'gcinfo'"),
        ("redis.set_repl(redis.REPL_ALL)", "attempt to call a nil value"),
        ("cjson.encode_sparse_array(true)", "attempt to call a nil value"),
        ("redis.setresp(3)", "not supported"),
        ("local t = {} t[1] = t cjson.encode(t)", "excessive nesting"),
        ("cjson.decode(('['):rep(1e5))", "too many nested data structures"),
        ("('a'):rep(300):find(('a?'):rep(300))", "pattern too complex"),
        ("local function f(n) if n > 0 then return f(n - 1) end end f(1e5)", "stack overflow"),
    ] {
        let Err(Reply::Error(text)) = run(body) else { panic!("{body}: {:?}", run(body)) };
        assert!(String::from_utf8_lossy(&text).contains(expected), "{body}: {text:?}");
    }
    for body in [
        "return misspelled",
        "return redis.set_repl",
        "if not redis.set_repl then redis.call('SET') end error('rejected')",
    ] {
        assert!(run(body).is_ok(), "{body}");
    }
}
