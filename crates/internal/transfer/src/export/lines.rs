//! Reads the values of keys and writes them as lines, in bounded memory.
//!
//! A key listing has no sizes, but no response has more than 8 MiB of values, or one large root. Limiting the number of
//! responses in memory therefore limits their size. No request is open while the sink is called, so
//! a slow sink causes no timeouts.

use std::{collections::BTreeMap, io, sync::Arc};

use quorate_client::{BatchResult, Client, Consistency, internal::split_database};
use quorate_protocol::{TreeKey, root_of, serves_trees};
use quorate_record::{Key, Sibling};
use quorate_tree::NeededPage;

use super::key::{KeyOutcome, page_hash, write_key};
use crate::{
    Exported, TransferError,
    collection::{
        lines::TreeLine,
        live::{Form, read_pages},
    },
    patience::{at_once, batch_read, batch_read_stored, read_values},
};

/// The maximum number of concurrent requests.
const MAX_REQUESTS: usize = 8;
const MAX_BATCH_KEYS: usize = 128;
/// The intended size of the values of a batch. Those that do not fit into its response are read twice.
const BATCH_BYTES: usize = 1 << 20;
/// The size at which lines are passed to the sink.
const CHUNK_BYTES: usize = 64 << 10;

/// Trees of up to this size are read concurrently, into memory.
const SMALL_TREE_BYTES: u64 = 2 << 20;
/// The number of listed pages that are read at a time.
const PAGES_AT_ONCE: usize = 64;

/// A key, and the result of reading it in a batch unless that has failed.
type BatchedRead = (Key, Option<BatchResult>);

/// A key that has been read.
enum Read {
    Values(Vec<Sibling>),
    Lines(Vec<u8>, KeyOutcome),
}

pub(super) struct LineWriter<'a, S> {
    client: &'a Arc<Client>,
    sink: S,
    /// The only Redis database to export.
    pub(super) database: Option<u8>,
    form: Form,
    /// Whether batches return roots.
    reads_roots: bool,
    /// The number of keys per batch, which follows the size of the latest values.
    batch_keys: usize,
    chunk: Vec<u8>,
    done: Exported,
    /// The keys of the collections that have lost pages.
    pub(super) partial: Vec<Key>,
    /// The [`page_hash`] of each page that a root has needed.
    pages: Vec<u64>,
}

impl<'a, S: FnMut(&[u8], Exported) -> io::Result<()>> LineWriter<'a, S> {
    pub(super) fn new(client: &'a Arc<Client>, sink: S) -> Self {
        let (chunk, done, partial, pages) = Default::default();
        let database = None;
        let form = Form::Elements;
        let reads_roots = false;
        Self {
            client,
            sink,
            database,
            form,
            reads_roots,
            batch_keys: 1,
            chunk,
            done,
            partial,
            pages,
        }
    }

    pub(super) const fn begin_base(&mut self, has_trees: bool) {
        self.form = Form::Stored;
        self.reads_roots = has_trees;
    }

    pub(super) const fn done(&self) -> Exported {
        self.done
    }

    /// Writes the lines of each key that has a value, in the order of `keys`.
    pub(super) async fn write(&mut self, keys: &[Key]) -> Result<(), TransferError> {
        let is_selected = |key: &&Key| {
            let database = || split_database(key.as_bytes()).map(|(database, _)| database);
            !serves_trees(key) && (self.database.is_none() || self.database == database())
        };
        let selected = Vec::from_iter(keys.iter().filter(is_selected).cloned());
        let mut keys = &selected[..];
        while !keys.is_empty() {
            let (window, rest) = keys.split_at(keys.len().min(MAX_REQUESTS * self.batch_keys));
            let reads = read_batches(self.client, window, self.batch_keys, self.reads_roots);
            let mut reads = reads.await?.into_iter();
            let mut bytes = 0;
            while reads.len() > 0 {
                for (key, read) in complete_some(self.client, self.form, &mut reads).await? {
                    if let Read::Values(values) = &read {
                        bytes += values.iter().map(|it| it.value.len()).sum::<usize>();
                    } else if let Read::Lines(lines, _) = &read {
                        bytes += lines.len();
                    }
                    self.write_read(key, read).await?;
                }
            }
            self.flush()?;
            self.batch_keys = (BATCH_BYTES * window.len() / bytes.max(1)).clamp(1, MAX_BATCH_KEYS);
            keys = rest;
        }
        Ok(())
    }

