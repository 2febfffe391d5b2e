//! Selects the nodes that a command connects to.

mod config_file;
mod credentials;
mod dead_host;
mod discovery;
mod long_poll;
mod one_cluster;
mod renewal;

use std::{
    pin::{Pin, pin},
    sync::{PoisonError, RwLock},
    time::Duration,
};

use anyhow::{Context, Error, Result, anyhow};
use quorate_client::{AddressError, Client, ClientError, ClientOptions};
use quorate_record::NodeId;
use quorate_server::config::ClusterConfig;
use tokio::{runtime, time::timeout};

pub use self::config_file::usual_config;
#[cfg(feature = "redis")]
pub(crate) use self::credentials::is_credential;
pub(crate) use self::{
    config_file::{ConfigFile, client_addrs, is_loopback, known_config},
    credentials::token,
    dead_host::unless_dead,
    discovery::{
        Contact, Finder, Target, explained, has_local_admin_addr, is_wrong_listener, peers_of,
    },
    one_cluster::Outdated,
    renewal::Renewal,
};
use crate::{
    Usage,
    args::{ClientArgs, NodeArgs, OperatorArgs, TokenArgs},
    tls::{self, Speaking},
};

/// How long to wait for a node's health check before trying the next node.
const ALIVE_WITHIN: Duration = Duration::from_millis(700);
/// How long to wait for the health check of the last node, when there is no other to try.
const LAST_ALIVE_WITHIN: Duration = Duration::from_secs(5);

/// The addresses that a command may connect to, and a client for them.
pub(crate) struct Nodes {
    pub(crate) addrs: Vec<String>,
    pub(crate) client: Client,
    /// The options of further clients. A [`Renewal`] replaces them.
    options: RwLock<ClientOptions>,
    /// Whether the command sends operator requests, which a node may serve at a separate address.
    is_for_operators: bool,
    /// The configuration that has listed the addresses, if any.
    listed_in: Option<ClusterConfig>,
}

impl Nodes {
    /// Creates a client for reading and writing values.
    pub(crate) fn for_clients(args: &ClientArgs) -> Result<Self> {
        let node = tls::deciding(args.node.addresses())?;
        // Nodes given as `http://` URLs need nothing from the configuration.
        let file = if tls::is_wanted(node) { ConfigFile::find(&args.node)? } else { None };
        let speaking = Speaking { node, ca: args.node.authority.ca.as_deref(), own: None };
        let options = speaking.options(file.as_ref().map(|file| &file.config))?;
        let is_its_cluster = |file: &&ConfigFile| file.has_any(&args.node);
        let shared = || credentials::shared_token(&file.as_ref().filter(is_its_cluster)?.config);
        let options = ClientOptions { token: token(&args.token)?.or_else(shared), ..options };
        let addrs = named(&args.node).unwrap_or_else(|| client_addrs(file.as_ref()));
        let listed_in = file.filter(|_| args.node.node.is_none()).map(|file| file.config);
        Ok(Self { listed_in, ..Self::new(addrs, options)? })
    }

    /// Creates a client for operator requests. It sends an operator token or the cluster secret, taken from the
    /// command line, the environment or the configuration.
    pub(crate) fn for_operators(args: &OperatorArgs) -> Result<Self> {
        let file = ConfigFile::find(&args.node)?;
        let config = file.as_ref().map(|file| &file.config);
        let credential = credentials::for_operators(args, config);
        let options = credentials::operator_options(args, config, credential)?;
        // With the operator address after each client address, one `QUORATE_NODE` suits all commands.
        let with_admin_addr = |addr: String| {
            let admin_addr = file.as_ref().and_then(|file| file.admin_addr_of(&addr));
            [addr].into_iter().chain(admin_addr)
        };
        let addrs = match named(&args.node) {
            Some(addrs) => addrs.into_iter().flat_map(with_admin_addr).collect(),
            None => config_file::admin_addrs(file.as_ref()),
        };
        Ok(Self { is_for_operators: true, ..Self::new(addrs, options)? })
    }

    /// Like [`Self::for_operators`], but also sends a client token, because the logs have values.
    pub(crate) fn for_followers(args: &OperatorArgs, client_token: &TokenArgs) -> Result<Self> {
        let nodes = Self::for_operators(args)?;
        let token = Self::for_peers(args, client_token)?.0.options().token;
        let options = ClientOptions { token, ..nodes.options() };
        Ok(Self { is_for_operators: true, ..Self::new(nodes.addrs, options)? })
    }

    /// Creates a client for reading each node's local keys, which sends the cluster secret if there is one. Also
    /// returns the configuration, unless `--node` was given.
    pub(crate) fn for_peers(
        args: &OperatorArgs,
        client_token: &TokenArgs,
    ) -> Result<(Self, Option<ClusterConfig>)> {
        let file = ConfigFile::find(&args.node)?;
        let config = file.as_ref().map(|file| &file.config);
        let credential = credentials::for_peers(args, config);
        let options = credentials::operator_options(args, config, credential)?;
        let options = ClientOptions {
            token: token(client_token)?.or_else(|| credentials::for_export(args, config)),
            ..options
        };
        let addrs = named(&args.node).unwrap_or_else(|| client_addrs(file.as_ref()));
        let config = file.filter(|_| args.node.node.is_none()).map(|file| file.config);
        Ok((Self { listed_in: config.clone(), ..Self::new(addrs, options)? }, config))
    }

