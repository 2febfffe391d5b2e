//! The limits on time, memory, nesting and size.

use std::{thread, time::Duration};

use quorate_lua::{Luau, ScriptLimits};
use quorate_redis::{Reply, Script, ScriptEngine};

use crate::store::patient_limits;

fn run(limits: ScriptLimits, body: &str) -> Result<Reply, Reply> {
    let script = Script::new(body.as_bytes(), &[], &[]);
    Luau::new(limits).run(script, &mut |command| {
        assert_ne!(command[0], "SURVIVED", "{body}");
        Reply::Array(vec![Reply::Bulk(command[0].clone()); 100])
    })
}

/// Also checks that the engine works afterwards.
#[track_caller]
fn assert_exceeded(limits: ScriptLimits, limit: &str, bodies: &[&str]) {
    let expected = Err(Reply::Error(format!("ERR script exceeded the {limit}").into()));
    for body in bodies {
        assert_eq!(run(limits, body), expected, "{body:.200}");
        assert_eq!(run(patient_limits(), "return 1"), Ok(Reply::Integer(1)));
    }
}

fn small_memory() -> ScriptLimits {
    let mut limits = patient_limits();
    limits.memory_bytes = 1 << 20;
    limits
}

#[test]
fn the_time_limit_ends_every_loop() {
    let limits = ScriptLimits { time: Duration::from_millis(20), ..ScriptLimits::default() };
    let long_strings =
        "local s, t = ('x'):rep(4e6), {} for i = 1, 1e4 do t[i] = s end t[1] = s .. 'x'";
    let bodies = [
        "while true do end",
        "while true do redis.pcall('GET') end",
        "pcall(function() while true do end end) redis.call('SURVIVED')",
        "local function f() while true do pcall(f) end end f()",
        "local function f() while true do xpcall(f, f) end end f()",
        "return pcall(string.find, ('a'):rep(100), ('a*'):rep(30) .. 'b')",
        &format!("{long_strings} for i = 2, 1e4, 2 do t[i] = t[1] end table.sort(t)"),
        &format!("{long_strings} table.sort(t, string.upper)"),
        "local t = {} for i = 1, 60 do t = {t, t} end return t",
        "local t = {} for i = 1, 60 do t = {t, t} end return pcall(cjson.encode, t)",
        "local t = {} for i = 1, 9 do t[i] = t end return pcall(cmsgpack.pack, t)",
        r"pcall(cmsgpack.unpack, '\221\255\255\255\255' .. ('\192'):rep(1e7))",
        "pcall(struct.pack, (' '):rep(1e7))",
        "pcall(struct.unpack, (' '):rep(1e7), '')",
        "pcall(struct.size, ('b'):rep(1e7))",
    ];
    assert_exceeded(limits, "time limit of 20 ms", &bodies);
}

#[test]
fn the_time_limit_ends_a_function_that_parses_many_long_arguments() {
    let numbers = "local s, t = ('0'):rep(2e7), {} for i = 1, 7000 do t[i] = s end";
    for call in [
        "math.max(",
        "string.char(",
        "bit.bor(",
        "struct.pack(('d'):rep(7000), ",
        "('%d'):rep(7000):format(",
    ] {
        let body = format!("{numbers} return {call}unpack(t))");
        assert_exceeded(ScriptLimits::default(), "time limit of 100 ms", &[&body]);
    }
}

#[test]
fn a_script_gets_only_the_memory_that_is_free() {
    use quorate_redis::ScriptEngine as _;
    let mut script = quorate_redis::Script::new(b"return #string.rep('x', 5e5)", &[], &[]);
    script.max_heap_bytes = 100_000;
    let result = quorate_lua::Luau::default().run(script, &mut |_| unreachable!());
    assert!(result.unwrap_err().has_code("OOM"));
}

#[test]
fn the_memory_limit_cannot_be_caught() {
    let bodies = [
        "local t = {} while true do t = {t} end",
        "pcall(string.rep, 'x', 1e7) redis.call('SURVIVED')",
        "pcall(string.rep, 'x', 2e9) redis.call('SURVIVED')",
        "local t = {} pcall(function() while true do t = {t} end end) redis.call('SURVIVED')",
        "xpcall(function() string.rep('x', 1e7) end, function() redis.call('SURVIVED') end)",
        "xpcall(error, function() string.rep('x', 1e7) end) redis.call('SURVIVED')",
        "local t = {} pcall(function() while true do t = {t, redis.pcall('GET')} end end)",
        r"pcall(cmsgpack.unpack, '\220\255\255' .. ('\144'):rep(65535)) redis.call('SURVIVED')",
        "pcall(struct.pack, 's', ('x'):rep(2e5)) redis.call('SURVIVED')",
        "pcall(cmsgpack.pack, ('x'):rep(2e5)) redis.call('SURVIVED')",
        "pcall(struct.unpack, 'c700000', ('x'):rep(8e5)) redis.call('SURVIVED')",
        "pcall(cjson.decode, '[' .. ('[],'):rep(1e5) .. '1]') redis.call('SURVIVED')",
    ];
    assert_exceeded(small_memory(), "memory limit of 1048576 bytes", &bodies);
}

