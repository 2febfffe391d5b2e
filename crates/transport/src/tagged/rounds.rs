//! The encoding of promises and tickets.

use quorate_node::internal::Prepare;
use quorate_quorum::internal::{OperationId, Ticket};
use quorate_record::{Key, Stamp, Timestamp, Version};

use super::{
    put_condition, put_key, put_option, put_version, read_condition, read_key, read_version,
};
use crate::cursor::Cursor;

pub(super) fn put_prepare(prepare: &Prepare, out: &mut Vec<u8>) {
    put_key(&prepare.key, out);
    put_version(&prepare.version, out);
    put_condition(prepare.condition.as_ref(), out);
    put_option(prepare.known.as_ref(), out, |known, out| {
        put_version(&known.version, out);
        out.extend(known.content.to_le_bytes());
    });
    out.push(prepare.gives_way.into());
}

pub(super) fn read_prepare(input: &mut Cursor<'_>) -> Option<Prepare> {
    Some(Prepare {
        key: read_key(input)?,
        version: read_version(input)?,
        condition: read_condition(input)?,
        known: input
            .option(|input| Some(Stamp { version: read_version(input)?, content: input.u64()? }))?,
        gives_way: input.array()? != [0],
    })
}

pub(super) fn put_promises(promises: &[(Key, Version)], out: &mut Vec<u8>) {
    out.extend(u32::try_from(promises.len()).expect("a page is short").to_le_bytes());
    for (key, version) in promises {
        put_key(key, out);
        put_version(version, out);
    }
}

pub(super) fn read_promises(input: &mut Cursor<'_>) -> Option<Vec<(Key, Version)>> {
    (0..input.length()?).map(|_| Some((read_key(input)?, read_version(input)?))).collect()
}

pub(super) fn put_ticket(ticket: &Ticket<Timestamp>, out: &mut Vec<u8>) {
    out.extend(ticket.id.session.to_le_bytes());
    out.extend(ticket.id.number.to_le_bytes());
    out.extend(ticket.ended_below.to_le_bytes());
    out.extend(ticket.hop.to_le_bytes());
    put_timestamp(&ticket.from, out);
    put_option(ticket.doubt.as_ref(), out, put_timestamp);
    put_option(ticket.atomic_write.as_ref(), out, put_timestamp);
    out.push(ticket.has_lost_copy.into());
}

pub(super) fn read_ticket(input: &mut Cursor<'_>) -> Option<Ticket<Timestamp>> {
    Some(Ticket {
        id: OperationId { session: input.u64()?, number: u32::from_le_bytes(input.array()?) },
        ended_below: u32::from_le_bytes(input.array()?),
        hop: u16::from_le_bytes(input.array()?),
        from: read_timestamp(input)?,
        doubt: input.option(read_timestamp)?,
        atomic_write: input.option(read_timestamp)?,
        has_lost_copy: input.array()? != [0],
    })
}

pub(super) fn put_timestamp(timestamp: &Timestamp, out: &mut Vec<u8>) {
    out.extend(timestamp.bits().to_le_bytes());
}

pub(super) fn read_timestamp(input: &mut Cursor<'_>) -> Option<Timestamp> {
    input.u64().map(Timestamp::from_bits)
}
