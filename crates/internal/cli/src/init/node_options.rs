//! The file `ID.env`, with the options of one node, or of a host whose nodes share a process.

use quorate_server::config::addr_beside;
use serde_json::{Map, Value};

use super::{
    env_file::{value_of, with_variable},
    hosts::{Host, Hosts, Node, bracketed},
};

const JOIN: &str = "QUORATE_JOIN";
const JOIN_AS: &str = "QUORATE_JOIN_AS";
const NODES_PER_HOST: &str = "QUORATE_SERVE_NODES_PER_HOST";
const REDIS_ADDR: &str = "QUORATE_SERVE_REDIS_ADDR";

/// The text of the file. Of an `old` one, only the variables for a shared host and for joining change. `settings` are the fields of `nodes.json`.
pub(super) fn updated(
    old: Option<&str>,
    node: &Node,
    hosts: &Hosts,
    settings: &Map<String, Value>,
) -> String {
    let mut text = old.map_or_else(|| initial(node, hosts), str::to_owned);
    // A member that waited for another one could not start a new cluster for a restore.
    if entry(node, settings).is_some() {
        text = with_variable(with_variable(text, JOIN, None), JOIN_AS, None);
    }
    let count = hosts.nodes.iter().filter(|it| it.host == node.host).count();
    let text = with_variable(text, NODES_PER_HOST, (count > 1).then(|| count.to_string()));
    match node.port(0) {
        0 => text,
        _ => with_variable(text, REDIS_ADDR, redis_addr(node, hosts, settings)),
    }
}

/// The text of the file for a shared process. An `old` one keeps the operator's variables, and the member to join through.
pub(super) fn updated_for_host(
    old: Option<&str>,
    host: &Host<'_>,
    hosts: &Hosts,
    settings: &Map<String, Value>,
) -> String {
    let listed_addr = |node: &Node| Some(entry(node, settings)?["addr"].as_str()?.to_owned());
    let addr = |node: &&Node| listed_addr(node).unwrap_or_else(|| node.addr(hosts.port));
    let addrs: Vec<_> = host.nodes.iter().map(addr).collect();
    let joins = host.nodes.iter().any(|it| it.joins && entry(it, settings).is_none());

    let mut text = old.unwrap_or("# The options of all nodes of this host.\n").to_owned();
    text = with_variable(text, "QUORATE_PROBE_NODE", addrs.first().cloned());
    text = with_variable(text, NODES_PER_HOST, None);
    if !joins {
        text = with_variable(text, JOIN, None);
    } else if value_of(&text, JOIN).is_none() {
        let member = hosts.nodes.iter().filter(|it| it.host != host.name).find_map(listed_addr);
        text = with_variable(text, JOIN, member);
    }
    with_variable(text, JOIN_AS, joins.then(|| addrs.join(",")))
}

/// The assignment of the Redis addresses of a shared process, unless `nodes.json` gives each node the right one.
pub(super) fn redis_variable(
    host: &Host<'_>,
    hosts: &Hosts,
    settings: &Map<String, Value>,
) -> Option<String> {
    let derived = |node: &Node| redis_addr(node, hosts, settings);
    let listed = |node: &Node| Some(entry(node, settings)?["redis_addr"].as_str()?.to_owned());
    let addrs = host.nodes.iter().map(|it| listed(it).or_else(|| derived(it)));
    let addrs = addrs.collect::<Option<Vec<_>>>()?;
    let is_needed = host.nodes.iter().any(|it| it.port(0) > 0 && listed(it).is_none());
    is_needed.then(|| format!("{REDIS_ADDR}={}", addrs.join(",")))
}

/// The operator's own lines of a file, for the host that replaces `old_host`.
pub(super) fn inherited(text: String, old_host: &str, new_host: &str) -> String {
    let generated =
        ["QUORATE_PROBE_NODE", "QUORATE_NEW_CLUSTER", JOIN, JOIN_AS, NODES_PER_HOST, REDIS_ADDR];
    let mut text = generated.iter().fold(text, |text, name| with_variable(text, name, None));
    for before in ['=', ',', '"', '\''] {
        let [old, new] = [old_host, new_host].map(|host| format!("{before}{}:", bracketed(host)));
        text = text.replace(&old, &new);
    }
    text.lines()
        .filter(|it| !it.starts_with("# The options of"))
        .map(|it| format!("{it}\n"))
        .collect()
}

fn initial(node: &Node, hosts: &Hosts) -> String {
    let addr = node.addr(hosts.port);
    let mut text = format!("# The options of this node.\nQUORATE_PROBE_NODE={addr}\n");
    if let Some(member) = hosts.nodes.iter().find(|it| node.joins && it.id != node.id) {
        text += &format!("QUORATE_JOIN={}\nQUORATE_JOIN_AS={addr}\n", member.addr(hosts.port));
    }
    text
}

/// The node's entry in `nodes.json`. One that was added has none until it has joined.
fn entry<'a>(node: &Node, settings: &'a Map<String, Value>) -> Option<&'a Value> {
    settings.get("nodes")?.as_array()?.iter().find(|it| it["id"] == *node.id)
}

/// The address of a node that has no `redis_addr` of its own, like all that were added later. The default belongs to the first node
/// on its host.
fn redis_addr(node: &Node, hosts: &Hosts, settings: &Map<String, Value>) -> Option<String> {
    if entry(node, settings).is_some_and(|it| !it["redis_addr"].is_null()) {
        return None;
    }
    let default = settings.get("redis_addr")?.as_str()?;
    let first_port = addr_beside(&node.addr(hosts.port).parse().ok()?, default).ok()?.port();
    Some(format!("{}:{}", default.rsplit_once(':')?.0, node.port(first_port)))
}
