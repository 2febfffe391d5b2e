//! The file `archive.conf`, with the place and the recipients of the archive.

use std::path::Path;

use anyhow::Result;
use quorate_transfer::{Recipients, check_location, is_url};

use super::{
    directory::Directory,
    env_file::{value_of, with_variable},
    steps::quoted,
};
use crate::{Usage, args::init::InitArgs};

pub(super) const FILE: &str = "archive.conf";
const PLACE: &str = "QUORATE_ARCHIVE";
const BACKUP_PLACE: &str = "BACKUP_LOCATION";
const INITIAL: &str = "\
# The options of the archive and the daily backups, as NAME=VALUE. After a change, run `quorate init update`.
# A bucket needs the role of the instance, or AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY in this file.
# Set AWS_REGION, and AWS_ENDPOINT_URL for another store than Amazon S3.
# ARCHIVE_KEEP is the number of days in the archive, and QUORATE_BACKUP_KEEP the number of daily backups. Both default to 7.
";

/// Rejects invalid options before anything is written.
pub(super) fn check(args: &InitArgs) -> Result<(), Usage> {
    let recipients = Recipients::load(&args.recipient, &[]);
    recipients.and_then(|it| it.check_for_archive()).map_err(|error| Usage(error.to_string()))?;
    let Some(url) = &args.archive else { return Ok(()) };
    check_location(Path::new(url)).map_err(|error| Usage(format!("--archive: {error}")))?;
    // The file has no way to quote these.
    if is_url(Path::new(url)) && !url.contains(|it: char| it == '\'' || it.is_control()) {
        Ok(())
    } else {
        Err(Usage("--archive must be s3://BUCKET/PREFIX, without ' or control characters".into()))
    }
}

/// The file for the hosts, if there is one. The daily backups follow the archive into its bucket, unless they have their own place.
pub(super) fn for_hosts(directory: &Directory) -> Result<Option<String>> {
    let text = directory.0.join(FILE).exists().then(|| directory.read(FILE)).transpose()?;
    Ok(text.map(|text| match (bucket(&text), value_of(&text, BACKUP_PLACE)) {
        (Some(url), None) => {
            let place = format!("'{}/backups'", url.trim_end_matches('/'));
            with_variable(text, BACKUP_PLACE, Some(place))
        }
        _ => text,
    }))
}

/// The URL of the archive, if the text of the file puts it in a bucket.
pub(super) fn bucket(text: &str) -> Option<&str> {
    value_of(text, PLACE).filter(|it| is_url(Path::new(it)))
}

/// The URL or the directory that `quorate-archive.service` writes to.
pub(super) fn location(text: &str) -> &str {
    value_of(text, PLACE).unwrap_or("/var/backups/quorate/archive")
}

pub(super) fn is_encrypted(text: &str) -> bool {
    ["QUORATE_BACKUP_RECIPIENT", "QUORATE_BACKUP_RECIPIENTS_FILE"]
        .iter()
        .any(|it| value_of(text, it).is_some())
}

/// Sets the variables that the options name, and keeps the others. Returns the remaining step.
pub(super) fn update(directory: &Directory, args: &InitArgs) -> Result<String> {
    if args.archive.is_none() && args.recipient.is_empty() {
        return Ok(String::new());
    }
    let mut text =
        if directory.0.join(FILE).exists() { directory.read(FILE)? } else { INITIAL.to_owned() };
    if !args.recipient.is_empty() {
        let keys: Vec<_> = args.recipient.iter().map(|it| it.trim()).collect();
        text = with_variable(text, "QUORATE_BACKUP_RECIPIENT", Some(keys.join(",")));
    }
    let Some(url) = &args.archive else {
        return directory.write(FILE, text).map(|()| String::new());
    };
    directory.write(FILE, with_variable(text, PLACE, Some(format!("'{url}'"))))?;
    Ok(format!(
        "Unless the hosts have a role for the bucket, add its AWS_* variables to {}, and run `quorate init update`.\n\n",
        quoted(&args.dir.join(FILE))
    ))
}