    /// Writes those of `keys` that are pages, and that no root has needed. No root may follow.
    pub(super) async fn write_other_pages(&mut self, keys: &[Key]) -> Result<(), TransferError> {
        self.pages.sort_unstable();
        let others = keys.iter().filter_map(|key| match TreeKey::parse(key)? {
            TreeKey::Page(address) if self.pages.binary_search(&page_hash(address)).is_err() => {
                Some(NeededPage { address, bytes: 0 })
            }
            _ => None,
        });
        for pages in Vec::from_iter(others).chunks(PAGES_AT_ONCE) {
            for (address, page) in read_pages(self.client, pages.to_vec()).await? {
                page.map(|page| self.push(TreeLine::Page(address, page).encode())).transpose()?;
            }
        }
        self.flush()
    }

    async fn write_read(&mut self, key: Key, read: Read) -> Result<(), TransferError> {
        let KeyOutcome { has_value, is_partial, pages } = match read {
            Read::Lines(lines, outcome) => self.push(lines).map(|()| outcome)?,
            Read::Values(values) => {
                write_key(self.client, self.form, &key, values, |it| self.push(it)).await?
            }
        };
        self.done.values += u64::from(has_value);
        self.done.is_partial |= is_partial;
        self.pages.extend(pages);
        self.partial.extend(is_partial.then_some(key));
        Ok(())
    }

    /// The latest lines stay in the chunk, so that the totals that go with it count their key.
    fn push(&mut self, lines: Vec<u8>) -> Result<(), TransferError> {
        if self.chunk.len() >= CHUNK_BYTES {
            self.flush()?;
        }
        self.chunk.extend(lines);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), TransferError> {
        self.done.bytes += self.chunk.len() as u64;
        (self.sink)(&self.chunk, self.done).map_err(TransferError::Output)?;
        self.chunk.clear();
        Ok(())
    }
}

async fn read_batches(
    client: &Arc<Client>,
    keys: &[Key],
    batch_keys: usize,
    reads_roots: bool,
) -> Result<Vec<BatchedRead>, TransferError> {
    let batches: Vec<_> = keys.chunks(batch_keys).map(<[Key]>::to_vec).enumerate().collect();
    let results = at_once(batches, |(index, keys)| {
        let client = Arc::clone(client);
        async move {
            Ok(if reads_roots {
                (index, batch_read_stored(&client, &keys).await)
            } else {
                (index, batch_read(&client, &keys).await)
            })
        }
    });
    let results = BTreeMap::from_iter(results.await?).into_values().flatten();
    Ok(keys.iter().cloned().zip(results).collect())
}

/// Reads the rest of the next keys, of which at most [`MAX_REQUESTS`] need another request. Of a large tree, it reads only the root.
async fn complete_some(
    client: &Arc<Client>,
    form: Form,
    reads: &mut impl Iterator<Item = BatchedRead>,
) -> Result<Vec<(Key, Read)>, TransferError> {
    let is_complete = |read: &BatchResult| {
        let is_root = |value: &_| quorate_redis::is_root(value, read.media_type.as_ref());
        read.sibling_count <= 1 && !read.value.as_deref().is_some_and(is_root)
    };
    let mut all = Vec::new();
    let mut incomplete = Vec::new();
    while incomplete.len() < MAX_REQUESTS
        && let Some((key, read)) = reads.next()
    {
        let mut values = Vec::new();
        if read.as_ref().is_some_and(is_complete) {
            values = read_values(client, &key, read, Consistency::Quorum).await?;
        } else {
            incomplete.push((all.len(), key.clone(), read));
        }
        all.push((key, Read::Values(values)));
    }
    let completed = at_once(incomplete, |(index, key, read)| {
        let client = Arc::clone(client);
        async move { Ok((index, complete(&client, form, &key, read).await?)) }
    });
    for (index, read) in completed.await? {
        all[index].1 = read;
    }
    Ok(all)
}

async fn complete(
    client: &Arc<Client>,
    form: Form,
    key: &Key,
    batched: Option<BatchResult>,
) -> Result<Read, TransferError> {
    let values = read_values(client, key, batched, Consistency::Quorum).await?;
    if values.first().and_then(root_of).is_none_or(|it| it.tree_bytes() > SMALL_TREE_BYTES) {
        return Ok(Read::Values(values));
    }
    let mut lines = Vec::new();
    let sink = |line| {
        lines.extend(line);
        Ok(())
    };
    let outcome = write_key(client, form, key, values, sink).await?;
    Ok(Read::Lines(lines, outcome))
}
