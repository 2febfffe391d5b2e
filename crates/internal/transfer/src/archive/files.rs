//! The names of an archive's files, and the format of a change file; see `docs/reference/archive.md`.
//!
//! A change file begins with a gzip member that has its header. The header thus has a checksum of its own, and can be
//! read without the records, and without a key.
//!
//! A directory can be rolled back with its disk, without the follower noticing. In a directory, file numbers therefore skip
//! to the current Unix time at each start, and each header names the previous file. An off-site copy that has files from
//! before and after a rollback then has two branches, and a restore never mixes them.
//!
//! An archive has no manifest that names its newest file. That would be the only object that changes, and an interrupted
//! copy could lack it too.

use std::io::{self, ErrorKind, Read, Write};

use bytes::Bytes;
use flate2::{Compression, Crc, bufread::GzDecoder, write::GzEncoder};
use quorate_client::internal::{ARCHIVE_FORMAT, LARGE_RECORDS_FORMAT};
use quorate_history::{Header, HistoryRecords};
use serde::{Deserialize, Serialize};

use super::base::BaseFile;
use crate::store::{Identities, Recipients, invalid};

const PLAIN_FORMAT: u32 = 1;
const ENCRYPTED_FORMAT: u32 = 2;
/// The format of a file with roots or pages, which earlier releases would restore like values. It may be encrypted.
const TREES_FORMAT: u32 = 3;
/// No cluster has enough nodes for a longer header.
pub(super) const MAX_HEADER_BYTES: u64 = 1 << 20;

/// The name of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Name {
    Changes(u64),
    /// The numbers of its first and last change file.
    Pack(u64, u64),
    Base(u64),
    EncryptedBase(u64),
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
    /// The size of the rest of the file.
    records_bytes: u64,
    /// Identifies the file of [`Header::base`].
    pub(super) base_file: Option<BaseFile>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) encryption: Option<Encryption>,
    #[serde(flatten)]
    pub(super) header: Header,
}

/// How the rest of a change file is encrypted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Encryption {
    /// The ends of the public keys.
    pub(super) recipients: Vec<String>,
    /// The number of the first file with these recipients.
    pub(super) since: u64,
    /// The checksum of the encrypted bytes, which shows damage without a key.
    checksum: u32,
}

/// A change file whose header has been read.
pub(super) struct ChangeFile {
    pub(super) header: FileHeader,
    /// The checksum of the header.
    pub(super) checksum: u32,
    rest: Bytes,
}

impl Name {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split(['-', '.']).skip(1).map(|it| it.parse().ok());
        let number = numbers.next()??;
        let last = numbers.next()?.unwrap_or(0);
        let names = [
            Self::Changes(number),
            Self::Pack(number, last),
            Self::Base(number),
            Self::EncryptedBase(number),
        ];
        names.into_iter().find(|it| it.to_string() == text)
    }

    /// The number of the last change file in this one; `None` for a base.
    pub(super) const fn last_file(self) -> Option<u64> {
        match self {
            Self::Changes(number) | Self::Pack(_, number) => Some(number),
            Self::Base(_) | Self::EncryptedBase(_) => None,
        }
    }

    pub(super) const fn base_number(self) -> Option<u64> {
        match self {
            Self::Base(number) | Self::EncryptedBase(number) => Some(number),
            Self::Changes(_) | Self::Pack(..) => None,
        }
    }
}

impl std::fmt::Display for Name {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Changes(number) => write!(f, "changes-{number:010}.gz"),
            Self::Pack(first, last) => write!(f, "pack-{first:010}-{last:010}.bin"),
            Self::Base(number) => write!(f, "base-{number:010}.jsonl.gz"),
            Self::EncryptedBase(number) => write!(f, "base-{number:010}.jsonl.gz.age"),
        }
    }
}

impl FileHeader {
    /// The header of a file for `recipients`. `last` is the previous file of its chain, with the checksum of its header.
    pub(super) fn new(
        follower: u64,
        header: Header,
        last: Option<&(Self, u32)>,
        new_base: Option<BaseFile>,
        recipients: &Recipients,
    ) -> Self {
        let encryption = (!recipients.is_empty()).then(|| {
            let recipients = recipients.hints();
            let earlier = last.and_then(|it| it.0.encryption.as_ref());
            let since = earlier.filter(|it| it.recipients == recipients).map(|it| it.since);
            Encryption { recipients, since: since.unwrap_or(header.number), checksum: 0 }
        });
        Self {
            format: if encryption.is_some() { ENCRYPTED_FORMAT } else { PLAIN_FORMAT },
            follower,
            previous: last.map(|(_, checksum)| *checksum),
            records_bytes: 0,
            base_file: new_base.or(last.and_then(|(file, _)| file.base_file)),
            encryption,
            header,
        }
    }

    /// Empty if the file is not encrypted.
    pub(super) fn recipients(&self) -> &[String] {
        self.encryption.as_ref().map_or(&[], |it| &it.recipients)
    }

