//! Reads the contents of bases and change files, wherever a follower has moved them since the archive was opened.

use std::io::{self, ErrorKind, Read};

use bytes::Bytes;
use quorate_history::HistoryRecords;
use quorate_record::{Key, Record};

use super::{Archive, ArchiveError, Place, ReadProgress};
use crate::{
    archive::{
        base::BaseLines,
        files::{ChangeFile, Name},
        pack::read_index,
    },
    entry::BaseLine,
    store::{ObjectReader, invalid},
};

/// The number of lines of a base between two reports of progress.
const LINES_PER_REPORT: u64 = 4_096;

/// Reads the contents of some files, and reports its progress.
pub(in crate::archive) struct Reader<'a> {
    pub(in crate::archive) archive: &'a mut Archive,
    done: ReadProgress,
    progress: &'a mut dyn FnMut(ReadProgress),
    /// The latest read: the file, the offset, and the bytes. In a pack, it includes the next change files, in the direction of reading.
    window: Option<(Name, u64, Bytes)>,
    has_listed: bool,
}

impl<'a> Reader<'a> {
    /// `names` are [`Name::Base`] and [`Name::Changes`] with the numbers of the catalog.
    pub(in crate::archive) fn new(
        archive: &'a mut Archive,
        names: impl Iterator<Item = Name>,
        progress: &'a mut dyn FnMut(ReadProgress),
    ) -> Self {
        let bytes = |name| match name {
            Name::Changes(number) => Some(archive.places.get(&number)?.bytes),
            _ => Some(archive.base_files.get(&name.base_number()?)?.0.bytes),
        };
        let done = ReadProgress { read_bytes: 0, total_bytes: names.filter_map(bytes).sum() };
        Self { archive, done, progress, window: None, has_listed: false }
    }

    /// Calls `each` with every key and every page of a base. The checksum is verified only at the end, so the values may
    /// be corrupt if this fails.
    pub(in crate::archive) fn read_base(
        &mut self,
        number: u64,
        mut each: impl FnMut(BaseLine) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let name = Name::Base(number);
        let before = self.done.read_bytes;
        let (file, recipients) = &self.archive.base_files[&number];
        let lines =
            BaseLines::open(self.open_base(number), *file, &self.archive.identities, recipients);
        let mut lines = self.checked(name, lines)?;
        for count in 1_u64.. {
            let parse = |line| BaseLine::parse(line).map_err(|error| invalid(error.to_string()));
            let line = lines.next().and_then(|line| line.map(parse).transpose());
            let Some(line) = self.checked(name, line)? else { break };
            each(line)?;
            if count.is_multiple_of(LINES_PER_REPORT) {
                self.report(before + lines.read_bytes());
            }
        }
        self.report(before + lines.read_bytes());
        Ok(())
    }

    /// Verifies the checksum of a change file, and then calls `each` with every record, both decoded and encoded.
    pub(in crate::archive) fn read_changes(
        &mut self,
        number: u64,
        each: impl FnMut(Key, Record, &[u8]) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let file = self.fetch(number)?;
        self.each_record(&file, each)
    }

    /// Reads all of a file. If it is encrypted and there are no keys, only its checksum is verified.
    pub(super) fn verify(&mut self, name: Name) -> Result<(), ArchiveError> {
        let has_keys = !self.archive.identities.is_empty();
        let Some(number) = name.base_number() else {
            let file = self.fetch(name.last_file().unwrap_or_default())?;
            return if has_keys || file.header.encryption.is_none() {
                self.each_record(&file, |_, _, _| Ok(()))
            } else {
                self.checked(name, file.check())
            };
        };
        let (file, _) = self.archive.base_files[&number];
        if has_keys || !file.encrypted {
            return self.read_base(number, |_| Ok(()));
        }
        let checked = file.check(self.open_base(number));
        self.report(self.done.read_bytes + file.bytes);
        self.checked(name, checked)
    }

    fn open_base(&self, number: u64) -> ObjectReader {
        let (file, _) = self.archive.base_files[&number];
        ObjectReader::new(&self.archive.store, &file.name(number).to_string(), file.bytes)
    }

