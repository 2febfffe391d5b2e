//! Converts the two former families of store requests to and from [`StoreOp`].

use quorate_record::Timestamp;

use super::{ExtensionStoreReply, ExtensionStoreRequest, StoreReply, StoreRequest};
use crate::{StoreOp, StoreResult};

impl From<StoreRequest> for StoreOp {
    fn from(request: StoreRequest) -> Self {
        match request {
            StoreRequest::Apply { key, record, floor: Timestamp::ZERO, horizon } => {
                Self::Merge { key, record, horizon }
            }
            StoreRequest::Apply { key, record, floor, horizon } => {
                Self::Write { key, record, floor, horizon }
            }
            StoreRequest::Get { key, known } => Self::Get { key, known },
            StoreRequest::Digests { sets } => Self::Digests { sets },
            StoreRequest::Buckets { ranges } => Self::Buckets { ranges },
            StoreRequest::Sketches { sets, cells } => Self::Sketches { sets, cells },
            StoreRequest::Fetch { tokens, max_bytes } => Self::Fetch { tokens, max_bytes },
            StoreRequest::ReserveClock { ceiling } => Self::ReserveClock { ceiling },
            StoreRequest::PersistHint { hint } => Self::PersistHint { hint },
            StoreRequest::LookUpHint { target, key } => Self::LookUpHint { target, key },
            StoreRequest::FindHint { key } => Self::FindHint { key },
            StoreRequest::ReadHints { target, after, max_hints, max_bytes } => {
                Self::ReadHints { target, after, max_hints, max_bytes }
            }
            StoreRequest::List { ranges, limit } => Self::ListStamps { ranges, limit },
            StoreRequest::KeepNotes { notes } => Self::SaveNotes { notes },
            StoreRequest::DropTombstones { from } => Self::Purge { from, at_ms: None },
            StoreRequest::CountTombstones => Self::CountPurgeable { at_ms: None },
            StoreRequest::Progress => Self::LastSequence,
            StoreRequest::ReadCourtesies { after, added_until_ms, max_hints } => {
                Self::ReadBestEffortHints { after, added_until_ms, max_hints }
            }
        }
    }
}

impl From<ExtensionStoreRequest> for StoreOp {
    fn from(request: ExtensionStoreRequest) -> Self {
        match request {
            ExtensionStoreRequest::Promise { key, version, floor } => {
                Self::Promise { key, version, floor }
            }
            ExtensionStoreRequest::AdoptPromise { key, version } => {
                Self::AdoptPromise { key, version }
            }
            ExtensionStoreRequest::WriteBack { key, record, floor, horizon } => {
                Self::WriteBack { key, record, floor, horizon }
            }
            ExtensionStoreRequest::ListPromises { after, limit } => {
                Self::ListPromises { after, limit }
            }
            ExtensionStoreRequest::ListKeys { prefix, after, limit } => {
                Self::ListKeys { prefix, after, limit }
            }
            ExtensionStoreRequest::Forget { ranges, limit } => Self::Forget { ranges, limit },
            ExtensionStoreRequest::KeepLevels { levels } => Self::SaveLevels { levels },
            ExtensionStoreRequest::KeepLayout { state } => Self::SaveLayout { state },
            ExtensionStoreRequest::TendPromises { floor } => Self::ReviewPromises { floor },
            ExtensionStoreRequest::CountPurgeable { at_ms } => {
                Self::CountPurgeable { at_ms: Some(at_ms) }
            }
            ExtensionStoreRequest::Purge { from, at_ms } => {
                Self::Purge { from, at_ms: Some(at_ms) }
            }
        }
    }
}

/// Whether the legacy API represents this operation as an [`ExtensionStoreRequest`].
pub(super) fn is_extension(op: &StoreOp) -> bool {
    matches!(
        op,
        StoreOp::Promise { .. }
            | StoreOp::AdoptPromise { .. }
            | StoreOp::WriteBack { .. }
            | StoreOp::ListPromises { .. }
            | StoreOp::ListKeys { .. }
            | StoreOp::Forget { .. }
            | StoreOp::SaveLevels { .. }
            | StoreOp::SaveLayout { .. }
            | StoreOp::ReviewPromises { .. }
            | StoreOp::CountPurgeable { at_ms: Some(_), .. }
            | StoreOp::Purge { at_ms: Some(_), .. }
    )
}

