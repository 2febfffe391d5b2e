//! Commands on collections for schedules that choose each one themselves.

use bytes::Bytes;
use quorate_node::{Command, RedisCall, RedisTransaction, RequestOptions};
use quorate_record::Key;
use quorate_redis::{Database, MultiOperation, Operation, Rights};

use crate::actors::updates::redis::words;

/// Each of these is large enough to start a flush.
pub(crate) fn elements(numbers: std::ops::Range<usize>) -> String {
    Vec::from_iter(numbers.map(|it| format!("{it:040}"))).join(" ")
}

fn redis_command(name: &str, key: &Key, args: &str) -> Vec<quorate_redis::Command> {
    let line = format!("{name} {key} {args}");
    vec![quorate_redis::Command::new(words(line.trim_end())).expect("it is valid")]
}

/// A Redis command on one key. Spaces separate its further arguments.
pub(crate) fn update(key: &Key, name: &str, args: &str) -> Command {
    let commands = redis_command(name, key, args);
    let operation = Operation::new(Bytes::copy_from_slice(key.as_bytes()), commands);
    let call = RedisCall::new(key.clone(), operation.expect("it has one key").into());
    call.update(RequestOptions::default())
}

/// Like [`update`], as a transaction.
pub(crate) fn transaction(key: &Key, name: &str, args: &str) -> Command {
    let database = Database::all().next().expect("there are several");
    let scope = (database, Rights { prefix: Bytes::new(), may_write: true });
    let operation = MultiOperation::new(scope, redis_command(name, key, args), Vec::new()).into();
    Command::RedisTransaction(RedisTransaction { operation, options: RequestOptions::default() })
}
