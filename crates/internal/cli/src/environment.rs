//! Selects the environment variable that supplies an option missing from the command line.
//!
//! An option declares either a general variable or a command-specific one. `QUORATE_TIMEOUT` is general: it applies to
//! every command that has a timeout, and `QUORATE_PUT_TIMEOUT` overrides it for `quorate put`. Some options have the
//! same name but different meanings in different commands. A value that makes sense for only one of those commands is
//! ignored by the others.
//!
//! An option that is added to a released command declares only its command-specific variable, such as
//! `QUORATE_GET_JSON`, so that a `QUORATE_JSON` that is already set for another command changes nothing.
//!
//! Subcommands use the name of their top-level command. An empty variable is treated as unset, unless it is a
//! [guard](is_guard).
//!
//! `--node` and `--config` both name a cluster. The addresses come from the one with the higher [`Rank`], and from
//! `--node` if their ranks are equal.

use std::{env, ffi::OsString, path::PathBuf, time::Duration};

use clap::{Arg, ArgMatches, Command, error::ErrorKind, parser::ValueSource};
use quorate_server::config::parse_duration;

/// Where the value of an option comes from, in ascending order of precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    Unset,
    GeneralVariable,
    SpecificVariable,
    CommandLine,
}

/// The command or subcommand that a command line has selected.
struct Invocation<'a> {
    /// The names of the top-level command and of its subcommand, if any.
    path: Vec<&'a str>,
    command: &'a Command,
    matches: &'a ArgMatches,
}

/// Parses a command line, and takes the missing options from the environment.
pub(crate) fn parse(cli: &Command, line: &[OsString]) -> Result<ArgMatches, clap::Error> {
    let bound = apply(cli.clone());
    let matches = bound.clone().try_get_matches_from(line)?;
    let invocation = Invocation::of(cli, &matches);
    let outranked = invocation.outranked();
    let is_in_effect = |arg: &&Arg| !outranked.contains(&arg.get_id().as_str());
    let options = invocation.command.get_arguments();
    let empty = options.filter(is_in_effect).find_map(|arg| invocation.empty_guard(arg));
    if let Some(variable) = empty {
        let message = format!("{variable} is empty; give it a value, or unset it\n");
        return Err(clap::Error::raw(ErrorKind::InvalidValue, message));
    }
    if invocation.has_empty_prefix() {
        let message = "--prefix is empty; to select all keys, omit it\n";
        return Err(clap::Error::raw(ErrorKind::InvalidValue, message));
    }
    if outranked.is_empty() {
        return Ok(matches);
    }
    unbind(bound, &invocation.path, &outranked).try_get_matches_from(line)
}

impl<'a> Invocation<'a> {
    fn of(cli: &'a Command, matches: &'a ArgMatches) -> Self {
        let mut found = Self { path: Vec::new(), command: cli, matches };
        while let Some((name, matches)) = found.matches.subcommand()
            && let Some(command) = found.command.find_subcommand(name)
        {
            found.path.push(name);
            found.command = command;
            found.matches = matches;
        }
        found
    }

    fn name(&self) -> &str {
        self.path.first().copied().unwrap_or_default()
    }

    /// The variable that applies to `arg`, even if it is empty. The command line leaves none.
    fn variable(&self, arg: &Arg) -> Option<String> {
        if self.matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine) {
            return None;
        }
        match general_variable(arg) {
            Some(general) => source(self.name(), &general, |name| env::var_os(name)),
            None => Some(arg.get_env().filter(|it| env::var_os(it).is_some())?.to_str()?.into()),
        }
    }

    fn rank(&self, id: &str) -> Rank {
        let Some(arg) = self.command.get_arguments().find(|arg| arg.get_id() == id) else {
            return Rank::Unset;
        };
        let prefix = specific_variable(self.name(), "QUORATE_");
        match self.variable(arg) {
            Some(variable) if variable.starts_with(&prefix) => Rank::SpecificVariable,
            Some(_) => Rank::GeneralVariable,
            None if self.matches.value_source(id) == Some(ValueSource::CommandLine) => {
                Rank::CommandLine
            }
            None => Rank::Unset,
        }
    }

    /// The ids of the options whose variables must be ignored, because something else names the cluster.
    fn outranked(&self) -> Vec<&'static str> {
        let loses = |id, to| self.rank(id) != Rank::Unset && self.rank(id) < to;
        let config = self.rank("config");
        let candidates = match self.path[..] {
            ["bench"] => vec![("nodes", config)],
            // These commands are about the local cluster, whatever a profile in the same shell names.
            ["cluster", "add" | "remove"] => {
                let dir = self.matches.get_one::<PathBuf>("data_dir");
                let has_config = dir.is_some_and(|dir| dir.join("nodes.json").exists());
                let data_dir = if has_config { self.rank("data_dir") } else { Rank::Unset };
                vec![("node", Rank::CommandLine), ("config", data_dir)]
            }
            // `QUORATE_CA` still applies, which keeps the token of a profile from reaching another cluster.
            _ => vec![("node", config)],
        };
        candidates.into_iter().filter(|&(id, to)| loses(id, to)).map(|(id, _)| id).collect()
    }

    /// Whether a command that replaces keys was given an empty prefix, which would select all of them.
    fn has_empty_prefix(&self) -> bool {
        matches!(self.path[..], ["import" | "undo"])
            && self.rank("prefix") == Rank::CommandLine
            && self.matches.get_one::<OsString>("prefix").is_some_and(|it| it.is_empty())
    }

    /// The variable of `arg`, if it is an empty guard.
    fn empty_guard(&self, arg: &Arg) -> Option<String> {
        if !is_guard(self.name(), arg.get_long()?) {
            return None;
        }
        self.variable(arg).filter(|name| env::var_os(name).is_some_and(|it| it.is_empty()))
    }
}

