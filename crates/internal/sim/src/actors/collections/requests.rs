//! Turns operations into the commands of a node, and its replies into what they tell a client.

use std::time::Duration;

use bytes::Bytes;
use quorate_node::{
    Command, Consistency, ItemAction, ItemError, ItemResult, ReadCommand, RedisCall,
    RedisTransaction, Refusal, Rejection, Replicas, Reply, TransactionCommand, TransactionItem,
    WriteCommand, internal::RootRead,
};
use quorate_quorum::Outcome;
use quorate_record::{CausalContext, Key, MAX_VALUE_BYTES, MediaType, Version};
use quorate_redis::{
    Command as RedisCommand, Completion, Database, Environment, MultiOperation, Operation,
    Reply as RedisReply, Rights, Watch,
};

use super::{
    history::{Form, Op, Seen, TOO_LARGE, Told},
    model::{Call, ERROR, Kind, NIL, Words, number, word},
};
use crate::{NoReply, Random, actors::updates::Scripts, options};

/// A reply that no client may get from a cluster with all its data.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Fault {
    LostPage,
    Unexpected,
}

/// The command for an operation, and the call that interprets its reply if it is one for a single Redis key.
pub(super) fn command(
    op: &Op,
    keys: &[Key],
    timeout: Duration,
    random: &mut Random,
) -> (Command, Option<RedisCall>) {
    let first = &op.calls[0];
    let mut options = options::atomic(false, timeout, random);
    let key = keys[first.keys[0]].clone();
    let mut command = match op.form {
        Form::Http if op.calls.len() > 1 => {
            let get = |it: &Call| TransactionItem::new(keys[it.keys[0]].clone(), ItemAction::Get);
            Command::Transaction(TransactionCommand::new(op.calls.iter().map(get).collect()))
        }
        _ if matches!(first.name, "GET" | "WATCH") => {
            let mut read = ReadCommand::new(key);
            read.of_root =
                if op.form == Form::Http { RootRead::Elements } else { RootRead::Stored };
            Command::Read(read)
        }
        Form::Http | Form::Plain | Form::Sibling => {
            let mut write =
                WriteCommand::new(key, first.args.first().map(|it| it.to_string().into()));
            if op.form == Form::Sibling {
                write.context = Some(CausalContext::default());
                options.consistency = None;
                write.value.get_or_insert("sibling".into());
            } else if op.form == Form::Plain {
                options.consistency = Some(Consistency::Plain);
                options.w = random.chance(0.5).then_some(Replicas::Count(1));
            }
            Command::Write(write)
        }
        _ => {
            let (database, name) = Database::of_stored(&key).expect("it is a Redis key");
            let commands = redis_commands(op, keys);
            let watch = op.watch.map(|(key, version)| (keys[key].clone(), Watch::Value(version)));
            // A script that does not declare its key finds it in a transaction.
            if op.keys().all(|it| it == first.keys[0]) && op.form != Form::Script(0) {
                let operation = Operation::new(Bytes::copy_from_slice(name), commands);
                let mut operation = operation.expect("it has one key");
                operation.watch = watch.map(|it| it.1);
                let call = RedisCall::new(key, operation.into());
                return (call.command(options, MAX_VALUE_BYTES), Some(call));
            }
            let scope = (database, Rights { prefix: Bytes::new(), may_write: true });
            let operation = MultiOperation::new(scope, commands, Vec::from_iter(watch)).into();
            Command::RedisTransaction(RedisTransaction { operation, options })
        }
    };
    *command.options_mut().expect("it is a client's") = options;
    (command, None)
}

