//! The name under which the cluster lists an unfinished import or undo.

use std::{ffi::OsStr, path::PathBuf};

use super::redis_url;
use crate::database::Database;

pub(crate) fn task_name(
    command: &str,
    sources: &[PathBuf],
    db: Option<Database>,
    prefix: &OsStr,
) -> String {
    let named = sources.iter().filter(|it| it.as_os_str() != "-");
    let files = named.map(|it| matches!(redis_url(it), Ok(None)).then_some(it.as_path()));
    quorate_transfer::internal::task_name(
        command,
        files,
        db.map(|it| it.0),
        prefix.as_encoded_bytes(),
    )
}
