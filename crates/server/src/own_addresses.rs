//! Determines the addresses of the node that is starting.

use quorate_config::ClusterNode;
use quorate_runtime::NodeAddresses;
use quorate_transport::Address;

use crate::{ServeConfig, ServeError};

/// Returns the node's entry, from its configuration and the options that override that.
pub(crate) fn resolve(options: &ServeConfig) -> Result<ClusterNode, ServeError> {
    let ServeConfig { config, id, join_as, .. } = options;
    let mut node = match (config.node(*id), join_as) {
        (Some(listed), Some(addr)) => moved(listed, addr),
        (Some(listed), None) => listed.clone(),
        (None, Some(addr)) => unlisted(options, addr),
        (None, None) => return Err(ServeError::UnknownNode(*id)),
    };
    node.peer_addr = options.peer_addr.clone().or(node.peer_addr);
    node.admin_addr = options.admin_addr.clone().or(node.admin_addr);
    node.client_addr = options.client_addr.clone().or(node.client_addr);
    // The top-level address also applies to an entry that came from a member, which never reports Redis addresses.
    let default_redis_addr = config.default_redis_addr(&node.addr);
    node.redis_addr = options.redis_addr.clone().or(node.redis_addr).or(default_redis_addr);
    let before = NodeAddresses::saved(&options.data_dir, *id);
    if let Some(before) = before.filter(|before| before.addr != node.addr) {
        tracing::warn!(
            "this node has moved from {} to {}, and tells its peers",
            before.addr,
            node.addr
        );
    }
    Ok(node)
}

/// Moves a node to `addr`, together with its other addresses on the same host.
fn moved(listed: &ClusterNode, addr: &Address) -> ClusterNode {
    let mut node = listed.clone();
    node.addr = addr.clone();
    for other in
        [&mut node.peer_addr, &mut node.admin_addr, &mut node.client_addr, &mut node.redis_addr]
    {
        if let Some(other) = other.as_mut().filter(|it| listed.addr.with_port(it.port()) == **it) {
            *other = addr.with_port(other.port());
        }
    }
    node
}

/// The entry of a node that the configuration does not list. The top-level `peer_addr` and `admin_addr` apply to it.
fn unlisted(options: &ServeConfig, addr: &Address) -> ClusterNode {
    let ServeConfig { config, id, data_dir, .. } = options;
    let single = ClusterNode::new(*id, addr.clone());
    let separate = config.unlisted_node(*id, addr);
    // Release 0.1.0 ignored those fields for such a node, and peers of that release cannot follow a move.
    let had_single = match NodeAddresses::saved(data_dir, *id) {
        Some(saved) => saved.peer_addr.is_none() && saved.admin_addr.is_none(),
        None => data_dir.join("meta").exists() && !data_dir.join("restore").exists(),
    };
    if separate == single || config.nodes.is_empty() || !had_single {
        return separate;
    }
    if options.peer_addr.is_none() && options.admin_addr.is_none() {
        tracing::warn!(
            "this node joined with one address, and keeps serving peers and operators at {addr}; to change that, pass \
             --peer-addr and --admin-addr, or list the node in nodes.json"
        );
    }
    single
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_config::ClusterConfig;

    const CONFIG: &str = r#"{ "peer_addr": ":2", "admin_addr": "127.0.0.1:3",
        "nodes": [{ "id": "n1", "addr": "127.0.0.11:1" }] }"#;

    /// The peer and operator addresses of a node that is started with `--join-as 127.0.0.14:1`.
    fn addresses(id: &str, data_dir: &std::path::Path) -> [String; 2] {
        let config = ClusterConfig::parse(CONFIG).unwrap();
        let mut options = ServeConfig::new(config, id.parse().unwrap(), data_dir);
        options.join_as = "127.0.0.14:1".parse().ok();
        let node = resolve(&options).unwrap();
        [node.dialled(), node.operated_at()].map(Address::to_string)
    }

    #[test]
    fn the_ports_of_all_nodes_apply_to_one_that_joins_or_moves() {
        let dir = tempfile::tempdir().unwrap();
        for id in ["n1", "n4"] {
            assert_eq!(addresses(id, dir.path()), ["127.0.0.14:2", "127.0.0.1:3"]);
        }
    }

    #[test]
    fn the_redis_address_comes_from_the_option_the_entry_or_the_top_level() {
        let text = r#"{ "redis_addr": ":4", "nodes": [
            { "id": "n1", "addr": "127.0.0.11:1", "redis_addr": ":5" }] }"#;
        let mut config = ClusterConfig::parse(text).unwrap();
        // An entry as a member reports it.
        let addr: Address = "127.0.0.12:1".parse().unwrap();
        config.nodes.push(ClusterNode::new("n2".parse().unwrap(), addr));
        // Nodes that already have data get the address too.
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("meta"), "").unwrap();
        for (id, join_as, option, expected) in [
            ("n1", None, None, "127.0.0.11:5"),
            ("n1", None, Some("127.0.0.1:6"), "127.0.0.1:6"),
            ("n1", Some("127.0.0.14:1"), None, "127.0.0.14:5"),
            ("n2", None, None, "127.0.0.12:4"),
            ("n4", Some("127.0.0.14:1"), None, "127.0.0.14:4"),
            ("n4", Some("127.0.0.14:1"), Some("127.0.0.1:6"), "127.0.0.1:6"),
        ] {
            let mut options = ServeConfig::new(config.clone(), id.parse().unwrap(), dir.path());
            options.join_as = join_as.map(|addr| addr.parse().unwrap());
            options.redis_addr = option.map(|addr| addr.parse().unwrap());
            assert_eq!(resolve(&options).unwrap().redis_addr.unwrap().to_string(), expected);
        }
    }

    #[test]
    fn a_node_that_joined_with_one_address_keeps_it() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("meta"), "").unwrap();
        assert_eq!(addresses("n4", dir.path()), ["127.0.0.14:1", "127.0.0.14:1"]);
    }
}
