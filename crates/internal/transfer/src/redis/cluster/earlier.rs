//! The ledger, as markers for the keys that have none. File imports write it, and so did earlier releases for Redis.

use std::{collections::BTreeSet, sync::Arc};

use quorate_client::Client;
use quorate_record::{Key, RESERVED_PREFIX, Timestamp};

use super::{
    Listing,
    marker::{Claim, Marker},
};
use crate::{
    TransferError,
    ledger::{Id, Namespace, State, StoredPart, part_of},
    patience::at_once,
};

/// The keys that the ledger knows as written, sorted by [`Id::check`]. It takes 24 bytes of memory for each.
pub(super) struct Earlier(Vec<Record>);

struct Record {
    check: u64,
    version: Timestamp,
    /// 0 if the value does not expire.
    expires_ms: u64,
}

impl Earlier {
    pub(super) async fn read(
        client: &Arc<Client>,
        namespace: &Namespace,
    ) -> Result<Self, TransferError> {
        let parts = at_once(stored_parts(client, namespace).await?, |number| {
            let client = Arc::clone(client);
            let namespace = namespace.clone();
            async move {
                let stored = StoredPart::read(&client, &namespace, number, true).await?;
                let records = stored.part.records().filter_map(|(id, noted)| match noted.state {
                    State::Written(version) => Some(Record {
                        check: id.check,
                        version,
                        expires_ms: noted.expires_ms.unwrap_or(0),
                    }),
                    _ => None,
                });
                Ok(records.collect::<Vec<_>>())
            }
        });
        let mut records: Vec<_> = parts.await?.into_iter().flatten().collect();
        records.sort_unstable_by_key(|record| record.check);
        Ok(Self(records))
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn marker(&self, key: &Key) -> Option<Marker> {
        let check = (!self.is_empty()).then(|| Id::of(key).check)?;
        let record = &self.0[self.0.binary_search_by_key(&check, |record| record.check).ok()?];
        Some(Marker::new(
            0,
            Claim::Value(record.version),
            Some(record.expires_ms).filter(|ms| *ms > 0),
        ))
    }
}

/// The numbers of the parts that exist. Each begins with a digit up to 3, so the markers need not be listed.
async fn stored_parts(
    client: &Client,
    namespace: &Namespace,
) -> Result<BTreeSet<u64>, TransferError> {
    let mut numbers = BTreeSet::new();
    for start in [&b"0"[..], b"1", b"2", b"3", RESERVED_PREFIX] {
        let mut listing = Listing::of_prefix([&namespace.prefix()[..], start].concat());
        while let Some(keys) = listing.next(client).await? {
            numbers.extend(
                keys.iter().filter_map(|key| part_of(namespace, key)).map(|(_, number)| number),
            );
        }
    }
    Ok(numbers)
}
