//! The hosts of a cluster, and the configuration files that name them.

use std::{net::IpAddr, path::Path};

use anyhow::{Context, Result, ensure};
use quorate_layout::initial_groups;
use quorate_record::NodeId;
use quorate_ring::RingNode;
use quorate_server::{
    Tls,
    config::{ClusterConfig, ClusterNode},
};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::{proxies::Proxies, zones::Zones};
use crate::{Usage, args::init::InitArgs};

/// The `suspend_after_s` of a new cluster whose default requests make no writes that a suspension can lose.
pub(super) const SUSPEND_AFTER_S: u64 = 3_600;

/// The other entries of the directory that has one for each host.
const RESERVED_IDS: [&str; 5] = ["ca", "client", "proxy", "secret", "tls"];

#[derive(PartialEq, Serialize, Deserialize)]
pub(super) struct Hosts {
    pub(super) nodes: Vec<Node>,
    /// The ids of the hosts whose nodes share a process. The other hosts have a service for each node.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    one_process: Vec<String>,
    #[serde(flatten)]
    pub(super) proxies: Proxies,
    /// The host with the follower and the timers, unless that is the first one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    backup_host: Option<String>,
    /// The ports of the first node on each host.
    pub(super) port: u16,
    pub(super) redis_port: u16,
    /// The number of hosts that have ever been listed, so that the id of a removed one is not used again.
    issued: usize,
    /// Random, so that `install` never replaces the files of another cluster.
    pub(super) origin: String,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Node {
    pub(super) id: String,
    pub(super) host: String,
    /// Whether it was added to a running cluster.
    #[serde(default)]
    pub(super) joins: bool,
    /// The directory of its host, unless that is named like the node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    directory: Option<String>,
    /// The distance of its ports from those of the first node on its host.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    port_offset: Option<u16>,
    /// The member whose place it takes when it joins.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    replaces: Option<String>,
}

/// A machine, and the nodes that run on it.
pub(super) struct Host<'a> {
    /// Its IP address or DNS name.
    pub(super) name: &'a str,
    pub(super) directory: &'a str,
    pub(super) nodes: Vec<&'a Node>,
    pub(super) is_one_process: bool,
}

impl<'a> Host<'a> {
    /// The instance name and the first node of each of its services.
    pub(super) fn services(&self) -> Vec<(&'a str, &'a Node)> {
        if self.is_one_process {
            vec![(self.directory, self.nodes[0])]
        } else {
            self.nodes.iter().map(|&node| (node.id.as_str(), node)).collect()
        }
    }
}

impl Node {
    /// One of several nodes on a host. Their ids count from 1.
    fn numbered(directory: &str, host: &str, port_offset: u16, joins: bool) -> Self {
        Self {
            id: format!("{directory}-{}", u32::from(port_offset) + 1),
            host: host.to_owned(),
            joins,
            directory: Some(directory.to_owned()),
            port_offset: Some(port_offset),
            replaces: None,
        }
    }

    pub(super) fn directory(&self) -> &str {
        self.directory.as_deref().unwrap_or(&self.id)
    }

    /// Its port, if the first node on its host has the port `first`.
    pub(super) fn port(&self, first: u16) -> u16 {
        first.saturating_add(self.port_offset.unwrap_or(0))
    }

    pub(super) fn addr(&self, first_port: u16) -> String {
        addr(&self.host, self.port(first_port))
    }

    /// The path of its certificate (`crt`) or key (`key`), relative to the directory of the cluster.
    pub(super) fn tls_file(&self, extension: &str) -> String {
        format!("{}/tls/{}.{extension}", self.directory(), self.id)
    }

    /// The path of its `ID.env`, relative to the directory of the cluster.
    pub(super) fn options_file(&self) -> String {
        format!("{}/{}.env", self.directory(), self.id)
    }

    /// The member that has its place: itself, or the one that it was to replace if it has not joined.
    pub(super) fn member_in<'a>(&self, config: &'a ClusterConfig) -> Option<&'a ClusterNode> {
        let is_replaced = |it: &&ClusterNode| Some(it.id.as_str()) == self.replaces.as_deref();
        self.entry_in(config).or_else(|| config.nodes.iter().find(is_replaced))
    }

    /// `None` if the node has been added, and `nodes.json` has not been updated yet.
    pub(super) fn entry_in<'a>(&self, config: &'a ClusterConfig) -> Option<&'a ClusterNode> {
        config.nodes.iter().find(|it| it.id.as_str() == self.id)
    }
}

