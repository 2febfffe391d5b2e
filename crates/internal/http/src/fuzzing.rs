//! The parsers of untrusted input, exposed for fuzz tests. Rejected input is returned as the error
//! response that its sender would get.

use std::time::Duration;

use quorate_node::{Consistency, RequestRules, RequestSettings};
use quorate_quorum::Quorum;
use quorate_record::{Key, Record};
use serde_json::{Map, Value};

use super::{
    Answer, HttpSettings, connection, failure,
    json::{self, RecordForm},
    key_path, params,
    problem::Problem,
};

/// The options parsed from the query string of a client request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asked {
    /// The number of replicas that must respond.
    pub quorum: Quorum,
    /// Whether the request asks for `consistency=atomic`.
    pub atomic: bool,
    /// The request's timeout.
    pub timeout: Duration,
    /// Whether a write waits for all owners.
    pub wait: bool,
}

/// Parses the query string of a client request.
///
/// # Errors
/// The error response, if the query is invalid.
pub fn asked(query: &str, settings: &HttpSettings) -> Result<Asked, Box<Answer>> {
    let params = params::of_key(query).map_err(refused)?;
    let mut defaults = RequestSettings::new(settings.quorum);
    defaults.timeout = settings.timeout;
    let rules = RequestRules::new(defaults);
    let options = &params.options;
    Ok(Asked {
        quorum: rules.quorum(options, false).map_err(|why| refused(failure::rejection(&why)))?,
        atomic: options.consistency == Some(Consistency::Atomic),
        timeout: rules.timeout(options),
        wait: params.wait_for_owners,
    })
}

/// Parses the percent-encoded key in a `/kv/{key}` path.
///
/// # Errors
/// The error response, if the key is invalid.
pub fn key(raw: &str) -> Result<Key, Box<Answer>> {
    key_path::key(raw).map_err(refused)
}

/// Parses a record from its JSON representation.
///
/// # Errors
/// The error response, if the record is invalid.
pub fn record(body: &[u8], max_value_bytes: usize) -> Result<(Key, Record), Box<Answer>> {
    let read = || json::parse::<RecordForm>(body)?.into_record(max_value_bytes);
    read().map_err(refused)
}

/// Converts a record to its JSON representation.
#[must_use]
pub fn shown_record(key: &Key, record: &Record) -> Map<String, Value> {
    json::shown_record(key, record)
}

/// Scans a stream of HTTP requests that arrives in the chunks `pieces`. Returns the index of the
/// first request that HTTP parsers could interpret in different ways, if any, and the number of
/// requests whose headers were parsed completely.
pub fn scan<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> (Option<u64>, u64) {
    connection::scan(pieces)
}

fn refused(problem: Problem) -> Box<Answer> {
    Box::new(problem.into_answer())
}
