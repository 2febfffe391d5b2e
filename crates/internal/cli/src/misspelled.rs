//! Reports environment variables that nothing reads, and that resemble one that the command does read.
//!
//! Other unknown names are normal: scripts have their own, and Kubernetes adds several for each Service.

use std::{env, ffi::OsString, path::Path};

use clap::{Command, CommandFactory};
use quorate_transfer::is_url;
use strsim::osa_distance;

use crate::{
    Usage,
    args::Cli,
    environment::{general_variable, is_guard, specific_variable},
};

/// No option declares these. The systemd units pass the first as an argument, Kubernetes sets the second, and `bench`
/// reads the third like `QUORATE_BENCH_NODES`.
const OTHER_VARIABLES: [&str; 3] = ["QUORATE_ARCHIVE", "QUORATE_PORT", "QUORATE_BENCH_NODE"];
/// The variables that decide where a bucket's data goes, under which identity, and how it is protected.
const BUCKET_VARIABLES: [&str; 18] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_CA_BUNDLE",
    "AWS_CONFIG_FILE",
    "AWS_DEFAULT_PROFILE",
    "AWS_DEFAULT_REGION",
    "AWS_ENDPOINT_URL",
    "AWS_ENDPOINT_URL_S3",
    "AWS_ENDPOINT_URL_STS",
    "AWS_PROFILE",
    "AWS_REGION",
    "AWS_ROLE_ARN",
    "AWS_S3_ADDRESSING_STYLE",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SERVER_SIDE_ENCRYPTION",
    "AWS_SESSION_TOKEN",
    "AWS_SHARED_CREDENTIALS_FILE",
    "AWS_SSE_KMS_KEY_ID",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
];
/// The variables with which other tools select an endpoint.
const FOREIGN_ENDPOINTS: [&str; 7] = [
    "AWS_ENDPOINT",
    "AWS_S3_ENDPOINT",
    "AWS_S3_ENDPOINT_URL",
    "AWS_USE_DUALSTACK_ENDPOINT",
    "AWS_USE_FIPS_ENDPOINT",
    "S3_ENDPOINT",
    "S3_ENDPOINT_URL",
];

/// Warns of each such variable.
///
/// # Errors
/// If the command would change more, or protect it less, than it would with the intended variable.
pub(crate) fn check(command: &str, line: &[OsString]) -> Result<(), Usage> {
    let has_bucket = line
        .iter()
        .any(|it| is_url(Path::new(it)) && it.to_string_lossy().to_lowercase().starts_with("s3:"));
    let set = env::vars_os().filter(|(_, value)| !value.is_empty());
    let mut names: Vec<_> = set.filter_map(|(name, _)| name.into_string().ok()).collect();
    names.retain(|it| has_bucket || it.starts_with(['Q', 'q']));
    if names.is_empty() {
        return Ok(());
    }
    for (name, intended) in find(command, has_bucket, &names) {
        if guards(command, &intended) && env::var_os(&intended).is_none() {
            return Err(Usage(format!(
                "the variable {name} has no effect; rename it to {intended}, or unset it"
            )));
        }
        tracing::warn!("the variable {name} is ignored; did you mean {intended}?");
    }
    Ok(())
}

fn guards(command: &str, variable: &str) -> bool {
    let prefix = specific_variable(command, "QUORATE_");
    let option = variable.strip_prefix(&prefix).or(variable.strip_prefix("QUORATE_"));
    let option = option.unwrap_or_default().to_lowercase().replace('_', "-");
    option == "dry-run" || is_guard(command, &option)
}

/// Pairs each misspelled name with the variable that it most resembles.
fn find<'a>(command: &str, has_bucket: bool, names: &'a [String]) -> Vec<(&'a str, String)> {
    let cli = Cli::command();
    let known: Vec<_> = cli.get_subcommands().flat_map(|it| variables(it, it.get_name())).collect();
    let mut own = cli.find_subcommand(command).map_or_else(Vec::new, |it| variables(it, command));
    own.extend(cli.get_arguments().filter_map(general_variable));
    if has_bucket {
        own.extend(BUCKET_VARIABLES.map(str::to_owned));
    }
    let prefix = specific_variable(command, "QUORATE_");
    let intended = |name: &str| {
        let name = name.to_ascii_uppercase();
        if has_bucket && FOREIGN_ENDPOINTS.contains(&&*name) {
            return Some("AWS_ENDPOINT_URL".to_owned());
        }
        if has_bucket && let Some(variable) = encryption_variable(&name) {
            return Some(variable.to_owned());
        }
        let similar = own.iter().filter(|it| resembles(&name, it, &prefix));
        similar.min_by_key(|it| osa_distance(&name, it)).cloned()
    };
    let is_unknown = |name: &&String| {
        !known.contains(name) && !own.contains(name) && !OTHER_VARIABLES.contains(&name.as_str())
    };
    names.iter().filter(is_unknown).filter_map(|name| Some((&**name, intended(name)?))).collect()
}

