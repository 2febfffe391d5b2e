//! Moves the sealed edits of a root into new pages.
//!
//! As in a hitchhiker tree, an inner page holds edits until it is full, and then passes down those of the children that have most.
//!
//! Unlike a run of commands, a flush continues where it has missed a page, and holds only one path. So it needs no limit on its pages,
//! which could block a root forever.

mod draft;
mod level;
mod writer;

use std::{collections::BTreeSet, sync::Arc};

use bytes::Bytes;

use self::{draft::Draft, level::Level, writer::Writer};
use crate::{
    address::{FlushId, PageAddress, PageId, TreeId},
    codec::{DecodeError, require},
    extent::Extent,
    page::{Child, Page},
    root::{Publication, Root},
    sizes::Sizes,
    source::{PageError, PageSource},
    walk::Walk,
};

/// Builds the pages for one seal, depth first. It holds the sealed edits and one path, however many pages it rewrites.
#[derive(Clone, Debug)]
pub struct Flush {
    tree: TreeId,
    id: FlushId,
    sizes: Sizes,
    /// The extent that the new tree must have.
    extent: Extent,
    old_top: Option<Child>,
    /// The pages that are being rewritten, from the top down.
    path: Vec<Level>,
    writer: Writer,
    outcome: Option<Result<Publication, PageError>>,
}

/// Something that the caller of a [`Flush`] must do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FlushAction {
    /// Store a page. The flush may need it again, to join it with a neighbor.
    Store(PageAddress, Arc<Page>),
    /// Call [`Root::publish`] on the current root, once all pages are durable. This is the last action.
    Publish(Publication),
}

impl Flush {
    /// Starts the open flush of a root, if it has one. To take over the flush of another node, seal again first.
    #[must_use]
    pub fn new(root: &Root, sizes: Sizes) -> Option<Self> {
        let (tree, id) = root.tree().zip(root.open_flush())?;
        let draft = Draft::new(Bytes::new(), root.top.as_slice(), root.sealed.clone());
        Some(Self {
            tree,
            id,
            sizes,
            extent: root.sealed.extent(),
            old_top: root.top.clone(),
            path: vec![Level::of_draft(draft)],
            writer: Writer::new(id, sizes),
            outcome: None,
        })
    }

    /// Works until the next action.
    ///
    /// # Errors
    /// [`PageError`] if it cannot continue with these pages. No work is lost.
    pub fn poll(&mut self, source: &dyn PageSource) -> Result<FlushAction, PageError> {
        loop {
            if let Some((id, page)) = self.writer.pages.pop_front() {
                return Ok(FlushAction::Store(PageAddress { tree: self.tree, id }, page.into()));
            }
            if let Some(outcome) = &self.outcome {
                return outcome.clone().map(FlushAction::Publish);
            }
            let tree = self.tree;
            let sizes = self.sizes;
            let step = if let Some(leaves) = self.writer.next_leaves() {
                leaves.map(|leaves| self.lowest().done.extend(leaves))
            } else if let Some(draft) = self.lowest().next_draft(tree, source, sizes)? {
                self.descend(draft);
                Ok(())
            } else {
                self.ascend()
            };
            if step.is_err() {
                self.outcome = Some(Err(PageError::Inconsistent));
            }
        }
    }

    /// The old and new pages that no later root reaches **if the publication succeeds**; `None` until there is one.
    #[must_use]
    pub fn replaced(&self) -> Option<Walk> {
        let Some(Ok(Publication { top, .. })) = &self.outcome else { return None };
        let mut kept = BTreeSet::new();
        let mut stack = Vec::from_iter(top.iter().map(|it| it.id));
        while let Some(id) = stack.pop() {
            kept.insert(id);
            if id.flush == self.id {
                stack.extend(&self.writer.children[id.number]);
            }
        }
        let written =
            (0..self.writer.children.len()).map(|number| PageId { flush: self.id, number });
        let unused = Vec::from_iter(written.filter(|id| !kept.remove(id)));
        Some(Walk::of_parts(self.tree, unused.into_iter(), self.old_top.clone(), kept))
    }

    fn lowest(&mut self) -> &mut Level {
        self.path.last_mut().expect("a flush has a level until it ends")
    }

    /// Plans leaves, or starts on the children of an inner page.
    fn descend(&mut self, draft: Draft) {
        match draft {
            Draft::Leaf { bound, elements } => self.writer.plan_leaves(bound, elements),
            Draft::Inner(branches) => {
                // The only child of the top takes all of its edits, and replaces it. This is how a tree gets lower.
                if matches!(&self.path[..], [top] if !top.has_branches()) {
                    self.path.clear();
                }
                let is_replaced = self.path.is_empty() && branches.len() == 1;
                let buffer_bytes = if is_replaced { 0 } else { self.sizes.buffer_bytes };
                self.path.push(Level::new(branches, buffer_bytes, self.sizes));
            }
        }
    }

    /// Writes the lowest level, whose children are done. Above the top, this adds levels until one page remains.
    fn ascend(&mut self) -> Result<(), DecodeError> {
        let mut branches = self.path.pop().expect("a flush has a level until it ends").done;
        if let Some(parent) = self.path.last_mut() {
            parent.done.extend(self.writer.parents(&branches)?);
            return Ok(());
        }
        while branches.len() > 1 {
            branches = self.writer.parents(&branches)?;
        }
        let top = branches.pop().map(|branch| branch.child);
        require(Child::total(top.as_slice()) == self.extent, "the sizes do not add up")?;
        self.outcome = Some(Ok(Publication { tree: self.tree, flush: self.id, top }));
        Ok(())
    }
}
