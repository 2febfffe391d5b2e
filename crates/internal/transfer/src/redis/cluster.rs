//! The cluster's side of a migration: reading and writing keys, and knowing which values are imported ones.

mod content;
mod decision;
mod earlier;
mod listing;
mod marker;
mod markers;
mod state;
mod turn;
mod writer;

pub(super) use self::{
    decision::{Policy, Verdict, Wanted},
    listing::Listing,
    markers::Markers,
    state::read_currents,
    turn::{Lease, Turn},
    writer::{Job, Writer},
};

/// How many writes of one group are sent individually at a time. Batches fail when the cluster is overloaded, and the
/// retries of all groups must not add much to that.
const SINGLES_AT_ONCE: usize = 4;

/// Removes the keys that have the marker of an import.
#[cfg(feature = "history")]
pub(crate) async fn without_marked(
    client: &quorate_client::Client,
    namespace: &crate::ledger::Namespace,
    keys: Vec<quorate_record::Key>,
) -> Result<Vec<quorate_record::Key>, crate::TransferError> {
    let mut unmarked = Vec::new();
    let (keys, outside): (Vec<_>, Vec<_>) =
        keys.into_iter().partition(|key| quorate_redis::Database::of_stored(key).is_some());
    for group in crate::patience::groups(keys) {
        let markers: Vec<_> = group.iter().map(|key| marker::key_of(namespace, key)).collect();
        let consistency = quorate_client::Consistency::Quorum;
        let absent =
            state::read(client, &markers, consistency, |_, values, _| Ok(values.is_empty()))
                .await?;
        unmarked.extend(
            group.into_iter().zip(absent).filter_map(|(key, is_absent)| is_absent.then_some(key)),
        );
    }
    unmarked.extend(outside);
    Ok(unmarked)
}
