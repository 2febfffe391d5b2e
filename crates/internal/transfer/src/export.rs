//! Lists the keys of a cluster, and writes their values as lines of JSON.

mod key;
mod lines;
#[cfg(feature = "history")]
pub(crate) mod transaction;

use std::{
    collections::{BTreeSet, VecDeque},
    io,
    sync::Arc,
};

use quorate_client::{Client, ClientError, Consistency, HeldKey, KeyStream, internal::Quorum};
use quorate_protocol::{TREE_PREFIX, TreeKey};
use quorate_record::{Key, RESERVED_PREFIX};
use quorate_ring::token;

use self::lines::LineWriter;
use crate::{
    TransferError,
    error::failed,
    ledger,
    patience::{at_once, patiently, read_values},
};

/// The number of keys that are listed before their values are read.
pub(crate) const LISTED_AT_ONCE: usize = 1_000;

/// The progress of an export.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Exported {
    /// The number of keys exported. One with siblings or with several lines counts once.
    pub values: u64,
    /// The number of bytes of output.
    pub bytes: u64,
    /// Whether a collection has lost pages.
    pub(crate) is_partial: bool,
}

/// A node whose keys are being listed, and the position reached in its listing.
struct Source {
    addr: String,
    after: Option<Key>,
    /// All of the node's keys with tokens below this have been listed.
    reach: u64,
    has_more: bool,
}

/// The keys for which any node has a value, in token order. A newer tombstone on another node does
/// not rule a key out, because a delete with a context leaves concurrent values.
type Held = BTreeSet<(u64, Key)>;

/// Exports all keys that start with `prefix` as lines of JSON. Calls `sink` with each chunk of
/// lines and the running totals.
///
/// `nodes` lists, for every node, the address at which it serves peer requests. If the cluster has
/// a secret, `client` must be configured to send it. Up to `spare` nodes may be unreachable; keep
/// this below the write quorum, so that every acknowledged write is on a reachable node.
///
/// A Redis collection of more than 1 MiB has several lines, which an [`EntryReader`](crate::EntryReader) joins. Reading it needs a
/// token for all keys.
///
/// The import ledger is never exported, because it describes versions in this cluster.
///
/// The export is not a point-in-time snapshot: a key that is written concurrently may be exported
/// with either its old or its new value.
///
/// # Errors
/// [`TransferError`] if more than `spare` nodes do not respond, a value cannot be read, or `sink`
/// fails. [`TransferError::LostPages`] comes after the last line.
pub async fn export(
    client: &Arc<Client>,
    nodes: &[String],
    spare: usize,
    prefix: &[u8],
    sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
) -> Result<Exported, TransferError> {
    let mut export = Export::new(client, prefix, sink);
    let done = export.read_nodes(nodes, spare).await?;
    TransferError::check_lost_pages(export.partial_keys()).map(|()| done)
}

/// Exports the same lines as [`export`], but finds the keys with [`Client::list`].
///
/// This needs only the client API, and is correct during a layout change. However, the cluster must
/// support key listing, and the lines are not in the order that is fastest to import. `nodes` is
/// the number of nodes in the cluster. Up to `spare` of them may be unreachable.
///
/// # Errors
/// [`TransferError`] if a list is incomplete, a value cannot be read, or `sink` fails.
pub async fn export_listed(
    client: &Arc<Client>,
    nodes: usize,
    spare: usize,
    prefix: &[u8],
    sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
) -> Result<Exported, TransferError> {
    let mut export = Export::new(client, prefix, sink);
    let done = export.read_listings(nodes, spare).await?;
    TransferError::check_lost_pages(export.partial_keys()).map(|()| done)
}

/// The number of a cluster's `nodes` that may be unreachable during [`export_listed`].
#[must_use]
pub const fn spare_for_listings(nodes: usize, quorum: &Quorum) -> usize {
    // With overlapping quorums, a list that is complete has seen every acknowledged write.
    if quorum.r + quorum.w > quorum.n { nodes } else { quorum.w.saturating_sub(1) }
}

/// An export that can start like [`export`], and finish like [`export_listed`] if too many nodes fail.
pub struct Export<'a, S> {
    client: &'a Arc<Client>,
    prefix: &'a [u8],
    lines: LineWriter<'a, S>,
    /// An incomplete `read_nodes` has exported exactly the keys with lower tokens.
    resume_token: u64,
}

