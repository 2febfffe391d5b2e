//! Compares the record listings of two replicas to find the records to transfer.

use std::collections::BTreeMap;

use quorate_planted::planted;

/// The records that one replica has in a span (a range of tokens).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listing<S> {
    /// Token and stamp of each record, in any order.
    pub items: Vec<(u64, S)>,
    /// Whether `items` covers the whole span; `false` if it was truncated at the limit.
    pub complete: bool,
}

/// The records to move at one token at which the replicas differ.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Transfer {
    pub(crate) token: u64,
    pub(crate) pull: usize, // an upper bound on the records to pull
    pub(crate) push: usize,
}

impl Transfer {
    /// Transfers all records at `token` in both directions. Pulled records are pushed back too,
    /// because their stamps do not distinguish them from records that the peer lacks.
    pub(crate) fn everything(token: u64, local: usize, remote: usize) -> Self {
        Self { token, pull: remote, push: local + remote }
    }

    /// An upper bound on the number of records transferred.
    pub(crate) fn records(&self) -> usize {
        self.pull + self.push
    }
}

/// The tokens with records to pull, and the tokens with records to push.
pub(crate) fn by_direction(transfers: &[Transfer]) -> (Vec<u64>, Vec<u64>) {
    let tokens =
        |is: fn(&&Transfer) -> bool| transfers.iter().filter(is).map(|m| m.token).collect();
    (tokens(|m| m.pull > 0), tokens(|m| m.push > 0))
}

/// The transfers that make the two sides equal, by token.
///
/// A stamp does not identify its key. So if a token has several keys, its records are compared as a
/// set, and all of them move in both directions if the sets differ.
pub(crate) fn difference<S: Ord>(local: Vec<(u64, S)>, remote: Vec<(u64, S)>) -> Vec<Transfer> {
    let mut tokens: BTreeMap<u64, (Vec<S>, Vec<S>)> = BTreeMap::new();
    for (token, stamp) in local {
        tokens.entry(token).or_default().0.push(stamp);
    }
    for (token, stamp) in remote {
        tokens.entry(token).or_default().1.push(stamp);
    }
    let transfers = tokens.into_iter().filter_map(|(token, (mut local, mut remote))| {
        local.sort_unstable();
        remote.sort_unstable();
        planted!(AbsentIsEqual, {
            if local.is_empty() || remote.is_empty() {
                return None;
            }
        });
        match (&local[..], &remote[..]) {
            (local, remote) if local == remote => None,
            ([] | [_], [] | [_]) if local < remote => Some(Transfer { token, pull: 1, push: 0 }),
            ([] | [_], [] | [_]) => Some(Transfer { token, pull: 0, push: 1 }),
            _ => Some(Transfer::everything(token, local.len(), remote.len())),
        }
    });
    transfers.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transfers(local: &[(u64, u8)], remote: &[(u64, u8)]) -> Vec<(u64, usize, usize)> {
        difference(local.to_vec(), remote.to_vec())
            .into_iter()
            .map(|m| (m.token, m.pull, m.push))
            .collect()
    }

    #[test]
    fn the_newer_record_moves() {
        assert_eq!(
            transfers(&[(1, 5), (2, 5), (3, 5), (5, 1)], &[(1, 5), (2, 6), (3, 4), (4, 1)]),
            [(2, 1, 0), (3, 0, 1), (4, 1, 0), (5, 0, 1)]
        );
    }

    #[test]
    fn keys_that_share_a_token_move_together_in_both_directions() {
        assert_eq!(transfers(&[(1, 5), (1, 9)], &[(1, 9), (1, 5)]), []);
        assert_eq!(transfers(&[(1, 5), (1, 9)], &[(1, 9), (1, 6)]), [(1, 2, 4)]);
        assert_eq!(transfers(&[(1, 5), (1, 9)], &[(1, 9)]), [(1, 1, 3)]);
        assert_eq!(transfers(&[(1, 5), (1, 9)], &[]), [(1, 0, 2)]);
    }
}
