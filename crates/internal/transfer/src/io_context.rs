//! Adds the operation and its file to an I/O error.

use std::io;

#[derive(Debug, thiserror::Error)]
#[error("{what}")]
struct Failed {
    what: String,
    source: io::Error,
}

pub(crate) trait IoContext<T> {
    /// Replaces the message of an error with `what`. It keeps its kind, and the original becomes its source.
    fn with_context(self, what: impl FnOnce() -> String) -> io::Result<T>;
}

impl<T> IoContext<T> for io::Result<T> {
    fn with_context(self, what: impl FnOnce() -> String) -> Self {
        self.map_err(|source| io::Error::new(source.kind(), Failed { what: what(), source }))
    }
}
