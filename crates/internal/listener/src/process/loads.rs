//! The rule that chooses the thread of a connection.

/// The number of connections that are assigned to each node of a process; `None` for a node that is not ready.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Loads(pub(super) Vec<Option<usize>>);

/// Where a connection is, by the positions of nodes in their process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    /// The node whose port the client has connected to.
    pub(super) addressed: usize,
    /// The node in whose load the connection counts; `None` while the addressed node serves it as its own.
    pub(super) assigned: Option<usize>,
    /// Whether the client uses the keys of all nodes, so that any of them serves it equally well.
    pub(super) is_spread: bool,
}

impl Loads {
    /// Returns the node to which a connection is assigned from now on, and counts it there.
    pub(super) fn assign(
        &mut self,
        Position { addressed, assigned, is_spread }: Position,
    ) -> Option<usize> {
        let others_here = assigned.and_then(|it| self.add(it, -1));
        if !is_spread && self.0[addressed].is_some() {
            return None;
        }
        let ready = self.0.iter().enumerate().filter_map(|(node, load)| Some(((*load)?, node)));
        let chosen = match ready.min_by_key(|(load, node)| (*load, *node != addressed)) {
            // The margin keeps connections that come and go from moving the lasting ones.
            Some((least, node)) if others_here.is_none_or(|it| it > least + least / 8) => node,
            _ => assigned?,
        };
        self.add(chosen, 1);
        Some(chosen)
    }

    fn add(&mut self, node: usize, change: isize) -> Option<usize> {
        self.0[node] = self.0[node].map(|load| load.saturating_add_signed(change));
        self.0[node]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Assigns connections of node 0 that are now assigned as in `before`.
    fn assign(
        is_ready: [bool; 3],
        before: &[Option<usize>],
        is_spread: bool,
    ) -> Vec<Option<usize>> {
        let load = |node| before.iter().filter(|it| **it == Some(node)).count();
        let mut loads = Loads((0..3).map(|it| is_ready[it].then(|| load(it))).collect());
        before
            .iter()
            .map(|&assigned| loads.assign(Position { addressed: 0, assigned, is_spread }))
            .collect()
    }

    #[test]
    fn connections_are_spread_again_when_more_nodes_are_ready_and_then_stay() {
        let crowded = assign([true, false, false], &[None; 4], true);
        assert_eq!(crowded, [Some(0); 4]);
        let spread = assign([true; 3], &crowded, true);
        assert_eq!(spread, [1, 2, 0, 0].map(Some));
        assert_eq!(assign([true; 3], &spread, true), spread);
    }

    #[test]
    fn neighbors_serve_the_clients_of_a_node_only_while_it_is_not_ready() {
        assert_eq!(assign([true; 3], &[None; 2], false), [None; 2]);
        let moved = assign([false, true, true], &[None; 2], false);
        assert_eq!(moved, [1, 2].map(Some));
        assert_eq!(assign([true; 3], &moved, false), [None; 2]);
    }

    #[test]
    fn nothing_moves_while_no_node_is_ready() {
        assert_eq!(assign([false; 3], &[None, Some(1)], true), [None, Some(1)]);
    }
}
