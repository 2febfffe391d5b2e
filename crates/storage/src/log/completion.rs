//! The result of an asynchronous request.

use crate::log::queue::LogError;

/// The result of an asynchronous request, paired with the id that the caller gave the request.
#[derive(Clone, Debug)]
pub struct Completion<T> {
    /// The id that was passed with the request.
    pub id: u64,
    /// The result of the request. If the error is [`LogError::Poisoned`], the write may still be
    /// present when the log is reopened.
    pub outcome: Result<T, LogError>,
}
