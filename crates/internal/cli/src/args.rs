//! The commands of the binary. The modules below define their options.

mod bench;
mod cluster;
mod connection;
mod data;
mod health;
mod history;
#[cfg(feature = "tls")]
pub(crate) mod init;
mod key_syntax;
mod membership;
#[cfg(test)]
#[cfg(all(feature = "encryption", feature = "redis", feature = "s3"))]
mod reference;
mod restore;
mod retries;
pub(crate) mod serve;
mod transaction;
mod transfer;
mod update;

use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use tracing_subscriber::filter::LevelFilter;

pub(crate) use self::{
    bench::*, cluster::*, connection::*, data::*, health::*, history::*, membership::*, restore::*,
    retries::*, serve::*, transaction::*, transfer::*, update::*,
};

/// Quorate, a leaderless replicated key-value store.
///
/// Most options also have an environment variable, which the command's help shows. A variable with a command's name,
/// such as QUORATE_GET_JSON, applies only to that command. One without it, such as QUORATE_DATA_DIR, applies to every
/// command that lists it, and can be overridden for one command, as in QUORATE_SERVE_DATA_DIR.
///
/// The exit code is 0 on success, 1 on failure, and 2 on invalid usage.
#[derive(Debug, Parser)]
#[command(name = "quorate", version)]
pub(crate) struct Cli {
    /// The level of the log on stderr: off, error, warn, info, debug or trace.
    #[arg(long, global = true, env = "QUORATE_LOG", default_value = "info", value_name = "LEVEL")]
    pub(crate) log: LevelFilter,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run a cluster on this machine until you press Ctrl-C.
    Cluster(ClusterArgs),
    /// Write the files for a production cluster with TLS and tokens, in one directory per host.
    #[cfg(feature = "tls")]
    Init(init::InitArgs),
    /// Run one node until it receives SIGTERM or SIGINT.
    Serve(Box<ServeArgs>),
    /// Store a value.
    Put(PutArgs),
    /// Print a value. If the key does not exist, print nothing and exit with 1.
    Get(KeyArgs),
    /// Delete a key, or all keys with a prefix.
    Delete(DeleteArgs),
    /// Atomically add a number to a counter, and print its new value.
    ///
    /// A key without a value counts as 0. If the value is not an integer or the sum would overflow, nothing changes and
    /// the command exits with 1. Without --safe-retries, an add with an unknown outcome is not retried.
    Add(AddArgs),
    /// Change or remove the expiry time of a value. If the key has no value, exit with 1.
    Expire(ExpireArgs),
    /// Read and write several keys atomically, as in: transaction add alice -10 add bob 10
    ///
    /// The items run in order. If one fails, nothing is written and the command exits with 1. Without --safe-retries, a
    /// transaction with an unknown outcome is not retried. Each get and add prints a line with its key, a tab and the value,
    /// or only the key if it is absent.
    Transaction(TransactionArgs),
    /// List the keys with a prefix, in byte order.
    ///
    /// Exits with 1 if too few nodes respond for a complete list.
    List(ListArgs),
    /// Print the changes to the keys with a prefix until you press Ctrl-C.
    ///
    /// Each line has `put` or `delete`, a tab and the key. The last change of every key is printed, but earlier ones
    /// may be skipped, and expiry prints nothing. If a node fails, the command continues at another one.
    Watch(WatchArgs),
    /// Show the state of all nodes.
    Status(StatusArgs),
    /// Show the hottest, most contended and largest keys, the slowest requests, and the busiest clients and tokens of the cluster.
    ///
    /// On a terminal, the view is updated until you press Ctrl-C.
    Top(TopArgs),
    /// Check whether one node is ready, and exit with 1 if it is not. Intended for container health checks.
    Probe(ProbeArgs),
    /// Check whether every key keeps its quorums without some nodes, or wait until it does.
    ///
    /// Exits with 0 if the nodes can be stopped. Otherwise lists the requests that would fail and the causes, and exits
    /// with 1. Run it right before each stop or restart.
    OkToStop(OkToStopArgs),
    /// Check whether all replicas are equal, or wait until they are.
    ///
    /// Exits with 0 if they are equal. Otherwise lists what differs or is unknown, and exits with 1.
    Converge(ConvergeArgs),
    /// Archive every change of the cluster, back it up into a file, or back up one node into its data directory.
    Backup(BackupArgs),
    /// Show the times that an archive can restore, or the versions that a key has had.
    ///
    /// Exits with 1 if a file of the archive is missing or damaged.
    History(HistoryArgs),
    /// Take back the changes between two times, and keep all later ones.
    ///
    /// A key that was changed again afterwards is a conflict. It is listed and left as it is, and the command exits with 1.
    /// Keys that transactions have written together are undone together, or not at all.
    Undo(UndoArgs),
    /// Verify a node's backup and create a data directory from it.
    Restore(RestoreArgs),
    /// Stop a rebuilding node from waiting for a peer whose data is permanently lost.
    Gone(GoneArgs),
    /// Finish a rolling upgrade to this version.
    ///
    /// Until the upgrade is finished, nodes can be downgraded, and requests that use features of the new version are
    /// rejected.
    #[command(subcommand)]
    Upgrade(UpgradeCommand),
    /// Show the cluster's members and any change in progress; add, remove and replace nodes.
    Layout(LayoutArgs),
    /// Export all values of a cluster as JSON lines.
    Export(ExportArgs),
    /// Import JSON lines from `quorate export`, one second of an archive, a Redis server, or mini-dynamo data directories.
    ///
    /// If the cluster already has keys, choose --merge or --overwrite. An interrupted import continues without them.
    Import(ImportArgs),
    /// Check every file of a stopped node, explain any problems, and optionally salvage the readable data.
    ///
    /// Exits with 0 if there are no problems, 1 if there are, and 2 if the check or repair could not run.
    Doctor(DoctorArgs),
    /// Benchmark a cluster, and report throughput, latency and failures.
    ///
    /// Writes keys that start with --key-prefix, and does not delete them. Ctrl-C ends the run early. Exits with 1 if
    /// no node is reachable, no operation succeeded, or the sum of `--mix add` is wrong or cannot be read.
    Bench(Box<BenchArgs>),
    /// Print a shell completion script.
    ///
    /// For bash: `quorate completions bash > ~/.local/share/bash-completion/completions/quorate`
    Completions(CompletionsArgs),
    /// Write the man pages to a directory.
    #[command(hide = true)]
    Man(ManArgs),
}

