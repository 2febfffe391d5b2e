//! Lets only the latest follower of the same keys write. An earlier one would store values that are outdated.
//!
//! A lock would make a follower wait long for one that was killed, so the new one takes over instead. A follower writes
//! only within 0.5 s of confirming that it is still the latest, and its successor waits that long before it starts.

use std::time::{Duration, Instant};

use bytes::Bytes;
use quorate_client::{Client, Consistency};
use quorate_record::{Key, Timestamp};
use tokio::{sync::watch, time::sleep};
use twox_hash::XxHash3_64;

use crate::{
    error::failed,
    ledger::{MARKER_MAGIC, MARKERS, Namespace},
    patience::{patiently, read_values, write_options},
    redis::{
        RedisUrl, Scope,
        clock::now,
        error::{MigrationError, Result},
    },
};

/// How long a follower may write after it has begun a check.
const LEASE: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

pub(in crate::redis) struct Turn {
    key: Key,
    /// Has the time at which this follower started.
    value: Bytes,
    valid_until: watch::Sender<Instant>,
}

/// The permission to write. The default never ends.
#[derive(Clone, Default)]
pub(in crate::redis) struct Lease(Option<watch::Receiver<Instant>>);

impl Turn {
    /// Takes over, and waits for the lease of an earlier follower to end.
    pub(in crate::redis) async fn take(
        client: &Client,
        namespace: &Namespace,
        url: &RedisUrl,
        scope: &Scope,
        started: Timestamp,
    ) -> Result<Self> {
        let id = scope.selections().fold(0, |id: u64, (remote, selection)| {
            let seed = (id ^ url.source_id(remote)).wrapping_add(selection.local.index() as u64);
            XxHash3_64::oneshot_with_seed(seed, &selection.prefix)
        });
        let key = namespace.key(format!("{MARKERS}follower/{id:016x}"));
        let has_earlier = !read_values(client, &key, None, Consistency::Quorum).await?.is_empty();
        let value = Bytes::from([MARKER_MAGIC, &started.bits().to_be_bytes()].concat());
        let options = write_options(Consistency::Quorum);
        let written = patiently(|| client.put(key.as_bytes(), value.clone(), &options)).await;
        written.map_err(|source| failed("write", &key, source))?;
        if has_earlier {
            sleep(LEASE).await;
        }
        Ok(Self { key, value, valid_until: watch::Sender::new(now()) })
    }

    pub(in crate::redis) fn lease(&self) -> Lease {
        Lease(Some(self.valid_until.subscribe()))
    }

    /// Renews the lease until that fails. The caller must then cancel its writes.
    pub(in crate::redis) async fn keep(&self, client: &Client) -> MigrationError {
        loop {
            if let Err(error) = self.renew(self.check(client)).await {
                return error;
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    async fn renew(&self, check: impl Future<Output = Result<()>>) -> Result<()> {
        // The response can wait for long, while a call to Redis blocks this task.
        let asked_at = now();
        check.await?;
        self.valid_until.send_replace(asked_at + LEASE);
        Ok(())
    }

    pub(in crate::redis) async fn check(&self, client: &Client) -> Result<()> {
        let cause = match read_values(client, &self.key, None, Consistency::Quorum).await?.first() {
            Some(latest) if latest.value <= self.value => return Ok(()),
            Some(_) => "another `import --follow` of this server has taken over",
            None => {
                "the markers under quorate-import/ have been deleted; run an import without --follow, and then follow again"
            }
        };
        Err(MigrationError::Refused(cause.into()))
    }
}

impl Lease {
    /// Waits until a write may be sent.
    pub(super) async fn wait(&self) {
        let Some(mut valid_until) = self.0.clone() else { return };
        if valid_until.wait_for(|until| now() < *until).await.is_err() {
            // The follower has ended, and is cancelling this task.
            std::future::pending::<()>().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{
        cell::Cell,
        pin::pin,
        task::{Context, Waker},
    };

    use super::*;

    #[test]
    fn a_lease_counts_from_the_start_of_its_check() {
        let key = Key::new(String::from("turn")).unwrap();
        let before = now();
        let turn = Turn { key, value: Bytes::new(), valid_until: watch::Sender::new(before) };
        let sent_at = Cell::new(before);
        let check = async {
            sent_at.set(now());
            while now() == sent_at.get() {
                std::hint::spin_loop();
            }
            Ok(())
        };
        let renewed = pin!(turn.renew(check)).poll(&mut Context::from_waker(Waker::noop()));
        assert!(renewed.is_ready());
        let valid_until = *turn.valid_until.borrow();
        assert!((before + LEASE..=sent_at.get() + LEASE).contains(&valid_until));
    }

    #[test]
    fn a_write_waits_until_an_expired_lease_is_renewed() {
        let (valid_until, receiver) = watch::channel(now());
        let lease = Lease(Some(receiver));
        let mut context = Context::from_waker(Waker::noop());
        let mut write = pin!(lease.wait());
        assert!(write.as_mut().poll(&mut context).is_pending());
        valid_until.send_replace(now() + Duration::from_hours(1));
        assert!(write.poll(&mut context).is_ready());
    }
}
