//! Reads and writes the parts of the ledger.

use bytes::Bytes;
use quorate_client::{Client, Consistency, Found};
use quorate_record::Timestamp;

use super::{PREFIX, Part};
use crate::{
    TransferError,
    error::failed,
    patience::{patiently, strict_get, write_options},
};

/// A part of the ledger, and the values that the cluster has for it.
pub(crate) struct StoredPart {
    pub(crate) part: Part,
    /// When the details that were read had been written, which is no earlier than any of their
    /// intents.
    pub(crate) details_written: Timestamp,
    number: u64,
    records: Bytes,
    details: Bytes,
}

impl StoredPart {
    /// Reads a part. With `ignores_damage`, a corrupt part counts as empty.
    pub(crate) async fn read(
        client: &Client,
        number: u64,
        ignores_damage: bool,
    ) -> Result<Self, TransferError> {
        let [records_key, details_key] = keys_of(number);
        let (mut part, mut details_written) = (Ok(Part::default()), Timestamp::ZERO);
        if let Some(records) = get(client, &records_key).await? {
            part = Part::from_bytes(&records.value).ok_or(records_key);
            if let Some(details) = get(client, &details_key).await? {
                part = part.and_then(|part| part.with_details(&details.value).ok_or(details_key));
                details_written = details.version.timestamp;
            }
        }
        let part = match part {
            Err(_) if ignores_damage => Part::default(),
            part => part.map_err(TransferError::Ledger)?,
        };
        let (records, details) = (part.to_bytes(), part.details());
        Ok(Self { part, details_written, number, records, details })
    }

    /// Writes the values that have changed.
    pub(crate) async fn write(&mut self, client: &Client) -> Result<(), TransferError> {
        let [records_key, details_key] = keys_of(self.number);
        // The records go first, so that an intent is not removed before its outcome is stored.
        update(client, &records_key, &mut self.records, self.part.to_bytes()).await?;
        update(client, &details_key, &mut self.details, self.part.details()).await
    }
}

/// The keys of a part's records and details.
fn keys_of(number: u64) -> [String; 2] {
    [format!("{PREFIX}{number:03x}"), format!("{PREFIX}{number:03x}-details")]
}

async fn get(client: &Client, key: &str) -> Result<Option<Found>, TransferError> {
    let options = strict_get();
    let found = patiently(|| client.get(key.as_bytes(), &options)).await;
    found.map_err(|source| failed("read", &key, source))
}

/// Replaces the value `stored` with `value`, if they differ. An empty `value` deletes the key.
async fn update(
    client: &Client,
    key: &str,
    stored: &mut Bytes,
    value: Bytes,
) -> Result<(), TransferError> {
    if value == *stored {
        return Ok(());
    }
    let options = write_options(Consistency::Quorum);
    let written = match value.is_empty() {
        true => patiently(|| client.delete(key.as_bytes(), &options)).await,
        false => patiently(|| client.put(key.as_bytes(), value.clone(), &options)).await,
    };
    written.map_err(|source| failed("write", &key, source))?;
    *stored = value;
    Ok(())
}
