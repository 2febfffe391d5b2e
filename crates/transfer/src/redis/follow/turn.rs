//! Lets only the latest follower of the same keys continue. Two would replace each other's markers.
//!
//! A lock would make a follower wait for the lease of one that was killed, so the new one takes over instead.

use bytes::Bytes;
use quorate_client::{Client, Consistency};
use quorate_record::Key;
use twox_hash::XxHash3_64;

use crate::{
    error::failed,
    ledger::{MARKER_MAGIC, MARKER_PREFIX},
    patience::{patiently, read_values, write_options},
    redis::{
        Migration,
        error::{MigrationError, Result},
        migration::Destination,
    },
};

pub(super) struct Turn {
    key: Key,
    /// Has the time at which this follower started.
    value: Bytes,
}

impl Turn {
    pub(super) async fn take(migration: &Migration<'_>, to: &Destination) -> Result<Self> {
        let id =
            migration.scope.selections().fold(migration.url.source_id(), |id, (_, selection)| {
                XxHash3_64::oneshot_with_seed(
                    id.wrapping_add(selection.local.index() as u64),
                    &selection.prefix,
                )
            });
        let key =
            Key::new(format!("{MARKER_PREFIX}follower/{id:016x}")).expect("the name is short");
        let started = to.probe.map_or(0, |probe| probe.started.bits());
        let value = Bytes::from([MARKER_MAGIC, &started.to_be_bytes()].concat());
        let options = write_options(Consistency::Quorum);
        let written =
            patiently(|| migration.client.put(key.as_bytes(), value.clone(), &options)).await;
        written.map_err(|source| failed("write", &key, source))?;
        Ok(Self { key, value })
    }

    pub(super) async fn check(&self, client: &Client) -> Result<()> {
        match read_values(client, &self.key, None, Consistency::Quorum).await?.first() {
            Some(latest) if latest.value > self.value => Err(MigrationError::Refused(
                "another `import --follow` of this server has taken over".into(),
            )),
            _ => Ok(()),
        }
    }
}
