//! Runs the requests of the jobs, and turns their replies into completions.
//!
//! The requests of flushes, fetches and surveys skip admission, even after a wait for memory, because the admitted requests may be
//! waiting for them.

mod barrier;

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use quorate_planted::planted;
use quorate_quorum::{Condition, GetError, PutError};
use quorate_record::{Key, NodeId, Record, Version};
use quorate_tree::NeededPage;

use self::barrier::Barrier;
use crate::{
    KeyList, ListRequest, PeerRequest, PeerResponse, Reply,
    api::{
        memory::Sender,
        step::{Step, StepOutcome, StepReply, StepResult},
        tree_keys::TREE_PREFIX,
    },
    context::{
        Context,
        ids::IdMap,
        pages::PageUser,
        trees::Job,
        waiters::{StepWaiter, Waiter},
    },
    request::{
        Action, KeyRequest, TimeoutScale, WriteExtras,
        header::{ClientOperation, Mode},
        participants::majorities,
        steps::Steps,
    },
};

/// No client waits for most of these requests, so they get the default timeout this many times.
///
/// Steps and reads get it as separate attempts, because they share the rounds of clients' keys. A round that has lost its messages
/// keeps all later operations waiting until its deadline.
const TIMEOUTS: u32 = 4;
/// The first listing of a store reads its whole log.
const LIST_TIMEOUT: Duration = Duration::from_secs(60);

/// Something that the node must start for the trees.
#[derive(Debug)]
pub(crate) enum Request {
    /// A request that skips admission, because the admitted ones may be waiting for it.
    Key(u64, KeyRequest),
    List(u64, ListRequest),
    Step(Box<ClientOperation>),
    /// A client's read must start again, once it has this much memory for its reply.
    ReadAgain {
        request: u64,
        body: KeyRequest,
        reply_bytes: usize,
    },
}

/// The result of a job's request.
#[derive(Debug)]
pub(super) enum Completion {
    /// The record of a key in its stored form, which may be a tombstone.
    Read(Key, Option<Record>),
    /// A majority has the write.
    Written(Key, Version),
    /// The condition of a write has not held. The key has this version, if it has a value.
    Kept(Key, Option<Version>),
    Applied(StepResult),
    Listed(KeyList),
    /// Majorities have the records or later ones. If that `was_needed`, a later one need not descend from the one in the request.
    Synced {
        was_needed: bool,
    },
    Loaded,
    Timer,
    /// A write or a step may still take effect.
    Failed,
}

#[derive(Debug, Default)]
pub(super) struct Io {
    /// By the id of the request or the call.
    open: IdMap<(Attempt, Option<Key>)>,
    loads: IdMap<Job>,
    barriers: IdMap<(Job, Barrier)>,
    steps: Steps<Attempt>,
    requests: VecDeque<Request>,
    completions: VecDeque<(Job, Completion)>,
}

#[derive(Clone, Copy, Debug)]
struct Attempt {
    job: Job,
    /// The number of attempts that may follow if this one runs out of time.
    retries: u32,
}

impl Attempt {
    const fn first(job: Job) -> Self {
        Self { job, retries: TIMEOUTS - 1 }
    }

    const fn only(job: Job) -> Self {
        Self { job, retries: 0 }
    }

    fn next(self) -> Option<Self> {
        Some(Self { retries: self.retries.checked_sub(1)?, ..self })
    }
}

/// Requests.
impl Io {
    /// Reads a key like a client's atomic read, which waits for a lock and deletes an expired value.
    pub(super) fn read(&mut self, job: Job, key: Key, cx: &mut Context<'_>) {
        self.send(Attempt::first(job), read_request(key, cx), cx);
    }

    /// Reads a key for a sweep, which deletes the pages that the key's root does not reach. A stale copy must never decide that.
    pub(super) fn read_root(&mut self, job: Job, key: Key, cx: &mut Context<'_>) {
        planted!(
            SweepReadsOneCopy,
            if cx.owners(quorate_ring::token(key.as_bytes())).contains(&cx.id) {
                return self.read_copy(job, key, cx.id, cx);
            }
        );
        self.read(job, key, cx);
    }

