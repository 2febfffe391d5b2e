use std::{
    fs,
    net::TcpListener,
    path::{Path, PathBuf},
};

use anyhow::{Context, Result, ensure};
use quorate_layout::initial_groups;
use quorate_ring::RingNode;
use quorate_server::{
    config::{ClusterConfig, Overrides},
    fingerprint,
};
use quorate_storage::{Meta, RealFs};
use serde_json::{Value, json};

use super::redis::RedisAddrs;
use crate::{Usage, args::ClusterArgs};

const DEFAULT_NODES: u16 = 3;
const DEFAULT_BASE_PORT: u16 = 9001;

/// The configuration of a local cluster, and the file that holds it.
pub(super) struct Layout {
    /// The path of the `nodes.json`.
    pub(super) path: PathBuf,
    /// The parsed configuration.
    pub(super) config: ClusterConfig,
    /// The text of a generated configuration that has not been written yet.
    unsaved_text: Option<String>,
}

impl Layout {
    /// Selects the configuration: `--config` if given, or else `./nodes.json` or the one in the data directory if it
    /// matches the other options. Otherwise generates a new one for the data directory.
    pub(super) fn choose(args: &ClusterArgs) -> Result<Self> {
        if let Some(path) = &args.config {
            return Self::load(path, args);
        }
        let path = args.data_dir.join("nodes.json");
        let here = Path::new("nodes.json");
        if here.exists() {
            let layout = Self::load(here, args)?;
            if layout.fits(args, DEFAULT_NODES) {
                return Ok(layout);
            }
        }
        if path.exists() {
            let layout = Self::load(&path, args)?;
            // Without `--nodes`, restart the existing cluster whatever its size.
            if layout.fits(args, layout.len()) {
                return Ok(layout);
            }
        }
        let mut json = generated(
            args.nodes.unwrap_or(DEFAULT_NODES),
            args.base_port.unwrap_or(DEFAULT_BASE_PORT),
        )?;
        add_groups(&mut json, &args.data_dir)?;
        let text = format!("{json:#}\n");
        let mut config = ClusterConfig::parse(&text)?;
        config.apply(&overrides(args))?;
        Ok(Self { path, config, unsaved_text: Some(text) })
    }

    /// Checks that the nodes' ports are free, and that their data directories do not belong to another cluster.
    pub(super) fn check(&self, data_dir: &Path) -> Result<()> {
        let first = self.config.nodes[0].addr.port();
        let other = if first < 60_000 { first + 1000 } else { 20_001 };
        let cluster = fingerprint(&self.config)?;
        for node in &self.config.nodes {
            TcpListener::bind(node.listen_addr()).with_context(|| {
                format!(
                    "{} cannot listen on {}: port {} is taken, perhaps by a cluster that is still running; stop \
                     that process, or choose other ports with --base-port {other}",
                    node.id,
                    node.addr,
                    node.addr.port(),
                )
            })?;
            let dir = data_dir.join(node.id.as_str());
            // Ignore an unreadable directory here: the node reports a more precise error.
            let meta = Meta::read(&RealFs, &dir).ok().flatten();
            ensure!(
                meta.is_none_or(|meta| meta.cluster == cluster),
                "{} contains the data of a cluster with other nodes; pass its nodes.json with --config, or choose \
                 another --data-dir",
                dir.display()
            );
        }
        Ok(())
    }

    /// Returns the nodes' Redis addresses.
    pub(super) const fn redis(&self, args: &ClusterArgs) -> RedisAddrs<'_> {
        RedisAddrs { config: &self.config, first_port: args.redis }
    }

    /// Whether no node has data yet.
    pub(super) fn is_new(&self, data_dir: &Path) -> bool {
        let has_data = |id: &str| data_dir.join(id).join("meta").exists();
        !self.config.nodes.iter().any(|node| has_data(node.id.as_str()))
    }

    /// Writes the configuration file if it was generated.
    pub(super) fn write(&mut self) -> Result<()> {
        let Some(text) = self.unsaved_text.take() else { return Ok(()) };
        let folder = self.path.parent().unwrap_or(Path::new(""));
        let written = fs::create_dir_all(folder).and_then(|()| fs::write(&self.path, text));
        written.with_context(|| format!("cannot write {}", self.path.display()))
    }

    fn load(path: &Path, args: &ClusterArgs) -> Result<Self> {
        let config = ClusterConfig::load_with(path, &overrides(args))?;
        Ok(Self { path: path.to_owned(), config, unsaved_text: None })
    }

    fn len(&self) -> u16 {
        u16::try_from(self.config.nodes.len()).unwrap_or(u16::MAX)
    }

    /// Whether the configuration matches `--nodes` (which defaults to `usual`) and `--base-port`.
    fn fits(&self, args: &ClusterArgs, usual: u16) -> bool {
        self.len() == args.nodes.unwrap_or(usual)
            && args.base_port.is_none_or(|port| self.config.nodes[0].addr.port() == port)
    }
}

fn overrides(args: &ClusterArgs) -> Overrides {
    let trust = args.trust.clone();
    let cluster_secret = trust.secret.cluster_secret;
    let insecure = trust.insecure;
    Overrides { cluster_secret, insecure, ..Overrides::default() }
}

