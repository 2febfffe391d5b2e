//! The pages that the caller has in memory, and the requests for others.

use std::{collections::BTreeMap, sync::Arc};

use crate::{
    address::{PageAddress, TreeId},
    page::{Child, Page},
};

/// Pages in memory, such as a snapshot of a cache. Pages never change, so any copy is valid.
pub trait PageSource {
    /// The page, if it is available without waiting.
    fn page(&self, address: &PageAddress) -> Option<&Page>;
}

impl PageSource for BTreeMap<PageAddress, Arc<Page>> {
    fn page(&self, address: &PageAddress) -> Option<&Page> {
        self.get(address).map(Arc::as_ref)
    }
}

/// A page that a run, a flush or a walk needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NeededPage {
    /// The page.
    pub address: PageAddress,
    /// Its encoded size, by which the caller can reserve memory before it fetches the page.
    pub bytes: usize,
}

/// Why a run, a flush or a walk has no result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PageError {
    /// Add these pages to the source, and try again. There is at least one.
    #[error("{} pages are not in memory", .0.len())]
    Missing(Vec<NeededPage>),
    /// This copy is not the page that its parent refers to.
    #[error("page {0} is damaged")]
    Damaged(PageAddress),
    /// The root and the pages contradict each other, or the type of the collection.
    #[error("the collection is inconsistent")]
    Inconsistent,
}

impl Child {
    pub(crate) const fn needed(&self, tree: TreeId) -> NeededPage {
        NeededPage { address: PageAddress { tree, id: self.id }, bytes: self.summary.page_bytes }
    }

    /// The page, or `None` if the source lacks it.
    pub(crate) fn load<'a>(
        &self,
        tree: TreeId,
        source: &'a dyn PageSource,
    ) -> Result<Option<&'a Page>, PageError> {
        let address = PageAddress { tree, id: self.id };
        match source.page(&address) {
            Some(page) if page.summary != self.summary => Err(PageError::Damaged(address)),
            page => Ok(page),
        }
    }
}

impl PageError {
    /// Requests those of the children that the source lacks.
    pub(crate) fn missing<'a>(
        children: impl Iterator<Item = &'a Child>,
        tree: TreeId,
        source: &dyn PageSource,
    ) -> Self {
        let needed = children.map(|child| child.needed(tree));
        Self::Missing(needed.filter(|it| source.page(&it.address).is_none()).collect())
    }
}