/// # Panics
/// If the operation [is an extension](is_extension), or has no result.
pub(super) fn request(op: StoreOp, has_promises: bool) -> StoreRequest {
    match op {
        StoreOp::Merge { key, record, horizon } => {
            StoreRequest::Apply { key, record, floor: Timestamp::ZERO, horizon }
        }
        // The legacy store cannot replace a damaged set, which then stays damaged.
        StoreOp::Repair { key, record } => {
            StoreRequest::Apply { key, record, floor: Timestamp::ZERO, horizon: Timestamp::ZERO }
        }
        StoreOp::Write { key, record, floor, horizon } => {
            // A store with promises treats a record without a floor as a merge.
            let floor = floor.max(Timestamp::from_bits(has_promises.into()));
            StoreRequest::Apply { key, record, floor, horizon }
        }
        StoreOp::Get { key, known } => StoreRequest::Get { key, known },
        StoreOp::Version { key } => StoreRequest::Get { key, known: None },
        StoreOp::Digests { sets } => StoreRequest::Digests { sets },
        StoreOp::Buckets { ranges } => StoreRequest::Buckets { ranges },
        StoreOp::Sketches { sets, cells } => StoreRequest::Sketches { sets, cells },
        StoreOp::Fetch { tokens, max_bytes } => StoreRequest::Fetch { tokens, max_bytes },
        StoreOp::ReserveClock { ceiling } => StoreRequest::ReserveClock { ceiling },
        StoreOp::PersistHint { hint } => StoreRequest::PersistHint { hint },
        StoreOp::LookUpHint { target, key } => StoreRequest::LookUpHint { target, key },
        StoreOp::FindHint { key } => StoreRequest::FindHint { key },
        StoreOp::ReadHints { target, after, max_hints, max_bytes } => {
            StoreRequest::ReadHints { target, after, max_hints, max_bytes }
        }
        StoreOp::ListStamps { ranges, limit } => StoreRequest::List { ranges, limit },
        StoreOp::SaveNotes { notes } => StoreRequest::KeepNotes { notes },
        StoreOp::Purge { from, at_ms: None } => StoreRequest::DropTombstones { from },
        StoreOp::CountPurgeable { at_ms: None } => StoreRequest::CountTombstones,
        StoreOp::LastSequence => StoreRequest::Progress,
        StoreOp::ReadBestEffortHints { after, added_until_ms, max_hints } => {
            StoreRequest::ReadCourtesies { after, added_until_ms, max_hints }
        }
        other => unreachable!("{other:?} is no store request"),
    }
}

/// # Panics
/// Unless the operation [is an extension](is_extension).
pub(super) fn extension_request(op: StoreOp) -> ExtensionStoreRequest {
    match op {
        StoreOp::Promise { key, version, floor } => {
            ExtensionStoreRequest::Promise { key, version, floor }
        }
        StoreOp::AdoptPromise { key, version } => {
            ExtensionStoreRequest::AdoptPromise { key, version }
        }
        StoreOp::WriteBack { key, record, floor, horizon } => {
            ExtensionStoreRequest::WriteBack { key, record, floor, horizon }
        }
        StoreOp::ListPromises { after, limit } => {
            ExtensionStoreRequest::ListPromises { after, limit }
        }
        StoreOp::ListKeys { prefix, after, limit } => {
            ExtensionStoreRequest::ListKeys { prefix, after, limit }
        }
        StoreOp::Forget { ranges, limit } => ExtensionStoreRequest::Forget { ranges, limit },
        StoreOp::SaveLevels { levels } => ExtensionStoreRequest::KeepLevels { levels },
        StoreOp::SaveLayout { state } => ExtensionStoreRequest::KeepLayout { state },
        StoreOp::ReviewPromises { floor } => ExtensionStoreRequest::TendPromises { floor },
        StoreOp::CountPurgeable { at_ms: Some(at_ms) } => {
            ExtensionStoreRequest::CountPurgeable { at_ms }
        }
        StoreOp::Purge { from, at_ms: Some(at_ms) } => ExtensionStoreRequest::Purge { from, at_ms },
        other => unreachable!("{other:?} is no extension request"),
    }
}

impl From<StoreReply> for StoreResult {
    fn from(reply: StoreReply) -> Self {
        match reply {
            StoreReply::Applied(outcome) => Self::Written(outcome),
            StoreReply::Persisted(result) => Self::Written(result.into()),
            StoreReply::Dropped { next } => Self::Purged { next },
            StoreReply::Counted(count) => Self::Counted(count),
            StoreReply::Hint(hint) => Self::Hint(hint.map(|it| it.map(Box::new))),
            StoreReply::Hints(hints) => Self::Hints(hints),
            StoreReply::Read(response) => Self::Read(response.into()),
        }
    }
}

impl From<ExtensionStoreReply> for StoreResult {
    fn from(reply: ExtensionStoreReply) -> Self {
        match reply {
            ExtensionStoreReply::Persisted(result) => Self::Written(result.into()),
            ExtensionStoreReply::Applied(outcome) => Self::Written(outcome),
            ExtensionStoreReply::Promises(promises) => Self::Promises(promises),
            ExtensionStoreReply::Keys(keys) => Self::Keys(keys),
            ExtensionStoreReply::Counted(count) => Self::Counted(count),
            ExtensionStoreReply::Purged { next } => Self::Purged { next },
            ExtensionStoreReply::Forgotten(result) => Self::Forgotten(result),
            ExtensionStoreReply::PromiseTable(table) => Self::PromiseTable(table),
        }
    }
}
