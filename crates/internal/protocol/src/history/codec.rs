//! The encoding of a follower's messages, between nodes and over HTTP; see `docs/format.md`.
//!
//! A decoder ignores bytes after the fields that it knows, so later releases can append more.

use std::{collections::BTreeMap, time::Duration};

use bytes::{Buf, BufMut, Bytes};
use quorate_record::{
    Key, NodeId, Record, Timestamp, decode_record,
    internal::{put_length, put_option, put_sized, put_text, read_length, read_list, read_sized},
};

use super::{
    HistoryCursor, HistoryRequest, HistoryResponse, HistoryStart, LogStatus, MemberRole, Members,
    RecordPage, RecordsRequest,
};
use crate::LogCursor;

/// Announces the failure domains at the end of a status. Only a layout with replica groups has any.
const DOMAINS: u8 = 1;

impl HistoryRequest {
    /// Appends the encoded form to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let request = match self {
            Self::Status { raises_floor } => return out.extend([0, u8::from(*raises_floor)]),
            Self::Records(request) => request,
        };
        out.push(1);
        match request.start {
            HistoryStart::End => out.push(0),
            HistoryStart::Beginning => out.push(1),
            HistoryStart::Since => out.push(2),
            HistoryStart::After(cursor) => {
                out.push(3);
                put_cursor(cursor, out);
            }
        }
        out.put_u64_le(request.since.bits());
        out.put_u64_le(request.follower);
        put_option(request.saved.as_ref(), out, |saved, out| put_cursor(*saved, out));
        out.put_u64_le(request.hold.as_secs());
    }

    /// Decodes the output of [`encode`](Self::encode).
    #[must_use]
    pub fn decode(mut input: Bytes) -> Option<Self> {
        let input = &mut input;
        match input.try_get_u8().ok()? {
            0 => Some(Self::Status { raises_floor: flag(input)? }),
            1 => Some(Self::Records(RecordsRequest {
                start: match input.try_get_u8().ok()? {
                    0 => HistoryStart::End,
                    1 => HistoryStart::Beginning,
                    2 => HistoryStart::Since,
                    3 => HistoryStart::After(cursor(input)?),
                    _ => return None,
                },
                since: timestamp(input)?,
                follower: input.try_get_u64_le().ok()?,
                saved: option(input, cursor)?,
                hold: Duration::from_secs(input.try_get_u64_le().ok()?),
            })),
            _ => None,
        }
    }
}

impl HistoryResponse {
    /// Appends the encoded form to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Status(status) => {
                out.push(0);
                put_members(&status.members, out);
                out.put_u64_le(status.floor.bits());
                put_option(status.oldest_lock.as_ref(), out, |it, out| out.put_u64_le(it.bits()));
                put_length(status.oldest_hints.len(), out);
                for (target, oldest) in &status.oldest_hints {
                    put_node(*target, out);
                    out.put_u64_le(oldest.bits());
                }
                out.put_u64_le(status.newest.bits());
                out.put_i64_le(status.ahead_ms);
                put_domains(&status.members.domains, out);
            }
            Self::Records(page) => {
                out.push(1);
                out.put_u64_le(page.cluster);
                put_cursor(page.next, out);
                out.extend([u8::from(page.is_end), u8::from(page.has_gap)]);
                out.put_u64_le(page.newest.bits());
                put_sized(&page.records, out);
            }
        }
    }

    /// Decodes the output of [`encode`](Self::encode). The records share memory with `input`.
    #[must_use]
    pub fn decode(mut input: Bytes) -> Option<Self> {
        let input = &mut input;
        match input.try_get_u8().ok()? {
            0 => {
                let mut status = LogStatus {
                    members: members(input)?,
                    floor: timestamp(input)?,
                    oldest_lock: option(input, timestamp)?,
                    oldest_hints: read_list(input, |input| {
                        Some((node(input)?, timestamp(input)?))
                    })?,
                    newest: timestamp(input)?,
                    ahead_ms: input.try_get_i64_le().ok()?,
                };
                status.members.domains = domains(input)?;
                Some(Self::Status(status))
            }
            1 => Some(Self::Records(RecordPage {
                cluster: input.try_get_u64_le().ok()?,
                next: cursor(input)?,
                is_end: flag(input)?,
                has_gap: flag(input)?,
                newest: timestamp(input)?,
                records: read_sized(input)?,
            })),
            _ => None,
        }
    }
}

