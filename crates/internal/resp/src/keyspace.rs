//! The commands that list keys. Each is a sequence of the node's commands, and is not atomic.

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use quorate_node::{
    MAX_LISTED, WriteCommand,
    internal::{Buffer, Sender},
};
use quorate_redis::{
    Completion, Database, Glob, KeyspaceCommand, MultiOperation, Reply, Scan, ValueType,
};
use quorate_runtime::internal::Lease;
use tokio::time::timeout;

use super::{
    Service,
    census::Census,
    cursors::{Cursors, Position},
    store::Store,
};

/// The number of keys that `KEYS` and `DBSIZE` examine, and the size of those that `KEYS` returns.
const MAX_KEYS: usize = 100_000;
const MAX_KEYS_BYTES: usize = 8 << 20;
/// `KEYS` reserves memory for a larger result than this.
const SMALL_KEYS_BYTES: usize = 64 << 10;

/// The smallest page of `SCAN`. Each page costs a request to every node, and a write.
const MIN_PAGE: usize = 100;

/// The number of keys that are read or deleted at a time.
const AT_ONCE: usize = 64;

pub(super) async fn execute(
    command: &KeyspaceCommand,
    sender: Sender,
    service: &Service,
) -> Result<Reply, Reply> {
    let Service { store, census, cursors, .. } = service;
    match command {
        KeyspaceCommand::Scan(database, arguments) => {
            scan(*database, arguments, store, cursors).await
        }
        KeyspaceCommand::Keys(database, pattern) => keys(*database, pattern, sender, service).await,
        KeyspaceCommand::Count(database) => count(*database, store, census).await.map(Reply::count),
        KeyspaceCommand::Flush(databases) => {
            let ranges = databases.iter().flat_map(|database| database.ranges(b""));
            delete_all(ranges.map(|range| range.prefix().clone()).collect(), store).await
        }
    }
}

async fn scan(
    database: Database,
    scan: &Scan,
    store: &Store,
    cursors: &Cursors,
) -> Result<Reply, Reply> {
    let ranges = database.ranges(scan.pattern.literal_prefix());
    let Position { range: mut index, mut after } = cursors.load(scan.cursor, store).await?;
    let mut found = Vec::new();
    let mut left = scan.count.clamp(MIN_PAGE, MAX_LISTED);
    while let Some(range) = ranges.get(usize::from(index)) {
        let page = store.list(range.prefix(), after, left).await?;
        left = left.saturating_sub(page.keys.len());
        let keys = page.keys.into_iter().map(|(stored, _)| (range.client_key(&stored), stored));
        found.extend(keys.filter(|(key, _)| scan.pattern.matches(key)));
        after = page.next;
        index += u8::from(after.is_none());
        if after.is_some() || left == 0 {
            break;
        }
    }
    let keys = stream::iter(found).map(|(key, stored)| async move {
        let Some(name) = &scan.type_name else { return Ok(Some(key)) };
        let read = store.read(stored).await?;
        let is_live = read.receipt.found.is_some_and(|record| !record.is_absent());
        let own_name = ValueType::of(read.media_type.as_ref()).name();
        Ok::<_, Reply>((is_live && name.eq_ignore_ascii_case(own_name.as_bytes())).then_some(key))
    });
    let keys: Vec<Option<Bytes>> = keys.buffered(AT_ONCE).try_collect().await?;
    let cursor = if usize::from(index) < ranges.len() {
        cursors.save(&Position { range: index, after }, store).await
    } else {
        0
    };
    let cursor = Reply::Bulk(cursor.to_string().into());
    Ok(Reply::Array(vec![cursor, Reply::bulk_array(keys.into_iter().flatten())]))
}

/// Counts the keys of a database, or estimates their number if there are too many.
async fn count(database: Database, store: &Store, census: &Census) -> Result<usize, Reply> {
    census.refresh(&store.handle).await;
    let estimate = census.latest()[database.index()].keys;
    // A few keys are counted in any case, because the estimate may be from before a flush.
    let limit = if estimate > 2 * MAX_KEYS { MAX_LISTED } else { MAX_KEYS };
    let counted = visit(database, b"", limit, store, |_| Ok(())).await?;
    Ok(if counted > limit { estimate.max(counted) } else { counted })
}