/// Our variable for server-side encryption, if `name` is that of another tool.
fn encryption_variable(name: &str) -> Option<&'static str> {
    match ["AWS_S3_", "AWS_", "S3_"].iter().find_map(|it| name.strip_prefix(it))? {
        "SSE" | "SSE_TYPE" | "ENCRYPTION" | "SERVER_SIDE_ENCRYPTION" => {
            Some("AWS_SERVER_SIDE_ENCRYPTION")
        }
        "KMS_KEY_ID" | "SSE_KMS_ID" | "SSE_KMS_KEY_ID" => Some("AWS_SSE_KMS_KEY_ID"),
        _ => None,
    }
}

/// The variables of `command`, which is the top-level command `name` or one of its subcommands.
fn variables(command: &Command, name: &str) -> Vec<String> {
    let declared =
        command.get_arguments().filter_map(|it| Some(it.get_env()?.to_str()?.to_owned()));
    let specific =
        command.get_arguments().filter_map(general_variable).map(|it| specific_variable(name, &it));
    declared
        .chain(specific)
        .chain(command.get_subcommands().flat_map(|it| variables(it, name)))
        .collect()
}

/// Whether `name` is `variable` with a typo, or with a missing or wrong word in place of the command in `prefix`.
fn resembles(name: &str, variable: &str, prefix: &str) -> bool {
    let option =
        variable.strip_prefix(prefix).or(variable.strip_prefix("QUORATE_")).unwrap_or(variable);
    let typos = (option.len() / 4).min(2);
    let is_option = |text: &str| osa_distance(text, option) <= typos;
    osa_distance(name, variable) <= typos
        || name.strip_prefix("QUORATE_").is_some_and(|rest| {
            // Only long options match as a suffix, because many unrelated variables end in PORT or HOST.
            is_option(rest)
                || (typos == 2 && rest.split_once('_').is_some_and(|it| is_option(it.1)))
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_similar_name_is_reported_with_the_intended_one() {
        for (name, intended) in [
            ("QUORATE_BACKUP_RECIPIENTS", "QUORATE_BACKUP_RECIPIENT"),
            ("QUORATE_RECIPIENT", "QUORATE_BACKUP_RECIPIENT"),
            ("QUORATE_ARCHIVE_RECIPIENT", "QUORATE_BACKUP_RECIPIENT"),
            ("QUORATE_BACKUP_KEPE", "QUORATE_BACKUP_KEEP"),
            ("quorate_token", "QUORATE_TOKEN"),
            ("AWS_S3_ENDPOINT", "AWS_ENDPOINT_URL"),
            ("AWS_S3_SSE", "AWS_SERVER_SIDE_ENCRYPTION"),
            ("S3_SSE_KMS_KEY_ID", "AWS_SSE_KMS_KEY_ID"),
            ("AWS_REGOIN", "AWS_REGION"),
        ] {
            assert_eq!(find("backup", true, &[name.into()]), [(name, intended.into())]);
        }
    }

    #[test]
    fn the_variables_of_other_commands_and_tools_are_not_reported() {
        let names = "QUORATE_PUT_TIMEOUT QUORATE_LOG QUORATE_ARCHIVE QUORATE_BIN QUORATE_EARLIER_BIN QUORATE_PORT \
                     QUORATE_SERVICE_HOST QUORATE_NODES_PORT QUORATE_SCRIPT_CA QUORATE_REDIS_PASSWORD AWS_PAGER PATH";
        let names: Vec<_> = names.split(' ').map(str::to_owned).collect();
        for command in Cli::command().get_subcommands().map(Command::get_name) {
            assert_eq!(find(command, true, &names), [], "{command}");
        }
    }
}
