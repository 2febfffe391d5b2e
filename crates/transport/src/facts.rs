//! The encoding of [`Facts`], the metadata frames that nodes send between messages. They are used
//! only on connections where both sides sent an introduction.
//!
//! A facts frame is a list of entries, each with a tag, a length and content. The decoder skips
//! unknown entries and extra bytes at the end of known ones, so later releases can add information
//! without a new protocol version.

use std::{num::NonZeroU32, time::Duration};

use bytes::Bytes;
use quorate_protocol::{
    Archival, Claim, ClusterId, EraReport, Facts, Fullness, HealthReport, Instance, Level, Levels,
    MAX_ITEMS, Process, Shortage, TraceId,
};
use quorate_record::{NodeId, internal::put_text};

use crate::{DecodeError, cursor::Cursor};

/// The first byte of a facts frame. No message starts with it. The highest bit is set, as in
/// responses, so that the outbox does not treat the frame as a request with a deadline.
const KIND: u8 = 0xfe;

mod tag {
    pub(super) const NUMBER: u8 = 1;
    pub(super) const CLUSTER: u8 = 2;
    pub(super) const CLAIM: u8 = 3;
    pub(super) const RIVAL: u8 = 4;
    pub(super) const CLAIMS: u8 = 5;
    pub(super) const LEVELS: u8 = 6;
    pub(super) const TRACE: u8 = 7;
    pub(super) const EPOCH: u8 = 8;
    pub(super) const KNOWN: u8 = 9;
    pub(super) const WALL_CLOCK: u8 = 10;
    pub(super) const ADDRESSES: u8 = 11;
    pub(super) const SHORTAGE: u8 = 12;
    pub(super) const TO_MAJORITY: u8 = 13;
    pub(super) const HEALTH: u8 = 14;
    pub(super) const ERA: u8 = 15;
    pub(super) const TRANSACTION_BYTES: u8 = 16;
    pub(super) const BUSY_FOR: u8 = 17;
    pub(super) const OLDEST_OPEN: u8 = 18;
    pub(super) const ARCHIVAL: u8 = 19;
}

/// In the order of their codes.
const ARCHIVAL: [Archival; 4] =
    [Archival::Never, Archival::Lapsed, Archival::Active, Archival::Paused];

/// In the order of their codes.
const FULLNESS: [Fullness; 4] =
    [Fullness::Ample, Fullness::Low, Fullness::Full, Fullness::Exhausted];

