//! The items of a transaction as Redis commands, or as a script that declares only some of its keys.

use bytes::Bytes;
use quorate_node::{Command as NodeCommand, RedisReply, RedisTransaction, RequestOptions};
use quorate_record::{Key, parse_integer};
use quorate_redis::{Command, Completion, Database, MultiOperation, Reply, Rights, Watch};

use super::history::{Call, Expected, Item, Seen, Told};
use crate::{
    Random,
    actors::{collections, updates::redis::words},
};

/// Whether Redis commands can express the items. `WATCH` is checked first, and its failure names no key.
pub(super) fn can_express(items: &[Item]) -> bool {
    let is_watch = |item: &Item| matches!(item.expected, None | Some(Expected::Value { .. }));
    items.iter().take(1).all(is_watch) && items.iter().skip(1).all(|it| it.expected.is_none())
}

pub(super) fn command(items: &[Item], keys: &[Key], random: &mut Random) -> NodeCommand {
    let line = |item: &Item| {
        let key = &keys[item.key];
        match item.call {
            Call::Get | Call::Check => format!("GET {key}"),
            Call::Put { number, expires_ms: None } => format!("SET {key} {number}"),
            Call::Put { number, expires_ms: Some(ms) } => format!("SET {key} {number} PXAT {ms}"),
            Call::Delete => format!("DEL {key}"),
            Call::Add { by } => format!("INCRBY {key} {by}"),
            Call::Copy { to, moves: true } => format!("RENAME {key} {}", keys[to]),
            Call::Copy { to, moves: false } => format!("COPY {key} {} REPLACE", keys[to]),
        }
    };
    let lines: Vec<String> = items.iter().map(line).collect();
    let joined = |name: &str| lines.iter().fold(name.to_owned(), |all, line| all + &line[3..]);
    let all = |is_alike: fn(&Call) -> bool| items.iter().all(|it| is_alike(&it.call));
    let requests = if random.chance(0.4) {
        let declared = items.iter().take(random.index(3)).map(|it| format!(" {}", keys[it.key]));
        let head = format!("EVAL lines {}{}", declared.len(), declared.collect::<String>());
        vec![words(&head).into_iter().chain(lines.into_iter().map(Bytes::from)).collect()]
    } else if all(|it| *it == Call::Get) {
        vec![words(&joined("MGET"))]
    } else if all(|it| matches!(it, Call::Put { expires_ms: None, .. })) {
        vec![words(&joined("MSET"))]
    } else {
        lines.iter().map(|line| words(line)).collect()
    };
    let watch = |item: &Item| match item.expected? {
        Expected::Value { version, .. } => Some((keys[item.key].clone(), Watch::Value(version))),
        _ => None,
    };
    transaction(requests, items.iter().filter_map(watch).collect(), RequestOptions::default())
}

#[cfg(any(test, feature = "planted-bugs"))]
pub(crate) fn script_that_sets(keys: &[&Key], timeout: std::time::Duration) -> NodeCommand {
    let names: Vec<String> = keys.iter().map(ToString::to_string).collect();
    let mut request = words(&format!("EVAL lines {} {}", keys.len(), names.join(" ")));
    request.extend(names.iter().map(|key| Bytes::from(format!("SET {key} 1"))));
    let options = RequestOptions { timeout: Some(timeout), ..RequestOptions::default() };
    transaction(vec![request], Vec::new(), options)
}

pub(crate) fn transaction(
    requests: Vec<Vec<Bytes>>,
    watches: Vec<(Key, Watch)>,
    options: RequestOptions,
) -> NodeCommand {
    let commands = requests.into_iter().map(|it| Command::new(it).expect("it is valid")).collect();
    let scope = (Database::default(), Rights { prefix: Bytes::new(), may_write: true });
    let operation = MultiOperation::new(scope, commands, watches).into();
    NodeCommand::RedisTransaction(RedisTransaction { operation, options })
}

/// The keys that an operation from [`command`] names, and those that its script will find.
pub(crate) fn keys_of(operation: &MultiOperation) -> Vec<Key> {
    let words = operation
        .commands()
        .iter()
        .flat_map(|it| it.args())
        .flat_map(|it| it.split(|it| *it == b' '));
    words
        .filter(|it| it.starts_with(b"group") || it.starts_with(collections::PREFIX.as_bytes()))
        .map(|it| Key::new(it.to_vec()).expect("it is short"))
        .chain(operation.keys().iter().map(|it| it.0.clone()))
        .collect()
}

/// What the reply tells the client; `None` if it does not match these items.
pub(super) fn told(reply: &RedisReply, items: &[Item]) -> Option<Told> {
    let replies = match &reply.completion {
        Completion::Applied(replies) => match &replies[..] {
            [Reply::Array(of_script_or_mget)] => of_script_or_mget.clone(),
            [of_mset] => vec![of_mset.clone(); items.len()],
            _ => replies.clone(),
        },
        Completion::WatchFailed => return Some(Told::ConditionFailed { index: 0 }),
        _ => return None,
    };
    let seen = |(item, found): (&Item, &Reply)| {
        let (number, version) = match (item.call, found) {
            (Call::Get | Call::Check, Reply::Null) => (None, None),
            (Call::Get | Call::Check, Reply::Bulk(text)) => (Some(parse_integer(text)?), None),
            (Call::Put { .. }, Reply::Status(_)) | (Call::Delete, Reply::Integer(_)) => {
                (None, reply.written)
            }
            (Call::Add { .. }, Reply::Integer(sum)) => (Some(*sum), reply.written),
            (Call::Copy { .. }, Reply::Status(_) | Reply::Integer(1)) => (Some(1), reply.written),
            (Call::Copy { .. }, Reply::Error(_) | Reply::Integer(0)) => (None, reply.written),
            _ => return None,
        };
        Some(Seen { number, version })
    };
    (replies.len() == items.len())
        .then(|| items.iter().zip(&replies).map(seen).collect::<Option<_>>())?
        .map(Told::Done)
}