/// Whether an option names the cluster, a condition, a bound, a prefix, a database or a recipient.
///
/// In a script, an empty variable is usually the result of a failed step. Without one of these options, the command
/// would still succeed, but affect other data or protect it less.
pub(crate) fn is_guard(command: &str, option: &str) -> bool {
    match option {
        "node" | "config" | "cluster" | "join" => true,
        "nodes" => command == "bench",
        "data-dir" => command == "cluster",
        "dir" => command == "init",
        "if-match" | "if-none-match" | "if-absent" | "if-present" => true,
        "context" | "on-epoch" | "once" => true,
        "min" | "max" | "from" | "to" | "as-of" | "after" => true,
        "prefix" | "key-prefix" | "db" | "recipient" | "recipients-file" => true,
        _ => false,
    }
}

/// Removes the variables of the options `ids` from the subcommand at `path`.
fn unbind(command: Command, path: &[&str], ids: &[&str]) -> Command {
    if let [name, rest @ ..] = path {
        return command.mut_subcommand(name, |command| unbind(command, rest, ids));
    }
    command.mut_args(|arg| {
        if !ids.contains(&arg.get_id().as_str()) {
            return arg;
        }
        // `probe` takes no addresses from a file, and its default address could be that of a third cluster.
        let has_default = !arg.get_default_values().is_empty();
        arg.env(None::<&str>).default_value(None::<&str>).required(has_default)
    })
}

/// Binds each option of `command` and its subcommands to the environment variable that applies to it.
fn apply(command: Command) -> Command {
    hide_values(command).mut_args(unbind_if_empty).mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        apply_to(command, &name)
    })
}

/// Keeps the values of all variables out of the help and the man pages. Any of them can hold a secret by mistake.
pub(crate) fn hide_values(command: Command) -> Command {
    command.mut_args(|arg| arg.hide_env_values(true)).mut_subcommands(hide_values)
}

/// Binds the options of `command`, which is the top-level command `name` or one of its subcommands.
fn apply_to(command: Command, name: &str) -> Command {
    let set = |name: &str| env::var_os(name);
    let command = command.mut_args(|arg| {
        let Some(general) = general_variable(&arg) else { return unbind_if_empty(arg) };
        match source(name, &general, set) {
            Some(variable) => unbind_if_empty(arg.env(variable)),
            // Keep the variable in the help text, unless it is set to a value that is empty or meant for another
            // command.
            None if set(&general).is_some() => arg.env(None::<&str>),
            None => arg,
        }
    });
    command.mut_subcommands(|command| apply_to(command, name))
}

fn unbind_if_empty(arg: Arg) -> Arg {
    match arg.get_env().and_then(env::var_os) {
        Some(value) if value.is_empty() => arg.env(None::<&str>),
        _ => arg,
    }
}

/// Returns the general variable of an option, or `None` if it declares a command-specific one or none at all.
pub(crate) fn general_variable(arg: &Arg) -> Option<String> {
    let general = format!("QUORATE_{}", arg.get_long()?.replace('-', "_").to_uppercase());
    (arg.get_env()? == general.as_str()).then_some(general)
}

/// Returns the command-specific form of a general variable.
pub(crate) fn specific_variable(command: &str, general: &str) -> String {
    general.replacen('_', &format!("_{}_", command.replace('-', "_").to_uppercase()), 1)
}

/// Returns the variable that supplies an option of `command`: the command-specific form of `general` if it is set, or
/// else `general` if its value suits this command. Only a guard can be empty.
fn source(command: &str, general: &str, set: impl Fn(&str) -> Option<OsString>) -> Option<String> {
    let found = source_of_name(command, general, &set);
    match (command, general) {
        // `bench` spells the option `--nodes`, but must find the same cluster as the other commands.
        ("bench", "QUORATE_NODES") => {
            found.or_else(|| source_of_name(command, "QUORATE_NODE", &set))
        }
        _ => found,
    }
}

