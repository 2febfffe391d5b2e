//! Reads a profile from `~/.aws/config` and `~/.aws/credentials`.

use std::{collections::BTreeMap, fs, io, path::PathBuf};

use rusty_s3::Credentials;

use super::{http::permanent, settings::credentials};

/// These are valid only together, so all come from the last file that has an access key.
const KEY_FIELDS: [&str; 3] = ["aws_access_key_id", "aws_secret_access_key", "aws_session_token"];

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
                Ok(credentials(key, secret, fields.remove("aws_session_token")))
            }
            _ => Err(permanent(format!(
                "the AWS profile {} has no access key of its own; run `aws configure export-credentials --format env`",
                self.name
            ))),
        }
    }

    pub(super) fn read(&self) -> io::Result<Fields> {
        self.find().map(Option::unwrap_or_default)
    }

    /// `None` if no file has the profile.
    pub(super) fn find(&self) -> io::Result<Option<Fields>> {
        self.section(|title| unquoted(title.strip_prefix("profile ").unwrap_or(title)) == self.name)
    }

    /// Reads the section `[services NAME]`, which must have settings.
    pub(super) fn services(&self, name: &str) -> io::Result<Fields> {
        let fields = self
            .section(|title| title.strip_prefix("services ").map(unquoted) == Some(name))?
            .unwrap_or_default();
        match fields.is_empty() {
            true => Err(permanent(format!(
                "the AWS profile {} refers to [services {name}], which is missing or empty",
                self.name
            ))),
            false => Ok(fields),
        }
    }

    fn section(&self, is_wanted: impl Fn(&str) -> bool) -> io::Result<Option<Fields>> {
        let mut merged = None;
        for path in &self.files {
            let found = match fs::read_to_string(path) {
                Ok(text) => parse(&text, &is_wanted),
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
fn parse(text: &str, is_wanted: impl Fn(&str) -> bool) -> Option<Fields> {
    let (mut fields, mut is_selected, mut exists) = (Fields::new(), false, false);
    // The name and the indentation of a line such as `s3 =`.
    let mut parent: Option<(String, usize)> = None;
    for line in text.lines().filter(|it| !it.trim_start().starts_with(['#', ';'])) {
        let (indent, line) = (line.len() - line.trim_start().len(), line.trim());
        if let Some((title, _)) = line.strip_prefix('[').and_then(|it| it.split_once(']')) {
            (is_selected, parent) = (is_wanted(title), None);
            exists |= is_selected;
        } else if let Some((name, value)) = line.split_once('=').filter(|_| is_selected) {
            let (mut name, value) = (name.trim().to_ascii_lowercase(), value.trim());
            match &parent {
                Some((service, outer)) if indent > *outer => name = format!("{service}.{name}"),
                _ if value.is_empty() || value.starts_with(['#', ';']) => {
                    parent = Some((name.clone(), indent))
                }
                _ => parent = None,
            }
            fields.insert(name, value.to_owned());
        }
    }
    fields.retain(|_, value| !value.is_empty());
    exists.then_some(fields)
}
