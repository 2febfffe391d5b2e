//! Lists the pages that a root reaches.

use std::collections::BTreeSet;

use crate::{
    address::{PageAddress, PageId, TreeId},
    page::Child,
    root::Root,
    source::{PageError, PageSource},
};

/// The number of pages that a walk requests at once.
const BATCH_LEN: usize = 16;

/// Visits every page of a root, depth first. It reads only inner pages, and needs each of them once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Walk {
    tree: Option<TreeId>,
    stack: Vec<Visit>,
    /// The pages to omit, with all below them.
    skipped: BTreeSet<PageId>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Visit {
    Enter(Child),
    /// All pages below this inner page have been visited.
    Leave(PageId),
    /// A page without its children.
    Only(PageId),
}

impl Walk {
    /// Starts at the top page.
    #[must_use]
    pub fn new(root: &Root) -> Self {
        let mut walk = Self::default();
        walk.restart(root);
        walk
    }

    /// Visits the `single` pages, and those of `top` that are not below one of the `skipped` ones.
    pub(crate) fn of_parts(
        tree: TreeId,
        single: impl Iterator<Item = PageId>,
        top: Option<Child>,
        skipped: BTreeSet<PageId>,
    ) -> Self {
        let stack = top.map(Visit::Enter).into_iter().chain(single.map(Visit::Only)).collect();
        Self { tree: Some(tree), stack, skipped }
    }

    /// Continues with a later root of the tree, and omits the subtrees that are complete. Thus a walk ends although the tree keeps
    /// losing the pages that it is about to read.
    pub fn restart(&mut self, root: &Root) {
        self.tree = root.tree();
        self.stack = Vec::from_iter(root.top.clone().map(Visit::Enter));
    }

    /// The next page, or `None` at the end. A leaf is checked only if the source happens to have it.
    ///
    /// # Errors
    /// [`PageError`] if it cannot continue with these pages. Another call continues at the same place.
    pub fn poll(&mut self, source: &dyn PageSource) -> Result<Option<PageAddress>, PageError> {
        while let Some((tree, visit)) = self.tree.zip(self.stack.pop()) {
            match visit {
                Visit::Leave(id) => _ = self.skipped.insert(id),
                Visit::Only(id) => return Ok(Some(PageAddress { tree, id })),
                Visit::Enter(child) if self.skipped.contains(&child.id) => {}
                Visit::Enter(child) => return self.enter(tree, child, source).map(Some),
            }
        }
        Ok(None)
    }

    fn enter(
        &mut self,
        tree: TreeId,
        child: Child,
        source: &dyn PageSource,
    ) -> Result<PageAddress, PageError> {
        let id = child.id;
        match child.load(tree, source) {
            Ok(_) if child.summary.height == 0 => {}
            Ok(Some(page)) => {
                self.stack.push(Visit::Leave(id));
                self.stack.extend(page.children.iter().rev().cloned().map(Visit::Enter));
            }
            unusable => {
                self.stack.push(Visit::Enter(child));
                let siblings = self.stack.iter().rev().map_while(|visit| match visit {
                    Visit::Enter(sibling) => Some(sibling),
                    _ => None,
                });
                let wanted = siblings.filter(|it| !self.skipped.contains(&it.id)).take(BATCH_LEN);
                return Err(unusable
                    .err()
                    .unwrap_or_else(|| PageError::missing(wanted, tree, source)));
            }
        }
        Ok(PageAddress { tree, id })
    }
}
