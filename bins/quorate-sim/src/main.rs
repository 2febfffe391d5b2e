//! The `quorate-sim` binary, which runs, replays and shrinks simulations.

mod args;
#[cfg(feature = "planted-bugs")]
mod bugs;
mod campaign;
mod layouts;

use std::{io::IsTerminal, process::ExitCode};

use anyhow::Result;
use clap::Parser;
use quorate_simulator::{RunReport, Scenario, shrink};

use args::{Cli, Command, RunOptions};

/// A fast allocator matters here: memory allocation takes about a tenth of a run's time.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    match dispatch(Cli::parse().command) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("quorate-sim: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// Runs a command. Returns whether all checks passed.
fn dispatch(command: Command) -> Result<bool> {
    match command {
        Command::Run { seeds, jobs, options, covering, strict } => {
            let terminal = std::io::stderr().is_terminal();
            let ended = campaign::run(seeds, jobs.get().into(), &options, terminal);
            let is_conclusive = ended.is_conclusive
                && (!strict
                    || campaign::is_within_limits(ended.availability, options.profile.name));
            Ok(ended.failed == 0 && is_conclusive && (ended.missed == 0 || !covering))
        }
        Command::Replay { seed, options, changes, brief } => {
            let scenario = changes.apply(options.scenario(seed));
            let report = options.run(&scenario, !brief);
            report.log.iter().for_each(|line| println!("{line}"));
            show(&report);
            Ok(report.is_ok())
        }
        Command::Hashes { seeds, options } => {
            for seed in seeds {
                let report = options.run(&options.scenario(seed), false);
                println!("{} {seed} {:016x}", options.profile.name, report.hash);
            }
            Ok(true)
        }
        Command::Shrink { seed, options } => {
            let scenario = options.scenario(seed);
            if options.run(&scenario, false).is_ok() {
                println!("seed {seed} breaks no promise");
                return Ok(true);
            }
            let small = shrink(&scenario, |it| !options.run(it, false).is_ok());
            show(&options.run(&small, false));
            let changes = args::Changes::between(&scenario, &small);
            println!("repeat it with: {}{changes}", options.command("replay", seed));
            Ok(false)
        }
        Command::Profiles { profile: Some(profile) } => {
            println!("{}: {}", profile.name, profile.about);
            for (fault, (least, most)) in &profile.faults {
                println!("{:16} {least:>6} to {most:<6}  {}", format!("{fault:?}"), fault.about());
            }
            Ok(true)
        }
        Command::Profiles { profile: None } => {
            for profile in quorate_simulator::Profile::all() {
                println!("{:10} {}", profile.name, profile.about);
            }
            Ok(true)
        }
        Command::Layouts { seeds, jobs, mix, log, watchers, siblings, updates, late_reads } => {
            Ok(layouts::run(seeds, mix, jobs.get().into(), |seed| match watchers {
                _ if late_reads => quorate_simulator::run_elastic_with_late_reads(seed, log),
                _ if siblings => quorate_simulator::run_elastic_with_siblings(seed, log),
                true => quorate_simulator::run_elastic_watched(seed, log),
                false if updates => quorate_simulator::run_elastic_with_updates(seed, log),
                false => quorate_simulator::run_elastic(seed, log),
            }))
        }
        Command::Costs => {
            print!("{}", quorate_simulator::cost_table());
            Ok(true)
        }
        Command::Scaling => {
            print!("{}", quorate_simulator::scaling_table());
            Ok(true)
        }
        Command::Steady { seeds } => Ok(seeds.filter(|seed| !is_bounded(*seed)).count() == 0),
        Command::Restores { seeds, jobs, log } => {
            Ok(layouts::run(seeds, None, jobs.get().into(), |seed| {
                quorate_simulator::run_restore(seed, log)
            }))
        }
        #[cfg(feature = "planted-bugs")]
        Command::Bugs(hunt) => bugs::run(&hunt),
        #[cfg(feature = "planted-bugs")]
        Command::BugSeeds => Ok(bugs::print_seeds()),
        #[cfg(not(feature = "planted-bugs"))]
        Command::Bugs(_) | Command::BugSeeds => {
            anyhow::bail!("this binary was built without the feature planted-bugs")
        }
    }
}

/// Runs steady traffic, and prints the known exceptions and the violations. Returns whether there are no violations.
fn is_bounded(seed: u64) -> bool {
    let mut world = quorate_simulator::run_steady_traffic(seed);
    for (name, _) in world.coverage().iter().filter(|(name, _)| name.starts_with("exception: ")) {
        println!("seed {seed}: {name}");
    }
    world.broken().iter().for_each(|what| println!("seed {seed}: BROKEN: {what}"));
    world.broken().is_empty()
}

/// Prints the result of one run.
fn show(report: &RunReport) {
    let Scenario { nodes, owners, quorum, clients, operations, keys, .. } = &report.scenario;
    let r = quorum.r();
    let w = quorum.w();
    println!(
        "{nodes} nodes, n={owners} r={r} w={w}, {clients} clients, {operations} requests on {keys} keys"
    );
    let faults = report.scenario.faults.iter();
    let faults: Vec<String> =
        faults.map(|(fault, number)| format!("{fault} {number:.3}")).collect();
    let sites: Vec<String> = report.scenario.sites.iter().map(|site| format!("{site:?}")).collect();
    println!("sites: {}", if sites.is_empty() { "none".to_owned() } else { sites.join(", ") });
    println!("faults: {}", if faults.is_empty() { "none".to_owned() } else { faults.join(", ") });
    println!(
        "{} succeeded, {} failed, {:.1} virtual seconds, {} events, trace {:016x}",
        report.told.succeeded,
        report.told.failed,
        report.took.as_secs_f64(),
        report.events,
        report.hash
    );
    for table in &report.tables {
        println!("\n{table}");
    }
    for violation in &report.violations {
        println!("BROKEN: {violation}");
    }
    campaign::is_conclusive(&report.coverage);
}

impl RunOptions {
    fn settings(&self) -> quorate_simulator::Settings {
        let mut settings = self.profile.settings();
        settings.has_late_reads = self.late_reads;
        settings.has_groups = self.groups;
        settings.has_hosts = self.hosts;
        settings
    }

    fn scenario(&self, seed: u64) -> Scenario {
        Scenario::draw(seed, &self.profile).with_nodes_for(self.settings())
    }

    fn run(&self, scenario: &Scenario, with_log: bool) -> RunReport {
        let settings = self.settings();
        if self.liveness {
            quorate_simulator::run_liveness_with(scenario, settings, with_log)
        } else {
            quorate_simulator::run_with(scenario, settings, with_log)
        }
    }

    /// The command line that runs a seed with these options.
    fn command(&self, verb: &str, seed: u64) -> String {
        let liveness = if self.liveness { " --liveness" } else { "" };
        let late_reads = if self.late_reads { " --late-reads" } else { "" };
        let groups = if self.groups { " --groups" } else { "" };
        let hosts = if self.hosts { " --hosts" } else { "" };
        format!(
            "quorate-sim {verb} {seed} --profile {}{liveness}{late_reads}{groups}{hosts}",
            self.profile.name
        )
    }
}
