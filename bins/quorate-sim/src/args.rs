use std::{fmt, num::NonZeroU8, ops::Range};

use clap::{Args, Parser, Subcommand};
use quorate_simulator::{ElasticMix, Fault, Profile, Scenario, Site};

/// Simulates clusters in virtual time, injects faults that depend on a seed, and checks Quorate's guarantees.
///
/// Exits with 0 if all checks pass, 1 if a guarantee is violated, and 2 for a usage error.
#[derive(Debug, Parser)]
#[command(name = "quorate-sim", version)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Run many seeds.
    Run {
        /// A half-open range of seeds, such as 0..1000.
        #[arg(long, value_parser = parse_seeds, default_value = "0..1000")]
        seeds: Range<u64>,
        /// The number of seeds to run in parallel.
        #[arg(long, default_value = "2")]
        jobs: NonZeroU8,
        #[command(flatten)]
        options: RunOptions,
        /// Also fail if the seeds did not reach every fault, injection site and rare state of the profile.
        #[arg(long)]
        covering: bool,
        /// Also fail if the invariant `available` has checked too few requests, or excused too many. Needs about 30 seeds.
        #[arg(long)]
        strict: bool,
    },
    /// Replay one seed and print every event.
    Replay {
        /// The seed.
        seed: u64,
        #[command(flatten)]
        options: RunOptions,
        #[command(flatten)]
        changes: Changes,
        /// Print only the result.
        #[arg(long)]
        brief: bool,
    },
    /// Print the hash of each seed's events, to compare processes, builds and machines.
    Hashes {
        /// A half-open range of seeds, such as 0..200.
        #[arg(long, value_parser = parse_seeds, default_value = "0..200")]
        seeds: Range<u64>,
        #[command(flatten)]
        options: RunOptions,
    },
    /// Shrink a failing seed: find fewer faults, requests, clients, keys and nodes that still violate a guarantee.
    Shrink {
        /// The seed.
        seed: u64,
        #[command(flatten)]
        options: RunOptions,
    },
    /// List the profiles, or show the faults of one profile with the meaning and range of each fault's parameter.
    Profiles {
        /// The profile.
        #[arg(value_parser = parse_profile)]
        profile: Option<Profile>,
    },
    /// Run clusters whose nodes join, leave and are replaced.
    Layouts {
        /// Add clients that watch prefixes.
        #[arg(long)]
        watchers: bool,
        /// Add clients that write with contexts, and for a third of the seeds also clients that watch prefixes.
        #[arg(long, conflicts_with = "watchers")]
        siblings: bool,
        /// Send updates, conditional writes and atomic requests for hot keys.
        #[arg(long, conflicts_with_all = ["watchers", "siblings"])]
        updates: bool,
        /// Complete reads late and out of order. The seed decides which further clients there are.
        #[arg(long, conflicts_with_all = ["watchers", "siblings", "updates"])]
        late_reads: bool,
        /// A half-open range of seeds, such as 0..100.
        #[arg(long, value_parser = parse_seeds, default_value = "0..100")]
        seeds: Range<u64>,
        /// The number of seeds to run in parallel.
        #[arg(long, default_value = "2")]
        jobs: NonZeroU8,
        /// Run only one event mix: calm, disks, hints, horizons, votes, sizes, conditions or expiry. `--seeds` then
        /// numbers the seeds of that mix.
        #[arg(long, value_parser = |name: &str| ElasticMix::named(name).ok_or("no such mix"))]
        mix: Option<ElasticMix>,
        /// Print every event.
        #[arg(long)]
        log: bool,
    },
    /// Run clusters that lose all disks, and are restored from node backups of different ages.
    Restores {
        /// A half-open range of seeds, such as 0..100.
        #[arg(long, value_parser = parse_seeds, default_value = "0..100")]
        seeds: Range<u64>,
        /// The number of seeds to run in parallel.
        #[arg(long, default_value = "2")]
        jobs: NonZeroU8,
        /// Print every event.
        #[arg(long)]
        log: bool,
    },
    /// Enable planted bugs one at a time, and check that each is found. Needs a build with `--features planted-bugs`.
    Bugs(BugHunt),
    /// Print a seed that finds each planted bug, keeping the recorded one if it still does.
    BugSeeds,
    /// Print the round trips, syncs and peer traffic of each kind of request.
    Costs,
    /// Print the peer messages of requests and of idle nodes, on 3 to 100 nodes.
    Scaling,
    /// Check that stored data levels off under steady traffic of keys that expire or are deleted.
    Steady {
        /// A half-open range of seeds, such as 0..16.
        #[arg(long, value_parser = parse_seeds, default_value = "0..16")]
        seeds: Range<u64>,
    },
}