#[derive(Debug, Args)]
pub(crate) struct CompletionsArgs {
    pub(crate) shell: clap_complete::Shell,
}

#[derive(Debug, Args)]
pub(crate) struct ManArgs {
    /// The output directory, which must exist.
    pub(crate) dir: PathBuf,
}

#[cfg(test)]
pub(crate) mod tests {
    use std::{fmt, time::Duration};

    use clap::{Arg, CommandFactory};
    use quorate_client::{Consistency, Replicas};
    use quorate_load::Mix;
    use quorate_server::config::{Overrides, SyncPolicy};

    use super::*;
    use crate::environment::specific_variable;

    /// The options that read a general variable, by command. Only a new command may extend this list: an option that is
    /// added to a released command reads only its command-specific variable. `NODE` and `OPERATOR` stand for the
    /// connection options.
    #[rustfmt::skip]
    const GENERAL: &[(&str, &str)] = &[
        ("cluster", "nodes data-dir base-port config show-logs cluster-secret insecure"),
        ("cluster add", "data-dir OPERATOR"),
        ("cluster remove", "data-dir OPERATOR"),
        ("cluster kill", "data-dir"),
        ("cluster start", "data-dir"),
        ("serve", "id config data-dir new-cluster listen join join-as threads snapshot-interval \
            anti-entropy anti-entropy-interval anti-entropy-max sync hint-ttl timeout \
            allowed-hosts cluster-secret insecure"),
        ("put", "if-absent if-match ttl type wait-owners timeout verbose NODE token"),
        ("get", "wait if-none-match verbose NODE token"),
        ("delete", "yes verbose NODE token if-match"),
        ("add", "verbose NODE token"),
        ("expire", "verbose NODE token"),
        ("transaction", "NODE token"),
        ("list", "versions null NODE token"),
        ("watch", "versions null NODE token"),
        ("status", "json check OPERATOR"),
        ("top", "OPERATOR"),
        ("probe", "NODE"),
        ("ok-to-stop", "OPERATOR"),
        ("converge", "wait timeout OPERATOR"),
        ("backup", "all OPERATOR token"),
        ("restore", "id"),
        ("gone", "OPERATOR"),
        ("upgrade finish", "OPERATOR"),
        ("layout", "OPERATOR"),
        ("layout change", "add remove lost weight zone n r w yes on-epoch OPERATOR"),
        ("layout force", "add remove lost weight zone n r w yes on-epoch OPERATOR"),
        ("layout wait", "timeout OPERATOR"),
        ("layout abort", "OPERATOR"), ("layout suspend", "timeout OPERATOR"),
        ("export", "prefix output compact OPERATOR token"),
        ("import", "from-reference NODE token"),
        ("undo", "NODE token"),
        ("doctor", "repair json"),
        ("bench", "mix conditions distribution keys key-prefix value-bytes seed load connections rate \
            arrivals max-outstanding secs warm-up nodes config ca r w consistency timeout token \
            json html quiet progress"),
    ];

