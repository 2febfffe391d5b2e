//! `RENAME` as a sequence of atomic reads and conditional writes (`docs/design/redis.md`).
//!
//! An attempt reads the destination, reads the source, copies the value, and deletes the source.
//! Each write requires that its key is unchanged since the read. The delete decides the outcome:
//! only one client can delete a version, and by then the copy is durable. If the delete fails, the
//! attempt restores the destination.
//!
//! This is used where `RENAME` cannot be a transaction. A crash can leave the value under both keys, but
//! deleting before copying could lose it.

use std::time::Duration;

use quorate_record::{Key, Version};

use crate::{Reply, Value, error};

/// The number of attempts that are made however long they take.
const MIN_ATTEMPTS: u32 = 3;
/// The number of copies after which the command fails. Other clients can see each of them.
const MAX_COPIES: u32 = 8;
/// How often a write is tried while the store fails, once the destination may have changed.
const MAX_TRIES: u32 = 3;
/// The estimated time to copy, delete and restore: this many reads, and [`SYNC_TIME`].
const READS_PER_MOVE: u32 = 6;
const SYNC_TIME: Duration = Duration::from_millis(20);

const NO_SUCH_KEY: Reply = error::fixed("ERR no such key");
const SIBLINGS: Reply =
    error::of_store("ERR the key has several values; resolve its siblings first");
const CONTENDED: Reply =
    error::fixed("TRYAGAIN other clients keep writing these keys, and nothing was renamed");
const UNDONE: Reply = error::fixed("TRYAGAIN a write has failed, and nothing was renamed");

/// The value that an atomic read has returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionedValue {
    /// The value, or the newest sibling.
    pub value: Value,
    /// Its client-visible version.
    pub version: Version,
    /// Whether the key has other values too.
    pub has_siblings: bool,
}

/// The next step of a [`Rename`]. Any read or write can end in [`RenameEvent::Failed`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RenameAction {
    /// Read a key atomically, and report [`RenameEvent::Read`].
    Read(Key),
    /// Write a key, and report [`RenameEvent::Written`] or [`RenameEvent::Conflict`].
    Write {
        /// The key.
        key: Key,
        /// The version that its only value must have, or `None` if it must be absent.
        expected: Option<Version>,
        /// The new value, or `None` to delete the key.
        value: Option<Value>,
    },
    /// Delete all values of a key, and report the result as for a write.
    DeleteSiblings {
        /// The key.
        key: Key,
        /// The version that its newest value must have.
        newest: Version,
    },
    /// Wait for a random time of about one attempt, and report [`RenameEvent::Resumed`]. Without
    /// this, `RENAME a b` and `RENAME b a` would keep undoing each other.
    Pause,
    /// Reply to the client. The command has ended.
    Reply(Reply),
}

/// The result of a [`RenameAction`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RenameEvent {
    /// The value of the key, or `None` if it is absent.
    Read(Option<VersionedValue>),
    /// The write has succeeded with this version.
    Written(Version),
    /// The key did not have the expected version, and nothing was written.
    Conflict,
    /// The pause has ended.
    Resumed,
    /// The store has failed. Nothing was written, unless the error is `INDETERMINATE`.
    Failed(Reply),
    /// The write has failed with this `INDETERMINATE` error. If it takes effect, it has this version.
    InDoubt(Reply, Version),
}

/// The time at which a [`RenameAction`] has ended.
#[derive(Clone, Copy, Debug, Default)]
pub struct RenameTime {
    /// The clock by which values expire, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
    /// The duration of the action.
    pub elapsed: Duration,
    /// Whether the command's timeout has passed. That limits further attempts, but never interrupts one.
    pub is_overdue: bool,
}

/// One `RENAME`, from its first read to its reply.
#[derive(Clone, Debug)]
pub struct Rename {
    from: Key,
    to: Key,
    step: Step,
    /// The destination before the current attempt.
    previous: Option<VersionedValue>,
    attempts: u32,
    copies: u32,
    /// Whether siblings of the destination were deleted, which cannot be undone.
    has_deleted_siblings: bool,
}