/// The size of the result is not known in advance, so a large one is collected again once there is memory for the largest.
async fn keys(
    database: Database,
    pattern: &Glob,
    sender: Sender,
    service: &Service,
) -> Result<Reply, Reply> {
    let store = &service.store;
    let mut bytes = 0;
    let result = matching_keys(database, pattern, SMALL_KEYS_BYTES, &mut bytes, store).await;
    if bytes <= SMALL_KEYS_BYTES {
        return result;
    }
    let mut lease = Lease::new(&store.handle, Buffer::Replies, sender);
    let reserved = lease.grow(2 * MAX_KEYS_BYTES, 0); // the keys, and their encoded copy
    timeout(service.max_memory_wait, reserved).await.map_err(|_| Reply::NO_MEMORY)?;
    matching_keys(database, pattern, MAX_KEYS_BYTES, &mut 0, store).await
}

/// Adds the sizes of the keys to `bytes`, and fails once that exceeds `max_bytes`.
async fn matching_keys(
    database: Database,
    pattern: &Glob,
    max_bytes: usize,
    bytes: &mut usize,
    store: &Store,
) -> Result<Reply, Reply> {
    let mut found = Vec::new();
    let collect = |key: Bytes| {
        if pattern.matches(&key) {
            *bytes += key.len();
            // A slice would keep its whole page in memory.
            found.push(Bytes::copy_from_slice(&key));
        }
        if *bytes <= max_bytes {
            Ok(())
        } else {
            Err(Reply::error("ERR", "the matching keys exceed 8 MiB; use SCAN"))
        }
    };
    if visit(database, pattern.literal_prefix(), MAX_KEYS, store, collect).await? > MAX_KEYS {
        return Err(Reply::error(
            "ERR",
            format!("KEYS examines at most {MAX_KEYS} keys; use SCAN"),
        ));
    }
    Ok(Reply::bulk_array(found))
}

/// Adds the listings that the scripts of a transaction need.
pub(super) async fn add_listings(
    operation: &mut MultiOperation,
    prefixes: Vec<Bytes>,
    store: &Store,
) -> Result<(), Completion> {
    for prefix in prefixes {
        let room = operation.room_for_listed_keys();
        let mut names = Vec::new();
        let collect = |name: Bytes| {
            names.push(Bytes::copy_from_slice(&name));
            Ok(())
        };
        let count = visit(operation.scope().0, &prefix, room, store, collect).await;
        if count.map_err(Completion::Rejected)? > room {
            return Err(Completion::Aborted(MultiOperation::LISTS_TOO_MUCH));
        }
        operation.add_listing(prefix, names);
    }
    Ok(())
}

/// Calls `each` for the keys with a prefix, and returns their number. It stops once that exceeds `limit`.
pub(super) async fn visit(
    database: Database,
    prefix: &[u8],
    limit: usize,
    store: &Store,
    mut each: impl FnMut(Bytes) -> Result<(), Reply>,
) -> Result<usize, Reply> {
    let mut count = 0;
    for range in database.ranges(prefix) {
        let mut after = None;
        loop {
            let page = store.list(range.prefix(), after, MAX_LISTED).await?;
            count += page.keys.len();
            if count > limit {
                return Ok(count);
            }
            page.keys.iter().try_for_each(|(stored, _)| each(range.client_key(stored)))?;
            after = page.next;
            if after.is_none() {
                break;
            }
        }
    }
    Ok(count)
}

/// Deletes the stored keys with these prefixes.
pub(super) async fn delete_all(prefixes: Vec<Bytes>, store: &Store) -> Result<Reply, Reply> {
    let mut has_started = false;
    let deleted = async {
        for prefix in prefixes {
            let mut after = None;
            loop {
                let page = store.list(&prefix, after, MAX_LISTED).await?;
                if page.unresolved_locks > 0 {
                    return Err(Reply::error(
                        "TRYAGAIN",
                        "keys are locked by a transaction whose journal cannot be read",
                    ));
                }
                has_started |= !page.keys.is_empty();
                let delete = |(key, _)| store.write(WriteCommand::new(key, None));
                let deletes = stream::iter(page.keys).map(delete).buffer_unordered(AT_ONCE);
                deletes.try_collect::<Vec<_>>().await?;
                after = page.next;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(Reply::OK)
    };
    deleted
        .await
        .map_err(|error: Reply| if has_started { error.after_partial_write() } else { error })
}
