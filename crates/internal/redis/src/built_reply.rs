//! Recognizes the large replies that neither the size of a request nor that of a value predicts (`docs/design/memory.md`).

use crate::{Command, Family};

/// A reply may exceed its request by this much without a reservation. The limits on running operations bound the sum.
const MAX_UNRESERVED_BYTES: usize = 16 << 10;

/// Whether these commands can have a reply that is far larger than they and their values are.
#[must_use]
pub fn may_build_reply(commands: &[Command]) -> bool {
    // Each read of a collection copies its elements.
    let reads_collection =
        |it: &&Command| !it.spec().is_write() && it.passes_over_value() != Some(0);
    commands.iter().filter(reads_collection).nth(2).is_some()
        || commands.iter().any(|command| {
            // A negative count repeats members, and a claim can repeat an id.
            command.spec().family() == Family::Script
                || command.spec().name() == "xclaim"
                || (matches!(command.spec().name(), "srandmember" | "hrandfield" | "zrandmember")
                    && command.args().get(2).is_some_and(|count| count.starts_with(b"-")))
        })
}

/// Whether these commands have built replies that need a reservation of their own. `value_bytes` is the size of a value that is
/// already accounted for, together with one copy.
#[must_use]
pub fn is_large_built_reply(commands: &[Command], reply_bytes: usize, value_bytes: usize) -> bool {
    is_large_reply(commands, reply_bytes, value_bytes) && may_build_reply(commands)
}

/// Like [`is_large_built_reply`], for commands that read pages. Any of those can have a reply of any size.
#[must_use]
pub fn is_large_reply(commands: &[Command], reply_bytes: usize, value_bytes: usize) -> bool {
    let excess_bytes = reply_bytes.saturating_sub(MAX_UNRESERVED_BYTES + 2 * value_bytes);
    excess_bytes > 0 && excess_bytes > commands.iter().map(Command::size_bytes).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_reply_that_its_value_does_not_explain_needs_a_reservation() {
        for (line, reply_bytes, value_bytes, expected) in [
            ("EVAL script 0", 1 << 20, 0, true),
            ("EVAL_RO script 1 k", 1 << 20, 9, true),
            ("SRANDMEMBER k -9999", 1 << 20, 9, true),
            ("EVAL script 0", MAX_UNRESERVED_BYTES + 1, 0, false),
            ("EVAL script 1 k", 1 << 20, 1 << 20, false),
            ("SRANDMEMBER k 9999", 1 << 20, 0, false),
        ] {
            let command = Command::new(line.split(' ').map(bytes::Bytes::from).collect()).unwrap();
            assert_eq!(
                is_large_built_reply(&[command], reply_bytes, value_bytes),
                expected,
                "{line}"
            );
        }
    }
}
