//! A pack: change files, concatenated unchanged, and then an index from which an archive is opened without their headers.
//!
//! Files are concatenated byte for byte, so the follower needs no private key for that.

use std::io::{self, ErrorKind, Write};

use bytes::{Buf, Bytes};
use quorate_history::FileSummary;
use serde::{Deserialize, Serialize};

use super::files::{
    ChangeFile, FileHeader, MAX_HEADER_BYTES, Name, check_size, compressed, decompressed,
    later_release,
};
use crate::store::{Draft, Store, invalid};

const FORMAT: u32 = 1;
/// Almost every header, and every index, is smaller, and so takes one read.
const USUAL_HEADER_BYTES: u64 = 4 << 10;
const USUAL_INDEX_BYTES: u64 = 24 << 10;
const MAX_INDEX_BYTES: u64 = 64 << 20;

/// What opening an archive needs to know of a change file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Row", into = "Row")]
pub(super) struct Entry {
    pub(super) summary: FileSummary,
    pub(super) bytes: u64,
    /// The checksum of its header.
    pub(super) checksum: u32,
    /// See [`FileHeader::previous`].
    pub(super) previous: Option<u32>,
    /// `None` if it adds nothing to the previous entry's header and to the summary.
    pub(super) header: Option<Box<FileHeader>>,
}

type Row = (FileSummary, u64, u32, Option<u32>, Option<Box<FileHeader>>);

#[derive(Serialize, Deserialize)]
struct Index {
    quorate_pack: u32,
    files: Vec<Entry>,
}

/// A pack that is being written.
pub(super) struct NewPack {
    draft: Box<dyn Draft>,
    entries: Vec<Entry>,
}

impl Entry {
    pub(super) fn new(file: FileHeader, checksum: u32, bytes: u64) -> Self {
        let summary = FileSummary::from(&file.header);
        let previous = file.previous;
        Self { summary, bytes, checksum, previous, header: Some(Box::new(file)) }
    }

    /// Reads the header of a change file that is not in a pack.
    pub(super) fn read(store: &dyn Store, number: u64, bytes: u64) -> io::Result<Self> {
        let name = Name::Changes(number).to_string();
        let read = |limit: u64| FileHeader::read(&store.read(&name, 0..bytes.min(limit))?, bytes);
        let (file, checksum) = match read(USUAL_HEADER_BYTES) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => read(MAX_HEADER_BYTES)?,
            header => header?,
        };
        match file.header.number {
            actual if actual == number => Ok(Self::new(file, checksum, bytes)),
            actual => Err(invalid(format!("it has the contents of {}", Name::Changes(actual)))),
        }
    }
}

impl From<Row> for Entry {
    fn from((summary, bytes, checksum, previous, header): Row) -> Self {
        Self { summary, bytes, checksum, previous, header }
    }
}

impl From<Entry> for Row {
    fn from(it: Entry) -> Self {
        (it.summary, it.bytes, it.checksum, it.previous, it.header)
    }
}

/// Drops the headers that add nothing, except for the last one, from which a follower resumes.
pub(super) fn drop_repeated_headers(entries: &mut [Entry]) {
    let lasting = |it: &FileHeader| {
        let header = &it.header;
        let recipients = it.recipients().to_vec();
        (it.follower, header.chain.cluster, header.jump, header.base, header.first_base, recipients)
    };
    let Some((_, others)) = entries.split_last_mut() else { return };
    let mut previous = None;
    for entry in others {
        let own = entry.header.as_deref().map(lasting);
        entry.header.take_if(|_| own == previous);
        previous = own;
    }
}

impl NewPack {
    pub(super) fn create(store: &dyn Store, name: Name) -> io::Result<Self> {
        Ok(Self { draft: store.create(&name.to_string())?, entries: Vec::new() })
    }

    /// Appends `file`, which was parsed from `bytes`.
    pub(super) fn add(&mut self, file: ChangeFile, bytes: &[u8]) -> io::Result<()> {
        self.entries.push(Entry::new(file.header, file.checksum, bytes.len() as u64));
        self.draft.write_all(bytes)
    }

    /// Returns the size of the pack, and its index.
    pub(super) fn commit(mut self) -> io::Result<(u64, Vec<Entry>)> {
        drop_repeated_headers(&mut self.entries);
        let index = Index { quorate_pack: FORMAT, files: self.entries };
        let mut end = compressed(&serde_json::to_vec(&index)?)?;
        end.extend((end.len() as u64).to_le_bytes());
        self.draft.write_all(&end)?;
        self.draft.finish()?;
        self.draft.commit()?;
        Ok((index.files.iter().map(|it| it.bytes).sum::<u64>() + end.len() as u64, index.files))
    }
}

/// Reads the index of a pack, and checks the pack's size.
pub(super) fn read_index(store: &dyn Store, name: Name, bytes: u64) -> io::Result<Vec<Entry>> {
    let read_end = |length: u64| store.read(&name.to_string(), bytes.saturating_sub(length)..bytes);
    let mut end: Bytes = read_end(USUAL_INDEX_BYTES)?;
    let length = end.last_chunk::<8>().map(|it| u64::from_le_bytes(*it));
    let length = length.filter(|it| *it <= MAX_INDEX_BYTES.min(bytes - 8));
    let length = length.ok_or_else(|| invalid("it does not end with an index"))? + 8;
    if length > end.len() as u64 {
        end = read_end(length)?;
    }
    end.advance(end.len() - usize::try_from(length).map_err(io::Error::other)?);
    let text = decompressed(&end)?;
    if !text.starts_with(format!("{{\"quorate_pack\":{FORMAT},").as_bytes()) {
        return Err(later_release());
    }
    let Index { files, .. } = serde_json::from_slice(&text)?;
    check_size(bytes, files.iter().fold(length, |sum, it| sum.saturating_add(it.bytes)))?;
    match files.first().zip(files.last()) {
        Some((first, last)) if name == Name::Pack(first.summary.number, last.summary.number) => {
            Ok(files)
        }
        _ => Err(invalid("it has the contents of another pack")),
    }
}
