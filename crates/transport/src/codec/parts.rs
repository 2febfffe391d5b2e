//! The base-format encoding of message fields: lists, keys, records, versions and sketches.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
};

use bincode::{
    BorrowDecode, Encode,
    config::{Configuration, Fixint, Limit, LittleEndian},
    enc::write::Writer as Output,
    error::EncodeError,
};
use quorate_protocol::{
    Cell, GroupSketch, MAX_CELLS, MAX_ITEMS, PutOutcome, Refusal, Sketch, Standing,
};
use quorate_record::{Digest, Key, NodeId, Record, Stamp, Timestamp, Version, Writer};

use super::DecodeError;
use crate::{cursor::Cursor, frame::MAX_LARGE_FRAME_BYTES};

const CONFIG: Configuration<LittleEndian, Fixint, Limit<MAX_LARGE_FRAME_BYTES>> =
    bincode::config::standard()
        .with_little_endian()
        .with_fixed_int_encoding()
        .with_limit::<MAX_LARGE_FRAME_BYTES>();

/// The tag bytes of an encoded [`PutOutcome`].
pub(super) mod outcome {
    pub(in crate::codec) const STORED: u8 = 0;
    pub(in crate::codec) const SUPERSEDED: u8 = 1;
    pub(in crate::codec) const REFUSED: u8 = 2;
    pub(in crate::codec) const BELOW: u8 = 3;
}

#[derive(Encode, BorrowDecode)]
pub(super) struct VersionForm<'a> {
    pub(super) timestamp: u64,
    pub(super) incarnation: u64,
    pub(super) node: &'a [u8],
}

#[derive(Encode, BorrowDecode)]
pub(super) struct FoundForm<'a> {
    pub(super) version: VersionForm<'a>,
    pub(super) expires_ms: Option<u64>,
    pub(super) value: Option<&'a [u8]>,
}

/// One entry in a list of stamps. `writer` is an index into the writers that the list has defined
/// so far. If it is one past the last, a [`WriterForm`] follows and defines a new writer.
#[derive(Encode, BorrowDecode)]
struct ItemForm {
    token: u64,
    timestamp: u64,
    content: u64,
    writer: u16,
}
const _: () = assert!(MAX_ITEMS < u16::MAX as usize);

#[derive(Encode, BorrowDecode)]
struct WriterForm<'a> {
    incarnation: u64,
    node: &'a [u8],
}

/// The minimum encoded size of one item of each kind of list, in bytes. The decoder uses these to
/// reject, before allocating, a count that cannot fit in the remaining input.
pub(super) mod least {
    pub(in crate::codec) const RECORD: usize = 8 + (8 + 8 + 1) + 2 + 1 + 1;
    pub(in crate::codec) const OUTCOME: usize = 1;
    pub(in crate::codec) const ITEM: usize = 8 + 8 + 8 + 2;
    pub(in crate::codec) const DIGEST: usize = 16;
    pub(in crate::codec) const SPAN: usize = 16;
    pub(in crate::codec) const LIFE: usize = 8 + 8 + 1;
    pub(in crate::codec) const TOKEN: usize = 8;
    pub(in crate::codec) const GROUP: usize = 8;
    pub(in crate::codec) const BUCKET: usize = 2;
    pub(in crate::codec) const SHORT_DIGEST: usize = 2;
    pub(in crate::codec) const CELL: usize = 8 + 8 + 4 + 4 + 2;
    pub(in crate::codec) const GROUP_SKETCH: usize = DIGEST + 8;
}

pub(crate) fn refusal_code(refusal: &Refusal) -> u8 {
    match refusal {
        Refusal::DiskFull => 1,
        Refusal::LogFailed => 2,
        Refusal::Overloaded => 3,
        Refusal::NoHintRoom => 4,
        Refusal::NotOwner => 5,
        Refusal::TooFarAhead => 6,
        Refusal::TooLate => 7,
        Refusal::Malformed => 8,
        Refusal::Damaged => 9,
        Refusal::ClockAhead => 10,
    }
}

pub(crate) fn refusal(code: u8) -> Result<Refusal, DecodeError> {
    Ok(match code {
        1 => Refusal::DiskFull,
        2 => Refusal::LogFailed,
        3 => Refusal::Overloaded,
        4 => Refusal::NoHintRoom,
        5 => Refusal::NotOwner,
        6 => Refusal::TooFarAhead,
        7 => Refusal::TooLate,
        8 => Refusal::Malformed,
        9 => Refusal::Damaged,
        10 => Refusal::ClockAhead,
        code => return Err(DecodeError::Malformed(format!("unknown refusal code {code}"))),
    })
}

impl<'a> VersionForm<'a> {
    pub(super) fn of(version: &'a Version) -> Self {
        let Version { timestamp, writer } = version;
        Self {
            timestamp: timestamp.bits(),
            incarnation: writer.incarnation,
            node: writer.node.as_ref(),
        }
    }

    pub(super) fn into_version(self) -> Result<Version, DecodeError> {
        Ok(Version {
            timestamp: Timestamp::from_bits(self.timestamp),
            writer: Writer { node: node_id(self.node)?, incarnation: self.incarnation },
        })
    }
}

