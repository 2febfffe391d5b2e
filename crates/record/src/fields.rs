//! The lengths, lists, options and texts that the codecs of several crates share; see `docs/format.md`.
//!
//! These bytes are stored and sent, so a field of another width needs a function of its own. Integers are little-endian.

use bytes::{Buf, Bytes};

/// Appends a length, a count or an index as a `u32`.
///
/// # Panics
/// If it does not fit.
#[inline]
pub fn put_length(length: usize, out: &mut Vec<u8>) {
    out.extend(u32::try_from(length).expect("a message is below 4 GiB").to_le_bytes());
}

/// Reads the output of [`put_length`].
#[inline]
pub fn read_length(input: &mut Bytes) -> Option<usize> {
    usize::try_from(input.try_get_u32_le().ok()?).ok()
}

/// Appends bytes, preceded by their length as a `u32`.
#[inline]
pub fn put_sized(bytes: &[u8], out: &mut Vec<u8>) {
    put_length(bytes.len(), out);
    out.extend_from_slice(bytes);
}

/// Reads the output of [`put_sized`]. The result shares memory with `input`.
#[inline]
pub fn read_sized(input: &mut Bytes) -> Option<Bytes> {
    let length = read_length(input)?;
    (length <= input.len()).then(|| input.split_to(length))
}

/// Appends items, preceded by their count as a `u32`.
pub fn put_list<T>(items: &[T], out: &mut Vec<u8>, put: impl Fn(&T, &mut Vec<u8>)) {
    put_length(items.len(), out);
    items.iter().for_each(|item| put(item, out));
}

/// Reads the output of [`put_list`]. It allocates for the items that are there, not for the announced count.
pub fn read_list<T>(input: &mut Bytes, read: impl Fn(&mut Bytes) -> Option<T>) -> Option<Vec<T>> {
    (0..read_length(input)?).map(|_| read(input)).collect()
}

/// Appends a 0 byte, or a 1 byte followed by the item.
pub fn put_option<T: ?Sized>(
    option: Option<&T>,
    out: &mut Vec<u8>,
    put: impl FnOnce(&T, &mut Vec<u8>),
) {
    out.push(u8::from(option.is_some()));
    if let Some(value) = option {
        put(value, out);
    }
}

/// Appends the code of a variant, and returns `out` for the fields of that variant.
#[inline]
pub fn with_code(code: u8, out: &mut Vec<u8>) -> &mut Vec<u8> {
    out.push(code);
    out
}

/// Appends a text, preceded by its length as a `u8`.
///
/// # Panics
/// If it has more than 255 bytes.
#[inline]
pub fn put_text(text: &str, out: &mut Vec<u8>) {
    out.push(u8::try_from(text.len()).expect("ids, addresses and media types are short"));
    out.extend_from_slice(text.as_bytes());
}
