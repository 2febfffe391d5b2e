//! Tracks the nodes that have joined or left a local cluster, so that a restart starts the current members.

use std::{
    fs,
    io::ErrorKind,
    net::TcpListener,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, bail};
use quorate_record::NodeId;
use quorate_server::config::{ClusterConfig, ClusterNode};
use serde_json::{Value, json};

/// A current member of the local cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) id: NodeId,
    pub(super) addr: String,
    /// Whether the node joined after the cluster was created, and so is not listed in `nodes.json`.
    pub(super) has_joined: bool,
}

impl Member {
    /// Returns the address at which the node serves operator requests.
    pub(super) fn operated_at(&self, config: &ClusterConfig) -> String {
        config
            .node(self.id)
            .map_or_else(|| self.addr.clone(), |node| node.operated_at().to_string())
    }
}

/// The contents of `members.json` in the cluster's data directory: the nodes added and removed since the cluster was
/// created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Members {
    path: PathBuf,
    joined: Vec<(NodeId, String)>,
    left: Vec<NodeId>,
}

impl Members {
    pub(super) fn read(data_dir: &Path) -> Result<Self> {
        let path = data_dir.join("members.json");
        let page: Value = match fs::read(&path) {
            Ok(bytes) => serde_json::from_slice(&bytes)
                .with_context(|| format!("{} is damaged", path.display()))?,
            Err(error) if error.kind() == ErrorKind::NotFound => json!({}),
            Err(error) => {
                return Err(error).with_context(|| format!("cannot read {}", path.display()));
            }
        };
        let list = |name: &str| page[name].as_array().cloned().unwrap_or_default().into_iter();
        let id = |id: &Value| NodeId::new(id.as_str().unwrap_or_default()).ok();
        let joined =
            list("joined").filter_map(|it| Some((id(&it["id"])?, it["addr"].as_str()?.into())));
        let joined = joined.collect();
        let left = list("left").filter_map(|it| id(&it)).collect();
        Ok(Self { path, joined, left })
    }

    /// Replaces `members.json` atomically.
    pub(super) fn write(&self) -> Result<()> {
        let joined =
            self.joined.iter().map(|(id, addr)| json!({ "id": id.as_str(), "addr": addr }));
        let left = self.left.iter().map(NodeId::as_str);
        let page =
            json!({ "joined": joined.collect::<Vec<_>>(), "left": left.collect::<Vec<_>>() });
        let unfinished = self.path.with_extension("tmp");
        let written = fs::write(&unfinished, format!("{page:#}\n"));
        let written = written.and_then(|()| fs::rename(&unfinished, &self.path));
        written.with_context(|| format!("cannot write {}", self.path.display()))
    }

    /// Returns the current members: the configured nodes and the added ones, without the removed ones.
    pub(super) fn of(&self, config: &ClusterConfig) -> Vec<Member> {
        let first = config.nodes.iter().map(|node| Member {
            id: node.id,
            addr: node.addr.to_string(),
            has_joined: false,
        });
        let joined = self.joined.iter().map(|(id, addr)| Member {
            id: *id,
            addr: addr.clone(),
            has_joined: true,
        });
        first.chain(joined).filter(|member| !self.left.contains(&member.id)).collect()
    }

    /// Returns the current member `id`, or an error that explains why there is none.
    pub(super) fn find(&self, id: NodeId, config: &ClusterConfig) -> Result<Member> {
        let members = self.of(config);
        let ids = members.iter().map(|member| member.id.as_str()).collect::<Vec<_>>().join(", ");
        members.into_iter().find(|member| member.id == id).with_context(|| {
            let removed = if self.left.contains(&id) { ", because it was removed" } else { "" };
            format!("the cluster has no node {id}{removed}; its nodes are {ids}")
        })
    }

    /// Adds a node with an unused id on the next free port.
    pub(super) fn add(&mut self, config: &ClusterConfig) -> Result<Member> {
        let is_known = |id: &NodeId| {
            config.node(*id).is_some()
                || self.left.contains(id)
                || self.joined.iter().any(|(joined, _)| joined == id)
        };
        let ids = (1..).filter_map(|number: u32| NodeId::new(&format!("n{number}")).ok());
        let id = ids.into_iter().find(|id| !is_known(id)).context("all node ids are in use")?;
        let first = config.nodes[0].addr.to_string();
        let (host, port) = first.rsplit_once(':').context("the first node has no port")?;
        let taken = self.of(config);
        for port in port.parse::<u16>()?..=u16::MAX {
            let addr = format!("{host}:{port}");
            if taken.iter().all(|member| member.addr != addr) && TcpListener::bind(&addr).is_ok() {
                self.joined.push((id, addr.clone()));
                return Ok(Member { id, addr, has_joined: true });
            }
        }
        bail!("there is no free port above the first node's port")
    }

    /// Records that the node has left permanently.
    pub(super) fn remove(&mut self, id: NodeId) {
        self.joined.retain(|(joined, _)| *joined != id);
        self.left.push(id); // so that its id is never reused
    }
}

/// Returns the current members of the local cluster in `data_dir`, or `None` unless it was created from `config` and
/// nodes have been added to it.
pub(crate) fn resized(data_dir: &Path, config: &ClusterConfig) -> Option<Vec<ClusterNode>> {
    let members = Members::read(data_dir).ok().filter(|members| !members.joined.is_empty())?;
    let first = &config.nodes.first()?.addr;
    let node = |member: Member| {
        if let Some(configured) = config.node(member.id) {
            return Some(configured.clone());
        }
        let mut added = ClusterNode::new(member.id, first.clone());
        added.addr = member.addr.parse().ok()?;
        // Added nodes use the host of the first node, so a file with another host describes another cluster.
        (added.addr.with_port(first.port()) == *first).then_some(added)
    };
    members.of(config).into_iter().map(node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_that_joined_start_again_and_those_that_left_do_not() {
        let folder = tempfile::tempdir().unwrap();
        let text = r#"{ "nodes": [{ "id": "n1", "addr": "127.0.0.1:20101" }, { "id": "n2", "addr": "127.0.0.1:20102" }], "n": 2 }"#;
        let config = ClusterConfig::parse(text).unwrap();
        let mut members = Members::read(folder.path()).unwrap();
        let added = members.add(&config).unwrap();
        assert_eq!(added.id.as_str(), "n3");
        members.remove(NodeId::new("n1").unwrap());
        members.write().unwrap();
        let mut members = Members::read(folder.path()).unwrap();
        let ids = |members: &Members| {
            members.of(&config).iter().map(|member| member.id.to_string()).collect::<Vec<_>>()
        };
        assert_eq!(ids(&members), ["n2", "n3"]);
        members.remove(added.id);
        assert_eq!(members.add(&config).unwrap().id.as_str(), "n4", "ids are not used again");
    }
}
