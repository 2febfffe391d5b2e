//! The error replies that several commands share. Their texts are those of Redis 7.0, because
//! clients match on them.

use bytes::Bytes;

use crate::Reply;

pub(crate) const SYNTAX: Reply = fixed("ERR syntax error");
pub(crate) const WRONG_TYPE: Reply =
    fixed("WRONGTYPE Operation against a key holding the wrong kind of value");
pub(crate) const NOT_AN_INTEGER: Reply = fixed("ERR value is not an integer or out of range");
pub(crate) const NOT_A_FLOAT: Reply = fixed("ERR value is not a valid float");
pub(crate) const OVERFLOW: Reply = fixed("ERR increment or decrement would overflow");

/// The maximum number of the client's bytes that an error quotes in one place.
const MAX_QUOTED_BYTES: usize = 128;

pub(crate) const fn fixed(text: &'static str) -> Reply {
    Reply::Error(Bytes::from_static(text.as_bytes()))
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

pub(crate) fn unsupported_option(option: &[u8]) -> Reply {
    Reply::Error([b"ERR Unsupported option ", excerpt(option, MAX_QUOTED_BYTES)].concat().into())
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
