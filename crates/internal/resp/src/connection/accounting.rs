//! Reports the buffers of a connection to the node's ledger, and pauses the connection while they may not grow (`docs/design/memory.md`).
//!
//! A pipeline has one request in the ledger's queue at a time, so connections take turns. The timeout of that wait restarts whenever an
//! earlier request of the pipeline ends, so a long pipeline does not time out on its own backlog. If a client reads no replies, and
//! sends more commands than fit in memory, the remaining ones get `OOM`.

use std::{
    task::{Context, Poll},
    time::Duration,
};

use quorate_listener::{FULL_SOCKET_BYTES, MAX_STALL, MIN_PROGRESS_BYTES};
use quorate_node::{
    Node,
    internal::{Buffer, Holder, Pressure},
};
use quorate_redis::{Command, Reply, RequestLimits};
use quorate_runtime::internal::Lease;
use tokio::time::Instant;

use super::{Cause, Connection, READ_BYTES};
use crate::input::MAX_LOOKAHEAD_BYTES;

/// The memory that a connection may use without a reservation. Reservations change in steps of this size.
const OWN_BYTES: usize = 64 << 10;
/// A request of up to this size so far is assumed to end soon, so that it does not wait behind large ones.
const SMALL_REQUEST_BYTES: usize = 320 << 10;
/// How often a stalled connection checks whether others need its memory.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The reservations of a connection that exceeds its own memory.
pub(super) struct Buffers {
    requests: Meter,
    replies: Meter,
    messages: Meter,
    /// The size of the messages that count as replies, because their own share was full.
    borrowed_bytes: usize,
    /// The claim for a large request or `MULTI` that is arriving.
    upload: Option<Upload>,
    /// Whether operations may start although the memory for replies is full. That lasts until the replies have grown.
    has_turn: bool,
    stall_checked: Option<Instant>,
}

/// A reservation that follows the size of its buffer.
struct Meter {
    lease: Lease,
    /// The size that was last reported, and the pressure at that time.
    reported_bytes: usize,
    pressure: Pressure,
}

#[derive(Clone, Copy)]
struct Upload {
    /// Once this much is granted, the request needs no further claim.
    final_bytes: Option<usize>,
    /// When it is rejected if it is still waiting.
    deadline: Instant,
}

impl Meter {
    /// Returns whether the reservation has grown.
    fn report(&mut self, bytes: usize) -> bool {
        let earlier = self.reported_bytes;
        let bytes = rounded(bytes);
        if bytes != earlier {
            self.set(bytes);
        }
        bytes > earlier
    }

    fn set(&mut self, bytes: usize) {
        self.lease.set(bytes);
        self.reported_bytes = bytes;
        self.pressure = if bytes > OWN_BYTES { self.lease.pressure() } else { Pressure::Low };
    }
}

const fn rounded(bytes: usize) -> usize {
    (bytes + OWN_BYTES / 2) / OWN_BYTES * OWN_BYTES
}

impl Buffers {
    /// Completes when a claim is granted.
    pub(super) fn poll_granted(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.replies.lease.poll_granted(cx).is_ready() {
            self.has_turn = true;
            return Poll::Ready(());
        }
        self.requests.lease.poll_granted(cx)
    }

    /// Whether the connection may receive more. Without an upload, its requests free their memory by running.
    pub(super) fn has_room_for_requests(&self) -> bool {
        match self.upload {
            Some(_) => !self.requests.lease.is_waiting(),
            None => self.requests.pressure < Pressure::Full,
        }
    }

    pub(super) fn has_room_for_replies(&self) -> bool {
        self.replies.pressure < Pressure::Full
    }

    /// Returns whether there is room for the unread messages. A few large messages fill their share, so a
    /// subscriber that reads or had no backlog may borrow memory that no request needs.
    fn report_messages(&mut self, bytes: usize, is_reading: bool) -> bool {
        let had_backlog = self.messages.reported_bytes + self.borrowed_bytes > 0;
        self.borrowed_bytes = self.borrowed_bytes.min(bytes);
        let has_grown = self.messages.report(bytes - self.borrowed_bytes);
        if !has_grown || self.messages.pressure < Pressure::Exceeded {
            return true;
        }
        self.messages.set(0);
        let may_borrow =
            (is_reading || !had_backlog) && self.replies.lease.pressure() == Pressure::Low;
        self.borrowed_bytes = if may_borrow { bytes } else { 0 };
        may_borrow
    }

    fn allows_operations(&self) -> bool {
        self.has_room_for_replies() || self.has_turn
    }

    /// When the request that waits for memory is rejected, if there is one.
    pub(super) fn upload_deadline(&self) -> Option<Instant> {
        self.upload.filter(|_| self.requests.lease.is_waiting()).map(|it| it.deadline)
    }

    pub(super) fn next_stall_check(&self, stalled_since: Instant) -> Instant {
        self.stall_checked.map_or(stalled_since, |at| at.max(stalled_since)) + CHECK_INTERVAL
    }
}

