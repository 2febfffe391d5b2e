//! Staggered connection attempts ("Happy Eyeballs", RFC 8305 §5), over the addresses of a name and over the nodes of a cluster.
//!
//! A connection attempt to a dead host hangs instead of failing, so the next address is tried in parallel.

use std::{collections::BTreeMap, future::poll_fn, task::Poll, time::Duration};

use tokio::time::timeout;

/// The head start of the first attempt. Each further delay is half as long, so even many dead addresses take about twice this.
const FIRST_DELAY: Duration = Duration::from_millis(250);
const MIN_DELAY: Duration = Duration::from_millis(5);

/// Returns the index and the result of the first attempt that succeeds, or else the error of attempt 0. The next attempt starts
/// when one fails, or in parallel after a delay.
///
/// # Panics
/// If there are no attempts.
pub(crate) async fn first_success<T, E>(
    attempts: Vec<impl Future<Output = Result<T, E>>>,
) -> Result<(usize, T), E> {
    let mut waiting = attempts.into_iter().enumerate();
    let mut running = Vec::new();
    let mut delay = FIRST_DELAY;
    let mut first_error = None;
    loop {
        running.extend(waiting.next().map(|(index, attempt)| (index, Box::pin(attempt))));
        if running.is_empty() {
            return Err(first_error.expect("there is an attempt"));
        }
        let finished = poll_fn(|cx| {
            for at in 0..running.len() {
                if let Poll::Ready(outcome) = running[at].1.as_mut().poll(cx) {
                    return Poll::Ready((running.remove(at).0, outcome));
                }
            }
            Poll::Pending
        });
        match timeout(if waiting.len() > 0 { delay } else { Duration::MAX }, finished).await {
            Ok((index, Ok(value))) => return Ok((index, value)),
            Ok((0, Err(error))) => first_error = Some(error),
            Ok((_, Err(_))) => {}
            Err(_) => delay = MIN_DELAY.max(delay / 2),
        }
    }
}

/// Reorders the indexes of nodes so that their hosts take turns. The first one stays first.
pub(crate) fn alternate_hosts<'a>(
    nodes: impl Iterator<Item = usize>,
    host_of: impl Fn(usize) -> &'a str,
) -> Vec<usize> {
    let mut counts = BTreeMap::<&str, usize>::new();
    let with_turn = |at| (*counts.entry(host_of(at)).and_modify(|it| *it += 1).or_default(), at);
    let mut turns: Vec<_> = nodes.map(with_turn).collect();
    turns.sort_by_key(|(turn, _)| *turn);
    turns.into_iter().map(|(_, at)| at).collect()
}

#[cfg(test)]
mod tests {
    use tokio::time::{Instant, sleep};

    use super::*;

    const DEAD: (u64, bool) = (1_000, false);

    /// Each attempt has a duration in milliseconds, and succeeds or fails. Returns the outcome and its time.
    async fn race(attempts: &[(u64, bool)]) -> (Result<usize, u64>, u128) {
        let attempt = |&(ms, succeeds): &(u64, bool)| async move {
            sleep(Duration::from_millis(ms)).await;
            if succeeds { Ok(()) } else { Err(ms) }
        };
        let start = Instant::now();
        let outcome = first_success(attempts.iter().map(attempt).collect()).await;
        (outcome.map(|(index, ())| index), start.elapsed().as_millis())
    }

    #[tokio::test(start_paused = true)]
    async fn the_next_attempt_starts_after_a_failure_or_a_delay() {
        assert_eq!(race(&[(200, true), (1, true)]).await, (Ok(0), 200));
        assert_eq!(race(&[(2, false), (1, true)]).await, (Ok(1), 3));
        assert_eq!(race(&[DEAD, (1, true)]).await, (Ok(1), 251));
        assert_eq!(race(&[(900, true), (1, false)]).await, (Ok(0), 900));
        assert_eq!(race(&[(2, false), DEAD]).await, (Err(2), 1_002));
    }

    #[tokio::test(start_paused = true)]
    async fn many_dead_addresses_take_less_than_a_second() {
        let (outcome, ms) = race(&[&[DEAD; 64][..], &[(1, true)]].concat()).await;
        assert!(outcome == Ok(64) && ms < 1_000, "{outcome:?} after {ms} ms");
    }

    #[test]
    fn hosts_take_turns() {
        assert_eq!(alternate_hosts(0..5, |at| ["b", "b", "b", "a", "a"][at]), [0, 3, 1, 4, 2]);
    }
}
