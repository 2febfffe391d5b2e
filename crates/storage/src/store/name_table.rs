//! An in-memory list of key names that needs no allocation per name.

use std::ops::Range;

/// Key names in one buffer, in insertion order, or in byte order after [`sort`](Self::sort).
#[derive(Default)]
pub(crate) struct NameTable {
    bytes: Vec<u8>,
    spans: Vec<Range<u32>>,
    /// The number of names at the time of the last sort.
    sorted: usize,
}

impl NameTable {
    pub(crate) fn push(&mut self, name: &[u8]) {
        let end = |bytes: &[u8]| u32::try_from(bytes.len()).expect("a table is far below 4 GiB");
        let start = end(&self.bytes);
        self.bytes.extend_from_slice(name);
        self.spans.push(start..end(&self.bytes));
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes.len() + size_of_val(&self.spans[..])
    }

    pub(super) fn sort(&mut self) {
        if self.sorted < self.spans.len() {
            if self.sorted == 0 {
                self.presort();
            }
            // The stable sort takes advantage of the parts that are already sorted.
            self.spans.sort_by_key(|span| name(&self.bytes, span));
            self.spans.dedup_by_key(|span| name(&self.bytes, span));
            self.sorted = self.spans.len();
        }
    }

    /// Sorts the names by the first eight bytes after their common prefix. Comparing integers is several times faster than
    /// comparing names, and usually leaves little to do.
    fn presort(&mut self) {
        let common = self.iter().reduce(|common, name| {
            if name.starts_with(common) {
                common
            } else {
                &common[..common.iter().zip(name).take_while(|(a, b)| a == b).count()]
            }
        });
        let skipped = common.map_or(0, <[u8]>::len);
        self.spans.sort_by_cached_key(|span| {
            let rest = name(&self.bytes, span)[skipped..].iter().take(8);
            rest.zip((0..8).rev())
                .fold(0, |sum, (byte, place)| sum | u64::from(*byte) << (8 * place))
        });
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.spans.iter().map(|span| name(&self.bytes, span))
    }

    /// Iterates over the names in byte order, starting at `from`.
    pub(super) fn sorted_from<'a>(
        &'a mut self,
        from: &[u8],
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.sort();
        let first = self.spans.partition_point(|span| name(&self.bytes, span) < from);
        self.spans[first..].iter().map(|span| name(&self.bytes, span))
    }

    pub(super) fn clear(&mut self) {
        self.bytes.clear();
        self.spans.clear();
        self.sorted = 0;
    }
}

fn name<'a>(bytes: &'a [u8], span: &Range<u32>) -> &'a [u8] {
    &bytes[span.start as usize..span.end as usize]
}