    /// Reads the copy that one node has.
    pub(super) fn read_copy(&mut self, job: Job, key: Key, from: NodeId, cx: &mut Context<'_>) {
        let id = cx.fresh_id();
        self.open.insert(id, (Attempt::only(job), Some(key.clone())));
        let within = cx.requests.timeout / 8;
        cx.call_within(
            within,
            from,
            PeerRequest::Get { key, known: None, from_hints: false },
            Waiter::Tree { id },
        );
    }

    /// Writes or deletes a key that never gets another value. That needs no round, only a majority without fallbacks.
    pub(super) fn write(&mut self, job: Job, key: Key, value: Option<Bytes>, cx: &mut Context<'_>) {
        self.send(Attempt::only(job), write_request(key, value, Mode::Plain, cx), cx);
    }

    /// Writes or deletes a key if it has the `expected` version, or no value.
    pub(super) fn replace(
        &mut self,
        job: Job,
        (key, expected): (Key, Option<Version>),
        value: Option<Bytes>,
        cx: &mut Context<'_>,
    ) {
        let condition = Some(expected.map_or(Condition::Absent, |it| Condition::AnyOf(vec![it])));
        let body = write_request(key, value, Mode::Atomic, cx);
        let extras = WriteExtras { condition, ..WriteExtras::default() }.boxed();
        self.send(Attempt::only(job), KeyRequest { extras, ..body }, cx);
    }

    pub(super) fn step(&mut self, job: Job, key: Key, step: Step, cx: &mut Context<'_>) {
        self.send_step(Attempt::first(job), key, step, cx);
    }

    /// Lists a page of the keys of all trees. It may be incomplete.
    pub(super) fn list_tree_keys(&mut self, job: Job, after: Option<Key>, cx: &mut Context<'_>) {
        self.list(job, ListRequest { after, ..list_request(TREE_PREFIX, cx) }, cx);
    }

    /// Lists a page of the keys that may have a root. It may be incomplete.
    pub(super) fn list_roots(
        &mut self,
        job: Job,
        prefix: &'static [u8],
        after: Option<Key>,
        cx: &mut Context<'_>,
    ) {
        self.list(job, ListRequest { after, wants_roots: true, ..list_request(prefix, cx) }, cx);
    }

    /// Waits until majorities have these records or later ones on their disks, whatever their sync policy is.
    pub(super) fn sync(&mut self, job: Job, records: Vec<(Key, Version)>, cx: &mut Context<'_>) {
        let id = cx.fresh_id();
        let barrier = Barrier::start(id, records, TIMEOUTS * cx.requests.timeout, cx);
        self.barriers.insert(id, (job, barrier));
        self.settle_barrier(id, cx);
    }

    /// Makes the load `id` hold these pages. [`Context::page_access`] has them after the completion.
    pub(super) fn load(&mut self, job: Job, id: u64, pages: Vec<NeededPage>, cx: &mut Context<'_>) {
        self.loads.insert(id, job);
        cx.load_pages(id, PageUser::Background, pages, None);
    }

    /// Ends a load, whether or not it is complete.
    pub(super) fn release(&mut self, id: u64, cx: &mut Context<'_>) {
        self.loads.remove(&id);
        cx.release_pages(id);
    }

    pub(super) fn read_again(&mut self, request: u64, body: KeyRequest, reply_bytes: usize) {
        self.requests.push_back(Request::ReadAgain { request, body, reply_bytes });
    }

    fn list(&mut self, job: Job, list: ListRequest, cx: &mut Context<'_>) {
        let id = self.open_request(Attempt::only(job), None, cx);
        self.requests.push_back(Request::List(id, list));
    }

    fn send_step(&mut self, attempt: Attempt, key: Key, step: Step, cx: &mut Context<'_>) {
        let timeout = TimeoutScale::for_bytes(cx.expected_bytes(&key)).timeout(cx.requests.timeout);
        self.steps.send_within(timeout, key, step, attempt, cx);
    }

    fn send(&mut self, attempt: Attempt, body: KeyRequest, cx: &mut Context<'_>) {
        let id = self.open_request(attempt, Some(body.key.clone()), cx);
        self.requests.push_back(Request::Key(id, body));
    }

    fn open_request(&mut self, attempt: Attempt, key: Option<Key>, cx: &mut Context<'_>) -> u64 {
        let id = Sender::NODE.id(cx.fresh_id());
        cx.capture_replies(id, StepWaiter::Tree);
        self.open.insert(id, (attempt, key));
        id
    }

