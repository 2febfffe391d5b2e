//! The cluster description that a member sends to a joining node.

pub(crate) mod earlier_run;
pub(crate) mod member;

use std::{fs, io, path::Path};

use base64::{Engine, engine::general_purpose::STANDARD};
use quorate_config::{ClusterConfig, ClusterNode, RequiredAuth};
use quorate_layout::{Epoch, EpochState};
use quorate_storage::{RealFs, fs::write_anew};
use serde_json::{Value, json};

pub use self::member::JoinError;

/// The name of the file in the data directory that stores the [`JoinInfo`].
const FILE: &str = "join";

/// The information that a node needs to join a cluster without a copy of its `nodes.json`. Members
/// return it in the `join` field of `GET /admin/layout`.
#[derive(Clone, Debug)]
pub struct JoinInfo {
    /// The nodes and quorum sizes in the member's configuration. They are the cluster's initial
    /// ones, unless an operator has updated the file.
    founding: ClusterConfig,
    /// The fingerprint of the cluster's initial layout, which identifies the cluster to peers and
    /// in data directories.
    pub fingerprint: u64,
    /// The epoch that the member was in.
    pub epoch: Epoch,
    required_auth: Option<RequiredAuth>,
}

impl JoinInfo {
    /// Parses the `join` field. Returns `None` if it is malformed.
    #[must_use]
    pub fn from_json(json: &Value) -> Option<Self> {
        let founding = ClusterConfig::parse_told(&json["founding"].to_string()).ok()?;
        let state = EpochState::decode(&STANDARD.decode(json["epoch"].as_str()?).ok()?).ok()?;
        let required_auth = RequiredAuth::from_json(&json["required_auth"]);
        let fingerprint = parse_fingerprint(&json["fingerprint"]);
        let fingerprint = fingerprint.or_else(|| quorate_config::fingerprint(&founding).ok())?;
        Some(Self { founding, fingerprint, epoch: Epoch::clone(&state.epoch), required_auth })
    }

    /// Which kinds of callers (clients, operators) must authenticate to the cluster member that
    /// supplied this information. `None` if that member's release is too old to report this, or if
    /// the information was loaded from disk with [`kept`](Self::kept).
    #[must_use]
    pub const fn required_auth(&self) -> Option<RequiredAuth> {
        self.required_auth
    }

    /// Loads the join information that a node saved in its data directory, so that it can restart
    /// without contacting a member. Returns `None` if there is no valid copy.
    #[must_use]
    pub fn kept(data_dir: &Path) -> Option<Self> {
        Self::from_json(&serde_json::from_slice(&fs::read(data_dir.join(FILE)).ok()?).ok()?)
    }

    /// Copies the cluster's nodes and quorum sizes into `config`. Addresses already in `config`
    /// take precedence, because nodes may have moved.
    pub fn complete(&self, config: &mut ClusterConfig) {
        let ClusterConfig { mut nodes, vnodes, n, r, w, cluster, .. } = self.founding.clone();
        for node in &mut nodes {
            if let Some(own) = config.node(node.id) {
                let reported = std::mem::replace(node, own.clone());
                node.zone = reported.zone;
                node.group = reported.group;
                node.weight = reported.weight;
            }
        }
        config.nodes = nodes;
        config.vnodes = vnodes;
        config.spread_zones = self.founding.spread_zones;
        config.n = n;
        config.r = r;
        config.w = w;
        config.cluster = config.cluster.take().or(cluster);
    }

    /// Saves this in a data directory, unless it already has such a file.
    pub fn keep(&self, data_dir: &Path) -> io::Result<()> {
        if Self::kept(data_dir).is_some() {
            return Ok(());
        }
        // The requirements can change, so they have their own file.
        let json = to_json(&self.founding, self.fingerprint, &self.epoch, None);
        write_anew(&RealFs, &data_dir.join(FILE), &json.to_string())
    }
}

