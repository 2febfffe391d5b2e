//! Rights, databases, `WATCH` and scripts, as a session decides them.

use std::{assert_matches, time::Duration};

use bytes::Bytes;
use quorate_redis::{
    Action, Command, Environment, Host, Operation, Reply, Rights, Script, ScriptEngine, ServerInfo,
    Session, Value, Watch,
};

use crate::frame::words;

/// Accepts the passwords `all`, `reader` and `app`. The last one allows only the keys under `app/`.
#[derive(Default)]
pub(crate) struct Tokens(pub(crate) Option<Bytes>);

impl Host for Tokens {
    fn requires_password(&self) -> bool {
        true
    }

    fn is_authenticated(&self) -> bool {
        self.0.is_some()
    }

    fn authenticate(&mut self, password: Option<&Bytes>) -> bool {
        let is_known = password.is_none_or(|it| words("all reader app").contains(it));
        if is_known {
            self.0 = password.cloned();
        }
        is_known
    }

    fn allows(&self, prefix: &[u8], is_write: bool) -> bool {
        match self.0.as_deref() {
            Some(b"reader") => !is_write,
            Some(b"app") => prefix.starts_with(b"app/"),
            other => other.is_some(),
        }
    }

    fn allows_flush(&self) -> bool {
        false
    }

    fn rights(&self) -> Rights {
        let prefix = if self.allows(b"", false) { "" } else { "app/" };
        Rights { prefix: prefix.into(), may_write: self.allows(b"app/", true) }
    }

    fn info(&self) -> ServerInfo {
        ServerInfo::default()
    }
}

/// Handles requests that are separated by semicolons, and returns the last action.
fn last_action(lines: &str) -> Action {
    let mut session = Session::new(1);
    let mut tokens = Tokens::default();
    let actions = lines.split("; ").map(|line| {
        let action = session.handle(Command::new(words(line)), &mut tokens);
        if let Action::Watch(_) = action {
            let absent = Watch::Absent { tombstone: None, since_ms: 0 };
            session.watch_all(Ok(vec![absent; session.unread_watches().len()]));
        }
        action
    });
    actions.last().unwrap()
}

/// The code of the last request's error, or `ok`.
fn code(lines: &str) -> String {
    match last_action(lines) {
        Action::Reply(Reply::Error(text)) => {
            str::from_utf8(&text).unwrap().split(' ').next().unwrap().into()
        }
        _ => "ok".into(),
    }
}

#[test]
fn a_transaction_whose_token_is_revoked_fails_and_ends() {
    let mut session = Session::new(1);
    let mut run = |line, token: Option<&'static str>| match session
        .handle(Command::new(words(line)), &mut Tokens(token.map(Bytes::from)))
    {
        Action::Reply(reply) => reply,
        action => panic!("{line}: {action:?}"),
    };
    run("MULTI", Some("all"));
    run("SET a 1", Some("all"));
    assert!(run("EXEC", None).has_code("NOAUTH"));
    assert_eq!(run("AUTH app", None), Reply::OK);
}

#[test]
fn each_token_allows_only_its_commands_and_keys() {
    for (lines, expected) in [
        ("PING", "NOAUTH"),
        ("HELLO 3", "NOAUTH"),
        ("AUTH wrong", "WRONGPASS"),
        ("AUTH all; AUTH wrong; SET a 1", "ok"),
        ("AUTH all; RESET; GET a", "NOAUTH"),
        ("HELLO 3 AUTH anyone all SETNAME me; SET a 1", "ok"),
        ("AUTH reader; GET a", "ok"),
        ("AUTH reader; SET a 1", "NOPERM"),
        ("AUTH reader; MULTI; DEL a; EXEC", "EXECABORT"),
        ("AUTH reader; SELECT 1; FLUSHDB", "NOPERM"),
        ("AUTH reader; SCRIPT FLUSH", "NOPERM"),
        ("AUTH app; SELECT 3; SET app/a 1", "ok"),
        ("AUTH app; MGET app/a b", "NOPERM"),
        ("AUTH app; RENAME app/a b", "NOPERM"),
        ("AUTH app; WATCH b", "NOPERM"),
        ("AUTH app; EVAL script 1 b", "NOPERM"),
        ("AUTH app; KEYS app/*", "ok"),
        ("AUTH app; KEYS app*", "NOPERM"),
        ("AUTH app; SCAN 0", "NOPERM"),
        ("AUTH app; DBSIZE", "NOPERM"),
    ] {
        assert_eq!(code(lines), expected, "{lines}");
    }
}