/// Appends a record that [`encode_record`](quorate_record::encode_record) has encoded to those of a page.
pub fn put_history_record(encoded: &[u8], out: &mut Vec<u8>) {
    put_sized(encoded, out);
}

/// The records of a page, each also in its encoded form. A malformed one is `None`, and ends the iteration.
#[derive(Clone, Debug)]
pub struct HistoryRecords(pub Bytes);

impl Iterator for HistoryRecords {
    type Item = Option<(Key, Record, Bytes)>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.0.is_empty() {
            return None;
        }
        let decoded = read_sized(&mut self.0).and_then(|encoded| {
            let (key, record) = decode_record(&encoded).ok()?;
            Some((key, record, encoded))
        });
        if decoded.is_none() {
            self.0.clear();
        }
        Some(decoded)
    }
}

fn put_members(members: &Members, out: &mut Vec<u8>) {
    out.put_u64_le(members.cluster);
    out.put_u64_le(members.epoch);
    put_length(members.copies, out);
    put_length(members.nodes.len(), out);
    for (node, role) in &members.nodes {
        put_node(*node, out);
        out.push(match role {
            MemberRole::Active => 0,
            MemberRole::Leaving => 1,
            MemberRole::Suspended => 2,
        });
    }
}

fn members(input: &mut Bytes) -> Option<Members> {
    let role = |input: &mut Bytes| match input.try_get_u8().ok()? {
        0 => Some(MemberRole::Active),
        1 => Some(MemberRole::Leaving),
        2 => Some(MemberRole::Suspended),
        _ => None,
    };
    Some(Members {
        cluster: input.try_get_u64_le().ok()?,
        epoch: input.try_get_u64_le().ok()?,
        copies: read_length(input).filter(|copies| *copies > 0)?,
        nodes: read_list(input, |input| Some((node(input)?, role(input)?)))?,
        domains: BTreeMap::new(),
    })
}

fn put_domains(domains: &BTreeMap<NodeId, String>, out: &mut Vec<u8>) {
    if domains.is_empty() {
        return;
    }
    out.push(DOMAINS);
    put_length(domains.len(), out);
    for (node, name) in domains {
        put_node(*node, out);
        put_sized(name.as_bytes(), out);
    }
}

fn domains(input: &mut Bytes) -> Option<BTreeMap<NodeId, String>> {
    if input.try_get_u8().ok() != Some(DOMAINS) {
        return Some(BTreeMap::new());
    }
    let entry = |input: &mut Bytes| {
        Some((node(input)?, String::from_utf8(read_sized(input)?.to_vec()).ok()?))
    };
    read_list(input, entry).map(BTreeMap::from_iter)
}

fn put_cursor(HistoryCursor { incarnation, mark }: HistoryCursor, out: &mut Vec<u8>) {
    out.put_u64_le(incarnation);
    out.put_u64_le(mark.seq);
    out.put_u32_le(mark.offset);
    out.put_u32_le(mark.checksum);
}

fn cursor(input: &mut Bytes) -> Option<HistoryCursor> {
    let incarnation = input.try_get_u64_le().ok()?;
    let seq = input.try_get_u64_le().ok()?;
    let offset = input.try_get_u32_le().ok()?;
    let checksum = input.try_get_u32_le().ok()?;
    Some(HistoryCursor { incarnation, mark: LogCursor { seq, offset, checksum } })
}

fn put_node(node: NodeId, out: &mut Vec<u8>) {
    put_text(node.as_str(), out);
}

fn node(input: &mut Bytes) -> Option<NodeId> {
    let length = usize::from(input.try_get_u8().ok()?);
    NodeId::new(str::from_utf8(&take(input, length)?).ok()?).ok()
}

/// Unlike the tagged format of peer messages, this accepts any byte other than 0 before an item.
fn option<T>(input: &mut Bytes, read: fn(&mut Bytes) -> Option<T>) -> Option<Option<T>> {
    if flag(input)? { read(input).map(Some) } else { Some(None) }
}

fn take(input: &mut Bytes, length: usize) -> Option<Bytes> {
    (length <= input.len()).then(|| input.split_to(length))
}

