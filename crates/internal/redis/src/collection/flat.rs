//! The *flat* form of a collection, in which one value has all elements. `docs/format.md` specifies it.

use bytes::Bytes;
use quorate_tree::{Collection, Element, Hash, List, Set, SortedSet, Stream};

pub(super) const VERSION: u8 = 1;
pub(super) const LENGTH_BYTES: usize = size_of::<u32>();
/// The version and the number of elements.
pub(super) const HEADER_BYTES: usize = 1 + LENGTH_BYTES;
/// The maximum size of the flat form.
pub const MAX_COLLECTION_BYTES: usize = 1 << 20;

/// A collection that has a flat form.
pub(crate) trait Flat: Collection {
    /// The size of an element besides its strings.
    const OVERHEAD_BYTES: usize;

    /// Whether a key can have it without any elements.
    const MAY_BE_EMPTY: bool = false;

    fn write_elements(&self, out: &mut Vec<u8>);

    /// Returns `None` if the elements are truncated or out of order. Duplicates are dropped.
    fn read_elements(input: &mut &[u8], count: usize) -> Option<Self>;

    /// The size of the flat form, which may exceed its limit.
    fn flat_bytes(&self) -> usize {
        let data_bytes = usize::try_from(self.data_bytes()).unwrap_or(usize::MAX);
        data_bytes.saturating_add(HEADER_BYTES + self.len() * Self::OVERHEAD_BYTES)
    }

    /// The caller has checked the [size](Self::flat_bytes).
    fn to_flat(&self) -> Bytes {
        let mut out = Vec::with_capacity(self.flat_bytes());
        out.push(VERSION);
        write_length(self.len(), &mut out);
        self.write_elements(&mut out);
        out.into()
    }

    /// Returns `None` unless the bytes are a valid flat form.
    fn from_flat(bytes: &[u8]) -> Option<Self> {
        let count = element_count(bytes).filter(|_| bytes.len() <= MAX_COLLECTION_BYTES)?;
        let mut input = &bytes[HEADER_BYTES..];
        let collection = Self::read_elements(&mut input, count)?;
        ((count > 0 || Self::MAY_BE_EMPTY) && collection.len() == count && input.is_empty())
            .then_some(collection)
    }
}

/// The number of elements that the header states.
pub(super) fn element_count(bytes: &[u8]) -> Option<usize> {
    let [VERSION, count @ ..] = bytes.first_chunk::<HEADER_BYTES>()? else { return None };
    usize::try_from(u32::from_le_bytes(*count)).ok()
}

fn write_length(len: usize, out: &mut Vec<u8>) {
    out.extend(u32::try_from(len).expect("the flat form is far smaller").to_le_bytes());
}

pub(super) fn write_string(string: &[u8], out: &mut Vec<u8>) {
    write_length(string.len(), out);
    out.extend_from_slice(string);
}

pub(super) fn read_string<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let len = usize::try_from(read_array(input).map(u32::from_le_bytes)?).ok()?;
    input.split_off(..len)
}

fn read_array<const N: usize>(input: &mut &[u8]) -> Option<[u8; N]> {
    input.split_off(..N)?.try_into().ok()
}

impl Flat for List {
    const OVERHEAD_BYTES: usize = LENGTH_BYTES;

    fn write_elements(&self, out: &mut Vec<u8>) {
        self.iter().for_each(|element| write_string(element, out));
    }

    fn read_elements(input: &mut &[u8], count: usize) -> Option<Self> {
        (0..count).map(|_| read_string(input)).collect()
    }
}

impl Flat for Set {
    const OVERHEAD_BYTES: usize = LENGTH_BYTES;

    fn write_elements(&self, out: &mut Vec<u8>) {
        self.iter().for_each(|member| write_string(member, out));
    }

    fn read_elements(input: &mut &[u8], count: usize) -> Option<Self> {
        let members: Vec<_> = (0..count).map(|_| read_string(input)).collect::<Option<_>>()?;
        members.is_sorted().then(|| Self::from_iter(members))
    }
}

impl Flat for Hash {
    const OVERHEAD_BYTES: usize = 2 * LENGTH_BYTES;

    fn write_elements(&self, out: &mut Vec<u8>) {
        self.iter().flat_map(<[_; 2]>::from).for_each(|string| write_string(string, out));
    }

    fn read_elements(input: &mut &[u8], count: usize) -> Option<Self> {
        (0..count).map(|_| Some((read_string(input)?, read_string(input)?))).collect()
    }
}

impl Flat for SortedSet {
    const OVERHEAD_BYTES: usize = size_of::<f64>() + LENGTH_BYTES;

    fn write_elements(&self, out: &mut Vec<u8>) {
        for (score, member) in self.iter() {
            out.extend(score.to_le_bytes());
            write_string(member, out);
        }
    }

    fn read_elements(input: &mut &[u8], count: usize) -> Option<Self> {
        let is_score = |score: &f64| !score.is_nan() && score.to_bits() != (-0.0_f64).to_bits();
        let elements = (0..count).map(|_| {
            let score = read_array(input).map(f64::from_le_bytes).filter(is_score)?;
            Some((score, read_string(input)?))
        });
        let elements: Vec<_> = elements.collect::<Option<_>>()?;
        elements.is_sorted().then(|| Self::from_iter(elements))
    }
}

/// The header of a flat stream, and its encoded elements.
pub(super) fn stream_parts(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut input = bytes.get(HEADER_BYTES..)?;
    Some((read_string(&mut input)?, input))
}

/// The count is that of the entries. The stream's header follows, and then the keys and values of all elements.
impl Flat for Stream {
    const OVERHEAD_BYTES: usize = 2 * LENGTH_BYTES;
    const MAY_BE_EMPTY: bool = true;

    fn flat_bytes(&self) -> usize {
        let (elements, header_bytes) = self.overhead();
        let overhead = HEADER_BYTES + LENGTH_BYTES + header_bytes + elements * Self::OVERHEAD_BYTES;
        usize::try_from(self.data_bytes()).unwrap_or(usize::MAX).saturating_add(overhead)
    }

    fn write_elements(&self, out: &mut Vec<u8>) {
        write_string(&self.header().encode(), out);
        self.elements().flat_map(|it| [it.key, it.value]).for_each(|it| write_string(it, out));
    }

    fn read_elements(input: &mut &[u8], _: usize) -> Option<Self> {
        let header = read_string(input)?;
        let mut elements = Vec::new();
        while !input.is_empty() {
            elements.push(Element { key: read_string(input)?, value: read_string(input)? });
        }
        Self::from_elements(header, elements)
    }
}
