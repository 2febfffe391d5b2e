//! Requests the status of all members, and merges the responses.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Context, Result};
use quorate_client::{
    ClientError,
    internal::{AuthStatus, Hints, Liveness, NodeStatus, get_json},
};
use serde_json::Value;
use tokio::{task::JoinSet, time::sleep};

use super::entry::{Entries, Entry};
use crate::{
    auth_probe,
    nodes::{Contact, Finder, Nodes, Target, peers_of, unless_dead},
};

/// How long nodes that disagree get to notice a restart or a new epoch, before they are requested again.
const SETTLE_TIME: Duration = Duration::from_millis(400);

/// The result of requesting each node's pages, by node id.
type Responses = BTreeMap<String, (Target, Result<Pages, ClientError>)>;

struct Pages {
    status: NodeStatus,
    json: Value,
    /// `/debug/hints`, or `None` if that request failed, as it does with a monitoring token.
    hints: Option<Hints>,
}

impl Pages {
    async fn of(contact: Contact) -> Self {
        let hints = get_json(&contact.client, &contact.addr, "/debug/hints").await.ok();
        Self { status: contact.status, json: contact.json, hints }
    }
}

/// Returns entries for all members, and for the first node contacted even if it is not one. The
/// entry of a node that does not respond has only its address, its state according to its peers, and the error.
pub(crate) async fn status(nodes: &Nodes) -> Result<Entries> {
    let first = Finder::new(nodes).listed().await?;
    let first_id = first.status.node.clone();
    let given = Target { id: None, addr: first.addr.clone() };
    let peers = peers_of(&first.status).collect();
    let mut responses = Responses::new();
    responses.insert(first_id.clone(), (given.clone(), Ok(Pages::of(first).await)));
    request(nodes, peers, &mut responses).await;
    bypass_proxy(nodes, &first_id, &mut responses).await;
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
    let mut merged = merged.with_context(|| format!("{} has stopped responding", given.addr))?;
    for (id, node) in &mut merged {
        // If a node's `admin_addr` is unreachable, probe its client address to learn whether it requires tokens.
        let target = Target { id: Some(id.clone()), addr: node.status.addr.clone() };
        if !node.is_down
            && node.status.required_auth.is_none()
            && let Ok(client) = nodes.client_for(&target)
        {
            let clients = auth_probe::requires_client_token(&client, &target.addr).await;
            node.status.required_auth = clients.map(|_| AuthStatus { clients, operators: None });
        }
    }
    Ok(merged)
}

/// Requests the pages of `targets` concurrently, and then those of any members that only a later epoch lists.
async fn request(nodes: &Nodes, mut targets: BTreeMap<String, Target>, responses: &mut Responses) {
    while !targets.is_empty() {
        let mut requests = JoinSet::new();
        for (id, target) in targets {
            let contact = nodes.contact(&target);
            // Only a node that a peer reports as down is given up early. Any other may just be far away.
            let observer = responses.values().find_map(|(observer, pages)| {
                (pages.as_ref().ok()?.status.peers.get(&id)?.state == Liveness::Down)
                    .then_some(observer)
            });
            let mut addrs: Vec<_> = [&target].into_iter().chain(observer).cloned().collect();
            let pages = async move { Ok(Pages::of(unless_dead(&mut addrs, contact).await?).await) };
            requests.spawn(async move { (id, (target, pages.await)) });
        }
        // A load balancer may have chosen another node this time. The earlier response then remains.
        let received = requests.join_all().await.into_iter();
        responses.extend(received.filter(|(id, (_, pages))| {
            !pages.as_ref().is_ok_and(|pages| pages.status.node != *id)
        }));
        let members = latest(responses).into_iter().flat_map(|(_, pages)| peers_of(&pages.status));
        targets = members.filter(|(id, _)| !responses.contains_key(id)).collect();
    }
}

/// Requests the node `id` at its own address, if the command was given another one, such as that of a load balancer. The given
/// address remains in use if the same process does not respond there.
async fn bypass_proxy(nodes: &Nodes, id: &str, responses: &mut Responses) {
    let (given, Ok(first)) = &responses[id] else { return };
    let own = responding(responses)
        .flat_map(|(_, pages)| peers_of(&pages.status))
        .find(|(peer, own)| peer == id && own.addr != given.addr);
    if let Some((_, own)) = own
        && let Ok(contact) = nodes.contact(&own).await
        && contact.status.instance == first.status.instance
    {
        responses.insert(id.to_owned(), (own, Ok(Pages::of(contact).await)));
    }
}

