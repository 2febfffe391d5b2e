//! The Redis addresses of a local cluster's nodes.

use std::net::TcpListener;

use anyhow::{Context, Result, ensure};
use quorate_record::NodeId;
use quorate_server::{
    Address,
    config::{ClusterConfig, ClusterNode},
};

use super::members::Member;
use crate::Usage;

/// Assigns Redis addresses to the nodes, from `--redis` or else from the configuration.
#[derive(Clone, Copy)]
pub(super) struct RedisAddrs<'a> {
    pub(super) config: &'a ClusterConfig,
    /// The value of `--redis`.
    pub(super) first_port: Option<u16>,
}

impl RedisAddrs<'_> {
    /// Returns the address that `--redis` assigns to `member`, or `None` without that option.
    pub(super) fn assigned(self, member: &Member) -> Result<Option<Address>> {
        let Some(first) = self.first_port else { return Ok(None) };
        let offset = self.offset(member.id).and_then(|offset| u16::try_from(offset).ok());
        let port = offset.and_then(|offset| first.checked_add(offset));
        let port =
            port.ok_or_else(|| Usage(format!("--redis={first} leaves no port for {}", member.id)))?;
        Ok(Some(member.addr.parse::<Address>()?.with_port(port)))
    }

    /// Checks that each of `members` can listen on its Redis address.
    pub(super) fn check(self, members: &[Member]) -> Result<()> {
        // Keep the ports bound until the end, to detect nodes that share one.
        let mut listeners = Vec::new();
        for member in members {
            let Some(addr) = self.of(member)? else { continue };
            let id = member.id;
            let port = addr.port();
            let other = if port < 60_000 { port + 1000 } else { 20_001 };
            let remedy = format!("choose other ports with --redis={other}");
            ensure!(
                members.iter().all(|member| member.addr != addr.to_string()),
                "{id} cannot serve Redis clients on {addr}, because that is the HTTP address of a node; {remedy}"
            );
            let listener = TcpListener::bind(ClusterNode::new(id, addr.clone()).listen_addr());
            listeners.push(listener.with_context(|| {
                format!(
                    "{id} cannot serve Redis clients on {addr}: port {port} is taken, perhaps by a Redis server or \
                     another node; stop that process, or {remedy}"
                )
            })?);
        }
        Ok(())
    }

    /// Returns the lines that list the Redis addresses and show how to connect. There are none if Redis is off.
    pub(super) fn introduction(self, members: &[Member]) -> Vec<String> {
        let addrs: Vec<_> = members.iter().filter_map(|member| self.of(member).ok()?).collect();
        let Some(first) = addrs.first() else { return Vec::new() };
        let scheme = if self.config.tls.is_some() { "rediss" } else { "redis" };
        let urls: Vec<_> = addrs.iter().map(|addr| format!("{scheme}://{addr}")).collect();

        let text = first.to_string();
        let host = text.rsplit_once(':').map_or("", |(host, _)| host.trim_matches(['[', ']']));
        let host = if host == "127.0.0.1" { String::new() } else { format!(" -h {host}") };
        let tls = self.config.tls.as_ref().map(|tls| tls.of(members[0].id).ca);
        let tls = tls.map(|ca| format!(" --tls --cacert {}", ca.display())).unwrap_or_default();
        let token = if self.config.access.clients.is_some() { " --askpass" } else { "" };
        let command = format!("redis-cli{host} -p {}{tls}{token} incr visits", first.port());
        vec![urls.join(" "), command]
    }

    fn of(self, member: &Member) -> Result<Option<Address>> {
        let configured = || self.config.node(member.id)?.redis_addr.clone();
        Ok(self.assigned(member)?.or_else(configured))
    }

    /// Returns the distance of a node's port from the first port: configured nodes come first, and added nodes follow
    /// in the order of their ids. Removed nodes still count, so that no other node's port changes.
    fn offset(self, id: NodeId) -> Option<usize> {
        let configured = self.config.nodes.iter().map(|node| node.id);
        let added = (1..=u16::MAX).filter_map(|number| NodeId::new(&format!("n{number}")).ok());
        let added = added.filter(|id| self.config.node(*id).is_none());
        configured.chain(added).position(|other| other == id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config() -> ClusterConfig {
        let text = r#"{ "nodes": [
            { "id": "a", "addr": "127.0.0.1:9001" },
            { "id": "n2", "addr": "127.0.0.1:9002", "redis_addr": ":7000" }
        ] }"#;
        ClusterConfig::parse(text).unwrap()
    }

    fn member(id: &str) -> Member {
        Member { id: id.parse().unwrap(), addr: "127.0.0.1:9001".to_owned(), has_joined: false }
    }

    #[test]
    fn added_nodes_get_the_ports_after_those_of_the_configured_nodes() {
        let redis = RedisAddrs { config: &config(), first_port: Some(6379) };
        let port = |id| redis.assigned(&member(id)).unwrap().unwrap().port();
        assert_eq!(["a", "n2", "n1", "n3"].map(port), [6379, 6380, 6381, 6382]);

        let redis = RedisAddrs { first_port: Some(u16::MAX), ..redis };
        assert!(redis.assigned(&member("a")).is_ok() && redis.assigned(&member("n2")).is_err());
    }

    #[test]
    fn the_introduction_uses_the_option_or_else_the_configuration() {
        let config = config();
        let members = [member("a"), member("n2")];
        let lines = |first_port| RedisAddrs { config: &config, first_port }.introduction(&members);
        assert_eq!(
            lines(Some(6379)),
            ["redis://127.0.0.1:6379 redis://127.0.0.1:6380", "redis-cli -p 6379 incr visits"]
        );
        assert_eq!(lines(None), ["redis://127.0.0.1:7000", "redis-cli -p 7000 incr visits"]);
        let off = RedisAddrs { config: &config, first_port: None };
        assert!(off.introduction(&members[..1]).is_empty());
    }

    #[test]
    fn a_taken_port_is_named_with_the_remedy() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let error = |port| {
            let redis = RedisAddrs { config: &config(), first_port: Some(port) };
            redis.check(&[member("a")]).unwrap_err().to_string()
        };
        assert!(error(port).contains(&format!("port {port} is taken")), "{}", error(port));
        assert!(error(9001).contains("HTTP address of a node; choose other ports with --redis="));
    }
}