impl Connection<'_> {
    /// Brings the reservations up to date, and asks for the memory that the connection needs next.
    #[inline]
    pub(super) fn account(&mut self) {
        let of_pubsub =
            self.pubsub.as_ref().map_or(0, |it| it.request_bytes() + it.message_bytes());
        let bytes =
            self.unplanned_bytes() + self.pipeline.size_bytes() + self.output.memory_bytes();
        let is_stuck = self
            .stalled_since
            .is_some_and(|it| !self.output.is_empty() && it.elapsed() >= MAX_STALL);
        match bytes + of_pubsub + if is_stuck { FULL_SOCKET_BYTES } else { 0 } {
            ..=OWN_BYTES => self.buffers = None,
            total_bytes => self.report_buffers(total_bytes),
        }
        self.operations.release_replies();
    }

    /// Sets how many operations the pipeline may run, and returns whether it may start any.
    #[inline]
    pub(super) fn reserve_operations(&mut self) -> bool {
        let may_start = self.may_start_operations();
        // All others wait for the connection whose turn it is, so it must not run at the pace of a full node.
        let has_turn = self.buffers.as_ref().is_some_and(|it| it.has_turn);
        let has_room = || {
            may_start && (has_turn || self.service.store.handle.inspect(Node::has_room_for_replies))
        };
        let count = self.slots.reserve_operations(
            self.client.holder,
            self.pipeline.running_and_wanted(),
            has_room,
        );
        self.pipeline.limit_running(count);
        may_start
    }

    pub(super) fn may_start_operations(&self) -> bool {
        self.may_start() && self.buffers.as_ref().is_none_or(|it| it.allows_operations())
    }

    /// Brings the reservation for the watched keys up to date. Without room, drops them all and returns `false`.
    #[inline]
    pub(super) fn reserve_watches(&mut self) -> bool {
        let bytes = self.session.watched_bytes().saturating_sub(OWN_BYTES);
        let fits = self.watch_memory.resize(Holder::SOLE, bytes);
        if !fits {
            self.client
                .note_limited("rejecting a WATCH, because the memory for watched keys is full");
            self.session.fail_watches();
            self.watch_memory.shrink_to(0);
        }
        fits
    }

    fn unplanned_bytes(&self) -> usize {
        self.input.memory_bytes()
            + self.held.as_ref().map_or(0, Command::size_bytes)
            + self.session.queued_bytes()
    }

    fn report_buffers(&mut self, total_bytes: usize) {
        let mut buffers = self.buffers.take().unwrap_or_else(|| self.new_buffers());
        let (published, backlog) =
            self.pubsub.as_ref().map_or((0, 0), |it| (it.request_bytes(), it.message_bytes()));
        let request_bytes = self.unplanned_bytes() + self.pipeline.request_bytes() + published;
        let message_bytes = backlog + self.output.message_bytes();
        self.report_requests(&mut buffers, request_bytes);
        let is_reading = self.pubsub.as_ref().is_some_and(|it| it.is_reading());
        if !buffers.report_messages(message_bytes, is_reading) {
            self.disconnect(&Cause::NoMemory);
        }

        let reply_bytes = total_bytes.saturating_sub(request_bytes + message_bytes);
        buffers.has_turn &= !buffers.replies.report(reply_bytes + buffers.borrowed_bytes);
        // Sending frees nothing more, so the replies that are left wait for further operations.
        if !buffers.allows_operations()
            && self.output.unsent_bytes() < READ_BYTES
            && !buffers.replies.lease.is_waiting()
        {
            let bytes = buffers.replies.reported_bytes + OWN_BYTES;
            buffers.replies.lease.claim(bytes, bytes);
        }
        self.buffers = Some(buffers);
    }

    fn new_buffers(&self) -> Box<Buffers> {
        let [requests, replies, messages] = [Buffer::Requests, Buffer::Replies, Buffer::Messages]
            .map(|buffer| {
                let lease = Lease::new(&self.service.store.handle, buffer, self.client.sender());
                Meter { lease, reported_bytes: 0, pressure: Pressure::Low }
            });
        Box::new(Buffers {
            requests,
            replies,
            messages,
            upload: None,
            borrowed_bytes: 0,
            has_turn: false,
            stall_checked: None,
        })
    }

    /// `bytes` is the size of all requests. The one that is incomplete cannot run, so it must claim its memory.
    fn report_requests(&self, Buffers { requests, upload, .. }: &mut Buffers, bytes: usize) {
        let incomplete_bytes = self.input.parser.skippable_bytes() + self.session.queued_bytes();
        if incomplete_bytes <= OWN_BYTES {
            match upload.take() {
                Some(_) => requests.set(rounded(bytes)),
                None => _ = requests.report(bytes),
            }
            return;
        }
        let lease = &mut requests.lease;
        if lease.is_waiting() && bytes < lease.bytes() {
            // Earlier requests have ended, and others may be waiting for their memory.
            lease.set(bytes);
            *upload = Some(Upload { final_bytes: None, deadline: Instant::now() });
        }
        if lease.is_waiting() || (upload.is_some() && bytes <= lease.bytes()) {
            return;
        }
        if upload.and_then(|it| it.final_bytes).is_some_and(|it| it <= lease.bytes())
            && !self.is_reading_ahead
        {
            return lease.set(bytes + OWN_BYTES);
        }
        let (announced_bytes, is_last) = self.input.parser.announced_bytes();
        let known_bytes = bytes + announced_bytes + OWN_BYTES;
        let max_rest =
            RequestLimits::AUTHENTICATED.max_request_bytes.saturating_sub(incomplete_bytes);
        let final_bytes = match self.session.is_in_multi() {
            false if is_last => Some(known_bytes),
            false if self.input.parser.has_one_value() => None,
            _ => (known_bytes > SMALL_REQUEST_BYTES).then(|| known_bytes.max(bytes + max_rest)),
        };
        lease.claim(bytes + OWN_BYTES, final_bytes.unwrap_or(known_bytes));
        *upload =
            Some(Upload { final_bytes, deadline: Instant::now() + self.service.max_memory_wait });
    }

    /// Makes the next request claim its own memory. It can be large before the connection reports its buffers again.
    pub(super) fn end_upload(&mut self) {
        if let Some(upload) = self.buffers.as_mut().and_then(|it| it.upload.as_mut())
            && !self.session.is_in_multi()
        {
            upload.final_bytes = None;
        }
    }

    /// Whether the next chunk that was read ahead may be parsed. It waits like input in the socket, because short arguments grow to
    /// many times their size. The wait ends with a grant, the upload's deadline or a reply of the node, and never depends on the client.
    pub(super) fn may_parse_backlog(&self) -> bool {
        if self.has_room_for_requests() || self.input.is_rejecting() {
            return true;
        }
        if !self.is_uploading() {
            return self.operations.is_idle();
        }
        let parser = &self.input.parser;
        let (_, is_last) = parser.announced_bytes();
        let keeps_size = !self.session.is_in_multi() && (is_last || parser.has_one_value());
        // A long backlog may itself hold the memory that the claim waits for. Only a few of them fit in the share.
        keeps_size || self.input.backlog_bytes() > MAX_LOOKAHEAD_BYTES
    }

    /// How far to read ahead for writes after a rejection. It is less under memory pressure, when many connections do that at once.
    pub(super) fn max_lookahead_bytes(&self) -> usize {
        let id = self.client.sender().id(0);
        match self.service.store.handle.inspect(|node| node.memory_pressure(Buffer::Requests, id)) {
            Pressure::Low => MAX_LOOKAHEAD_BYTES,
            _ => READ_BYTES,
        }
    }

    pub(super) fn is_uploading(&self) -> bool {
        self.buffers.as_ref().is_some_and(|it| it.upload.is_some())
    }

    /// Whether the last read ends a stall. A client cannot keep its replies or an upload in memory by sending a few bytes.
    pub(super) fn is_read_progress(&mut self) -> bool {
        if self.is_uploading() {
            self.input.take_received(MIN_PROGRESS_BYTES)
        } else {
            self.may_start() || (self.input.is_streaming() && !self.input.is_rejecting())
        }
    }

    /// Drops the request or the `MULTI` that has waited for memory in vain. The connection stays usable.
    pub(super) fn reject_upload(&mut self) {
        self.session.fail_transaction(Reply::NO_MEMORY);
        if self.input.parser.skippable_bytes() > OWN_BYTES {
            // Its `EXEC` may be in the same pipeline, and must not run unconditionally.
            if self.input.parser.is_named("watch") {
                self.session.fail_watches();
            }
            self.input.parser.skip_request();
        }
    }

    /// Lets a client finish sending a pipeline that does not fit. If the connection closed now, the client would repeat the writes that
    /// have run. It closes after the last reply, because a `SELECT` or `MULTI` may be among the rejected commands.
    pub(super) fn reject_rest(&mut self) {
        if self.input.is_rejecting() {
            return self.disconnect(&Cause::NoMemory);
        }
        self.client
            .note_limited("rejecting the rest of a Redis pipeline that does not fit in memory");
        self.input.reject_rest();
    }

    /// Frees the memory of this stalled connection if others need it. Only an incomplete request can go without the connection.
    pub(super) fn check_stall(&mut self) {
        let is_upload = self.is_uploading() && self.is_idle();
        let (Some(buffers), Some(since)) = (&mut self.buffers, self.stalled_since) else { return };
        // The sockets were polled when this check was due. Any time since then is the node's own delay.
        let has_stalled = buffers.next_stall_check(since) >= since + MAX_STALL;
        buffers.stall_checked = Some(Instant::now());
        let is_needed = |Meter { lease, .. }: &Meter| {
            // Connections that read ahead do not queue for memory, so a stalled upload is also rejected if the share is full.
            let is_wanted =
                || lease.is_wanted() || (is_upload && lease.pressure() >= Pressure::Full);
            lease.bytes() > 0
                && ((has_stalled && is_wanted()) || lease.pressure() == Pressure::Exceeded)
        };
        if ![&buffers.requests, &buffers.replies, &buffers.messages].into_iter().any(is_needed) {
            return;
        }
        if is_upload {
            self.client
                .note_limited("rejecting a stalled Redis request, because others need its memory");
            self.reject_upload();
        } else {
            self.disconnect(&Cause::NoMemory);
        }
    }
}
