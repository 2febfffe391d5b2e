//! Finds the pages of the restored roots in an archive (`docs/design/archives.md`).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_protocol::TreeKey;
use quorate_record::{Key, Record};
use quorate_tree::{Page, PageAddress, Root};

/// Selects the pages that some roots reach from all that an archive has. A busy collection leaves far more.
///
/// A page is known to be needed only once its parent was found. Parents are written after their children, and a base has them first. So
/// one *pass* usually finds all: the files of changes from the newest to the oldest, and then the base. Repeat it while it finds any.
#[derive(Clone, Debug, Default)]
pub struct PageSearch {
    wanted: BTreeSet<PageAddress>,
    found: BTreeSet<PageAddress>,
}

/// The pages in one file of changes.
#[derive(Clone, Debug, Default)]
pub struct FilePages(BTreeMap<PageAddress, Bytes>);

impl FilePages {
    /// Adds any record. A page never changes, so its version does not matter. Deletes are ignored: one can have a lower version than
    /// the root that has made the page unused.
    pub fn add(&mut self, key: &Key, record: &Record) {
        self.0.extend(page_of(key, record));
    }
}

/// Returns the address and contents of the page in `record`, if it has one.
///
/// This strips the attributes that an atomic read adds when it writes the page back.
#[must_use]
pub fn page_of(key: &Key, record: &Record) -> Option<(PageAddress, Bytes)> {
    let TreeKey::Page(address) = TreeKey::parse(key)? else { return None };
    Some((address, record.clone().into_written().0.value?))
}

impl PageSearch {
    /// Adds a root whose pages are needed.
    pub fn add_root(&mut self, root: &Root) {
        let top = root.tree().zip(root.top()).map(|(tree, id)| PageAddress { tree, id });
        self.wanted.extend(top.filter(|it| !self.found.contains(it)));
    }

    /// Whether all pages have been found.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.wanted.is_empty()
    }

    /// The number of pages that have been found.
    #[must_use]
    pub fn found(&self) -> usize {
        self.found.len()
    }

    /// Returns whether the caller must keep this page.
    pub fn offer(&mut self, address: PageAddress, page: &Bytes) -> bool {
        self.accept(address, page).is_some()
    }

    /// Returns the pages of a file that the caller must keep.
    pub fn offer_file(&mut self, FilePages(pages): FilePages) -> Vec<(PageAddress, Bytes)> {
        let mut open = Vec::from_iter(pages.keys().copied());
        let mut kept = Vec::new();
        while let Some(address) = open.pop() {
            if let Some(page) = pages.get(&address)
                && let Some(children) = self.accept(address, page)
            {
                open.extend(children);
                kept.push((address, page.clone()));
            }
        }
        kept
    }

    /// Returns the children of a page, if it is wanted.
    fn accept(&mut self, address: PageAddress, page: &Bytes) -> Option<Vec<PageAddress>> {
        let page = self.wanted.contains(&address).then(|| Page::decode(page.clone()).ok())??;
        self.wanted.remove(&address);
        self.found.insert(address);
        let children = Vec::from_iter(page.children().map(|id| PageAddress { id, ..address }));
        self.wanted.extend(children.iter().filter(|it| !self.found.contains(it)));
        Some(children)
    }
}

#[cfg(test)]
mod tests {
    use quorate_record::Attributes;
    use quorate_tree::{FlushId, PageId, TreeId};

    use super::*;
    use crate::commit::tests::version;

    #[test]
    fn a_page_that_was_stored_again_has_the_same_bytes() {
        let address = PageAddress { tree: TreeId(1), id: PageId { flush: FlushId(2), number: 3 } };
        let key = TreeKey::Page(address).key();
        let page = Bytes::from_static(b"page");
        let mut record = Record::tombstone(version(2));
        let mut attributes = Attributes::default();
        assert_eq!(page_of(&key, &record), None);

        record.value = Some(page.clone());
        attributes.name = Some(version(1));
        assert_eq!(page_of(&key, &record.with_attributes(&attributes)), Some((address, page)));
    }
}
