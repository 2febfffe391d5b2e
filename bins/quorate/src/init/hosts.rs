//! The hosts of a cluster, and the configuration files that name them.

use std::{net::IpAddr, path::Path};

use anyhow::{Context, Result, ensure};
use quorate_record::NodeId;
use quorate_server::{Tls, config::ClusterConfig};
use serde::{Deserialize, Serialize};

use crate::{Usage, args::init::InitArgs};

/// The other entries of the directory that has one for each node.
const RESERVED_IDS: [&str; 5] = ["ca", "client", "proxy", "secret", "tls"];

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Hosts {
    pub(super) nodes: Vec<Node>,
    pub(super) proxy: Option<String>,
    pub(super) port: u16,
    pub(super) redis_port: u16,
    /// The number of nodes that have ever been listed, so that the id of a removed one is not used again.
    issued: usize,
    /// Random, so that `install` never replaces the files of another cluster.
    pub(super) origin: String,
}

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Node {
    pub(super) id: String,
    pub(super) host: String,
    /// Whether it was added to a running cluster.
    #[serde(default)]
    joins: bool,
}

impl Node {
    /// The path of its certificate (`crt`) or key (`key`), relative to the directory of the cluster.
    pub(super) fn tls_file(&self, extension: &str) -> String {
        format!("{0}/tls/{0}.{extension}", self.id)
    }
}

impl Hosts {
    pub(super) fn new(args: &InitArgs) -> Result<Self> {
        let mut hosts = Self {
            nodes: Vec::new(),
            proxy: None,
            port: args.port,
            redis_port: args.redis_port,
            issued: 0,
            origin: super::random_token()?.trim().to_owned(),
        };
        for host in &args.hosts {
            hosts.add(host, false)?;
        }
        hosts.set_proxy(args.proxy.as_deref())?;
        Ok(hosts)
    }

    /// Reads `hosts.json`, which has the syntax of `nodes.json`. Its ids and hosts are checked like those of the command line.
    pub(super) fn read(path: &Path) -> Result<Self> {
        let mut fields = ClusterConfig::fields_of(path)?;
        let check = || {
            // Some tools write whole numbers like 9001.0.
            for name in ["port", "redis_port", "issued"] {
                let number = fields.get(name).and_then(|it| it.as_f64()?.to_string().parse().ok());
                let number: u16 =
                    number.with_context(|| format!("{name} must be a whole number up to 65535"))?;
                fields.insert(name.to_owned(), number.into());
            }
            let listed: Self = serde_json::from_value(fields.into())?;
            ensure!(!listed.nodes.is_empty(), "it has no nodes");
            let mut hosts = Self { nodes: Vec::new(), proxy: None, ..listed };
            listed.nodes.iter().try_for_each(|it| hosts.push(&it.id, &it.host, it.joins))?;
            hosts.set_proxy(listed.proxy.as_deref())?;
            Ok(hosts)
        };
        check().with_context(|| format!("{} is invalid", path.display()))
    }

    /// Adds the node `HOST` or `ID=HOST`, and returns its id.
    pub(super) fn add(&mut self, text: &str, joins: bool) -> Result<String> {
        self.issued += 1;
        let default_id = format!("n{}", self.issued);
        let (id, host) = text.split_once('=').unwrap_or((&default_id, text));
        self.push(id, host, joins)?;
        Ok(id.to_owned())
    }

    fn push(&mut self, id: &str, host: &str, joins: bool) -> Result<()> {
        let is_valid = NodeId::new(id).is_ok_and(Tls::can_name) && !RESERVED_IDS.contains(&id);
        ensure!(is_valid, Usage(format!("{id:?} cannot be the id of a node; use one like n1")));
        ensure!(
            self.nodes.iter().all(|it| !it.id.eq_ignore_ascii_case(id)),
            Usage(format!("there is a node {id} already; write ID=HOST"))
        );
        let host = self.unused_host(host)?;
        ensure!(
            self.proxy.as_ref() != Some(&host),
            Usage(format!("{host} is the host of the proxy"))
        );
        self.nodes.push(Node { id: id.to_owned(), host, joins });
        Ok(())
    }

