//! Limits the batches that run at once, so that their items leave request slots to other requests (`docs/design/memory.md`).
//!
//! A batch waits before it is parsed, because its items take far more memory than their JSON. So does a long transaction.

use quorate_listener::{Limit, Permit};
use quorate_node::internal::{Holder, Lane, Quota, TokenId};

use super::MAX_RUNNING;

/// No valid item is shorter.
const MIN_ITEM_BYTES: usize = r#"{"op":"get","key":"k"}"#.len();

/// The items of batches may take three quarters of the request slots, and those of one holder half.
pub(crate) fn limit(max_in_flight: usize) -> Limit {
    let reserve = max_in_flight / 4;
    Limit::new(Quota { total: (2 * reserve).max(MAX_RUNNING) + reserve, reserve })
}

/// Waits until any batch with a body of this size may run. Short ones do not wait behind long ones, which may contend for a key.
pub(crate) async fn take(limit: &Limit, token: TokenId, body_bytes: usize) -> Permit {
    let slots = (body_bytes / MIN_ITEM_BYTES).min(MAX_RUNNING);
    let lane = if slots < MAX_RUNNING { Lane::Ordinary } else { Lane::Batch };
    limit.take(Holder::new(token, lane), slots).await
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn take_all(limit: &Limit, token: TokenId) -> Vec<Permit> {
        std::iter::from_fn(|| take(limit, token, 10_000).now_or_never()).collect()
    }

    #[test]
    fn long_batches_leave_slots_to_other_tokens_and_to_short_ones() {
        let limit = limit(4_096);
        let running = [1, 2].map(|token| take_all(&limit, token));
        assert_eq!(running.each_ref().map(Vec::len), [64, 16]);
        let mut waiting = Box::pin(take(&limit, 1, 10_000));
        assert!(waiting.as_mut().now_or_never().is_none());
        assert!(take(&limit, 1, 200).now_or_never().is_some());
    }

    #[test]
    fn one_batch_runs_with_any_limit() {
        assert_eq!(take_all(&limit(1), 1).len(), 1);
    }
}