    fn new(listed: Vec<String>, options: ClientOptions) -> Result<Self> {
        let mut addrs = Vec::new();
        for addr in listed {
            if !addrs.contains(&addr) {
                addrs.push(addr);
            }
        }
        let client = new_client(&addrs, options.clone());
        let client = client.map_err(|error| Usage(format!("--node: {error}")))?;
        Ok(Self {
            addrs,
            client,
            options: options.into(),
            is_for_operators: false,
            listed_in: None,
        })
    }

    /// Makes the writes of the client safe to retry, if the options ask for that.
    pub(crate) fn with_retries(self, args: &crate::args::RetryArgs) -> Self {
        Self { client: args.apply(self.client), ..self }
    }

    /// A client with connections of its own, for another runtime.
    pub(crate) fn separate_client(&self) -> Result<Client> {
        Ok(Self::new(self.addrs.clone(), self.options())?.client)
    }

    fn options(&self) -> ClientOptions {
        self.options.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns the address of the first node that responds to a health check. For operator requests, members take
    /// precedence over nodes that have left or not yet joined.
    ///
    /// # Errors
    /// If no node responds. The message explains how to start or select a cluster.
    pub(crate) async fn first_alive(&self) -> Result<&str> {
        if self.is_for_operators {
            let found = Finder::new(self).listed().await?.addr;
            let addr = self.addrs.iter().find(|addr| **addr == found);
            return addr.map(String::as_str).context("the node that responded is not listed");
        }
        let mut addrs = Vec::from_iter(&self.addrs);
        let mut failures = Vec::new();
        for at in 0..addrs.len() {
            let addr = addrs[at];
            let after = health_timeout(at + 1 == addrs.len());
            let check = unless_dead(&mut addrs[at..], self.client.get_text(addr, "/health"));
            let outcome = timeout(after, check).await;
            match outcome.unwrap_or(Err(ClientError::TimedOut { after })) {
                // A node that rejects the check is up, and the real request will get a more useful error.
                Ok(_) | Err(ClientError::BadRequest { .. }) => return Ok(addr),
                Err(error) => failures.push((addr.clone(), error)),
            }
        }
        Err(no_node_responds(&failures))
    }

    /// Passes on the result of a request. If the request failed because no node is reachable, returns the more
    /// helpful error of [`Self::first_alive`] instead.
    pub(crate) async fn explain<T>(&self, outcome: Result<T, ClientError>) -> Result<T> {
        if let Err(ClientError::Unavailable { acks: None, .. } | ClientError::TimedOut { .. }) =
            &outcome
        {
            self.first_alive().await?;
        }
        Ok(outcome?)
    }
}

/// Creates a client for `member` that presents the certificate of node `id`, and sends no token.
pub fn client_as_node(member: &str, id: NodeId, config: &ClusterConfig) -> Result<Client> {
    let files = config.tls.as_ref().map(|files| files.of(id));
    let own = files.as_ref().map(|files| (files.cert.as_path(), files.key.as_path()));
    let options = Speaking { node: member, ca: None, own: Some(own) }.options(Some(config))?;
    let client = new_client(&[authority_of(member).to_owned()], options);
    Ok(client.map_err(|error| Usage(format!("--join: {error}")))?)
}

/// Returns the `host:port` of each address given with `--node`, or `None` without that option.
fn named(args: &NodeArgs) -> Option<Vec<String>> {
    let addrs = args.addresses().map(|node| authority_of(node).to_owned());
    args.node.is_some().then(|| addrs.collect())
}

/// Creates a client with enough retries to try every address.
fn new_client(addrs: &[String], options: ClientOptions) -> Result<Client, AddressError> {
    let retries = options.retries.max(u32::try_from(addrs.len()).unwrap_or(u32::MAX));
    Client::new(addrs, ClientOptions { retries, ..options })
}

const fn health_timeout(is_last: bool) -> Duration {
    if is_last { LAST_ALIVE_WITHIN } else { ALIVE_WITHIN }
}

fn no_node_responds(failures: &[(String, ClientError)]) -> Error {
    let reasons: Vec<_> = failures.iter().map(|(addr, error)| format!("{addr}: {error}")).collect();
    anyhow!(
        "no node answers ({}). Start a cluster with `quorate cluster`, or connect to one with --node ADDR or \
         --config FILE. If the members have changed, update nodes.json with `quorate layout --print-config --node ADDR`",
        reasons.join("; ")
    )
}

/// Returns the `host:port` of a node address that may be a URL.
pub fn authority_of(node: &str) -> &str {
    let stripped = node.strip_prefix("http://").or_else(|| node.strip_prefix("https://"));
    stripped.unwrap_or(node).trim_end_matches('/')
}

/// Runs a command's future to completion on a single-threaded runtime.
pub fn block_on<T>(call: impl Future<Output = Result<T>>) -> Result<T> {
    let call = Box::pin(call);
    let mut outcome = None;
    run_to_completion(pin!(async { outcome = Some(call.await) }))?;
    outcome.expect("the future has completed")
}

/// Takes a trait object, so that tokio's scheduler is compiled once instead of once per command.
fn run_to_completion(call: Pin<&mut dyn Future<Output = ()>>) -> Result<()> {
    runtime::Builder::new_current_thread().enable_all().build()?.block_on(call);
    Ok(())
}
