//! The error replies that several commands share. Their texts are those of Redis 7.0, because
//! clients match on them.

use bytes::Bytes;

use crate::{ErrorKind, ErrorReply, Reply};

pub(crate) const RESULT_TOO_LARGE: Reply =
    fixed("OOM the result does not fit in the node's memory; use fewer keys");
pub(crate) const SYNTAX: Reply = fixed("ERR syntax error");
pub(crate) const WRONG_TYPE: Reply =
    fixed("WRONGTYPE Operation against a key holding the wrong kind of value");
pub(crate) const NOT_AN_INTEGER: Reply = fixed("ERR value is not an integer or out of range");
pub(crate) const NOT_A_FLOAT: Reply = fixed("ERR value is not a valid float");
pub(crate) const OVERFLOW: Reply = fixed("ERR increment or decrement would overflow");
pub(crate) const KEY_NOT_ALLOWED: Reply =
    fixed("NOPERM this user has no permissions to access one of the keys used as arguments");
pub(crate) const NO_SCRIPTING: Reply =
    fixed("ERR this node was built without the Cargo feature `scripting`, and cannot run scripts");

/// The maximum number of the client's bytes that an error quotes in one place.
const MAX_QUOTED_BYTES: usize = 128;

/// Why a command has failed, with the error for the client. The variant decides what happens to its script or transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CommandError {
    /// It exceeds a size limit that is lower than in Redis. Redis would have run it, so other commands may depend on it.
    SizeLimit(Reply),
    /// A script has called a command that is not available to it.
    Unavailable(Reply),
    /// A script that runs on one key has used another.
    OtherKey(Reply),
    /// Any other error. It has no effect on other commands.
    Other(Reply),
}

impl CommandError {
    pub(crate) fn into_reply(self) -> Reply {
        let (Self::SizeLimit(reply)
        | Self::Unavailable(reply)
        | Self::OtherKey(reply)
        | Self::Other(reply)) = self;
        reply
    }

    /// The reply of one of `count` commands that run together. A size limit aborts them all, because Redis would have run the command.
    pub(crate) fn into_reply_among(self, count: usize) -> Result<Reply, Reply> {
        match self {
            Self::SizeLimit(reply) if count > 1 => Err(reply),
            error => Ok(error.into_reply()),
        }
    }
}

impl From<Reply> for CommandError {
    fn from(reply: Reply) -> Self {
        Self::Other(reply)
    }
}

pub(crate) const fn fixed(text: &'static str) -> Reply {
    typed(ErrorKind::Command, text)
}

/// An error for a command that Redis would have executed.
pub(crate) const fn of_store(text: &'static str) -> Reply {
    typed(ErrorKind::Store, text)
}

pub(crate) const fn typed(kind: ErrorKind, text: &'static str) -> Reply {
    Reply::Error(ErrorReply { text: Bytes::from_static(text.as_bytes()), kind })
}

pub(crate) fn formatted(text: String) -> Reply {
    Reply::Error(text.into())
}

pub(crate) fn wrong_arity(name: &str) -> Reply {
    formatted(format!("ERR wrong number of arguments for '{name}' command"))
}

pub(crate) fn invalid_expiry(name: &str) -> Reply {
    formatted(format!("ERR invalid expire time in '{name}' command"))
}

pub(crate) fn no_permission(name: &str) -> Reply {
    formatted(format!("NOPERM this user has no permissions to run the '{name}' command"))
}

pub(crate) fn unsupported_option(option: &[u8]) -> Reply {
    quoting("ERR Unsupported option ", option, "")
}

/// The error for a subcommand that is not among the `known` ones, or has a wrong number of arguments.
pub(crate) fn subcommand(name: &str, subcommand: &[u8], known: &[&str]) -> Reply {
    if let Some(known) = known.iter().find(|it| it.as_bytes().eq_ignore_ascii_case(subcommand)) {
        return wrong_arity(&format!("{name}|{known}"));
    }
    let supported = format!("{name} {}", known.join(", ")).to_uppercase();
    quoting("ERR unknown subcommand '", subcommand, &format!("'. Quorate supports {supported}"))
}

/// An error that quotes one of the client's arguments.
pub(crate) fn quoting(before: &str, arg: &[u8], after: &str) -> Reply {
    let text = [before.as_bytes(), excerpt(arg, MAX_QUOTED_BYTES), after.as_bytes()];
    Reply::Error(text.concat().into())
}

/// Like [`quoting`], with two arguments between three texts.
pub(crate) fn quoting_two(texts: [&str; 3], first: &[u8], second: &[u8]) -> Reply {
    let [before, between, after] = texts.map(str::as_bytes);
    let [first, second] = [first, second].map(|it| excerpt(it, MAX_QUOTED_BYTES));
    Reply::Error([before, first, between, second, after].concat().into())
}

/// The error for invalid options of a subcommand.
pub(crate) fn subcommand_syntax(command: &str, subcommand: &[u8]) -> Reply {
    let help = format!("'. Try {} HELP.", command.to_uppercase());
    quoting("ERR unknown subcommand or wrong number of arguments for '", subcommand, &help)
}

pub(crate) fn unknown_command(name: &[u8], args: &[Bytes]) -> Reply {
    let mut quoted = Vec::new();
    for arg in args {
        let Some(room @ 1..) = MAX_QUOTED_BYTES.checked_sub(quoted.len()) else { break };
        quoted.extend([b"'", excerpt(arg, room), b"' "].concat());
    }
    let name = excerpt(name, MAX_QUOTED_BYTES);
    let text = [b"ERR unknown command '", name, b"', with args beginning with: ", &quoted];
    Reply::Error(text.concat().into())
}

/// The start of `bytes`, up to a NUL byte or the limit.
fn excerpt(bytes: &[u8], max_bytes: usize) -> &[u8] {
    &bytes[..bytes.iter().take(max_bytes).take_while(|byte| **byte != 0).count()]
}
