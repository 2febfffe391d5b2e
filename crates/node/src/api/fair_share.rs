//! Keeps one client from taking all of a shared budget.

/// The state of a budget if a request were granted.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct FairShare {
    pub limit: usize,
    /// The total of all clients.
    pub used: usize,
    /// The part of the client that asks.
    pub held: usize,
}

#[doc(hidden)]
impl FairShare {
    /// Whether the request may be granted. The last of `parts` equal parts of the budget goes only to clients that hold no more
    /// than was free, so each of them leaves some for the next.
    #[must_use]
    pub fn is_allowed(self, parts: usize) -> bool {
        let free = self.limit.checked_sub(self.used);
        free.is_some_and(|free| free >= self.limit / parts || self.held <= free + 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_client_that_takes_all_it_can_leaves_some_for_the_next() {
        let mut used = 0;
        let taken = [(); 6].map(|()| {
            let fits =
                |&held: &usize| FairShare { limit: 64, used: used + held, held }.is_allowed(8);
            let held = (1..).take_while(fits).count();
            used += held;
            held
        });
        assert_eq!(taken, [56, 4, 2, 1, 1, 0]);
    }
}
