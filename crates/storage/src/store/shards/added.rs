use crate::store::name_table::NameTable;

/// The names of keys that are new in the index, until lists take them in.
#[derive(Default)]
pub(crate) struct Added {
    /// Since the last call of [`take`](Self::take); `None` if there was none, or if there were too many.
    names: Option<NameTable>,
}

impl Added {
    const MAX_BYTES: usize = if cfg!(test) { 650 } else { 16 << 20 };

    pub(super) fn note(&mut self, name: &[u8]) {
        if let Some(names) = &mut self.names {
            names.push(name);
            if names.memory_bytes() > Self::MAX_BYTES {
                self.names = None;
            }
        }
    }

    /// What was added since the last call, if that is known. From now on it is noted.
    pub(crate) fn take(&mut self) -> Option<NameTable> {
        self.names.replace(NameTable::default())
    }
}
