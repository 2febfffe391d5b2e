//! Which writes of a script are kept.

use bytes::Bytes;
use quorate_redis::{
    Command, Completion, Environment, ErrorKind, Operation, Reply, Script, ScriptEngine,
    decode_completion, encode_completion,
};

use crate::frame::words;

/// Runs commands that are separated by `; `, up to the first error. It ignores the error of one that starts with `try `.
#[derive(Debug)]
pub(crate) struct Commands;

impl ScriptEngine for Commands {
    fn check(&self, _: &[u8]) -> Result<(), Reply> {
        Ok(())
    }

    fn run(
        &self,
        script: Script<'_>,
        call: &mut dyn FnMut(Vec<Bytes>) -> Reply,
    ) -> Result<Reply, Reply> {
        for line in str::from_utf8(script.body).unwrap().split("; ") {
            let reply = call(words(line.trim_start_matches("try ")));
            if matches!(reply, Reply::Error(_)) && !line.starts_with("try ") {
                return Ok(reply);
            }
        }
        Ok(Reply::OK)
    }
}

fn has_written(rest: &str) -> bool {
    let args = ["EVAL", &format!("HSET k a 1; {rest}"), "1", "k"].map(|it| it.to_owned().into());
    let operation = Operation::of_command(Command::new(args.into()).unwrap()).unwrap();
    let mut environment = Environment::new(0, 0);
    environment.scripts = Some(&Commands);
    environment.max_value_bytes = 100;
    operation.apply(None, &environment).unwrap().change.is_visible()
}

#[test]
fn a_script_that_stops_where_redis_would_continue_writes_nothing() {
    for rest in [
        "PUBLISH news x",
        "SORT k",
        "KEYS *",
        "SELECT 1",
        "MEMORY STATS",
        "DEL k; SET k v; SETRANGE k 100000000 v",
        &format!("HSET k b {}", "v".repeat(100)),
        &format!("HSET k b {}", "v".repeat(1 << 20)),
        &format!("HSCAN k 0 MATCH {}", "*".repeat(5_000)),
    ] {
        assert!(!has_written(rest), "{rest:.50}");
    }
}

#[test]
fn a_script_keeps_its_writes_if_it_completes_or_fails_as_in_redis() {
    for rest in ["INCR k", "HSET k", "try PUBLISH news x", "try PUBLISH news x; INCR k"] {
        assert!(has_written(rest), "{rest}");
    }
}

#[test]
fn the_type_of_an_error_does_not_depend_on_its_text_and_is_stored_with_it() {
    let own = Reply::error("ERR", "my job is about max_transaction_bytes");
    let limit = Reply::error("ERR", "too large").with_kind(ErrorKind::TransactionLimit);
    for (error, is_limit) in [(own, false), (limit, true)] {
        let mut bytes = Vec::new();
        encode_completion(&Completion::Applied(vec![error]), &mut bytes);
        let decoded = decode_completion(&mut bytes.into()).unwrap();
        assert_eq!(decoded.exceeds_transaction_limits(), is_limit, "{decoded:?}");
    }
}

#[test]
fn a_script_that_stops_at_an_error_returns_its_type() {
    let args = ["EVAL", "NOSUCH", "1", "k"].map(|it| it.to_owned().into());
    let operation = Operation::of_command(Command::new(args.into()).unwrap()).unwrap();
    let mut environment = Environment::new(0, 0);
    environment.scripts = Some(&Commands);
    let outcome = operation.apply(None, &environment).unwrap();
    assert_eq!(outcome.replies[0].error_kind(), Some(ErrorKind::UnknownCommand));
}