fn responding(responses: &Responses) -> impl Iterator<Item = (&String, &Pages)> + Clone {
    responses.iter().filter_map(|(id, (_, pages))| Some((id, pages.as_ref().ok()?)))
}

/// Returns the node whose list of members is the most recent.
fn latest(responses: &Responses) -> Option<(&String, &Pages)> {
    responding(responses).max_by_key(|(_, it)| (it.status.epoch, it.status.member))
}

/// Whether the nodes are in different epochs, or one's view of a peer differs from what this command found.
fn disagree(responses: &Responses) -> bool {
    let epoch = latest(responses).map(|(_, pages)| pages.status.epoch);
    responding(responses).any(|(_, Pages { status, .. })| {
        Some(status.epoch) != epoch
            || status.peers.iter().any(|(id, peer)| {
                let responds = responses.get(id).is_some_and(|(_, pages)| pages.is_ok());
                peer.state != if responds { Liveness::Up } else { Liveness::Down }
            })
    })
}

/// Builds the entry of each node. Returns `None` if no node has responded.
fn merge(responses: &Responses, first_id: &str) -> Option<Entries> {
    let (latest_id, Pages { status: latest, .. }) = latest(responses)?;
    let is_member =
        |id: &str| if id == latest_id { latest.member } else { latest.peers.contains_key(id) };
    let observers = responding(responses).filter(|(id, _)| is_member(id) || *id == latest_id);
    let knows_all_hints =
        observers.clone().all(|(_, it)| it.hints.is_some() || it.status.hints == 0);
    let mut nodes = Entries::new();
    for (id, (target, pages)) in responses {
        let mut node = match pages {
            Ok(Pages { status, json, hints })
                if is_member(id) || id == first_id || id == latest_id =>
            {
                // Take `hints` and `lag` from the same response, so that they add up.
                let hints = hints.as_ref().map_or(status.hints, |hints| hints.count);
                let status = NodeStatus { member: is_member(id), hints, ..status.clone() };
                let response = Some(json.clone());
                let target = Some(target.clone());
                Entry { status, target, response, ..Entry::default() }
            }
            Err(error) if is_member(id) => {
                let mut views = observers.clone().filter_map(|(_, it)| it.status.peers.get(id));
                let is_down = !views.any(|view| view.state == Liveness::Up);
                let addr = latest.peers.get(id).and_then(|peer| peer.addr.clone());
                let status = NodeStatus {
                    addr: addr.unwrap_or_default(),
                    member: true,
                    ..NodeStatus::default()
                };
                Entry { status, is_down, error: error.to_string(), ..Entry::default() }
            }
            Ok(_) | Err(_) => continue,
        };
        let held = observers.clone().filter_map(|(holder, it)| {
            Some((holder.clone(), it.hints.as_ref()?.per_target.get(id)?.clone()))
        });
        node.held_by = held.filter(|(_, held)| held.count > 0).collect();
        node.lag = knows_all_hints.then(|| node.held_by.values().map(|held| held.count).sum());
        nodes.insert(id.clone(), node);
    }
    Some(nodes)
}

#[cfg(test)]
mod tests {
    use quorate_client::internal::from_json;
    use serde_json::json;

    use super::*;

    /// Builds responses from each node's status, which is null if the node does not respond.
    fn responses(statuses: &Value) -> Responses {
        let response = |(id, status): (&String, &Value)| {
            let pages = match status {
                Value::Null => Err(ClientError::TimedOut { after: Duration::ZERO }),
                _ => Ok(Pages {
                    status: from_json(status).unwrap(),
                    json: status.clone(),
                    hints: None,
                }),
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
        assert!(!nodes["n1"].status.member && nodes["n4"].is_down && nodes["n4"].status.member);
    }

    #[test]
    fn the_lag_is_unknown_if_a_node_does_not_list_its_hints() {
        let lag = |hints: u64| {
            let responses = responses(&json!({ "n1": { "hints": hints, "peers": {} } }));
            merge(&responses, "n1").unwrap()["n1"].lag
        };
        assert_eq!([lag(0), lag(7)], [Some(0), None]);
    }
}
