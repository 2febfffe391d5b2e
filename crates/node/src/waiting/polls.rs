//! Long polls.
//!
//! A poll reads its key. While the result is what the client knows, it [watches](crate::waiting::waits) the key on all owners and then
//! reads again. The reply is always the result of an ordinary read, so it has the consistency that the client asked for.

use std::time::{Duration, Instant};

use quorate_planted::planted;
use quorate_quorum::Condition;
use quorate_record::{Key, Record, Version};

use super::shared_reads::SharedReads;
use crate::{
    Capacity, Refusal, Rejection, Reply,
    context::{
        Context,
        ids::IdMap,
        quorums::Resize,
        waiters::{StepWaiter, WaitingTimer},
    },
    request::KeyRequest,
};

/// An owner may have stored a record that reads do not return yet. The pause before the next read starts at this duration,
/// and doubles while watches keep ending at once.
const MIN_PAUSE: Duration = Duration::from_millis(5);
const MAX_PAUSE: Duration = Duration::from_millis(200);

/// A poll reads at least this often, in case a watch or its response was lost.
pub(super) const MAX_WATCH: Duration = Duration::from_secs(10);

/// The open long polls, by request id.
#[derive(Debug, Default)]
pub(crate) struct Polls {
    open: IdMap<Poll>,
    reads: SharedReads,
    is_stopping: bool,
}

#[derive(Debug)]
struct Poll {
    read: KeyRequest,
    known: Condition<Version>,
    until: Instant,
    pause: Duration,
    state: State,
    /// Whether a read has succeeded.
    has_read: bool,
    is_cancelled: bool,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Reading,
    Watching { since: Instant },
    Pausing { until: Instant },
}

/// What the node has to do next for a poll. The reply to either step goes to [`Polls::step_ended`].
#[derive(Debug)]
pub(crate) enum PollStep {
    Read(KeyRequest),
    Watch { key: Key, above: Option<Version>, timeout: Duration },
}

impl Polls {
    pub(crate) fn len(&self) -> usize {
        self.open.len()
    }

    /// Opens a poll that repeats `read`. The caller starts the first read.
    pub(crate) fn open(
        &mut self,
        request: u64,
        read: KeyRequest,
        known: Condition<Version>,
        wait: Duration,
        cx: &mut Context<'_>,
    ) -> Result<(), Rejection> {
        if cx.is_full(Capacity::Polls, self.open.len()) {
            return Err(Rejection::TooManyPolls);
        }
        let until = cx.now.instant + wait;
        let pause = MIN_PAUSE;
        let state = State::Reading;
        let poll = Poll { read, known, until, pause, state, has_read: false, is_cancelled: false };
        self.open.insert(request, poll);
        cx.capture_replies(request, StepWaiter::Poll);
        Ok(())
    }

    /// A read or a watch has ended. Returns the steps to start, each with its poll.
    pub(crate) fn step_ended(
        &mut self,
        request: u64,
        reply: Reply,
        cx: &mut Context<'_>,
    ) -> impl Iterator<Item = (u64, PollStep)> + use<> {
        let ended = self.open.get(&request).map(|poll| self.reads.end(request, &poll.read));
        let ended = ended.unwrap_or_default();
        for follower in ended.followers {
            cx.reply(follower, reply.clone());
        }
        let own = self.next_step(request, reply, cx).map(|step| (request, step));
        ended.next.map(|(leader, read)| (leader, PollStep::Read(read))).into_iter().chain(own)
    }

    fn next_step(&mut self, request: u64, reply: Reply, cx: &mut Context<'_>) -> Option<PollStep> {
        let poll = self.open.get_mut(&request)?;
        let now = cx.now.instant;
        let mut is_waiting = now < poll.until;
        planted!(PollEndsEarly, is_waiting &= !poll.has_read);
        let is_over = match (&reply, poll.state) {
            (_, State::Watching { .. }) => false,
            (Reply::Read(read), _) => !is_waiting || !poll.knows(read.receipt.found.as_ref()),
            // The client has asked to wait, so a busy node is no reason to fail yet.
            (reply, _) => !(is_waiting && poll.has_read && is_overload(reply)),
        };
        if is_over {
            return self.end(request, reply, cx);
        }
        if poll.is_cancelled || self.is_stopping {
            let why = if poll.is_cancelled { Rejection::Cancelled } else { Rejection::Stopping };
            return self.end(request, why.into(), cx);
        }
        match (reply, poll.state) {
            (_, State::Watching { since }) if now >= since + poll.pause => {
                poll.pause = MIN_PAUSE;
                self.read_again(request)
            }
            (Reply::Read(read), _) => Some(poll.watch(read.receipt.found.as_ref(), cx)),
            _ => {
                poll.pause = (2 * poll.pause).min(MAX_PAUSE);
                let until = (now + poll.pause).min(poll.until.max(now));
                poll.state = State::Pausing { until };
                cx.set_timer(until, WaitingTimer::Poll(request));
                None
            }
        }
    }

