//! Which nodes a command asks, and how it speaks with them.

use std::{path::PathBuf, time::Duration};

use anyhow::{Context, Result, bail};
use quorate_client::{Client, ClientError, ClientOptions, Token};
use quorate_record::NodeId;
use quorate_server::{
    config::{ClusterConfig, Overrides, Secret},
    http::Access,
};
use tokio::{runtime, time::timeout};

use crate::{
    Usage,
    args::{ClientArgs, NodeArgs, OperatorArgs, TokenArgs},
    tls::{self, Speaking},
};

/// Where `quorate cluster` has its configuration: in this folder, or in its data folder.
const USUAL_CONFIGS: [&str; 2] = ["nodes.json", "data/nodes.json"];
/// Where nodes listen if there is no configuration.
const USUAL_NODES: [&str; 3] = ["127.0.0.1:9001", "127.0.0.1:9002", "127.0.0.1:9003"];

/// How long a node may take to say that it is there before the next one is asked.
const ALIVE_WITHIN: Duration = Duration::from_millis(700);
/// The same for the last one.
const LAST_ALIVE_WITHIN: Duration = Duration::from_secs(5);

/// The nodes that a command may ask.
pub(crate) struct Nodes {
    pub(crate) addrs: Vec<String>,
    pub(crate) client: Client,
}

impl Nodes {
    /// The nodes for reading and writing values.
    pub(crate) fn for_clients(args: &ClientArgs) -> Result<Self> {
        let named = args.node.node.as_deref();
        // A node that is named with its scheme needs nothing else to be known.
        let config = match named {
            Some(node) if !tls::is_wanted(node) => None,
            _ => config(&args.node)?,
        };
        let ca = args.node.authority.ca.as_deref();
        let speaking = Speaking { node: named.unwrap_or_default(), ca, own: None };
        let options = speaking.options(config.as_ref())?;
        let options = ClientOptions { token: token(&args.token)?, ..options };
        Self::new(named, usual_addrs(config.as_ref()), options)
    }

    /// The nodes for what only operators may see. A token for operators is shown if one is known, or else the
    /// cluster's secret: from the command line, the environment, or the configuration.
    pub(crate) fn for_operators(args: &OperatorArgs) -> Result<Self> {
        let config = config(&args.node)?;
        let options = operator_options(args, config.as_ref(), shown_to_operators)?;
        let addrs = match &config {
            Some(config) => {
                config.nodes.iter().map(|node| node.operated_at().to_string()).collect()
            }
            None => usual_addrs(None),
        };
        Self::new(args.node.node.as_deref(), addrs, options)
    }

    /// The nodes for reading what each of them holds, with the configuration if its nodes are meant. The cluster's secret
    /// is shown if there is one.
    pub(crate) fn for_peers(
        args: &OperatorArgs,
        client_token: &TokenArgs,
    ) -> Result<(Self, Option<ClusterConfig>)> {
        let config = config(&args.node)?;
        let options = operator_options(args, config.as_ref(), shown_to_peers)?;
        let options = ClientOptions { token: token(client_token)?, ..options };
        let named = args.node.node.as_deref();
        let nodes = Self::new(named, usual_addrs(config.as_ref()), options)?;
        Ok((nodes, config.filter(|_| named.is_none())))
    }

    /// The member at which the node `id` joins. The node sends its secret, an operator token or its certificate.
    pub(crate) fn for_joining(member: &str, id: NodeId, config: &ClusterConfig) -> Result<Self> {
        let Access { cluster_secrets, operators, .. } = &config.access;
        let token = cluster_secrets.first().or(operators.first()).and_then(|it| Token::new(it));
        Self::as_node(member, id, config, token)
    }

    /// A client for `member` and the configured nodes that has the certificate of node `id`, and no token but this one.
    pub(crate) fn as_node(
        member: &str,
        id: NodeId,
        config: &ClusterConfig,
        operator_token: Option<Token>,
    ) -> Result<Self> {
        let files = config.tls.as_ref().map(|files| files.of(id));
        let own = files.as_ref().map(|files| (files.cert.as_path(), files.key.as_path()));
        let options = Speaking { node: member, ca: None, own: Some(own) }.options(Some(config))?;
        let addrs = vec![authority_of(member).to_owned()];
        let client = Client::new(&addrs, ClientOptions { operator_token, ..options });
        Ok(Self { addrs, client: client.map_err(|error| Usage(format!("--join: {error}")))? })
    }

    fn new(named: Option<&str>, usual: Vec<String>, options: ClientOptions) -> Result<Self> {
        let addrs = named.map_or(usual, |node| vec![authority_of(node).to_owned()]);
        let client = Client::new(&addrs, options);
        let client = client.map_err(|error| Usage(format!("--node: {error}")))?;
        Ok(Self { addrs, client })
    }

