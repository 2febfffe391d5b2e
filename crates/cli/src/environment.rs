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
//! Subcommands use the name of their top-level command. An empty variable is treated as unset.

use std::{env, ffi::OsString, time::Duration};

use clap::{Arg, Command};
use quorate_server::config::parse_duration;

/// Binds each option of `command` and its subcommands to the environment variable that applies to it.
pub(crate) fn apply(command: Command) -> Command {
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
            Some(variable) if variable == general => arg,
            Some(variable) => arg.env(variable),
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
/// else `general` if its value suits this command.
fn source(command: &str, general: &str, set: impl Fn(&str) -> Option<OsString>) -> Option<String> {
    let set = |name: &str| set(name).filter(|value| !value.is_empty());
    let own = specific_variable(command, general);
    if set(&own).is_some() {
        return Some(own);
    }
    let value = set(general)?;
    let value = value.to_string_lossy();
    let is_meant = match (command, general) {
        ("cluster", "QUORATE_NODES") => is_number(&value),
        ("bench", "QUORATE_NODES") => !is_number(&value),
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
    fn an_empty_variable_counts_as_unset() {
        assert_eq!(taken("get", "QUORATE_NODE", &[("QUORATE_NODE", "")]), None);
        let both = [("QUORATE_GET_NODE", ""), ("QUORATE_NODE", "a:1")];
        assert_eq!(taken("get", "QUORATE_NODE", &both).unwrap(), "QUORATE_NODE");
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
