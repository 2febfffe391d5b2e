//! The results of one command's operations, until the command has its reply.

use smallvec::SmallVec;

use super::{announcements::Role, reads::PlainRead};
use crate::{
    Command, Completion, Operation, Plan, Reply, error,
    multi_operation::{MultiOperation, Scope},
    plan::{AcrossKeys, MAX_TOTAL_REPLY_BYTES, Replies},
};

const TOO_LARGE: Reply = error::fixed("ERR the reply exceeds 64 MiB; read fewer keys at once");

#[derive(Debug)]
pub(super) struct Progress {
    form: Form,
    /// The replies of each operation; `None` if they are too large, or cannot be delivered.
    replies: Option<SmallVec<Replies, 1>>,
    command_bytes: usize,
    reply_bytes: usize,
    reply_memory_bytes: usize,
    /// The number of operations that have not ended, and how many of those may write.
    pub(super) remaining: usize,
    pub(super) remaining_writes: usize,
    /// The reply that replaces those of the operations.
    failure: Option<Box<Reply>>,
    pub(super) may_have_written: bool,
    may_publish: bool,
    has_one_operation: bool,
    pub(super) role: Role,
}

/// How the replies of the operations are combined.
#[derive(Debug)]
enum Form {
    Plan(Plan),
    /// Each key counts as one operation.
    Read(PlainRead),
}

impl Progress {
    /// `operations` are those that were taken out of `plan`.
    pub(super) fn new(plan: Plan, operations: &[Operation], discards_replies: bool) -> Self {
        let operation_bytes: usize = operations.iter().map(Operation::size_bytes).sum();
        let command_bytes = plan.keyless_bytes() + operation_bytes;
        let may_publish = plan.publishes() || operations.iter().any(Operation::has_script);
        let mut progress = Self::with_form(Form::Plan(plan), operations.len(), command_bytes);
        progress.remaining_writes = operations.iter().filter(|it| !it.is_read_only()).count();
        progress.may_publish = may_publish;
        if discards_replies {
            progress.discard_replies();
        }
        progress
    }

    /// The transaction counts as one operation.
    pub(super) fn of_transaction(
        plan: Plan,
        operation: &MultiOperation,
        discards_replies: bool,
    ) -> Self {
        let may_publish = plan.publishes() || operation.has_script();
        let command_bytes = plan.keyless_bytes() + operation.memory_bytes();
        let mut progress = Self::with_form(Form::Plan(plan), 1, command_bytes);
        progress.remaining_writes = usize::from(!operation.is_read_only());
        progress.may_publish = may_publish;
        if discards_replies {
            progress.discard_replies();
        }
        progress
    }

    pub(super) fn plan(&mut self) -> &mut Plan {
        match &mut self.form {
            Form::Plan(plan) => plan,
            Form::Read(_) => unreachable!("a transaction has a plan"),
        }
    }

    /// The scope with which the only operation can become a transaction.
    pub(super) fn scope(&self) -> Option<&Scope> {
        match &self.form {
            Form::Plan(Plan { across_keys: Some(AcrossKeys::OnDemand(scope)), .. }) => Some(scope),
            _ => None,
        }
    }

    /// Whether the command is a plan with one operation, which a transaction can replace.
    pub(super) const fn has_one_operation(&self) -> bool {
        self.has_one_operation && matches!(self.form, Form::Plan(_))
    }

    pub(super) fn of_read(kind: PlainRead, keys: usize, command_bytes: usize) -> Self {
        Self::with_form(Form::Read(kind), keys, command_bytes)
    }

    #[inline]
    fn with_form(form: Form, operations: usize, command_bytes: usize) -> Self {
        let replies = match operations {
            1 => SmallVec::from([Replies::new()]),
            _ => (0..operations).map(|_| Replies::new()).collect(),
        };
        Self {
            form,
            replies: Some(replies),
            command_bytes,
            reply_bytes: 0,
            reply_memory_bytes: 0,
            remaining: operations,
            remaining_writes: 0,
            failure: None,
            may_have_written: false,
            may_publish: false,
            has_one_operation: operations == 1,
            role: Role::default(),
        }
    }

