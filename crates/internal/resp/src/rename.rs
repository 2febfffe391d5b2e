//! Executes `RENAME` as a transaction, or else as the steps of a [`Rename`].

use quorate_node::{
    Command, Condition, Expiry, ReadCommand, RedisCall, RedisReply, RedisTransaction, Rejection,
    Reply as NodeReply, RequestOptions, WriteCommand,
};
use quorate_record::{Key, MAX_VALUE_BYTES, Version};
use quorate_redis::{
    Completion, Ending, Failure, MultiOperation, Next, Operation, Rename, RenameAction,
    RenameEvent, RenameTime, Reply, Source, Value, VersionedValue, Watch,
};
use quorate_runtime::now;
use tokio::time::{Instant, sleep};

use super::{Service, store::Store};

pub(super) async fn execute(from: Key, to: Key, service: &Service) -> Reply {
    let store = &service.store;
    let mut error = None;
    if !service.splits_transactions {
        match as_transaction(&from, &to, store).await {
            Ok(reply) => return reply,
            Err(cause) => error = Some(cause),
        }
    }
    if let Some(reply) = step_by_step(from.clone(), to.clone(), store).await {
        service.status.split_requests.inc();
        return reply;
    }
    match error {
        Some(error) => error,
        None => as_transaction(&from, &to, store).await.unwrap_or_else(|error| error),
    }
}

/// Returns an error only if the steps may still succeed.
async fn as_transaction(from: &Key, to: &Key, store: &Store) -> Result<Reply, Reply> {
    let operation = MultiOperation::rename(from, to).into();
    let options = RequestOptions::default();
    let command = Command::RedisTransaction(RedisTransaction { operation, options });
    match store.run_atomic(command).await.map(RedisTransaction::ending) {
        Ok(Ending::Applied(mut replies)) => Ok(replies.remove(0)),
        Ok(Ending::Unknown(cause)) => Ok(Reply::indeterminate(cause)),
        Ok(Ending::Failed(it)) if Source::Rename.after(it.cause) == Next::Split => Err(it.error),
        Ok(Ending::Failed(Failure { error, .. })) | Err(error) => Ok(error),
        Ok(Ending::WatchFailed) => unreachable!("it watches no key"),
    }
}

/// Returns `None` if a key has a collection that does not fit in one value. Nothing was renamed then.
async fn step_by_step(from: Key, to: Key, store: &Store) -> Option<Reply> {
    let mut resumed = Instant::now();
    let deadline = resumed + store.handle.inspect(|node| node.rules().settings().timeout);
    let mut rename = Rename::new(from, to);
    loop {
        let started = Instant::now();
        let time = || RenameTime {
            unix_ms: store.handle.inspect(|node| node.unix_ms(now())),
            elapsed: started.elapsed(),
            is_overdue: Instant::now() >= deadline,
        };
        let command = match rename.action() {
            RenameAction::Read(key) => Command::Read(ReadCommand::new(key)),
            RenameAction::Write { key, expected, value } => write(key, expected, value),
            RenameAction::DeleteSiblings { key, newest } => delete_siblings(key, newest),
            RenameAction::Pause => {
                let part = getrandom::u32().expect("the system has random numbers") % 256;
                sleep(resumed.elapsed() * part / 128).await;
                resumed = Instant::now();
                rename.handle(RenameEvent::Resumed, time());
                continue;
            }
            RenameAction::Reply(reply) => return Some(reply),
        };
        let event = match store.run_atomic(command).await {
            Ok(NodeReply::Rejected(Rejection::LargeCollection(_))) => return None,
            result => result.map_or_else(RenameEvent::Failed, event_of),
        };
        rename.handle(event, time());
    }
}

fn write(key: Key, expected: Option<Version>, value: Option<Value>) -> Command {
    let mut write = WriteCommand::new(key, None);
    write.is_move = true;
    write.condition = Some(expected.map_or(Condition::Absent, |it| Condition::AnyOf(vec![it])));
    if let Some(value) = value {
        write.expiry = value.expires_ms.map(Expiry::CopiedAtMs);
        write.value = Some(value.bytes);
        write.media_type = value.media_type;
    }
    Command::Write(write)
}

/// A `DEL` with a `WATCH`, which is the only condition that compares the newest sibling.
fn delete_siblings(key: Key, newest: Version) -> Command {
    let name = bytes::Bytes::copy_from_slice(key.as_bytes());
    let mut operation = quorate_redis::Command::new(vec!["DEL".into(), name.clone()])
        .and_then(|delete| Operation::new(name, vec![delete]))
        .expect("DEL is a command for one key");
    operation.watch = Some(Watch::Value(newest));
    RedisCall::new(key, operation.into()).command(RequestOptions::default(), MAX_VALUE_BYTES)
}

fn event_of(reply: NodeReply) -> RenameEvent {
    match reply {
        NodeReply::Read(read) => RenameEvent::Read(read.receipt.found.and_then(|record| {
            let value = Value::new(record.value?, read.media_type, record.expires_ms);
            let has_siblings = read.sibling_count > 1;
            Some(VersionedValue { value, version: record.version, has_siblings })
        })),
        NodeReply::Written(written) => RenameEvent::Written(written.receipt.version),
        NodeReply::Redis(RedisReply { written: Some(version), .. }) => {
            RenameEvent::Written(version)
        }
        NodeReply::Redis(RedisReply { completion: Completion::WatchFailed, .. })
        | NodeReply::ConditionFailed { .. } => RenameEvent::Conflict,
        failure => match (RedisCall::error(&failure), failure) {
            (error, NodeReply::WriteFailed { version: Some(version), .. })
                if error.has_code("INDETERMINATE") =>
            {
                RenameEvent::InDoubt(error, version)
            }
            (error, _) => RenameEvent::Failed(error),
        },
    }
}
