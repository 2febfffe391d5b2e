//! Generates the man pages and shell completions that installers ship with the binary.

use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::CommandFactory;

use crate::{
    args::{Cli, CompletionsArgs, ManArgs},
    environment,
    terminal::print,
};

pub(crate) fn completions(args: &CompletionsArgs) -> Result<ExitCode> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "quorate", &mut script);
    print(script)?;
    Ok(ExitCode::SUCCESS)
}

/// Writes `quorate.1`, and `quorate-COMMAND.1` for each command that the help lists.
pub(crate) fn man_pages(args: &ManArgs) -> Result<ExitCode> {
    let dir = &args.dir;
    let program = Cli::command().disable_help_subcommand(true);
    clap_mangen::generate_to(environment::hide_values(program), dir)
        .with_context(|| format!("cannot write man pages to {}", dir.display()))?;
    Ok(ExitCode::SUCCESS)
}
