#![doc = include_str!("../README.md")]
#![expect(missing_docs, reason = "all items are internal")]

mod context;
mod events;
mod handshakes;
mod listen;
mod outage;
mod process;
mod proxy_protocol;
mod redis_status;
mod reports;
mod settings;
mod stall;
mod throttle;
mod time_slices;
mod timing;
mod token_slots;
mod traffic;

/// Items for the other Quorate crates. They may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::{
        context::ClientContext,
        events::{Event, Events},
        handshakes::log_failure,
        listen::{Bound, ListenError, describe_peer, listen_backlog},
        outage::Outage,
        process::{MovableSocket, Placement, SharedProcess, Threads},
        proxy_protocol::client_addr,
        redis_status::{CommandLabels, RedisStatus},
        reports::Report,
        settings::ListenerSettings,
        stall::{MAX_STALL, MIN_PROGRESS_BYTES, Progress, limit_unsent},
        throttle::Throttle,
        time_slices::TimeSlices,
        timing::{Operation, Outcome, RequestTimes},
        token_slots::{NoSlot, TokenHash, TokenSlot, TokenSlots},
        traffic::{
            Contention, LAST_COMMAND, Request, SAMPLE_EVERY, Traffic, merge_tops, value_bytes,
        },
    };
}
