//! The lines of large collections; see `docs/format.md`. Each has a field that makes earlier releases reject it.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_record::{Key, Sibling, Version};
use quorate_tree::{PageAddress, Part};
use serde::{Deserialize, Serialize};

use crate::{EntryError, entry};

/// A line that is not a whole entry.
#[derive(Debug)]
pub(crate) enum TreeLine {
    /// The part with this number, from 0.
    Part(Key, u64, Part),
    /// The end of the collection with this many parts. `value` has its attributes, and no bytes.
    End { key: Key, parts: u64, lost_elements: usize, value: Sibling },
    /// The parts so far do not count, because the collection has changed under the export.
    Discard(Key),
    /// A page in a base.
    Page(PageAddress, Bytes),
    /// A root in a base. The pages that it needs come directly before it.
    Root(Key, Sibling),
}

#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Form {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    part: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    parts: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lost_elements: Option<usize>,
    #[serde(skip_serializing_if = "Option::is_none")]
    discard: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    page: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    root_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    data_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
}

impl TreeLine {
    /// Formats the line, including the trailing newline.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let data = |bytes: &[u8]| Some(STANDARD.encode(bytes));
        let form = match self {
            Self::Part(key, number, part) => {
                Form { part: Some(*number), data_base64: data(&part.encode()), ..Form::of_key(key) }
            }
            Self::End { key, parts, lost_elements, value } => {
                let lost_elements = Some(*lost_elements).filter(|it| *it > 0);
                Form { parts: Some(*parts), lost_elements, ..Form::of_value(key, value) }
            }
            Self::Discard(key) => Form { discard: Some(true), ..Form::of_key(key) },
            Self::Page(address, page) => {
                Form { page: Some(address.to_string()), data_base64: data(page), ..Form::default() }
            }
            Self::Root(key, root) => {
                Form { root_base64: data(&root.value), ..Form::of_value(key, root) }
            }
        };
        let mut line = serde_json::to_vec(&form).expect("texts can be written as JSON");
        line.push(b'\n');
        line
    }

    /// Parses a line that the parser of entries has rejected with `error`. That is also the result if it is no such line either.
    pub(crate) fn parse(line: &[u8], error: EntryError) -> Result<Self, EntryError> {
        let Ok(mut form) = serde_json::from_slice::<Form>(line) else { return Err(error) };
        let damaged =
            |reason| EntryError::Collection(format!("the collection is damaged: {reason}"));
        Ok(match (form.part, form.parts, form.discard, form.page.take(), form.root_base64.take()) {
            (Some(number), None, None, None, None) => {
                Self::Part(form.key()?, number, Part::decode(form.data()?).map_err(damaged)?)
            }
            (None, Some(parts), None, None, None) => {
                let key = form.key()?;
                let lost_elements = form.lost_elements.unwrap_or(0);
                Self::End { key, parts, lost_elements, value: form.into_value(Bytes::new())? }
            }
            (None, None, Some(true), None, None) => Self::Discard(form.key()?),
            (None, None, None, Some(address), None) => {
                Self::Page(address.parse().map_err(damaged)?, form.data()?)
            }
            (None, None, None, None, root @ Some(_)) => {
                Self::Root(form.key()?, form.into_value(entry::bytes("root", None, root)?.into())?)
            }
            _ => return Err(error),
        })
    }
}

impl Form {
    fn of_key(key: &Key) -> Self {
        let (key, key_base64) = entry::text(key.as_bytes());
        Self { key, key_base64, ..Self::default() }
    }

    fn of_value(key: &Key, Sibling { version, expires_ms, media_type, .. }: &Sibling) -> Self {
        let content_type = media_type.as_ref().map(|it| it.as_str().to_owned());
        let version = Some(version.to_string());
        let expires_ms = *expires_ms;
        Self { version, expires_ms, content_type, ..Self::of_key(key) }
    }

    fn key(&mut self) -> Result<Key, EntryError> {
        Ok(Key::new(entry::bytes("key", self.key.take(), self.key_base64.take())?)?)
    }

    fn data(&mut self) -> Result<Bytes, EntryError> {
        Ok(entry::bytes("data", None, self.data_base64.take())?.into())
    }

    /// Without a version, the value is older than any other write.
    fn into_value(self, bytes: Bytes) -> Result<Sibling, EntryError> {
        let version = self.version.map(|it| it.parse()).transpose()?;
        let oldest = Version::buried(quorate_record::Timestamp::ZERO);
        let mut value = Sibling::new(version.unwrap_or(oldest), bytes);
        value.expires_ms = self.expires_ms;
        value.media_type = entry::media_type(self.content_type)?;
        Ok(value)
    }
}

/// The lines of one collection in an export.
pub(crate) struct PartLines {
    key: Key,
    parts: u64,
}

impl PartLines {
    pub(crate) const fn new(key: Key) -> Self {
        Self { key, parts: 0 }
    }

    pub(crate) fn part(&mut self, part: Part) -> Vec<u8> {
        self.parts += 1;
        TreeLine::Part(self.key.clone(), self.parts - 1, part).encode()
    }

    /// Begins again. The result is empty if there was no part.
    pub(crate) fn discard(&mut self) -> Vec<u8> {
        match std::mem::take(&mut self.parts) {
            0 => Vec::new(),
            _ => TreeLine::Discard(self.key.clone()).encode(),
        }
    }

    /// `value` is the root.
    pub(crate) fn end(self, value: Sibling, lost_elements: usize) -> Vec<u8> {
        TreeLine::End { key: self.key, parts: self.parts, lost_elements, value }.encode()
    }
}
