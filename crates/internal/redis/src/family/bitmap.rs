//! Bitmaps and bit fields. Bit 0 is the most significant bit of a string's first byte.

use std::ops::Range;

use bytes::Bytes;

use super::{
    KeyState, either,
    keys::KeySet,
    keyword,
    string::{edit_in_place, load},
};
use crate::{
    Command, Reply, Value,
    error::{self, CommandError},
    integer,
};

const BAD_OFFSET: Reply = error::fixed("ERR bit offset is not an integer or out of range");
const BAD_TYPE: Reply = error::fixed(
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
);

/// An integer within a string.
struct Field {
    bits: Range<usize>,
    is_signed: bool,
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, PartialEq)]
enum Access {
    Get,
    Set(i64),
    Add(i64),
}

impl Field {
    fn parse(kind: &[u8], position: &[u8]) -> Result<Self, CommandError> {
        let (is_signed, width) =
            match kind.split_first().map(|(sign, width)| (sign, integer::parse(width))) {
                Some((b'i', Some(width @ 1..=64))) => (true, integer::magnitude(width)),
                Some((b'u', Some(width @ 1..=63))) => (false, integer::magnitude(width)),
                _ => return Err(BAD_TYPE.into()),
            };
        let start = position
            .strip_prefix(b"#")
            .map_or(offset(position, 1), |index| offset(index, width))?;
        Ok(Self { bits: start..start.saturating_add(width), is_signed })
    }

    fn values(&self) -> Range<i128> {
        let count = 1 << self.bits.len();
        if self.is_signed { -count / 2..count / 2 } else { 0..count }
    }

    fn wrap(&self, number: i128) -> i128 {
        let Range { start, end } = self.values();
        (number - start).rem_euclid(end - start) + start
    }

    fn read(&self, string: &[u8]) -> i128 {
        self.wrap(self.bits.clone().fold(0, |number, at| number << 1 | i128::from(bit(string, at))))
    }

    /// Returns the number that was stored, unless it does not fit and must not be adjusted.
    fn write(&self, string: &mut [u8], number: i128, overflow: Overflow) -> Option<i128> {
        let number = match overflow {
            Overflow::Wrap => self.wrap(number),
            Overflow::Saturate => number.clamp(self.values().start, self.values().end - 1),
            Overflow::Fail => Some(number).filter(|it| self.values().contains(it))?,
        };
        for (shift, at) in self.bits.clone().rev().enumerate() {
            let mask = 0x80 >> (at % 8);
            string[at / 8] =
                string[at / 8] & !mask | if number >> shift & 1 == 1 { mask } else { 0 };
        }
        Some(number)
    }
}

pub(crate) fn getbit(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let at = offset(&args[0], 1)?;
    Ok(Reply::flag(bit(&load(state)?.unwrap_or_default(), at)))
}

pub(crate) fn setbit(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let field =
        Field { bits: offset(&args[0], 1).map(|at| at..at.saturating_add(1))?, is_signed: false };
    let value = integer::parse(&args[1]).filter(|it| matches!(it, 0 | 1));
    let value = value.ok_or(error::fixed("ERR bit is not an integer or out of range"))?;
    Ok(access(state, &[(field, Access::Set(value), Overflow::Wrap)])?.remove(0))
}

pub(crate) fn bitcount(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let Some(string) = load(state)? else { return Ok(Reply::count(0)) };
    let (first, last) = match args {
        [] => (0, -1),
        [first, last] | [first, last, _] => (integer::argument(first)?, integer::argument(last)?),
        _ => return Err(error::SYNTAX.into()),
    };
    if last < first && first < 0 {
        return Ok(Reply::count(0));
    }
    let bytes = masks(bits(first, last, unit(args.get(2))?, &string));
    Ok(Reply::count(bytes.map(|(at, mask)| (string[at] & mask).count_ones() as usize).sum()))
}

pub(crate) fn bitpos(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let wanted @ (0 | 1) = integer::argument(&args[0])? else {
        return Err(error::fixed("ERR The bit argument must be 1 or 0.").into());
    };
    let Some(string) = load(state)? else { return Ok(Reply::Integer(-wanted)) };
    if args.len() > 4 {
        return Err(error::SYNTAX.into());
    }
    let number = |index, default| {
        args.get(index).map_or(Ok(default), |text: &Bytes| integer::argument(text))
    };
    let first = number(1, 0)?;
    let unit = unit(args.get(3))?;
    let range = bits(first, number(2, -1)?, unit, &string);
    let mut matches = masks(range.clone())
        .map(|(at, mask)| (at, mask & if wanted == 1 { string[at] } else { !string[at] }));
    Ok(match matches.find(|(_, bits)| *bits != 0) {
        Some((at, bits)) => Reply::count(8 * at + bits.leading_zeros() as usize),
        // Without an end, the string continues with zeros.
        None if wanted == 0 && args.len() < 3 && !range.is_empty() => Reply::count(range.end),
        None => Reply::Integer(-1),
    })
}

