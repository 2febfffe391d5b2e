//! Reads a profile from `~/.aws/config` and `~/.aws/credentials`.
//!
//! A profile's name can be quoted, as in `[profile 'a b']`. Unlike in the AWS CLI, `[NAME]` also names a profile in the config
//! file. The paths of the two files can begin with `~/`, but variables in them are not expanded. An invalid line is an error, and
//! an unsupported setting or a missing file causes a warning.
//!
//! The endpoint is the `endpoint_url` that is nested below `s3 =`, in the profile's `services` section or in the profile itself.
//! Without one, it is the profile's top-level `endpoint_url`. `ignore_configured_endpoint_urls` has no effect.

use std::{collections::BTreeMap, fs, io, path::PathBuf};

use super::{credentials::Credentials, http::permanent};

/// These are valid only together, so all come from the last file that has an access key.
const KEY_FIELDS: [&str; 3] = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];

/// The settings that select a source of credentials that is not supported.
pub(super) const UNSUPPORTED_SOURCES: [&str; 7] = [
    "role_arn",
    "web_identity_token_file",
    "sso_session",
    "sso_start_url",
    "sso_account_id",
    "login_session",
    "credential_process",
];

/// The other settings that are used, and those that only concern the output and the tuning of the AWS CLI.
const KNOWN_FIELDS: [&str; 9] = [
    "ca_bundle",
    "endpoint_url",
    "region",
    "services",
    "max_attempts",
    "output",
    "request_checksum_calculation",
    "response_checksum_validation",
    "retry_mode",
];

/// The settings of a section. One that is indented below `s3 =` is named `s3.NAME`.
pub(super) type Fields = BTreeMap<String, String>;

pub(super) struct Profile {
    pub(super) name: String,
    /// Later files take precedence.
    pub(super) files: Vec<PathBuf>,
}

impl Profile {
    pub(super) fn credentials(&self) -> io::Result<Credentials> {
        let mut fields = self.read()?;
        match (fields.remove("aws_access_key_id"), fields.remove("aws_secret_access_key")) {
            (Some(key), Some(secret)) if !fields.contains_key("role_arn") => {
                Ok(Credentials::new(key, secret, fields.remove("aws_session_token")))
            }
            _ => {
                let name = &self.name;
                Err(permanent(
                    match UNSUPPORTED_SOURCES.iter().find(|it| fields.contains_key(**it)) {
                        Some(source) => format!(
                            "the AWS profile {name} uses {source}, which is not supported; set the variables that `aws configure export-credentials --format env` prints"
                        ),
                        None => format!(
                            "the AWS profile {name} has no access key; it needs aws_access_key_id and aws_secret_access_key"
                        ),
                    },
                ))
            }
        }
    }

    pub(super) fn read(&self) -> io::Result<Fields> {
        self.find().map(Option::unwrap_or_default)
    }

    /// `None` if no file has the profile.
    pub(super) fn find(&self) -> io::Result<Option<Fields>> {
        self.section(|title| unquoted(title.strip_prefix("profile ").unwrap_or(title)) == self.name)
    }

    /// Describes the files and the settings that have no effect.
    pub(super) fn ignored(&self) -> Vec<String> {
        let is_known = |name: &str| match name.split_once('.') {
            Some((_, nested)) => nested == "endpoint_url" || !nested.contains("endpoint"),
            None => {
                KEY_FIELDS.contains(&name)
                    || KNOWN_FIELDS.contains(&name)
                    || name.starts_with("cli_")
            }
        };
        let mut warnings = Vec::new();
        for path in &self.files {
            let file = Self { name: self.name.clone(), files: vec![path.clone()] };
            let path = path.display();
            if let Ok(Some(fields)) = file.find() {
                let unknown = fields.keys().filter(|it| !is_known(it));
                warnings.extend(unknown.map(|name| format!("{name} in {path} is not supported")));
            } else if matches!((self.find(), file.section(|_| true)), (Ok(None), Ok(Some(_)))) {
                warnings.push(format!(
                    "{path} is ignored, because it has no [default], and AWS_PROFILE is not set"
                ));
            }
        }
        warnings
    }

