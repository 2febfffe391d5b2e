//! Chooses the zones that keep the replicas of a key on different hosts.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use quorate_server::config::ClusterConfig;

use super::{
    hosts::{Host, Hosts, Node, parse_host},
    warn,
};
use crate::Usage;

/// With fewer hosts or zones, one of them has the majority of a key's three replicas.
pub(super) const TOLERANT_FROM: usize = 3;

/// The zones by host.
pub(super) struct Zones(BTreeMap<String, String>);

impl Zones {
    /// Parses `--zone`: `HOST=ZONE` for any hosts, or one `ZONE` for each of the hosts that the command has `named`.
    pub(super) fn parse(words: &[String], named: &[String], hosts: &Hosts) -> Result<Self> {
        let pairs: Vec<(&str, &str)> = if words.iter().all(|it| it.contains('=')) {
            words.iter().filter_map(|it| it.split_once('=')).collect()
        } else {
            ensure!(
                words.len() == named.len() && !words.iter().any(|it| it.contains('=')),
                Usage("--zone needs one zone for each host, or HOST=ZONE pairs".into())
            );
            named.iter().zip(words).map(|(host, zone)| (&**host, &**zone)).collect()
        };
        let mut zones = BTreeMap::new();
        for (name, zone) in pairs {
            let (name, zone, parsed) = (name.trim(), zone.trim(), parse_host(name.trim()).ok());
            let is_named = |it: &&Node| Some(&it.host) == parsed.as_ref() || it.directory() == name;
            let node = hosts.nodes.iter().find(is_named);
            let node = node.ok_or_else(|| Usage(format!("--zone: {name:?} is not a host")))?;
            ensure!(
                (1..=quorate_ring::MAX_ZONE_BYTES).contains(&zone.len())
                    && !zone.contains(char::is_control),
                Usage(format!("--zone: {zone:?} cannot be the name of a zone"))
            );
            let earlier = zones.insert(node.host.clone(), zone.to_owned());
            ensure!(earlier.is_none(), Usage(format!("--zone: {name} is listed twice")));
        }
        Ok(Self(zones))
    }

    /// Completes the zones of a new cluster.
    pub(super) fn for_new_cluster(mut self, hosts: &Hosts) -> Result<Self> {
        let are_given = !self.0.is_empty();
        for Host { name, .. } in hosts.by_host() {
            ensure!(
                !are_given || self.0.contains_key(name),
                Usage(format!("--zone: {name} has no zone; give one to all hosts, or to none"))
            );
            if !are_given && hosts.nodes_per_host() > 1 {
                self.0.insert(name.to_owned(), name.to_owned());
            }
        }
        Ok(self)
    }

    /// Completes the zones of a cluster that grows. A host keeps the zone that its nodes have in `config`.
    pub(super) fn for_grown_cluster(mut self, hosts: &Hosts, config: &ClusterConfig) -> Self {
        let has_zones = config.nodes.iter().any(|it| it.zone.is_some());
        if self.0.is_empty() && !has_zones && hosts.nodes_per_host() == 1 {
            return self;
        }
        let mut without_zone = Vec::new();
        for Host { name, nodes, .. } in hosts.by_host() {
            let listed = nodes.iter().find_map(|node| node.entry_in(config)?.zone.as_deref());
            if listed.is_none() && !self.0.contains_key(name) {
                without_zone.push(name);
            }
            self.0.entry(name.to_owned()).or_insert_with(|| listed.unwrap_or(name).to_owned());
        }
        if self.0.iter().any(|(host, zone)| host != zone) {
            for name in without_zone {
                warn(&format!(
                    "{name} becomes a zone of its own; if it belongs to another one, correct --zone in the layout change"
                ));
            }
        }
        self
    }

    /// Gives `host` the zone of the nodes that it replaces, unless it has one. A zone that was only their host is renamed.
    pub(super) fn inherit(&mut self, replaced: &[Node], host: &str, config: &ClusterConfig) {
        let Some(zone) = replaced.iter().find_map(|it| it.member_in(config)?.zone.as_deref())
        else {
            return;
        };
        let members = config.nodes.iter().filter(|it| it.zone.as_deref() == Some(zone)).count();
        let was_host = zone == replaced[0].host && members <= replaced.len();
        self.0
            .entry(host.to_owned())
            .or_insert_with(|| if was_host { host } else { zone }.to_owned());
    }

    pub(super) fn of(&self, node: &Node) -> Option<&str> {
        self.0.get(&node.host).map(String::as_str)
    }

    /// Whether a fallback could be on the same host as the other copy of a write. Groups across enough zones prevent
    /// that (`docs/design/hosts.md`).
    pub(super) fn forbid_sloppy(&self, hosts: &Hosts, has_groups: bool) -> bool {
        hosts.nodes_per_host() > 1 && (!has_groups || self.count() < TOLERANT_FROM)
    }

    /// The number of different zones.
    pub(super) fn count(&self) -> usize {
        self.0.values().collect::<BTreeSet<_>>().len()
    }
}
