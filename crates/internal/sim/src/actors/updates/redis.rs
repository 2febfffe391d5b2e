//! The calls of the update clients as Redis commands, transactions and scripts.

use std::sync::Arc;

use bytes::Bytes;
use quorate_node::{Condition, RedisCall, Reply};
use quorate_record::{Key, Version};
use quorate_redis::{
    Command, Completion, Environment, Operation, Reply as RedisReply, Script, ScriptEngine, Watch,
};

use super::history::{Call, Told, Value};
use crate::Random;

/// An interpreter for three scripts. `add` increments a counter and sets the expiry of a new one, `call` runs its arguments as a
/// command, and `lines` runs each argument as one.
#[derive(Debug)]
pub(crate) struct Scripts;

/// The Redis form of a call; `None` if it has none. A `DEL` gets the condition that the key exists, because its reply tells that.
pub(super) fn call_of(
    key: &Key,
    call: Call,
    condition: &mut Option<Condition<Version>>,
    random: &mut Random,
) -> Option<RedisCall> {
    let needs_absence = *condition == Some(Condition::Absent);
    let option =
        |name: &str, ms: Option<u64>| ms.map_or(String::new(), |ms| format!(" {name}{ms}"));
    let mut lines = match call {
        Call::Put { number, expires_ms } => {
            let text = if number < 0 { "text" } else { "" };
            let nx = if needs_absence { " NX" } else { "" };
            vec![format!("SET {key} {text}{number}{nx}{}", option("PXAT ", expires_ms))]
        }
        _ if needs_absence => return None,
        Call::Read => vec![format!("GET {key}"), format!("PEXPIRETIME {key}")],
        Call::Delete => vec![format!("DEL {key}")],
        Call::Add { by, expires_ms: None } if random.chance(0.7) => {
            vec![format!("INCRBY {key} {by}"), format!("PEXPIRETIME {key}")]
        }
        Call::Add { by, expires_ms } => {
            vec![format!("EVAL add 1 {key} {by}{}", option("", expires_ms))]
        }
        Call::Expire { expires_ms } => vec![format!("PEXPIREAT {key} {}", expires_ms?)],
    };
    if !lines[0].starts_with("EVAL") && random.chance(0.3) {
        let name = if call == Call::Read { "EVAL_RO" } else { "EVAL" };
        lines[0] = format!("{name} call 1 {key} {}", lines[0]);
    }
    let commands = lines.iter().map(|line| Command::new(words(line)).expect("it is valid"));
    let name = Bytes::copy_from_slice(key.as_bytes());
    let mut operation = Operation::new(name, commands.collect()).expect("it has one key");
    match condition {
        Some(Condition::AnyOf(versions)) => operation.watch = Some(Watch::Value(versions[0])),
        None if call == Call::Delete => *condition = Some(Condition::Present),
        _ => {}
    }
    Some(RedisCall::new(key.clone(), Arc::new(operation)))
}

/// What the reply tells the client; `None` if it is no reply to `call`. The versions are for the checker only.
pub(super) fn told(redis: &RedisCall, reply: &Reply, call: Call) -> Option<Told> {
    let version = match reply {
        Reply::Read(read) => read.receipt.found.as_ref().map(|record| record.version),
        Reply::Written(written) => Some(written.receipt.version),
        Reply::Redis(redis) => redis.written,
        _ => None,
    };
    let mut environment = Environment::new(0, 0);
    environment.scripts = Some(&Scripts);
    let replies = match redis.completion(Box::new(reply.clone()), &environment) {
        Completion::Applied(replies) => replies,
        Completion::WatchFailed => return Some(Told::NotMet),
        Completion::Rejected(_) => return Some(Told::Rejected),
        Completion::Unknown(_) => return Some(Told::Unknown { version: None }),
        Completion::Aborted(_) => return None,
    };
    let replies = match &replies[..] {
        [RedisReply::Array(of_script)] => of_script,
        _ => &replies,
    };
    let written =
        |expires_ms, number| Some(Told::Written { version: version?, expires_ms, number });
    match (call, &replies[..]) {
        (Call::Read, [RedisReply::Null, RedisReply::Integer(-2)]) => Some(Told::Read(None)),
        (Call::Read, [RedisReply::Bulk(text), RedisReply::Integer(ms)]) => {
            let number = super::number(text)?;
            let expires_ms = u64::try_from(*ms).ok();
            Some(Told::Read(Some(Value { number, version, expires_ms })))
        }
        (Call::Put { .. }, [RedisReply::Null]) | (Call::Delete, [RedisReply::Integer(0)]) => {
            Some(Told::NotMet)
        }
        (Call::Put { .. }, [RedisReply::Status(_)])
            if matches!(reply, Reply::WriteFailed { .. }) =>
        {
            Some(Told::Stored)
        }
        (Call::Put { number, expires_ms }, [RedisReply::Status(_)]) => {
            written(expires_ms, Some(number))
        }
        (Call::Delete, [RedisReply::Integer(1)]) => written(None, None),
        (Call::Add { .. }, [RedisReply::Integer(sum), RedisReply::Integer(ms)]) => {
            written(u64::try_from(*ms).ok(), Some(*sum))
        }
        (Call::Add { .. }, [RedisReply::Error(_), ..]) => Some(Told::NotAnInteger),
        (Call::Expire { expires_ms }, [RedisReply::Integer(1)]) => written(expires_ms, None),
        (Call::Expire { .. }, [RedisReply::Integer(0)]) => Some(Told::NotFound),
        _ => None,
    }
}

impl ScriptEngine for Scripts {
    fn check(&self, _: &[u8]) -> Result<(), RedisReply> {
        Ok(())
    }

    fn run(
        &self,
        script: Script<'_>,
        call: &mut dyn FnMut(Vec<Bytes>) -> RedisReply,
    ) -> Result<RedisReply, RedisReply> {
        if script.body == b"call" {
            return Ok(call(script.args.to_vec()));
        }
        if script.body == b"lines" {
            let lines = script.args.iter().map(|it| str::from_utf8(it).expect("it is text"));
            return Ok(RedisReply::Array(lines.map(|line| call(words(line))).collect()));
        }
        let mut run = |name: &str, args: &[Bytes]| call([&words(name), script.keys, args].concat());
        let (by, expiry) = script.args.split_at(1);
        let mut expires_ms = run("PEXPIRETIME", &[]);
        let sum = run("INCRBY", by);
        if let ([text], RedisReply::Integer(-2)) = (expiry, &expires_ms) {
            run("PEXPIREAT", expiry);
            expires_ms = RedisReply::Integer(super::number(text).expect("it is a time"));
        }
        Ok(RedisReply::Array(vec![sum, expires_ms]))
    }
}

pub(crate) fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}
