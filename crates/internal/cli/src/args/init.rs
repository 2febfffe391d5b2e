//! The options of `quorate init`.

use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum, value_parser};

#[derive(Debug, Args)]
#[command(subcommand_negates_reqs = true)]
pub(crate) struct InitArgs {
    /// The IP address or DNS name of each host. Their ids are n1, n2 and so on, unless you write ID=HOST.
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
    /// Also write a HAProxy configuration for each of these hosts, and add them to the certificates.
    ///
    /// The files go to the directory `proxy`, or with several hosts to `proxy/HOST`. `init renew` can change the hosts.
    #[arg(
        long,
        global = true,
        env = "QUORATE_INIT_PROXY",
        value_name = "HOST",
        value_delimiter = ','
    )]
    pub(crate) proxy: Vec<String>,
    /// A DNS name with the addresses of all proxies, for `REDIS_URL` and the certificates.
    ///
    /// Redis clients need it to fail over.
    #[arg(long, global = true, env = "QUORATE_INIT_PROXY_NAME", value_name = "NAME")]
    pub(crate) proxy_name: Option<String>,
    /// The HTTP port of the proxies. Default: that of the nodes, which a proxy on one of their hosts cannot use.
    #[arg(long, global = true, env = "QUORATE_INIT_PROXY_PORT", value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    pub(crate) proxy_port: Option<u16>,
    /// The Redis port of the proxies. Default: that of the nodes.
    #[arg(long, global = true, env = "QUORATE_INIT_PROXY_REDIS_PORT", value_name = "PORT", value_parser = value_parser!(u16).range(1..))]
    pub(crate) proxy_redis_port: Option<u16>,
    /// How many days new certificates are valid.
    #[arg(long, global = true, env = "QUORATE_INIT_DAYS", default_value_t = 365, value_parser = value_parser!(u16).range(1..=3650))]
    pub(crate) days: u16,
    /// How many nodes to run on each host: 1 to 64, or `auto` if the hosts have the cores and memory of this machine.
    /// Default: 1, and for `add` the greatest number on a host.
    ///
    /// The nodes get ids like n1-1 and consecutive ports. On a new host they share a process. `auto` runs one node for
    /// every two cores and 2 GiB of memory.
    #[arg(long, global = true, env = "QUORATE_INIT_NODES_PER_HOST", value_name = "COUNT", value_parser = nodes_per_host)]
    pub(crate) nodes_per_host: Option<NodesPerHost>,
    /// The zones of the hosts, such as db1=a,db2=b,db3=c, or a,b,c in their order. Default: with several nodes per host, each host
    /// is a zone.
    #[arg(
        long,
        alias = "zones",
        global = true,
        env = "QUORATE_INIT_ZONE",
        value_delimiter = ',',
        value_name = "HOST=ZONE"
    )]
    pub(crate) zone: Vec<String>,
    /// Keep the archive and the daily backups in a bucket, instead of /var/backups/quorate.
    ///
    /// This option and --recipient are stored in archive.conf.
    #[arg(
        long,
        alias = "bucket",
        global = true,
        env = "QUORATE_INIT_ARCHIVE",
        value_name = "s3://BUCKET/PREFIX"
    )]
    pub(crate) archive: Option<String>,
    /// Encrypt the archive and the daily backups for this public key of `age-keygen`.
    ///
    /// Can be repeated, and replaces the earlier keys.
    #[arg(
        long,
        global = true,
        env = "QUORATE_INIT_RECIPIENT",
        value_name = "KEY",
        value_delimiter = ','
    )]
    pub(crate) recipient: Vec<String>,
    /// The port for HTTP and for peers.
    #[arg(long, env = "QUORATE_INIT_PORT", default_value_t = 9001, value_parser = value_parser!(u16).range(1..))]
    pub(crate) port: u16,
    /// The port for Redis clients.
    #[arg(long, env = "QUORATE_INIT_REDIS_PORT", default_value_t = 6379, value_parser = value_parser!(u16).range(1..))]
    pub(crate) redis_port: u16,
    /// The consistency of requests that name none. With `atomic`, a request that cannot be linearizable fails.
    ///
    /// `atomic` also sets `"suspend_after_s": 3600`.
    #[arg(long, env = "QUORATE_INIT_CONSISTENCY", value_name = "LEVEL", value_parser = ["default", "atomic", "plain"])]
    pub(crate) consistency: Option<String>,
    #[command(subcommand)]
    pub(crate) command: Option<InitCommand>,
}

pub(crate) const MAX_NODES_PER_HOST: usize = 64;

#[derive(Clone, Copy, Debug)]
pub(crate) enum NodesPerHost {
    Auto,
    Count(usize),
}

fn nodes_per_host(text: &str) -> Result<NodesPerHost, String> {
    match text.parse() {
        Ok(count @ 1..=MAX_NODES_PER_HOST) => Ok(NodesPerHost::Count(count)),
        _ if text == "auto" => Ok(NodesPerHost::Auto),
        _ => Err(format!("expected auto, or a number in 1..={MAX_NODES_PER_HOST}")),
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum InitCommand {
    /// Write the files of further nodes.
    Add {
        /// The IP address or DNS name of each host, or ID=HOST. A host that has nodes gets more, up to --nodes-per-host.
        #[arg(required = true, value_name = "HOST")]
        hosts: Vec<String>,
    },
    /// Write the files of a host that takes over the nodes, the proxy and the backups of a lost one.
    Replace {
        /// The address or the id of the host to replace.
        old: String,
        /// The IP address or DNS name of the new host, or ID=HOST. It may be that of the old one.
        new: String,
        /// The old host is still running, and hands over its data.
        #[arg(long, env = "QUORATE_INIT_RUNNING", value_parser = clap::builder::FalseyValueParser::new())]
        running: bool,
    },
    /// Issue new certificates and keys for all nodes.
    Renew,
    /// Create a new token for a role. The old ones stay valid until `quorate init revoke`.
    Rotate { role: Role },
    /// Remove all tokens of a role but the newest.
    Revoke { role: Role },
    /// Copy nodes.json, the secret, the tokens and archive.conf to the directories of the hosts, after you have edited
    /// them.
    ///
    /// This includes tls/ca.crt. The other subcommands copy these files too.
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
