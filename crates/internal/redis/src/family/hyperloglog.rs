//! HyperLogLogs, with the hash and the two encodings of Redis, so that they keep counting after a migration.
//!
//! The header is `HYLL`, the encoding, three zeros, and a cached count whose top bit marks it as outdated. The dense encoding packs
//! the registers into six bits each. The sparse one has runs: `00llllll` and `01llllll llllllll` of zeros, and `1vvvvvll` of a value.

use std::f64::consts::LN_2;

use bytes::Bytes;

use super::{KeyState, decoded::Decoded, keys::KeySet, string::load};
use crate::{
    Command, Reply, Value, ValueType,
    error::{self, CommandError},
};

const INDEX_BITS: u32 = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
/// The bits of a hash that remain after the index.
const RANK_BITS: usize = 50;
const HEADER_BYTES: usize = 16;
const DENSE_BYTES: usize = REGISTERS * 6 / 8;
const MAX_SPARSE_BYTES: usize = 3000;
/// The size of the largest encoding.
pub(super) const MAX_BYTES: usize = HEADER_BYTES + DENSE_BYTES;

const INVALID: Reply = error::fixed("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPT: Reply = error::fixed("INVALIDOBJ Corrupted HLL object detected");

struct Registers {
    /// One byte for each register.
    ranks: Vec<u8>,
    /// The number of registers with each rank, once an estimate has needed it.
    histogram: Option<[u32; 64]>,
}

pub(crate) fn pfadd(state: &mut KeyState, args: &[Bytes]) -> Result<Reply, CommandError> {
    let mut is_changed = state.value.is_none();
    let registers = state.load_with(Registers::decode)?;
    for element in args {
        is_changed |= registers.add(element);
    }
    if is_changed {
        state.commit();
    }
    Ok(Reply::flag(is_changed))
}

pub(crate) fn pfcount(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    Ok(Reply::Integer(match &command.args()[1..] {
        [name] => keys.key(name).load_with(Registers::decode)?.estimate(),
        names => union(keys, names)?.estimate(),
    }))
}

pub(crate) fn pfmerge(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    let bytes = union(keys, &command.args()[1..])?.encode();
    let state = keys.key(&command.args()[1]);
    let media_type = state.value.as_ref().and_then(|it| it.media_type.clone());
    state.store(Some(Value::new(bytes, media_type, state.expires_ms())))?;
    Ok(Reply::OK)
}

fn union(keys: &mut dyn KeySet, names: &[Bytes]) -> Result<Registers, CommandError> {
    let mut ranks = vec![0; REGISTERS];
    for name in names {
        let others = &keys.key(name).load_with(Registers::decode)?.ranks;
        ranks.iter_mut().zip(others).for_each(|(rank, other)| *rank = (*rank).max(*other));
    }
    Ok(Registers::new(ranks))
}

impl Decoded for Registers {
    fn value_type(&self) -> ValueType {
        ValueType::String
    }

    fn has_elements(&self) -> bool {
        true
    }

    fn root_bytes(&self) -> usize {
        0
    }

    fn to_bytes(&self, _: Option<crate::collection::Form>) -> Result<Bytes, CommandError> {
        Ok(self.encode())
    }
}

impl Registers {
    const fn new(ranks: Vec<u8>) -> Self {
        Self { ranks, histogram: None }
    }

    fn decode(state: &mut KeyState) -> Result<Self, CommandError> {
        let Some(string) = load(state)? else { return Ok(Self::new(vec![0; REGISTERS])) };
        let (header, body) = string.split_at_checked(HEADER_BYTES).ok_or(INVALID)?;
        match &header[..5] {
            b"HYLL\0" if body.len() == DENSE_BYTES => {
                let unpack = |&[a, b, c]: &[u8; 3]| {
                    [a, a >> 6 | b << 2, b >> 4 | c << 4, c >> 2].map(|it| it & 63)
                };
                Ok(Self::new(body.as_chunks().0.iter().flat_map(unpack).collect()))
            }
            b"HYLL\x01" => Self::from_sparse(body).ok_or(CORRUPT.into()),
            _ => Err(INVALID.into()),
        }
    }

    fn from_sparse(mut body: &[u8]) -> Option<Self> {
        let mut registers = Vec::with_capacity(REGISTERS);
        while registers.len() < REGISTERS {
            let (value, len) = match *body.split_off_first()? {
                byte @ ..0x40 => (0, usize::from(byte)),
                byte @ 0x40..0x80 => {
                    (0, usize::from(byte & 63) << 8 | usize::from(*body.split_off_first()?))
                }
                byte => ((byte >> 2 & 31) + 1, usize::from(byte & 3)),
            };
            registers.resize(registers.len() + len + 1, value);
        }
        (registers.len() == REGISTERS && body.is_empty()).then_some(Self::new(registers))
    }

    fn to_sparse(&self) -> Option<Vec<u8>> {
        let mut body = Vec::new();
        for run in self
            .ranks
            .chunk_by(|a, b| a == b)
            .flat_map(|run| run.chunks(if run[0] == 0 { REGISTERS } else { 4 }))
        {
            match (run[0], u16::try_from(run.len() - 1).ok()?.to_be_bytes()) {
                _ if HEADER_BYTES + body.len() >= MAX_SPARSE_BYTES => return None,
                (0, [0, len @ ..64]) => body.push(len),
                (0, [high, low]) => body.extend([0x40 | high, low]),
                (value @ 1..=32, [_, len]) => body.push(0x80 | (value - 1) << 2 | len),
                _ => return None,
            }
        }
        Some(body)
    }

    fn encode(&self) -> Bytes {
        let pack = |&[a, b, c, d]: &[u8; 4]| [a | b << 6, b >> 2 | c << 4, c >> 4 | d << 2];
        let (encoding, body) = match self.to_sparse() {
            Some(body) => (1, body),
            None => (0, self.ranks.as_chunks().0.iter().flat_map(pack).collect()),
        };
        [&b"HYLL"[..], &[encoding], &[0; 10], &[0x80], &body].concat().into()
    }

    /// Returns whether a register has changed.
    fn add(&mut self, element: &[u8]) -> bool {
        let hash = murmur64a(element);
        let rank = u8::try_from((hash >> INDEX_BITS | 1 << RANK_BITS).trailing_zeros() + 1)
            .expect("it is at most 51");
        let register =
            &mut self.ranks[usize::try_from(hash % REGISTERS as u64).expect("it is small")];
        let old = std::mem::replace(register, rank.max(*register));
        if let Some(histogram) = &mut self.histogram {
            histogram[usize::from(old)] -= 1;
            histogram[usize::from(*register)] += 1;
        }
        old < rank
    }

    /// Ertl, "New cardinality estimation algorithms for HyperLogLog sketches", 2017, algorithm 6.
    #[expect(clippy::cast_possible_truncation, reason = "the estimate saturates")]
    fn estimate(&mut self) -> i64 {
        let histogram = self.histogram.get_or_insert_with(|| {
            let mut histogram = [0; 64];
            self.ranks.iter().for_each(|rank| histogram[usize::from(*rank)] += 1);
            histogram
        });
        let counts = histogram.map(f64::from);
        let m = REGISTERS as f64;
        let z = counts[1..=RANK_BITS]
            .iter()
            .rfold(m * tau(1.0 - counts[RANK_BITS + 1] / m), |z, count| (z + count) / 2.0);
        (m * m / (2.0 * LN_2) / (z + m * sigma(counts[0] / m))).round() as i64
    }
}

fn sigma(x: f64) -> f64 {
    x + (1..64).map(|k| x.powf(f64::from(k).exp2()) * f64::from(k - 1).exp2()).sum::<f64>()
}

fn tau(x: f64) -> f64 {
    let terms =
        (1..64).map(|k| f64::from(-k).exp2()).map(|power| (1.0 - x.powf(power)).powi(2) * power);
    (1.0 - x - terms.sum::<f64>()) / 3.0
}

/// Appleby's MurmurHash64A, with Redis's seed.
fn murmur64a(bytes: &[u8]) -> u64 {
    let multiply = |it: u64| it.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let mix = |it: u64| it ^ it >> 47;
    let (words, rest) = bytes.as_chunks();
    let words = words.iter().map(|word| multiply(mix(multiply(u64::from_le_bytes(*word)))));
    let rest = rest.iter().rev().map(|byte| u64::from(*byte)).reduce(|word, byte| word << 8 | byte);
    mix(multiply(mix(words
        .chain(rest)
        .fold(0xadc8_3b19 ^ multiply(bytes.len() as u64), |hash, word| multiply(hash ^ word)))))
}
