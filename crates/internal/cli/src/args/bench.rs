//! The options of `quorate bench`.

use std::{ops::RangeInclusive, path::PathBuf, time::Duration};

use clap::Args;
use quorate_client::{Quorums, Replicas};
use quorate_load::{Arrivals, Distribution, Mix};
use quorate_server::config::parse_duration;

use super::{
    AuthorityArgs, TokenArgs,
    data::{consistency, replicas},
};

#[derive(Debug, Args)]
pub(crate) struct BenchArgs {
    /// A YCSB workload (a, b, c, d or f), or a single operation (get, put, insert, delete or add).
    ///
    /// With add, each operation adds 1 to a counter, and --load, --value-bytes and --conditions do not apply. After the
    /// run, the sum of the counters must have grown by the number of acknowledged adds, including the warm-up, plus at
    /// most those with an unknown outcome. No other client may write the counters meanwhile. In JSON output, the object
    /// `sum` has the fields `acknowledged`, `indeterminate`, `increase`, `error` and `is_correct`.
    #[arg(long, env = "QUORATE_MIX", default_value = "a", value_parser = mix)]
    pub(crate) mix: BenchMix,
    /// Use conditional writes for inserts and read-modify-writes, so that they fail if the value has changed.
    ///
    /// Failed conditions are reported as refused.
    #[arg(long, env = "QUORATE_CONDITIONS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) conditions: bool,
    /// The key distribution: uniform, zipfian or latest. Default: as in YCSB for its workloads, otherwise uniform.
    #[arg(long, env = "QUORATE_DISTRIBUTION", value_name = "NAME")]
    pub(crate) distribution: Option<Distribution>,
    /// The number of keys.
    ///
    /// With --mix add, the default is 1.
    #[arg(
        long,
        env = "QUORATE_KEYS",
        default_value_t = 100_000,
        default_value_if("mix", "add", "1"),
        value_name = "COUNT"
    )]
    pub(crate) keys: u64,
    /// The prefix of all keys.
    ///
    /// Each key is this prefix and a number. With --mix add, the default is bench-counter-.
    #[arg(
        long,
        env = "QUORATE_KEY_PREFIX",
        default_value = "bench-",
        default_value_if("mix", "add", "bench-counter-"),
        value_name = "TEXT"
    )]
    pub(crate) key_prefix: String,
    /// The value size in bytes, or a range such as 100-1000.
    #[arg(long, env = "QUORATE_VALUE_BYTES", default_value = "100", value_parser = lengths, value_name = "BYTES")]
    pub(crate) value_bytes: RangeInclusive<usize>,
    /// The random seed.
    ///
    /// The same seed generates the same operations.
    #[arg(long, env = "QUORATE_SEED", default_value_t = 1)]
    pub(crate) seed: u64,
    /// Write all keys before the run.
    #[arg(long, env = "QUORATE_LOAD", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) load: bool,
    /// The number of connections, spread over the nodes.
    ///
    /// Each runs one operation at a time.
    #[arg(long, env = "QUORATE_CONNECTIONS", default_value_t = 64, value_name = "COUNT")]
    pub(crate) connections: usize,
    /// Run an open loop: start this many operations per second, however long they take.
    ///
    /// Latency is then measured from each operation's scheduled start. By default, each connection starts an operation
    /// when its previous one completes.
    #[arg(long, env = "QUORATE_RATE", value_name = "OPS")]
    pub(crate) rate: Option<f64>,
    /// The spacing of open-loop operations: constant or poisson.
    #[arg(long, env = "QUORATE_ARRIVALS", default_value_t = Arrivals::Constant, value_name = "NAME")]
    pub(crate) arrivals: Arrivals,
    /// The maximum number of open-loop operations that are waiting or running.
    ///
    /// Further ones are dropped and reported as shed.
    #[arg(long, env = "QUORATE_MAX_OUTSTANDING", default_value_t = 65_536, value_name = "COUNT")]
    pub(crate) max_outstanding: usize,
    /// The duration of the measurement.
    #[arg(long, env = "QUORATE_SECS", default_value = "10", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) secs: Duration,
    /// The duration of the warm-up before the measurement.
    #[arg(long, env = "QUORATE_WARM_UP", default_value = "2", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) warm_up: Duration,
    /// Node addresses, separated by commas. Default: the nodes in the configuration.
    ///
    /// --node is an alias, and QUORATE_NODE applies if QUORATE_NODES has no addresses.
    #[arg(
        long,
        visible_alias = "node",
        env = "QUORATE_NODES",
        value_delimiter = ',',
        value_name = "ADDRS"
    )]
    pub(crate) nodes: Vec<String>,
    /// The cluster's nodes.json.
    ///
    /// Default: ./nodes.json, then data/nodes.json, then /etc/quorate/nodes.json. Without any, the nodes are 127.0.0.1:9001 to 9003.
    #[arg(long, env = "QUORATE_CONFIG", value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) authority: AuthorityArgs,
    /// The read quorum: a number, one, quorum or all.
    #[arg(long, env = "QUORATE_R", value_parser = replicas, value_name = "COUNT")]
    pub(crate) r: Option<Replicas>,
    /// The write quorum: a number, one, quorum or all.
    #[arg(long, env = "QUORATE_W", value_parser = replicas, value_name = "COUNT")]
    pub(crate) w: Option<Replicas>,
    /// The consistency mode: eventual, local, plain, quorum or atomic.
    #[arg(long, env = "QUORATE_CONSISTENCY", value_parser = consistency, value_name = "LEVEL")]
    pub(crate) consistency: Option<Quorums>,
    /// Send each read and unconditional write to an owner of its key, like a client that knows the ring.
    #[arg(long, env = "QUORATE_BENCH_ROUTE_TO_OWNERS", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) route_to_owners: bool,
    /// The request deadline, such as 800ms.
    ///
    /// By default, the nodes use their configured deadline and the client waits 2s.
    #[arg(long, env = "QUORATE_TIMEOUT", value_parser = parse_duration, value_name = "TIME")]
    pub(crate) timeout: Option<Duration>,
    #[command(flatten)]
    pub(crate) token: TokenArgs,
    /// Write the full report as JSON to this file, or to stdout if the name is omitted or -.
    #[arg(long, env = "QUORATE_JSON", num_args = 0..=1, default_missing_value = "-", value_name = "FILE")]
    pub(crate) json: Option<PathBuf>,
    /// Write the full report to this file as HTML with charts.
    #[arg(long, env = "QUORATE_HTML", value_name = "FILE")]
    pub(crate) html: Option<PathBuf>,
    /// Do not show progress.
    #[arg(long, env = "QUORATE_QUIET", value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) quiet: bool,
    /// Show progress even if stderr is not a terminal.
    #[arg(long, env = "QUORATE_PROGRESS", conflicts_with = "quiet",
          value_parser = clap::builder::FalseyValueParser::new())]
    pub(crate) progress: bool,
}

/// The value of `--mix`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BenchMix {
    Standard(Mix),
    Add,
}

/// Parses `--mix`. Only a lowercase `add` is accepted, because the defaults of other options match that text.
fn mix(text: &str) -> Result<BenchMix, String> {
    match text {
        "add" => Ok(BenchMix::Add),
        _ => text.parse().map(BenchMix::Standard).map_err(|error| format!("{error}, add")),
    }
}

/// Parses a length in bytes (`100`) or an inclusive range of lengths (`100-1000`).
fn lengths(text: &str) -> Result<RangeInclusive<usize>, String> {
    let (least, most) = text.split_once('-').unwrap_or((text, text));
    let lengths = least.parse().ok().zip(most.parse().ok()).map(|(least, most)| least..=most);
    let lengths = lengths.filter(|lengths| !lengths.is_empty());
    lengths
        .ok_or_else(|| "expected a number of bytes like 100, or a range like 100-1000".to_owned())
}
