//! Keeps a forgotten `QUORATE_NODE` from redirecting a command that changes many keys.

use anyhow::{Result, ensure};
use clap::{ArgMatches, parser::ValueSource};

use super::ConfigFile;
use crate::{Usage, args::Command};

/// Fails if such a command has `--config` on its command line, and gets nodes that this file does not list from the environment.
pub(crate) fn check_unambiguous(command: &Command, matches: &ArgMatches) -> Result<()> {
    let args = match command {
        Command::Import(args) => &args.client.node,
        Command::Undo(args) => &args.client.node,
        Command::Delete(args) if args.prefix.is_some() => &args.client.node,
        _ => return Ok(()),
    };
    let sources = ["config", "node"].map(|id| matches.subcommand()?.1.value_source(id));
    let is_mixed = sources == [ValueSource::CommandLine, ValueSource::EnvVariable].map(Some);
    let Some(path) = args.config.as_ref().filter(|_| is_mixed) else { return Ok(()) };
    // A pipe can be read only once.
    let file = path.is_file().then(|| ConfigFile::load(path, true)).transpose()?;
    ensure!(
        file.is_some_and(|it| it.config.nodes.is_empty() || it.has_any(args)),
        Usage(format!(
            "QUORATE_NODE may name another cluster than --config {}; unset the variable, or choose the nodes with --node",
            path.display()
        ))
    );
    Ok(())
}
