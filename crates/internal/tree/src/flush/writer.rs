//! Cuts drafts into pages, and names them.

use std::{collections::VecDeque, mem, ops::Range};

use bytes::Bytes;

use super::draft::Branch;
use crate::{
    address::{FlushId, PageId},
    codec::DecodeError,
    edits::{EDIT_BYTES, Edits},
    extent::Extent,
    page::{Child, Page},
    sizes::Sizes,
};

/// The size of the leaves that are built at a time. Those of a large root would block the caller's thread, and double its memory.
const STEP_BYTES: u64 = 1 << 20;

#[derive(Clone, Debug)]
pub(super) struct Writer {
    sizes: Sizes,
    flush: FlushId,
    /// The pages that the caller has yet to take.
    pub(super) pages: VecDeque<(PageId, Page)>,
    /// The children of each page so far, by its number.
    pub(super) children: Vec<Vec<PageId>>,
    planned: Option<PlannedLeaves>,
}

/// The leaves of one draft that are not written yet.
#[derive(Clone, Debug)]
struct PlannedLeaves {
    /// The bound of the draft's first leaf.
    bound: Bytes,
    elements: Edits,
    /// The indexes of the elements of each leaf.
    ranges: VecDeque<Range<usize>>,
}

impl Writer {
    pub(super) const fn new(flush: FlushId, sizes: Sizes) -> Self {
        Self { sizes, flush, pages: VecDeque::new(), children: Vec::new(), planned: None }
    }

    /// Divides elements into leaves, of which the first gets `bound`. [`Self::next_leaves`] writes them.
    pub(super) fn plan_leaves(&mut self, bound: Bytes, elements: Edits) {
        let all = elements.elements(0..elements.added().count);
        let weights = Vec::from_iter(all.map(|it| it.extent().bytes + EDIT_BYTES));
        let ranges = divide(&weights, self.sizes.leaf_bytes, 1).into();
        self.planned = Some(PlannedLeaves { bound, elements, ranges });
    }

    /// Writes about [`STEP_BYTES`] of the planned leaves. Returns `None` if there is no plan.
    pub(super) fn next_leaves(&mut self) -> Option<Result<Vec<Branch>, DecodeError>> {
        let mut planned = self.planned.take()?;
        let mut leaves = Vec::new();
        let mut bytes = 0;
        while bytes < STEP_BYTES
            && let Some(indexes) = planned.ranges.pop_front()
        {
            let key = |index| planned.elements.element(index).expect("it was planned").key;
            let bound = match indexes.start {
                0 => planned.bound.clone(),
                first => separator(key(first - 1), key(first)),
            };
            let elements = planned.elements.slice(Extent::ZERO..Extent::ZERO, indexes);
            bytes += elements.size_bytes();
            match self.write(bound, &[], &elements) {
                Ok(leaf) => leaves.push(leaf),
                Err(error) => return Some(Err(error)),
            }
        }
        if !planned.ranges.is_empty() {
            self.planned = Some(planned);
        }
        Some(Ok(leaves))
    }

    /// Writes the parents of branches. A long bound takes the room of several children, but a split leaves at least two in each
    /// page, so that the height stays logarithmic.
    pub(super) fn parents(&mut self, branches: &[Branch]) -> Result<Vec<Branch>, DecodeError> {
        let fanout = u64::from(self.sizes.fanout);
        let share = self.sizes.buffer_bytes / fanout + 1;
        let weights =
            Vec::from_iter(branches.iter().map(|it| share.max(it.child.bound.len() as u64)));
        let parents = divide(&weights, share * fanout, 2).into_iter().map(|indexes| {
            let mut children = Vec::new();
            let mut edits = Edits::default();
            for branch in &branches[indexes] {
                children.push(branch.child.clone());
                edits.append(&branch.edits);
            }
            self.write(mem::take(&mut children[0].bound), &children, &edits)
        });
        parents.collect()
    }

    fn write(
        &mut self,
        bound: Bytes,
        children: &[Child],
        edits: &Edits,
    ) -> Result<Branch, DecodeError> {
        let page = Page::build(children, edits)?;
        let id = PageId { flush: self.flush, number: self.children.len() };
        self.children.push(children.iter().map(|it| it.id).collect());
        let child = Child { id, bound, summary: page.summary };
        self.pages.push_back((id, page));
        Ok(Branch::unedited(child))
    }
}

/// Divides items into groups of similar weight. A group exceeds `limit` only so that each gets `min_len` items.
fn divide(weights: &[u64], limit: u64, min_len: usize) -> Vec<Range<usize>> {
    let mut groups = Vec::new();
    let mut end = 0;
    let mut rest = weights.iter().sum::<u64>();
    while end < weights.len() {
        let start = end;
        let target = rest / rest.div_ceil(limit);
        let mut total = 0;
        while let Some(weight) = weights.get(end) {
            let is_full = total >= target || total + weight > limit;
            if is_full && end - start >= min_len && weights.len() - end >= min_len {
                break;
            }
            total += weight;
            end += 1;
        }
        rest -= total;
        groups.push(start..end);
    }
    groups
}

/// The shortest prefix of `key` that is above `previous`.
fn separator(previous: &[u8], key: &[u8]) -> Bytes {
    let shared = previous.iter().zip(key).take_while(|(a, b)| a == b).count();
    Bytes::copy_from_slice(key.get(..=shared).unwrap_or(key))
}
