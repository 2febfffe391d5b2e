//! Reads many keys in one store operation (`docs/design/ring-and-quorums.md`).

use quorate_node::{
    MAX_BATCH_BYTES, PeerResponse, StoreResult,
    internal::{Lookup, LookupResult, LookupResults, MAX_BATCHED_RECORD_BYTES, Wanted},
};
use quorate_record::Timestamp;
use quorate_storage::Store;

/// Never waits for the disk. A key that causes an error is skipped, and the error is reported when the key is read alone.
pub(crate) fn read_batch(store: &Store, lookups: &[Lookup]) -> StoreResult {
    let wants_record = |lookup: &&Lookup| matches!(lookup.wanted, Wanted::Record);
    store.prefetch_records(lookups.iter().filter(wants_record).map(|lookup| &lookup.key));
    store.prefetch(lookups.iter().filter(|it| !wants_record(it)).map(|lookup| &lookup.key));
    let mut room_bytes = MAX_BATCH_BYTES;
    let look_up = |Lookup { key, wanted }: &Lookup| match wanted {
        Wanted::Comparison(stamp) if store.holds(key, stamp) => LookupResult::Same,
        Wanted::Comparison(_) => LookupResult::Different,
        Wanted::Version => match store.intact_version(key) {
            Ok(version) => version.map_or(LookupResult::Absent, LookupResult::Version),
            Err(_) => LookupResult::Skipped,
        },
        Wanted::Record => {
            match store.get_small(key, room_bytes.min(MAX_BATCHED_RECORD_BYTES) as u64) {
                Some(Ok(Some(record))) => {
                    let value_bytes = record.value.as_ref().map_or(0, |value| value.len());
                    room_bytes = room_bytes.saturating_sub(value_bytes);
                    LookupResult::Record(record)
                }
                Some(Ok(None)) => LookupResult::Absent,
                Some(Err(_)) | None => LookupResult::Skipped,
            }
        }
    };
    let results = lookups.iter().map(look_up).collect();
    StoreResult::Read(PeerResponse::ReadBatch(LookupResults { results, horizon: Timestamp::ZERO }))
}
