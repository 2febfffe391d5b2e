//! Which keys a migration covers, and which databases of the two stores belong together.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_client::Client;
use quorate_record::Key;
use quorate_redis::Database;

use super::{RedisUrl, UrlError, server::message};
use crate::{TransferError, ledger::Namespace};

/// A key as the clients of the other server know it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RemoteKey {
    /// The number of its database on that server.
    pub database: u32,
    /// Its name.
    pub name: Bytes,
}

/// The selected keys of one database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Selection {
    /// The database in the cluster.
    pub(super) local: Database,
    /// The prefix of the keys' names.
    pub(super) prefix: Bytes,
}

/// The keys that a command copies or compares.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scope {
    /// By the number of the database on the other server.
    selections: BTreeMap<u32, Selection>,
    /// The only database of the other server, if one was named.
    pub(super) only: Option<u32>,
    prefix: Bytes,
}

impl Scope {
    /// Combines the database of a URL with `--db`, which names the one in the cluster. Each defaults to the other.
    /// `prefix` is that of the stored keys, except that it lacks the part for a database that only the URL names.
    ///
    /// # Errors
    /// [`UrlError::Database`] if the cluster has no such database.
    pub fn new(url: &RedisUrl, local: Option<u32>, prefix: &[u8]) -> Result<Self, UrlError> {
        let prefix = Bytes::copy_from_slice(prefix);
        let only = url.database().or(local);
        let selections = match only {
            Some(remote) => {
                let database = Database::all().nth(local.unwrap_or(remote) as usize);
                let database = database.ok_or(UrlError::Database(remote))?;
                let selection = match local {
                    Some(_) => Selection::of_stored(database, &prefix),
                    None => Some(Selection { local: database, prefix: prefix.clone() }),
                };
                selection.map(|it| (remote, it)).into_iter().collect()
            }
            None => (0..)
                .zip(Database::all())
                .filter_map(|(remote, local)| Some((remote, Selection::of_stored(local, &prefix)?)))
                .collect(),
        };
        Ok(Self { selections, only, prefix })
    }

    /// The cluster's keys that are in the scope.
    #[cfg(feature = "history")]
    #[must_use]
    pub fn stored_selections(&self) -> Vec<crate::archive::Selection> {
        let stored = |Selection { local, prefix }: &Selection| {
            let ranges = local.ranges(prefix).into_iter();
            let database = u8::try_from(local.index()).ok();
            ranges.map(move |it| crate::archive::Selection {
                prefix: it.prefix().to_vec(),
                database,
                is_exact: false,
            })
        };
        self.selections.values().flat_map(stored).collect()
    }

    pub(super) fn selections(&self) -> impl Iterator<Item = (u32, &Selection)> {
        self.selections.iter().map(|(remote, selection)| (*remote, selection))
    }

    /// Where the client's token keeps its records. A token with a prefix can use only database 0, where names are the stored keys.
    pub(super) async fn namespace(&self, client: &Client) -> Result<Namespace, TransferError> {
        let first = self.selections().find(|(_, it)| it.local.index() == 0);
        Namespace::find(client, first.map_or(&[][..], |(_, it)| &it.prefix[..])).await
    }

    /// Whether it has all keys of all databases.
    pub(super) fn is_whole_server(&self) -> bool {
        self.only.is_none() && self.prefix.is_empty()
    }

    /// Keys in databases that the cluster lacks are included, so that they are reported.
    pub(super) fn contains(&self, key: &RemoteKey) -> bool {
        match self.selections.get(&key.database) {
            Some(selection) => key.name.starts_with(&selection.prefix),
            None => self.is_whole_server(),
        }
    }

    /// Whether a key that is not in the scope has the prefix, but in another database.
    pub(super) fn is_near_miss(&self, key: &RemoteKey) -> bool {
        self.only.is_none() && key.name.starts_with(&self.prefix)
    }

    /// The cluster's keys that have the prefix, but are in databases that it does not apply to.
    pub(super) fn near_misses(&self) -> Vec<Selection> {
        let is_left_out = |local: &Database| {
            self.only.is_none() && self.selections.values().all(|it| it.local != *local)
        };
        let selection = |local| Selection { local, prefix: self.prefix.clone() };
        Database::all().filter(is_left_out).map(selection).collect()
    }

    /// The key in the cluster, or why there is none.
    pub(super) fn stored_key(&self, key: &RemoteKey) -> Result<Key, String> {
        let selection = self.selections.get(&key.database).ok_or(
            "Quorate has the databases 0 to 15; name this one in the URL, and choose its new number with --db",
        )?;
        selection.local.stored_key(&key.name).map_err(message)
    }

    /// The key on the other server, if the stored key is in the scope.
    pub(super) fn remote_key(&self, stored: &Key) -> Option<RemoteKey> {
        let (local, name) = Database::of_stored(stored)?;
        let (database, _) = self.selections().find(|(_, it)| it.local == local)?;
        Some(RemoteKey { database, name: Bytes::copy_from_slice(name) })
            .filter(|key| self.contains(key))
    }
}

impl Selection {
    /// The keys of `local` whose stored form starts with `prefix`; `None` if there can be none.
    fn of_stored(local: Database, prefix: &Bytes) -> Option<Self> {
        let hidden = match local.index() {
            0 => Bytes::new(),
            _ => local.ranges(b"").first()?.prefix().clone(),
        };
        let prefix = match prefix.strip_prefix(&hidden[..]) {
            Some(rest) => prefix.slice_ref(rest),
            None => hidden.starts_with(prefix).then(Bytes::new)?,
        };
        Some(Self { local, prefix })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_names_the_servers_database_and_the_option_the_clusters() {
        let stored = |path: &str, local, prefix: &[u8], database| {
            let url = RedisUrl::parse(&format!("redis://host{path}"), None).unwrap();
            let scope = Scope::new(&url, local, prefix).unwrap();
            let key = RemoteKey { database, name: "ab".into() };
            let stored = scope.contains(&key).then(|| scope.stored_key(&key).unwrap())?;
            assert_eq!(scope.remote_key(&stored), Some(key));
            Some(stored.as_bytes().escape_ascii().to_string())
        };
        let in_three = Some(r"\xffquorate/db3/ab".to_owned());
        assert_eq!(stored("", None, b"", 3), in_three);
        assert_eq!(stored("/3", None, b"a", 3), in_three);
        assert_eq!(stored("", Some(3), b"\xffquorate/db3/a", 3), in_three);
        assert_eq!(stored("/20", Some(3), b"\xffquorate/db3/", 20), in_three);
        assert_eq!(stored("/3", Some(0), b"", 3), Some("ab".into()));
        assert_eq!(stored("/0", None, b"", 3), None);
        assert_eq!(stored("/3", None, b"b", 3), None);
        assert_eq!(stored("", None, b"a", 3), None);
    }
}
