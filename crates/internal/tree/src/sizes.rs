//! The sizes at which edits move down and pages are split.

/// The shape of the pages that flushes build. Readers do not depend on it, so it may change at any time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizes {
    /// A root needs a flush once its open edits have this size.
    pub open_bytes: u64,
    /// The size of the edits that an inner page holds for its children.
    pub buffer_bytes: u64,
    /// The size of a leaf, unless it has only one element.
    pub leaf_bytes: u64,
    /// The number of children of an inner page. From 4 to 128.
    pub fanout: u8,
    /// Edits move down once they remove this much of their base, or half of it.
    pub removed_bytes: u64,
}

impl Sizes {
    /// The sizes for production.
    pub const DEFAULT: Self = Self {
        open_bytes: 8 << 10,
        buffer_bytes: 32 << 10,
        leaf_bytes: 16 << 10,
        fanout: 16,
        removed_bytes: 1 << 20,
    };

    /// Sizes for tests, with which a hundred elements need several levels of pages.
    pub const TINY: Self =
        Self { open_bytes: 32, buffer_bytes: 96, leaf_bytes: 64, fanout: 4, removed_bytes: 160 };
}