/// Encodes `facts` as a frame body and appends it to `out`.
pub(crate) fn encode_facts(facts: &Facts, out: &mut Vec<u8>) {
    out.push(KIND);
    let mut entry = |tag: u8, content: &[u8]| {
        let len = u32::try_from(content.len()).expect("entries are short");
        out.push(tag);
        out.extend(len.to_le_bytes());
        out.extend(content);
    };
    if let Some(trace) = facts.trace {
        return entry(tag::TRACE, &trace.number().to_le_bytes());
    }
    entry(tag::NUMBER, &facts.number.to_le_bytes());
    if let Some(cluster) = facts.cluster {
        let number = cluster.number().to_le_bytes();
        entry(tag::CLUSTER, &[&number[..], &[u8::from(cluster.is_confirmed())]].concat());
    }
    if facts.claims.is_some() {
        entry(tag::CLAIMS, &[]);
    }
    for claim in facts.claims.iter().flatten().take(MAX_ITEMS) {
        let mut content = Vec::with_capacity(64);
        put_text(claim.node.as_str(), &mut content);
        put_process(&claim.process, &mut content);
        content.push(u8::from(claim.is_pending));
        let ago = claim.answered_ago.map_or(u64::MAX, |ago| {
            // Round up, so that the response never appears more recent than it was.
            u64::try_from(ago.as_millis()).unwrap_or(u64::MAX).saturating_add(1)
        });
        content.extend(ago.to_le_bytes());
        entry(tag::CLAIM, &content);
    }
    if let Some(rival) = &facts.rival {
        let mut content = Vec::with_capacity(64);
        put_process(rival, &mut content);
        entry(tag::RIVAL, &content);
    }
    if let Some(epoch) = facts.epoch {
        entry(tag::EPOCH, &epoch.to_le_bytes());
    }
    if let Some(addresses) = &facts.addresses {
        entry(tag::ADDRESSES, addresses.as_bytes());
    }
    if facts.shortage != Shortage::default() {
        let Shortage { disk, memory, is_reserve_low, .. } = facts.shortage;
        entry(tag::SHORTAGE, &[disk as u8, memory as u8, 1][..2 + usize::from(is_reserve_low)]);
    }
    if let ms @ 1.. = u16::try_from(facts.to_majority.as_millis()).unwrap_or(u16::MAX) {
        entry(tag::TO_MAJORITY, &ms.to_le_bytes());
    }
    if let Some(health) = &facts.health {
        entry(tag::HEALTH, &encode_health(health));
    }
    if let Some(EraReport { latest_start_ms, has_seen_trees }) = facts.era.as_deref().copied() {
        entry(
            tag::ERA,
            &[&latest_start_ms.to_le_bytes()[..], &[u8::from(has_seen_trees)]].concat(),
        );
    }
    if let Some(bytes) = facts.max_transaction_bytes {
        entry(tag::TRANSACTION_BYTES, &bytes.get().to_le_bytes());
    }
    if let ms @ 1.. = facts.busy_ms {
        entry(tag::BUSY_FOR, &ms.to_le_bytes());
    }
    if let ms @ 1.. = facts.oldest_open_ms {
        entry(tag::OLDEST_OPEN, &ms.to_le_bytes());
    }
    if facts.archival != Archival::Never {
        entry(tag::ARCHIVAL, &[facts.archival as u8]);
    }
    if let Some(known) = facts.known {
        entry(tag::KNOWN, &known.to_le_bytes());
    }
    if let Some(wall_ms) = facts.wall_ms {
        entry(tag::WALL_CLOCK, &wall_ms.to_le_bytes());
    }
    if let Some(Levels { reached, founded, newest, .. }) = facts.levels {
        let numbers = [reached, founded, newest].map(|level| level.number().to_le_bytes());
        entry(tag::LEVELS, &numbers.concat());
    }
}

/// Decodes the body of a [frame](crate::next_frame) as [`Facts`], the metadata that a node sends
/// between messages. Returns `None` if the frame contains a message instead.
///
/// # Errors
/// [`DecodeError`] if an entry is truncated or out of range.
pub fn decode_facts(body: &Bytes) -> Option<Result<Facts, DecodeError>> {
    let mut input = Cursor::new(body);
    (input.array()? == [KIND]).then(|| {
        let malformed =
            || DecodeError::Malformed("a facts entry is truncated or out of range".into());
        parse(&mut input).ok_or_else(malformed)
    })
}

fn parse(input: &mut Cursor<'_>) -> Option<Facts> {
    let mut facts = Facts::default();
    while let Some(tag) = input.array::<1>() {
        let mut content = input.sized()?;
        match tag {
            [tag::NUMBER] => facts.number = content.u64()?,
            [tag::CLUSTER] => {
                let number = content.u64()?;
                facts.cluster = Some(match content.array()? {
                    [0] => ClusterId::provisional(number),
                    _ => ClusterId::confirmed(number),
                });
            }
            [tag::CLAIMS] => facts.claims = Some(Vec::new()),
            [tag::CLAIM] => {
                let claims = facts.claims.as_mut().filter(|claims| claims.len() < MAX_ITEMS)?;
                let node = NodeId::new(content.text()?).ok()?;
                let mut claim = Claim::new(node, read_process(&mut content)?);
                claim.is_pending = content.array()? != [0];
                claim.answered_ago =
                    Some(content.u64()?).filter(|&ms| ms < u64::MAX).map(Duration::from_millis);
                claims.push(claim);
            }
            [tag::TRACE] => facts.trace = TraceId::new(u128::from_le_bytes(content.array()?)),
            [tag::ADDRESSES] => facts.addresses = Some(str::from_utf8(content.rest).ok()?.into()),
            [tag::SHORTAGE] => {
                let fullness =
                    |code: u8| *FULLNESS.get(usize::from(code)).unwrap_or(&Fullness::Exhausted);
                let [disk, memory] = content.array()?.map(fullness);
                facts.shortage = Shortage::new(disk, memory);
                facts.shortage.is_reserve_low = content.array() == Some([1]);
            }
            [tag::TO_MAJORITY] => {
                facts.to_majority =
                    Duration::from_millis(u16::from_le_bytes(content.array()?).into());
            }
            [tag::HEALTH] => facts.health = Some(Box::new(read_health(&mut content)?)),
            [tag::ERA] => {
                let latest_start_ms = content.u64()?;
                let has_seen_trees = content.array()? != [0];
                facts.era = Some(Box::new(EraReport { latest_start_ms, has_seen_trees }));
            }
            [tag::TRANSACTION_BYTES] => {
                facts.max_transaction_bytes = NonZeroU32::new(u32::from_le_bytes(content.array()?));
            }
            [tag::BUSY_FOR] => {
                facts.busy_ms = u16::from_le_bytes(content.array()?);
            }
            [tag::OLDEST_OPEN] => facts.oldest_open_ms = u16::from_le_bytes(content.array()?),
            [tag::ARCHIVAL] => {
                let [code] = content.array()?;
                facts.archival = *ARCHIVAL.get(usize::from(code))?;
            }
            [tag::KNOWN] => facts.known = Some(content.u64()?),
            [tag::WALL_CLOCK] => facts.wall_ms = Some(content.u64()?),
            [tag::EPOCH] => facts.epoch = Some(content.u64()?),
            [tag::RIVAL] => facts.rival = Some(read_process(&mut content)?),
            [tag::LEVELS] => {
                let mut level = || content.array().map(|it| Level::new(u32::from_le_bytes(it)));
                let mut levels = Levels::new(level()?, level()?);
                levels.newest = level()?;
                facts.levels = Some(levels);
            }
            _ => {}
        }
    }
    Some(facts)
}