#[test]
fn every_copy_of_a_shared_value_counts_toward_the_memory_limit() {
    let strings = "local s, t = ('x'):rep(1e5), {} for i = 1, 1000 do t[i] = s end";
    let bodies = [
        &format!("{strings} return t"),
        &format!("{strings} pcall(table.concat, t)"),
        &format!("{strings} pcall(cjson.encode, t)"),
        &format!("{strings} pcall(cmsgpack.pack, t)"),
        &format!("{strings} pcall(struct.pack, ('s'):rep(1000), unpack(t))"),
        &format!("{strings} redis.pcall('SURVIVED', unpack(t))"),
        "local t = {} for i = 1, 60 do t = {t, t} end return t",
    ];
    assert_exceeded(small_memory(), "memory limit of 1048576 bytes", &bodies);
}

#[test]
fn garbage_is_collected_during_a_run_and_does_not_count_against_the_next() {
    let churn = "for i = 1, 2000 do local s = ('x'):rep(1e4) .. i end";
    assert_eq!(run(small_memory(), churn), Ok(Reply::Null));
    for _ in 0..20 {
        assert_eq!(run(small_memory(), "return #('x'):rep(9e5)"), Ok(Reply::Integer(900_000)));
    }
}

#[test]
fn a_deep_or_cyclic_result_is_rejected() {
    let bodies = [
        "local t = {} for i = 1, 128 do t = {t} end return t",
        "local t = {} t[1] = t return t",
        "local t = {} t.map = t return t",
        "local t = {} t.set = {[t] = true} return t",
    ];
    assert_exceeded(patient_limits(), "reply nesting limit of 128 levels", &bodies);
}

#[test]
fn a_search_that_could_not_be_interrupted_is_rejected() {
    let bodies = [
        "pcall(string.find, ('a'):rep(2e6), ('a'):rep(1e6) .. 'b', 1, true)",
        "('a'):rep(1e6):match('[' .. ('b'):rep(1e6) .. 'a]*')",
    ];
    let limit = "search limit of 268435456 (string length x pattern length)";
    assert_exceeded(patient_limits(), limit, &bodies);
}

#[test]
fn a_long_body_is_rejected() {
    let mut limits = patient_limits();
    limits.max_body_bytes = 8;
    assert_eq!(run(limits, "return 1"), Ok(Reply::Integer(1)));
    assert_exceeded(limits, "source size limit of 8 bytes", &["return 10"]);
    assert!(Luau::new(limits).check(b"return 10").is_err());
}

#[test]
fn deep_recursion_fits_in_a_stack_of_2_mib() {
    let deep_json =
        "pcall(cjson.encode, cjson.decode(('{\"a\":'):rep(128) .. 1 .. ('}'):rep(128)))";
    let bodies = [
        "local function f() return f() + 1 end f()".to_owned(),
        "local function f() pcall(f) end f()".to_owned(),
        "local function f() table.sort({1, 2}, f) end f()".to_owned(),
        r"cmsgpack.pack(cmsgpack.unpack(('\145'):rep(3999) .. 'a'))".to_owned(),
        "tostring(setmetatable({}, {__tostring = tostring}))".to_owned(),
        "('a'):rep(1e3):find(('a?'):rep(1e3))".to_owned(),
        format!(
            "local function f(n)
                if n > 0 then ('a'):gsub('a', function() f(n - 1) end) else {deep_json} end
            end
            f(190)"
        ),
        format!("return {}", "(".repeat(100_000)),
        format!("return {}a{}", "(".repeat(60), (".a".repeat(900) + ")").repeat(60)),
    ];
    let thread = thread::Builder::new().stack_size(2 << 20).spawn(move || {
        for body in bodies {
            if let Err(error) = run(patient_limits(), &body) {
                let error = format!("{error:?}");
                let is_too_deep = error.contains("stack overflow") || error.contains("too complex");
                assert!(is_too_deep, "{body:.200}: {error}");
            }
        }
    });
    thread.unwrap().join().unwrap();
}

#[test]
fn a_native_function_accepts_more_arguments_than_unpack_returns() {
    let body = format!(
        "local function many(n) if n > 0 then return {} many(n - 1) end end
        return struct.size('b', many(200)) + #redis.call(many(200))",
        "'x', ".repeat(200)
    );
    assert_eq!(run(patient_limits(), &body), Ok(Reply::Integer(101)));
}
