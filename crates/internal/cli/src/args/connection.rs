//! The options with which commands connect and authenticate to a cluster.

use std::path::PathBuf;

use clap::Args;
use quorate_server::config::Secret;

#[derive(Clone, Debug, Args)]
pub(crate) struct SecretArgs {
    /// The secret shared by all nodes, or two secrets separated by a space during rotation. Prefer
    /// QUORATE_CLUSTER_SECRET, because other users can see command lines.
    #[arg(long, env = "QUORATE_CLUSTER_SECRET", value_parser = secret, value_name = "SECRET")]
    pub(crate) cluster_secret: Option<Secret>,
}

#[derive(Clone, Debug, Args)]
pub(crate) struct NodeArgs {
    /// The nodes to try, in order, until one responds. Repeat the option, or separate addresses with commas. Default:
    /// the configured nodes, or 127.0.0.1:9001 to 9003 if there is no configuration.
    #[arg(long, env = "QUORATE_NODE", value_delimiter = ',', value_name = "ADDRS")]
    pub(crate) node: Option<Vec<String>>,
    /// The nodes.json with the cluster's addresses, secret and certificates. Default: ./nodes.json, then
    /// data/nodes.json, then /etc/quorate/nodes.json.
    ///
    /// With this option, QUORATE_NODE is ignored.
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) authority: AuthorityArgs,
}

impl NodeArgs {
    /// The addresses or URLs given with `--node`, without spaces around them.
    pub(crate) fn addresses(&self) -> impl Iterator<Item = &str> + Clone {
        self.node.iter().flatten().map(|node| node.trim()).filter(|node| !node.is_empty())
    }
}

/// The option for authenticating as a client.
#[derive(Clone, Debug, Args)]
pub(crate) struct TokenArgs {
    /// The client token, if the cluster requires one. Prefer QUORATE_TOKEN, because other users can see command
    /// lines.
    #[arg(long, env = "QUORATE_TOKEN", value_parser = secret, value_name = "TOKEN")]
    pub(crate) token: Option<Secret>,
}

/// The connection options of commands that read or write values.
#[derive(Debug, Args)]
pub(crate) struct ClientArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    #[command(flatten)]
    pub(crate) token: TokenArgs,
}

/// The option for verifying the nodes' certificates.
#[derive(Clone, Debug, Args)]
pub(crate) struct AuthorityArgs {
    /// Use TLS and trust this certificate authority. Default: `tls.ca` in the configuration.
    #[arg(long, env = "QUORATE_CA", value_name = "FILE")]
    pub(crate) ca: Option<PathBuf>,
}

/// The connection options of operator commands.
#[derive(Clone, Debug, Args)]
pub(crate) struct OperatorArgs {
    #[command(flatten)]
    pub(crate) node: NodeArgs,
    /// The client certificate, for clusters without a secret. Default: the certificate of a node in the
    /// configuration.
    #[arg(long, env = "QUORATE_CLIENT_CERT", value_name = "FILE", requires = "client_key")]
    pub(crate) client_cert: Option<PathBuf>,
    /// The private key for --client-cert.
    #[arg(long, env = "QUORATE_CLIENT_KEY", value_name = "FILE", requires = "client_cert")]
    pub(crate) client_key: Option<PathBuf>,
    /// An operator token to send instead of the cluster secret. Prefer QUORATE_OPERATOR_TOKEN, because other users
    /// can see command lines.
    #[arg(long, env = "QUORATE_OPERATOR_TOKEN", value_parser = secret, value_name = "TOKEN")]
    pub(crate) operator_token: Option<Secret>,
    #[command(flatten)]
    pub(crate) secret: SecretArgs,
}

fn secret(text: &str) -> Result<Secret, String> {
    Ok(Secret::new(text))
}
