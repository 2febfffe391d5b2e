//! Reads and writes the parts of the ledger.

use bytes::Bytes;
use quorate_client::{Client, Consistency};
use quorate_record::{Key, Sibling, Timestamp};

use super::{Location, Namespace, Part, is_ledger_data, keys::part_of};
use crate::{
    TransferError,
    error::failed,
    patience::{batch_read, patiently, read_values, write_options},
};

/// A part of the ledger, and the values that the cluster has for it.
pub(crate) struct StoredPart {
    pub(crate) part: Part,
    /// When the details that were read had been written, which is no earlier than any of their
    /// intents.
    pub(crate) details_written: Timestamp,
    namespace: Namespace,
    number: u64,
    location: Location,
    records: Bytes,
    details: Bytes,
}

impl StoredPart {
    /// Reads a part. With `ignores_damage`, a corrupt part counts as empty.
    pub(crate) async fn read(
        client: &Client,
        namespace: &Namespace,
        number: u64,
        ignores_damage: bool,
    ) -> Result<Self, TransferError> {
        let [usual, alternate] = read_locations(client, namespace, number).await?;
        let (location, mut values) = match alternate {
            [Some(_), _] => (Location::Alternate, alternate),
            _ => (Location::Usual, usual),
        };
        let keys = location.part_keys(namespace, number);
        let mut has_client_value = false;
        for (key, value) in keys.iter().zip(&mut values) {
            has_client_value |= value.take_if(|it| !is_ledger_data(key, &it.value)).is_some();
        }
        let [records_key, details_key] = keys;
        let mut part = Ok(Part::default());
        let mut details_written = Timestamp::ZERO;
        if let [Some(records), details] = values {
            part = Part::from_bytes(&records.value).ok_or(records_key);
            if let Some(details) = details {
                part = part.and_then(|part| part.with_details(&details.value).ok_or(details_key));
                details_written = details.version.timestamp;
            }
        }
        let part = match part {
            Err(_) if ignores_damage => Part::default(),
            part => part.map_err(|key| TransferError::Ledger(key.to_string()))?,
        };
        let records = part.to_bytes();
        let details = part.details();
        let namespace = namespace.clone();
        let stored = Self { part, details_written, namespace, number, location, records, details };
        Ok(if has_client_value { stored.moved() } else { stored })
    }

    /// Makes the next write store the whole part at its alternate location.
    fn moved(self) -> Self {
        Self { location: Location::Alternate, records: Bytes::new(), details: Bytes::new(), ..self }
    }

    /// The key and the size of the records, if they have changed. The details are never larger.
    pub(crate) fn pending_write(&self) -> Option<(Key, usize)> {
        let [key, _] = self.location.part_keys(&self.namespace, self.number);
        let records = self.part.to_bytes();
        (records != self.records).then_some((key, records.len()))
    }

    /// Writes the values that have changed.
    pub(crate) async fn write(&mut self, client: &Client) -> Result<(), TransferError> {
        let [records_key, details_key] = self.location.part_keys(&self.namespace, self.number);
        // The records go first, so that an intent is not removed before its outcome is stored.
        update(client, &records_key, &mut self.records, self.part.to_bytes()).await?;
        update(client, &details_key, &mut self.details, self.part.details()).await
    }
}

/// Frees `key` for a client's value, if it is the key of a part, by moving that part.
pub(crate) async fn vacate(
    client: &Client,
    key: &Key,
    ignores_damage: bool,
) -> Result<(), TransferError> {
    // The namespace of a team has no values of clients.
    let namespace = Namespace::default();
    let Some((Location::Usual, number)) = part_of(&namespace, key) else { return Ok(()) };
    StoredPart::read(client, &namespace, number, ignores_damage)
        .await?
        .moved()
        .write(client)
        .await?;
    match read_values(client, key, None, Consistency::Quorum).await?.first_mut() {
        Some(old) if is_ledger_data(key, &old.value) => {
            update(client, key, &mut old.value, Bytes::new()).await
        }
        _ => Ok(()),
    }
}

/// Reads a part's records and details from the usual location, and from the alternate one.
async fn read_locations(
    client: &Client,
    namespace: &Namespace,
    number: u64,
) -> Result<[[Option<Sibling>; 2]; 2], TransferError> {
    let keys = [Location::Usual, Location::Alternate].map(|it| it.part_keys(namespace, number));
    let keys = keys.as_flattened();
    let mut values = [[None, None], [None, None]];
    let reads = keys.iter().zip(batch_read(client, keys).await);
    for ((key, read), value) in reads.zip(values.as_flattened_mut()) {
        *value = read_values(client, key, read, Consistency::Quorum).await?.into_iter().next();
    }
    Ok(values)
}

/// Replaces the value `stored` with `value`, if they differ. An empty `value` deletes the key.
async fn update(
    client: &Client,
    key: &Key,
    stored: &mut Bytes,
    value: Bytes,
) -> Result<(), TransferError> {
    if value == *stored {
        return Ok(());
    }
    let options = write_options(Consistency::Quorum);
    let written = if value.is_empty() {
        patiently(|| client.delete(key.as_bytes(), &options)).await
    } else {
        patiently(|| client.put(key.as_bytes(), value.clone(), &options)).await
    };
    written.map_err(|source| failed("write", &key, source))?;
    *stored = value;
    Ok(())
}