fn encode_health(health: &HealthReport) -> Vec<u8> {
    let stall_ms = u32::try_from(health.disk_stall.as_millis()).unwrap_or(u32::MAX);
    let mut out = stall_ms.to_le_bytes().to_vec();
    out.push(health.has_faulty_link.into());
    for nodes in [&health.unreachable, &health.unresponsive] {
        out.extend(u16::try_from(nodes.len()).expect("a cluster has few nodes").to_le_bytes());
        nodes.iter().for_each(|node| put_text(node.as_str(), &mut out));
    }
    out
}

fn read_health(input: &mut Cursor<'_>) -> Option<HealthReport> {
    Some(HealthReport {
        disk_stall: Duration::from_millis(u32::from_le_bytes(input.array()?).into()),
        has_faulty_link: input.array()? != [0],
        unreachable: read_nodes(input)?,
        unresponsive: read_nodes(input)?,
    })
}

fn read_nodes(input: &mut Cursor<'_>) -> Option<Vec<NodeId>> {
    let count =
        Some(u16::from_le_bytes(input.array()?)).filter(|it| usize::from(*it) <= MAX_ITEMS)?;
    (0..count).map(|_| NodeId::new(input.text()?).ok()).collect()
}

fn put_process(process: &Process, out: &mut Vec<u8>) {
    out.extend(process.instance().number().to_le_bytes());
    put_text(&process.addr().map(|addr| addr.to_string()).unwrap_or_default(), out);
}