impl Hosts {
    pub(super) fn new(args: &InitArgs, nodes_per_host: usize) -> Result<Self> {
        let mut hosts = Self {
            nodes: Vec::new(),
            one_process: Vec::new(),
            proxies: Proxies::default(),
            backup_host: None,
            port: args.port,
            redis_port: args.redis_port,
            issued: 0,
            origin: super::random_token()?.trim().to_owned(),
        };
        for host in &args.hosts {
            hosts.add_host(host, nodes_per_host, false)?;
        }
        hosts.set_proxies(Proxies::default().with_options(args))?;
        Ok(hosts)
    }

    /// Reads `hosts.json`, which has the syntax of `nodes.json`. Its ids and hosts are checked like those of the command line.
    pub(super) fn read(path: &Path) -> Result<Self> {
        let mut fields = ClusterConfig::fields_of(path)?;
        let check = || {
            for name in ["port", "redis_port", "issued"] {
                make_whole(&mut fields, name)?;
            }
            for name in ["proxy_port", "proxy_redis_port"] {
                if fields.contains_key(name) {
                    make_whole(&mut fields, name)?;
                }
            }
            let nodes = fields.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten();
            let mut nodes =
                nodes.filter_map(Value::as_object_mut).filter(|it| it.contains_key("port_offset"));
            nodes.try_for_each(|node| make_whole(node, "port_offset"))?;
            let listed: Self = serde_json::from_value(fields.into())?;
            ensure!(!listed.nodes.is_empty(), "it has no nodes");
            let mut hosts = Self { nodes: Vec::new(), proxies: Proxies::default(), ..listed };
            listed.nodes.into_iter().try_for_each(|node| hosts.push(node))?;
            hosts.set_proxies(listed.proxies)?;
            for id in &hosts.one_process {
                ensure!(
                    hosts.nodes.iter().any(|it| it.directory() == id),
                    "one_process lists {id:?}, which is not the id of a host, like {:?}",
                    hosts.nodes[0].directory()
                );
            }
            Ok(hosts)
        };
        check().with_context(|| format!("{} is invalid", path.display()))
    }