impl<'a, S: FnMut(&[u8], Exported) -> io::Result<()>> Export<'a, S> {
    /// Prepares to export the keys that start with `prefix` to `sink`.
    pub fn new(client: &'a Arc<Client>, prefix: &'a [u8], sink: S) -> Self {
        Self { client, prefix, lines: LineWriter::new(client, sink), resume_token: 0 }
    }

    /// Exports only the keys of one Redis database.
    pub const fn select_database(&mut self, database: u8) {
        self.lines.database = Some(database);
    }

    /// Exports the base of an archive, which has roots and pages as they are stored. After `read_keys`, it adds the pages that no
    /// exported root has needed. Later roots may, as after a `RENAME` or the end of a flush.
    ///
    /// # Errors
    /// Those of `read_keys` and of [`export_listed`].
    pub async fn read_base<E: From<TransferError>>(
        &mut self,
        nodes: usize,
        spare: usize,
        read_keys: impl AsyncFnOnce(&mut Self) -> Result<Exported, E>,
    ) -> Result<Exported, E> {
        let marker =
            read_values(self.client, &TreeKey::Marker.key(), None, Consistency::Quorum).await?;
        let has_trees = !marker.is_empty();
        self.lines.begin_base(has_trees);
        read_keys(self).await?;
        // Without the marker, all pages are younger than the base, and are among the changes.
        let mut pages = has_trees.then(|| KeyPages::new(TREE_PREFIX));
        while let Some(pages) = &mut pages
            && let Some(listed) = pages.next(self.client).await?
        {
            self.lines.write_other_pages(&listed.into_keys(nodes, spare)?).await?;
        }
        Ok(self.lines.done())
    }

    /// The keys of the collections that have lost pages. The export has their other elements.
    #[must_use]
    pub fn partial_keys(&self) -> &[Key] {
        &self.lines.partial
    }

    /// Exports the keys that `nodes` hold, in token order.
    ///
    /// # Errors
    /// Like [`export`]. After [`TransferError::Incomplete`], [`read_listings`](Self::read_listings) can export the rest.
    pub async fn read_nodes(
        &mut self,
        nodes: &[String],
        spare: usize,
    ) -> Result<Exported, TransferError> {
        let mut sources: Vec<_> = nodes.iter().cloned().map(Source::new).collect();
        let mut held = Held::new();
        let mut silent = Vec::new();
        while sources.iter().any(|source| source.has_more) {
            // Fetch only from the nodes that are furthest behind. That bounds the buffered keys by how
            // far the other nodes are ahead.
            let reach = reach_of(&sources);
            let (behind, others): (Vec<_>, Vec<_>) =
                sources.into_iter().partition(|source| source.has_more && source.reach == reach);
            sources = others;
            let listed = at_once(behind, |source| {
                let client = Arc::clone(self.client);
                async move { Ok(source.list(&client).await) }
            });
            for listed in listed.await? {
                match listed {
                    Ok((source, keys)) => {
                        sources.push(source);
                        add(&mut held, keys);
                    }
                    Err(reason) => silent.push(reason),
                }
            }
            if silent.len() > spare {
                self.resume_token = reach;
                return Err(TransferError::Incomplete { silent, nodes: nodes.len() });
            }
            let later = if sources.iter().any(|source| source.has_more) {
                held.split_off(&(reach_of(&sources), least_key()))
            } else {
                Held::new()
            };
            let complete = std::mem::replace(&mut held, later);
            let keys = complete
                .into_iter()
                .map(|(_, key)| key)
                .filter(|key| key.as_bytes().starts_with(self.prefix));
            self.lines.write(&keys.collect::<Vec<_>>()).await?;
        }
        Ok(self.lines.done())
    }

    /// Exports the remaining keys from key listings. Returns the totals of the whole export.
    ///
    /// # Errors
    /// Like [`export_listed`].
    pub async fn read_listings(
        &mut self,
        nodes: usize,
        spare: usize,
    ) -> Result<Exported, TransferError> {
        let mut pages = KeyPages::new(self.prefix);
        while let Some(listed) = pages.next(self.client).await? {
            let mut keys = listed.into_keys(nodes, spare)?;
            keys.retain(|key| token(key.as_bytes()) >= self.resume_token);
            self.lines.write(&keys).await?;
        }
        Ok(self.lines.done())
    }
}