pub(super) fn node_id(bytes: &[u8]) -> Result<NodeId, DecodeError> {
    std::str::from_utf8(bytes).ok().and_then(|text| NodeId::new(text).ok()).ok_or_else(|| {
        let shown = &bytes[..bytes.len().min(64)];
        DecodeError::Malformed(format!("{} is not a valid node id", shown.escape_ascii()))
    })
}

struct Append<'a>(&'a mut Vec<u8>);

impl Output for Append<'_> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), EncodeError> {
        self.0.extend_from_slice(bytes);
        Ok(())
    }
}

pub(super) fn put(form: &impl Encode, out: &mut Vec<u8>) {
    bincode::encode_into_writer(form, Append(out), CONFIG)
        .expect("writing into memory cannot fail");
}

pub(super) fn put_list<T>(
    items: &[T],
    limit: usize,
    out: &mut Vec<u8>,
    mut each: impl FnMut(&T, &mut Vec<u8>),
) {
    assert!(items.len() <= limit, "{} items in a list of at most {limit}", items.len());
    put(&(items.len() as u64), out);
    for item in items {
        each(item, out);
    }
}

pub(super) fn put_span(span: &RangeInclusive<u64>, out: &mut Vec<u8>) {
    assert!(!span.is_empty(), "a message holds an empty span of tokens");
    put(&(*span.start(), *span.end()), out);
}

/// Appends a length-prefixed record. The length is filled in after the record has been encoded.
pub(super) fn put_record(key: &Key, record: &Record, out: &mut Vec<u8>) {
    let length_at = out.len();
    put(&0u64, out);
    let start = out.len();
    quorate_record::encode_record(key, record, out);
    let len = (out.len() - start) as u64;
    out[length_at..start].copy_from_slice(&len.to_le_bytes());
}

pub(super) fn put_records(records: &[(Key, Record)], out: &mut Vec<u8>) {
    put_list(records, MAX_ITEMS, out, |(key, record), out| put_record(key, record, out));
}

pub(super) fn put_items(items: &[(u64, Stamp)], out: &mut Vec<u8>) {
    let mut writers = BTreeMap::new();
    put_list(items, MAX_ITEMS, out, |(token, Stamp { version, content }), out| {
        let Version { timestamp, writer } = version;
        let next = u16::try_from(writers.len()).expect("there are fewer than items");
        let number = *writers.entry(*writer).or_insert(next);
        let token = *token;
        let timestamp = timestamp.bits();
        let content = *content;
        put(&ItemForm { token, timestamp, content, writer: number }, out);
        if number == next {
            put(&WriterForm { incarnation: writer.incarnation, node: writer.node.as_ref() }, out);
        }
    });
}

pub(super) fn put_digest(digest: &Digest, out: &mut Vec<u8>) {
    put(&(digest.xor, digest.count), out);
}

pub(super) fn put_group(group: &GroupSketch, out: &mut Vec<u8>) {
    put_digest(&group.digest, out);
    put_list(group.sketch.cells(), MAX_CELLS, out, |cell, out| {
        let Cell { token, timestamp, fingerprint, checksum, count } = *cell;
        put(&(token, timestamp, fingerprint, checksum, count), out);
    });
}

pub(super) fn put_standing(standing: &Standing, out: &mut Vec<u8>) {
    let Standing { noted, remembered, notes, lives, is_recovering, floor, horizon } = standing;
    put(&(*noted, *remembered, *notes, *is_recovering, floor.bits(), horizon.bits()), out);
    put_list(lives, MAX_ITEMS, out, |(node, life), out| {
        put(&(AsRef::<[u8]>::as_ref(node), *life), out);
    });
}

pub(super) fn put_outcome(outcome: &PutOutcome, out: &mut Vec<u8>) {
    match outcome {
        PutOutcome::Below(least) => put(&(outcome::BELOW, least.bits()), out),
        PutOutcome::Stored => put(&outcome::STORED, out),
        PutOutcome::Superseded(version) => {
            put(&(outcome::SUPERSEDED, VersionForm::of(version)), out);
        }
        PutOutcome::Refused(refusal) => put(&(outcome::REFUSED, refusal_code(refusal)), out),
    }
}