    /// The hosts, in the order of their first nodes.
    pub(super) fn by_host(&self) -> Vec<Host<'_>> {
        let mut hosts: Vec<Host<'_>> = Vec::new();
        for node in &self.nodes {
            match hosts.iter_mut().find(|it| it.name == node.host) {
                Some(host) => host.nodes.push(node),
                None => hosts.push(Host {
                    name: &node.host,
                    directory: node.directory(),
                    nodes: vec![node],
                    is_one_process: self.is_in_shared_process(node),
                }),
            }
        }
        hosts
    }

    pub(super) fn is_in_shared_process(&self, node: &Node) -> bool {
        self.one_process.iter().any(|it| it == node.directory())
    }

    /// Fails if a new node has no member outside its own process to join through.
    pub(super) fn check_joins(&self, config: &ClusterConfig) -> Result<()> {
        let is_member = |node: &Node| node.entry_in(config).is_some();
        for node in self.nodes.iter().filter(|it| it.joins && !is_member(it)) {
            ensure!(
                !self.is_in_shared_process(node)
                    || self.nodes.iter().any(|it| it.host != node.host && is_member(it)),
                Usage(format!(
                    "{} must join through another process; add another host first, or take {} out of one_process in hosts.json until it has joined",
                    node.id,
                    node.directory()
                ))
            );
        }
        Ok(())
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.by_host().iter().map(|host| host.name.to_owned()).collect()
    }

    /// The greatest number of nodes on one host.
    pub(super) fn nodes_per_host(&self) -> usize {
        self.by_host().iter().map(|host| host.nodes.len()).max().unwrap_or(1)
    }

    /// Adds joining nodes to `HOST` or `ID=HOST` until it has `count`, and returns the host. `root` is the cluster's directory.
    pub(super) fn grow(&mut self, text: &str, count: usize, root: &Path) -> Result<String> {
        let (id, host) = text.split_once('=').map_or((None, text), |(id, host)| (Some(id), host));
        let host = parse_host(host)?;
        let present: Vec<Node> = self.nodes.iter().filter(|it| it.host == host).cloned().collect();
        let Some(last) = present.iter().max_by_key(|it| it.port_offset) else {
            let path = root.join(self.add_host(text, count, true)?);
            ensure!(!path.exists(), "{} exists, and is not overwritten", path.display());
            return Ok(host);
        };
        let directory = last.directory();
        ensure!(
            present.len() < count,
            Usage(format!(
                "{host} has a node already; for more, pass a --nodes-per-host above {}",
                present.len()
            ))
        );
        ensure!(
            id.is_none_or(|id| id == directory),
            Usage(format!("{host} has the id {directory} already"))
        );
        let further =
            (last.port(0)..u16::MAX).map(|it| Node::numbered(directory, &host, it + 1, true));
        // A removed node has left its files behind, and its id must not be used again.
        let unused = further.filter(|node| {
            ![node.options_file(), node.tls_file("crt")].iter().any(|it| root.join(it).exists())
        });
        unused.take(count - present.len()).try_for_each(|node| self.push(node))?;
        Ok(host)
    }

    pub(super) fn backup_host(&self) -> &str {
        let listed = self.nodes.iter().find(|it| Some(&it.host) == self.backup_host.as_ref());
        &listed.unwrap_or(&self.nodes[0]).host
    }

    /// Removes the nodes on `old`, and adds as many to `HOST` or `ID=HOST`. Returns the old and the new nodes.
    pub(super) fn replace_nodes(
        &mut self,
        old: &str,
        text: &str,
        root: &Path,
        config: &ClusterConfig,
    ) -> Result<[Vec<Node>; 2]> {
        let host = self.unused_host(text.split_once('=').map_or(text, |it| it.1))?;
        let count = self.nodes.iter().filter(|it| it.host == old).count();
        // The old nodes are still listed, so their ids cannot be used again.
        self.grow(text, count, root)?;
        if self.backup_host() == old {
            self.backup_host = Some(host);
        }
        let removed: Vec<_> = self.nodes.extract_if(.., |it| it.host == old).collect();
        self.one_process.retain(|id| removed.iter().all(|it| it.directory() != id));
        let first = self.nodes.len() - count;
        for (new, old) in self.nodes[first..].iter_mut().zip(&removed) {
            new.replaces = old.member_in(config).map(|it| it.id.to_string());
        }
        Ok([removed, self.nodes[first..].to_vec()])
    }

    /// These hosts, which will not use the ids that `later` has issued.
    pub(super) fn with_ids_of(self, later: &Self) -> Self {
        Self { issued: later.issued, ..self }
    }

    /// Adds `HOST` or `ID=HOST` with `count` nodes, and returns its id.
    fn add_host(&mut self, text: &str, count: usize, joins: bool) -> Result<String> {
        self.issued += 1;
        let default_id = format!("n{}", self.issued);
        let (id, host) = text.split_once('=').unwrap_or((&default_id, text));
        let host = self.unused_host(host)?;
        if count == 1 {
            self.push(Node {
                id: id.to_owned(),
                host,
                joins,
                directory: None,
                port_offset: None,
                replaces: None,
            })?;
        } else {
            (0..).take(count).try_for_each(|it| self.push(Node::numbered(id, &host, it, joins)))?;
            self.one_process.push(id.to_owned());
        }
        Ok(id.to_owned())
    }

    fn push(&mut self, node: Node) -> Result<()> {
        let node = Node { host: parse_host(&node.host)?, ..node };
        let host = &node.host;
        let directory = node.directory();
        let offset = node.port(0);
        for id in [directory, &node.id] {
            let is_valid = NodeId::new(id).is_ok_and(Tls::can_name) && !RESERVED_IDS.contains(&id);
            ensure!(is_valid, Usage(format!("{id:?} cannot be the id of a node; use one like n1")));
        }
        for other in &self.nodes {
            let id = &other.id;
            let is_beside = other.host == *host;
            ensure!(
                !id.eq_ignore_ascii_case(&node.id)
                    && (is_beside || !other.directory().eq_ignore_ascii_case(directory)),
                Usage(format!("there is a node {id} on {} already; write ID=HOST", other.host))
            );
            ensure!(
                !is_beside || (other.directory() == directory && other.port(0) != offset),
                Usage(format!(
                    "{host} has a node already: {} needs the directory of {id}, and another port_offset",
                    node.id
                ))
            );
        }
        let port = self.port;
        let redis_port = self.redis_port;
        ensure!(
            offset == 0
                || (offset < port.abs_diff(redis_port)
                    && port.max(redis_port).checked_add(offset).is_some()),
            Usage(format!(
                "{host} needs {} ports from --port {port} and from --redis-port {redis_port} on, which overlap or exceed 65535",
                u32::from(offset) + 1
            ))
        );
        self.nodes.push(node);
        self.check_proxy_ports()
    }

    /// The text of `nodes.json`.
    pub(super) fn config(&self, zones: &Zones, consistency: Option<&str>) -> String {
        let id = |it: &Node| NodeId::new(&it.id).expect("`push` has checked the id");
        let place =
            |it| RingNode { zone: zones.of(it).map(str::to_owned), ..RingNode::new(id(it)) };
        let copies = self.nodes.len().min(3);
        let groups = initial_groups(&self.nodes.iter().map(place).collect::<Vec<_>>(), copies);
        let node = |it: &Node| {
            let mut fields = format!(r#""id": "{}", "addr": "{}""#, it.id, it.addr(self.port));
            if cfg!(feature = "redis") && it.port(0) > 0 {
                fields += &format!(r#", "redis_addr": ":{}""#, it.port(self.redis_port));
            }
            if let Some(zone) = zones.of(it) {
                fields += &format!(r#", "zone": {}"#, Value::from(zone));
            }
            if let Some(group) = groups.get(&id(it)) {
                fields += &format!(r#", "group": "{group}""#);
            }
            format!("    {{{fields}}}")
        };
        let redis = format!("  \"redis_addr\": \":{}\",\n", self.redis_port);
        // The name of a proxy does not show from which address it connects.
        let ips: Vec<_> =
            self.proxies.hosts.iter().filter(|it| it.parse::<IpAddr>().is_ok()).collect();
        let trusted = (!ips.is_empty())
            .then(|| format!("  \"trusted_proxies\": {},\n", serde_json::json!(ips)));
        let sloppy = if zones.forbid_sloppy(self, !groups.is_empty()) {
            "  \"sloppy\": false,\n"
        } else {
            ""
        };
        let suspension = match consistency {
            Some("atomic") => format!("  \"suspend_after_s\": {SUSPEND_AFTER_S},\n"),
            _ => String::new(),
        };
        let consistency = consistency.map(|level| format!("  \"consistency\": \"{level}\",\n"));
        include_str!("files/nodes.json.in")
            .replace("{consistency}\n", &consistency.unwrap_or_default())
            .replace("{suspension}\n", &suspension)
            .replace("{sloppy}\n", sloppy)
            .replace("{trusted_proxies}\n", &trusted.unwrap_or_default())
            .replace(
                "{allowed_hosts}",
                &serde_json::json!(
                    self.proxies.names().map(|it| bracketed(it)).collect::<Vec<_>>()
                )
                .to_string(),
            )
            .replace("{copies}", &copies.to_string())
            .replace("{majority}", &(copies / 2 + 1).to_string())
            .replace("{redis}\n", if cfg!(feature = "redis") { &redis } else { "" })
            // Last, because the name of a zone may look like a placeholder.
            .replace("{nodes}", &self.nodes.iter().map(node).collect::<Vec<_>>().join(",\n"))
    }

    /// The shell variables with which clients find the cluster.
    pub(super) fn client_profile(&self, token: &str) -> String {
        let [http, redis] = self.proxy_ports().map(|port| match &self.proxies.hosts[..] {
            [] => self.nodes.iter().map(|node| node.addr(port)).collect::<Vec<_>>(),
            proxies => proxies.iter().map(|host| addr(host, port)).collect(),
        });
        let urls: Vec<_> = http.iter().map(|it| format!("https://{it}")).collect();
        let shared = self.proxies.shared_name.as_ref().map(|it| addr(it, self.proxy_ports()[1]));
        include_str!("files/profile.in")
            .replace("{nodes}", &urls.join(","))
            .replace("{redis}", shared.as_ref().unwrap_or(&redis[0]))
            .replace("{all_redis}", &redis.join(" "))
            .replace("{token}", &token.replace('\'', r"'\''"))
    }

    fn unused_host(&self, text: &str) -> Result<String> {
        let host = parse_host(text)?;
        ensure!(
            self.nodes.iter().all(|it| it.host != host),
            Usage(format!("{host} has a node already, which uses the same ports"))
        );
        Ok(host)
    }
}

/// Checks an IP address or DNS name, and returns its canonical form.
pub(super) fn parse_host(text: &str) -> Result<String> {
    let is_label = |it: &str| {
        !it.is_empty()
            && !it.starts_with('-')
            && it.chars().all(|it| it.is_ascii_alphanumeric() || "-_".contains(it))
    };
    let is_name = text.split('.').all(is_label) && text.contains(char::is_alphabetic);
    let ip = text.trim_matches(['[', ']']).parse::<IpAddr>().ok().filter(|ip| !ip.is_unspecified());
    ensure!(
        ip.is_some() || is_name,
        Usage(format!(
            "{text:?} is not the IP address or DNS name of a host; set a port with --port"
        ))
    );
    Ok(ip.map_or(text.to_ascii_lowercase(), |ip| ip.to_string()))
}

/// Some tools write whole numbers like 9001.0.
fn make_whole(fields: &mut Map<String, Value>, name: &str) -> Result<()> {
    let number = fields.get(name).and_then(|it| it.as_f64()?.to_string().parse().ok());
    let number: u16 =
        number.with_context(|| format!("{name} must be a whole number up to 65535"))?;
    fields.insert(name.to_owned(), number.into());
    Ok(())
}

/// Puts an IPv6 address in brackets.
pub(super) fn bracketed(host: &str) -> String {
    if host.contains(':') { format!("[{host}]") } else { host.to_owned() }
}

pub(super) fn addr(host: &str, port: u16) -> String {
    format!("{}:{port}", bracketed(host))
}
