//! The argument of [`run`](crate::run) in the first release.

use std::{net::SocketAddr, path::PathBuf};

use quorate_config::Config;
use quorate_record::NodeId;
use quorate_transport::Tls;

use crate::ServeConfig;

/// The options for running one node of a cluster.
#[deprecated = "use `ServeConfig`, which has these options and all newer ones"]
pub struct ServeOptions {
    /// The cluster's configuration.
    pub config: Config,
    /// The id of this node.
    pub id: NodeId,
    /// The data directory. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// Overrides the listening address in the configuration.
    pub listen: Option<SocketAddr>,
    /// The certificates from [`Config::load_tls`]. If `None`, the node loads them itself, once, at
    /// startup.
    pub tls: Option<Tls>,
    /// The number of threads that handle requests; at least 1.
    pub threads: usize,
    /// Called once with the listening address, when the node starts accepting requests.
    pub on_listening: Box<dyn FnOnce(SocketAddr) + Send>,
}

impl From<ServeOptions> for ServeConfig {
    fn from(options: ServeOptions) -> Self {
        let ServeOptions { config, id, data_dir, listen, tls, threads, on_listening } = options;
        let config = Self::new(config.into(), id, data_dir);
        Self { listen, tls, threads, on_listening, ..config }
    }
}