fn source_of_name(
    command: &str,
    general: &str,
    set: impl Fn(&str) -> Option<OsString>,
) -> Option<String> {
    let option = general.trim_start_matches("QUORATE_").replace('_', "-").to_lowercase();
    let set = |name: &str| set(name).filter(|it| !it.is_empty() || is_guard(command, &option));
    let own = specific_variable(command, general);
    if set(&own).is_some() {
        return Some(own);
    }
    let value = set(general)?;
    let value = value.to_string_lossy();
    let is_meant = match (command, general) {
        ("cluster", "QUORATE_NODES") => is_number(&value),
        ("bench", "QUORATE_NODES") => value.is_empty() || !is_number(&value),
        ("bench", "QUORATE_JSON") => !is_switch(&value),
        // A node's request deadline is too short for a command that tries several nodes in turn.
        ("put" | "bench", "QUORATE_TIMEOUT") => is_longer(&value, Duration::from_secs(2)),
        ("converge", "QUORATE_TIMEOUT") => is_longer(&value, Duration::from_secs(60)),
        ("get", "QUORATE_WAIT") => !is_switch(&value),
        _ => true,
    };
    is_meant.then(|| general.to_owned())
}

fn is_number(value: &str) -> bool {
    value.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_switch(value: &str) -> bool {
    let words = ["0", "1", "n", "no", "y", "yes", "f", "false", "t", "true", "off", "on"];
    words.iter().any(|word| value.eq_ignore_ascii_case(word))
}

/// Whether `value` is a longer timeout than `usual`. Also true if it is invalid, so that the parser reports it.
fn is_longer(value: &str, usual: Duration) -> bool {
    parse_duration(value).map_or(true, |timeout| timeout > usual)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn taken(command: &str, general: &str, variables: &[(&str, &str)]) -> Option<String> {
        source(command, general, |name| {
            variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into())
        })
    }

    #[test]
    fn an_empty_variable_counts_as_unset_unless_it_is_a_guard() {
        assert_eq!(taken("put", "QUORATE_TTL", &[("QUORATE_TTL", "")]), None);
        let both = [("QUORATE_PUT_TTL", ""), ("QUORATE_TTL", "1s")];
        assert_eq!(taken("put", "QUORATE_TTL", &both).unwrap(), "QUORATE_TTL");
        let both = [("QUORATE_GET_NODE", ""), ("QUORATE_NODE", "a:1")];
        assert_eq!(taken("get", "QUORATE_NODE", &both).unwrap(), "QUORATE_GET_NODE");
    }

    #[test]
    fn a_variable_of_one_command_wins_over_that_of_all() {
        let both = [("QUORATE_PUT_TIMEOUT", "1s"), ("QUORATE_TIMEOUT", "9s")];
        assert_eq!(taken("put", "QUORATE_TIMEOUT", &both).unwrap(), "QUORATE_PUT_TIMEOUT");
        assert_eq!(taken("converge", "QUORATE_TIMEOUT", &both), None, "9 s are less than a minute");
        assert_eq!(taken("serve", "QUORATE_TIMEOUT", &both).unwrap(), "QUORATE_TIMEOUT");
    }

    #[test]
    fn a_deadline_for_nodes_does_not_shorten_the_wait_of_commands() {
        for (value, is_taken) in [("800ms", false), ("2s", false), ("10s", true), ("soon", true)] {
            let taken = taken("put", "QUORATE_TIMEOUT", &[("QUORATE_TIMEOUT", value)]);
            assert_eq!(taken.is_some(), is_taken, "{value}");
        }
    }

    #[test]
    fn a_variable_with_two_meanings_is_taken_by_the_command_that_it_is_meant_for() {
        let nodes = |command, value| taken(command, "QUORATE_NODES", &[("QUORATE_NODES", value)]);
        assert!(nodes("cluster", "5").is_some() && nodes("bench", "5").is_none());
        assert!(nodes("cluster", "a:1,b:2").is_none() && nodes("bench", "a:1,b:2").is_some());
        let json = |command, value| taken(command, "QUORATE_JSON", &[("QUORATE_JSON", value)]);
        assert!(json("status", "true").is_some() && json("bench", "true").is_none());
        assert!(json("status", "x.json").is_some() && json("bench", "x.json").is_some());
        let wait = |command, value| taken(command, "QUORATE_WAIT", &[("QUORATE_WAIT", value)]);
        assert!(wait("converge", "true").is_some() && wait("get", "true").is_none());
    }

    #[test]
    fn no_variable_of_one_command_is_that_of_all_for_another_option() {
        let options = crate::args::tests::options();
        let general: BTreeSet<_> =
            options.iter().filter_map(|it| general_variable(&it.arg)).collect();
        for option in options {
            assert!(!general.contains(&option.specific_variable()), "{option}");
        }
    }
}
