//! The proxies of a cluster, as `hosts.json` lists them.

use std::net::IpAddr;

use anyhow::{Result, ensure};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use serde_json::Value;

use super::hosts::{Hosts, parse_host};
use crate::{Usage, args::init::InitArgs};

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Proxies {
    #[serde(
        rename = "proxy",
        default,
        serialize_with = "write_hosts",
        deserialize_with = "read_hosts"
    )]
    pub(super) hosts: Vec<String>,
    /// A DNS name with the addresses of all hosts.
    #[serde(rename = "proxy_name", skip_serializing_if = "Option::is_none")]
    pub(super) shared_name: Option<String>,
    #[serde(rename = "proxy_port", skip_serializing_if = "Option::is_none")]
    port: Option<u16>,
    #[serde(rename = "proxy_redis_port", skip_serializing_if = "Option::is_none")]
    redis_port: Option<u16>,
}

impl Proxies {
    /// Replaces what the options name, and keeps the rest.
    pub(super) fn with_options(&self, args: &InitArgs) -> Self {
        Self {
            hosts: if args.proxy.is_empty() { &self.hosts } else { &args.proxy }.clone(),
            shared_name: args.proxy_name.clone().or_else(|| self.shared_name.clone()),
            port: args.proxy_port.or(self.port),
            redis_port: args.proxy_redis_port.or(self.redis_port),
        }
    }

    /// All names by which clients reach a proxy.
    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.hosts.iter().chain(&self.shared_name)
    }

    /// The configuration and the CA certificate of the proxy on `host`.
    pub(super) fn files(&self, host: &str) -> [String; 2] {
        ["haproxy.cfg", "quorate-ca.crt"].map(|name| format!("{}/{name}", self.directory(host)))
    }

    /// The directory with the files of the proxy on `host`.
    pub(super) fn directory(&self, host: &str) -> String {
        if self.hosts.len() == 1 { "proxy".to_owned() } else { format!("proxy/{host}") }
    }
}

impl Hosts {
    /// The HTTP port and the Redis port of the proxies.
    pub(super) fn proxy_ports(&self) -> [u16; 2] {
        [self.proxies.port.unwrap_or(self.port), self.proxies.redis_port.unwrap_or(self.redis_port)]
    }

    pub(super) fn set_proxies(&mut self, proxies: Proxies) -> Result<()> {
        let shared_name = proxies.shared_name.as_deref().map(parse_host).transpose()?;
        ensure!(
            shared_name
                .as_ref()
                .is_none_or(|it| !proxies.hosts.is_empty() && it.parse::<IpAddr>().is_err()),
            Usage("--proxy-name needs --proxy, and must be a DNS name".into())
        );
        self.proxies = Proxies { hosts: Vec::new(), shared_name, ..proxies };
        for text in &proxies.hosts {
            let host = parse_host(text.trim())?;
            ensure!(
                !self.proxies.hosts.contains(&host),
                Usage(format!("{host} has a proxy already"))
            );
            self.proxies.hosts.push(host);
        }
        let [port, redis_port] = self.proxy_ports();
        ensure!(
            proxies.port.or(proxies.redis_port).is_none()
                || (!proxies.hosts.is_empty() && port != redis_port),
            Usage("--proxy-port and --proxy-redis-port need --proxy, and must differ".into())
        );
        self.check_proxy_ports()
    }

    /// Fails if a proxy would listen on a port of a node.
    pub(super) fn check_proxy_ports(&self) -> Result<()> {
        for node in self.nodes.iter().filter(|it| self.proxies.hosts.contains(&it.host)) {
            ensure!(
                [self.port, self.redis_port]
                    .iter()
                    .all(|it| !self.proxy_ports().contains(&node.port(*it))),
                Usage(format!(
                    "a node and the proxy on {} would use the same ports; choose others with --proxy-port and --proxy-redis-port",
                    node.host
                ))
            );
        }
        Ok(())
    }
}

/// Writes a list only for several hosts, because earlier releases read a string or null.
fn write_hosts<S: Serializer>(hosts: &[String], output: S) -> Result<S::Ok, S::Error> {
    if hosts.len() > 1 { hosts.serialize(output) } else { hosts.first().serialize(output) }
}

fn read_hosts<'de, D: Deserializer<'de>>(input: D) -> Result<Vec<String>, D::Error> {
    match Value::deserialize(input)? {
        Value::Null => Ok(Vec::new()),
        Value::String(host) => Ok(vec![host]),
        list => serde_json::from_value(list).map_err(D::Error::custom),
    }
}
