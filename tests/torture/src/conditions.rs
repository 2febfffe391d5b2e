//! Tracks which nodes and links work at which time, to decide which requests were required to succeed.

/// Which nodes and links work at one moment. Nodes are numbered from 0.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Conditions {
    /// For each node: whether it responds to requests.
    pub(crate) up: Vec<bool>,
    /// For each node: whether it has all the writes that it acknowledged.
    pub(crate) has_data: Vec<bool>,
    /// By sender and receiver: whether messages arrive in time.
    pub(crate) delivers: Vec<Vec<bool>>,
}

/// The history of which nodes and links worked.
#[derive(Clone, Debug)]
pub(crate) struct Timeline {
    nodes: usize,
    changes: Vec<(u64, Conditions)>,
}

impl Conditions {
    /// Conditions in which all nodes and links work.
    #[must_use]
    pub(crate) fn without_faults(nodes: usize) -> Self {
        Self {
            up: vec![true; nodes],
            has_data: vec![true; nodes],
            delivers: vec![vec![true; nodes]; nodes],
        }
    }

    /// Keeps only the nodes and links that also work in `other`.
    fn and(&mut self, other: &Self) {
        let and = |ours: &mut Vec<bool>, theirs: &Vec<bool>| {
            ours.iter_mut().zip(theirs).for_each(|(ours, theirs)| *ours &= theirs);
        };
        and(&mut self.up, &other.up);
        and(&mut self.has_data, &other.has_data);
        self.delivers.iter_mut().zip(&other.delivers).for_each(|(ours, theirs)| and(ours, theirs));
    }

    /// Whether `node` gets responses from `other`.
    fn reaches(&self, node: usize, other: usize) -> bool {
        let has_both_directions = self.delivers[node][other] && self.delivers[other][node];
        self.up[node] && self.up[other] && (node == other || has_both_directions)
    }

    /// Whether a request must succeed: the coordinator is up and reaches a majority of all nodes, and among
    /// them at least `needed` replicas with their data.
    ///
    /// With `fallbacks`, every node can act as a replica, as for a write with a sloppy quorum. Otherwise only the
    /// `owners` count. That includes sloppy reads, because only owners can tell that a key is absent.
    #[must_use]
    pub(crate) fn must_succeed(
        &self,
        coordinator: usize,
        owners: &[usize],
        needed: usize,
        fallbacks: bool,
    ) -> bool {
        let nodes = self.up.len();
        let reached: Vec<usize> =
            (0..nodes).filter(|&node| self.reaches(coordinator, node)).collect();
        let is_replica =
            |&&node: &&usize| self.has_data[node] && (fallbacks || owners.contains(&node));
        2 * reached.len() > nodes && reached.iter().filter(is_replica).count() >= needed
    }
}

impl Timeline {
    /// Creates a timeline without faults.
    #[must_use]
    pub(crate) fn new(nodes: usize) -> Self {
        Self { nodes, changes: Vec::new() }
    }

    /// Records the conditions from `at_us` on. Calls must be in chronological order.
    pub(crate) fn record(&mut self, at_us: u64, conditions: &Conditions) {
        if self.changes.last().is_none_or(|(_, last)| last != conditions) {
            self.changes.push((at_us, conditions.clone()));
        }
    }

    /// The nodes and links that worked during the whole interval.
    #[must_use]
    pub(crate) fn during(&self, from_us: u64, to_us: u64) -> Conditions {
        let mut conditions = Conditions::without_faults(self.nodes);
        let first = self.changes.partition_point(|&(at_us, _)| at_us <= from_us).saturating_sub(1);
        for (_, change) in self.changes[first..].iter().take_while(|&&(at_us, _)| at_us <= to_us) {
            conditions.and(change);
        }
        conditions
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_of_an_interval_exclude_all_faults_in_it() {
        let mut timeline = Timeline::new(3);
        let mut conditions = Conditions::without_faults(3);
        conditions.up[1] = false;
        timeline.record(100, &conditions);
        timeline.record(200, &Conditions::without_faults(3));
        assert_eq!(timeline.during(0, 99), Conditions::without_faults(3));
        for (from, to) in [(0, 100), (50, 300), (100, 199), (199, 200)] {
            assert_eq!(timeline.during(from, to), conditions, "{from} to {to}");
        }
        assert_eq!(timeline.during(200, 500), Conditions::without_faults(3));
    }

    #[test]
    fn a_request_must_succeed_if_its_coordinator_reaches_a_majority_and_enough_replicas() {
        let owners = [0, 1, 2];
        let mut conditions = Conditions::without_faults(5);
        assert!(conditions.must_succeed(4, &owners, 3, false));
        conditions.delivers[3][4] = false; // a fault in one direction is enough
        conditions.has_data[1] = false;
        assert!(conditions.must_succeed(4, &owners, 2, false));
        assert!(!conditions.must_succeed(4, &owners, 3, false));
        assert!(conditions.must_succeed(4, &owners, 3, true));
        conditions.up[2] = false;
        assert!(!conditions.must_succeed(4, &owners, 2, false));
        assert!(conditions.must_succeed(4, &owners, 2, true), "three of five are a majority");
        conditions.up[1] = false;
        assert!(!conditions.must_succeed(4, &owners, 2, true));
        assert!(!conditions.must_succeed(2, &owners, 1, true), "the coordinator is down");
    }
}