    pub(super) fn poll_request(&mut self) -> Option<Request> {
        self.requests.pop_front().or_else(|| self.steps.poll().map(Request::Step))
    }
}

/// Results.
impl Io {
    pub(super) fn poll_completion(&mut self) -> Option<(Job, Completion)> {
        self.completions.pop_front()
    }

    pub(super) fn replied(&mut self, request: u64, reply: Reply, cx: &mut Context<'_>) {
        let (attempt, key) = self.open.remove(&request).expect("a request has one reply");
        if let (Reply::ReadFailed(failure), Some(key), Some(next)) = (&reply, &key, attempt.next())
            && (matches!(failure.error, GetError::TimedOut { .. }) || failure.is_contended())
        {
            return self.send(next, read_request(key.clone(), cx), cx);
        }
        let completion = match (reply, key) {
            (Reply::Read(read), Some(key)) => Completion::Read(key, read.receipt.found),
            (Reply::Written(write), Some(key)) => Completion::Written(key, write.receipt.version),
            (Reply::ConditionFailed { current, .. }, Some(key)) => Completion::Kept(key, current),
            (Reply::Listed(page), _) => Completion::Listed(page),
            _ => Completion::Failed,
        };
        self.completions.push_back((attempt.job, completion));
    }

    pub(super) fn step_ended(&mut self, id: u64, outcome: StepOutcome, cx: &mut Context<'_>) {
        let open = self.steps.end(id).expect("a step ends once");
        let completion = match (outcome, open.purpose.next()) {
            (Ok(StepReply::Applied(result)), _) => Completion::Applied(result),
            (Err(failure), Some(next))
                if matches!(failure.error, PutError::TimedOut { .. }) || failure.is_contended() =>
            {
                return self.send_step(next, open.key, open.step, cx);
            }
            _ => Completion::Failed,
        };
        self.completions.push_back((open.purpose.job, completion));
    }

    pub(super) fn loaded(&mut self, id: u64) {
        self.completions.extend(self.loads.remove(&id).map(|job| (job, Completion::Loaded)));
    }

    pub(super) fn call_ended(
        &mut self,
        id: u64,
        from: NodeId,
        response: Option<PeerResponse>,
        cx: &mut Context<'_>,
    ) {
        if let Some((_, barrier)) = self.barriers.get_mut(&id) {
            barrier.responded(from, response);
            return self.settle_barrier(id, cx);
        }
        let Some((Attempt { job, .. }, Some(key))) = self.open.remove(&id) else { return };
        self.completions.push_back(match response.as_ref().map(PeerResponse::counted) {
            Some(PeerResponse::Found(record)) => (job, Completion::Read(key, record.clone())),
            _ => (job, Completion::Failed),
        });
    }

    fn settle_barrier(&mut self, id: u64, cx: &Context<'_>) {
        if let Some(is_synced) = self.barriers[&id].1.outcome(cx) {
            let (job, Barrier { was_needed, .. }) = self.barriers.remove(&id).expect("it is open");
            self.completions.push_back((
                job,
                if is_synced { Completion::Synced { was_needed } } else { Completion::Failed },
            ));
        }
    }
}

/// An atomic read with the timeout of a client's.
pub(super) fn read_request(key: Key, cx: &Context<'_>) -> KeyRequest {
    let timeout = cx.requests.timeout;
    KeyRequest::new(key, Action::Read, majorities(cx), Mode::Atomic, timeout, TimeoutScale::DEFAULT)
}

fn list_request(prefix: &'static [u8], cx: &Context<'_>) -> ListRequest {
    ListRequest::new(Bytes::from_static(prefix), majorities(cx).r(), LIST_TIMEOUT)
}

/// A write or a delete that needs a majority.
fn write_request(key: Key, value: Option<Bytes>, mode: Mode, cx: &Context<'_>) -> KeyRequest {
    let action = value.map_or(Action::Delete, Action::Put);
    let timeout = TIMEOUTS * cx.requests.timeout;
    KeyRequest::new(key, action, majorities(cx), mode, timeout, TimeoutScale::FIXED)
}

/// The value of a record that a job has read, with the version for a condition.
pub(super) fn value_of(record: Option<Record>) -> Option<(Version, Bytes)> {
    let written = record?.as_written();
    Some((written.version, written.value?))
}
