//! Lets long polls share their repeated reads.
//!
//! A write wakes all polls of its key at once. If each of them read the key, a large value would be copied once per poll.
//! A poll may only use a read that starts after it was woken, so it waits for the end of a read that is in progress.

use std::{collections::BTreeMap, mem, time::Duration};

use quorate_record::Key;

use crate::{
    context::{ids::IdMap, quorums::Resize},
    request::{KeyRequest, header::Mode},
};

/// The repeated reads that are in progress.
#[derive(Debug, Default)]
pub(super) struct SharedReads {
    /// The reads of a group differ only in their quorums, so there are few of them.
    groups: BTreeMap<Group, Vec<SharedRead>>,
    /// The index of each waiting poll in [`SharedRead::waiting`].
    waiting_at: IdMap<usize>,
}

/// The parts of a read that must be equal for polls to share it, except for the quorum, which a layout change modifies.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    key: Key,
    mode: Mode,
    timeout: Duration,
}

#[derive(Debug)]
struct SharedRead {
    read: KeyRequest,
    /// The poll in whose name the read runs.
    leader: u64,
    /// The other polls that get its result.
    followers: Vec<u64>,
    /// The polls that share the next read.
    waiting: Vec<u64>,
}

/// What follows from the end of a read.
#[derive(Debug, Default)]
pub(super) struct Ended {
    /// The polls that get the same result.
    pub(super) followers: Vec<u64>,
    /// The read that the caller must start now, and the poll in whose name it runs.
    pub(super) next: Option<(u64, KeyRequest)>,
}

impl SharedReads {
    /// Registers the read of a poll. Returns whether the caller must start it; otherwise the poll waits for the next one.
    pub(super) fn join(&mut self, poll: u64, read: &KeyRequest) -> bool {
        let reads = self.groups.entry(Group::of(read)).or_default();
        if let Some(shared) = reads.iter_mut().find(|it| it.read.quorum == read.quorum) {
            self.waiting_at.insert(poll, shared.waiting.len());
            shared.waiting.push(poll);
            return false;
        }
        let followers = Vec::new();
        let waiting = Vec::new();
        reads.push(SharedRead { read: read.clone(), leader: poll, followers, waiting });
        true
    }

    /// The read of a poll has ended. Nothing follows if the poll was not its leader.
    pub(super) fn end(&mut self, poll: u64, read: &KeyRequest) -> Ended {
        let group = Group::of(read);
        let Some(reads) = self.groups.get_mut(&group) else { return Ended::default() };
        let Some(at) = reads.iter().position(|shared| shared.leader == poll) else {
            return Ended::default();
        };
        let shared = &mut reads[at];
        for waiting in &shared.waiting {
            self.waiting_at.remove(waiting);
        }
        let followers = mem::replace(&mut shared.followers, mem::take(&mut shared.waiting));
        let next = shared.followers.pop().map(|leader| (leader, shared.read.clone()));
        match &next {
            Some((leader, _)) => shared.leader = *leader,
            None if reads.len() > 1 => drop(reads.swap_remove(at)),
            None => drop(self.groups.remove(&group)),
        }
        Ended { followers, next }
    }

    /// Removes a poll that waits for the next read, and returns whether it did.
    pub(super) fn leave(&mut self, poll: u64, read: &KeyRequest) -> bool {
        let Some(at) = self.waiting_at.remove(&poll) else { return false };
        let mut reads = self.groups.get_mut(&Group::of(read)).into_iter().flatten();
        let shared = reads.find(|shared| shared.waiting.get(at) == Some(&poll));
        let waiting = &mut shared.expect("a waiting poll is at its index").waiting;
        waiting.swap_remove(at);
        if let Some(&moved) = waiting.get(at) {
            self.waiting_at.insert(moved, at);
        }
        true
    }

    /// Adapts the quorums of later reads to a new layout.
    pub(super) fn resize(&mut self, resize: Resize) {
        for shared in self.groups.values_mut().flatten() {
            shared.read.quorum = resize.quorum(shared.read.quorum);
        }
    }
}

impl Group {
    fn of(read: &KeyRequest) -> Self {
        Self { key: read.key.clone(), mode: read.mode, timeout: read.timeout }
    }
}

#[cfg(test)]
mod tests {
    use quorate_quorum::Quorum;

    use super::*;
    use crate::request::Action;

    fn quorum(n: usize, r: usize) -> Quorum {
        Quorum::new(n, r, n, false).unwrap()
    }

    fn read() -> KeyRequest {
        KeyRequest {
            commit_time: Default::default(),
            key: Key::new("cat").unwrap(),
            action: Action::Read,
            quorum: quorum(3, 2),
            mode: Mode::Plain,
            wait_for_owners: false,
            timeout: Duration::from_secs(1),
            scale: crate::request::TimeoutScale::FIXED,
            extras: None,
        }
    }

    /// Ends a read. Returns its followers, and the leader of the next read.
    fn end(reads: &mut SharedReads, poll: u64, read: &KeyRequest) -> (Vec<u64>, Option<u64>) {
        let Ended { followers, next } = reads.end(poll, read);
        (followers, next.map(|(leader, _)| leader))
    }

    #[test]
    fn only_polls_with_the_same_key_and_options_share_a_read() {
        let distinct = [
            read(),
            KeyRequest { key: Key::new("dog").unwrap(), ..read() },
            KeyRequest { quorum: quorum(3, 1), ..read() },
            KeyRequest { mode: Mode::Atomic, ..read() },
            KeyRequest { timeout: Duration::from_secs(2), ..read() },
        ];
        let mut reads = SharedReads::default();
        for (poll, read) in (0..).zip(&distinct) {
            assert!(reads.join(poll, read));
            assert!(!reads.join(poll + 10, read));
        }
        for (poll, read) in (0..).zip(&distinct) {
            assert_eq!(end(&mut reads, poll, read), (vec![], Some(poll + 10)));
            assert_eq!(end(&mut reads, poll + 10, read), (vec![], None));
        }
        assert!(reads.groups.is_empty() && reads.waiting_at.is_empty());
    }

    #[test]
    fn a_poll_can_leave_until_its_read_starts() {
        let mut reads = SharedReads::default();
        (0..6).for_each(|poll| _ = reads.join(poll, &read()));
        let left = [0, 1, 5, 1, 3].map(|poll| reads.leave(poll, &read()));
        assert_eq!(left, [false, true, true, false, true]);
        assert_eq!(end(&mut reads, 0, &read()), (vec![], Some(2)));
        assert!(!reads.leave(4, &read()));
        assert_eq!(end(&mut reads, 2, &read()), (vec![4], None));
    }

    #[test]
    fn reads_whose_quorums_become_equal_in_a_new_layout_keep_their_polls() {
        let mut reads = SharedReads::default();
        for (poll, r) in [(0, 1), (1, 2), (2, 1), (3, 2)] {
            reads.join(poll, &KeyRequest { quorum: quorum(3, r), ..read() });
        }
        reads.resize(Resize::between(quorum(3, 2), quorum(1, 1)));
        let resized = KeyRequest { quorum: quorum(1, 1), ..read() };
        assert!(reads.leave(3, &resized));
        assert_eq!(end(&mut reads, 1, &resized), (vec![], None));
        let next = reads.end(0, &resized).next;
        assert_eq!(next.map(|(leader, read)| (leader, read.quorum)), Some((2, resized.quorum)));
    }
}