    /// The first node that answers.
    ///
    /// # Errors
    /// If none does, with what to do about it.
    pub(crate) async fn first_alive(&self) -> Result<&str> {
        let mut reasons = Vec::new();
        for addr in &self.addrs {
            let within =
                if Some(addr) == self.addrs.last() { LAST_ALIVE_WITHIN } else { ALIVE_WITHIN };
            match timeout(within, self.client.get_text(addr, "/health")).await {
                // What refuses to answer is there, and says more when it is asked for what is wanted.
                Ok(Ok(_) | Err(ClientError::BadRequest { .. })) => return Ok(addr),
                Ok(Err(error)) => reasons.push(format!("{addr}: {error}")),
                Err(_) => reasons.push(format!("{addr}: no answer within {within:?}")),
            }
        }
        bail!(
            "no node answers ({}). Start a cluster with `quorate cluster`, or say where one is with --node ADDR or \
             --config FILE",
            reasons.join("; ")
        )
    }

    /// The outcome of a call; if it failed because there is no node, that, and what to do about it.
    pub(crate) async fn explain<T>(&self, outcome: Result<T, ClientError>) -> Result<T> {
        if let Err(ClientError::Unavailable { acks: None, .. } | ClientError::TimedOut { .. }) =
            &outcome
        {
            self.first_alive().await?;
        }
        Ok(outcome?)
    }
}

/// What to show to nodes that ask clients for a token.
pub(crate) fn token(args: &TokenArgs) -> Result<Option<Token>> {
    let token = args.token.as_ref().map(|token| {
        // A token that was read from a file often ends with a newline.
        Token::new(token.reveal().trim())
            .ok_or_else(|| Usage("the token is not visible ASCII".into()))
    });
    Ok(token.transpose()?)
}

/// The nodes of a configuration, or those that are usual where there is none.
pub(crate) fn usual_addrs(config: Option<&ClusterConfig>) -> Vec<String> {
    match config {
        Some(config) => config.nodes.iter().map(|node| node.addr.to_string()).collect(),
        None => USUAL_NODES.map(str::to_owned).into(),
    }
}

/// The configuration that is used if none is named.
pub(crate) fn usual_config() -> Option<PathBuf> {
    USUAL_CONFIGS.into_iter().map(PathBuf::from).find(|path| path.exists())
}

/// Host and port of a node that may have been given as a URL.
pub(crate) fn authority_of(node: &str) -> &str {
    let stripped = node.strip_prefix("http://").or_else(|| node.strip_prefix("https://"));
    stripped.unwrap_or(node).trim_end_matches('/')
}

/// Runs the calls of a command.
pub(crate) fn block_on<T>(call: impl Future<Output = Result<T>>) -> Result<T> {
    runtime::Builder::new_current_thread().enable_all().build()?.block_on(call)
}

/// How to ask for more than clients may see; `shown` chooses what proves that it may be seen.
fn operator_options(
    args: &OperatorArgs,
    config: Option<&ClusterConfig>,
    shown: fn(&OperatorArgs, Option<&ClusterConfig>) -> Option<String>,
) -> Result<ClientOptions> {
    let token = shown(args, config).map(|text| {
        Token::new(&text).ok_or_else(|| Usage("the secret is not visible ASCII".into()))
    });
    if token.is_none() {
        // The nodes will probably ask for it.
        let unread = config.into_iter().flat_map(|config| &config.warnings);
        unread.for_each(|reason| tracing::warn!("no secret or token is known: {reason}"));
    }
    let own = args.client_cert.as_deref().zip(args.client_key.as_deref());
    let ca = args.node.authority.ca.as_deref();
    let node = args.node.node.as_deref().unwrap_or_default();
    let options = Speaking { node, ca, own: Some(own) }.options(config)?;
    Ok(ClientOptions { operator_token: token.transpose()?, ..options })
}

/// What opens the paths of operators: a token for them, or else the cluster's secret.
fn shown_to_operators(args: &OperatorArgs, config: Option<&ClusterConfig>) -> Option<String> {
    let named = args.operator_token.as_ref().map(first_of);
    let known = || config?.access.operators.first().cloned();
    named
        .or_else(|| args.secret.cluster_secret.as_ref().map(first_of))
        .or_else(known)
        .or_else(|| shown_to_peers(args, config))
}

/// What opens the paths of peers: the first of the cluster's secrets.
fn shown_to_peers(args: &OperatorArgs, config: Option<&ClusterConfig>) -> Option<String> {
    let named = args.secret.cluster_secret.as_ref().map(first_of);
    named.or_else(|| config?.access.cluster_secrets.first().cloned())
}

fn first_of(secrets: &Secret) -> String {
    secrets.reveal().split_whitespace().next().unwrap_or_default().to_owned()
}

/// The configuration of a cluster that cannot be asked without it.
pub(crate) fn known_config(args: &NodeArgs) -> Result<ClusterConfig> {
    config(args)?.context("the nodes.json of the cluster is not known; name it with --config")
}

/// The configuration that was named, or else the usual one, if it is good.
fn config(args: &NodeArgs) -> Result<Option<ClusterConfig>> {
    if let Some(path) = &args.config {
        // The file of a node that has joined lists no nodes, and has the secret all the same.
        let of_joined = |error| {
            args.node
                .as_ref()
                .and_then(|_| ClusterConfig::load_to_join(Some(path), &Overrides::default()).ok())
                .ok_or(error)
        };
        return Ok(Some(ClusterConfig::load_for_client(path).or_else(of_joined)?));
    }
    let found = usual_config().map(ClusterConfig::load_for_client).transpose();
    Ok(found.unwrap_or_else(|error| {
        tracing::warn!("no address, secret or certificate is known: {error}");
        None
    }))
}
