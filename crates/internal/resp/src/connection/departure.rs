//! Keeps commands from starting to commit for a client that has given up (`docs/design/redis.md`).
//!
//! That is a client which has waited for a reply for longer than `timeout_ms`, and has then closed the connection. Its library may have
//! sent the commands again. One that sends and closes at once wants them applied.

use std::time::Duration;

use quorate_redis::Host;
use tokio::{io::AsyncRead, task::yield_now, time::Instant};

use super::Connection;
use crate::lock;

/// A client's timeout must exceed the deadline of its commands by this.
const MARGIN: Duration = Duration::from_millis(400);
/// A large request can take this many timeouts more than a small one, in each of its two deadlines.
const LARGE_TIMEOUTS: u32 = 9;

/// What a connection knows of its client's patience.
#[derive(Debug)]
pub(super) struct Patience {
    /// When the client has last had a reply, or has sent a command while it was waiting for none.
    waiting_since: Instant,
    /// When the connection has last handled an event.
    last_event: Option<Instant>,
    /// Whether it reads ahead, because the end of the input may be behind further commands.
    is_looking_for_end: bool,
}

impl Patience {
    pub(super) fn new() -> Self {
        Self { waiting_since: Instant::now(), last_event: None, is_looking_for_end: false }
    }

    pub(super) const fn note_reply(&mut self, now: Instant) {
        self.waiting_since = now;
        self.is_looking_for_end = false;
    }

    pub(super) const fn look_for_end(&mut self) {
        self.is_looking_for_end = true;
    }

    pub(super) const fn is_looking_for_end(&self) -> bool {
        self.is_looking_for_end
    }
}

impl Connection<'_> {
    /// Notes an event. Returns whether the connection must [check its socket](Self::check_socket) before it continues, because it has not
    /// run for a whole timeout. The process may have hung, and then knows nothing yet of what its clients have done meanwhile.
    #[inline]
    pub(super) fn may_have_missed_end(&mut self, now: Instant) -> bool {
        let last_event = self.patience.last_event.replace(now);
        let is_late = last_event.is_none_or(|at| now > at + self.service.timeout);
        if self.has_commands() {
            return is_late && self.input.is_open();
        }
        let hung_since =
            is_late.then(|| lock(&self.service.availability).hung_since(now.into_std()));
        let hung_since = hung_since.flatten().map(Instant::from_std);
        if !self.input.is_at_end() {
            self.patience.note_reply(hung_since.unwrap_or(now));
        }
        hung_since.is_some() && self.input.is_open()
    }

    /// Reads what has arrived, after the runtime has polled the sockets.
    pub(super) async fn check_socket(&mut self, socket: &mut (impl AsyncRead + Unpin)) {
        yield_now().await;
        if self.client.is_authenticated() && self.has_room_for_requests() {
            self.input.read_available(socket, self.max_lookahead_bytes());
            if self.input.is_at_end() {
                self.input_ended();
            }
        }
    }

    /// When to [read ahead](Patience::look_for_end). That is early enough to tell a client that has closed at once from one that gives up.
    pub(super) fn look_for_end_at(&self) -> Option<Instant> {
        let is_needed = !self.input.is_empty() && self.input.is_open() && !self.pipeline.is_empty();
        (is_needed && !self.patience.is_looking_for_end)
            .then(|| self.patience.waiting_since + self.service.timeout / 2)
    }

    /// Stops the commands of a client that has closed its side, if it has given up.
    #[cold]
    pub(super) fn input_ended(&mut self) {
        let waited = self.patience.waiting_since.elapsed();
        if waited <= self.service.timeout || !(self.has_commands() || self.input.has_request()) {
            return;
        }
        if self.pipeline.has_open_write() && !self.pipeline.has_blocking() {
            self.log_timeout(waited);
        }
        self.pipeline.give_up();
        self.operations.abandon();
    }

    /// Logs the timeout that the client needs. With a shorter one its command never completes, and no error tells it why.
    fn log_timeout(&self, waited: Duration) {
        let mut needed = self.service.store.deadline(true).total();
        if waited > needed {
            needed = 2 * (needed + LARGE_TIMEOUTS * self.service.timeout);
        }
        self.client.note_limited(&format!(
            "a Redis client has given up on a write after {:.1} s; if that keeps happening, raise its timeout to {:.0} s",
            waited.as_secs_f64(),
            (needed + MARGIN).as_secs_f64().ceil(),
        ));
    }
}
