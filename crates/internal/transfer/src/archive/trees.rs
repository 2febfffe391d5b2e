//! The large collections of a [`Replay`](super::replay::Replay). Its states have their roots, and a second pass over the archive finds
//! the pages of those.

use std::{cmp::Reverse, collections::BTreeSet, io, path::Path};

use bytes::Bytes;
use quorate_history::{FilePages, PageSearch, Plan};
use quorate_protocol::{TreeKey, is_part_of_tree, root_of};
use quorate_record::{Key, Record, Sibling};
use quorate_redis::Value;
use quorate_tree::{Checker, Cursor, PageAddress, Root};

use super::{Archive, ArchiveError, ReadProgress, files::Name, inventory::Reader, replay::scratch};
use crate::{
    collection::{Assembler, AssemblyError, Collection, flattened, pages::PageFile},
    entry::BaseLine,
};

pub(super) struct Trees {
    pub(super) pages: PageFile,
    assembler: Assembler,
    /// Whether any selected key may have a root.
    pub(super) has_roots: bool,
    /// The files of changes that have pages.
    files: BTreeSet<u64>,
}

/// The elements of a root.
#[derive(Default)]
pub(super) struct Resolved {
    /// Set unless they fit in one value.
    pub(super) large: Option<Collection>,
    /// Whether some are lost.
    pub(super) is_partial: bool,
}

impl Trees {
    pub(super) fn new(directory: &Path) -> Self {
        let (assembler, files) = Default::default();
        Self { pages: PageFile::new(directory), assembler, has_roots: false, files }
    }

    pub(super) fn note_values(&mut self, values: &[Sibling]) {
        self.has_roots = self.has_roots || values.iter().any(|it| root_of(it).is_some());
    }

    pub(super) fn note_change(&mut self, key: &Key, record: &Record) {
        self.has_roots = self.has_roots || is_part_of_tree(key, record);
    }

    /// Notes any record of the file of changes with this number.
    pub(super) fn note_in_file(&mut self, number: u64, key: &Key) {
        if matches!(TreeKey::parse(key), Some(TreeKey::Page(_))) {
            self.files.insert(number);
        }
    }

    /// Copies the pages that `search` wants from the archive, as far as that has them.
    pub(super) fn find_pages(
        &mut self,
        mut search: PageSearch,
        archive: &mut Archive,
        plan: &Plan,
        progress: &mut dyn FnMut(ReadProgress),
    ) -> Result<(), ArchiveError> {
        let changes = self.files.iter().rev().map(|it| Name::Changes(*it));
        let planned = Vec::from_iter(changes.chain([Name::Base(plan.base.number)]));
        // A page that is found names further pages, which may be in a file that this pass has already read.
        while !search.is_complete() {
            let found_before = search.found();
            let mut reader = Reader::new(archive, planned.iter().copied(), progress);
            planned.iter().try_for_each(|it| self.search_file(&mut search, &mut reader, *it))?;
            if search.found() == found_before {
                self.search_earlier_files(&mut search, archive, plan, progress)?;
            }
            if search.found() == found_before {
                break;
            }
        }
        Ok(())
    }

    /// Looks for the pages that the cluster had lost before the base of `plan`. Files that cannot be read are skipped.
    fn search_earlier_files(
        &mut self,
        search: &mut PageSearch,
        archive: &mut Archive,
        plan: &Plan,
        progress: &mut dyn FnMut(ReadProgress),
    ) -> Result<(), ArchiveError> {
        let bases = archive.catalog.intact_bases().filter(|it| it.number < plan.base.number);
        let files = archive.catalog.files().filter(|it| *it < plan.base.first_file);
        let mut names = Vec::from_iter(files.map(Name::Changes));
        names.extend(bases.map(|it| Name::Base(it.number)));
        names.sort_by_key(|it| Reverse(it.last_file().or(it.base_number())));
        let mut reader = Reader::new(archive, names.iter().copied(), progress);
        for name in names {
            // The checksum of a base is known only after its pages.
            if !search.is_complete()
                && name.base_number().is_none_or(|it| reader.read_base(it, |_| Ok(())).is_ok())
                && let Err(error @ ArchiveError::Scratch { .. }) =
                    self.search_file(search, &mut reader, name)
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Copies the wanted pages from a base or a file of changes.
    fn search_file(
        &mut self,
        search: &mut PageSearch,
        reader: &mut Reader<'_>,
        name: Name,
    ) -> Result<(), ArchiveError> {
        if search.is_complete() {
            return Ok(());
        }
        let directory = std::env::temp_dir();
        let mut keep = |address: PageAddress, page: &Bytes| {
            self.pages.insert(address, page).map_err(scratch(&directory))
        };
        if let Some(number) = name.base_number() {
            return reader.read_base(number, |line| match line {
                BaseLine::Page(at, page) if search.offer(at, &page) => keep(at, &page),
                _ => Ok(()),
            });
        }
        let mut file = FilePages::default();
        reader.read_changes(name.last_file().expect("it is not a base"), |key, record, _| {
            file.add(&key, &record);
            Ok(())
        })?;
        search.offer_file(file).iter().try_for_each(|(address, page)| keep(*address, page))
    }

    /// Replaces a root in `values` with its flat form or its summary. If nothing is left of its collection, `values` become empty.
    pub(super) fn resolve(&mut self, values: &mut Vec<Sibling>) -> Result<Resolved, ArchiveError> {
        let Some(root) = values.first().and_then(root_of) else { return Ok(Resolved::default()) };
        let (elements, is_partial) = match self.pages.assemble(root, &mut self.assembler) {
            Ok(assembled) => assembled,
            Err(AssemblyError::Invalid(_)) => (None, true),
            Err(AssemblyError::Scratch(error)) => {
                return Err(scratch(&std::env::temp_dir())(error));
            }
        };
        // Only a flat form can have siblings.
        values.truncate(
            elements.as_ref().map_or(0, |it| if it.large.is_some() { 1 } else { usize::MAX }),
        );
        let large = elements.and_then(|it| {
            values[0].value = it.value;
            it.large
        });
        Ok(Resolved { large, is_partial })
    }

    /// The flat form of a root, if it has one and lacks no page.
    pub(super) fn flat_form(&mut self, root: &Root) -> io::Result<Option<Bytes>> {
        if !Value::of_root(root, None).collection_size().is_some_and(|it| it.has_flat_form()) {
            return Ok(None);
        }
        let mut cursor = Cursor::new(root.clone());
        let mut parts = Vec::new();
        while let Some(part) = self.pages.next_part(&mut cursor)? {
            parts.push(part);
        }
        Ok(flattened(parts).filter(|_| cursor.lost_elements() == 0))
    }

    /// Whether an import could restore all elements of a root.
    pub(super) fn is_whole(&mut self, root: Root) -> io::Result<bool> {
        let mut checker = Checker::new(root.kind());
        let mut cursor = Cursor::new(root);
        while let Some(part) = self.pages.next_part(&mut cursor)? {
            if checker.add(&part).is_err() {
                return Ok(false);
            }
        }
        Ok(cursor.lost_elements() == 0 && checker.finish().is_ok())
    }
}
