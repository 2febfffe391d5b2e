//! The pages of trees in a temporary file. Only their index is in memory.

use std::{collections::BTreeMap, io, path::Path};

use quorate_tree::{Cursor, CursorAction, PageAddress, Part, Root};

use super::{Assembled, Assembler, AssemblyError};
use crate::tape::{Recording, Tape};

pub(crate) struct PageFile {
    tape: Tape,
    /// The position of each page.
    index: BTreeMap<PageAddress, u64>,
    /// `None` after a change.
    recording: Option<Recording>,
}

impl PageFile {
    pub(crate) fn new(directory: &Path) -> Self {
        Self { tape: Tape::new(directory), index: BTreeMap::new(), recording: None }
    }

    /// Adds a page unless the file has it. A page never changes.
    pub(crate) fn insert(&mut self, address: PageAddress, page: &[u8]) -> io::Result<()> {
        if self.index.contains_key(&address) {
            return Ok(());
        }
        self.recording = None;
        self.index.insert(address, self.tape.len_bytes());
        self.tape.push(page)
    }

    /// The next part of a tree. The cursor omits the elements of the pages that this file lacks.
    pub(crate) fn next_part(&mut self, cursor: &mut Cursor) -> io::Result<Option<Part>> {
        let recording = match &mut self.recording {
            Some(recording) => recording,
            none => none.insert(self.tape.recording()?),
        };
        loop {
            let pages = match cursor.poll() {
                None => return Ok(None),
                Some(CursorAction::Part(part)) => return Ok(Some(part)),
                Some(CursorAction::Fetch(pages)) => pages,
            };
            for address in pages.iter().map(|it| it.address) {
                let page = self.index.get(&address).map(|start| recording.item_at(*start));
                cursor.provide(address, page.transpose()?);
            }
        }
    }

    /// The collection of a root, unless all of it is lost, and whether it lacks elements.
    pub(crate) fn assemble(
        &mut self,
        root: Root,
        assembler: &mut Assembler,
    ) -> Result<(Option<Assembled>, bool), AssemblyError> {
        let mut cursor = Cursor::new(root);
        assembler.discard();
        while let Some(part) = self.next_part(&mut cursor)? {
            assembler.push(&part)?;
        }
        let is_partial = cursor.lost_elements() > 0;
        Ok((assembler.finish(is_partial)?, is_partial))
    }
}
