//! Finds a command's configuration file, and the node addresses in it.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use anyhow::{Context, Result};
use quorate_server::config::{ClusterConfig, ClusterNode, ConfigErrors};

use crate::{args::NodeArgs, cluster};

/// The default configuration files, in search order. `quorate cluster` uses the same paths.
const USUAL_CONFIGS: [&str; 2] = ["nodes.json", "data/nodes.json"];
/// The configuration of the node on this host.
const INSTALLED_CONFIG: &str = "/etc/quorate/nodes.json";
/// The default node addresses when there is no configuration.
const USUAL_NODES: [&str; 3] = ["127.0.0.1:9001", "127.0.0.1:9002", "127.0.0.1:9003"];

/// A loaded configuration, and where it came from.
pub(crate) struct ConfigFile {
    pub(crate) path: PathBuf,
    pub(crate) config: ClusterConfig,
}

impl ConfigFile {
    /// Loads the file given with `--config`, or else the default one. An invalid default file is an error, unless
    /// `--node` names the cluster.
    pub(crate) fn find(args: &NodeArgs) -> Result<Option<Self>> {
        if let Some(path) = &args.config {
            return Ok(Some(Self::load(path, args.node.is_some())?));
        }
        let found = match (usual_config(), Path::new(INSTALLED_CONFIG)) {
            (Some(path), _) => Self::load(&path, args.node.is_some()).map(Some),
            (None, path) if !path.exists() => Ok(None),
            (None, path) if args.node.is_none() => Self::load(path, false).map(Some),
            // Its credentials must not go to another cluster.
            (None, path) => Ok(Self::load(path, true).ok().filter(|file| file.has_any(args))),
        };
        if args.node.is_none() {
            // The default addresses may belong to another cluster than the file.
            return Ok(found?);
        }
        Ok(found.unwrap_or_else(|error| {
            tracing::warn!(
                "ignoring the configuration, including its addresses, secret and certificates: {error}"
            );
            None
        }))
    }

    /// Loads a file. If the command `has_addresses` from its options, the file need not list any nodes, like that of
    /// a node that joined later.
    pub(crate) fn load(path: &Path, has_addresses: bool) -> Result<Self, ConfigErrors> {
        // A pipe can be read only once, and a command may connect several times.
        static PIPED: Mutex<BTreeMap<PathBuf, ClusterConfig>> = Mutex::new(BTreeMap::new());
        let mut piped = PIPED.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(config) = piped.get(path) {
            return Ok(Self { path: path.to_owned(), config: config.clone() });
        }
        let of_joined = |error| {
            if has_addresses {
                ClusterConfig::load_for_client_with_addresses(path).or(Err(error))
            } else {
                Err(error)
            }
        };
        let config = ClusterConfig::load_for_client(path).or_else(of_joined)?;
        if path.metadata().is_ok_and(|it| !it.is_file()) {
            piped.insert(path.to_owned(), config.clone());
        }
        Ok(Self { path: path.to_owned(), config })
    }

    /// Whether `--node` is absent, or names a node of this file.
    pub(super) fn has_any(&self, args: &NodeArgs) -> bool {
        let mut listed = self
            .config
            .nodes
            .iter()
            .flat_map(|node| [&node.addr, node.operated_at(), node.served_at()]);
        super::named(args).is_none_or(|named| listed.any(|addr| named.contains(&addr.to_string())))
    }

    /// Returns the configured nodes, or the current members if this is the file of a resized `quorate cluster`.
    fn nodes(&self) -> Vec<ClusterNode> {
        let directory = self.path.parent().unwrap_or(Path::new(""));
        let data_dirs = [directory.to_owned(), directory.join("data")];
        let resized = data_dirs.iter().find_map(|dir| cluster::resized(dir, &self.config));
        resized.unwrap_or_else(|| self.config.nodes.clone())
    }

    /// Returns the `admin_addr` of the node whose client or peer address is `addr`.
    pub(super) fn admin_addr_of(&self, addr: &str) -> Option<String> {
        let mut matching = self.config.nodes.iter().filter(|node| {
            [&node.addr, node.dialled(), node.served_at()].iter().any(|it| it.to_string() == addr)
        });
        let node = matching.next().filter(|_| matching.next().is_none())?;
        let admin_addr = node.admin_addr.as_ref()?;
        // The loopback address of a remote node would reach a different node on this machine.
        let is_shared = self
            .config
            .nodes
            .iter()
            .any(|other| other.id != node.id && other.operated_at() == admin_addr);
        let is_elsewhere =
            is_loopback(&admin_addr.to_string()) && !is_loopback(&node.addr.to_string());
        (!is_shared && !is_elsewhere).then(|| admin_addr.to_string())
    }
}

/// Returns the nodes' client addresses, or the default ones if there is no configuration.
pub(crate) fn client_addrs(file: Option<&ConfigFile>) -> Vec<String> {
    addrs(file, |node| node.addr.to_string())
}

/// Returns the nodes' operator addresses, or the default ones if there is no configuration.
pub(super) fn admin_addrs(file: Option<&ConfigFile>) -> Vec<String> {
    addrs(file, |node| node.operated_at().to_string())
}

fn addrs(file: Option<&ConfigFile>, select: fn(&ClusterNode) -> String) -> Vec<String> {
    match file {
        Some(file) => file.nodes().iter().map(select).collect(),
        None => USUAL_NODES.map(str::to_owned).into(),
    }
}

/// Whether `addr` (`host:port`) refers to the machine on which it is used.
pub(crate) fn is_loopback(addr: &str) -> bool {
    addr.starts_with("localhost:")
        || addr.parse::<std::net::SocketAddr>().is_ok_and(|addr| addr.ip().is_loopback())
}

/// Returns the first default configuration file that exists.
pub fn usual_config() -> Option<PathBuf> {
    USUAL_CONFIGS.into_iter().map(PathBuf::from).find(|path| path.exists())
}

/// Loads the configuration for a command that cannot run without one.
pub(crate) fn known_config(args: &NodeArgs) -> Result<ClusterConfig> {
    let file = ConfigFile::find(args)?;
    Ok(file.context("cannot find the cluster's nodes.json; specify it with --config")?.config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_maps_to_an_admin_addr_only_if_that_reaches_the_same_node() {
        let text = r#"{ "cluster_secret": "0123456789abcdef0123456789abcdef", "nodes": [
            { "id": "n1", "addr": "db1:1", "peer_addr": ":2", "admin_addr": ":3" },
            { "id": "n2", "addr": "db2:1", "admin_addr": "127.0.0.1:3" },
            { "id": "n3", "addr": "db3:1" }
        ] }"#;
        let file = ConfigFile { path: PathBuf::new(), config: ClusterConfig::parse(text).unwrap() };
        for addr in ["db1:1", "db1:2"] {
            assert_eq!(file.admin_addr_of(addr).unwrap(), "db1:3");
        }
        for addr in ["db1:3", "db2:1", "db3:1", "db4:1"] {
            assert_eq!(file.admin_addr_of(addr), None, "{addr}");
        }
    }
}