    /// The options that are too dangerous to be set by a variable.
    const WITHOUT_VARIABLE: &[&str] = &[
        "import --overwrite",
        "import --merge",
        "backup --unfollow",
        "put --safe-retries",
        "put --idempotency-key",
        "delete --safe-retries",
        "delete --idempotency-key",
        "add --safe-retries",
        "add --idempotency-key",
        "expire --safe-retries",
        "expire --idempotency-key",
        "transaction --safe-retries",
        "transaction --idempotency-key",
    ];

    /// An option that the help lists.
    pub(crate) struct CommandOption {
        /// The command and its subcommand, if any, such as `layout change`.
        path: String,
        long: String,
        pub(crate) arg: Arg,
    }

    impl CommandOption {
        fn command(&self) -> &str {
            self.path.split(' ').next().unwrap()
        }

        fn general_variable(&self) -> String {
            format!("QUORATE_{}", self.long.replace('-', "_").to_uppercase())
        }

        pub(crate) fn specific_variable(&self) -> String {
            specific_variable(self.command(), &self.general_variable())
        }
    }

    impl fmt::Display for CommandOption {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "{} --{}", self.path, self.long)
        }
    }

    /// Returns the options of all commands and their subcommands.
    pub(crate) fn options() -> Vec<CommandOption> {
        let cli = Cli::command();
        let mut commands: Vec<_> =
            cli.get_subcommands().map(|it| (it.get_name().to_owned(), it)).collect();
        let mut options = Vec::new();
        while let Some((path, command)) = commands.pop() {
            commands.extend(command.get_subcommands().map(|it| (format!("{path} {it}"), it)));
            for arg in command.get_arguments().filter(|arg| !arg.is_hide_set()) {
                let Some(long) = arg.get_long().map(str::to_owned) else { continue };
                options.push(CommandOption { path: path.clone(), long, arg: arg.clone() });
            }
        }
        options
    }

    fn overrides(options: &[&str]) -> Overrides {
        let args = ["quorate", "serve", "--id", "n1"].iter().chain(options);
        match Cli::try_parse_from(args).unwrap().command {
            Command::Serve(serve) => serve.overrides.into(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_arguments_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn options_added_to_a_released_command_read_only_their_command_specific_variable() {
        for option in options() {
            let general = GENERAL.iter().find(|(path, _)| *path == option.path);
            let general = general
                .map_or("", |(_, options)| options)
                .replace("OPERATOR", "NODE client-cert client-key operator-token cluster-secret")
                .replace("NODE", "node config ca");
            // A variable would accept a doubt for every later command.
            let expected = if option.long == "accept"
                || WITHOUT_VARIABLE.contains(&option.to_string().as_str())
            {
                None
            } else if general.split(' ').any(|long| long == option.long) {
                Some(option.general_variable())
            } else {
                Some(option.specific_variable())
            };
            let declared = option.arg.get_env().and_then(|name| name.to_str());
            assert_eq!(declared, expected.as_deref(), "{option}");
        }
    }

    #[test]
    fn overrides_are_typed() {
        let expected = Overrides {
            snapshot_interval: Some(Duration::from_secs(3)),
            anti_entropy: Some(false),
            anti_entropy_interval: Some(Duration::from_millis(1500)),
            anti_entropy_max_per_tick: Some(200),
            sync: Some(SyncPolicy::Os),
            hint_ttl: Some(Duration::ZERO),
            allowed_hosts: vec!["a.test".to_owned(), "b.test".to_owned()],
            ..Overrides::default()
        };
        let options = "--snapshot-interval 3 --anti-entropy false --anti-entropy-interval 1500ms \
            --anti-entropy-max 200 --sync os --hint-ttl 0 --allowed-hosts a.test,b.test";
        assert_eq!(overrides(&options.split_whitespace().collect::<Vec<_>>()), expected);
    }

    #[test]
    fn a_switch_without_a_value_is_on() {
        assert_eq!(overrides(&["--anti-entropy"]).anti_entropy, Some(true));
        assert_eq!(overrides(&["--anti-entropy=false"]).anti_entropy, Some(false));
        assert_eq!(overrides(&[]).anti_entropy, None);
    }

    fn bench(options: &[&str]) -> Result<BenchArgs, String> {
        let args = ["quorate", "bench"].iter().chain(options);
        match Cli::try_parse_from(args).map_err(|error| error.to_string())?.command {
            Command::Bench(bench) => Ok(*bench),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn what_to_measure_is_typed() {
        let options = "--mix D --rate 1e4 --value-bytes 10-20 --secs 500ms --r all --w 2 \
            --consistency atomic --json --nodes a:1,b:2";
        let args = bench(&options.split_whitespace().collect::<Vec<_>>()).unwrap();
        assert_eq!(
            (args.mix, args.rate, args.value_bytes),
            (BenchMix::Standard(Mix::D), Some(1e4), 10..=20)
        );
        assert_eq!((args.r, args.w), (Some(Replicas::All), Some(Replicas::Count(2))));
        assert_eq!(args.consistency.unwrap().consistency, Some(Consistency::Atomic));
        assert_eq!((args.secs, args.json), (Duration::from_millis(500), Some("-".into())));
        assert_eq!(args.nodes, ["a:1", "b:2"]);
        assert_eq!(bench(&["--json", "x.json"]).unwrap().json, Some("x.json".into()));
    }

    #[test]
    fn what_cannot_be_measured_is_refused_with_what_to_write() {
        for (option, value, says) in [
            ("--mix", "e", "is none of a, b, c, d, f, get, put, insert, delete"),
            ("--distribution", "normal", "is none of uniform, zipfian, latest"),
            ("--arrivals", "late", "is none of constant, poisson"),
            ("--value-bytes", "9-1", "a range like 100-1000"),
            ("--r", "some", "one, quorum or all"),
            ("--consistency", "strong", "eventual, quorum or atomic"),
        ] {
            let error = bench(&[option, value]).unwrap_err();
            assert!(error.contains(says), "{error}");
        }
    }

    #[test]
    fn values_may_begin_with_a_dash_and_options_may_follow() {
        let cli = Cli::try_parse_from(["quorate", "put", "k", "-5", "--node", "x:1"]).unwrap();
        let Command::Put(put) = cli.command else { panic!("{cli:?}") };
        assert_eq!(put.value.unwrap(), "-5");
        assert_eq!(put.client.node.node.unwrap(), ["x:1"]);
    }
}