fn timestamp(input: &mut Bytes) -> Option<Timestamp> {
    input.try_get_u64_le().ok().map(Timestamp::from_bits)
}

fn flag(input: &mut Bytes) -> Option<bool> {
    input.try_get_u8().ok().map(|byte| byte != 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::id;

    const CURSOR: HistoryCursor =
        HistoryCursor { incarnation: 1, mark: LogCursor { seq: 2, offset: 3, checksum: 4 } };
    const CURSOR_HEX: &str = "0100000000000000 0200000000000000 03000000 04000000";
    const FIVE: &str = "0500000000000000";

    fn check<T: PartialEq + std::fmt::Debug>(
        message: &T,
        encode: fn(&T, &mut Vec<u8>),
        decode: fn(Bytes) -> Option<T>,
        expected: &str,
    ) {
        let mut bytes = Vec::new();
        encode(message, &mut bytes);
        let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, expected.replace(' ', ""));
        let length = bytes.len();
        bytes.push(9); // a field of a later release
        let bytes = Bytes::from(bytes);
        assert_eq!(decode(bytes.clone()).as_ref(), Some(message));
        assert!((0..length).all(|end| decode(bytes.slice(..end)).is_none()));
    }

    #[test]
    fn requests_have_fixed_bytes_and_are_rejected_when_cut() {
        let records = RecordsRequest {
            start: HistoryStart::After(CURSOR),
            since: Timestamp::from_bits(5),
            follower: 5,
            saved: Some(CURSOR),
            hold: Duration::from_secs(5),
        };
        for (request, hex) in [
            (HistoryRequest::Status { raises_floor: true }, "00 01".into()),
            (
                HistoryRequest::Records(records),
                format!("01 03 {CURSOR_HEX} {FIVE} {FIVE} 01 {CURSOR_HEX} {FIVE}"),
            ),
        ] {
            check(&request, HistoryRequest::encode, HistoryRequest::decode, &hex);
        }
    }

    #[test]
    fn failure_domains_are_appended_to_a_status() {
        let encoded = |domains| {
            let members = Members { cluster: 5, epoch: 5, copies: 2, nodes: Vec::new(), domains };
            let floor = Timestamp::ZERO;
            let newest = Timestamp::ZERO;
            let oldest_hints = Vec::new();
            let status =
                LogStatus { members, floor, oldest_lock: None, oldest_hints, newest, ahead_ms: 0 };
            let response = HistoryResponse::Status(status);
            let mut bytes = Vec::new();
            response.encode(&mut bytes);
            assert_eq!(HistoryResponse::decode(bytes.clone().into()), Some(response));
            bytes
        };
        let mut expected = encoded(BTreeMap::new());
        expected.extend([1, 1, 0, 0, 0, 1, b'n', 1, 0, 0, 0, b'z']);
        assert_eq!(encoded(BTreeMap::from([(id("n"), "z".to_owned())])), expected);
    }

    #[test]
    fn responses_have_fixed_bytes_and_are_rejected_when_cut() {
        let at = Timestamp::from_bits(5);
        let nodes = vec![(id("n"), MemberRole::Leaving)];
        let status = LogStatus {
            members: Members { cluster: 5, epoch: 5, copies: 2, nodes, domains: BTreeMap::new() },
            floor: at,
            oldest_lock: Some(at),
            oldest_hints: vec![(id("n"), at)],
            newest: at,
            ahead_ms: 5,
        };
        let records = Bytes::from_static(b"r");
        let page = RecordPage {
            cluster: 5,
            records,
            next: CURSOR,
            is_end: true,
            has_gap: false,
            newest: at,
        };
        let members = format!("{FIVE} {FIVE} 02000000 01000000 016e 01");
        for (response, hex) in [
            (
                HistoryResponse::Status(status),
                format!("00 {members} {FIVE} 01 {FIVE} 01000000 016e {FIVE} {FIVE} {FIVE}"),
            ),
            (
                HistoryResponse::Records(page),
                format!("01 {FIVE} {CURSOR_HEX} 01 00 {FIVE} 01000000 72"),
            ),
        ] {
            check(&response, HistoryResponse::encode, HistoryResponse::decode, &hex);
        }
    }
}
