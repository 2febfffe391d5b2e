//! Latency histograms of client requests, by operation and outcome.

use hyper::{Method, StatusCode};
use quorate_histogram::{Histogram, SharedHistogram};

/// The kind of a request for a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operation {
    /// A read, or a transaction that only reads.
    Get,
    /// A write of a value.
    Put,
    /// A delete.
    Delete,
    /// An add, an expire, or a transaction that writes.
    Update,
}

/// The outcome of a request, described by its HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The request succeeded. This includes 404 for a missing key.
    Answered,
    /// The request was rejected with a 4xx status other than 404.
    Refused,
    /// The request failed with a 5xx status.
    Failed,
}

/// One latency histogram for each combination of operation and outcome.
#[derive(Debug, Default)]
pub struct RequestTimes([[SharedHistogram; Outcome::ALL.len()]; Operation::ALL.len()]);

impl Operation {
    pub const ALL: [Self; 4] = [Self::Get, Self::Put, Self::Delete, Self::Update];

    pub fn of(method: &Method) -> Self {
        match *method {
            Method::PUT => Self::Put,
            Method::DELETE => Self::Delete,
            Method::POST | Method::PATCH => Self::Update,
            _ => Self::Get,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Put => "put",
            Self::Delete => "delete",
            Self::Update => "update",
        }
    }
}

impl Outcome {
    pub const ALL: [Self; 3] = [Self::Answered, Self::Refused, Self::Failed];

    pub fn of(status: StatusCode) -> Self {
        match status {
            StatusCode::NOT_FOUND => Self::Answered,
            _ if status.is_server_error() => Self::Failed,
            _ if status.is_client_error() => Self::Refused,
            _ => Self::Answered,
        }
    }

    pub const fn name(self) -> &'static str {
        match self {
            Self::Answered => "answered",
            Self::Refused => "refused",
            Self::Failed => "failed",
        }
    }
}

impl RequestTimes {
    pub fn of(&self, operation: Operation, outcome: Outcome) -> &SharedHistogram {
        &self.0[operation as usize][outcome as usize]
    }

    /// Returns the combined histogram of all operations with this outcome.
    pub fn with(&self, outcome: Outcome) -> Histogram {
        let all = Operation::ALL.map(|operation| self.of(operation, outcome).read());
        all.into_iter().fold(Histogram::default(), |sum, times| sum.plus(&times))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_absent_value_is_an_answer_and_an_overload_a_failure() {
        for (status, outcome) in [
            (StatusCode::NO_CONTENT, Outcome::Answered),
            (StatusCode::NOT_FOUND, Outcome::Answered),
            (StatusCode::BAD_REQUEST, Outcome::Refused),
            (StatusCode::SERVICE_UNAVAILABLE, Outcome::Failed),
        ] {
            assert_eq!(Outcome::of(status), outcome, "{status}");
        }
    }
}
