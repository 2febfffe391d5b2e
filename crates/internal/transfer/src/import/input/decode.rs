//! Removes encryption and compression from an input, and recognizes the formats that `import` cannot read.

use std::{
    fs,
    io::{self, BufRead, BufReader, Cursor, Read},
    path::Path,
};

use flate2::bufread::MultiGzDecoder;

use crate::store::Identities;

const GZIP: &[u8] = &[0x1f, 0x8b];
const AGE: &[u8] = b"age-encryption.org/";
/// How much of an input is needed to recognize its format. The magic number of tar comes last.
const SNIFFED_BYTES: u64 = 262;

/// Decrypts an age file, and passes any other input through.
pub fn decrypted<'a>(
    input: impl Read + 'a,
    identities: &Identities,
) -> io::Result<Box<dyn Read + 'a>> {
    let (is_encrypted, input) = detect_encryption(input)?;
    if is_encrypted { identities.decrypt(input, &[]) } else { Ok(input) }
}

/// Returns whether `input` is an age file, and a reader of all of it.
pub fn detect_encryption<'a>(input: impl Read + 'a) -> io::Result<(bool, Box<dyn BufRead + 'a>)> {
    peek(input).map(|(start, input)| (start.starts_with(AGE), input))
}

/// Decompresses gzip. Returns the first bytes of the result, and a reader of all of it.
pub(super) fn decoded<'a>(input: impl Read + 'a) -> io::Result<(Vec<u8>, Box<dyn BufRead + 'a>)> {
    let (start, input) = peek(input)?;
    if start.starts_with(GZIP) { peek(MultiGzDecoder::new(input)) } else { Ok((start, input)) }
}

/// Returns the first bytes of `input`, and a reader that starts with them again. A single read from a pipe could return
/// too few.
fn peek<'a>(mut input: impl Read + 'a) -> io::Result<(Vec<u8>, Box<dyn BufRead + 'a>)> {
    let mut start = Vec::new();
    input.by_ref().take(SNIFFED_BYTES).read_to_end(&mut start)?;
    Ok((start.clone(), Box::new(BufReader::new(Cursor::new(start).chain(input)))))
}

/// Names the format that `start` is the beginning of, and what to do about it.
pub(super) fn foreign_format(start: &[u8]) -> Option<&'static str> {
    Some(match start {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => "the input is UTF-32; save it as UTF-8",
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [b'{' | b'[', 0, ..] | [0, b'{' | b'[', ..] => {
            "the input is UTF-16; save it as UTF-8"
        }
        [0x1f, 0x8b, ..] => "the input has gzip data within it; decompress it with `gzip -d`",
        [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            "the input is compressed with zstd; pipe it through `zstd -dc`"
        }
        [0xfd, b'7', b'z', b'X', b'Z', ..] => {
            "the input is compressed with xz; pipe it through `xz -dc`"
        }
        [b'B', b'Z', b'h', ..] => "the input is compressed with bzip2; pipe it through `bzip2 -dc`",
        _ if start.starts_with(b"REDIS0") || start.starts_with(b"VALKEY0") => {
            "the input is an RDB file; start redis-server on it, and import from redis://HOST:PORT"
        }
        _ if start.starts_with(b"-----BEGIN AGE ") => {
            "the input is an armored age file; pipe it through `age -d`"
        }
        [b'P', b'K', 3, 4, ..] => "the input is a zip archive; extract it first",
        _ if start.contains(&0) && start.get(257..262) == Some(b"ustar") => {
            "the input is a tar archive; extract it first, and use `quorate restore` if it holds a node backup"
        }
        _ => return None,
    })
}

/// Explains what to do with a directory that was given as an input file.
pub fn directory_advice(path: &Path) -> &'static str {
    let has_file = |prefix: &[u8]| {
        let mut files = fs::read_dir(path).into_iter().flatten().flatten();
        files.any(|it| it.file_name().as_encoded_bytes().starts_with(prefix))
    };
    if path.join("backup").is_file() {
        "is a node backup directory; use `quorate restore` for it, or import a file from `quorate backup --all`"
    } else if path.join("meta").is_file() {
        "is a node's data directory; start the node, and copy its data with `quorate backup --all`"
    } else if has_file(b"changes-") {
        "is an archive; add --as-of with a time, or with latest"
    } else if has_file(b"kv_") {
        "is a mini-dynamo data directory; add --from-reference"
    } else {
        "is a directory; name the files to import, or use `quorate restore` for a node backup"
    }
}
