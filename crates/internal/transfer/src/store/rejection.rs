//! The failures of a bucket that callers work around.

use std::{
    error::Error,
    io::{self, ErrorKind},
};

/// Why a request has failed with [`ErrorKind::PermissionDenied`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rejection {
    /// The credentials are valid, and lack a permission.
    Forbidden,
    /// The object is in a storage class that cannot be read at once.
    Cold,
    /// The body exceeds a limit of the store or of a proxy.
    #[cfg(feature = "s3")]
    TooLarge,
}

#[derive(Debug, thiserror::Error)]
#[error("{1}")]
struct RejectionError(Rejection, String);

impl Rejection {
    #[cfg_attr(not(any(test, feature = "s3")), expect(dead_code, reason = "only buckets use it"))]
    pub(crate) fn error(self, message: String) -> io::Error {
        io::Error::new(ErrorKind::PermissionDenied, RejectionError(self, message))
    }

    /// Whether permissions or cold storage prevent reading an object back.
    pub(crate) fn prevents_check(error: &io::Error) -> bool {
        Self::Forbidden.matches(error) || Self::Cold.matches(error)
    }

    pub(crate) fn matches(self, error: &io::Error) -> bool {
        error
            .get_ref()
            .and_then(|it| it.downcast_ref::<RejectionError>())
            .is_some_and(|it| it.0 == self)
    }
}

/// A concurrent request has invalidated an upload in parts. S3 specifies that it must begin again.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("status 409 ConditionalRequestConflict: another request has interfered with the upload")]
pub struct UploadConflict;

impl UploadConflict {
    /// Whether this is the reason for `error`, or for one of its sources.
    #[must_use]
    pub fn has_caused(error: &(dyn Error + 'static)) -> bool {
        let inner = error.downcast_ref().and_then(io::Error::get_ref);
        inner.is_some_and(|it| it.is::<Self>()) || error.source().is_some_and(Self::has_caused)
    }
}
