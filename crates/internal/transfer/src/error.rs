use std::{fmt, io};

use quorate_client::ClientError;
use quorate_record::Key;

/// Why an export or import failed. It is safe to run it again from the start.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// A value could not be read or written.
    #[error("{what}")]
    Client {
        /// A description of the operation that failed.
        what: String,
        /// Why it failed.
        source: ClientError,
    },
    /// Too many nodes did not respond: some keys may be stored only on those nodes.
    #[error("{} of {nodes} nodes did not respond, so some keys may be missing: {}", silent.len(), silent.join("; "))]
    Incomplete {
        /// The nodes that did not respond, each with its error.
        silent: Vec<String>,
        /// The total number of nodes.
        nodes: usize,
    },
    /// The token may not read all of the selected keys.
    #[error(
        "the token may not read all selected keys; use a client token for them, or select its key_prefix with --prefix"
    )]
    Forbidden,
    /// Writing the exported data failed.
    #[error("cannot write the output")]
    Output(#[source] io::Error),
    /// The named key, in which the cluster records earlier imports, is corrupt.
    #[error(
        "the import record in the key {0} is damaged; delete that key if you do not need to repeat an earlier import"
    )]
    Ledger(String),
    /// The temporary file that holds the input could not be written or read.
    #[error("cannot store the input in {}; set TMPDIR to a directory with enough space", std::env::temp_dir().display())]
    Spool(#[source] io::Error),
    /// The cluster would not accept an entry, so an import that overwrites has written nothing.
    #[error("the cluster does not accept the entry for {key}")]
    Unacceptable {
        /// The entry's key.
        key: String,
        /// The cluster's response.
        source: ClientError,
    },
    /// The cluster does not accept some entries. All others have been imported.
    #[error("the cluster does not accept {count} of the entries{}", reasons(first))]
    Rejected {
        /// The number of rejected entries.
        count: u64,
        /// The keys of up to 100 of them, each with the reason.
        first: Vec<(Key, ClientError)>,
    },
    /// The Redis collections under these keys have lost pages. Their other elements, and all other keys, have been copied.
    #[error("{} collections have lost pages, so elements are missing from: {}", .0.len(), names(.0))]
    LostPages(Vec<Key>),
}

impl TransferError {
    /// Fails if there are any such keys.
    pub fn check_lost_pages(keys: &[Key]) -> Result<(), Self> {
        if keys.is_empty() { Ok(()) } else { Err(Self::LostPages(keys.to_vec())) }
    }
}

fn names(keys: &[Key]) -> String {
    const SHOWN: usize = 100;
    let more = (keys.len() > SHOWN).then(|| "...".to_owned());
    Vec::from_iter(keys.iter().take(SHOWN).map(Key::to_string).chain(more)).join(", ")
}

fn reasons(rejections: &[(Key, ClientError)]) -> String {
    rejections.iter().map(|(key, reason)| format!("\n  cannot import {key}: {reason}")).collect()
}

pub(crate) fn failed(doing: &str, key: &dyn fmt::Display, source: ClientError) -> TransferError {
    TransferError::Client { what: format!("cannot {doing} {key}"), source }
}
