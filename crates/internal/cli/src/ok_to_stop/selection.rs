//! The nodes that the operator wants to stop.

use std::{collections::BTreeSet, net::IpAddr};

use quorate_record::NodeId;

use super::{processes, survey::Survey};
use crate::{Usage, status::listed};

/// Nodes by id, and by the host in their address.
pub(super) struct Selection {
    ids: BTreeSet<String>,
    hosts: BTreeSet<String>,
}

impl Selection {
    pub(super) fn new(ids: &[NodeId], hosts: &[String]) -> Self {
        let hosts = hosts.iter().map(|host| canonical(host)).collect();
        Self { ids: ids.iter().map(NodeId::to_string).collect(), hosts }
    }

    pub(super) fn includes(&self, id: &str, addr: &str) -> bool {
        self.ids.contains(id) || self.hosts.contains(&host_of(addr))
    }

    /// The ids of the selected nodes and of the others in their processes, in order.
    ///
    /// # Errors
    /// If a host has no nodes, so that a misspelled one does not pass the check.
    pub(super) fn ids(&self, survey: &Survey) -> Result<Vec<String>, Usage> {
        let layout = &survey.layout;
        let members = layout.nodes.iter().chain(layout.after.iter().flatten());
        let mut addrs: Vec<(&String, String)> = members
            .filter_map(|it| Some((&it.id, layout.addresses.get(&it.id)?.addr.clone())))
            .collect();
        addrs.extend(layout.addresses.iter().map(|(id, it)| (id, it.addr.clone())));
        addrs.extend(survey.outsiders.iter().map(|(id, it)| (id, it.addr.clone())));

        let known: BTreeSet<String> = addrs.iter().map(|(_, addr)| host_of(addr)).collect();
        if let Some(host) = self.hosts.difference(&known).next() {
            let known = listed(&known.iter().map(String::as_str).collect::<Vec<_>>(), "and");
            return Err(Usage(format!("no node has the host {host:?}; the cluster has {known}")));
        }
        let selected = addrs.iter().filter(|(id, addr)| self.includes(id, addr)).map(|it| it.0);
        // The address of a node may be unknown.
        let all = survey.members.keys().chain(&layout.joining).map(|id| (id, String::new()));
        let hosts = all.chain(addrs.iter().map(|(id, addr)| (*id, host_of(addr)))).collect();
        let named = self.ids.iter().flat_map(|name| processes::named(name, survey, &hosts));
        let ids: BTreeSet<_> = selected.cloned().chain(named).collect();
        let neighbors =
            ids.iter().flat_map(|id| processes::neighbors(id, survey, &hosts)).collect();
        Ok(ids.union(&neighbors).cloned().collect())
    }
}

fn host_of(addr: &str) -> String {
    canonical(addr.rsplit_once(':').map_or(addr, |(host, _)| host))
}

fn canonical(host: &str) -> String {
    let host = host.trim().trim_matches(['[', ']']).to_ascii_lowercase();
    match host.parse::<IpAddr>() {
        Ok(ip) => ip.to_string(),
        Err(_) if host == "localhost" => "127.0.0.1".to_owned(),
        Err(_) => host,
    }
}
