//! Converts the quorum of a request to a layout with a different N, R or W.

use quorate_layout::Layout;
use quorate_quorum::Quorum;

/// A conversion of quorums between two layouts, whose N, R and W may be equal. Requests that span a layout change need it.
#[derive(Clone, Copy, Debug)]
pub struct Resize {
    from: Quorum,
    to: Quorum,
}

impl Resize {
    /// The conversion from a layout with the default quorum `from` to a later one with `to`.
    #[must_use]
    pub const fn between(from: Quorum, to: Quorum) -> Self {
        Self { from, to }
    }

    pub(crate) fn new(from: &Layout, to: &Layout) -> Self {
        let quorum =
            |it: &Layout| Quorum::new(it.n(), it.r(), it.w(), false).expect("a layout has one");
        Self { from: quorum(from), to: quorum(to) }
    }

    /// Converts a quorum to the later layout.
    ///
    /// An R or W that met the earlier default also meets the later default, because requests in the later layout rely on that.
    #[must_use]
    pub fn quorum(self, quorum: Quorum) -> Quorum {
        if quorum.is_local() {
            return Quorum::local(self.to.n());
        }
        let quorum = adapted(quorum, self.from.n());
        let r = self.r(quorum.r());
        let w = self.size(quorum.w(), self.from.w(), self.to.w());
        Quorum::new(self.to.n(), r, w, quorum.sloppy()).expect("sizes are between one and all")
    }

    /// Converts a read quorum to the later layout.
    pub(crate) fn r(self, r: usize) -> usize {
        self.size(r, self.from.r(), self.to.r())
    }

    fn size(self, size: usize, earlier: usize, later: usize) -> usize {
        let least = if size >= earlier { later } else { 1 };
        adapted_size(size, self.from.n(), self.to.n()).max(least)
    }
}

/// Converts a quorum to keys with `n` owners.
pub(crate) fn adapted(quorum: Quorum, n: usize) -> Quorum {
    if quorum.n() == n {
        return quorum;
    }
    let [r, w] = [quorum.r(), quorum.w()].map(|size| adapted_size(size, quorum.n(), n));
    Quorum::new(n, r, w, quorum.sloppy()).expect("sizes are between one and all")
}

/// Converts a quorum size from `from` owners to `to` owners. A majority stays a majority, and all stays all.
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
