//! Checks the parts of one collection after the other, and stores them in a temporary file.

use std::io;

use bytes::Bytes;
use quorate_tree::{Checker, DecodeError, Item, Kind, Part};

use super::{Collection, flattened, may_be_flat, read_parts, sorter::ItemSorter, summary};
use crate::tape::Tape;

/// Collections share a file until it has this size, so that an input with many needs few file descriptors.
const SHARED_FILE_BYTES: u64 = 1 << 30;

pub(crate) struct Assembler {
    tape: Tape,
    /// The type, the position in `tape` and the checker of the collection that has begun.
    open: Option<(Kind, u64, Checker)>,
}

/// A collection as the value of an entry.
#[derive(Clone, Debug)]
pub(crate) struct Assembled {
    /// The flat form, or else the summary of `large`.
    pub(crate) value: Bytes,
    pub(crate) large: Option<Collection>,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum AssemblyError {
    #[error(transparent)]
    Scratch(#[from] io::Error),
    #[error("the collection is damaged: {0}")]
    Invalid(#[from] DecodeError),
}

impl Default for Assembler {
    fn default() -> Self {
        Self { tape: Tape::new(&std::env::temp_dir()), open: None }
    }
}

impl Assembler {
    /// Adds the next part, which begins a collection if none is open.
    pub(crate) fn push(&mut self, part: &Part) -> Result<(), AssemblyError> {
        if self.open.is_none()
            && (!self.tape.is_shared() || self.tape.len_bytes() > SHARED_FILE_BYTES)
        {
            *self = Self::default();
        }
        let begin = || (part.kind(), self.tape.len_bytes(), Checker::new(part.kind()));
        self.open.get_or_insert_with(begin).2.add(part)?;
        Ok(self.tape.push(&part.encode())?)
    }

    /// Drops the open collection.
    pub(crate) fn discard(&mut self) {
        self.open = None;
    }

    /// Ends the collection; `None` if it has no parts. With `lacks_elements`, the result is a valid collection of the others.
    pub(crate) fn finish(
        &mut self,
        lacks_elements: bool,
    ) -> Result<Option<Assembled>, AssemblyError> {
        let Some((kind, start, checker)) = self.open.take() else { return Ok(None) };
        if lacks_elements && kind.has_index() {
            let mut items = ItemSorter::new(kind);
            for part in read_parts(&self.tape.recording()?.starting_at(start)) {
                let (_, part) = part?;
                items.set_header(part.header());
                let mut parsed = part.elements().filter_map(|it| Item::parse(kind, it));
                parsed.try_for_each(|(item, _)| items.push(item, self))?;
            }
            return items.finish(self);
        }

        let fingerprint = checker.finish()?;
        let items = fingerprint.items;
        let data_bytes = fingerprint.data_bytes;
        if may_be_flat(items, data_bytes) {
            let parts = read_parts(&self.tape.recording()?.starting_at(start));
            let parts = parts.map(|it| Ok(it?.1)).collect::<io::Result<Vec<_>>>()?;
            if let Some(value) = flattened(parts) {
                return Ok(Some(Assembled { value, large: None }));
            }
        }
        // An import may keep any number of collections.
        self.tape.spill()?;
        let parts = self.tape.recording()?.starting_at(start);
        let large = Some(Collection { kind, items, data_bytes, parts });
        Ok(Some(Assembled { value: summary(fingerprint), large }))
    }
}