/// Lists all keys with a prefix, including those that a list hides although they hold users' data.
pub(crate) struct KeyPages<'a> {
    hidden: Vec<&'static [u8]>,
    /// The prefixes that are left, starting with the current one.
    prefixes: VecDeque<&'a [u8]>,
    after: Option<Key>,
}

impl<'a> KeyPages<'a> {
    pub(crate) fn new(prefix: &'a [u8]) -> Self {
        let mut hidden = vec![ledger::PREFIX.as_bytes(), RESERVED_PREFIX];
        hidden.retain(|hidden| hidden.starts_with(prefix) && *hidden != prefix);
        Self { prefixes: [&[prefix], &hidden[..]].concat().into(), hidden, after: None }
    }

    pub(crate) async fn next(&mut self, client: &Client) -> Result<Option<Listed>, TransferError> {
        let Some(&prefix) = self.prefixes.front() else { return Ok(None) };
        let listed = patiently(|| list_some(client, prefix, self.after.clone())).await;
        let mut listed = listed.map_err(|source| failed("list", &"the keys", source))?;
        self.after = listed.keys.last().filter(|_| listed.keys.len() == LISTED_AT_ONCE).cloned();
        if self.after.is_none() {
            self.prefixes.pop_front();
        }
        // Nodes of earlier releases do not hide them.
        if !self.hidden.contains(&prefix) {
            listed.keys.retain(|key| !self.hidden.iter().any(|it| key.as_bytes().starts_with(it)));
        }
        Ok(Some(listed))
    }
}

/// A part of a key listing.
pub(crate) struct Listed {
    pub(crate) keys: Vec<Key>,
    pub(crate) unreached: Vec<String>,
    pub(crate) is_complete: bool,
    /// Whether keys that a transaction has created may be missing, because its outcome is unknown.
    #[cfg(feature = "history")]
    has_unresolved_locks: bool,
}

impl Listed {
    /// Fails if keys may be missing, or if more than `spare` of the `nodes` have not responded.
    fn into_keys(self, nodes: usize, spare: usize) -> Result<Vec<Key>, TransferError> {
        if self.is_complete && self.unreached.len() <= spare {
            Ok(self.keys)
        } else {
            Err(TransferError::Incomplete { silent: self.unreached, nodes })
        }
    }
}

pub(crate) async fn list_some(
    client: &Client,
    prefix: &[u8],
    after: Option<Key>,
) -> Result<Listed, ClientError> {
    let mut stream =
        after.into_iter().fold(client.list(prefix).allow_incomplete(), KeyStream::starting_after);
    let mut keys = Vec::new();
    while keys.len() < LISTED_AT_ONCE
        && let Some(listed) = stream.next().await
    {
        keys.push(listed?.key);
    }
    let unreached = stream.unreached().map(str::to_owned).collect();
    Ok(Listed {
        keys,
        unreached,
        is_complete: stream.is_complete(),
        #[cfg(feature = "history")]
        has_unresolved_locks: stream.unresolved_locks() > 0,
    })
}

/// Sorts before every other key.
fn least_key() -> Key {
    Key::new(&b"\0"[..]).expect("one byte is a key")
}

fn reach_of(sources: &[Source]) -> u64 {
    let unfinished = sources.iter().filter(|source| source.has_more);
    unfinished.map(|source| source.reach).min().unwrap_or(u64::MAX)
}

fn add(held: &mut Held, keys: Vec<(Key, HeldKey)>) {
    let live = keys.into_iter().filter(|(_, held)| !held.is_deleted);
    held.extend(live.map(|(key, _)| (token(key.as_bytes()), key)));
}

impl Source {
    fn new(addr: String) -> Self {
        Self { addr, after: None, reach: 0, has_more: true }
    }

    /// Fetches the next page of keys. The error is a message that includes the node's address.
    async fn list(mut self, client: &Client) -> Result<(Self, Vec<(Key, HeldKey)>), String> {
        let page = patiently(|| client.held_keys(&self.addr, self.after.as_ref())).await;
        let page = page.map_err(|error| format!("{}: {error}", self.addr))?;
        self.has_more = page.next.is_some();
        if let Some(next) = page.next {
            self.reach = token(next.as_bytes());
            self.after = Some(next);
        }
        Ok((self, page.keys))
    }
}
