//! What a script cannot reach or leave behind.

use std::{panic, thread};

use quorate_lua::Luau;
use quorate_redis::{Reply, Script, ScriptEngine};

use crate::store::{Store, assert_errors, assert_replies};

#[test]
fn the_globals_are_exactly_the_documented_ones() {
    let body = "
        local names = {}
        for name in pairs(_G) do table.insert(names, name) end
        table.sort(names)
        return {ok = table.concat(names, ' ')}";
    let names = "+ARGV KEYS _G _VERSION assert bit cjson cmsgpack error getmetatable ipairs math next pairs \
        pcall rawequal rawget rawset redis select setmetatable string struct table tonumber tostring type \
        unpack xpcall|";
    assert_replies(&[(body, names)]);
}

#[test]
fn reading_an_undefined_global_is_an_error() {
    assert_errors(&[
        ("return io", "user_script:1: Script attempted to access nonexistent global variable 'io'"),
        ("--!optimize 2\nreturn bit32.band(1, 1)", "nonexistent global variable 'bit32'"),
    ]);
}

#[test]
fn shared_tables_are_read_only() {
    let bodies = [
        "x = 1",
        "function f() end",
        "KEYS = {}",
        "rawset(_G, 'x', 1)",
        "setmetatable(_G, nil)",
        "getmetatable(_G).__index = nil",
        "getmetatable('').x = 1",
        "getmetatable('').__index.x = 1",
        "redis.call = nil",
        "table.insert(math, 1)",
        "setmetatable(cjson, {})",
        "struct.pack = nil",
        "cmsgpack.pack = nil",
        "rawset(bit, 'x', 1)",
    ];
    assert_errors(&bodies.map(|body| (body, "Attempt to modify a readonly table")));
}

#[test]
fn each_run_has_its_own_arguments() {
    let body = "table.insert(ARGV, 'x') return table.concat(ARGV)";
    assert_eq!(Store::default().eval(body, &["a", "b"]), "$3|abx|");
    assert_eq!(Store::default().eval(body, &["c"]), "$2|cx|");
}

#[test]
fn a_body_is_never_bytecode() {
    let bytecode = mlua::chunk::Compiler::new().compile("return 1").unwrap();
    let control_bytes = (0..9).map(|byte| vec![byte, 1, 1, 1]);
    for body in control_bytes.chain([bytecode, b"\x1bLua".to_vec(), b"return 1\0 + 1".to_vec()]) {
        let Err(Reply::Error(text)) = Luau::default().check(&body) else { panic!("{body:?}") };
        assert!(text.starts_with(b"ERR Error compiling script"), "{text:?}");
    }
}

#[test]
fn a_script_cannot_catch_a_panic_in_a_command() {
    let script = Script::new(b"pcall(redis.call, 'GET') return 1", &[], &[]);
    assert!(panic::catch_unwind(|| Luau::default().run(script, &mut |_| panic!("bug"))).is_err());
    assert_replies(&[("return 1", ":1|")]);
}

#[test]
fn threads_share_an_engine_and_run_more_scripts_than_it_caches() {
    let engine = Luau::default();
    thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| {
                for number in (0..300).chain(0..10) {
                    let body = format!("return {number}");
                    let script = Script::new(body.as_bytes(), &[], &[]);
                    let reply = engine.run(script, &mut |_| unreachable!());
                    assert_eq!(reply, Ok(Reply::Integer(number)));
                }
            });
        }
    });
}