    pub(super) const fn command_bytes(&self) -> usize {
        self.command_bytes
    }

    pub(super) const fn memory_bytes(&self) -> usize {
        self.command_bytes + self.reply_memory_bytes
    }

    /// Whether an operation still has to run. Writes run even without a reply, so that a transaction is not left half done.
    pub(super) fn needs(&self, is_write: bool) -> bool {
        self.failure.is_none() && (self.replies.is_some() || is_write)
    }

    /// Whether the command has failed with an error after which clients retry.
    pub(super) fn is_retryable(&self) -> bool {
        !self.may_have_written && self.failure.as_deref().is_some_and(Reply::is_retryable)
    }

    /// Discards the replies, unless they may carry messages to publish.
    pub(super) fn discard_replies(&mut self) {
        if !self.may_publish {
            self.drop_replies();
        }
    }

    /// Whether the command has several operations left, and stopping them would leave nothing half done.
    pub(super) const fn is_split_read(&self) -> bool {
        self.remaining > 1
            && self.remaining_writes == 0
            && !self.may_have_written
            && !self.may_publish
    }

    /// Whether the command has begun with several operations, and some that write have not ended.
    pub(super) const fn is_split_write(&self) -> bool {
        !self.has_one_operation && self.remaining_writes > 0
    }

    /// Fails the command, so that its remaining operations are skipped.
    pub(super) fn abandon(&mut self, error: Reply) {
        self.failure.get_or_insert_with(|| Box::new(error));
        self.drop_replies();
    }

    fn drop_replies(&mut self) {
        self.replies = None;
        self.reply_memory_bytes = 0;
    }

    /// Records the end of an operation; `None` if it was not started.
    pub(super) fn finish(&mut self, index: usize, is_write: bool, completion: Option<Completion>) {
        self.remaining -= 1;
        self.remaining_writes -= usize::from(is_write);
        let Some(completion) = completion else { return };
        let failure = match completion {
            Completion::Applied(replies) => {
                self.may_have_written |= is_write;
                return self.keep(index, Replies::from_vec(replies));
            }
            Completion::WatchFailed => Reply::NullArray,
            Completion::Aborted(reply) | Completion::Rejected(reply) => reply,
            // A read may have been merged with a write.
            Completion::Unknown(cause) if !is_write => Reply::error("TRYAGAIN", cause),
            Completion::Unknown(cause) => {
                self.may_have_written = true;
                Reply::indeterminate(cause)
            }
        };
        self.failure.get_or_insert(Box::new(failure));
    }

    /// Records the end of the read of one key.
    pub(super) fn finish_read(&mut self, index: usize, reply: Result<Reply, Reply>) {
        self.remaining -= 1;
        match reply {
            Ok(reply) => self.keep(index, Replies::from([reply])),
            Err(failure) => _ = self.failure.get_or_insert(Box::new(failure)),
        }
    }

    pub(super) fn reply(self, execute: impl FnMut(&Command) -> Reply) -> Reply {
        let failure = match (self.failure, self.replies) {
            (None, Some(mut replies)) => {
                return match self.form {
                    Form::Plan(plan) => plan.assemble(replies, execute),
                    Form::Read(kind) => kind
                        .combine(replies.iter_mut().map(|it| it.pop().expect("one reply per key"))),
                };
            }
            (failure, _) => failure.map_or(TOO_LARGE, |it| *it),
        };
        if self.may_have_written { failure.after_partial_write() } else { failure }
    }

    fn keep(&mut self, index: usize, replies: Replies) {
        let Some(kept) = &mut self.replies else { return };
        let bytes: usize = replies.iter().map(Reply::size_bytes).sum();
        self.reply_bytes += bytes;
        // A single operation or transaction has been checked against its own limit, before it wrote anything.
        if self.command_bytes + self.reply_bytes > MAX_TOTAL_REPLY_BYTES && kept.len() > 1 {
            return self.drop_replies();
        }
        self.reply_memory_bytes += replies.iter().map(Reply::memory_bytes).sum::<usize>();
        kept[index] = replies;
    }
}
