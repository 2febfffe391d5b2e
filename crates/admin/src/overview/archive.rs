//! How far the archive of `quorate backup --follow` is behind, and the warnings about it.

use std::time::Duration;

use quorate_client::internal::{ArchiveView, BaseState, NO_BASE_S};

use crate::{last_backup::is_in_future, pages::View};

/// How far the archive may be behind, beyond the write grace period that every follower waits for.
const MAX_LAG: Duration = Duration::from_secs(60);

impl View<'_> {
    /// `None` without a follower, or before its first base.
    pub(super) fn archive(&self) -> Option<ArchiveView> {
        let complete_s =
            self.environment.last_backup.archive_complete_s().filter(|it| *it != NO_BASE_S)?;
        Some(judge(complete_s, self.node.unix_ms(self.now), self.config.write_grace()))
    }

    pub(super) fn stalled_archive(&self) -> Option<String> {
        if self.environment.last_backup.archive_complete_s() == Some(NO_BASE_S) {
            return Some("The follower has not completed its first base, so nothing can be restored. See the log of `quorate backup --follow`. If it was retired on purpose, run `quorate backup --unfollow`.".to_owned());
        }
        if self.environment.last_backup.archive_base()? == BaseState::Missing {
            return Some("The archive has a gap: recent changes cannot be restored until its follower has completed a new base. See the log of `quorate backup --follow`, or start it. If it was retired on purpose, run `quorate backup --unfollow`.".to_owned());
        }
        self.archive()?.is_stalled.then(|| {
            "The archive has stalled, so recent changes cannot be restored. Start `quorate backup --follow`, or see its log. If it was retired on purpose, run `quorate backup --unfollow`.".to_owned()
        })
    }

    pub(super) fn failing_base(&self) -> Option<String> {
        (self.environment.last_backup.archive_base()? == BaseState::Failing).then(|| {
            "The follower cannot export a new base. Until it does, the archive keeps growing, and a gap in it does not end. See the log of `quorate backup --follow`, and check its free space.".to_owned()
        })
    }
}

fn judge(complete_s: u64, now_ms: u64, write_grace: Duration) -> ArchiveView {
    let behind_s = (now_ms / 1000).saturating_sub(complete_s);
    let is_behind = Duration::from_secs(behind_s) > MAX_LAG + write_grace;
    // A follower that runs would have replaced a time in the future.
    ArchiveView { complete_s, behind_s, is_stalled: is_behind || is_in_future(complete_s, now_ms) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_has_stalled_after_a_minute_and_the_write_grace_or_with_a_time_in_the_future() {
        let is_stalled =
            |complete_s| judge(complete_s, 1_000_000, Duration::from_secs(21)).is_stalled;
        assert_eq!([918, 919, 1_002, 5_000].map(is_stalled), [true, false, false, true]);
    }
}
