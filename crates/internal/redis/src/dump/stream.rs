//! Streams in `DUMP` payloads: listpacks of entries, the counters, and the groups.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_tree::{
    Collection as _, Consumer, Entry, Group, MAX_STREAM_NAME_BYTES, Pending, Stream, StreamId,
};

use super::{
    MALFORMED, kind,
    packed::{self, ListpackWriter},
    reader::Reader,
    write_length, write_number, write_string,
};
use crate::{
    ValueType,
    collection::{End, Form, MAX_ROOT_BYTES, ROOT_TOO_LARGE},
    error::CommandError,
    family::stream::group::NAMES_TOO_LONG,
    integer,
};

/// The flags of an entry.
const IS_DELETED: i64 = 1;
const HAS_FIELDS_OF_BLOCK: i64 = 2;
/// The limits of a listpack, as Redis sets them by default.
const BLOCK_ENTRIES: usize = 100;
const BLOCK_BYTES: usize = 4_096;
const UNKNOWN: u64 = u64::MAX;
const ALL_IDS: std::ops::RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

/// Appends the type of Redis 7.0, and the stream.
pub(super) fn write(stream: &Stream, out: &mut Vec<u8>) {
    let mut blocks = Vec::<Vec<Entry<'_>>>::new();
    let mut bytes = 0;
    for entry in stream.range(0..stream.len()) {
        bytes += entry.fields.len();
        match blocks.last_mut().filter(|it| it.len() < BLOCK_ENTRIES && bytes <= BLOCK_BYTES) {
            Some(block) => block.push(entry),
            None => {
                blocks.push(vec![entry]);
                bytes = entry.fields.len();
            }
        }
    }
    out.push(kind::STREAM_WITH_COUNTERS);
    write_length(blocks.len(), out);
    for block in blocks {
        write_string(&block[0].id.to_bytes(), out);
        write_string(&listpack(&block), out);
    }
    let header = stream.header();
    write_length(stream.len(), out);
    [header.last_id, header.span().first_id, header.max_deleted_id]
        .into_iter()
        .for_each(|id| write_id(id, out));
    write_number(header.entries_added, out);
    write_length(header.groups().len(), out);
    header.groups().for_each(|(name, group)| write_group(stream, name, group, out));
}

