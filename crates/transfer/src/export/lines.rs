//! Reads the values of keys and writes them as lines, in bounded memory.
//!
//! A key listing has no sizes, but no response has more than 8 MiB of values. Limiting the number of
//! responses in memory therefore limits their size. No request is open while the sink is called, so
//! a slow sink causes no timeouts.

use std::{collections::BTreeMap, io, sync::Arc};

use quorate_client::{BatchResult, Client, Consistency};
use quorate_record::{Key, Sibling};

use crate::{
    Entry, Exported, TransferError,
    ledger::is_ledger_data,
    patience::{at_once, batch_read, read_values},
};

/// The maximum number of concurrent requests.
const MAX_REQUESTS: usize = 8;
const MAX_BATCH_KEYS: usize = 128;
/// The intended size of the values of a batch. Those that do not fit into its response are read twice.
const BATCH_BYTES: usize = 1 << 20;
/// The size at which lines are passed to the sink.
const CHUNK_BYTES: usize = 64 << 10;

/// A key, and the result of reading it in a batch unless that has failed.
type BatchedRead = (Key, Option<BatchResult>);

pub(super) struct LineWriter<'a, S> {
    client: &'a Arc<Client>,
    sink: S,
    /// The number of keys per batch, which follows the size of the latest values.
    batch_keys: usize,
    chunk: Vec<u8>,
    done: Exported,
}

impl<'a, S: FnMut(&[u8], Exported) -> io::Result<()>> LineWriter<'a, S> {
    pub(super) fn new(client: &'a Arc<Client>, sink: S) -> Self {
        Self { client, sink, batch_keys: 1, chunk: Vec::new(), done: Exported::default() }
    }

    pub(super) const fn done(&self) -> Exported {
        self.done
    }

    /// Writes a line for each key that has a value, in the order of `keys`.
    pub(super) async fn write(&mut self, mut keys: &[Key]) -> Result<(), TransferError> {
        while !keys.is_empty() {
            let (window, rest) = keys.split_at(keys.len().min(MAX_REQUESTS * self.batch_keys));
            let mut reads = read_batches(self.client, window, self.batch_keys).await?.into_iter();
            let mut bytes = 0;
            while reads.len() > 0 {
                for (key, values) in complete_some(self.client, &mut reads).await? {
                    bytes += values.iter().map(|it| it.value.len()).sum::<usize>();
                    self.write_line(key, values)?;
                }
            }
            self.flush()?;
            self.batch_keys = (BATCH_BYTES * window.len() / bytes.max(1)).clamp(1, MAX_BATCH_KEYS);
            keys = rest;
        }
        Ok(())
    }

    fn write_line(&mut self, key: Key, mut values: Vec<Sibling>) -> Result<(), TransferError> {
        values.retain(|it| !is_ledger_data(&key, &it.value));
        let Some((entry, version)) = Entry::of_siblings(key, values) else { return Ok(()) };
        self.chunk.extend(entry.to_line(&version));
        self.done.values += 1;
        if self.chunk.len() >= CHUNK_BYTES { self.flush() } else { Ok(()) }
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
) -> Result<Vec<BatchedRead>, TransferError> {
    let batches: Vec<_> = keys.chunks(batch_keys).map(<[Key]>::to_vec).enumerate().collect();
    let results = at_once(batches, |(index, keys)| {
        let client = Arc::clone(client);
        async move { Ok((index, batch_read(&client, &keys).await)) }
    });
    let results = BTreeMap::from_iter(results.await?).into_values().flatten();
    Ok(keys.iter().cloned().zip(results).collect())
}

/// Returns all values of the next keys, of which at most [`MAX_REQUESTS`] need another request.
async fn complete_some(
    client: &Arc<Client>,
    reads: &mut impl Iterator<Item = BatchedRead>,
) -> Result<Vec<(Key, Vec<Sibling>)>, TransferError> {
    let (mut all, mut incomplete) = (Vec::new(), Vec::new());
    while incomplete.len() < MAX_REQUESTS
        && let Some((key, read)) = reads.next()
    {
        let mut values = Vec::new();
        if read.as_ref().is_some_and(|read| read.sibling_count <= 1) {
            values = read_values(client, &key, read, Consistency::Quorum).await?;
        } else {
            incomplete.push((all.len(), key.clone(), read));
        }
        all.push((key, values));
    }
    let completed = at_once(incomplete, |(index, key, read)| {
        let client = Arc::clone(client);
        async move { Ok((index, read_values(&client, &key, read, Consistency::Quorum).await?)) }
    });
    for (index, values) in completed.await? {
        all[index].1 = values;
    }
    Ok(all)
}
