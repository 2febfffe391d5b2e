//! An in-memory store that runs scripts.

use std::{collections::BTreeMap, time::Duration};

use bytes::Bytes;
use quorate_lua::{Luau, ScriptLimits};
use quorate_redis::{
    Change, Command, Environment, Operation, Protocol, Reply, Script, ScriptEngine, Value,
};

const NOW_MS: u64 = 1_700_000_000_000;

/// The default limits, with a time limit that an unoptimized build does not reach.
pub(crate) fn patient_limits() -> ScriptLimits {
    ScriptLimits { time: Duration::from_secs(60), ..ScriptLimits::default() }
}

#[derive(Default)]
pub(crate) struct Store(BTreeMap<Bytes, Value>);

impl Store {
    /// Runs a script on the key `k`. Returns the reply in RESP3, with `|` for CRLF and `SHA` for the
    /// digest of the script.
    pub(crate) fn eval(&mut self, body: &str, args: &[&'static str]) -> String {
        let keys = ["k".into()];
        let args: Vec<Bytes> = args.iter().map(|&arg| arg.into()).collect();
        let script = Script::new(body.as_bytes(), &keys, &args);
        let reply = Luau::new(patient_limits()).run(script, &mut |command| self.call(command));
        let mut out = Vec::new();
        reply.expect("the script is within its limits").encode(Protocol::Resp3, &mut out);
        let text = String::from_utf8_lossy(&out);
        text.replace("\r\n", "|").replace(&Script::digest(script.body), "SHA")
    }

    fn call(&mut self, request: Vec<Bytes>) -> Reply {
        if request[0] == "ECHO" {
            return Reply::Bulk(request[1].clone());
        }
        let operation = match Command::new(request).and_then(Operation::of_command) {
            Ok(operation) => operation,
            Err(reply) => return reply,
        };
        let key = operation.key().clone();
        let mut outcome = operation
            .apply(self.0.get(&key).cloned(), &Environment::new(NOW_MS, 0))
            .expect("it is small");
        match outcome.change {
            Change::Put(value) => drop(self.0.insert(key, value)),
            Change::Delete => drop(self.0.remove(&key)),
            Change::Keep | Change::DeleteAgain => {}
        }
        outcome.replies.remove(0)
    }
}

/// Runs each script on an empty store, and compares its reply.
#[track_caller]
pub(crate) fn assert_replies(cases: &[(&str, &str)]) {
    for (body, expected) in cases {
        assert_eq!(Store::default().eval(body, &[]), *expected, "{body}");
    }
}

/// Runs each script on an empty store, and expects an error reply that contains the given text.
#[track_caller]
pub(crate) fn assert_errors(cases: &[(&str, &str)]) {
    for (body, expected) in cases {
        let reply = Store::default().eval(body, &[]);
        assert!(reply.starts_with('-') && reply.contains(expected), "{body}: {reply}");
    }
}