#[test]
fn exec_fails_if_the_token_has_lost_a_right_since_the_commands_were_queued() {
    let mut session = Session::new(1);
    let mut tokens = Tokens(Some("all".into()));
    for line in ["MULTI", "SET a 1"] {
        session.handle(Command::new(words(line)), &mut tokens);
    }
    let action = session.handle(Command::new(words("EXEC")), &mut Tokens(Some("reader".into())));
    assert_matches!(action, Action::Reply(Reply::Error(text)) if text.starts_with(b"NOPERM"));
}

#[test]
fn only_database_0_is_protected_from_flushing() {
    let codes = ["FLUSHDB", "SELECT 1; FLUSHALL", "SELECT 1; FLUSHDB ASYNC"];
    assert_eq!(codes.map(|lines| code(&format!("AUTH all; {lines}"))), ["ERR", "ERR", "ok"]);
}

#[test]
fn a_request_is_an_operation_only_if_it_uses_and_watches_one_key() {
    for (lines, expected) in [
        ("WATCH a; WATCH a; MULTI; INCR a; EXEC", true),
        ("WATCH a; MULTI; INCR b; EXEC", false),
        ("WATCH a b; MULTI; INCR a; EXEC", false),
        ("WATCH a; SELECT 1; MULTI; INCR a; EXEC", false),
        ("WATCH a; UNWATCH; MULTI; INCR b; EXEC", true),
        ("WATCH a; MULTI; DISCARD; MULTI; INCR b; EXEC", true),
    ] {
        let Action::Run(plan) = last_action(&format!("AUTH all; {lines}")) else {
            panic!("{lines}")
        };
        assert_eq!(plan.operation().is_some(), expected, "{lines}");
    }
}

/// Runs each line of a script as a command, and ignores its errors. The line `stop` exceeds a limit.
#[derive(Debug)]
struct Lines;

impl ScriptEngine for Lines {
    fn check(&self, _: &[u8]) -> Result<(), Reply> {
        Ok(())
    }

    fn run(
        &self,
        script: Script<'_>,
        call: &mut dyn FnMut(Vec<Bytes>) -> Reply,
    ) -> Result<Reply, Reply> {
        str::from_utf8(script.body).unwrap().lines().try_fold(Reply::Null, |_, line| match line {
            "stop" => Err(Reply::error("LIMIT", "exceeded")),
            _ => Ok(call(words(line))),
        })
    }
}

#[test]
fn a_script_writes_nothing_if_it_exceeds_a_limit_or_its_rights() {
    let mut environment = Environment::new(0, 0);
    environment.scripts = Some(&Lines);
    for (name, body, forbids_writes, code, is_written) in [
        ("EVAL", "SET k 1\nLPOP k", false, "WRONGTYPE", true),
        ("EVAL", "SET k 1\nKEYS *", false, "ERR", false),
        ("EVAL", "SET k 1\nstop", false, "LIMIT", false),
        ("EVAL", "SET k 1\nGET other\nPING", false, "CROSSSLOT", false),
        ("EVAL", "SET k 1", true, "NOPERM", false),
        ("EVAL_RO", "SET k 1", false, "ERR", false),
    ] {
        let command = Command::new([name, body, "1", "k"].map(Bytes::from).into()).unwrap();
        let mut operation = Operation::new("k".into(), vec![command]).unwrap();
        operation.forbids_writes = forbids_writes;
        let outcome = operation.apply(None, &environment).unwrap();
        assert!(outcome.replies[0].has_code(code), "{body}: {outcome:?}");
        assert_eq!(outcome.change.is_visible(), is_written, "{body}");
    }
}

#[test]
fn an_operation_is_bounded_in_its_value_its_replies_and_its_time() {
    let operation = |lines: &[&str]| {
        let commands = lines.iter().map(|line| Command::new(words(line)).unwrap());
        Operation::new("k".into(), commands.collect()).unwrap()
    };
    let large = Some(Value::new(vec![0; 3 << 20].into(), None, None));
    let mut environment = Environment::new(0, 0);
    environment.max_value_bytes = 4;
    let outcome = operation(&["APPEND k abc", "APPEND k de"]).apply(None, &environment);
    assert_eq!(outcome, Err(Reply::value_too_large(5, 4)));

    let replies = operation(&["EXPIRE k 5"]).apply(large.clone(), &environment).unwrap().replies;
    assert_eq!(replies, [Reply::Integer(1)], "the value does not grow");
    assert!(operation(&["GET k"; 3]).apply(large, &environment).is_err());

    let seconds = std::cell::Cell::new(0);
    let elapsed = || Duration::from_secs(seconds.replace(seconds.get() + 1));
    environment.elapsed = &elapsed;
    assert!(operation(&["INCR k"; 2]).apply(None, &environment).is_err());
}
