//! Serves the requests that peers send in their exchanges.

use std::{ops::RangeInclusive, sync::Arc};

use quorate_antientropy::{Overview, Ranges, SKETCH_CELLS, short_digest};
use quorate_planted::buggify;
use quorate_record::{Digest, Key, Record};

use super::{AntiEntropy, CoOwned};
use crate::{
    MAX_BATCH_BYTES, MAX_BUCKETS, MAX_GROUPS, MAX_ITEMS, MAX_SPANS, PeerRequest, PeerResponse,
    Refusal, StoreOp,
    context::{
        Context,
        routing::Origin,
        waiters::{RepairStore, ReplicaStore},
    },
};

/// The approximate size of a message without its keys, values and stamps.
const MESSAGE_BYTES: u64 = 32;
/// The approximate size of a stamp in a list.
const ITEM_BYTES: u64 = 40;
/// The approximate size of a record without its key and value.
const RECORD_BYTES: u64 = 48;
/// The approximate size of a cell of a sketch.
const CELL_BYTES: u64 = 26;

impl AntiEntropy {
    /// Serves a request of a peer's exchange, limited to the ranges that both nodes own.
    pub(crate) fn serve(&mut self, origin: Origin, body: PeerRequest, cx: &mut Context<'_>) {
        if !is_within_limits(&body) {
            return cx.respond(origin, PeerResponse::Refused(Refusal::Malformed));
        }
        // The repair of a damaged record asks for one token.
        let is_repair = matches!(&body, PeerRequest::Fetch { tokens } if tokens.len() == 1);
        if cx.load.is_overloaded && !is_repair {
            return cx.respond(origin, PeerResponse::Refused(Refusal::Overloaded));
        }
        let Some(shared) = self.shared_with(origin) else {
            return cx.respond(origin, PeerResponse::Refused(Refusal::NotOwner));
        };
        let within = |span: &RangeInclusive<u64>| shared.within(span);
        let request = match body {
            PeerRequest::Overview { salt, whole: expected } => {
                let request = StoreOp::Digests { sets: vec![shared.everything()] };
                return cx.store(request, RepairStore::SharedDigest { origin, salt, expected });
            }
            PeerRequest::Sketches { groups } => StoreOp::Sketches {
                sets: groups.iter().map(|group| shared.of_buckets(group)).collect(),
                cells: SKETCH_CELLS,
            },
            PeerRequest::Digests { spans } => {
                StoreOp::Digests { sets: spans.iter().map(within).collect() }
            }
            PeerRequest::ListStamps { span } => {
                let limit = if buggify!(OneRecordListed) { 1 } else { MAX_ITEMS };
                StoreOp::ListStamps { ranges: within(&span), limit }
            }
            PeerRequest::Fetch { mut tokens } => {
                tokens.retain(|&token| shared.0.contains(token));
                let max_bytes = if buggify!(OneRecordFetched) { 1 } else { MAX_BATCH_BYTES };
                StoreOp::Fetch { tokens, max_bytes }
            }
            other => unreachable!("{other:?} is no part of an exchange"),
        };
        cx.store(request, ReplicaStore::Response(origin));
    }

    /// Compares the digest of all ranges shared with `origin` to the `expected` one, and reads the bucket digests if they differ.
    pub(crate) fn shared_digest_read(
        &self,
        origin: Origin,
        salt: u64,
        expected: Digest,
        response: PeerResponse,
        cx: &mut Context<'_>,
    ) {
        match response {
            PeerResponse::Digests(digests) if digests[..] == [expected] => {
                let overview = Overview { whole: expected, short: Vec::new() };
                cx.respond(origin, PeerResponse::Overview(overview));
            }
            PeerResponse::Digests(_) => {
                let ranges = self.shared_with(origin).map(|shared| shared.everything());
                let request = StoreOp::Buckets { ranges: ranges.unwrap_or_default() };
                cx.store(request, RepairStore::SharedBuckets { origin, salt });
            }
            response => cx.respond(origin, response),
        }
    }

    /// The ranges that the sender of a request may query.
    fn shared_with(&self, origin: Origin) -> Option<CoOwned> {
        match origin {
            Origin::Peer { node, .. } => self.co_owned.get(&node).cloned(),
            Origin::Own { .. } | Origin::Outside { .. } => {
                Some(CoOwned(Arc::new(Ranges::new([0..=u64::MAX]))))
            }
        }
    }
}

/// Responds with the digests of the buckets that are shared with `origin`.
pub(crate) fn buckets_digested(
    origin: Origin,
    salt: u64,
    response: PeerResponse,
    cx: &mut Context<'_>,
) {
    let PeerResponse::Digests(digests) = response else { return cx.respond(origin, response) };
    let whole = digests.iter().copied().fold(Digest::default(), Digest::combine);
    let short = digests.iter().map(|digest| short_digest(digest, salt)).collect();
    cx.respond(origin, PeerResponse::Overview(Overview { whole, short }));
}

fn is_within_limits(body: &PeerRequest) -> bool {
    let exists = |bucket: &u16| usize::from(*bucket) < MAX_BUCKETS;
    match body {
        PeerRequest::Digests { spans } => spans.len() <= MAX_SPANS,
        PeerRequest::Fetch { tokens } => tokens.len() <= MAX_ITEMS,
        PeerRequest::Sketches { groups } => {
            groups.len() <= MAX_GROUPS
                && groups.iter().map(Vec::len).sum::<usize>() <= MAX_BUCKETS
                && groups.iter().flatten().all(exists)
        }
        _ => true,
    }
}

/// The approximate encoded size, for the statistics of exchanges.
pub(super) fn request_bytes(request: &PeerRequest) -> u64 {
    MESSAGE_BYTES
        + match request {
            PeerRequest::Overview { .. } => 24,
            PeerRequest::Sketches { groups } => {
                groups.iter().map(|group| 8 + 2 * group.len() as u64).sum()
            }
            PeerRequest::Digests { spans } => 16 * spans.len() as u64,
            PeerRequest::Fetch { tokens } => 8 * tokens.len() as u64,
            PeerRequest::Merge { records } => records_bytes(records),
            _ => 16,
        }
}

/// The approximate encoded size, for the statistics of exchanges.
pub(super) fn response_bytes(response: &PeerResponse) -> u64 {
    MESSAGE_BYTES
        + match response {
            PeerResponse::Overview(overview) => 24 + 2 * overview.short.len() as u64,
            PeerResponse::Sketches(groups) => {
                let cells = |it: &quorate_antientropy::GroupSketch| it.sketch.cells().len();
                groups.iter().map(|it| 24 + CELL_BYTES * cells(it) as u64).sum()
            }
            PeerResponse::Digests(digests) => 16 * digests.len() as u64,
            PeerResponse::Stamps { items, .. } => ITEM_BYTES * items.len() as u64,
            _ => 16,
        }
}

pub(super) fn records_bytes(records: &[(Key, Record)]) -> u64 {
    let weigh = |(key, record): &(Key, Record)| {
        let value = record.value.as_ref().map_or(0, |value| value.len());
        RECORD_BYTES + (key.as_bytes().len() + value) as u64
    };
    records.iter().map(weigh).sum()
}
