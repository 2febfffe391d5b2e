//! Merges requests into one command for the store.

use std::sync::Arc;

use quorate_record::Key;
use smallvec::SmallVec;

use super::{Pipeline, reads::PlainRead};
use crate::{Command, Grouping, MultiOperation, Operation, Plan, plan::Body};

/// The limits of a job with several requests.
pub(super) const MAX_JOB_BYTES: usize = 256 << 10;
pub(super) const MAX_JOB_KEYS: usize = 1_024;

/// The slots of the requests in a job, in order.
pub(super) type Members = SmallVec<u64, 1>;

/// Requests that the caller executes together, and then passes to [`Pipeline::end_job`].
#[derive(Debug)]
pub struct Job {
    /// The command for the store.
    pub work: Work,
    pub(super) members: Members,
}

/// What the store does for a [`Job`]. The keys are stored keys.
#[derive(Debug)]
pub enum Work {
    /// An atomic read, which costs less than an operation.
    Read(Key, PlainRead),
    /// Commands on one key.
    Operation(Key, Arc<Operation>),
    /// Commands on any keys.
    Transaction(Arc<MultiOperation>),
}

impl Work {
    /// The commands. A [`Read`](Self::Read) has none.
    #[must_use]
    pub fn commands(&self) -> &[Command] {
        match self {
            Self::Read(..) => &[],
            Self::Operation(_, operation) => operation.commands(),
            Self::Transaction(operation) => operation.commands(),
        }
    }

    /// Whether it runs a script.
    #[must_use]
    pub fn has_script(&self) -> bool {
        self.commands().iter().any(Command::is_script)
    }

    fn of_request(plan: &Plan) -> Self {
        match &plan.body {
            Body::OneKey(key, operation) => match PlainRead::of(operation) {
                Some(read) => Self::Read(key.clone(), read),
                None => Self::Operation(key.clone(), Arc::new(operation.clone())),
            },
            Body::Transaction(operation) => Self::Transaction(Arc::clone(operation)),
            Body::NoKey => unreachable!("it does not wait for the store"),
        }
    }

    /// `plans` begins with `first`, and all of them [may merge](Plan::may_merge).
    fn of_requests<'a>(first: &Plan, plans: impl Iterator<Item = &'a Plan> + Clone) -> Self {
        let commands = plans.clone().flat_map(Plan::commands).cloned();
        if let Body::OneKey(key, operation) = &first.body
            && plans.clone().all(|it| it.key() == Some(key))
        {
            let mut merged = Operation::empty(operation.key().clone());
            merged.commands.extend(commands);
            merged.forbids_writes = operation.forbids_writes;
            merged.is_batch = true;
            return Self::Operation(key.clone(), Arc::new(merged));
        }
        let scope = (first.scope.database, first.scope.rights.clone());
        let mut merged = MultiOperation::new(scope, commands.collect(), Vec::new());
        let only_reads =
            plans.clone().all(|it| it.key().is_some() && it.is_read_only() && !it.has_script());
        if only_reads {
            merged.grouping = Grouping::Reads;
        } else {
            let length = |it: &Plan| u32::try_from(it.commands().len()).expect("a job is small");
            merged.grouping = Grouping::Batch;
            merged.request_lengths = plans.map(length).collect();
        }
        Self::Transaction(Arc::new(merged))
    }
}

impl<T> Pipeline<T> {
    pub(super) fn job_of(&self, members: Members) -> Job {
        let first = &self.request(members[0]).plan;
        let work = match members[..] {
            [_] => Work::of_request(first),
            _ => Work::of_requests(first, members.iter().map(|it| &self.request(*it).plan)),
        };
        Job { work, members }
    }

    /// Takes back a job that has had no effect. It is the next to start.
    pub fn postpone(&mut self, job: Job) {
        self.take_back(&job.members);
        if self.has_given_up() {
            self.cancel_waiting();
        } else {
            self.ready.push_front(job.members);
        }
    }

    /// Ends a job, and returns the given requests to the queue.
    pub(super) fn take_back(&mut self, members: &[u64]) {
        self.running -= 1;
        members.iter().for_each(|it| self.request_mut(*it).is_running = false);
    }
}
