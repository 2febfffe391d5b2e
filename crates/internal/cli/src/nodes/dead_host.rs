//! Skips dead hosts quickly in commands that try addresses one at a time.

use std::time::Duration;

use quorate_client::{ClientError, internal::first_to_accept};
use tokio::time::{Instant, sleep};

/// A request that finishes sooner causes no further connection.
const CHECK_AFTER: Duration = Duration::from_millis(100);

/// Runs a read-only `request` to the first of `addrs`. It times out early if that address accepts no connection while another one
/// does, which then moves to the second place.
pub(crate) async fn unless_dead<T>(
    addrs: &mut [impl AsRef<str>],
    request: impl Future<Output = Result<T, ClientError>>,
) -> Result<T, ClientError> {
    let start = Instant::now();
    let listed = addrs.iter().map(|it| it.as_ref().to_owned()).collect();
    let accepted = async {
        sleep(CHECK_AFTER).await;
        first_to_accept(listed).await
    };
    tokio::select! {
        biased;
        outcome = request => outcome,
        Some(other @ 1..) = accepted, if addrs.len() > 1 => {
            addrs[1..=other].rotate_right(1);
            let ms = start.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
            Err(ClientError::TimedOut { after: Duration::from_millis(ms) })
        }
    }
}