pub(crate) fn bitfield(state: &mut KeyState, mut args: &[Bytes]) -> Result<Reply, CommandError> {
    let mut accesses = Vec::new();
    let mut overflow = Overflow::Wrap;
    while let Some((name, rest)) = args.split_first() {
        args = match (&keyword(name)[..], rest) {
            (b"get", [kind, at, rest @ ..]) => {
                accesses.push((Field::parse(kind, at)?, Access::Get, overflow));
                rest
            }
            (name @ (b"set" | b"incrby"), [kind, at, number, rest @ ..]) => {
                let access = if name == b"set" { Access::Set } else { Access::Add };
                accesses.push((
                    Field::parse(kind, at)?,
                    access(integer::argument(number)?),
                    overflow,
                ));
                rest
            }
            (b"overflow", [mode, rest @ ..]) => {
                overflow = match &keyword(mode)[..] {
                    b"wrap" => Overflow::Wrap,
                    b"sat" => Overflow::Saturate,
                    b"fail" => Overflow::Fail,
                    _ => return Err(error::fixed("ERR Invalid OVERFLOW type specified").into()),
                };
                rest
            }
            _ => return Err(error::SYNTAX.into()),
        };
    }
    if state.command_name == "bitfield_ro" && accesses.iter().any(|it| it.1 != Access::Get) {
        return Err(error::fixed("ERR BITFIELD_RO only supports the GET subcommand").into());
    }
    access(state, &accesses).map(Reply::Array)
}

pub(crate) fn bitop(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let [_, name, destination, sources @ ..] = command.args() else {
        unreachable!("see its arity")
    };
    let (is_not, operator): (bool, fn(u8, u8) -> u8) = match (&keyword(name)[..], sources) {
        (b"and", _) => (false, |a, b| a & b),
        (b"or", _) => (false, |a, b| a | b),
        (b"xor", _) => (false, |a, b| a ^ b),
        (b"not", [_]) => (true, |a, _| a),
        (b"not", _) => {
            return Err(
                error::fixed("ERR BITOP NOT must be called with a single source key.").into()
            );
        }
        _ => return Err(error::SYNTAX.into()),
    };
    let strings = sources.iter().map(|it| Ok(load(keys.key(it))?.unwrap_or_default()));
    let strings: Vec<Bytes> = strings.collect::<Result<_, CommandError>>()?;
    let mut result: Vec<u8> = strings[0].iter().map(|it| if is_not { !it } else { *it }).collect();
    let len = strings.iter().map(Bytes::len).max().unwrap_or(0);
    // A missing byte counts as 0. Only `AND` is affected by it, and its result then ends early.
    for string in &strings[1..] {
        let is_and = operator(1, 0) == 0;
        result.resize(if is_and { result.len().min(string.len()) } else { len }, 0);
        result.iter_mut().zip(string).for_each(|(byte, other)| *byte = operator(*byte, *other));
    }
    result.resize(len, 0);
    keys.key(destination).store((len > 0).then(|| Value::new(result.into(), None, None)))?;
    Ok(Reply::count(len))
}

fn access(
    state: &mut KeyState,
    accesses: &[(Field, Access, Overflow)],
) -> Result<Vec<Reply>, CommandError> {
    let reply = |result: Option<i128>| {
        result.map_or(Reply::Null, |it| {
            Reply::Integer(it.try_into().expect("every field fits in an `i64`"))
        })
    };
    let ends = accesses.iter().filter(|it| it.1 != Access::Get).map(|it| it.0.bits.end.div_ceil(8));
    let Some(end) = ends.max() else {
        let string = load(state)?.unwrap_or_default();
        return Ok(accesses.iter().map(|(field, ..)| reply(Some(field.read(&string)))).collect());
    };
    let mut is_changed = false;
    let replies = edit_in_place(state, end, |string| {
        let results = accesses.iter().map(|(field, access, overflow)| {
            let current = field.read(string);
            let result = match *access {
                Access::Get => Some(current),
                Access::Set(number) => {
                    let number =
                        if field.is_signed { number.into() } else { number.cast_unsigned().into() };
                    field.write(string, number, *overflow).map(|_| current)
                }
                Access::Add(number) => field.write(string, current + i128::from(number), *overflow),
            };
            is_changed |= field.read(string) != current;
            result
        });
        results.map(reply).collect()
    })?;
    state.is_changed |= is_changed;
    Ok(replies)
}

fn bit(string: &[u8], at: usize) -> bool {
    string.get(at / 8).is_some_and(|byte| byte & (0x80 >> (at % 8)) != 0)
}

/// Parses a position in units of this many bits. Redis's limit is 512 MiB.
fn offset(text: &[u8], unit: usize) -> Result<usize, CommandError> {
    let at = integer::parse(text).and_then(|it| usize::try_from(it).ok()?.checked_mul(unit));
    at.filter(|at| u32::try_from(*at).is_ok()).ok_or(BAD_OFFSET.into())
}

/// The number of bits that one index of a range stands for.
fn unit(option: Option<&Bytes>) -> Result<usize, CommandError> {
    Ok(if option.map_or(Ok(true), |it| either(it, ["bit", "byte"]))? { 8 } else { 1 })
}

/// The bits between two indexes. An end before the start of the string selects the first unit.
fn bits(first: i64, last: i64, unit: usize, string: &[u8]) -> Range<usize> {
    let len = 8 * string.len() / unit;
    let units = integer::positions(first, integer::position(last, len).map_or(0, |_| last), len);
    units.start * unit..units.end * unit
}

/// The index of each byte in a range of bits, and the mask of those bits.
fn masks(Range { start, end }: Range<usize>) -> impl Iterator<Item = (usize, u8)> {
    (start / 8..end.div_ceil(8)).map(move |at| {
        (at, (0xff >> start.saturating_sub(8 * at)) & (0xff << (8 * at + 8).saturating_sub(end)))
    })
}