    pub(super) fn set_proxy(&mut self, host: Option<&str>) -> Result<()> {
        if let Some(host) = host {
            self.proxy = Some(self.unused_host(host)?);
        }
        Ok(())
    }

    /// The text of `nodes.json`.
    pub(super) fn config(&self) -> String {
        let node = |it: &Node| {
            format!(r#"    {{"id": "{}", "addr": "{}"}}"#, it.id, addr(&it.host, self.port))
        };
        let (copies, redis) =
            (self.nodes.len().min(3), format!("  \"redis_addr\": \":{}\",\n", self.redis_port));
        // The name of a proxy does not show from which address it connects.
        let proxy_ip = self.proxy.as_ref().filter(|host| host.parse::<IpAddr>().is_ok());
        let trusted = proxy_ip.map(|ip| format!("  \"trusted_proxies\": [\"{ip}\"],\n"));
        include_str!("files/nodes.json.in")
            .replace("{trusted_proxies}\n", &trusted.unwrap_or_default())
            .replace("{nodes}", &self.nodes.iter().map(node).collect::<Vec<_>>().join(",\n"))
            .replace(
                "{allowed_hosts}",
                &serde_json::json!(self.proxy.iter().map(|it| bracketed(it)).collect::<Vec<_>>())
                    .to_string(),
            )
            .replace("{copies}", &copies.to_string())
            .replace("{majority}", &(copies / 2 + 1).to_string())
            .replace("{redis}\n", if cfg!(feature = "redis") { &redis } else { "" })
    }

    /// The text of a node's `ID.env`.
    pub(super) fn node_options(&self, node: &Node) -> String {
        let mut text = format!(
            "# The options of this node.\nQUORATE_PROBE_NODE={}\n",
            addr(&node.host, self.port)
        );
        if let Some(member) = self.nodes.iter().find(|it| node.joins && it.id != node.id) {
            text += &format!(
                "QUORATE_JOIN={}\nQUORATE_JOIN_AS={}\n",
                addr(&member.host, self.port),
                addr(&node.host, self.port)
            );
        }
        text
    }

    /// The shell variables with which clients find the cluster.
    pub(super) fn client_profile(&self, token: &str) -> String {
        let hosts = match &self.proxy {
            Some(proxy) => vec![proxy],
            None => self.nodes.iter().map(|node| &node.host).collect(),
        };
        let urls: Vec<_> =
            hosts.iter().map(|host| format!("https://{}", addr(host, self.port))).collect();
        include_str!("files/profile.in")
            .replace("{nodes}", &urls.join(","))
            .replace("{redis}", &addr(hosts[0], self.redis_port))
            .replace("{token}", &token.replace('\'', r"'\''"))
    }

    fn unused_host(&self, text: &str) -> Result<String> {
        let is_label = |it: &str| {
            !it.is_empty()
                && !it.starts_with('-')
                && it.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it))
        };
        let is_name = text.split('.').all(is_label) && text.contains(char::is_alphabetic);
        let ip =
            text.trim_matches(['[', ']']).parse::<IpAddr>().ok().filter(|ip| !ip.is_unspecified());
        ensure!(
            ip.is_some() || is_name,
            Usage(format!(
                "{text:?} is not the IP address or DNS name of a host; set a port with --port"
            ))
        );
        let host = ip.map_or(text.to_ascii_lowercase(), |ip| ip.to_string());
        ensure!(
            self.nodes.iter().all(|it| it.host != host),
            Usage(format!("{host} has a node already, which uses the same ports"))
        );
        Ok(host)
    }
}

/// Puts an IPv6 address in brackets.
pub(super) fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

pub(super) fn addr(host: &str, port: u16) -> String {
    format!("{}:{port}", bracketed(host))
}
