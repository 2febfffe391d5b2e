//! What the quorum of a request means in a layout with another N, R or W.

use quorate_layout::Layout;
use quorate_quorum::Quorum;

/// N, R and W of two layouts, which may be equal. A request that outlasts the first needs its quorum in terms of the second.
#[derive(Clone, Copy, Debug)]
pub struct Resize {
    from: Quorum,
    to: Quorum,
}

impl Resize {
    /// From the default quorum of one layout to that of a later one.
    #[must_use]
    pub const fn between(from: Quorum, to: Quorum) -> Self {
        Self { from, to }
    }

    pub(crate) fn new(from: &Layout, to: &Layout) -> Self {
        let quorum =
            |it: &Layout| Quorum::new(it.n(), it.r(), it.w(), false).expect("a layout has one");
        Self { from: quorum(from), to: quorum(to) }
    }

    /// The quorum in the later layout. What was enough for the earlier one is enough for the later one, whose requests rely
    /// on that.
    #[must_use]
    pub fn quorum(self, quorum: Quorum) -> Quorum {
        let quorum = adapted(quorum, self.from.n());
        let (r, w) = (self.r(quorum.r()), self.size(quorum.w(), self.from.w(), self.to.w()));
        Quorum::new(self.to.n(), r, w, quorum.sloppy()).expect("sizes are between one and all")
    }

    /// The same for the size of a read.
    pub(crate) fn r(self, r: usize) -> usize {
        self.size(r, self.from.r(), self.to.r())
    }

    fn size(self, size: usize, earlier: usize, later: usize) -> usize {
        let least = if size >= earlier { later } else { 1 };
        adapted_size(size, self.from.n(), self.to.n()).max(least)
    }
}

/// The same quorum where keys have `n` owners.
pub(crate) fn adapted(quorum: Quorum, n: usize) -> Quorum {
    if quorum.n() == n {
        return quorum;
    }
    let [r, w] = [quorum.r(), quorum.w()].map(|size| adapted_size(size, quorum.n(), n));
    Quorum::new(n, r, w, quorum.sloppy()).expect("sizes are between one and all")
}

/// A majority stays one, and all stay all.
fn adapted_size(size: usize, from: usize, to: usize) -> usize {
    match size {
        _ if size == Quorum::majority(from) => Quorum::majority(to),
        _ if size == from => to,
        _ if size > Quorum::majority(from) => size.clamp(Quorum::majority(to), to),
        _ => size.min(to),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quorum_that_was_enough_stays_enough_and_a_lesser_one_stays_as_it_is() {
        let quorum = |(n, r, w)| Quorum::new(n, r, w, false).unwrap();
        for (from, to, asked, expected) in [
            ((3, 2, 2), (3, 1, 3), (3, 2, 2), (3, 2, 3)),
            ((3, 1, 3), (3, 2, 2), (3, 1, 3), (3, 2, 3)),
            ((3, 2, 2), (5, 3, 3), (3, 2, 2), (5, 3, 3)),
            ((3, 2, 2), (5, 3, 3), (3, 1, 3), (5, 1, 5)),
            ((5, 1, 5), (9, 1, 9), (5, 4, 4), (9, 5, 5)),
            ((3, 2, 2), (3, 2, 2), (3, 1, 1), (3, 1, 1)),
        ] {
            let resize = Resize { from: quorum(from), to: quorum(to) };
            assert_eq!(resize.quorum(quorum(asked)), quorum(expected), "{from:?} {to:?}");
        }
    }
}
