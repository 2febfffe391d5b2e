//! Checks that the counters of a run of adds have grown by the number of adds.

use std::{fmt, sync::Arc};

use quorate_client::{AddressError, Client, Consistency, GetOptions};
use serde::Serialize;
use tokio::{task::JoinSet, time::sleep};

use crate::{Plan, driver::RECONNECT_PAUSE, tally::RunTotals};

/// The maximum number of attempts to read a counter.
const MAX_ATTEMPTS: u32 = 5;
const MAX_CONCURRENT_READS: usize = 32;

/// The comparison of the counters with the adds of a whole run, including its warm-up.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct SumCheck {
    /// The number of adds that succeeded.
    pub acknowledged: u64,
    /// The number of adds with an unknown outcome.
    pub indeterminate: u64,
    /// How much the sum of all counters has grown, or `None` if they could not be read after the run.
    pub increase: Option<i64>,
    /// Why the counters could not be read after the run.
    pub error: Option<String>,
    /// Whether `increase` is from `acknowledged` to `acknowledged + indeterminate`.
    pub is_correct: bool,
}

/// Reads the counters of a plan.
pub(crate) struct Counters {
    client: Client,
    options: GetOptions,
    key_prefix: String,
    keys: u64,
}

impl SumCheck {
    /// Compares the sums from before and after a run with its adds.
    pub(crate) fn new(before: i64, after: Result<i64, String>, adds: RunTotals) -> Self {
        let RunTotals { acknowledged, indeterminate } = adds;
        let increase = after.as_ref().ok().map(|after| after.wrapping_sub(before));
        let is_correct =
            increase.and_then(|increase| u64::try_from(increase).ok()).is_some_and(|increase| {
                (acknowledged..=acknowledged + indeterminate).contains(&increase)
            });
        Self { acknowledged, indeterminate, increase, error: after.err(), is_correct }
    }
}

impl fmt::Display for SumCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, indeterminate, increase, error, is_correct } = self;
        let Some(increase) = increase else {
            return write!(f, "the sum was not checked: {}", error.as_deref().unwrap_or_default());
        };
        write!(
            f,
            "the sum is {}: it grew by {increase}, with {acknowledged} acknowledged adds and \
             {indeterminate} unknown outcomes, including the warm-up",
            if *is_correct { "correct" } else { "WRONG" }
        )
    }
}

impl Counters {
    pub(crate) fn new(plan: &Plan) -> Result<Arc<Self>, AddressError> {
        let mut client = plan.requests.client();
        client.retries = u32::try_from(plan.nodes.len()).unwrap_or(u32::MAX);
        let consistency = Some(Consistency::Atomic);
        let timeout = plan.requests.timeout;
        Ok(Arc::new(Self {
            client: Client::fixed(&plan.nodes, client)?,
            options: GetOptions { consistency, timeout, ..GetOptions::default() },
            key_prefix: plan.workload.key_prefix.clone(),
            keys: plan.workload.keys,
        }))
    }

    /// The sum of all counters. It wraps around, which keeps the difference of two sums correct.
    pub(crate) async fn sum(self: &Arc<Self>) -> Result<i64, String> {
        let mut sum = 0i64;
        let mut numbers = 0..self.keys;
        let mut reads = JoinSet::new();
        loop {
            for number in numbers.by_ref().take(MAX_CONCURRENT_READS - reads.len()) {
                reads.spawn(Arc::clone(self).read(number));
            }
            let Some(value) = reads.join_next().await else { return Ok(sum) };
            sum = sum.wrapping_add(value.expect("a read does not panic")?);
        }
    }

    async fn read(self: Arc<Self>, number: u64) -> Result<i64, String> {
        let key = format!("{}{number}", self.key_prefix);
        let mut attempts = 1;
        let found = loop {
            match self.client.get(key.as_bytes(), &self.options).await {
                Ok(found) => break found,
                Err(error) if attempts == MAX_ATTEMPTS => return Err(format!("{key}: {error}")),
                Err(_) => sleep(RECONNECT_PAUSE * attempts).await,
            }
            attempts += 1;
        };
        let Some(found) = found else { return Ok(0) };
        let value = str::from_utf8(&found.value).ok().and_then(|text| text.parse().ok());
        value
            .ok_or_else(|| format!("{key} is not an integer; delete it, or use another key prefix"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADDS: RunTotals = RunTotals { acknowledged: 10, indeterminate: 2 };

    #[test]
    fn each_unknown_outcome_may_or_may_not_count() {
        for (after, is_correct) in [(-9, false), (14, false), (15, true), (17, true), (18, false)] {
            let check = SumCheck::new(5, Ok(after), ADDS);
            assert_eq!((check.increase, check.is_correct), (Some(after - 5), is_correct));
            assert_eq!(check.to_string().contains("WRONG"), !is_correct);
        }
    }

    #[test]
    fn a_sum_that_cannot_be_read_is_not_correct() {
        let check = SumCheck::new(5, Err("why".into()), ADDS);
        assert!(!check.is_correct);
        assert_eq!(check.to_string(), "the sum was not checked: why");
    }
}
