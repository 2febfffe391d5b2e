//! Notices that a check of the disk does not finish.

use std::{pin::pin, time::Duration};

use tokio::time::timeout;

/// Waits for `check`. If that takes more than `limit_s` seconds, calls `set_hangs` with `true`, and with `false` once it finishes.
///
/// The seconds are counted one by one, so that a pause of the process is not taken for a hang.
pub async fn watch_for_hang(check: impl Future, limit_s: usize, mut set_hangs: impl FnMut(bool)) {
    let mut check = pin!(check);
    for _ in 0..limit_s {
        if timeout(Duration::from_secs(1), &mut check).await.is_ok() {
            return;
        }
    }
    set_hangs(true);
    check.await;
    set_hangs(false);
}
