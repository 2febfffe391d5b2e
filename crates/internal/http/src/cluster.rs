//! `GET /cluster`: the nodes, and the owners of a key.

use futures_util::future::join_all;
use quorate_client::internal as wire;
use quorate_node::{Command, PeerResponse, Rejection, Reply};
use quorate_record::{Key, NodeId, Record};
use quorate_runtime::Principal;
use serde_json::{Value, json};

use super::{Answer, answer, failure, params, problem::Problem, service::Service};

/// More arcs would be too small to see.
const MAX_DRAWN_ARCS: usize = 1024;
/// All arcs of 256 nodes with the default `vnodes`. They are listed under the node's lock.
const MAX_ROUTED_ARCS: usize = 256 * 64 + 1;

/// Lists the nodes. `key=` adds the owners of a key, `replicas=true` the version that each of them
/// has, `ring=true` the owners of each arc of the ring, and `unfinished=true` this node's number of unfinished records.
pub(super) async fn call(
    service: &Service,
    parts: &hyper::http::request::Parts,
    query: &str,
) -> Result<Answer, Problem> {
    let principal = &service.client(parts);
    let [key, ring, replicas, unfinished] =
        params::named(query, ["key", "ring", "replicas", "unfinished"])?;
    let key = key.map(Key::new).transpose();
    let key = key.map_err(|error| Problem::bad("key", error.to_string()))?;
    let is_set =
        |name, value: Option<Vec<u8>>| value.map_or(Ok(false), |text| params::flag(name, &text));
    let max_arcs = match ring.as_deref() {
        Some(b"all") => MAX_ROUTED_ARCS,
        _ => {
            if is_set("ring", ring)? {
                MAX_DRAWN_ARCS
            } else {
                0
            }
        }
    };
    let page = service.node().cluster(key.as_ref(), max_arcs);
    let mut page = super::operator::with_warned_keys(page, service, parts);
    if !super::operator::may_see_archives(service, parts) {
        hide_archives(&mut page);
    }
    if is_set("unfinished", unfinished)? {
        page["unfinished_records"] = service.node().unfinished_records().into();
    }
    if is_set("replicas", replicas)? {
        let key = key.ok_or_else(|| Problem::bad("replicas", "requires a key"))?;
        if !principal.allows_key(key.as_bytes(), false) {
            return Err(failure::rejection(&Rejection::Forbidden));
        }
        let _slot = service.inspection_place()?;
        page["replicas"] = inspect(service, &key, &owners(&page)).await;
    }
    Ok(answer::json(&page))
}

/// Removes the names of the archives, which are their paths or URLs.
fn hide_archives(page: &mut Value) {
    let Some(summary) = page.get_mut("summary").and_then(Value::as_object_mut) else { return };
    let Some(Value::Object(archives)) = summary.remove("archives") else { return };
    let warnings = summary.get_mut("warnings").and_then(Value::as_array_mut);
    for warning in warnings.into_iter().flatten() {
        let is_about_archive =
            warning["kind"].as_str().is_some_and(|it| it.starts_with("archive_"));
        let text = warning["text"].as_str().unwrap_or_default();
        if is_about_archive && archives.keys().any(|name| text.contains(name)) {
            warning["text"] =
                "An archive needs an operator. `quorate status` has the details.".into();
        }
    }
}

fn owners(page: &Value) -> Vec<NodeId> {
    let wire::ClusterView { nodes, place, .. } = wire::from_json(page).unwrap_or_default();
    let indexes = place.into_iter().flat_map(|place| place.owners);
    indexes.filter_map(|index| nodes.get(index)?.id.parse().ok()).collect()
}

/// What an owner has for a key.
#[derive(Debug)]
enum Replica {
    Unreachable,
    Empty,
    Stored(Record),
}

async fn inspect(service: &Service, key: &Key, owners: &[NodeId]) -> Value {
    let replies = owners.iter().map(|&node| {
        let command = Command::InspectReplica { node, key: key.clone() };
        service.node().execute(&Principal::operator(), Box::new(command))
    });
    let replicas = join_all(replies).await.into_iter().map(|reply| match reply {
        Ok(Reply::Replica(response)) => Replica::from(response),
        _ => Replica::Unreachable,
    });
    compared(owners, &replicas.collect::<Vec<_>>())
}

impl From<PeerResponse> for Replica {
    fn from(response: PeerResponse) -> Self {
        match response {
            PeerResponse::Uncounted(response) => Self::from(*response),
            // A replica reports its purge horizon as a tombstone of every key that it lacks.
            PeerResponse::Found(record) => {
                record.filter(|it| !it.version.is_buried()).map_or(Self::Empty, Self::Stored)
            }
            _ => Self::Unreachable,
        }
    }
}

/// Describes each replica, and whether another one has something that it lacks.
fn compared(owners: &[NodeId], replicas: &[Replica]) -> Value {
    let records = || {
        replicas.iter().filter_map(|replica| match replica {
            Replica::Stored(record) => Some(record),
            Replica::Unreachable | Replica::Empty => None,
        })
    };
    let entries = owners.iter().zip(replicas).map(|(node, replica)| {
        let mut entry = match replica {
            Replica::Unreachable => json!({ "state": "unreachable" }),
            // A tombstone that is missing may have been purged.
            Replica::Empty if records().all(Record::is_tombstone) => json!({ "state": "current" }),
            Replica::Empty => json!({ "state": "stale" }),
            Replica::Stored(record) => json!({
                "state": if records().all(|other| record.includes(other)) { "current" } else { "stale" },
                "version": record.name().to_string(),
                "deleted": record.is_absent(),
                "sibling_count": record.sibling_count(),
            }),
        };
        entry["node"] = node.as_str().into();
        entry
    });
    entries.collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quorate_record::{Timestamp, Version, Writer};

    use super::*;

    #[test]
    fn a_replica_is_stale_if_another_one_has_a_newer_record() {
        let owners = ["n1", "n2", "n3", "n4"].map(|id| NodeId::new(id).unwrap());
        let stored = |bits| {
            let writer = Writer { node: owners[0], incarnation: 1 };
            let version = Version { timestamp: Timestamp::from_bits(bits), writer };
            Replica::Stored(Record::live(version, "meow"))
        };
        let page = compared(&owners, &[stored(2), stored(1), Replica::Empty, Replica::Unreachable]);
        let states = [0, 1, 2, 3].map(|index| page[index]["state"].as_str().unwrap());
        assert_eq!(states, ["current", "stale", "stale", "unreachable"]);
    }

    #[test]
    fn a_purge_horizon_is_not_shown_as_a_record() {
        let response = PeerResponse::Found(Some(Record::buried(Timestamp::from_bits(9))));
        assert_matches!(Replica::from(response), Replica::Empty);
    }
}
