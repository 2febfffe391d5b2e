//! The file `ID.env`, with the options of one node.

use quorate_server::config::addr_beside;
use serde_json::{Map, Value};

use super::hosts::{Hosts, Node};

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
        text = with_variable(with_variable(text, "QUORATE_JOIN", None), "QUORATE_JOIN_AS", None);
    }
    let count = hosts.nodes.iter().filter(|it| it.host == node.host).count();
    let text = with_variable(text, NODES_PER_HOST, (count > 1).then(|| count.to_string()));
    match node.port(0) {
        0 => text,
        _ => with_variable(text, REDIS_ADDR, redis_addr(node, hosts, settings)),
    }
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

/// Sets or removes a variable.
pub(super) fn with_variable(text: String, name: &str, value: Option<String>) -> String {
    let is_setting = |line: &&str| line.split_once('=').is_some_and(|(it, _)| it.trim() == name);
    let wanted = value.map(|value| format!("{name}={value}"));
    if text.lines().filter(is_setting).eq(wanted.as_deref()) {
        return text;
    }
    let lines = text.lines().filter(|line| !is_setting(line)).chain(wanted.as_deref());
    lines.map(|line| format!("{line}\n")).collect()
}
