use std::time::Duration;

use quorate_client::{ClientOptions, Consistency, GetOptions, PutOptions, Replicas};
use quorate_record::MAX_VALUE_BYTES;

use crate::{Pace, Workload};

/// The maximum length of the key prefix, in bytes. This leaves room for the key's number.
pub const MAX_PREFIX_BYTES: usize = 1_000;
/// The maximum duration of the measurement, and separately of the warm-up. Memory use grows with
/// the duration.
pub const MAX_RUN: Duration = Duration::from_hours(24);
/// The maximum number of connections.
pub const MAX_CONNECTIONS: usize = 65_536;
/// The minimum rate of an open loop, in operations per second.
pub const MIN_RATE: f64 = 0.001;
/// The maximum rate of an open loop, in operations per second.
pub const MAX_RATE: f64 = 10_000_000.0;
/// The upper limit for [`Pace::Open::max_outstanding`](Pace::Open).
pub const MAX_OUTSTANDING: usize = 16 * 1024 * 1024;

/// The configuration of a load test.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The nodes' addresses, as `host:port`. Connections are spread across them.
    pub nodes: Vec<String>,
    /// The mix of operations, and their keys and values.
    pub workload: Workload,
    /// When the operations start.
    pub pace: Pace,
    /// The number of connections. Each runs one operation at a time.
    pub connections: usize,
    /// Whether to preload the cluster by writing every key before the run.
    pub load: bool,
    /// How long operations run before the measurement starts.
    pub warm_up: Duration,
    /// How long the measurement lasts.
    pub duration: Duration,
    /// The options applied to every request.
    pub requests: Requests,
}

/// The options applied to every request. Options that are `None` use the cluster's defaults.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Requests {
    /// How many replicas must respond to a read.
    pub r: Option<Replicas>,
    /// How many replicas must acknowledge a write.
    pub w: Option<Replicas>,
    /// The consistency of all requests.
    pub consistency: Option<Consistency>,
    /// The server-side timeout of each request.
    pub timeout: Option<Duration>,
    /// The options of the connections, such as tokens and TLS.
    pub client: ClientOptions,
}

/// Why a plan is invalid.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum PlanError {
    /// The list of nodes is empty.
    #[error("the plan has no nodes")]
    NoNode,
    /// A number is out of range.
    #[error("{what} must be from {least} to {most}")]
    OutOfRange {
        /// The name of the setting.
        what: &'static str,
        /// The minimum allowed value.
        least: u64,
        /// The maximum allowed value.
        most: u64,
    },
    /// The minimum value size is greater than the maximum.
    #[error("the shortest value size is greater than the longest")]
    NoLength,
    /// The rate is out of range.
    #[error("the rate must be {MIN_RATE} to {MAX_RATE} operations per second")]
    BadRate,
}

impl Plan {
    /// Checks the plan.
    ///
    /// # Errors
    /// [`PlanError`] for the first invalid setting.
    pub fn check(&self) -> Result<(), PlanError> {
        if self.nodes.is_empty() {
            return Err(PlanError::NoNode);
        }
        let Workload { keys, key_prefix, value_bytes, .. } = &self.workload;
        let most_bytes = MAX_VALUE_BYTES as u64;
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let longest_ms = ms(MAX_RUN);
        in_range("the number of keys", *keys, 1, u64::MAX / 2)?;
        in_range(
            "the length of the key prefix in bytes",
            key_prefix.len() as u64,
            0,
            MAX_PREFIX_BYTES as u64,
        )?;
        in_range("the length of a value in bytes", *value_bytes.end() as u64, 0, most_bytes)?;
        in_range("the connections", self.connections as u64, 1, MAX_CONNECTIONS as u64)?;
        in_range("the measurement time in milliseconds", ms(self.duration), 1, longest_ms)?;
        in_range("the warm-up time in milliseconds", ms(self.warm_up), 0, longest_ms)?;
        if value_bytes.is_empty() {
            return Err(PlanError::NoLength);
        }
        if let Pace::Open { rate, max_outstanding, .. } = self.pace {
            let most = MAX_OUTSTANDING as u64;
            in_range("the number of outstanding operations", max_outstanding as u64, 1, most)?;
            if !(MIN_RATE..=MAX_RATE).contains(&rate) {
                return Err(PlanError::BadRate);
            }
        }
        Ok(())
    }
}

impl Requests {
    pub(crate) fn get(&self) -> GetOptions {
        let Self { r, consistency, timeout, .. } = *self;
        GetOptions { r, consistency, timeout, ..GetOptions::default() }
    }

    pub(crate) fn put(&self) -> PutOptions {
        let Self { w, consistency, timeout, .. } = *self;
        PutOptions { w, consistency, timeout, ..PutOptions::default() }
    }

    /// The connection options, with the request timeout applied if one is set.
    pub(crate) fn client(&self) -> ClientOptions {
        let timeout = self.timeout.unwrap_or(self.client.timeout);
        ClientOptions { timeout, ..self.client.clone() }
    }
}

fn in_range(what: &'static str, number: u64, least: u64, most: u64) -> Result<(), PlanError> {
    let fits = (least..=most).contains(&number);
    if fits { Ok(()) } else { Err(PlanError::OutOfRange { what, least, most }) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Arrivals;

    fn plan() -> Plan {
        Plan {
            nodes: vec!["127.0.0.1:9001".to_owned()],
            workload: Workload::default(),
            pace: Pace::Closed,
            connections: 1,
            load: false,
            warm_up: Duration::ZERO,
            duration: Duration::from_secs(1),
            requests: Requests::default(),
        }
    }

    fn open(rate: f64, max_outstanding: usize) -> Plan {
        Plan { pace: Pace::Open { rate, arrivals: Arrivals::Constant, max_outstanding }, ..plan() }
    }

    #[test]
    fn valid_plans_pass_the_check() {
        assert_eq!(plan().check(), Ok(()));
        assert_eq!(open(0.5, 1).check(), Ok(()));
    }

    #[test]
    #[expect(clippy::reversed_empty_ranges, reason = "an empty range must be refused")]
    fn each_invalid_value_has_its_error() {
        let workload = |workload: Workload| Plan { workload, ..plan() };
        let with = Workload::default;
        for (bad, says) in [
            (Plan { nodes: vec![], ..plan() }, "no nodes"),
            (Plan { connections: 0, ..plan() }, "connections must be from 1 to"),
            (Plan { duration: Duration::ZERO, ..plan() }, "measurement time"),
            (Plan { warm_up: MAX_RUN * 2, ..plan() }, "warm-up time"),
            (workload(Workload { keys: 0, ..with() }), "number of keys"),
            (workload(Workload { key_prefix: "x".repeat(1_001), ..with() }), "prefix"),
            (workload(Workload { value_bytes: 0..=9_000_000, ..with() }), "length of a value"),
            (workload(Workload { value_bytes: 5..=4, ..with() }), "shortest value"),
            (open(0.0, 1), "rate"),
            (open(f64::NAN, 1), "rate"),
            (open(1.0, 0), "outstanding"),
        ] {
            let error = bad.check().unwrap_err().to_string();
            assert!(error.contains(says), "{error}");
        }
    }
}
