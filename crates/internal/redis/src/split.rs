//! Decides whether a request on several keys gives up atomicity after its transaction has failed (`docs/design/transactions.md`).

use quorate_planted::planted;

use crate::{Completion, Reply, multi_operation::MultiOperation};

/// Why a transaction or an operation has written nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cause {
    /// The store cannot run it as a transaction: it exceeds a limit on transactions, or one of its keys cannot be locked.
    NoTransaction,
    /// One of its commands exceeds a size limit that Redis does not have.
    CommandTooLarge,
    /// A disk or the memory for keys is full.
    NoSpace,
    /// Too few replicas of one of its keys can be reached.
    NoMajority,
    /// A timeout, overload, or anything else that would also stop its parts.
    Other,
}

/// A transaction that has written nothing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The reason.
    pub cause: Cause,
    /// The reply for the client, unless the request continues.
    pub error: Reply,
}

/// How a transaction has ended in the store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Ending {
    /// It was applied, and has one reply for each command.
    Applied(Vec<Reply>),
    /// A watched key has changed.
    WatchFailed,
    /// Nothing was written.
    Failed(Failure),
    /// It may have been applied, or may still be. The text is the cause.
    Unknown(String),
}

/// What a transaction was made from.
#[derive(Clone, Copy, Debug)]
pub enum Source<'a> {
    /// Several requests of one pipeline.
    Merged,
    /// One command, or one `MULTI`.
    Request(&'a MultiOperation),
    /// `RENAME` by itself. Its steps can replace siblings, and use the space that is reserved.
    Rename,
}

/// What happens to the requests of a transaction that has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    /// They get its error.
    Fail,
    /// Each runs by itself, because only some of them may be at fault.
    RetryAlone,
    /// It runs key by key, and is counted as split.
    Split,
}

impl Source<'_> {
    /// Decides how the requests continue.
    #[must_use]
    pub fn after(self, cause: Cause) -> Next {
        let may_split = match (self, cause) {
            (_, Cause::Other) => false,
            (Self::Merged, _) => return Next::RetryAlone,
            (_, Cause::CommandTooLarge | Cause::NoMajority) => false,
            (Self::Rename, _) => true,
            (Self::Request(it), Cause::NoTransaction) => {
                planted!(AnyTransactionSplits, return Next::Split);
                it.may_split()
            }
            (Self::Request(it), Cause::NoSpace) => it.may_split_for_space(),
        };
        if may_split { Next::Split } else { Next::Fail }
    }
}

impl Ending {
    /// A failure with this cause.
    #[must_use]
    pub const fn failed(cause: Cause, error: Reply) -> Self {
        Self::Failed(Failure { cause, error })
    }

    /// Converts a completion. `cause` is used only if it was aborted or rejected.
    #[must_use]
    pub fn new(completion: Completion, cause: Cause) -> Self {
        match completion {
            Completion::Applied(replies) => Self::Applied(replies),
            Completion::WatchFailed => Self::WatchFailed,
            Completion::Aborted(error) | Completion::Rejected(error) => Self::failed(cause, error),
            Completion::Unknown(cause) => Self::Unknown(cause),
        }
    }
}

/// Decides how the merged operations of one key continue after they have failed. `rejection` is the cause if they were rejected.
pub(crate) const fn after_operations(completion: &Completion, rejection: Cause) -> Next {
    match (completion, rejection) {
        (Completion::Aborted(_), _) | (Completion::Rejected(_), Cause::NoSpace) => Next::RetryAlone,
        _ => Next::Fail,
    }
}

impl From<Ending> for Completion {
    fn from(ending: Ending) -> Self {
        match ending {
            Ending::Applied(replies) => Self::Applied(replies),
            Ending::WatchFailed => Self::WatchFailed,
            Ending::Failed(Failure {
                cause: Cause::NoTransaction | Cause::CommandTooLarge,
                error,
            }) => Self::Aborted(error),
            Ending::Failed(Failure { error, .. }) => Self::Rejected(error),
            Ending::Unknown(cause) => Self::Unknown(cause),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Command, Database, multi_operation::Rights};

    fn request(line: &'static str, may_split: bool) -> MultiOperation {
        let command = Command::new(line.split(' ').map(Into::into).collect()).unwrap();
        let rights = Rights { prefix: "".into(), may_write: true };
        let mut operation =
            MultiOperation::new((Database::default(), rights), vec![command], Vec::new());
        operation.may_split = may_split;
        operation
    }

    #[test]
    fn a_request_is_split_only_if_that_is_allowed_and_can_help() {
        use Next::{Fail, RetryAlone, Split};
        let causes = [
            Cause::NoTransaction,
            Cause::CommandTooLarge,
            Cause::NoSpace,
            Cause::NoMajority,
            Cause::Other,
        ];
        for (source, expected) in [
            (Source::Merged, [RetryAlone, RetryAlone, RetryAlone, RetryAlone, Fail]),
            (Source::Request(&request("MSET a 1 b 2", true)), [Split, Fail, Fail, Fail, Fail]),
            (Source::Request(&request("DEL a b", true)), [Split, Fail, Split, Fail, Fail]),
            (Source::Request(&request("MSETNX a 1 b 2", false)), [Fail; 5]),
            (Source::Rename, [Split, Fail, Split, Fail, Fail]),
        ] {
            assert_eq!(causes.map(|it| source.after(it)), expected, "{source:?}");
        }
    }
}
