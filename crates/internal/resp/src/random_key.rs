//! `RANDOMKEY`.
//!
//! A list cannot start at a random rank. But a store keeps its keys in the order of their hashes, so this node can sample one of its
//! own, and list from there. The reply always comes from a list, because the node's copy may be stale.

use bytes::Bytes;
use quorate_node::MAX_LISTED;
use quorate_record::Key;
use quorate_redis::{Database, KeyRange, Reply};
use quorate_runtime::Handle;
use tokio::task::spawn_blocking;

use super::{census::LEDGER_PREFIX, store::Store};

/// The number of consecutive keys from which to choose, if the database has more than a page.
const CANDIDATES: usize = 100;
/// The number of pages after which any key is enough. Deleted keys take room in a page until they are purged.
const USUAL_PAGES: usize = 4;
/// The number of pages without any key at which the search ends.
const MAX_PAGES: usize = 100;

/// The number of local samples, and the limits of each.
const MAX_SAMPLES: usize = 8;
const SAMPLE_KEYS: usize = 256;
const SAMPLE_BYTES: u64 = 1 << 20;

/// Chooses one of the keys that begin with `prefix`.
pub(super) async fn execute(
    database: Database,
    prefix: Bytes,
    store: &Store,
) -> Result<Reply, Reply> {
    let ranges = database.ranges(&prefix);
    let (mut keys, has_more) = first_keys(&ranges, store).await?;
    if has_more {
        let handle = store.handle.clone();
        let sampled = spawn_blocking(move || sample(database, &prefix, &handle)).await;
        if let Ok(Some(start)) = sampled
            && let Some(range) = ranges.iter().find(|it| start.as_bytes().starts_with(it.prefix()))
        {
            let page = store.list(range.prefix(), Some(start), CANDIDATES).await?;
            // After the last key, the candidates continue with the first ones.
            let wraps = page.next.is_none() || page.keys.is_empty();
            keys.truncate(if wraps { CANDIDATES.saturating_sub(page.keys.len()) } else { 0 });
            keys.extend(page.keys.iter().map(|(stored, _)| range.client_key(stored)));
        }
    }
    match choose(keys) {
        Some(key) => Ok(Reply::Bulk(key)),
        None if has_more => {
            Err(Reply::error("TRYAGAIN", "RANDOMKEY has found only deleted keys; use SCAN"))
        }
        None => Ok(Reply::Null),
    }
}

/// Lists the first keys of each range, and returns whether there may be more.
async fn first_keys(ranges: &[KeyRange], store: &Store) -> Result<(Vec<Bytes>, bool), Reply> {
    let mut keys = Vec::new();
    let mut has_more = false;
    for range in ranges {
        let mut after = None;
        for pages in 1..=MAX_PAGES {
            let page = store.list(range.prefix(), after, MAX_LISTED).await?;
            keys.extend(page.keys.iter().map(|(stored, _)| range.client_key(stored)));
            after = page.next;
            let needed = if pages < USUAL_PAGES { CANDIDATES } else { 1 };
            if after.is_none() || keys.len() >= needed {
                break;
            }
        }
        has_more |= after.is_some();
    }
    Ok((keys, has_more))
}

/// A random stored key of the database with this prefix; `None` if those are too rare on this node.
fn sample(database: Database, prefix: &[u8], handle: &Handle) -> Option<Key> {
    let is_visible = |key: &Key| {
        !key.as_bytes().starts_with(LEDGER_PREFIX)
            && Database::of_stored(key)
                .is_some_and(|(own, name)| own == database && name.starts_with(prefix))
    };
    (0..MAX_SAMPLES).find_map(|_| {
        let after = Key::new(random().to_le_bytes().to_vec()).expect("it is short");
        let (scanned, _) =
            handle.data_dir().store().scan_keys(Some(&after), SAMPLE_KEYS, SAMPLE_BYTES).ok()?;
        let live = scanned.records.into_iter().filter(|(_, record)| !record.is_absent());
        choose(live.map(|(key, _)| key).filter(is_visible).collect())
    })
}

fn choose<T>(mut items: Vec<T>) -> Option<T> {
    let index = random().checked_rem(items.len())?;
    Some(items.swap_remove(index))
}

fn random() -> usize {
    let mut bytes = [0; size_of::<usize>()];
    getrandom::fill(&mut bytes).expect("the system has random numbers");
    usize::from_le_bytes(bytes)
}
