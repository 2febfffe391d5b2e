//! Requests the status of all members, and merges the responses into the JSON that `--json` prints.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result};
use quorate_client::ClientError;
use serde_json::{Map, Value, json};
use tokio::{task::JoinSet, time::sleep};

use super::report::epoch_of;
use crate::{
    auth_probe,
    nodes::{Finder, Nodes, Target, peers_of},
};

/// How long nodes that disagree get to notice a restart or a new epoch, before they are requested again.
const SETTLE_TIME: Duration = Duration::from_millis(400);

/// The result of requesting each node's pages, by node id.
type Responses = BTreeMap<String, (Target, Result<Pages, ClientError>)>;

struct Pages {
    status: Value,
    /// `/debug/hints`, or null if that request failed, as it does with a monitoring token.
    hints: Value,
}

/// Returns `{"nodes": {ID: status}}` for all members, and for the first node contacted even if it is not one. The
/// entry of a node that does not respond has only its address, its state according to its peers, and the error.
pub(super) async fn status(nodes: &Nodes) -> Result<Value> {
    let first = Finder::new(nodes).listed().await?;
    let first_id = first.id().to_owned();
    let mut targets: BTreeMap<_, _> = peers_of(&first.status).collect();
    targets.insert(first_id.clone(), Target { id: None, addr: first.addr.clone() });
    let mut responses = Responses::new();
    request(nodes, targets, &mut responses).await;
    if disagree(&responses) {
        sleep(SETTLE_TIME).await;
        // A node that timed out would only delay the command again.
        let again = responses
            .iter()
            .filter(|(_, (_, pages))| !matches!(pages, Err(ClientError::TimedOut { .. })));
        let again = again.map(|(id, (target, _))| (id.clone(), target.clone())).collect();
        request(nodes, again, &mut responses).await;
    }
    let merged = merge(&responses, &first_id);
    let mut merged = merged.with_context(|| format!("{} has stopped responding", first.addr))?;
    for (id, node) in &mut merged {
        // Older nodes do not report it, and the `admin_addr` of others may be unreachable from here.
        if node["state"] != "down"
            && node.get("required_auth").is_none()
            && let Some(addr) = node["addr"].as_str().map(str::to_owned)
            && let Ok(client) =
                nodes.client_for(&Target { id: Some(id.clone()), addr: addr.clone() })
            && let Some(clients) = auth_probe::requires_client_token(&client, &addr).await
        {
            node["required_auth"] = json!({ "clients": clients });
        }
    }
    Ok(json!({ "nodes": merged }))
}

/// Requests the pages of `targets` concurrently, and then those of any members that only a later epoch lists.
async fn request(nodes: &Nodes, mut targets: BTreeMap<String, Target>, responses: &mut Responses) {
    while !targets.is_empty() {
        let mut requests = JoinSet::new();
        for (id, target) in targets {
            let contact = nodes.contact(&target);
            let pages = async move {
                let contact = contact.await?;
                let hints = contact.client.get_text(&contact.addr, "/debug/hints").await;
                let hints = serde_json::from_str(&hints.unwrap_or_default()).unwrap_or_default();
                Ok(Pages { status: contact.status, hints })
            };
            requests.spawn(async move { (id, (target, pages.await)) });
        }
        responses.extend(requests.join_all().await);
        let members = latest(responses).into_iter().flat_map(|(_, pages)| peers_of(&pages.status));
        targets = members.filter(|(id, _)| !responses.contains_key(id)).collect();
    }
}

fn responding(responses: &Responses) -> impl Iterator<Item = (&String, &Pages)> + Clone {
    responses.iter().filter_map(|(id, (_, pages))| Some((id, pages.as_ref().ok()?)))
}

/// Returns the node whose list of members is the most recent.
fn latest(responses: &Responses) -> Option<(&String, &Pages)> {
    responding(responses).max_by_key(|(_, it)| (epoch_of(&it.status), it.status["member"] != false))
}

