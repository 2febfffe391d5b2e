//! Decides which children of one inner page a flush rewrites, and which it joins.
//!
//! Small pages are not just joined in pairs, because one removal can nearly empty many of them.

use std::{collections::VecDeque, iter};

use super::draft::{Branch, Draft};
use crate::{
    address::TreeId,
    sizes::Sizes,
    source::{PageError, PageSource},
};

/// The branches of a page while they are visited from left to right.
#[derive(Clone, Debug, Default)]
pub(super) struct Level {
    pub(super) done: Vec<Branch>,
    /// The children that are being rewritten.
    draft: Option<Draft>,
    ahead: VecDeque<Branch>,
}

impl Level {
    /// Keeps the smallest edits that fit in `buffer_bytes`, so that each rewritten child takes many.
    pub(super) fn new(mut branches: Vec<Branch>, mut buffer_bytes: u64, sizes: Sizes) -> Self {
        let mut by_size = Vec::from_iter(&mut branches);
        by_size.sort_by_key(|branch| branch.edits.size_bytes());
        for Branch { edits, is_due, .. } in by_size {
            *is_due = edits.size_bytes() > buffer_bytes || edits.removes_much(sizes);
            buffer_bytes -= if *is_due { 0 } else { edits.size_bytes() };
        }
        Self { ahead: branches.into(), ..Self::default() }
    }

    pub(super) fn of_draft(draft: Draft) -> Self {
        Self { draft: Some(draft), ..Self::default() }
    }

    pub(super) fn has_branches(&self) -> bool {
        !self.done.is_empty() || !self.ahead.is_empty()
    }

    /// Takes the next child that is due, joined with neighbors until it is no longer small. The caller adds its replacements to
    /// `done`. After an error, another call continues at the same place.
    pub(super) fn next_draft(
        &mut self,
        tree: TreeId,
        source: &dyn PageSource,
        sizes: Sizes,
    ) -> Result<Option<Draft>, PageError> {
        if self.draft.is_none() {
            let unchanged = self.ahead.iter().take_while(|branch| !branch.is_due).count();
            self.done.extend(self.ahead.drain(..unchanged));
            if self.ahead.is_empty() {
                return Ok(None);
            }
        }
        while self.draft.as_ref().is_none_or(|draft| draft.is_small(sizes))
            && let Some(branch) = self.ahead.front().or(self.done.last())
        {
            let Some(page) = branch.child.load(tree, source)? else {
                let later = self.ahead.iter().skip(1).filter(|branch| branch.is_due);
                let children = iter::once(branch).chain(later).map(|branch| &branch.child);
                return Err(PageError::missing(children, tree, source));
            };
            let mut drafts = [self.draft.take(), Some(branch.pass_down(page))];
            if self.ahead.pop_front().is_none() {
                self.done.pop();
                drafts.reverse();
            }
            self.draft = drafts.into_iter().flatten().reduce(Draft::join);
        }
        Ok(self.draft.take())
    }
}
