//! Pages that a flush has taken apart, and that may have any size until it writes them.

use bytes::Bytes;

use crate::{
    edits::Edits,
    page::{Child, Page},
    sizes::Sizes,
};

/// A child with the edits that its parent holds for it. Unlike in a page, a first child has its bound too.
#[derive(Clone, Debug)]
pub(super) struct Branch {
    pub(super) child: Child,
    pub(super) edits: Edits,
    /// Whether the edits must move down into the child.
    pub(super) is_due: bool,
}

/// The content of one or more adjacent pages of the same height.
#[derive(Clone, Debug)]
pub(super) enum Draft {
    Leaf { bound: Bytes, elements: Edits },
    Inner(Vec<Branch>),
}

impl Branch {
    pub(super) fn unedited(child: Child) -> Self {
        Self { edits: Edits::over(child.summary.extent), child, is_due: false }
    }

    /// Applies the edits to the child's page.
    pub(super) fn pass_down(&self, page: &Page) -> Draft {
        let mut edits = page.edits.clone();
        edits.apply(&self.edits);
        Draft::new(self.child.bound.clone(), &page.children, edits)
    }
}

impl Draft {
    /// Divides edits among children. A child that has no elements left is dropped without being read.
    pub(super) fn new(bound: Bytes, children: &[Child], edits: Edits) -> Self {
        if children.is_empty() {
            return Self::Leaf { bound, elements: edits };
        }
        let mut branches = Vec::new();
        let mut added = 0..0;
        for (index, (child, window)) in Child::windows(children).enumerate() {
            let end = match children.get(index + 1) {
                None => edits.added().count,
                Some(next) if next.bound.is_empty() => edits.anchored_up_to(window.end.count),
                // By position, an element between two children fits in either, but a search looks in only one.
                Some(next) => edits.search_key(&next.bound).0.count,
            };
            added = added.end..end.max(added.end);
            let edits = edits.slice(window, added.clone());
            if edits.extent().count > 0 {
                branches.push(Branch { child: child.clone(), edits, is_due: false });
            }
        }
        if let Some(first) = branches.first_mut() {
            first.child.bound = bound;
        }
        Self::Inner(branches)
    }

    /// Whether this fills at most a quarter of a page.
    pub(super) fn is_small(&self, sizes: Sizes) -> bool {
        match self {
            Self::Leaf { elements, .. } => 4 * elements.size_bytes() <= sizes.leaf_bytes,
            Self::Inner(branches) => 4 * branches.len() <= sizes.fanout.into(),
        }
    }

    pub(super) fn join(mut self, next: Self) -> Self {
        match (&mut self, next) {
            (Self::Leaf { elements, .. }, Self::Leaf { elements: next, .. }) => {
                elements.append(&next);
            }
            (Self::Inner(branches), Self::Inner(next)) => branches.extend(next),
            _ => unreachable!("the children of a page have the same height"),
        }
        self
    }
}
