use std::{future::pending, net::SocketAddr, path::PathBuf, pin::Pin, sync::Arc};

use quorate_admin::JoinInfo;
use quorate_config::{ClusterConfig, LiveAccess, RequiredAuth};
use quorate_listener::SharedProcess;
use quorate_record::NodeId;
use quorate_transport::{Address, Resolver, SystemResolver, Tls};

/// The options for running one node of a cluster with [`run`](crate::run()).
#[non_exhaustive]
pub struct ServeConfig {
    /// The cluster's configuration.
    pub config: ClusterConfig,
    /// The id of this node.
    pub id: NodeId,
    /// The data directory. It is created if it does not exist.
    pub data_dir: PathBuf,
    /// Overrides the listening address in the configuration. Port 0 selects a free port.
    pub listen: Option<SocketAddr>,
    /// The address that this node advertises to its peers. It is required for a node that the
    /// configuration does not list, and overrides the configured address of a listed node.
    pub join_as: Option<Address>,
    /// Overrides this node's `peer_addr` in the configuration.
    pub peer_addr: Option<Address>,
    /// Overrides this node's `admin_addr` in the configuration.
    pub admin_addr: Option<Address>,
    /// Overrides this node's `client_addr` in the configuration.
    pub client_addr: Option<Address>,
    /// Overrides this node's `redis_addr` in the configuration.
    pub redis_addr: Option<Address>,
    /// The peer or operator address of any member. The node connects to that member and learns the
    /// addresses of the others from it, so it finds a cluster whose nodes have all moved.
    pub member: Option<String>,
    /// The cluster description that was [fetched](JoinInfo::fetch) from a member. It
    /// [supplies](JoinInfo::complete) the node list and quorum sizes of a joining node.
    pub join: Option<JoinInfo>,
    /// Whether the cluster currently requires clients and operators to authenticate. The node fails
    /// to start if its own configuration is less strict.
    ///
    /// The value is saved in the data directory for later starts. If this is `None`, the node uses
    /// [`JoinInfo::required_auth`], or else the saved value.
    pub required_auth: Option<RequiredAuth>,
    /// The certificates from [`ClusterConfig::load_tls`]. If `None`, the node loads them itself,
    /// once, at startup.
    pub tls: Option<Tls>,
    /// Tokens and secrets that can be replaced while the node runs. If `None`, those in the
    /// configuration are used.
    pub access: Option<LiveAccess>,
    /// Resolves the host names of peers.
    pub resolver: Arc<dyn Resolver>,
    /// The number of threads that handle requests; at least 1.
    pub threads: usize,
    /// A signal to shut down sooner: when this future completes, the node skips the rest of
    /// [`ClusterConfig::shutdown_delay`].
    pub hurry: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// Called once with the listening address, when the node starts accepting requests.
    pub on_listening: Box<dyn FnOnce(SocketAddr) + Send>,
    /// Whether the node was told that its cluster is new, although it has data. This causes a warning.
    #[doc(hidden)]
    pub ignores_new_cluster: bool,
    /// Whether other processes can use the client API and the Redis protocol. If not, the node opens its main port only for peers
    /// that have no other.
    #[doc(hidden)]
    pub serves_clients: bool,
    /// Whether the node can never have peers, and so needs no port for them.
    #[doc(hidden)]
    pub is_standalone: bool,
    /// The other nodes of the process, if it runs several.
    #[doc(hidden)]
    pub process: Option<SharedProcess>,
}

impl ServeConfig {
    /// Creates the default options for running the node `id` of the cluster that `config`
    /// describes. The node stores its files in `data_dir`. By default, it handles requests on a
    /// single thread.
    pub fn new(config: ClusterConfig, id: NodeId, data_dir: impl Into<PathBuf>) -> Self {
        Self {
            config,
            id,
            data_dir: data_dir.into(),
            listen: None,
            join_as: None,
            peer_addr: None,
            admin_addr: None,
            client_addr: None,
            redis_addr: None,
            member: None,
            join: None,
            required_auth: None,
            tls: None,
            access: None,
            resolver: Arc::new(SystemResolver),
            threads: 1,
            hurry: Box::pin(pending()),
            on_listening: Box::new(drop),
            ignores_new_cluster: false,
            serves_clients: true,
            is_standalone: false,
            process: None,
        }
    }
}
