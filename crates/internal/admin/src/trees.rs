//! What the status pages show about large collections: their lost pages, their sizes, and the number of keys without their pages.

use std::{collections::BTreeSet, time::Duration};

use quorate_node::{
    Command, ReadCommand, Reply,
    internal::{Home, TREE_PREFIX, TreeKey, root_value, serves_trees},
};
use quorate_record::Key;
use quorate_runtime::{Handle, Principal, now};
use quorate_storage::Store;

/// A first sample shows whether there are enough pages to matter, and a second one how many.
const FIRST_SAMPLE: usize = 256;
const SECOND_SAMPLE: usize = 4_096;
const SAMPLE_BYTES_PER_KEY: u64 = 8 << 10;
/// If most records are pages, up to this many other keys are counted exactly.
const MAX_LISTED: usize = 10_000;
/// A count is reused for this many times as long as it took.
const REUSE_FACTOR: u32 = 100;
/// A root is larger only while it waits for a flush.
const USUAL_ROOT_BYTES: u64 = 64 << 10;

/// The keys of a store that are not part of a tree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct KeyCount {
    /// Including tombstones.
    pub(crate) keys: u64,
    pub(crate) tombstones: u64,
}

impl KeyCount {
    /// Counts the keys, which reads from the disk. `None` if the store's own figures are close enough. Also returns how long that is valid.
    pub(crate) fn take(store: &Store) -> (Option<Self>, Duration) {
        let began = now().instant;
        (Self::without_pages(store), now().instant.saturating_duration_since(began) * REUSE_FACTOR)
    }

    fn without_pages(store: &Store) -> Option<Self> {
        // A store keeps its keys in the order of their hashes, so the first ones are a random sample.
        let sample = |len: usize| {
            let (scanned, has_more) =
                store.scan_keys(None, len, len as u64 * SAMPLE_BYTES_PER_KEY).ok()?;
            let others = scanned.records.iter().filter(|(key, _)| !serves_trees(key));
            let count = Self::of(others.map(|(_, record)| record.value.is_none()));
            Some((count, scanned.records.len() as u64, has_more))
        };
        sample(FIRST_SAMPLE).filter(|(others, len, _)| others.keys < *len)?;
        let (others, len, has_more) = sample(SECOND_SAMPLE)?;
        if !has_more {
            return Some(others);
        }
        let scaled = |count| store.stats().keys * count / len.max(1);
        let listed = (others.keys < len / 2).then(|| Self::listed(store)).flatten();
        listed.or_else(|| {
            Some(Self { keys: scaled(others.keys), tombstones: scaled(others.tombstones) })
        })
    }

    /// `None` if there are too many.
    fn listed(store: &Store) -> Option<Self> {
        let (before, has_more) = store.list_keys(b"", None, MAX_LISTED).ok()?;
        let is_before_trees = |key: &Key| key.as_bytes() < TREE_PREFIX;
        if has_more && before.last().is_some_and(|it| is_before_trees(&it.key)) {
            return None;
        }
        let (after, has_more) =
            store.list_keys(b"", Some(&[TREE_PREFIX, b"\xff"].concat()), MAX_LISTED).ok()?;
        let others = before.iter().filter(|it| is_before_trees(&it.key)).chain(&after);
        (!has_more).then(|| {
            Self::of(others.filter(|it| !serves_trees(&it.key)).map(|it| it.name.is_none()))
        })
    }

    fn of(are_tombstones: impl Iterator<Item = bool>) -> Self {
        are_tombstones.fold(Self::default(), |Self { keys, tombstones }, is_tombstone| Self {
            keys: keys + 1,
            tombstones: tombstones + u64::from(is_tombstone),
        })
    }
}

/// The size of a key on this node, with all pages of its collection. This does not wait for the disk.
pub(crate) fn stored_bytes(store: &Store, key: &Key) -> Option<u64> {
    let root = || root_value(&store.get_small(key, USUAL_ROOT_BYTES)?.ok()??)?.root();
    Some(store.record_bytes(key)? + root().map_or(0, |it| it.tree_bytes()))
}

/// The keys of the collections for whose lost pages requests have recently failed on this node. Those that are gone are omitted.
pub(crate) async fn damaged_keys(handle: &Handle) -> Vec<Key> {
    let mut keys = BTreeSet::new();
    for tree in handle.inspect(|node| Vec::from_iter(node.damaged_trees(now()))) {
        let home = Home::of(tree, read(handle, TreeKey::Home(tree)).await.as_deref());
        keys.extend(home.keys.into_iter().filter(|key| !serves_trees(key)));
    }
    keys.into_iter().collect()
}

/// Whether the cluster has had a page. It is `false` if that cannot be read.
pub(crate) async fn has_pages(handle: &Handle) -> bool {
    read(handle, TreeKey::Marker).await.is_some()
}

async fn read(handle: &Handle, key: TreeKey) -> Option<Vec<u8>> {
    match handle.execute(&Principal::operator(), Command::Read(ReadCommand::new(key.key()))).await {
        Ok(Reply::Read(read)) => Some(read.receipt.found?.value?.into()),
        _ => None,
    }
}