/// Generates a `nodes.json` for `nodes` nodes on consecutive loopback ports.
fn generated(nodes: u16, base_port: u16) -> Result<Value> {
    if base_port.checked_add(nodes - 1).is_none() {
        let what = format!("--base-port {base_port} leaves no room for {nodes} ports");
        return Err(Usage(what).into());
    }
    let nodes: Vec<_> = (0..nodes)
        .map(|i| json!({ "id": format!("n{}", i + 1), "addr": format!("127.0.0.1:{}", base_port + i) }))
        .collect();
    Ok(json!({ "nodes": nodes }))
}

/// Adds replica groups to a generated `nodes.json`, unless `data_dir` holds a cluster that was created without them.
fn add_groups(json: &mut Value, data_dir: &Path) -> Result<()> {
    let config = ClusterConfig::parse(&json.to_string())?;
    let without_groups = fingerprint(&config)?;
    let nodes: Vec<_> = config.nodes.iter().map(|node| RingNode::new(node.id)).collect();
    let mut metas =
        nodes.iter().filter_map(|it| Meta::read(&RealFs, &data_dir.join(it.id.as_str())).ok()?);
    if metas.any(|meta| meta.cluster == without_groups) {
        return Ok(());
    }
    let groups = initial_groups(&nodes, config.n);
    for (index, node) in nodes.iter().enumerate() {
        if let Some(group) = groups.get(&node.id) {
            json["nodes"][index]["group"] = json!(group);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::{SecretArgs, TrustArgs};

    fn args(data_dir: &Path, nodes: Option<u16>, base_port: Option<u16>) -> ClusterArgs {
        let secret = SecretArgs { cluster_secret: None };
        let trust = TrustArgs { secret, insecure: false };
        let config = None;
        let show_logs = false;
        let data_dir = data_dir.to_owned();
        ClusterArgs {
            command: None,
            nodes,
            base_port,
            redis: None,
            config,
            data_dir,
            show_logs,
            trust,
        }
    }

    fn written(folder: &Path, nodes: u16, base_port: u16) -> Layout {
        let mut layout = Layout::choose(&args(folder, Some(nodes), Some(base_port))).unwrap();
        layout.write().unwrap();
        layout
    }

    #[test]
    fn a_layout_is_written_where_none_fits() {
        let folder = tempfile::tempdir().unwrap();
        let layout = written(folder.path(), 5, 7001);
        assert_eq!(layout.path, folder.path().join("nodes.json"));
        let addrs: Vec<_> = layout.config.nodes.iter().map(|node| node.addr.to_string()).collect();
        assert_eq!(
            addrs,
            ["7001", "7002", "7003", "7004", "7005"].map(|port| format!("127.0.0.1:{port}"))
        );
        assert_eq!((layout.config.n, layout.config.r, layout.config.w), (3, 2, 2));
        let again = Layout::choose(&args(folder.path(), None, Some(7001))).unwrap();
        assert_eq!(again.len(), 5, "what is there is used again");
    }

    #[test]
    fn six_nodes_get_groups_unless_their_data_has_none() {
        let folder = tempfile::tempdir().unwrap();
        let mut config = written(folder.path(), 6, 7001).config;
        let groups: Vec<_> = config.nodes.iter_mut().filter_map(|it| it.group.take()).collect();
        assert_eq!(groups, ["g1", "g1", "g1", "g2", "g2", "g2"]);

        let node = config.nodes[0].id;
        let cluster = fingerprint(&config).unwrap();
        Meta::open(&RealFs, &folder.path().join("n1"), Meta { node, cluster, incarnation: 1 })
            .unwrap();
        assert_eq!(fingerprint(&written(folder.path(), 6, 8001).config), Ok(cluster));
    }

    #[test]
    fn ports_must_not_run_out() {
        assert!(generated(3, 65_534).is_err());
        assert!(generated(3, 65_533).is_ok());
    }

    #[test]
    fn a_taken_port_is_named_with_the_remedy() {
        let taken = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let folder = tempfile::tempdir().unwrap();
        let layout = Layout::choose(&args(folder.path(), Some(1), Some(port))).unwrap();
        let error = layout.check(folder.path()).unwrap_err().to_string();
        assert!(error.contains(&format!("port {port} is taken")), "{error}");
        assert!(error.contains("--base-port"), "{error}");
        drop(taken);
        layout.check(folder.path()).unwrap();
    }

    #[test]
    fn a_folder_of_another_cluster_is_refused_and_its_nodes_json_stays() {
        let folder = tempfile::tempdir().unwrap();
        let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let layout = written(folder.path(), 1, port);
        let before = fs::read(&layout.path).unwrap();
        let node = layout.config.nodes[0].id;
        let meta = Meta { node, cluster: fingerprint(&layout.config).unwrap(), incarnation: 1 };
        Meta::open(&RealFs, &folder.path().join("n1"), meta).unwrap();
        layout.check(folder.path()).unwrap();

        let other = Layout::choose(&args(folder.path(), Some(2), Some(port))).unwrap();
        let error = other.check(folder.path()).unwrap_err().to_string();
        assert!(error.contains("a cluster with other nodes"), "{error}");
        assert_eq!(fs::read(&layout.path).unwrap(), before);
    }
}