fn parse_fingerprint(json: &Value) -> Option<u64> {
    u64::from_str_radix(json.as_str()?, 16).ok()
}

pub(crate) fn to_json(
    founding: &ClusterConfig,
    fingerprint: u64,
    epoch: &Epoch,
    required_auth: Option<RequiredAuth>,
) -> Value {
    let node = |node: &ClusterNode| {
        let [peer_addr, admin_addr, client_addr] =
            [&node.peer_addr, &node.admin_addr, &node.client_addr]
                .map(|addr| addr.as_ref().map(ToString::to_string));
        without_nulls(json!({
            "id": node.id.as_str(), "zone": node.zone, "weight": node.weight, "group": node.group,
            "addr": node.addr.to_string(),
            "peer_addr": peer_addr, "admin_addr": admin_addr, "client_addr": client_addr,
        }))
    };
    let ClusterConfig { nodes, vnodes, n, r, w, cluster, .. } = founding;
    let nodes: Vec<Value> = nodes.iter().map(node).collect();
    // Earlier releases reject fields that they do not know.
    let spread_zones = founding.spread_zones.then_some(true);
    let founding = json!({
        "nodes": nodes, "vnodes": vnodes, "n": n, "r": r, "w": w, "cluster": cluster,
        "spread_zones": spread_zones,
    });
    let epoch = STANDARD.encode(EpochState::new(epoch.clone()).encode());
    let required_auth = required_auth.map(RequiredAuth::to_json);
    without_nulls(json!({
        "founding": without_nulls(founding), "fingerprint": format!("{fingerprint:016x}"),
        "epoch": epoch, "required_auth": required_auth,
    }))
}

fn without_nulls(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    object
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_config::founding_layout;

    #[test]
    fn redis_addresses_are_not_sent_to_joining_nodes() {
        let text = r#"{ "redis_addr": ":2", "nodes": [{ "id": "n1", "addr": "127.0.0.1:1" }] }"#;
        let founding = ClusterConfig::parse(text).unwrap();
        let epoch = Epoch::founding(founding_layout(&founding).unwrap());
        assert!(!to_json(&founding, 7, &epoch, None)["founding"].to_string().contains("redis"));
    }

    #[test]
    fn a_node_learns_the_nodes_and_no_secret_and_keeps_them() {
        let text = r#"{ "cluster": "a", "vnodes": 7, "n": 2, "r": 1,
            "cluster_secret": "0123456789abcdef0123456789abcdef", "nodes": [
            { "id": "n1", "addr": "db1:1", "peer_addr": "db1:2", "zone": "b", "weight": 0.3 },
            { "id": "n2", "addr": "db2:1", "admin_addr": "db2:3", "client_addr": "db:4" }
        ] }"#;
        let founding = ClusterConfig::parse(text).unwrap();
        let epoch = Epoch::founding(founding_layout(&founding).unwrap()).repeated();
        let required = Some(RequiredAuth::of(&founding.access, false));
        let told = to_json(&founding, 7, &epoch, required);
        assert_eq!(JoinInfo::from_json(&told).unwrap().required_auth(), required);
        assert!(!told.to_string().contains("0123456789abcdef"));

        let folder = tempfile::tempdir().unwrap();
        JoinInfo::from_json(&told).unwrap().keep(folder.path()).unwrap();
        let kept = JoinInfo::kept(folder.path()).unwrap();
        let mut config = ClusterConfig::new(Vec::new());
        kept.complete(&mut config);
        assert_eq!((&config.nodes, &config.cluster), (&founding.nodes, &founding.cluster));
        assert_eq!(founding_layout(&config).unwrap(), kept.epoch.before);
        assert_eq!((&kept.epoch, kept.fingerprint, kept.required_auth()), (&epoch, 7, None));

        config.nodes[0].addr = "moved:1".parse().unwrap();
        kept.complete(&mut config);
        assert_eq!(config.nodes[0].addr.to_string(), "moved:1");
    }
}
