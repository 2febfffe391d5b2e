//! Backups of a whole cluster in one file, in the [backup format](crate::backup_format).
//!
//! | module | job |
//! |---|---|
//! | `writer` | takes a snapshot of the cluster, and writes its lines |
//! | `destination`, `output`, `object` | make the file or the object visible only once it is complete |
//! | `retention`, `label` | delete old backups, for `--keep` |

pub(crate) mod destination;
pub(crate) mod label;
mod object;
pub(crate) mod output;
pub(crate) mod retention;
pub(crate) mod writer;

use std::path::Path;

const ENCRYPTED_EXTENSIONS: [&str; 5] = ["age", "asc", "enc", "gpg", "pgp"];

/// Whether a file is named like an encrypted one of any program.
#[must_use]
pub fn is_named_as_encrypted(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy().to_lowercase();
    name.split('.').skip(1).any(|it| ENCRYPTED_EXTENSIONS.contains(&it))
}

/// Whether the name of a file ends in `.age`, and so promises the encryption that Quorate writes and reads.
#[must_use]
pub fn has_age_suffix(path: &Path) -> bool {
    path.extension().is_some_and(|it| it.eq_ignore_ascii_case("age"))
}

/// Reports a plain backup that is named like the output of another encryption program. The backup is still worth having.
pub fn warn_of_misleading_name(path: &Path) {
    if is_named_as_encrypted(path) {
        tracing::warn!("{} is not encrypted, despite its name", path.display());
    }
}
