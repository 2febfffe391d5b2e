//! The response headers that report a value's version and which replicas took part in the quorum.

use std::io::Write as _;

use bytes::Bytes;
use hyper::header::{ETAG, HeaderName, HeaderValue};
use quorate_node::{ChangingOwners, ReadReply, WriteReply};
use quorate_quorum::Holder;
use quorate_record::{NodeId, Version};

const QUORATE_VERSION: HeaderName = HeaderName::from_static("quorate-version");
const QUORATE_RECEIPT: HeaderName = HeaderName::from_static("quorate-receipt");

/// A buffer size that fits a typical header value without reallocation.
const USUAL_BYTES: usize = 96;

/// `ETag` and `Quorate-Version`.
pub(super) fn version(version: &Version) -> [(HeaderName, HeaderValue); 2] {
    let mut text = Vec::with_capacity(USUAL_BYTES);
    text.push(b'"');
    version.append_to(&mut text);
    text.push(b'"');
    let quoted = Bytes::from(text);
    let plain = quoted.slice(1..quoted.len() - 1);
    [(ETAG, header(quoted)), (QUORATE_VERSION, header(plain))]
}

/// `Quorate-Receipt` of a write; see [`add_written`].
pub(super) fn written(reply: &WriteReply, this: NodeId, waited: bool) -> (HeaderName, HeaderValue) {
    let mut text = Vec::with_capacity(USUAL_BYTES);
    if reply.receipt.acks.is_empty() {
        // A write with an idempotency key runs as a transaction, which knows only that a majority has it.
        text.extend_from_slice(b"w=");
        add_quorum(&mut text, reply.receipt.w, reply.receipt.n);
        end(&mut text, reply.receipt.sloppy, reply.is_local);
    } else {
        add_written(reply, this, waited, &mut text);
    }
    (QUORATE_RECEIPT, header(Bytes::from(text)))
}

/// `Quorate-Receipt` of a read; see [`add_read`].
pub(super) fn read(reply: &ReadReply) -> (HeaderName, HeaderValue) {
    let mut text = Vec::with_capacity(USUAL_BYTES);
    add_read(reply, &mut text);
    (QUORATE_RECEIPT, header(Bytes::from(text)))
}

/// Appends the receipt of a write that `this` node coordinated, such as `w=2/3 acks=n1,n3
/// hinted=n2@n1 quorum=strict`.
///
/// If the client `waited` for all owners, the receipt also has `owners=all`, or lists the owners
/// that do not have the write yet, as in `lacking=n2`.
pub(super) fn add_written(reply: &WriteReply, this: NodeId, waited: bool, text: &mut Vec<u8>) {
    let receipt = &reply.receipt;
    let owners = reply.changing_owners.as_deref();
    let replica_of = |node: &NodeId| {
        let hint = receipt.hinted.iter().find(|(_, holder)| *holder == Holder::Fallback(*node));
        hint.map_or(*node, |(replica, _)| *replica)
    };
    text.extend_from_slice(b"w=");
    add_quorums(text, receipt.acks.iter().map(replica_of), receipt.n, owners);
    list(text, b" acks=", &receipt.acks, add_node);
    list(text, b" hinted=", &receipt.hinted, |text, (replica, holder)| {
        add_node(text, replica);
        text.push(b'@');
        match holder {
            Holder::Fallback(fallback) => add_node(text, fallback),
            Holder::Coordinator => add_node(text, &this),
        }
    });
    if waited {
        list(text, b" lacking=", &receipt.lacking, add_node);
        text.extend_from_slice(if receipt.lacking.is_empty() { b" owners=all" } else { b"" });
    }
    end(text, receipt.sloppy, reply.is_local);
}

/// Appends the receipt of a read, such as `r=2/3 from=n1,n3 repaired=n2 quorum=strict`.
pub(super) fn add_read(reply: &ReadReply, text: &mut Vec<u8>) {
    let receipt = &reply.receipt;
    let owners = reply.changing_owners.as_deref();
    text.extend_from_slice(b"r=");
    add_quorums(text, receipt.from.iter().copied(), receipt.n, owners);
    list(text, b" from=", &receipt.from, add_node);
    list(text, b" repaired=", &receipt.repaired, add_node);
    end(text, receipt.sloppy, reply.is_local);
}

/// Appends how many of `n` replicas responded, such as `2/3`. During a layout change it is
/// `2/3+2/3`, for the old and the new owners.
fn add_quorums(
    text: &mut Vec<u8>,
    answered: impl ExactSizeIterator<Item = NodeId> + Clone,
    n: usize,
    owners: Option<&ChangingOwners>,
) {
    let Some(ChangingOwners { before, after, .. }) = owners else {
        return add_quorum(text, answered.len(), n);
    };
    // The fallback of a read owns the key in neither layout, and is counted in both.
    let count = |these: &[NodeId], others: &[NodeId]| {
        answered.clone().filter(|node| these.contains(node) || !others.contains(node)).count()
    };
    add_quorum(text, count(before, after), before.len());
    text.push(b'+');
    add_quorum(text, count(after, before), after.len());
}

fn add_quorum(text: &mut Vec<u8>, reached: usize, n: usize) {
    // A request that overlaps the start or end of a change may have responses from the owners in
    // both layouts, so cap the count.
    add_count(text, reached.min(n));
    text.push(b'/');
    add_count(text, n);
}

/// Appends a number, skipping the formatting machinery in the common case of a single digit.
fn add_count(text: &mut Vec<u8>, count: usize) {
    match u8::try_from(count) {
        Ok(digit @ 0..=9) => text.push(b'0' + digit),
        _ => drop(write!(text, "{count}")),
    }
}

fn add_node(text: &mut Vec<u8>, node: &NodeId) {
    text.extend_from_slice(node.as_ref());
}

/// Adds ` word=item,item`, or nothing if there are no items.
fn list<T>(text: &mut Vec<u8>, word: &[u8], items: &[T], add: impl Fn(&mut Vec<u8>, &T)) {
    for (place, item) in items.iter().enumerate() {
        text.extend_from_slice(if place == 0 { word } else { b"," });
        add(text, item);
    }
}

fn end(text: &mut Vec<u8>, sloppy: bool, is_local: bool) {
    text.extend_from_slice(match (sloppy, is_local) {
        (_, true) => b" quorum=local",
        (true, _) => b" quorum=sloppy",
        _ => b" quorum=strict",
    });
}

fn header(text: Bytes) -> HeaderValue {
    HeaderValue::from_maybe_shared(text).expect("numbers, versions and node ids are plain ASCII")
}

#[cfg(test)]
mod tests {
    use quorate_quorum::{PutReceipt, Round};

    use super::*;

    fn ids(names: &str) -> Vec<NodeId> {
        names.split(',').map(|name| NodeId::new(name).unwrap()).collect()
    }

    #[test]
    fn during_a_change_each_ack_counts_in_the_layouts_of_its_replica() {
        let owners = ChangingOwners::new(ids("a,b,c"), ids("b,c,d,e"));
        let receipt = PutReceipt {
            version: "0000000000000001-a.1".parse().unwrap(),
            w: 2,
            n: 3,
            acks: ids("a,b,d,f"),
            hinted: vec![(ids("e")[0], Holder::Fallback(ids("f")[0]))],
            sloppy: true,
            lacking: ids("c,e"),
            round: Round::First,
        };
        let mut reply = WriteReply::new(receipt);
        reply.changing_owners = Some(Box::new(owners));
        let (_, text) = written(&reply, ids("a")[0], false);
        assert_eq!(text, "w=2/3+3/4 acks=a,b,d,f hinted=e@f quorum=sloppy");
    }
}
