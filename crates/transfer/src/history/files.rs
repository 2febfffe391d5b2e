//! The files of an archive; see `docs/reference/archive.md`.
//!
//! A change file has two gzip members: the header and the records. The header thus has a checksum of its own, and can be
//! read without the records.

use std::{
    fs::File,
    io::{self, BufRead, BufReader, BufWriter, ErrorKind, Read, Seek, Write},
    path::Path,
};

use bytes::Bytes;
use flate2::{Compression, Crc, CrcWriter, bufread::GzDecoder, write::GzEncoder};
use quorate_history::internal::Header;
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use super::session::BaseWriter;
use crate::{BackupLine, Exported, entry::now_ms};

const FORMAT: u32 = 1;
/// No cluster has enough nodes for a longer header.
const MAX_HEADER_BYTES: u64 = 1 << 20;
/// The start of the name of a file that is being written.
pub(super) const UNFINISHED_PREFIX: &str = ".quorate-archive-";

/// The name of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Name {
    Changes(u64),
    Base(u64),
}

/// The first line of a change file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileHeader {
    #[serde(rename = "quorate_archive")]
    format: u32,
    /// The id under which the nodes keep their logs for this archive.
    pub(super) follower: u64,
    /// The checksum of the previous file's header, unless this file begins a chain.
    pub(super) previous: Option<u32>,
    /// The compressed size of the records, which are the second gzip member.
    records_bytes: u64,
    /// Identifies the file of [`Header::base`].
    pub(super) base_file: Option<BaseFile>,
    #[serde(flatten)]
    pub(super) header: Header,
}

/// The size of a base's file, and the checksum of its lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BaseFile {
    pub(super) bytes: u64,
    pub(super) checksum: u32,
}

impl Name {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let number = text.split(['-', '.']).nth(1)?.parse().ok()?;
        [Self::Changes(number), Self::Base(number)].into_iter().find(|it| it.to_string() == text)
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Changes(number) => write!(f, "changes-{number:010}.gz"),
            Self::Base(number) => write!(f, "base-{number:010}.jsonl.gz"),
        }
    }
}

impl FileHeader {
    pub(super) const fn new(
        follower: u64,
        previous: Option<u32>,
        base_file: Option<BaseFile>,
        header: Header,
    ) -> Self {
        Self { format: FORMAT, follower, previous, records_bytes: 0, base_file, header }
    }

    /// Returns the bytes of a file, and the checksum of its header.
    pub(super) fn encode(&self, records: &[u8]) -> io::Result<(Vec<u8>, u32)> {
        let records = compressed(records)?;
        let mut line =
            serde_json::to_vec(&Self { records_bytes: records.len() as u64, ..self.clone() })?;
        line.push(b'\n');
        Ok(([compressed(&line)?, records].concat(), checksum(&line)))
    }

    /// Reads a header, and checks the size of the file. Returns the header, its checksum, and a reader at the records.
    pub(super) fn read(path: &Path) -> io::Result<(Self, u32, BufReader<File>)> {
        #[derive(Deserialize)]
        struct Format {
            quorate_archive: u32,
        }
        let (mut decoder, mut line) =
            (GzDecoder::new(BufReader::new(File::open(path)?)), Vec::new());
        decoder.by_ref().take(MAX_HEADER_BYTES).read_to_end(&mut line)?;
        if serde_json::from_slice::<Format>(&line)?.quorate_archive != FORMAT {
            return Err(io::Error::new(ErrorKind::Unsupported, "a later release has written it"));
        }
        let (header, mut rest) = (serde_json::from_slice::<Self>(&line)?, decoder.into_inner());
        let expected = rest.stream_position()?.saturating_add(header.records_bytes);
        check_size(rest.get_ref().metadata()?.len(), expected)?;
        Ok((header, checksum(&line), rest))
    }
}

pub(super) fn read_records(path: &Path) -> io::Result<Bytes> {
    let (.., rest) = FileHeader::read(path)?;
    let mut records = Vec::new();
    GzDecoder::new(rest).read_to_end(&mut records)?;
    Ok(records.into())
}

/// Reads the lines with the values of a base, and verifies its checksum at the end. It skips the header and the trailer.
pub(super) struct BaseLines {
    lines: BufReader<GzDecoder<BufReader<File>>>,
    line: Vec<u8>,
    checksum: Crc,
    expected: BaseFile,
}

impl BaseLines {
    pub(super) fn open(path: &Path, expected: BaseFile) -> io::Result<Self> {
        let lines = BufReader::new(GzDecoder::new(BufReader::new(File::open(path)?)));
        Ok(Self { lines, line: Vec::new(), checksum: Crc::new(), expected })
    }

    pub(super) fn next(&mut self) -> io::Result<Option<&[u8]>> {
        loop {
            self.line.clear();
            if self.lines.read_until(b'\n', &mut self.line)? == 0 {
                let is_expected = self.checksum.sum() == self.expected.checksum;
                return if is_expected { Ok(None) } else { Err(invalid("it is another base")) };
            }
            self.checksum.update(&self.line);
            if BackupLine::from_line(&self.line).is_none() {
                return Ok(Some(&self.line));
            }
        }
    }

    /// How much of the file has been read.
    pub(super) fn read_bytes(&mut self) -> u64 {
        self.lines.get_mut().get_mut().stream_position().unwrap_or(0)
    }
}

/// A base that is being written. It has the format of `backup --all`, so `import` can read it alone.
pub(super) struct NewBase(CrcWriter<GzEncoder<BufWriter<NamedTempFile>>>);

impl NewBase {
    pub(super) fn create(directory: &Path) -> io::Result<Self> {
        let file = BufWriter::new(unfinished_file(directory)?);
        let mut output = CrcWriter::new(GzEncoder::new(file, Compression::fast()));
        output.write_all(&BackupLine::BackupBeganMs(now_ms()).to_line())?;
        Ok(Self(output))
    }
}

impl BaseWriter for NewBase {
    /// The durable file, under its temporary name.
    type Finished = (NamedTempFile, BaseFile);

    fn write_lines(&mut self, lines: &[u8], _: Exported) -> io::Result<()> {
        self.0.write_all(lines)
    }

    fn finish(mut self, done: Exported) -> io::Result<Self::Finished> {
        self.0.write_all(&BackupLine::BackupValues(done.values).to_line())?;
        let checksum = self.0.crc().sum();
        let file = self.0.into_inner().finish()?.into_inner().map_err(|it| it.into_error())?;
        file.as_file().sync_all()?;
        let bytes = file.as_file().metadata()?.len();
        Ok((file, BaseFile { bytes, checksum }))
    }
}

/// Creates a temporary file that only its owner can read. It is removed on drop, unless it has been persisted.
pub(super) fn unfinished_file(directory: &Path) -> io::Result<NamedTempFile> {
    tempfile::Builder::new().prefix(UNFINISHED_PREFIX).suffix(".unfinished").tempfile_in(directory)
}

pub(super) fn check_size(bytes: u64, expected: u64) -> io::Result<()> {
    match bytes == expected {
        true => Ok(()),
        false => Err(invalid(format!("it has {bytes} bytes instead of {expected}"))),
    }
}

pub(super) fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason.into())
}

fn compressed(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(bytes)?;
    encoder.finish()
}

fn checksum(bytes: &[u8]) -> u32 {
    let mut crc = Crc::new();
    crc.update(bytes);
    crc.sum()
}