    /// Returns the next read of a poll, unless it will share that of another one.
    pub(crate) fn read_again(&mut self, request: u64) -> Option<PollStep> {
        let poll = self.open.get_mut(&request)?;
        poll.state = State::Reading;
        self.reads.join(request, &poll.read).then(|| PollStep::Read(poll.read.clone()))
    }

    /// Ends a poll whose client has gone, as soon as its current step ends.
    pub(crate) fn cancel(&mut self, request: u64, cx: &mut Context<'_>) {
        let Some(poll) = self.open.get_mut(&request) else { return };
        poll.is_cancelled = true;
        self.end_if_idle(request, Rejection::Cancelled, cx);
    }

    /// Ends all polls as soon as their current steps end. Returns their ids.
    pub(crate) fn stop(&mut self, cx: &mut Context<'_>) -> Vec<u64> {
        self.is_stopping = true;
        let mut requests: Vec<u64> = self.open.keys().copied().collect();
        requests.sort_unstable();
        for &request in &requests {
            self.end_if_idle(request, Rejection::Stopping, cx);
        }
        requests
    }

    /// Adapts the quorums of later reads to a new layout.
    #[expect(clippy::iter_over_hash_type, reason = "the order has no effect")]
    pub(crate) fn resize(&mut self, resize: Resize) {
        self.reads.resize(resize);
        for poll in self.open.values_mut() {
            poll.read.quorum = resize.quorum(poll.read.quorum);
        }
    }

    /// Ends a poll that has no read and no watch in progress.
    fn end_if_idle(&mut self, request: u64, why: Rejection, cx: &mut Context<'_>) {
        let Some(poll) = self.open.get(&request) else { return };
        match poll.state {
            State::Pausing { until } => cx.clear_timer(until, WaitingTimer::Poll(request)),
            State::Reading if self.reads.leave(request, &poll.read) => {}
            State::Reading | State::Watching { .. } => return,
        }
        self.end(request, why.into(), cx);
    }

    fn end(&mut self, request: u64, reply: Reply, cx: &mut Context<'_>) -> Option<PollStep> {
        self.open.remove(&request);
        cx.final_reply(request, reply);
        None
    }
}

impl Poll {
    /// Whether the client already knows this result of a read.
    fn knows(&self, found: Option<&Record>) -> bool {
        let is_version_known = matches!(self.known, Condition::AnyOf(_));
        let found = found.filter(|record| !record.is_absent() || is_version_known);
        let name = found.map(|record| record.attributes().name.unwrap_or(record.version));
        // A client that has seen an earlier repeated delete is woken once.
        let absent_since = found.and_then(Record::absent_since);
        self.known.holds(name.as_ref())
            || absent_since.is_some_and(|it| self.known.holds(Some(&it)))
    }

    /// Waits for a newer record than `found`, or until it expires.
    fn watch(&mut self, found: Option<&Record>, cx: &Context<'_>) -> PollStep {
        let now = cx.now.instant;
        self.state = State::Watching { since: now };
        self.has_read = true;
        let mut expires_in = found.and_then(Record::visible_expiry_ms).map(|expiry_ms| {
            Duration::from_millis(expiry_ms.saturating_sub(cx.unix_ms())) + MIN_PAUSE
        });
        planted!(PollIgnoresExpiry, expires_in = None);
        let left = self.until.saturating_duration_since(now).min(MAX_WATCH);
        PollStep::Watch {
            key: self.read.key.clone(),
            above: found.map(|record| record.version),
            timeout: expires_in.map_or(left, |expires_in| expires_in.min(left)),
        }
    }
}

fn is_overload(reply: &Reply) -> bool {
    match reply {
        Reply::Rejected(Rejection::Refused(why)) => *why == Refusal::Overloaded,
        Reply::Rejected(Rejection::NoMemory) => true,
        Reply::ReadFailed(failure) => failure.reason == Some(Refusal::Overloaded),
        _ => false,
    }
}
