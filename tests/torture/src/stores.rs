//! The records in the stores of the nodes.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_checkers::{self as check, Violation, ViolationKind};
use quorate_record::{Key, NodeId, Version};
use quorate_ring::{Ring, RingNode};
use quorate_tests::{Cluster, Node, now};
use serde_json::{Value, json};

use crate::{clients::Clients, value};

/// The number of owners of a key.
pub(crate) const OWNERS: usize = 3;

/// The number of vnodes in the nodes.json of a run.
pub(crate) const VNODES: u32 = 64;

/// The prefix of the keys that clients do not use.
const BACKGROUND_PREFIX: &str = "other-";

/// The owners of keys.
#[derive(Debug)]
pub(crate) struct Placement {
    ring: Ring<NodeId>,
}

impl Placement {
    pub(crate) fn new(nodes: impl IntoIterator<Item = NodeId>) -> Self {
        let nodes = nodes.into_iter().map(RingNode::new).collect();
        Self { ring: Ring::new(nodes, VNODES, OWNERS).expect("the nodes are distinct, and enough") }
    }

    pub(crate) fn owners(&self, key: &Key) -> Vec<NodeId> {
        self.ring.owners_of_key(key.as_bytes()).copied().collect()
    }
}

/// A record of a node, without its value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stored {
    pub(crate) version: Version,
    pub(crate) deleted: bool,
}

/// The keys that are compared.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Scope<'a> {
    /// All keys.
    All,
    /// Only the keys that clients use, without the background keys.
    ClientKeys(&'a Clients),
}

/// The records of all nodes.
#[derive(Clone, Debug)]
pub(crate) struct Dumps(pub(crate) BTreeMap<NodeId, BTreeMap<Key, Stored>>);

impl Dumps {
    /// Reads the records of every node.
    ///
    /// # Errors
    /// The node that failed, and the reason.
    pub(crate) fn take(cluster: &Cluster, scope: Scope<'_>) -> Result<Self, String> {
        let dump = |node: &Node| {
            let id = NodeId::new(node.id()).expect("nodes have ids");
            let held = match scope {
                Scope::All => all_records_of(node),
                Scope::ClientKeys(clients) => records_of(node, clients.keys()),
            };
            held.map(|held| (id, held)).map_err(|why| format!("{id}: {why}"))
        };
        cluster.nodes().iter().map(dump).collect::<Result<_, _>>().map(Self)
    }

    /// Finds differences between owners, and records on nodes that do not own them. A tombstone counts as equal to a
    /// missing record and to any other tombstone, because owners purge tombstones at different times and reject them
    /// afterwards.
    pub(crate) fn differences(&self, placement: &Placement) -> Vec<Violation> {
        let mut differences = check::converged(&self.0, |key| placement.owners(key));
        differences.retain(|violation| match &*violation.fault {
            ViolationKind::Missing { holder, .. } => !self.0[holder][&violation.key].deleted,
            ViolationKind::Diverged { one, other } => {
                [one, other].iter().any(|owner| !self.0[*owner][&violation.key].deleted)
            }
            _ => true,
        });
        differences
    }

    /// The newest record of each key.
    fn newest(&self) -> BTreeMap<Key, Stored> {
        let mut newest: BTreeMap<Key, Stored> = BTreeMap::new();
        for (key, held) in self.0.values().flatten() {
            let known = newest.entry(key.clone()).or_insert(*held);
            if known.version < held.version {
                *known = *held;
            }
        }
        newest
    }
}

/// Loads `keys` background keys, which clients do not use.
///
/// # Panics
/// If a write fails.
pub(crate) fn fill(cluster: &Cluster, keys: u64) {
    if keys == 0 {
        return;
    }
    let addrs: Vec<String> = cluster.nodes().iter().map(|node| node.addr().to_string()).collect();
    let filled = quorate_tests::run(&[
        "bench",
        "--nodes",
        &addrs.join(","),
        "--load",
        "--keys",
        &keys.to_string(),
        "--key-prefix",
        BACKGROUND_PREFIX,
        "--mix",
        "get",
        "--warm-up",
        "0s",
        "--secs",
        "1s",
        "--quiet",
    ]);
    assert_eq!(filled.code, Some(0), "{}", filled.stderr);
}

/// The total number of records, on all nodes, that are not in `dumps`. Once the replicas have converged, this is the
/// number of background keys times the number of owners.
///
/// # Errors
/// The reason if a request fails.
pub(crate) fn background_records(cluster: &Cluster, dumps: &Dumps) -> Result<u64, String> {
    let mut all = 0;
    for node in cluster.nodes() {
        let page = node.try_json("GET", "/debug/persist", b"").map_err(|it| it.to_string())?;
        all += page["keys"].as_u64().ok_or("the answer has no `keys`")?;
    }
    let dumped: usize = dumps.0.values().map(BTreeMap::len).sum();
    Ok(all.saturating_sub(dumped as u64))
}

/// Whether a node counts toward quorums, which it does only while it has all the writes that it acknowledged.
pub(crate) fn votes(node: &Node) -> bool {
    let page = node.try_json("GET", "/admin/status", b"");
    page.is_ok_and(|page| page["standing"]["state"] == "counted")
}

