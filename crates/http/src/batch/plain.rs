//! The fallback to plain requests for the items of a batch that start late.
//!
//! A default request may wait for a lock for most of its timeout before it falls back. Items wait for earlier ones, so without this
//! the last items of a batch could have no time left.

use quorate_node::{Command, Consistency, Replicas, RequestOptions, RequestRules};

/// Makes `command` plain if it is a default request that would try to be atomic. Returns whether it has.
pub(super) fn fall_back(command: &mut Command, rules: &RequestRules) -> bool {
    let (options, is_write) = match command {
        Command::Read(read) if !read.siblings => (&mut read.options, false),
        Command::Write(write) if write.condition.is_none() && write.context.is_none() => {
            (&mut write.options, true)
        }
        _ => return false,
    };
    let mut as_read = *options;
    if is_write && let Ok(quorum) = rules.quorum(options, false) {
        // A write is atomic if a read of as many replicas is.
        as_read.r = Some(Replicas::Count(quorum.w()));
    }
    let falls_back = matches!(options.consistency, None | Some(Consistency::Quorum))
        && rules.may_read_fall_back(&as_read);
    if falls_back {
        make_plain(options, rules);
    }
    falls_back
}

/// Changes `options` to a plain request. The quorum stays the same for the default level, `quorum` and `atomic`.
pub(super) fn make_plain(options: &mut RequestOptions, rules: &RequestRules) {
    if matches!(rules.consistency(options), Some(Consistency::Quorum | Consistency::Atomic)) {
        options.r.get_or_insert(Replicas::Majority);
        options.w.get_or_insert(Replicas::Majority);
        options.sloppy = Some(false);
    }
    if options.consistency != Some(Consistency::Eventual) {
        options.consistency = Some(Consistency::Plain);
    }
}

#[cfg(test)]
mod tests {
    use quorate_node::{Level, ReadCommand, RequestSettings, WriteCommand};
    use quorate_quorum::Quorum;
    use quorate_record::Key;

    use super::*;
    use crate::params;

    #[test]
    fn only_default_requests_fall_back_and_they_keep_their_quorum() {
        let settings = RequestSettings::new(Quorum::new(3, 2, 2, true).unwrap());
        let (rules, key) = (RequestRules::new(settings, Level::NEWEST), Key::new("k").unwrap());
        let mut atomic = settings;
        atomic.is_atomic_by_default = true;
        let atomic = RequestRules::new(atomic, Level::NEWEST);
        for (query, expected) in [
            ("", [true, true]),
            ("consistency=quorum", [true, true]),
            ("w=1", [true, false]),
            ("r=1", [false, true]),
            ("consistency=atomic", [false, false]),
            ("consistency=plain", [false, false]),
        ] {
            let options = params::of_key(query).unwrap().options;
            let read = Command::Read(ReadCommand::new(key.clone()));
            let write = Command::Write(WriteCommand::new(key.clone(), None));
            for (mut command, expected) in [read, write].into_iter().zip(expected) {
                *command.options_mut().unwrap() = options;
                assert!(!fall_back(&mut command, &atomic), "{query}");
                assert_eq!(fall_back(&mut command, &rules), expected, "{query}");
                let after = command.options().unwrap();
                assert_eq!(rules.quorum(after, false), rules.quorum(&options, false), "{query}");
                assert!(!expected || after.consistency == Some(Consistency::Plain), "{query}");
            }
        }
    }
}