/// Which planted bugs to search for, and how many seeds to try.
#[derive(Clone, Debug, Args)]
pub(crate) struct BugHunt {
    /// The bugs, by name; all of them if none is named.
    pub(crate) names: Vec<String>,
    /// The maximum number of seeds that one search may try.
    #[arg(long, default_value = "2000")]
    pub(crate) seeds: u64,
    /// The first seed to try.
    #[arg(long, default_value = "0")]
    pub(crate) from: u64,
    /// The number of independent searches per bug. The output shows the median number of seeds that they needed.
    #[arg(long, default_value = "5")]
    pub(crate) starts: NonZeroU8,
    /// The number of bugs to search for in parallel.
    #[arg(long, default_value = "2")]
    pub(crate) jobs: NonZeroU8,
    /// Use this profile instead of the one that is recorded for each bug.
    #[arg(long, value_parser = parse_profile)]
    pub(crate) profile: Option<Profile>,
}

/// How a seed is run.
#[derive(Clone, Debug, Args)]
pub(crate) struct RunOptions {
    /// The faults and the workload; see `profiles`.
    #[arg(long, value_parser = parse_profile, default_value = "default")]
    pub(crate) profile: Profile,
    /// Check that a part of the cluster with a quorum serves requests without the rest.
    #[arg(long)]
    pub(crate) liveness: bool,
    /// Complete reads late and out of order, as if the data did not fit in memory.
    #[arg(long)]
    pub(crate) late_reads: bool,
    /// Use replica groups, and enough nodes for two. A profile with layout changes also adopts, splits and drops groups.
    #[arg(long)]
    pub(crate) groups: bool,
    /// Put the nodes on three hosts, which fail and are suspended as a whole.
    #[arg(long, requires = "groups")]
    pub(crate) hosts: bool,
}

/// Overrides for the scenario that a seed produces.
#[derive(Clone, Debug, Default, Args)]
pub(crate) struct Changes {
    /// Faults to disable, as a comma-separated list of names.
    #[arg(long, value_delimiter = ',', value_parser = parse_fault)]
    without: Vec<Fault>,
    /// Injection sites for rare behavior to disable, as a comma-separated list of names.
    #[arg(long, value_delimiter = ',', value_parser = parse_site)]
    without_sites: Vec<Site>,
    /// How many requests clients make.
    #[arg(long)]
    operations: Option<u64>,
    /// How many clients there are.
    #[arg(long)]
    clients: Option<usize>,
    /// How many keys the clients use.
    #[arg(long)]
    keys: Option<u64>,
    /// How many nodes there are. A value below the number of replicas is raised to it.
    #[arg(long)]
    nodes: Option<usize>,
    /// The share of requests that allow a sloppy quorum.
    #[arg(long)]
    sloppy: Option<f64>,
    /// The share of requests that use a random R and W.
    #[arg(long)]
    odd_quorums: Option<f64>,
    /// The share of values that are 100 KiB large.
    #[arg(long)]
    huge: Option<f64>,
}

impl Changes {
    /// The overrides that turn the scenario `whole` into its shrunk form `small`.
    pub(crate) fn between(whole: &Scenario, small: &Scenario) -> Self {
        fn if_other<T: Copy + PartialEq>(before: &T, after: &T) -> Option<T> {
            (before != after).then_some(*after)
        }
        let gone = |fault: &&Fault| !small.faults.contains_key(fault);
        Self {
            without: whole.faults.keys().filter(gone).copied().collect(),
            without_sites: whole.sites.difference(&small.sites).copied().collect(),
            operations: if_other(&whole.operations, &small.operations),
            clients: if_other(&whole.clients, &small.clients),
            keys: if_other(&whole.keys, &small.keys),
            nodes: if_other(&whole.nodes, &small.nodes),
            sloppy: if_other(&whole.sloppy, &small.sloppy),
            odd_quorums: if_other(&whole.odd_quorums, &small.odd_quorums),
            huge: if_other(&whole.huge, &small.huge),
        }
    }