/// Decodes a process identity. An address that cannot be parsed is treated as unknown, because it
/// is used only for display.
fn read_process(input: &mut Cursor<'_>) -> Option<Process> {
    let instance = Instance::new(input.u64()?);
    Some(Process::new(instance, input.text()?.parse().ok()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts() -> Facts {
        let node = NodeId::new("n1").unwrap();
        let process = |number, addr: &str| Process::new(Instance::new(number), addr.parse().ok());
        let mut pending = Claim::new(node, process(9, "[::1]:9001"));
        pending.is_pending = true;
        let mut accepted = Claim::new(node, process(8, ""));
        accepted.answered_ago = Some(Duration::from_millis(41));
        Facts {
            number: 7,
            cluster: Some(ClusterId::confirmed(5)),
            claims: Some(vec![accepted, pending]),
            rival: Some(process(6, "127.0.0.1:9001")),
            levels: Some(Levels::new(Level::new(2), Level::OLDEST)),
            known: Some(5),
            wall_ms: Some(1_700_000_000_000),
            ..Facts::default()
        }
    }

    fn encoded(facts: &Facts) -> Vec<u8> {
        let mut bytes = Vec::new();
        encode_facts(facts, &mut bytes);
        bytes
    }

    #[test]
    fn facts_are_read_back_and_an_answer_never_looks_later_than_it_was() {
        let mut expected = facts();
        expected.claims.as_mut().unwrap()[0].answered_ago = Some(Duration::from_millis(42));
        assert_eq!(decode_facts(&encoded(&facts()).into()), Some(Ok(expected)));
        assert_eq!(decode_facts(&encoded(&Facts::default()).into()), Some(Ok(Facts::default())));
        let trace = Facts::of_trace(TraceId::new(7).unwrap());
        assert_eq!(decode_facts(&encoded(&trace).into()), Some(Ok(trace)));
        assert_eq!(decode_facts(&Bytes::from_static(b"\x81")), None, "a message");
    }

    #[test]
    fn the_era_is_read_back() {
        let facts = Facts {
            era: Some(Box::new(EraReport { latest_start_ms: 7, has_seen_trees: true })),
            ..Facts::default()
        };
        assert!(encoded(&facts).ends_with(b"\x0f\x09\0\0\0\x07\0\0\0\0\0\0\0\x01"));
        assert_eq!(decode_facts(&encoded(&facts).into()), Some(Ok(facts)));
    }

    #[test]
    fn the_transaction_limit_and_the_busy_time_are_read_back() {
        let facts = Facts {
            max_transaction_bytes: NonZeroU32::new(16 << 20),
            busy_ms: 0x0102,
            ..Facts::default()
        };
        let entries = b"\x10\x04\0\0\0\0\0\0\x01\x11\x02\0\0\0\x02\x01";
        assert!(encoded(&facts).ends_with(entries));
        assert_eq!(decode_facts(&encoded(&facts).into()), Some(Ok(facts)));
    }

    #[test]
    fn health_is_read_back() {
        let mut facts = Facts::default();
        let unreachable = vec![NodeId::new("n2").unwrap()];
        facts.health = Some(Box::new(HealthReport {
            disk_stall: Duration::from_secs(1),
            has_faulty_link: true,
            unreachable,
            unresponsive: Vec::new(),
        }));
        assert!(encoded(&facts).ends_with(b"\x0e\x0c\0\0\0\xe8\x03\0\0\x01\x01\0\x02n2\0\0"));
        assert_eq!(decode_facts(&encoded(&facts).into()), Some(Ok(facts)));
    }

    #[test]
    fn the_bytes_are_frozen() {
        let facts = Facts {
            number: 7,
            cluster: Some(ClusterId::confirmed(5)),
            claims: Some(vec![Claim::new(
                NodeId::new("n1").unwrap(),
                Process::new(Instance::new(8), "127.0.0.1:1".parse().ok()),
            )]),
            levels: Some(Levels::new(Level::new(1), Level::new(3))),
            known: Some(6),
            ..Facts::default()
        };
        let hex: String = encoded(&facts).iter().map(|byte| format!("{byte:02x}")).collect();
        let number = "01080000000700000000000000";
        let cluster = "0209000000050000000000000001";
        let claim = "0320000000026e3108000000000000000b3132372e302e302e313a3100ffffffffffffffff";
        let known = "09080000000600000000000000";
        let levels = format!("060c0000000100000003000000{:02x}000000", Level::NEWEST.number());
        assert_eq!(hex, format!("fe{number}{cluster}0500000000{claim}{known}{levels}"));
        let facts = Facts { wall_ms: Some(0x0102), ..Facts::default() };
        assert!(encoded(&facts).ends_with(&[10, 8, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0]));
    }

    #[test]
    fn what_later_versions_add_is_skipped() {
        let mut bytes = encoded(&Facts::default());
        bytes.extend(b"\xc8\x02\0\0\0ab"); // an unknown entry
        bytes.extend(b"\x02\x0b\0\0\0\x05\0\0\0\0\0\0\0\0zz"); // a known entry with extra bytes
        let got = decode_facts(&bytes.into()).unwrap().unwrap();
        assert_eq!(got.cluster, Some(ClusterId::provisional(5)));
    }

    #[test]
    fn facts_that_are_cut_anywhere_are_refused_or_shorter() {
        let bytes = Bytes::from(encoded(&facts()));
        for len in 1..bytes.len() {
            if let Some(Ok(shorter)) = decode_facts(&bytes.slice(..len)) {
                assert!(encoded(&shorter).len() < bytes.len(), "{len} bytes");
            }
        }
    }
}
