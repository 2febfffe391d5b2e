use std::{collections::BTreeMap, io, sync::Arc};

use quorate_client::{BatchItem, BatchResult, Client, HeldKey};
use quorate_record::Key;
use quorate_ring::token;

use crate::{
    Entry, TransferError, entry,
    import::{failed, strict_get},
    ledger,
    patience::{at_once, batch, groups, patiently},
};

/// What an export has done so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Exported {
    /// Values that were written out.
    pub values: u64,
    /// Bytes of their lines.
    pub bytes: u64,
}

/// One node and how far its keys are known.
struct Source {
    addr: String,
    after: Option<Key>,
    /// All of its keys with lesser tokens have been listed.
    reach: u64,
    has_more: bool,
}

/// Keys in the order of their tokens, with the newest version that a node has of each.
type Held = BTreeMap<(u64, Key), HeldKey>;

/// Hands over the lines of all keys that begin with `prefix`, and the totals so far.
///
/// `nodes` are the addresses of all nodes, for what peers may ask; the client shows the cluster's secret if there is one. Up to `spare` of
/// them may be away: fewer than a write needs. A key that is written meanwhile is exported as it was or as it is.
///
/// # Errors
/// [`TransferError`].
pub async fn export(
    client: &Arc<Client>,
    nodes: &[String],
    spare: usize,
    prefix: &[u8],
    mut sink: impl FnMut(&[u8], Exported) -> io::Result<()>,
) -> Result<Exported, TransferError> {
    let mut sources: Vec<_> = nodes.iter().cloned().map(Source::new).collect();
    let (mut held, mut silent, mut done) = (Held::new(), Vec::new(), Exported::default());
    while sources.iter().any(|source| source.has_more) {
        // Those that are behind are asked, so that no more is kept than what the others are ahead.
        let reach = reach_of(&sources);
        let (behind, others): (Vec<_>, Vec<_>) =
            sources.into_iter().partition(|source| source.has_more && source.reach == reach);
        sources = others;
        let listed = at_once(behind, |source| {
            let client = Arc::clone(client);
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
            return Err(TransferError::Incomplete { silent, nodes: nodes.len() });
        }
        let later = if sources.iter().any(|source| source.has_more) {
            held.split_off(&(reach_of(&sources), least_key()))
        } else {
            Held::new()
        };
        let complete = std::mem::replace(&mut held, later);
        let lines = lines(client, complete, prefix).await?;
        done.values += lines.len() as u64;
        let lines: Vec<u8> = lines.into_values().flatten().collect();
        done.bytes += lines.len() as u64;
        sink(&lines, done).map_err(TransferError::Output)?;
    }
    Ok(done)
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
    for (key, newer) in keys {
        let known = held.entry((token(key.as_bytes()), key)).or_insert(newer);
        if newer.version > known.version {
            *known = newer;
        }
    }
}

/// The values of these keys as lines, in the order of tokens.
async fn lines(
    client: &Arc<Client>,
    keys: Held,
    prefix: &[u8],
) -> Result<BTreeMap<(u64, Key), Vec<u8>>, TransferError> {
    let is_wanted = |key: &Key| {
        let key = key.as_bytes();
        key.starts_with(prefix) && !key.starts_with(ledger::PREFIX.as_bytes())
    };
    let wanted = keys.into_iter().filter(|((_, key), held)| !held.is_deleted && is_wanted(key));
    let lines = at_once(groups(wanted.map(|(place, _)| place)), |places| {
        let client = Arc::clone(client);
        async move {
            let reads = places.iter().map(|(_, key)| BatchItem::get(key.as_bytes())).collect();
            let mut lines = Vec::new();
            for (read, place) in batch(&client, reads).await.into_iter().zip(places) {
                lines.extend(line(&client, &place.1, read).await?.map(|line| (place, line)));
            }
            Ok(lines)
        }
    });
    Ok(lines.await?.into_iter().flatten().collect())
}

/// The line of a key that has a value. The key is read again if its batch has failed to.
async fn line(
    client: &Client,
    key: &Key,
    read: Option<BatchResult>,
) -> Result<Option<Vec<u8>>, TransferError> {
    let found = match read {
        Some(it) => it.value.zip(it.version).map(|found| (found, it.expires_ms, it.media_type)),
        None => {
            let options = strict_get();
            let found = patiently(|| client.get_content(key.as_bytes(), &options)).await;
            let found = found.map_err(|source| failed("read", &key.to_string(), source))?;
            found.map(|it| ((it.found.value, it.found.version), it.expires_ms, it.media_type))
        }
    };
    Ok(found.map(|((value, version), expires_ms, media_type)| {
        let entry = Entry::new(key.clone(), Some(value), version.timestamp);
        entry::line(&Entry { expires_ms, media_type, ..entry }, &version)
    }))
}

impl Source {
    fn new(addr: String) -> Self {
        Self { addr, after: None, reach: 0, has_more: true }
    }

    /// Asks for the next keys; if that fails, why.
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
