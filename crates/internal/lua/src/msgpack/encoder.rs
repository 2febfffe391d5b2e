//! Writes Lua values as MessagePack, each in its shortest form. Metamethods are never called.

use mlua::{Result, Table, Value};

use crate::{
    budget::Budget,
    number::{self, as_number},
};

/// As in Redis, a table at this depth is written as nil, which also ends cycles.
const MAX_NESTING: usize = 16;

pub(super) struct Encoder<'a> {
    pub(super) budget: &'a Budget,
    pub(super) out: Vec<u8>,
}

impl Encoder<'_> {
    pub(super) fn value(&mut self, value: &Value, depth: usize) -> Result<()> {
        self.budget.check_buffer(self.out.len())?;
        match (value, as_number(value)) {
            (_, Some(number)) => self.number(number),
            (Value::Boolean(flag), _) => self.out.push(0xc2 + u8::from(*flag)),
            (Value::String(text), _) => self.string(&text.as_bytes())?,
            (Value::Table(table), _) if depth < MAX_NESTING => self.table(table, depth + 1)?,
            _ => self.out.push(0xc0),
        }
        Ok(())
    }

    fn number(&mut self, number: f64) {
        #[expect(clippy::cast_possible_truncation, reason = "it is used only if it is exact")]
        let (integer, single) = (number::truncate(number), number as f32);
        if integer as f64 == number {
            self.integer(integer);
        } else if f64::from(single) == number {
            self.tagged(0xca, single.to_bits().into(), 4);
        } else {
            self.tagged(0xcb, number.to_bits(), 8);
        }
    }

    fn integer(&mut self, integer: i64) {
        let (tag, size_bytes) = match integer {
            ..-0x8000_0000 => (0xd3, 8),
            -0x8000_0000..-0x8000 => (0xd2, 4),
            -0x8000..-0x80 => (0xd1, 2),
            -0x80..-0x20 => (0xd0, 1),
            -0x20..0x80 => (integer.to_le_bytes()[0], 0),
            0x80..0x100 => (0xcc, 1),
            0x100..0x1_0000 => (0xcd, 2),
            0x1_0000..0x1_0000_0000 => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
        };
        self.tagged(tag, integer as u64, size_bytes);
    }

    fn string(&mut self, bytes: &[u8]) -> Result<()> {
        self.budget.check_buffer(self.out.len() + bytes.len())?;
        match u8::try_from(bytes.len()) {
            Ok(length @ ..32) => self.out.push(0xa0 | length),
            Ok(length) => self.out.extend([0xd9, length]),
            Err(_) => self.long_header(0xda, bytes.len()),
        }
        self.out.extend_from_slice(bytes);
        Ok(())
    }

    /// A table is an array if its keys are exactly 1 to n. That includes the empty table.
    fn table(&mut self, table: &Table, depth: usize) -> Result<()> {
        let mut count = 0_usize;
        let mut max_index = 0.0_f64;
        table.for_each(|key: Value, _: Value| {
            let index = as_number(&key).filter(|key| *key >= 1.0 && key.fract() == 0.0);
            count += 1;
            max_index = max_index.max(index.unwrap_or(f64::INFINITY));
            self.budget.check()
        })?;
        let is_array = max_index == count as f64;
        let (short_tag, long_tag) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
        match u8::try_from(count) {
            Ok(count @ ..16) => self.out.push(short_tag | count),
            _ => self.long_header(long_tag, count),
        }
        if is_array {
            return (1..=count).try_for_each(|index| self.value(&table.raw_get(index)?, depth));
        }
        table.for_each(|key: Value, value: Value| {
            self.value(&key, depth)?;
            self.value(&value, depth)
        })
    }

    /// Writes `tag` and a length of 16 bits, or the next tag and a length of 32 bits.
    fn long_header(&mut self, tag: u8, length: usize) {
        let (tag, size_bytes) = if length <= 0xffff { (tag, 2) } else { (tag + 1, 4) };
        self.tagged(tag, length as u64, size_bytes);
    }

    fn tagged(&mut self, tag: u8, bits: u64, size_bytes: usize) {
        self.out.push(tag);
        self.out.extend_from_slice(&bits.to_be_bytes()[8 - size_bytes..]);
    }
}