fn redis_commands(op: &Op, keys: &[Key]) -> Vec<RedisCommand> {
    let mut lines = Vec::from_iter(op.calls.iter().map(|it| line(it, keys)));
    if let Form::Script(count) = op.form {
        let declared = op.calls.iter().flat_map(|it| &it.keys).take(count);
        let declared = Vec::from_iter(declared.map(|it| client_name(&keys[*it])));
        let name = if op.calls.iter().any(Call::is_write) { "EVAL" } else { "EVAL_RO" };
        let head = [name.to_owned(), "lines".to_owned(), declared.len().to_string()];
        lines = vec![
            head.into_iter().chain(declared).chain(lines.iter().map(|it| it.join(" "))).collect(),
        ];
    }
    let command =
        |args: Vec<String>| RedisCommand::new(args.into_iter().map(Bytes::from).collect());
    lines.into_iter().map(|it| command(it).expect("it is valid")).collect()
}

/// The words of a command.
fn line(call: &Call, keys: &[Key]) -> Vec<String> {
    let named = if call.name == "MOVE" { &call.keys[..1] } else { &call.keys };
    let names = named.iter().map(|it| client_name(&keys[*it]));
    [call.name.to_owned()]
        .into_iter()
        .chain(names)
        .chain(call.args.iter().map(|it| it.to_string()))
        .collect()
}

fn client_name(key: &Key) -> String {
    String::from_utf8_lossy(Database::of_stored(key).expect("it is a Redis key").1).into_owned()
}

/// What the reply to a [`command`] tells its client. All collections of the group have this `kind`.
pub(super) fn told(
    op: &Op,
    kind: Kind,
    call: Option<&RedisCall>,
    reply: &Result<Reply, NoReply>,
) -> Result<Told, Fault> {
    let reply = match reply {
        Ok(reply) => reply,
        Err(NoReply::Unreachable) => return Ok(Told::Rejected),
        Err(NoReply::Lost) => return Ok(Told::Unknown),
    };
    let found = |value: Option<(&Bytes, Version)>, media_type: &Option<MediaType>| {
        let words = match value {
            _ if op.calls[0].name == "WATCH" => number(value.is_some()),
            Some((value, _)) if media_type.is_some() => {
                elements(kind, value).ok_or(Fault::Unexpected)?
            }
            Some((value, _)) => word(&String::from_utf8_lossy(value)),
            None => Vec::new(),
        };
        // A plain write can store a string twice.
        Ok(Seen { words: Some(words), version: media_type.as_ref().and(value).map(|it| it.1) })
    };
    match (reply, call) {
        (Reply::Redis(redis), _) => told_by_completion(op, &redis.completion, redis.written),
        (Reply::Rejected(Rejection::LostPage(_) | Rejection::Refused(Refusal::Damaged)), _) => {
            Err(Fault::LostPage)
        }
        (_, Some(call)) => {
            let mut environment = Environment::new(0, 0);
            environment.scripts = Some(&Scripts);
            told_by_completion(op, &call.completion(Box::new(reply.clone()), &environment), None)
        }
        (Reply::Read(read), _) => {
            let record = read.receipt.found.as_ref();
            let value = record.and_then(|it| Some((it.value.as_ref()?, it.version)));
            Ok(Told::Done(vec![found(value, &read.media_type)?]))
        }
        (Reply::Committed(results), _) => {
            let seen = results.iter().map(|result| match result {
                ItemResult::Found { version, value, media_type, .. } => {
                    found(Some((value, *version)), media_type)
                }
                _ => found(None, &None),
            });
            seen.collect::<Result<_, _>>().map(Told::Done)
        }
        (Reply::Written(_), _) => Ok(Told::Done(vec![Seen::default()])),
        (Reply::WriteFailed { failure, .. }, _)
            if failure.error.outcome() == Outcome::Indeterminate =>
        {
            Ok(Told::Unknown)
        }
        (Reply::WriteFailed { .. } | Reply::ReadFailed(_) | Reply::Rejected(_), _)
        | (Reply::ItemFailed { error: ItemError::Siblings, .. }, _) => Ok(Told::Rejected),
        _ => Err(Fault::Unexpected),
    }
}

