//! Parses the arguments, runs their command, and turns its result into an exit code.

use std::{env, ffi::OsString, process::ExitCode};

use anyhow::Result;
use clap::{CommandFactory, FromArgMatches};
use quorate_server::config::ConfigErrors;

use crate::{
    args::{Cli, Command, ServeArgs, UpgradeCommand},
    backup, bench, cluster, converge, data, doctor, environment, gone, history, keys, layout, log,
    manual, ok_to_stop, probe, redact, signals, spelling, status, terminal, top, transaction,
    transfer, update, upgrade, watch,
};

/// The implementation of `quorate serve`.
type Serve = fn(&ServeArgs) -> Result<ExitCode>;

/// The exit code for invalid usage or configuration.
pub(crate) const BAD_USAGE: u8 = 2;

/// A usage error that is detected after argument parsing.
#[derive(Debug)]
pub struct Usage(pub String);

impl std::error::Error for Usage {}

impl std::fmt::Display for Usage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

/// Runs the command that the arguments of the process name.
pub fn main(serve: Serve) -> ExitCode {
    let line = spelling::normalise(env::args_os());
    let matches = environment::parse(&Cli::command(), &line);
    let matches = matches.unwrap_or_else(|error| redact::exit(&error, &line));
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    let has_several_nodes = matches!(&cli.command, Command::Serve(args) if args.id.len() > 1);
    let Ok(_log) = log::start(cli.log, has_several_nodes) else {
        terminal::note("quorate: cannot start the logging thread\n");
        return ExitCode::FAILURE;
    };
    let checked = crate::misspelled::check(matches.subcommand_name().unwrap_or_default(), &line);
    let outcome = checked.map_err(Into::into).and_then(|()| run(cli, &line, serve));
    outcome.unwrap_or_else(|error| {
        log::say(&redact::passwords(&format!("quorate: {error:#}"), &line));
        let bad_usage = error.is::<Usage>() || error.is::<ConfigErrors>();
        ExitCode::from(if bad_usage { BAD_USAGE } else { 1 })
    })
}

fn run(cli: Cli, line: &[OsString], serve: Serve) -> Result<ExitCode> {
    signals::emulate_default_actions()?;
    match cli.command.with_decoded_key()? {
        Command::Cluster(args) => cluster::run(&args, cli.log),
        #[cfg(feature = "tls")]
        Command::Init(args) => crate::init::run(&args),
        Command::Serve(args) => serve(&args),
        Command::Put(args) => data::put(args.with_value_like_an_option(line)),
        Command::Get(args) => data::get(&args),
        Command::Delete(args) => match &args.prefix {
            Some(prefix) => keys::delete(prefix, &args),
            None => data::delete(&args),
        },
        Command::Add(args) => update::add(&args),
        Command::Expire(args) => update::expire(&args),
        Command::Transaction(args) => transaction::run(&args),
        Command::List(args) => keys::list(&args),
        Command::Watch(args) => watch::run(args),
        Command::Status(args) => status::run(&args),
        Command::Top(args) => top::run(&args),
        Command::OkToStop(args) => ok_to_stop::run(&args),
        Command::Probe(args) => probe::run(args),
        Command::Bench(args) => bench::run(&args),
        Command::Doctor(args) => Ok(doctor::run(&args)),
        Command::Completions(args) => manual::completions(&args),
        Command::Man(args) => manual::man_pages(&args),
        Command::Export(args) => transfer::export(&args),
        Command::Import(args) => transfer::import(&args),
        Command::Backup(args) => backup::backup(&args),
        Command::History(args) => history::show(&args),
        Command::Undo(args) => history::undo(&args),
        Command::Gone(args) => gone::run(&args),
        Command::Upgrade(UpgradeCommand::Finish(args)) => upgrade::finish(&args),
        Command::Layout(args) => layout::run(&args),
        Command::Restore(args) => backup::restore(&args),
        Command::Converge(args) => converge::run(&args),
    }
}