    /// Reads the section `[services NAME]`, which must have settings.
    pub(super) fn services(&self, name: &str) -> io::Result<Fields> {
        let fields = self
            .section(|title| title.strip_prefix("services ").map(unquoted) == Some(name))?
            .unwrap_or_default();
        if fields.is_empty() {
            Err(permanent(format!(
                "the AWS profile {} refers to [services {name}], which is missing or empty",
                self.name
            )))
        } else {
            Ok(fields)
        }
    }

    fn section(&self, is_wanted: impl Fn(&str) -> bool) -> io::Result<Option<Fields>> {
        let mut merged = None;
        for path in &self.files {
            let found = match fs::read_to_string(path) {
                Ok(text) => parse(&text, &is_wanted).map_err(|line| {
                    let path = path.display();
                    permanent(format!(
                        "line {line} of {path} is neither [SECTION] nor NAME = VALUE below one"
                    ))
                })?,
                // A service often has a home directory that it cannot enter.
                Err(_) if !path.exists() => continue,
                Err(error) => {
                    return Err(permanent(format!("cannot read {}: {error}", path.display())));
                }
            };
            let Some(mut found) = found else { continue };
            let fields = merged.get_or_insert_with(Fields::new);
            let overruled =
                if found.contains_key("aws_access_key_id") { &mut *fields } else { &mut found };
            overruled.retain(|name, _| !KEY_FIELDS.contains(&name.as_str()));
            fields.extend(found);
        }
        Ok(merged)
    }
}

fn unquoted(name: &str) -> &str {
    let name = name.trim();
    ['"', '\''].into_iter().find_map(|it| name.strip_prefix(it)?.strip_suffix(it)).unwrap_or(name)
}

/// Collects the settings of the sections whose title is wanted; `None` if there is no such section.
///
/// Fails with the number of an invalid line. Its text may be a secret.
fn parse(text: &str, is_wanted: impl Fn(&str) -> bool) -> Result<Option<Fields>, usize> {
    let mut sections: Vec<(&str, Fields)> = Vec::new();
    // The name and the indentation of a line without a value, such as `s3 =`.
    let mut parent: Option<(String, usize)> = None;
    for (line, number) in text.trim_start_matches('\u{feff}').lines().zip(1_usize..) {
        let indent = line.len() - line.trim_start().len();
        let line = line.trim();
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        if let Some(rest) = line.strip_prefix('[') {
            sections.push((rest.split_once(']').ok_or(number)?.0.trim(), Fields::new()));
            parent = None;
            continue;
        }
        let (_, fields) = sections.last_mut().ok_or(number)?;
        let setting = line
            .split_once(['=', ':'])
            .filter(|(_, value)| !(value.starts_with("//") && line.contains("://")));
        let setting = setting.map(|(name, value)| (name.trim().to_ascii_lowercase(), value.trim()));
        parent.take_if(|(_, outer)| indent <= *outer);
        match (&parent, setting) {
            (Some((service, _)), Some((name, value))) => {
                _ = fields.insert(format!("{service}.{name}"), value.into())
            }
            (Some((name, _)), None) => _ = fields.insert(name.clone(), line.into()),
            // A secret may begin like a comment.
            (None, Some((name, value)))
                if value.is_empty()
                    || (value.starts_with(['#', ';']) && !KEY_FIELDS.contains(&&*name)) =>
            {
                parent = Some((name, indent))
            }
            (None, Some((name, value))) => _ = fields.insert(name, value.into()),
            (None, None) => return Err(number),
        }
    }
    let wanted = || sections.iter().filter(|(title, _)| is_wanted(title));
    // As in the AWS CLI, every section inherits from this one.
    let inherited = sections.iter().filter(|(title, _)| *title == "DEFAULT");
    let fields = inherited.chain(wanted()).flat_map(|(_, fields)| fields.clone());
    // The last line of a wrapped secret looks like a name with the value `=`, and names are logged.
    let fields = fields.filter(|(_, value)| !value.trim_matches('=').is_empty());
    Ok(wanted().next().map(|_| fields.collect()))
}
