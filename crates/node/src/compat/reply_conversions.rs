//! Converts the former client requests and replies to and from [`Command`] and [`Reply`].

use super::{Action, ClientReply, ClientRequest, ConditionalReply, ExtensionAction};
use crate::{
    Command, Consistency, Operation, ReadCommand, ReadReply, Refusal, Rejection, Replicas, Reply,
    RequestOptions, WriteCommand, WriteReply,
};

impl From<ClientRequest> for Command {
    /// Converts to a command with all quorum options set explicitly, except for N.
    fn from(request: ClientRequest) -> Self {
        let ClientRequest { key, operation, quorum, atomic, wait_for_owners, timeout } = request;
        let options = RequestOptions {
            consistency: atomic.then_some(Consistency::Atomic),
            r: Some(Replicas::Count(quorum.r())),
            w: Some(Replicas::Count(quorum.w())),
            sloppy: Some(quorum.sloppy()),
            timeout: Some(timeout),
            ..RequestOptions::default()
        };
        let value = match operation {
            Operation::Get => return Self::Read(ReadCommand { options, ..ReadCommand::new(key) }),
            Operation::Put(value) => Some(value),
            Operation::Delete => None,
        };
        Self::Write(WriteCommand { wait_for_owners, options, ..WriteCommand::new(key, value) })
    }
}

impl From<ClientReply> for Reply {
    fn from(reply: ClientReply) -> Self {
        match reply {
            ClientReply::Written(Ok(receipt)) => Self::Written(WriteReply::new(receipt)),
            ClientReply::Written(Err(failure)) => {
                Self::WriteFailed { failure, version: None, is_conditional: false }
            }
            ClientReply::Read(Ok(receipt)) => {
                let mut read = ReadReply::new(receipt);
                read.decode_attributes();
                Self::Read(read)
            }
            ClientReply::Read(Err(failure)) => Self::ReadFailed(failure),
            ClientReply::Refused(Refusal::NotOwner) => Rejection::NotAMember.into(),
            ClientReply::Refused(why) => why.into(),
        }
    }
}

impl From<ConditionalReply> for Reply {
    fn from(reply: ConditionalReply) -> Self {
        match reply {
            ConditionalReply::Plain(reply) => (*reply).into(),
            ConditionalReply::Failed { current } => Self::ConditionFailed { current },
            ConditionalReply::Unfinished { failure, version } => {
                Self::WriteFailed { failure, version, is_conditional: true }
            }
        }
    }
}

impl TryFrom<Reply> for ClientReply {
    type Error = Box<Reply>;

    /// Converts the reply to a read or a write. Any other reply is returned as the error.
    fn try_from(reply: Reply) -> Result<Self, Box<Reply>> {
        Ok(match reply {
            Reply::Read(read) => Self::Read(Ok(read.receipt)),
            Reply::ReadFailed(failure) => Self::Read(Err(failure)),
            Reply::Written(written) => Self::Written(Ok(written.receipt)),
            Reply::WriteFailed { failure, .. } => Self::Written(Err(failure)),
            Reply::Rejected(Rejection::Refused(why)) => Self::Refused(why),
            Reply::Rejected(Rejection::NotAMember) => Self::Refused(Refusal::NotOwner),
            Reply::Rejected(Rejection::NoSpace(_)) => Self::Refused(Refusal::DiskFull),
            Reply::Rejected(
                Rejection::NoMemory
                | Rejection::ExceedsMemory { .. }
                | Rejection::StuckLock
                | Rejection::SavingLevel,
            ) => Self::Refused(Refusal::Overloaded),
            Reply::Rejected(Rejection::LostPage(_)) => Self::Refused(Refusal::Damaged),
            Reply::Rejected(_) => Self::Refused(Refusal::Malformed),
            other => return Err(Box::new(other)),
        })
    }
}

/// Whether the legacy API delivers this reply as an [`ExtensionAction`].
pub(super) fn is_extension(reply: &Reply) -> bool {
    matches!(
        reply,
        Reply::ConditionFailed { .. }
            | Reply::WriteFailed { is_conditional: true, .. }
            | Reply::Listed(_)
            | Reply::Upgrade(_)
            | Reply::Done
    )
}

/// # Panics
/// If the reply [is an extension](is_extension), or only a [`Command`] can cause it.
pub(super) fn action(request: u64, reply: Reply) -> Action {
    match reply {
        Reply::Replica(response) => {
            let response = response.try_into().expect("it responds to a former request");
            Action::Answer { request, response }
        }
        reply => {
            let reply = reply.try_into().expect("it replies to a read or write");
            Action::Reply { request, reply: Box::new(reply) }
        }
    }
}

/// # Panics
/// Unless the reply [is an extension](is_extension).
pub(super) fn extension_action(request: u64, reply: Reply) -> ExtensionAction {
    let reply = match reply {
        Reply::ConditionFailed { current } => ConditionalReply::Failed { current },
        Reply::WriteFailed { failure, version, .. } => {
            ConditionalReply::Unfinished { failure, version }
        }
        Reply::Listed(list) => return ExtensionAction::Listed { request, list },
        Reply::Upgrade(outcome) => return ExtensionAction::UpgradeEnded { request, outcome },
        Reply::Done => return ExtensionAction::Woken { request },
        other => unreachable!("{other:?} is no extension action"),
    };
    ExtensionAction::Reply { request, reply }
}