/// Whether the nodes are in different epochs, or one's view of a peer differs from what this command found.
fn disagree(responses: &Responses) -> bool {
    let epoch = latest(responses).map(|(_, pages)| epoch_of(&pages.status));
    responding(responses).any(|(_, Pages { status, .. })| {
        let mut peers = status["peers"].as_object().into_iter().flatten();
        Some(epoch_of(status)) != epoch
            || peers.any(|(id, peer)| {
                let responds = responses.get(id).is_some_and(|(_, pages)| pages.is_ok());
                peer["state"] != if responds { "up" } else { "down" }
            })
    })
}

/// Builds the entry of each node. Returns `None` if no node has responded.
fn merge(responses: &Responses, first_id: &str) -> Option<Map<String, Value>> {
    let (latest_id, Pages { status: latest, .. }) = latest(responses)?;
    let is_member = |id: &str| match id == latest_id {
        true => latest["member"] != false,
        false => latest["peers"].get(id).is_some(),
    };
    let observers = responding(responses).filter(|(id, _)| is_member(id) || *id == latest_id);
    let knows_all_hints =
        observers.clone().all(|(_, it)| it.hints.is_object() || it.status["hints"] == 0);
    let mut nodes = Map::new();
    for (id, (_, pages)) in responses {
        let mut node = match pages {
            Ok(Pages { status, hints }) if is_member(id) || id == first_id || id == latest_id => {
                let mut node = status.clone();
                node["member"] = is_member(id).into();
                // Take `hints` and `lag` from the same response, so that they add up.
                if let Some(count) = hints.get("count") {
                    node["hints"] = count.clone();
                }
                node
            }
            Err(error) if is_member(id) => {
                let is_up =
                    observers.clone().any(|(_, it)| it.status["peers"][id]["state"] == "up");
                json!({
                    "addr": latest["peers"][id]["addr"],
                    "state": if is_up { "up" } else { "down" },
                    "error": error.to_string(),
                })
            }
            Ok(_) | Err(_) => continue,
        };
        let held = observers.clone().map(|(holder, it)| (holder, &it.hints["per_target"][id]));
        let held = held.filter(|(_, held)| held["count"].as_u64() > Some(0));
        let lag: u64 = held.clone().filter_map(|(_, held)| held["count"].as_u64()).sum();
        node["lag"] = knows_all_hints.then_some(lag).into();
        node["held_by"] =
            held.map(|(holder, held)| (holder.clone(), held.clone())).collect::<Map<_, _>>().into();
        nodes.insert(id.clone(), node);
    }
    Some(nodes)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds responses from each node's status, which is null if the node does not respond.
    fn responses(statuses: &Value) -> Responses {
        let response = |(id, status): (&String, &Value)| {
            let pages = match status {
                Value::Null => Err(ClientError::TimedOut { after: Duration::ZERO }),
                _ => Ok(Pages { status: status.clone(), hints: Value::Null }),
            };
            (id.clone(), (Target { id: None, addr: String::new() }, pages))
        };
        statuses.as_object().unwrap().iter().map(response).collect()
    }

    #[test]
    fn the_latest_epoch_decides_which_nodes_are_members() {
        let up = json!({ "state": "up" });
        let responses = responses(&json!({
            "n1": { "epoch": 0, "member": true, "peers": { "n2": up, "n3": up } },
            "n2": null,
            "n3": { "epoch": 4, "member": true, "peers": { "n4": { "state": "suspect" } } },
            "n4": null,
        }));
        assert!(disagree(&responses));
        let nodes = merge(&responses, "n1").unwrap();
        assert_eq!(nodes.keys().collect::<Vec<_>>(), ["n1", "n3", "n4"]);
        assert_eq!(
            (&nodes["n1"]["member"], &nodes["n4"]["state"]),
            (&json!(false), &json!("down"))
        );
    }

    #[test]
    fn the_lag_is_unknown_if_a_node_does_not_list_its_hints() {
        let lag = |hints: u64| {
            let responses = responses(&json!({ "n1": { "hints": hints, "peers": {} } }));
            merge(&responses, "n1").unwrap()["n1"]["lag"].clone()
        };
        assert_eq!([lag(0), lag(7)], [json!(0), Value::Null]);
    }
}
