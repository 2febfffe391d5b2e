//! Writes all keys before the measurement.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use tokio::{
    task::JoinSet,
    time::{interval, sleep},
};

use crate::{
    LoadError, LoadOperation, LoadProgress, Phase, Plan,
    driver::{RECONNECT_PAUSE, TICK, now},
    random::Random,
    session::Session,
    tally::{OperationFailure, OperationOutcome},
    workload::{PlannedOperation, ValueGenerator},
};

/// The maximum number of attempts to write a key.
const MAX_ATTEMPTS: u32 = 5;
/// Limits on the keys and value bytes in flight across all connections. With more, requests would
/// queue in the nodes past their deadlines.
const MAX_KEYS_IN_FLIGHT: u64 = 1_024;
const MAX_BYTES_IN_FLIGHT: u64 = 256 << 10;
const MAX_BATCH_KEYS: u64 = 64;
/// The minimum number of batches per connection. With fewer, some connections would sit idle.
const MIN_BATCHES: u64 = 32;

/// Writes every key once, and returns the sessions.
pub(crate) async fn load(
    plan: &Plan,
    sessions: Vec<Session>,
    on_progress: &mut impl FnMut(&LoadProgress),
) -> Result<Vec<Session>, LoadError> {
    let begin = now();
    let keys = plan.workload.keys;
    let batch_keys = batch_keys(plan);
    let next = Arc::new(AtomicU64::new(0));
    let values = Arc::new(ValueGenerator::new(&plan.workload));
    let mut writers = JoinSet::<Result<Session, LoadError>>::new();
    for (i, mut session) in (0u64..).zip(sessions) {
        let next = Arc::clone(&next);
        let values = Arc::clone(&values);
        let mut random = Random::new(plan.workload.seed ^ (i << 32));
        writers.spawn(async move {
            loop {
                let first = next.fetch_add(batch_keys, Ordering::Relaxed);
                if first >= keys {
                    session.end_batches();
                    return Ok(session);
                }
                let put = |key| PlannedOperation {
                    operation: LoadOperation::Put,
                    key,
                    value: values.draw(&mut random),
                };
                let puts: Vec<_> = (first..keys.min(first + batch_keys)).map(put).collect();
                let mut outcomes = session.put_all(&puts).await.into_iter();
                for put in puts {
                    write_with_retries(&mut session, put, outcomes.next()).await?;
                }
            }
        });
    }
    let mut sessions = Vec::new();
    let mut ticks = interval(TICK);
    loop {
        tokio::select! {
            written = writers.join_next() => match written {
                Some(session) => sessions.push(session.expect("a writer does not panic")?),
                None => return Ok(sessions),
            },
            _ = ticks.tick() => {
                let done = next.load(Ordering::Relaxed).min(keys);
                let phase = Phase::Loading { done, keys };
                on_progress(&LoadProgress::new(phase, now() - begin));
            }
        }
    }
}

/// How many keys a connection writes at a time.
fn batch_keys(plan: &Plan) -> u64 {
    let by_bytes = MAX_BYTES_IN_FLIGHT / (*plan.workload.value_bytes.end()).max(1) as u64;
    let in_flight = MAX_KEYS_IN_FLIGHT.min(by_bytes).min(plan.workload.keys / MIN_BATCHES);
    (in_flight / plan.connections as u64).clamp(1, MAX_BATCH_KEYS)
}

/// Writes a key, with retries. After an indeterminate write it reads the key instead of writing it again,
/// so that each key is written once. `batched` is the outcome of an attempt in a batch.
async fn write_with_retries(
    session: &mut Session,
    mut operation: PlannedOperation,
    mut batched: Option<OperationOutcome>,
) -> Result<(), LoadError> {
    let mut indeterminate = None;
    let mut attempts = 1;
    loop {
        let outcome = match batched.take() {
            Some(OperationOutcome::Failed(failure)) if !failure.is_indeterminate() => continue,
            Some(outcome) => outcome,
            None => session.perform(&operation).await,
        };
        let failure = match (outcome, &indeterminate) {
            (OperationOutcome::Done, _) | (OperationOutcome::Absent, None) => return Ok(()),
            (OperationOutcome::Absent, Some(failure)) => OperationFailure::clone(failure),
            (OperationOutcome::Failed(failure), _) => failure,
        };
        if attempts == MAX_ATTEMPTS {
            let OperationFailure { kind, detail, .. } = indeterminate.unwrap_or(failure);
            return Err(LoadError::Loading { kind, detail });
        }
        if failure.is_indeterminate() {
            operation.operation = LoadOperation::Get;
            indeterminate = Some(failure);
        }
        sleep(RECONNECT_PAUSE * attempts).await;
        attempts += 1;
    }
}
