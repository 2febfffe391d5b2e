//! Limits the memory of the large values that rounds build (decision 41).
//!
//! A short command or script can build a value of any size, which is known only afterward. The number of workers bounds the
//! values that are being built, and this bounds those that wait for the replicas.

use std::sync::Arc;

use bytes::Bytes;
use quorate_node::{Evaluated, EvaluationJob};
use quorate_redis::Environment;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::memory::{Counted, SMALL_VALUE_BYTES};

pub(super) struct RoundMemory {
    /// One permit for each byte.
    free: Arc<Semaphore>,
    limit_bytes: u32,
}

/// The memory that a job has waited for.
pub(super) type Reserved = Option<OwnedSemaphorePermit>;

/// The number of bytes that a job must reserve before it runs again.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Shortfall(u32);

impl RoundMemory {
    pub(super) fn new(limit_bytes: usize) -> Self {
        let limit_bytes = limit_bytes.min(Semaphore::MAX_PERMITS).try_into().unwrap_or(u32::MAX);
        Self { free: Arc::new(Semaphore::new(limit_bytes as usize)), limit_bytes }
    }

    /// Runs a job, and drops its result unless there is memory for it.
    pub(super) fn run(
        &self,
        job: EvaluationJob,
        environment: &Environment<'_>,
        reserved: Reserved,
    ) -> Result<Evaluated, Shortfall> {
        let mut evaluated = job.run_in(environment);
        if let (reply_bytes, Some(value)) = evaluated.contents_mut() {
            self.count(value, reply_bytes, reserved)?;
        }
        Ok(evaluated)
    }

    /// Counts a new value and the replies of its round, until the value is dropped.
    fn count(
        &self,
        value: &mut Bytes,
        reply_bytes: usize,
        reserved: Reserved,
    ) -> Result<(), Shortfall> {
        if value.len() + reply_bytes <= SMALL_VALUE_BYTES {
            return Ok(());
        }
        // The record that is sent has a copy of the value. A result above the limit runs alone.
        let needed =
            u32::try_from(2 * value.len() + reply_bytes).unwrap_or(u32::MAX).min(self.limit_bytes);
        let permit = match reserved.filter(|it| it.num_permits() >= needed as usize) {
            Some(permit) => permit,
            None => Arc::clone(&self.free)
                .try_acquire_many_owned(needed)
                .map_err(|_| Shortfall(needed))?,
        };
        *value = Counted::bytes(value.clone(), permit);
        Ok(())
    }

    /// Waits for memory, in the order of arrival.
    pub(super) async fn reserve(&self, Shortfall(bytes): Shortfall) -> Reserved {
        Arc::clone(&self.free).acquire_many_owned(bytes).await.ok()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn a_large_value_waits_until_an_earlier_one_is_dropped_and_a_small_one_does_not() {
        let memory = RoundMemory::new(300_000);
        let [mut first, mut second] = [100_000, 900_000].map(|len| Bytes::from(vec![7; len]));
        assert_eq!(memory.count(&mut first, 0, None), Ok(()));
        let mut waiting = memory.reserve(memory.count(&mut second, 0, None).unwrap_err()).boxed();
        assert!((&mut waiting).now_or_never().is_none());
        assert_eq!(memory.count(&mut "small".into(), 0, None), Ok(()));
        assert!(memory.count(&mut "small".into(), 100_000, None).is_err());

        drop(first);
        assert_eq!(memory.count(&mut second, 0, waiting.now_or_never().unwrap()), Ok(()));
        assert_eq!((second.len(), memory.free.available_permits()), (900_000, 0));
    }
}