fn told_by_completion(
    op: &Op,
    completion: &Completion,
    version: Option<Version>,
) -> Result<Told, Fault> {
    let replies = match completion {
        // A script fails as a whole. The history then allows no effect of any of its commands.
        Completion::Applied(replies)
            if matches!(replies[..], [RedisReply::Error(_)])
                && completion.exceeds_transaction_limits() =>
        {
            return Ok(Told::Rejected);
        }
        Completion::Applied(replies) => match (op.form, &replies[..]) {
            (Form::Script(_), [RedisReply::Array(of_script)]) => of_script,
            _ => replies,
        },
        Completion::WatchFailed if op.watch.is_some() => return Ok(Told::WatchFailed),
        Completion::WatchFailed => return Err(Fault::Unexpected),
        Completion::Unknown(_) => return Ok(Told::Unknown),
        Completion::Rejected(error) | Completion::Aborted(error) => return told_by_error(error),
    };
    if replies.len() != op.calls.len() {
        return Err(Fault::Unexpected);
    }
    let seen = |(reply, call): (&RedisReply, &Call)| Seen {
        words: Some(words(reply)),
        version: version.filter(|_| call.is_write()),
    };
    Ok(Told::Done(replies.iter().zip(&op.calls).map(seen).collect()))
}

/// Interprets an error that is not the result of a command.
fn told_by_error(error: &RedisReply) -> Result<Told, Fault> {
    let RedisReply::Error(text) = error else { return Err(Fault::Unexpected) };
    let text = String::from_utf8_lossy(text);
    let is_expected = |it: &&str| text.contains(it);
    match text.split(' ').next() {
        Some("INDETERMINATE") => Ok(Told::Unknown),
        Some("TRYAGAIN" | "CLUSTERDOWN" | "LOADING" | "OOM") => Ok(Told::Rejected),
        _ if text.contains("damaged") => Err(Fault::LostPage),
        _ if ["do it in parts", "max_transaction_bytes", "siblings", "with a context"]
            .iter()
            .any(is_expected) =>
        {
            Ok(Told::Rejected)
        }
        _ => Err(Fault::Unexpected),
    }
}

fn words(reply: &RedisReply) -> Words {
    match reply {
        RedisReply::Status(text) | RedisReply::Bulk(text) => word(&String::from_utf8_lossy(text)),
        RedisReply::Integer(integer) => number(*integer),
        RedisReply::Double(score) => word(&score.to_string()),
        RedisReply::Null => word(NIL),
        RedisReply::NullArray => Vec::new(),
        RedisReply::Array(items) | RedisReply::Set(items) => items.iter().flat_map(words).collect(),
        RedisReply::Map(pairs) | RedisReply::Pairs(pairs) => {
            pairs.iter().flat_map(|(name, value)| [words(name), words(value)]).flatten().collect()
        }
        RedisReply::Error(text)
            if String::from_utf8_lossy(text).contains("max_transaction_bytes") =>
        {
            word(TOO_LARGE)
        }
        _ => word(ERROR),
    }
}

/// Decodes the flat form of a collection, as `docs/format.md` specifies it.
fn elements(kind: Kind, value: &[u8]) -> Option<Words> {
    let length = |input: &mut &[u8]| {
        Some(u32::from_le_bytes(input.split_off(..4)?.try_into().ok()?) as usize)
    };
    let mut input = value.strip_prefix(&[1])?;
    let mut words = Vec::new();
    for _ in 0..length(&mut input)? * if kind == Kind::Hash { 2 } else { 1 } {
        let score = input.split_off(..if kind == Kind::SortedSet { 8 } else { 0 })?;
        let bytes = length(&mut input)?;
        words.extend(word(str::from_utf8(input.split_off(..bytes)?).ok()?));
        words.extend(score.try_into().map(|it| f64::from_le_bytes(it).to_string().into()));
    }
    input.is_empty().then_some(words)
}