    /// Returns the bytes of a file. `recipients` must be those of [`new`](Self::new).
    pub(super) fn encode(mut self, records: &Bytes, recipients: &Recipients) -> io::Result<Bytes> {
        let mut decoded = HistoryRecords(records.clone()).flatten();
        if decoded.any(|(key, record, _)| quorate_protocol::is_part_of_tree(&key, &record)) {
            self.format = TREES_FORMAT;
        }
        // Earlier releases would report a record above 8 MiB as damaged.
        let mut decoded = HistoryRecords(records.clone()).flatten();
        if records.len() > quorate_record::MAX_VALUE_BYTES
            && decoded.any(|(_, record, _)| !record.is_within_limit())
        {
            self.format = LARGE_RECORDS_FORMAT;
        }
        let mut output = recipients.encrypt(Vec::new())?;
        if self.encryption.is_some() {
            // This copy binds the header to the records.
            output.write_all(&self.to_member()?)?;
        }
        let mut rest = compress(records, output)?.finish()?;
        self.encryption.iter_mut().for_each(|it| it.checksum = checksum(&rest));
        self.records_bytes = rest.len() as u64;
        rest.splice(..0, self.to_member()?);
        Ok(rest.into())
    }

    fn to_member(&self) -> io::Result<Vec<u8>> {
        let mut line = serde_json::to_vec(self)?;
        line.push(b'\n');
        compressed(&line)
    }

    /// Reads the header at the `start` of a file, and checks the file's size. Also returns the header's checksum.
    pub(super) fn read(start: &[u8], file_bytes: u64) -> io::Result<(Self, u32)> {
        let (header, checksum, length) = Self::from_member(start)?;
        check_size(file_bytes, header.records_bytes.saturating_add(length as u64))?;
        Ok((header, checksum))
    }

    /// Returns the header, its checksum, and the size of its gzip member.
    fn from_member(bytes: &[u8]) -> io::Result<(Self, u32, usize)> {
        #[derive(Deserialize)]
        struct Format {
            quorate_archive: u32,
        }
        let mut decoder = GzDecoder::new(bytes);
        let mut line = Vec::new();
        decoder.by_ref().take(MAX_HEADER_BYTES).read_to_end(&mut line)?;
        if serde_json::from_slice::<Format>(&line)?.quorate_archive > ARCHIVE_FORMAT {
            return Err(later_release());
        }
        let header = serde_json::from_slice(&line)?;
        Ok((header, checksum(&line), bytes.len() - decoder.into_inner().len()))
    }
}

impl ChangeFile {
    pub(super) fn parse(bytes: &Bytes) -> io::Result<Self> {
        let (header, checksum) = FileHeader::read(bytes, bytes.len() as u64)?;
        let rest_bytes = usize::try_from(header.records_bytes).map_err(io::Error::other)?;
        Ok(Self { header, checksum, rest: bytes.slice(bytes.len() - rest_bytes..) })
    }

    /// Verifies the checksum of the contents. This needs no key.
    pub(super) fn check(&self) -> io::Result<()> {
        match &self.header.encryption {
            Some(it) if it.checksum == checksum(&self.rest) => Ok(()),
            Some(_) => Err(invalid("its checksum is wrong")),
            None => io::copy(&mut GzDecoder::new(&*self.rest), &mut io::sink()).map(drop),
        }
    }

    pub(super) fn records(&self, identities: &Identities) -> io::Result<Bytes> {
        let Some(encryption) = &self.header.encryption else { return decompressed(&self.rest) };
        self.check()?;
        let mut plain = Vec::new();
        identities.decrypt(&*self.rest, &encryption.recipients)?.read_to_end(&mut plain)?;
        let (copy, _, length) = FileHeader::from_member(&plain)?;
        let encryption = Some(Encryption { checksum: 0, ..encryption.clone() });
        if copy == (FileHeader { records_bytes: 0, encryption, ..self.header.clone() }) {
            decompressed(&plain[length..])
        } else {
            Err(invalid("its header is not the one that was encrypted with its records"))
        }
    }
}

pub(super) fn check_size(bytes: u64, expected: u64) -> io::Result<()> {
    if bytes == expected {
        Ok(())
    } else {
        Err(invalid(format!("it has {bytes} bytes instead of {expected}")))
    }
}

pub(super) fn later_release() -> io::Error {
    io::Error::new(ErrorKind::Unsupported, "a later release has written it")
}

pub(super) fn compressed(bytes: &[u8]) -> io::Result<Vec<u8>> {
    compress(bytes, Vec::new())
}

fn compress<W: Write>(bytes: &[u8], output: W) -> io::Result<W> {
    let mut encoder = GzEncoder::new(output, Compression::fast());
    encoder.write_all(bytes)?;
    encoder.finish()
}

pub(super) fn decompressed(member: &[u8]) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    GzDecoder::new(member).read_to_end(&mut bytes)?;
    Ok(bytes.into())
}

fn checksum(bytes: &[u8]) -> u32 {
    let mut crc = Crc::new();
    crc.update(bytes);
    crc.sum()
}
