//! Turns the lines of an export into entries. A large collection has several lines.

use std::{env::temp_dir, io};

use quorate_protocol::root_of;
use quorate_record::{Key, Sibling};
use quorate_redis::ValueType;
use quorate_tree::Kind;

use super::{Entry, EntryError};
use crate::collection::{Assembler, AssemblyError, lines::TreeLine, pages::PageFile};

/// Parses the lines of an [`export`](crate::export), in order.
///
/// Unlike [`Entry::from_line`], this also accepts Redis collections of more than 1 MiB, which have several lines. Their elements stay in
/// a private file in the [temporary directory](std::env::temp_dir) until their entry is dropped. Such an entry can be passed to an
/// [`Import`](crate::Import), but its `value` is only a placeholder.
#[derive(Default)]
pub struct EntryReader {
    assembler: Assembler,
    /// The collection whose end has not come yet, with its type and the number of its parts.
    open: Option<(Key, Kind, u64)>,
    /// The pages since the last root.
    pages: Option<PageFile>,
}

impl EntryReader {
    /// Adds the next line, and returns the entry that it completes.
    ///
    /// # Errors
    /// [`EntryError`] if the line is invalid, a line before it is missing, or the temporary file cannot be written.
    pub fn read_line(&mut self, line: &[u8]) -> Result<Option<Entry>, EntryError> {
        let line = match Entry::from_line(line) {
            Ok(entry) => return self.finish().map(|()| Some(entry)),
            Err(error) => TreeLine::parse(line, error)?,
        };
        match line {
            TreeLine::Part(key, number, part) => {
                self.expect(&key, number)?;
                self.assembler.push(&part)?;
                self.open = Some((key, part.kind(), number + 1));
            }
            TreeLine::End { key, parts, lost_elements, value } => {
                return self.end(key, parts, lost_elements > 0, value).map(Some);
            }
            TreeLine::Discard(key) => {
                self.open.take_if(|(open, ..)| *open == key);
                self.finish()?;
                self.assembler.discard();
            }
            TreeLine::Page(address, page) => {
                let pages = self.pages.get_or_insert_with(|| PageFile::new(&temp_dir()));
                pages.insert(address, &page).map_err(scratch)?;
            }
            TreeLine::Root(key, value) => {
                self.finish()?;
                let root = root_of(&value).ok_or_else(|| invalid(&key, "has an invalid root"))?;
                let mut pages = self.pages.take().unwrap_or_else(|| PageFile::new(&temp_dir()));
                let (rest, is_partial) = pages.assemble(root, &mut self.assembler)?;
                return Ok(Some(Entry::of_collection(key, value, rest, is_partial)));
            }
        }
        Ok(None)
    }

    /// Checks that the input can end here.
    ///
    /// # Errors
    /// [`EntryError::Collection`] if the rest of a collection is missing.
    pub fn finish(&self) -> Result<(), EntryError> {
        self.open.as_ref().map_or(Ok(()), |(key, ..)| Err(invalid(key, "lacks its end")))
    }

    /// Checks that `key` has had this many parts.
    fn expect(&self, key: &Key, parts: u64) -> Result<(), EntryError> {
        let next = match &self.open {
            Some((open, _, next)) if open == key => *next,
            _ => self.finish().map(|()| 0)?,
        };
        if next == parts { Ok(()) } else { Err(invalid(key, &format!("lacks its part {next}"))) }
    }

    fn end(
        &mut self,
        key: Key,
        parts: u64,
        is_partial: bool,
        value: Sibling,
    ) -> Result<Entry, EntryError> {
        self.expect(&key, parts)?;
        let is_its_type =
            |kind| ValueType::of_kind(kind) == ValueType::of(value.media_type.as_ref());
        match self.open.take() {
            Some((_, kind, _)) if !is_its_type(kind) => {
                Err(invalid(&key, "has another content type"))
            }
            None if !is_partial => Err(invalid(&key, "has no parts")),
            _ => {
                Ok(Entry::of_collection(key, value, self.assembler.finish(is_partial)?, is_partial))
            }
        }
    }
}

fn invalid(key: &Key, problem: &str) -> EntryError {
    EntryError::Collection(format!("the collection {key} {problem}"))
}

fn scratch(error: io::Error) -> EntryError {
    EntryError::Scratch(format!("{}: {error}", temp_dir().display()))
}

impl From<AssemblyError> for EntryError {
    fn from(error: AssemblyError) -> Self {
        match error {
            AssemblyError::Scratch(error) => scratch(error),
            AssemblyError::Invalid(_) => Self::Collection(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests;
