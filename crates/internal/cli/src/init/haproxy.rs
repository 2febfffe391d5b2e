//! The configuration of HAProxy.

use std::net::IpAddr;

use quorate_server::config::ClusterConfig;

use super::hosts::{Host, Hosts, addr};

const SEND_HEADERS: &str = "send-proxy-v2";

const FALLBACK: &str = "    # The same nodes without the PROXY protocol, for when none accepts it: after a rollback, or if
    # trusted_proxies lacks the address from which this proxy connects.
    option allbackups
";

/// The text of `haproxy.cfg` for the host `proxy`.
pub(super) fn config(proxy: &str, hosts: &Hosts, cluster: &ClusterConfig) -> String {
    let ip = proxy.parse::<IpAddr>().ok();
    // A host with several addresses might connect from one that the nodes do not trust.
    let source = ip
        .filter(|ip| cluster.trusts_proxy(*ip))
        .map(|ip| format!(" source {}", addr(&ip.to_string(), 0)));
    let sending = format!(" {SEND_HEADERS}{}", source.unwrap_or_default());
    let mut text = include_str!("files/haproxy.cfg").to_owned();
    // A process spreads the connections to one address over all of its nodes.
    let services: Vec<_> = hosts.by_host().iter().flat_map(Host::services).collect();
    let listeners = [("http", hosts.port), ("redis", hosts.redis_port)];
    for ((name, port), own_port) in listeners.into_iter().zip(hosts.proxy_ports()) {
        let lines = |suffix: &str, options: &str| -> String {
            let servers = services.iter().map(|(id, node)| (id, node.addr(port)));
            servers.map(|(id, addr)| format!("    server {id}{suffix} {addr}{options}\n")).collect()
        };
        let servers = if cluster.has_trusted_proxies() {
            lines("", &sending) + FALLBACK + &lines(":plain", " backup")
        } else {
            lines("", "")
        };
        text = text
            .replace(&format!("{{{name}_bind}}"), &addr(ip.map_or("", |_| proxy), own_port))
            .replace(&format!("{{{name}_servers}}"), &servers);
    }
    text
}

/// Whether a configuration from [`config`] uses the PROXY protocol.
pub(super) fn sends_headers(config: &str) -> bool {
    config.contains(SEND_HEADERS)
}