    /// Applies the overrides to a scenario.
    pub(crate) fn apply(&self, mut scenario: Scenario) -> Scenario {
        scenario.faults.retain(|fault, _| !self.without.contains(fault));
        scenario.sites.retain(|site| !self.without_sites.contains(site));
        scenario.operations = self.operations.unwrap_or(scenario.operations);
        scenario.clients = self.clients.unwrap_or(scenario.clients).max(1);
        scenario.keys = self.keys.unwrap_or(scenario.keys).max(1);
        scenario.nodes = self.nodes.unwrap_or(scenario.nodes).max(scenario.owners).max(2);
        scenario.sloppy = self.sloppy.unwrap_or(scenario.sloppy);
        scenario.odd_quorums = self.odd_quorums.unwrap_or(scenario.odd_quorums);
        scenario.huge = self.huge.unwrap_or(scenario.huge);
        scenario
    }
}

impl fmt::Display for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.without.is_empty() {
            let names: Vec<String> =
                self.without.iter().map(|fault| format!("{fault:?}")).collect();
            write!(f, " --without {}", names.join(","))?;
        }
        if !self.without_sites.is_empty() {
            let names: Vec<String> =
                self.without_sites.iter().map(|site| format!("{site:?}")).collect();
            write!(f, " --without-sites {}", names.join(","))?;
        }
        let numbers = [
            ("operations", self.operations.map(|it| it.to_string())),
            ("clients", self.clients.map(|it| it.to_string())),
            ("keys", self.keys.map(|it| it.to_string())),
            ("nodes", self.nodes.map(|it| it.to_string())),
            ("sloppy", self.sloppy.map(|it| it.to_string())),
            ("odd-quorums", self.odd_quorums.map(|it| it.to_string())),
            ("huge", self.huge.map(|it| it.to_string())),
        ];
        for (name, number) in numbers {
            if let Some(number) = number {
                write!(f, " --{name} {number}")?;
            }
        }
        Ok(())
    }
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let bounds = text.split_once("..").and_then(|(first, end)| {
        let first = first.parse().ok()?;
        let end = end.parse().ok()?;
        (first < end).then_some(first..end)
    });
    bounds.ok_or_else(|| "seeds read like 0..1000".to_owned())
}

fn parse_profile(name: &str) -> Result<Profile, String> {
    let names: Vec<&str> = Profile::all().iter().map(|profile| profile.name).collect();
    Profile::named(name).ok_or_else(|| format!("the profiles are {}", names.join(", ")))
}

fn parse_fault(name: &str) -> Result<Fault, String> {
    let named = Fault::ALL.iter().find(|fault| format!("{fault:?}") == name);
    named.copied().ok_or_else(|| format!("there is no fault {name}"))
}

fn parse_site(name: &str) -> Result<Site, String> {
    let named = Site::ALL.iter().find(|site| format!("{site:?}") == name);
    named.copied().ok_or_else(|| format!("there is no site {name}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_arguments_are_consistent() {
        use clap::CommandFactory;
        Cli::command().debug_assert();
    }

    #[test]
    fn seeds_are_a_range_that_holds_something() {
        assert_eq!(parse_seeds("3..5"), Ok(3..5));
        assert!(["5..3", "3..3", "3", "a..b"].iter().all(|bad| parse_seeds(bad).is_err()));
    }

    #[test]
    fn what_was_taken_away_can_be_said_on_the_command_line() {
        let whole = Scenario::draw(7, &Profile::default());
        let mut small = whole.clone();
        small.operations = 12;
        small.faults.clear();
        small.sites.clear();
        let text = Changes::between(&whole, &small).to_string();
        let line = format!("quorate-sim replay 7{text}");
        let Command::Replay { changes, .. } = Cli::parse_from(line.split(' ')).command else {
            panic!("it says replay")
        };
        let again = changes.apply(whole);
        assert_eq!((again.operations, again.faults.len(), again.sites.len()), (12, 0, 0));
    }
}
