#![doc = include_str!("../README.md")]
#![expect(missing_docs, reason = "all items are internal")]

mod backlog;
mod bound;
mod context;
mod events;
mod handshake;
mod limit;
mod listener;
mod outage;
mod process;
mod protocol;
mod proxy_protocol;
mod redis_status;
mod reports;
mod settings;
mod stall;
mod throttle;
mod time_slices;
mod timing;
mod traffic;
pub use self::{
    bound::{Bound, ListenError, describe_peer},
    context::ClientContext,
    events::{Event, Events},
    handshake::log_failure,
    limit::{Limit, Permit},
    listener::{Listener, log_panic},
    outage::Outage,
    process::{MovableSocket, Placement, SharedProcess, Threads, serve_moved},
    protocol::{Handler, Protocol, Remote, Stream},
    redis_status::{CommandLabels, RedisStatus},
    reports::Report,
    settings::ListenerSettings,
    stall::{FULL_SOCKET_BYTES, MAX_STALL, MIN_PROGRESS_BYTES, Progress},
    throttle::Throttle,
    timing::{Operation, Outcome, RequestTimes},
    traffic::{Contention, LAST_COMMAND, Request, SAMPLE_EVERY, Traffic, merge_tops, value_bytes},
};