/// The block has no common fields. Each id is stored as the differences of its parts from those of the first.
fn listpack(block: &[Entry<'_>]) -> Vec<u8> {
    let mut out = ListpackWriter::default();
    let [base_ms, base_sequence] = block[0].id.parts();
    [block.len() as u64, 0, 0, 0].into_iter().for_each(|it| out.integer(it));
    for entry in block {
        let [ms, sequence] = entry.id.parts();
        let count = entry.strings().count() as u64;
        let head = [0, ms.wrapping_sub(base_ms), sequence.wrapping_sub(base_sequence), count / 2];
        head.into_iter().for_each(|it| out.integer(it));
        entry.strings().for_each(|it| out.string(it));
        out.integer(head.len() as u64 + count);
    }
    out.finish()
}

fn write_group(stream: &Stream, name: &[u8], group: Group, out: &mut Vec<u8>) {
    write_string(name, out);
    write_id(group.last_id, out);
    write_number(group.entries_read.unwrap_or(UNKNOWN), out);
    write_length(stream.pending_count(name, None), out);
    for pending in stream.search_pending((name, None), ALL_IDS, End::Front) {
        out.extend(pending.id.to_bytes());
        out.extend(pending.delivered_ms.to_le_bytes());
        write_number(pending.deliveries, out);
    }
    write_length(stream.consumer_count(name), out);
    for consumer in stream.consumers(name) {
        write_string(consumer.name, out);
        out.extend(consumer.seen_ms.to_le_bytes());
        write_length(stream.pending_count(name, Some(consumer.name)), out);
        let pending = stream.search_pending((name, Some(consumer.name)), ALL_IDS, End::Front);
        out.extend(pending.flat_map(|it| it.id.to_bytes()));
    }
}

fn write_id(id: StreamId, out: &mut Vec<u8>) {
    id.parts().into_iter().for_each(|part| write_number(part, out));
}

pub(super) fn read(input: &mut Reader, kind: u8, form: Form) -> Result<Stream, CommandError> {
    let mut stream = Stream::default();
    for _ in 0..input.number()? {
        let base = input.string()?[..].try_into().map(StreamId::from_bytes).or(Err(MALFORMED))?;
        let mut strings = Vec::new();
        packed::listpack(Reader::new(input.string()?), &mut strings)?;
        read_block(base, &strings, &mut stream, form)?;
    }
    let len = input.number()?;
    let last_id = read_id(input)?;
    if len != stream.len() as u64 || last_id < stream.header().last_id {
        return Err(MALFORMED);
    }
    let header = stream.header_mut();
    header.last_id = last_id;
    if kind != kind::STREAM {
        read_id(input)?; // that of the first entry
        header.max_deleted_id = read_id(input)?;
        header.entries_added = input.number()?;
    }
    for _ in 0..input.number()? {
        read_group(input, kind, &mut stream)?;
    }
    Ok(stream)
}

fn read_block(
    base: StreamId,
    mut rest: &[Bytes],
    stream: &mut Stream,
    form: Form,
) -> Result<(), CommandError> {
    let rest = &mut rest;
    take(rest, 2)?; // the numbers of entries and of deleted ones
    let common_count = take_count(rest)?;
    let common = take(rest, common_count)?;
    take(rest, 1)?;
    while !rest.is_empty() {
        let flags = take_integer(rest)?;
        let ms = take_integer(rest)?;
        let sequence = take_integer(rest)?;
        let [base_ms, base_sequence] = base.parts();
        let id = StreamId::new(
            base_ms.wrapping_add_signed(ms),
            base_sequence.wrapping_add_signed(sequence),
        );
        let strings: Vec<&Bytes> = match flags & HAS_FIELDS_OF_BLOCK {
            0 => take_count(rest).and_then(|it| take(rest, it.saturating_mul(2)))?.iter().collect(),
            _ => common.iter().zip(take(rest, common.len())?).flat_map(<[_; 2]>::from).collect(),
        };
        take(rest, 1)?; // the length of the entry, for reading backward
        if flags & IS_DELETED != 0 {
            continue;
        }
        let fields = &Entry::encode_fields(&strings);
        match fields.len() {
            _ if id <= stream.header().last_id => return Err(MALFORMED),
            0 => return Err(MALFORMED),
            bytes => form.check_element(ValueType::Stream, bytes)?,
        }
        stream.push(Entry { id, fields });
        check_size(stream)?;
    }
    Ok(())
}

fn read_group(input: &mut Reader, kind: u8, stream: &mut Stream) -> Result<(), CommandError> {
    let group = input.string()?;
    let last_id = read_id(input)?;
    let entries_read = match kind {
        kind::STREAM => stream.header().entries_added_until(last_id),
        _ => Some(input.number()?).filter(|it| *it != UNKNOWN),
    };
    if stream.header().group(&group).is_some() {
        return Err(MALFORMED);
    }
    if !stream.header_mut().set_group(&group, Group { last_id, entries_read }) {
        return Err(NAMES_TOO_LONG);
    }
    let mut unowned = BTreeMap::new();
    for _ in 0..input.number()? {
        let id = StreamId::from_bytes(input.array()?);
        let delivered_ms = input.array()?;
        unowned.insert(id, (u64::from_le_bytes(delivered_ms), input.number()?));
    }
    for _ in 0..input.number()? {
        let consumer = &input.string()?;
        let seen_ms = u64::from_le_bytes(input.array()?);
        if consumer.len() > MAX_STREAM_NAME_BYTES {
            return Err(NAMES_TOO_LONG);
        }
        if kind == kind::STREAM_WITH_ACTIVE_TIMES {
            input.take(size_of::<u64>())?;
        }
        stream.set_consumer(&group, Consumer { name: consumer, seen_ms });
        for _ in 0..input.number()? {
            let id = StreamId::from_bytes(input.array()?);
            let (delivered_ms, deliveries) = unowned.remove(&id).ok_or(MALFORMED)?;
            stream.set_pending(&group, Pending { id, consumer, delivered_ms, deliveries });
            check_size(stream)?;
        }
        check_size(stream)?;
    }
    if unowned.is_empty() { Ok(()) } else { Err(MALFORMED) }
}

/// A payload has common fields and names only once, so the stream can be far larger.
fn check_size(stream: &Stream) -> Result<(), CommandError> {
    let fits = stream.data_bytes() <= MAX_ROOT_BYTES as u64;
    fits.then_some(()).ok_or(CommandError::SizeLimit(ROOT_TOO_LARGE))
}

fn read_id(input: &mut Reader) -> Result<StreamId, CommandError> {
    Ok(StreamId::new(input.number()?, input.number()?))
}

fn take<'a>(rest: &mut &'a [Bytes], count: usize) -> Result<&'a [Bytes], CommandError> {
    rest.split_off(..count).ok_or(MALFORMED)
}

fn take_integer(rest: &mut &[Bytes]) -> Result<i64, CommandError> {
    integer::parse(&take(rest, 1)?[0]).ok_or(MALFORMED)
}

fn take_count(rest: &mut &[Bytes]) -> Result<usize, CommandError> {
    take_integer(rest)?.try_into().or(Err(MALFORMED))
}
