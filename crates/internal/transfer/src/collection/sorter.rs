//! Makes a collection of any number of items, in bounded memory.

use std::{io, ops::Range};

use bytes::Bytes;
use quorate_tree::{Consumer, Element, Item, Kind, Part, Span, StreamHeader, StreamItem};

use super::{Assembled, Assembler, AssemblyError};
use crate::{runs::Runs, tape::READ_BUFFER_BYTES};

/// The memory of the elements that are sorted at a time.
const RUN_BYTES: usize = 16 << 20;

/// The elements of a list keep their order. Of other items with the same name, the first remains.
pub(crate) struct ItemSorter {
    insertions: u64,
    elements: ElementSorter,
    part: Part,
}

impl ItemSorter {
    pub(crate) fn new(kind: Kind) -> Self {
        Self { insertions: 0, elements: ElementSorter::new(), part: Part::new(kind, &[]) }
    }

    /// Sets the header of a stream. Its counters are corrected for the entries that are added.
    pub(crate) fn set_header(&mut self, header: &[u8]) {
        self.part.set_header(header);
    }

    /// `assembler` must have no other open collection.
    pub(crate) fn push(
        &mut self,
        item: Item<'_>,
        assembler: &mut Assembler,
    ) -> Result<(), AssemblyError> {
        if let Item::Stream(StreamItem::Pending(group, pending)) = item {
            // Its consumer may be lost, or have been created after the others were read.
            let consumer = Consumer { name: pending.consumer, seen_ms: pending.delivered_ms };
            self.push(Item::Stream(StreamItem::Consumer(group, consumer)), assembler)?;
        }
        self.insertions += 1;
        item.with_element(self.insertions - 1, |element| match self.part.kind() {
            Kind::List => add(element, &mut self.part, assembler),
            _ => Ok(self.elements.push(element)?),
        })
    }

    /// `None` if there are no items.
    pub(crate) fn finish(
        self,
        assembler: &mut Assembler,
    ) -> Result<Option<Assembled>, AssemblyError> {
        let Self { insertions, elements, mut part } = self;
        let kind = part.kind();
        let mut index = ElementSorter::new();
        let stream = StreamHeader::decode(part.header());
        let mut span = Span::default();
        if stream.is_none() {
            part.set_header(&kind.header_after(insertions));
        }
        elements.finish(|element| {
            let item = Item::parse(kind, element).map(|(item, _)| item);
            if let Some(Item::Stream(StreamItem::Entry(entry))) = item {
                span.push(entry.id);
            }
            if let Some(key) = item.and_then(Item::index_key) {
                index.push(Element { key: key.as_ref(), value: &[] })?;
            }
            add(element, &mut part, assembler)
        })?;
        index.finish(|element| add(element, &mut part, assembler))?;
        if !part.is_empty() || stream.is_some() {
            stream.into_iter().for_each(|it| part.set_header(&it.with_span(span).encode()));
            assembler.push(&part)?;
        }
        assembler.finish(false)
    }
}

fn add(
    element: Element<'_>,
    part: &mut Part,
    assembler: &mut Assembler,
) -> Result<(), AssemblyError> {
    part.push(element).map_or(Ok(()), |full| assembler.push(&full))
}

struct ElementSorter {
    /// The keys and values of the next run.
    bytes: Vec<u8>,
    /// The position of each key in `bytes`, and the end of its value.
    elements: Vec<(Range<usize>, usize)>,
    runs: Runs<Bytes>,
}

impl ElementSorter {
    fn new() -> Self {
        let runs = Runs::new(&std::env::temp_dir(), READ_BUFFER_BYTES, |key| key);
        Self { bytes: Vec::new(), elements: Vec::new(), runs }
    }

    fn push(&mut self, Element { key, value }: Element<'_>) -> io::Result<()> {
        let start = self.bytes.len();
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(value);
        self.elements.push((start..start + key.len(), self.bytes.len()));
        let is_full = self.bytes.len() + size_of_val(&self.elements[..]) >= RUN_BYTES;
        if is_full { self.write_run() } else { Ok(()) }
    }

    fn write_run(&mut self) -> io::Result<()> {
        let bytes = &self.bytes;
        let mut run = self.runs.start_run();
        self.elements.sort_by_key(|(key, _)| &bytes[key.clone()]);
        for (key, end) in self.elements.drain(..) {
            run.push(&bytes[key.clone()], &bytes[key.end..end])?;
        }
        run.finish();
        self.bytes.clear();
        Ok(())
    }

    /// Calls `each` in the order of keys, with the first element of each.
    fn finish(
        mut self,
        mut each: impl FnMut(Element<'_>) -> Result<(), AssemblyError>,
    ) -> Result<(), AssemblyError> {
        self.write_run()?;
        let Self { mut runs, .. } = self;
        runs.merge()?;
        let mut previous = None;
        while let Some(key) = runs.peek().cloned() {
            let value = runs.pop()?;
            if previous.as_ref() != Some(&key) {
                each(Element { key: &key, value: &value })?;
            }
            previous = Some(key);
        }
        Ok(())
    }
}