    fn each_record(
        &mut self,
        file: &ChangeFile,
        mut each: impl FnMut(Key, Record, &[u8]) -> Result<(), ArchiveError>,
    ) -> Result<(), ArchiveError> {
        let name = Name::Changes(file.header.header.number);
        let records = file.records(&self.archive.identities);
        for decoded in HistoryRecords(self.checked(name, records)?) {
            let decoded = decoded.ok_or_else(|| invalid("a record is malformed"));
            let (key, record, encoded) = self.checked(name, decoded)?;
            each(key, record, &encoded)?;
        }
        Ok(())
    }

    fn fetch(&mut self, number: u64) -> Result<ChangeFile, ArchiveError> {
        let place = self.archive.places[&number];
        let mut bytes = self.read(place);
        if bytes.as_ref().is_err_and(|it| it.kind() == ErrorKind::NotFound)
            && (!self.has_listed || self.archive.sizes.contains_key(&place.file))
        {
            self.find_new_packs().map_err(ArchiveError::at(self.archive.store.location()))?;
            bytes = self.read(self.archive.places[&number]);
        }
        self.report(self.done.read_bytes + place.bytes);
        let file = bytes.and_then(|bytes| ChangeFile::parse(&bytes)).and_then(|file| {
            if file.checksum == place.checksum && self.archive.agrees_with(number, &file.header) {
                Ok(file)
            } else {
                Err(invalid("its header differs from the one that the archive lists"))
            }
        });
        self.checked(Name::Changes(number), file)
    }

    fn read(&mut self, Place { file, offset, bytes, .. }: Place) -> io::Result<Bytes> {
        let part = |(name, start, window): &(Name, u64, Bytes)| {
            let start = usize::try_from(offset.checked_sub(*start)?).ok()?;
            let end = start.checked_add(usize::try_from(bytes).ok()?)?;
            (*name == file && end <= window.len()).then(|| window.slice(start..end))
        };
        if let Some(bytes) = self.window.as_ref().and_then(part) {
            return Ok(bytes);
        }
        let store = &self.archive.store;
        let size = self.archive.sizes.get(&file).copied();
        let piece = ObjectReader::piece_bytes(&**store);
        let end = offset + bytes;
        let range = match self.window {
            Some((name, start, _)) if name == file && offset < start => {
                end.saturating_sub(piece).min(offset)..end
            }
            _ => offset..size.unwrap_or(0).min(offset + piece).max(end),
        };
        let start = range.start;
        let mut window = Vec::new();
        ObjectReader::of_range(store, &file.to_string(), range).read_to_end(&mut window)?;
        part(self.window.insert((file, start, window.into())))
            .ok_or(ErrorKind::UnexpectedEof.into())
    }

    /// A pack is complete before its originals are deleted. So a file that one listing lacks has its pack in the next one.
    fn find_new_packs(&mut self) -> io::Result<()> {
        let archive = &mut *self.archive;
        let list = || -> io::Result<Vec<(Name, u64)>> {
            let objects = archive.store.list()?.into_iter();
            Ok(objects.filter_map(|it| Some((Name::parse(&it.name)?, it.bytes))).collect())
        };
        let mut first = list()?;
        let second = list()?;
        first.sort_unstable();
        archive.sizes.retain(|name, _| first.binary_search_by_key(name, |it| it.0).is_ok());
        for (name, bytes) in second {
            if matches!(name, Name::Pack(..)) && !archive.sizes.contains_key(&name) {
                match read_index(&*archive.store, name, bytes) {
                    Err(error) if error.kind() == ErrorKind::NotFound => {}
                    index => archive.add_pack(name, bytes, &index?),
                }
            }
        }
        self.has_listed = true;
        Ok(())
    }

    fn checked<T>(&mut self, name: Name, result: io::Result<T>) -> Result<T, ArchiveError> {
        result.or_else(|error| Err(ArchiveError::Damaged(self.archive.note_failure(name, error)?)))
    }

    fn report(&mut self, read_bytes: u64) {
        self.done.read_bytes = read_bytes.min(self.done.total_bytes);
        (self.progress)(self.done);
    }
}