#[derive(Clone, Debug)]
enum Step {
    ReadDestination,
    ReadSource,
    DeleteSiblings {
        newest: Version,
    },
    Copy {
        source: VersionedValue,
    },
    DeleteSource {
        source: VersionedValue,
        copy: Version,
    },
    /// Writes the destination's value again, so that a copy that is in doubt cannot take effect later.
    CancelCopy {
        copy: Version,
        tries: u32,
    },
    /// Repeats a delete that is in doubt. Unless that succeeds, the command fails with `error`.
    RepeatDelete {
        source: Version,
        error: Reply,
        tries: u32,
    },
    /// Afterward, the command fails with `error`, or else makes another attempt.
    Restore {
        copy: Version,
        error: Option<Reply>,
        tries: u32,
    },
    Pause,
    Done(Reply),
}

impl Rename {
    /// Starts to move the value of `from` to `to`.
    #[must_use]
    pub const fn new(from: Key, to: Key) -> Self {
        // The destination is read first. In the other order, a second RENAME could move a newer
        // value between the two reads, and the copy of the older value would destroy it.
        let step = Step::ReadDestination;
        Self { from, to, step, previous: None, attempts: 0, copies: 0, has_deleted_siblings: false }
    }

    /// The action whose result [`handle`](Self::handle) expects next.
    #[must_use]
    pub fn action(&self) -> RenameAction {
        let write = |key: &Key, expected, value: Option<&VersionedValue>| RenameAction::Write {
            key: key.clone(),
            expected,
            value: value.map(|it| it.value.clone()),
        };
        let previous = self.previous.as_ref();
        match &self.step {
            Step::ReadDestination => RenameAction::Read(self.to.clone()),
            Step::ReadSource => RenameAction::Read(self.from.clone()),
            &Step::DeleteSiblings { newest } => {
                RenameAction::DeleteSiblings { key: self.to.clone(), newest }
            }
            // An equal value is written too: it may be a copy that another RENAME is about to undo.
            Step::Copy { source } => write(&self.to, previous.map(|it| it.version), Some(source)),
            Step::DeleteSource { source, .. } => write(&self.from, Some(source.version), None),
            Step::CancelCopy { .. } => write(&self.to, previous.map(|it| it.version), previous),
            Step::RepeatDelete { source, .. } => write(&self.from, Some(*source), None),
            Step::Restore { copy, .. } => write(&self.to, Some(*copy), previous),
            Step::Pause => RenameAction::Pause,
            Step::Done(reply) if self.has_deleted_siblings => {
                RenameAction::Reply(reply.clone().after_partial_write())
            }
            Step::Done(reply) => RenameAction::Reply(reply.clone()),
        }
    }

