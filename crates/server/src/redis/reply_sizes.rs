//! Predicts the large replies that neither a command's size nor that of its key's value shows (decision 63).

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use quorate_redis::{Command, Family, Reply, internal::Workload};

/// Replies of up to this size are not remembered.
const MAX_SMALL_BYTES: usize = 64 << 10;
const MAX_REMEMBERED: usize = 1024;

/// The recent size of the replies of each script or command, while that is large.
#[derive(Default)]
pub(super) struct ReplySizes(Mutex<BTreeMap<Workload, usize>>);

impl ReplySizes {
    /// The expected size of the largest reply to these commands, or 0 if it is small.
    pub(super) fn expected_bytes(&self, commands: &[Command]) -> usize {
        let expected = |command| {
            let sizes = self.lock();
            if sizes.is_empty() { None } else { sizes.get(&workload(command)).copied() }
        };
        commands.iter().filter(|it| builds_reply(it)).filter_map(expected).max().unwrap_or(0)
    }

    /// Notes the sizes of the replies that commands have [built](builds_reply), and returns their sum. An estimate at most halves
    /// with each reply.
    pub(super) fn learn(&self, commands: &[Command], replies: &[Reply]) -> usize {
        let mut total_bytes = 0;
        for (command, reply) in commands.iter().zip(replies).filter(|it| builds_reply(it.0)) {
            let (bytes, mut sizes) = (reply.size_bytes(), self.lock());
            total_bytes += bytes;
            if bytes <= MAX_SMALL_BYTES && sizes.is_empty() {
                continue;
            }
            let workload = workload(command);
            let estimate = bytes.max(sizes.remove(&workload).unwrap_or(0) / 2);
            if estimate > MAX_SMALL_BYTES {
                if sizes.len() >= MAX_REMEMBERED {
                    sizes.clear();
                }
                sizes.insert(workload, estimate);
            }
        }
        total_bytes
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Workload, usize>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a short command can have a reply of any size, however small its key's value is. A negative count repeats members.
fn builds_reply(command: &Command) -> bool {
    command.spec().family() == Family::Script
        || (matches!(command.spec().name(), "srandmember" | "hrandfield" | "zrandmember")
            && command.args().get(2).is_some_and(|count| count.starts_with(b"-")))
}

fn workload(command: &Command) -> Workload {
    match command.spec().family() {
        Family::Script => Workload::of([command]),
        _ => Workload::of_script(None, command.spec().name().as_bytes()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE_BYTES: usize = 3 * MAX_SMALL_BYTES;

    fn command(line: &'static str) -> [Command; 1] {
        [Command::new(line.split(' ').map(bytes::Bytes::from).collect()).unwrap()]
    }

    fn large_reply() -> [Reply; 1] {
        [Reply::Bulk(vec![0; LARGE_BYTES].into())]
    }

    #[test]
    fn a_large_reply_is_expected_for_any_key_until_small_ones_follow() {
        for (first, same, other) in [
            ("EVAL large 1 a", "EVAL large 1 b", "EVAL small 1 a"),
            ("SRANDMEMBER a -9999", "SRANDMEMBER b -9999", "SRANDMEMBER a 1"),
        ] {
            let sizes = ReplySizes::default();
            let bytes = sizes.learn(&command(first), &large_reply());
            assert!(bytes >= LARGE_BYTES);
            assert_eq!(sizes.expected_bytes(&command(other)), 0);
            for expected in [bytes, bytes / 2, 0] {
                assert_eq!(sizes.expected_bytes(&command(same)), expected);
                sizes.learn(&command(same), &[Reply::Null]);
            }
        }
    }

    #[test]
    fn a_large_stored_value_says_nothing_about_other_keys() {
        let sizes = ReplySizes::default();
        assert_eq!(sizes.learn(&command("GET a"), &large_reply()), 0);
        assert_eq!(sizes.expected_bytes(&command("GET b")), 0);
    }
}
