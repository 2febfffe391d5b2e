//! The options of `quorate init`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum, value_parser};

#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
pub(crate) struct InitArgs {
    /// The IP address or DNS name of each node. Their ids are n1, n2 and so on, unless you write ID=HOST.
    #[arg(required = true, value_name = "HOST")]
    pub(crate) hosts: Vec<String>,
    /// The directory with the files of all hosts and the key of the certificate authority.
    #[arg(
        long,
        global = true,
        env = "QUORATE_INIT_DIR",
        default_value = "cluster",
        value_name = "DIR"
    )]
    pub(crate) dir: PathBuf,
    /// Also write a HAProxy configuration for this host, and add the host to the certificates.
    #[arg(long, global = true, env = "QUORATE_INIT_PROXY", value_name = "HOST")]
    pub(crate) proxy: Option<String>,
    /// How many days new certificates are valid.
    #[arg(long, global = true, env = "QUORATE_INIT_DAYS", default_value_t = 365, value_parser = value_parser!(u16).range(1..=3650))]
    pub(crate) days: u16,
    /// The port for HTTP and for peers.
    #[arg(long, env = "QUORATE_INIT_PORT", default_value_t = 9001, value_parser = value_parser!(u16).range(1..))]
    pub(crate) port: u16,
    /// The port for Redis clients.
    #[arg(long, env = "QUORATE_INIT_REDIS_PORT", default_value_t = 6379, value_parser = value_parser!(u16).range(1..))]
    pub(crate) redis_port: u16,
    #[command(subcommand)]
    pub(crate) command: Option<InitCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum InitCommand {
    /// Write the directory of a further node.
    Add {
        /// Its IP address or DNS name, or ID=HOST.
        host: String,
    },
    /// Issue new certificates and keys for all nodes.
    Renew,
    /// Create a new token for a role. The old ones stay valid until `quorate init revoke`.
    Rotate { role: Role },
    /// Remove all tokens of a role but the newest.
    Revoke { role: Role },
    /// Copy nodes.json, the secret and the tokens to the directories of the nodes, after you have edited them.
    Update,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum Role {
    Client,
    Operator,
    Monitoring,
}

impl Role {
    pub(crate) const fn file(self) -> &'static str {
        match self {
            Self::Client => "client.token",
            Self::Operator => "operator.token",
            Self::Monitoring => "monitoring.token",
        }
    }
}