    /// Handles the result of the current action.
    ///
    /// # Panics
    /// If the event is not a result of that action.
    pub fn handle(&mut self, event: RenameEvent, time: RenameTime) {
        use RenameEvent::{Conflict, Failed, InDoubt, Read, Resumed, Written};
        self.step = match (self.step.clone(), event) {
            (Step::ReadDestination, Read(previous)) => {
                self.previous = previous;
                Step::ReadSource
            }
            (Step::ReadSource, Read(None)) => Step::Done(NO_SUCH_KEY),
            (Step::ReadSource, Read(Some(source))) => self.first_write(source, time),
            (Step::DeleteSiblings { .. }, Written(_)) => {
                self.has_deleted_siblings = true;
                Step::ReadDestination
            }
            (Step::DeleteSiblings { .. } | Step::Copy { .. }, Conflict) => Step::ReadDestination,
            (Step::Copy { source }, Written(copy)) => {
                self.copies += 1;
                Step::DeleteSource { source, copy }
            }
            (Step::Copy { .. }, InDoubt(_, copy)) if self.previous.is_some() => {
                Step::CancelCopy { copy, tries: 1 }
            }
            (Step::Copy { .. }, InDoubt(_, copy)) | (Step::CancelCopy { copy, .. }, Conflict) => {
                Step::Restore { copy, error: Some(UNDONE), tries: 1 }
            }
            (Step::CancelCopy { .. }, Written(_)) => Step::Done(UNDONE),
            // In any other step, the version is of no use.
            (_, InDoubt(error, _)) => return self.handle(Failed(error), time),
            (Step::CancelCopy { copy, tries }, Failed(_)) if tries < MAX_TRIES => {
                Step::CancelCopy { copy, tries: tries + 1 }
            }
            (Step::DeleteSource { .. } | Step::RepeatDelete { .. }, Written(_)) => {
                Step::Done(Reply::OK)
            }
            (Step::DeleteSource { source, copy }, Conflict) => self.undo(&source, copy, None),
            // If the delete may still take effect, the copy has to stay.
            (Step::DeleteSource { source, copy }, Failed(error))
                if !error.has_code("INDETERMINATE") =>
            {
                self.undo(&source, copy, Some(error))
            }
            (Step::DeleteSource { source, .. }, Failed(error)) => {
                Step::RepeatDelete { source: source.version, error, tries: 1 }
            }
            (Step::RepeatDelete { source, error, tries }, Failed(_)) if tries < MAX_TRIES => {
                Step::RepeatDelete { source, error, tries: tries + 1 }
            }
            (Step::RepeatDelete { error, .. }, Failed(_) | Conflict) => Step::Done(error),
            (Step::Restore { error, .. }, Written(_)) => error.map_or(Step::Pause, Step::Done),
            // Another client may have consumed the copy, so another attempt could duplicate it.
            (Step::Restore { .. }, Conflict) => Step::Done(Reply::indeterminate(
                "the value was not moved, but may have been copied to the new key",
            )),
            (Step::Restore { copy, error, tries }, Failed(_)) if tries < MAX_TRIES => {
                Step::Restore { copy, error, tries: tries + 1 }
            }
            (Step::Restore { .. } | Step::CancelCopy { .. }, Failed(error)) => {
                Step::Done(error.after_partial_write())
            }
            (Step::Pause, Resumed) => Step::ReadDestination,
            (_, Failed(error)) => Step::Done(error),
            (step, event) => panic!("{event:?} is not a result of {step:?}"),
        };
    }

    /// The step after both keys have been read.
    fn first_write(&mut self, source: VersionedValue, time: RenameTime) -> Step {
        self.attempts += 1;
        if self.from == self.to {
            Step::Done(Reply::OK)
        } else if source.has_siblings {
            Step::Done(SIBLINGS)
        } else if self.copies >= MAX_COPIES || (time.is_overdue && self.attempts > MIN_ATTEMPTS) {
            Step::Done(CONTENDED)
        } else if self.previous.is_some() && expires_during_move(&source.value, time) {
            // An expired copy cannot be told from a deleted one, so it could not be undone.
            Step::Pause
        } else if let Some(previous) = self.previous.as_ref().filter(|it| it.has_siblings) {
            // A key with siblings matches no version, so a conditional write cannot replace them.
            Step::DeleteSiblings { newest: previous.version }
        } else {
            Step::Copy { source }
        }
    }

    /// The step after a delete that certainly had no effect.
    fn undo(&self, source: &VersionedValue, copy: Version, error: Option<Reply>) -> Step {
        if self.previous.as_ref().is_some_and(|previous| previous.value == source.value) {
            error.map_or(Step::Pause, Step::Done)
        } else {
            Step::Restore { copy, error, tries: 1 }
        }
    }
}

/// Whether a value is likely to expire before it has moved. `read` is the time of its read.
fn expires_during_move(value: &Value, read: RenameTime) -> bool {
    let left = value.expires_ms.map(|ms| Duration::from_millis(ms.saturating_sub(read.unix_ms)));
    left.is_some_and(|left| left <= read.elapsed * READS_PER_MOVE + SYNC_TIME)
}

#[cfg(test)]
mod tests;