fn records_of(
    node: &Node,
    keys: impl Iterator<Item = Key>,
) -> Result<BTreeMap<Key, Stored>, String> {
    let mut held = BTreeMap::new();
    for key in keys {
        if let Some((it, _)) = record_of(node, &key)? {
            held.insert(key, it);
        }
    }
    Ok(held)
}

fn all_records_of(node: &Node) -> Result<BTreeMap<Key, Stored>, String> {
    let mut held = BTreeMap::new();
    let mut after = None;
    loop {
        let body = match &after {
            None => json!({}),
            Some(key) => json!({ "after": key }),
        };
        let page = node.try_json("POST", "/internal/keys", body.to_string().as_bytes());
        let page = page.map_err(|error| error.to_string())?;
        for (key, stamp) in page["keys"].as_object().ok_or("the answer has no `keys`")? {
            let key = Key::new(key.clone()).map_err(|error| error.to_string())?;
            held.insert(key, stamp_of(stamp)?);
        }
        match page["next"].as_str() {
            None => return Ok(held),
            Some(next) => after = Some(next.to_owned()),
        }
    }
}

/// The record of a key on a node, and the id of the write if it has a value.
///
/// # Errors
/// The reason if the request fails.
pub(crate) fn record_of(node: &Node, key: &Key) -> Result<Option<(Stored, Option<u64>)>, String> {
    let record = node.try_held(key.as_bytes()).map_err(|error| error.to_string())?;
    let Some(record) = record else { return Ok(None) };
    let held = stamp_of(&record)?;
    let value = record["value"].as_str().unwrap_or_default();
    let value = BASE64_STANDARD.decode(value).map_err(|error| error.to_string())?;
    Ok(Some((held, (!held.deleted).then(|| value::id(&value)))))
}

fn stamp_of(shown: &Value) -> Result<Stored, String> {
    let version = shown["version"].as_str().ok_or("the record has no `version`")?;
    let version = version.parse().map_err(|_| format!("{version} is not a version"))?;
    Ok(Stored { version, deleted: shown["deleted"] == json!(true) })
}

/// Tracks the recovery of a node that lost data.
///
/// The check first waits until all hints from before the loss are delivered, and then notes the newest record of each
/// key on any node. Recovery is complete when all owners have those records or newer ones, and the node counts toward
/// quorums. No earlier acknowledgement then depends on the lost data, so it is safe for another node to lose its data.
#[derive(Debug, Default)]
pub(crate) struct Recovery {
    /// The nodes that were seen without hints.
    without_hints: BTreeSet<NodeId>,
    expected: Option<BTreeMap<Key, Stored>>,
    checked_at: Option<Instant>,
}

impl Recovery {
    /// Whether it is time for another check.
    pub(crate) fn is_due(&self) -> bool {
        const CHECK_INTERVAL: Duration = Duration::from_secs(1);
        self.checked_at.is_none_or(|at| now() - at >= CHECK_INTERVAL)
    }

    /// Checks the hints, or the records if all hints are delivered. Returns whether the node has recovered.
    pub(crate) fn check(
        &mut self,
        node: &Node,
        cluster: &Cluster,
        placement: &Placement,
        scope: Scope<'_>,
    ) -> bool {
        let has_recovered = match &self.expected {
            None => {
                self.check_hints(cluster, scope);
                false
            }
            Some(expected) => votes(node) && all_have(expected, cluster, placement, scope),
        };
        self.checked_at = Some(now());
        has_recovered
    }

    fn check_hints(&mut self, cluster: &Cluster, scope: Scope<'_>) {
        for node in cluster.nodes() {
            if node.try_hints().is_ok_and(|count| count == 0) {
                self.without_hints.insert(NodeId::new(node.id()).expect("nodes have ids"));
            }
        }
        if self.without_hints.len() == cluster.nodes().len() {
            // The dump is taken after the hints were delivered, so it includes their records.
            self.expected = Dumps::take(cluster, scope).ok().map(|dumps| dumps.newest());
        }
    }
}

/// Whether every owner has the expected records or newer ones. Records of deleted keys may be missing, because
/// tombstones are purged. The checkers of the history find out whether such a record was lost.
fn all_have(
    expected: &BTreeMap<Key, Stored>,
    cluster: &Cluster,
    placement: &Placement,
    scope: Scope<'_>,
) -> bool {
    let dumps = match scope {
        Scope::All => Dumps::take(cluster, scope).map(Some),
        // Reads single records, and stops at the first one that is missing.
        Scope::ClientKeys(_) => Ok(None),
    };
    let Ok(dumps) = dumps else { return false };
    let held = |owner: &NodeId, key: &Key| match &dumps {
        Some(dumps) => Ok(dumps.0[owner].get(key).copied()),
        None => Ok(record_of(cluster.node(owner.as_str()), key)?.map(|(held, _)| held)),
    };
    expected.iter().all(|(key, expected)| {
        let held = placement.owners(key).into_iter().map(|owner| held(&owner, key));
        let Ok(held) = held.collect::<Result<Vec<_>, String>>() else { return false };
        let newest = held.iter().flatten().max_by_key(|it| it.version);
        let may_be_purged = expected.deleted || newest.is_none_or(|newest| newest.deleted);
        held.iter().all(|held| match held {
            Some(held) => held.version >= expected.version,
            None => may_be_purged,
        })
    })
}