/// Readers for the fields of the base format.
impl<'a> Cursor<'a> {
    pub(super) fn take<T: BorrowDecode<'a, ()>>(&mut self) -> Result<T, DecodeError> {
        let (form, read) = bincode::borrow_decode_from_slice(self.rest, CONFIG)
            .map_err(|error| DecodeError::Malformed(error.to_string()))?;
        self.rest = &self.rest[read..];
        Ok(form)
    }

    pub(super) fn stamp(&mut self) -> Result<Option<Stamp>, DecodeError> {
        let stamp = self.take::<Option<(VersionForm<'_>, u64)>>()?;
        let stamp =
            stamp.map(|(form, content)| Ok(Stamp { version: form.into_version()?, content }));
        stamp.transpose()
    }

    pub(super) fn version(&mut self) -> Result<Option<Version>, DecodeError> {
        self.take::<Option<VersionForm<'_>>>()?.map(VersionForm::into_version).transpose()
    }

    pub(super) fn key(&mut self) -> Result<Key, DecodeError> {
        let key = self.take()?;
        Key::new(self.share(key)).map_err(|error| DecodeError::Malformed(error.to_string()))
    }

    pub(super) fn list<T>(
        &mut self,
        what: &'static str,
        limit: usize,
        least_bytes: usize,
        mut each: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let said = self.take::<u64>()?;
        let count = usize::try_from(said)
            .ok()
            .filter(|&count| count <= limit)
            .ok_or(DecodeError::TooMany { what, count: said, limit })?;
        let rest_bytes = self.rest.len();
        if count * least_bytes > rest_bytes {
            let text = format!("{count} {what} do not fit in {rest_bytes} bytes");
            return Err(DecodeError::Malformed(text));
        }
        let mut items = Vec::with_capacity(count);
        for _ in 0..count {
            items.push(each(self)?);
        }
        Ok(items)
    }

    pub(super) fn digest(&mut self) -> Result<Digest, DecodeError> {
        let (xor, count) = self.take()?;
        Ok(Digest { xor, count })
    }

    pub(super) fn group(&mut self) -> Result<GroupSketch, DecodeError> {
        let digest = self.digest()?;
        let cells = self.list("cells", MAX_CELLS, least::CELL, |input| {
            let (token, timestamp, fingerprint, checksum, count) = input.take()?;
            Ok(Cell { token, timestamp, fingerprint, checksum, count })
        })?;
        Ok(GroupSketch { digest, sketch: Sketch::from_cells(cells) })
    }

    pub(super) fn span(&mut self) -> Result<RangeInclusive<u64>, DecodeError> {
        let (first, last) = self.take()?;
        if first > last { Err(DecodeError::EmptySpan { first, last }) } else { Ok(first..=last) }
    }

    pub(super) fn record(&mut self) -> Result<(Key, Record), DecodeError> {
        let blob = self.take()?;
        Ok(quorate_record::decode_record(&self.share(blob))?)
    }

    pub(super) fn records(&mut self) -> Result<Vec<(Key, Record)>, DecodeError> {
        self.list("records", MAX_ITEMS, least::RECORD, Self::record)
    }

    pub(super) fn found(&mut self) -> Result<Option<Record>, DecodeError> {
        let Some(FoundForm { version, expires_ms, value }) = self.take()? else { return Ok(None) };
        let value_bytes = value.map_or(0, <[u8]>::len);
        let most = quorate_record::internal::max_large_value_bytes(expires_ms);
        if value_bytes > most {
            let text = format!("a value of {value_bytes} bytes is longer than {most}");
            return Err(DecodeError::Malformed(text));
        }
        let value = value.map(|value| self.share(value));
        Ok(Some(Record { version: version.into_version()?, expires_ms, value }))
    }

    pub(super) fn items(&mut self) -> Result<Vec<(u64, Stamp)>, DecodeError> {
        let malformed = |text: String| Err(DecodeError::Malformed(text));
        let mut known = BTreeSet::new();
        let mut writers = Vec::new();
        self.list("stamps", MAX_ITEMS, least::ITEM, |input| {
            let ItemForm { token, timestamp, content, writer: number } = input.take()?;
            let number = usize::from(number);
            if number == writers.len() {
                let WriterForm { incarnation, node } = input.take()?;
                let writer = Writer { node: node_id(node)?, incarnation };
                if !known.insert(writer) {
                    return malformed(format!("writer {number} is a duplicate"));
                }
                writers.push(writer);
            }
            let Some(&writer) = writers.get(number) else {
                return malformed(format!(
                    "writer {number} is out of range: {} are defined",
                    writers.len()
                ));
            };
            let version = Version { timestamp: Timestamp::from_bits(timestamp), writer };
            Ok((token, Stamp { version, content }))
        })
    }

    pub(super) fn standing(&mut self) -> Result<Standing, DecodeError> {
        let (noted, remembered, notes, is_recovering, floor, horizon) = self.take()?;
        let [floor, horizon] = [floor, horizon].map(Timestamp::from_bits);
        let lives = self.list("lives", MAX_ITEMS, least::LIFE, |input| {
            let (node, life) = input.take::<(&[u8], u64)>()?;
            Ok((node_id(node)?, life))
        })?;
        Ok(Standing { noted, remembered, notes, lives, is_recovering, floor, horizon })
    }

    pub(super) fn outcome(&mut self) -> Result<PutOutcome, DecodeError> {
        Ok(match self.take()? {
            outcome::BELOW => PutOutcome::Below(Timestamp::from_bits(self.take()?)),
            outcome::STORED => PutOutcome::Stored,
            outcome::SUPERSEDED => {
                PutOutcome::Superseded(self.take::<VersionForm<'_>>()?.into_version()?)
            }
            outcome::REFUSED => PutOutcome::Refused(self.refusal()?),
            tag => return Err(DecodeError::Malformed(format!("unknown outcome tag {tag}"))),
        })
    }

    pub(super) fn refusal(&mut self) -> Result<Refusal, DecodeError> {
        refusal(self.take()?)
    }
}
