//! A move-to-front list that orders nodes or zones by when they were last visited.

/// A list of numbers from `0..len`, most recently touched first. Numbers that were never touched
/// are not in the list.
///
/// The ring is built by walking *backward* around the circle and touching the node of each vnode.
/// At every vnode, the list then holds the nodes in the order in which a forward walk would reach
/// them, so each preference list takes constant time. Walking forward from every vnode would take
/// quadratic time on a ring that has one small zone.
pub(crate) struct Recency {
    /// A circular doubly linked list, stored in `next` and `prev`. The last index is the sentinel,
    /// which precedes the most recently touched number.
    next: Vec<u16>,
    prev: Vec<u16>,
}

impl Recency {
    /// # Panics
    /// If `len` does not fit in 16 bits.
    pub(crate) fn new(len: usize) -> Self {
        let sentinel = u16::try_from(len).expect("a ring has at most 1,024 nodes");
        let unlinked: Vec<u16> = (0..=sentinel).collect();
        Self { next: unlinked.clone(), prev: unlinked }
    }

    pub(crate) fn touch(&mut self, number: u16) {
        let sentinel = self.sentinel();
        let before = self.prev[usize::from(number)];
        let after = self.next[usize::from(number)];
        self.link(before, after);
        let latest = self.next[usize::from(sentinel)];
        self.link(sentinel, number);
        self.link(number, latest);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = u16> {
        let sentinel = self.sentinel();
        let after =
            move |number: u16| Some(self.next[usize::from(number)]).filter(|&n| n != sentinel);
        std::iter::successors(after(sentinel), move |&number| after(number))
    }

    fn link(&mut self, before: u16, after: u16) {
        self.next[usize::from(before)] = after;
        self.prev[usize::from(after)] = before;
    }

    fn sentinel(&self) -> u16 {
        u16::try_from(self.next.len() - 1).expect("`new` checked the length")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_recently_touched_comes_first_and_untouched_ones_are_left_out() {
        let mut recency = Recency::new(5);
        assert_eq!(recency.iter().count(), 0);
        for number in [3, 0, 4, 0, 0, 3] {
            recency.touch(number);
        }
        assert_eq!(recency.iter().collect::<Vec<_>>(), [3, 0, 4]);
    }
}
