//! An error reply, with the type that Quorate's own decisions depend on. Clients see only the text.

use std::ops::Deref;

use bytes::Bytes;

/// What an error says beyond its code, such as `ERR` or `TRYAGAIN`.
///
/// The numbers are stored with the results of operations.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum ErrorKind {
    /// Nothing: Redis would give it too, a script has made it, or the code says it all.
    #[default]
    Command = 0,
    /// The store cannot execute the command, or has a lower limit than Redis.
    Store = 1,
    /// The remedy is a higher `max_transaction_bytes`.
    TransactionLimit = 2,
    /// Like `TransactionLimit`, for the root of a collection.
    TransactionRootLimit = 3,
    /// An operation on one key exceeds a limit that may be higher in a transaction.
    OneKeyLimit = 4,
    /// Like `OneKeyLimit`, for the root of a collection.
    OneKeyRootLimit = 5,
    /// A script has run for too long.
    ScriptTimeout = 6,
    /// The node could not fetch a page of a collection in time.
    PageUnavailable = 7,
    /// A script has called a command that this release does not have.
    UnknownCommand = 8,
}

impl ErrorKind {
    pub(crate) const ALL: [Self; 9] = [
        Self::Command,
        Self::Store,
        Self::TransactionLimit,
        Self::TransactionRootLimit,
        Self::OneKeyLimit,
        Self::OneKeyRootLimit,
        Self::ScriptTimeout,
        Self::PageUnavailable,
        Self::UnknownCommand,
    ];
}

/// The content of a [`Reply::Error`](crate::Reply::Error). It dereferences to its text.
#[derive(Clone, Debug)]
pub struct ErrorReply {
    /// The code, a space and the message.
    pub text: Bytes,
    /// The type.
    pub kind: ErrorKind,
}

#[doc(hidden)] // the page would copy the docs of `Bytes`, whose links do not work there
impl Deref for ErrorReply {
    type Target = Bytes;

    fn deref(&self) -> &Bytes {
        &self.text
    }
}

impl<T: Into<Bytes>> From<T> for ErrorReply {
    fn from(text: T) -> Self {
        Self { text: text.into(), kind: ErrorKind::Command }
    }
}
