//! Replies, and their encoding in RESP2 and RESP3.

use std::{fmt::Display, time::Duration};

use bytes::{Bytes, BytesMut};

use crate::{ErrorKind, ErrorReply, float, pubsub::Deferred};

/// The protocol version of a connection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    /// The version that every connection starts with.
    #[default]
    Resp2,
    /// The version that `HELLO 3` selects.
    Resp3,
}

/// The reply to a command, independent of the protocol version.
#[derive(Clone, Debug)]
pub enum Reply {
    /// A simple string, such as `OK`. Line breaks are sent as spaces.
    Status(Bytes),
    /// An error that starts with its code, such as `ERR`. Line breaks are sent as spaces.
    Error(ErrorReply),
    /// An integer.
    Integer(i64),
    /// A binary string.
    Bulk(Bytes),
    /// Text for people, as `INFO` returns. A bulk string in RESP2.
    Verbatim(Bytes),
    /// A floating-point number. A bulk string in RESP2.
    Double(f64),
    /// A missing string.
    Null,
    /// A missing array. It differs from [`Null`](Self::Null) only in RESP2.
    NullArray,
    /// An array.
    Array(Vec<Reply>),
    /// A set. An array in RESP2.
    Set(Vec<Reply>),
    /// A map. A flat array of keys and values in RESP2.
    Map(Vec<(Reply, Reply)>),
    /// An array of two-element arrays, such as members with scores. A flat array in RESP2.
    Pairs(Vec<(Reply, Reply)>),
    /// A map. An array of two-element arrays in RESP2.
    NestedMap(Vec<(Reply, Reply)>),
    /// Consecutive pushes. Each is an array in RESP2.
    Pushes(Vec<Vec<Reply>>),
    /// A placeholder that the caller replaces. Only a caller that has enabled pub/sub gets one.
    Deferred(Box<Deferred>),
}

impl Reply {
    /// The status `OK`.
    pub const OK: Self = Self::status("OK");

    /// The error for a blocking command for which the node's lines have no room.
    pub const TOO_MANY_WAITERS: Self =
        crate::error::fixed("TRYAGAIN overloaded: the node's memory for blocked clients is full");

    /// The error for a command that has waited for memory in vain.
    pub const NO_MEMORY: Self = crate::error::fixed(
        "TRYAGAIN overloaded: the node's memory for large values did not become free in time",
    );

    /// The maximum nesting of the reply to a command of an operation.
    pub const MAX_DEPTH: usize = 128;

    /// An error with a code such as `ERR`.
    pub fn error(code: &str, message: impl Display) -> Self {
        Self::Error(format!("{code} {message}").into())
    }

    /// An error with the code `ERR` for a command that Redis would have executed.
    pub fn store_error(message: impl Display) -> Self {
        Self::error("ERR", message).with_kind(ErrorKind::Store)
    }

    /// Sets the type of an error. Any other reply stays as it is.
    #[must_use]
    pub const fn with_kind(mut self, kind: ErrorKind) -> Self {
        if let Self::Error(error) = &mut self {
            error.kind = kind;
        }
        self
    }

    /// The type of an error; `None` for any other reply.
    #[must_use]
    pub const fn error_kind(&self) -> Option<ErrorKind> {
        match self {
            Self::Error(error) => Some(error.kind),
            _ => None,
        }
    }

    /// The error for a write whose outcome is unknown. No client retries after this code.
    pub fn indeterminate(cause: impl Display) -> Self {
        Self::error("INDETERMINATE", format_args!("the command may have taken effect: {cause}"))
    }

    /// The error for a value that exceeds the store's limit.
    #[must_use]
    pub fn value_too_large(bytes: usize, limit_bytes: usize) -> Self {
        let limit = format!("the limit is {limit_bytes} (max_value_bytes)");
        Self::store_error(format_args!("the value would have {bytes} bytes, and {limit}"))
    }

    /// Converts the error of one step of a command whose other steps may have written something.
    #[must_use]
    pub fn after_partial_write(self) -> Self {
        match &self {
            Self::Error(text) if !self.has_code("INDETERMINATE") => {
                let cause = String::from_utf8_lossy(text);
                Self::error(
                    "INDETERMINATE",
                    format_args!("some keys may have been written: {cause}"),
                )
            }
            _ => self,
        }
    }

    /// The error for a script that has run for longer than `limit`.
    #[must_use]
    pub fn script_timeout(limit: Duration) -> Self {
        let message = format!("script exceeded the time limit of {} ms", limit.as_millis());
        Self::error("ERR", message).with_kind(ErrorKind::ScriptTimeout)
    }

    /// Whether this is a [`script_timeout`](Self::script_timeout).
    #[must_use]
    pub fn is_script_timeout(&self) -> bool {
        self.error_kind() == Some(ErrorKind::ScriptTimeout)
    }

    /// Whether this is an error with this code.
    #[must_use]
    pub fn has_code(&self, code: &str) -> bool {
        matches!(self, Self::Error(text) if text.split(|byte| *byte == b' ').next() == Some(code.as_bytes()))
    }

    /// Whether this is an error that had no effect and is temporary, so that clients retry the command.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self, Self::Error(_))
            && ["TRYAGAIN", "CLUSTERDOWN", "LOADING"].iter().any(|code| self.has_code(code))
    }

    /// Whether this is an error that Redis would not give: the store could not execute the command, or has a lower limit.
    #[inline]
    pub(crate) fn is_store_error(&self) -> bool {
        match self.error_kind() {
            None => false,
            Some(ErrorKind::Command | ErrorKind::UnknownCommand) => {
                self.is_retryable()
                    || ["INDETERMINATE", "OOM", "CROSSSLOT"].iter().any(|code| self.has_code(code))
            }
            Some(_) => true,
        }
    }

    /// Whether this is an error whose remedy is a higher `max_transaction_bytes`.
    #[must_use]
    pub const fn exceeds_transaction_limits(&self) -> bool {
        matches!(
            self.error_kind(),
            Some(ErrorKind::TransactionLimit | ErrorKind::TransactionRootLimit)
        )
    }

    /// The length of its strings, plus 16 bytes for each element. Strings that share memory count
    /// separately.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.measure(16)
    }

    /// The approximate size in memory.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.measure(size_of::<Self>())
    }

    /// Copies the strings of a reply that is clearly smaller than the value from which they were sliced. A slice keeps the whole
    /// value in memory, while the limits count only the size of the reply.
    pub(crate) fn release_value(&mut self, value_bytes: usize) {
        if self.size_bytes() < value_bytes - value_bytes / 8 {
            self.detach();
        }
    }

    /// Copies the strings, so that the reply no longer keeps a value in memory.
    pub(crate) fn detach(&mut self) {
        self.copy_strings(&mut BytesMut::with_capacity(self.measure(0)));
    }

    fn copy_strings(&mut self, buffer: &mut BytesMut) {
        match self {
            Self::Bulk(bytes) => {
                buffer.extend_from_slice(bytes);
                *bytes = buffer.split().freeze();
            }
            Self::Array(items) | Self::Set(items) => {
                items.iter_mut().for_each(|item| item.copy_strings(buffer));
            }
            Self::Map(pairs) | Self::Pairs(pairs) | Self::NestedMap(pairs) => {
                for (first, second) in pairs {
                    first.copy_strings(buffer);
                    second.copy_strings(buffer);
                }
            }
            _ => {}
        }
    }

    /// The length of its strings, plus `element_bytes` for each element.
    fn measure(&self, element_bytes: usize) -> usize {
        let content_bytes = match self {
            Self::Status(text)
            | Self::Error(ErrorReply { text, .. })
            | Self::Bulk(text)
            | Self::Verbatim(text) => text.len(),
            Self::Pushes(pushes) => {
                pushes.iter().flatten().map(|it| it.measure(element_bytes)).sum()
            }
            Self::Deferred(work) => work.size_bytes(),
            _ => self.children().map(|child| child.measure(element_bytes)).sum(),
        };
        element_bytes + content_bytes
    }

    pub(crate) fn depth(&self) -> usize {
        self.children().map(|child| 1 + child.depth()).max().unwrap_or(0)
    }

    fn children(&self) -> impl Iterator<Item = &Self> {
        let (items, pairs) = match self {
            Self::Array(items) | Self::Set(items) => (&items[..], &[][..]),
            Self::Map(pairs) | Self::Pairs(pairs) | Self::NestedMap(pairs) => (&[][..], &pairs[..]),
            _ => (&[][..], &[][..]),
        };
        items.iter().chain(pairs.iter().flat_map(|(first, second)| [first, second]))
    }

    /// Appends the encoded reply to `out`.
    pub fn encode(&self, protocol: Protocol, out: &mut Vec<u8>) {
        self.write(protocol, &mut |bytes| out.extend_from_slice(bytes));
    }

    /// The number of bytes that [`encode`](Self::encode) appends.
    ///
    /// The strings of a reply share their memory with the stored value, so the encoding can be much
    /// larger than the reply: an `HMGET` may name one large field many times.
    #[must_use]
    pub fn encoded_bytes(&self, protocol: Protocol) -> usize {
        let mut total = 0_usize;
        self.write(protocol, &mut |bytes| total = total.saturating_add(bytes.len()));
        total
    }

    pub(crate) const fn status(text: &'static str) -> Self {
        Self::Status(Bytes::from_static(text.as_bytes()))
    }

    pub(crate) const fn text(text: &'static str) -> Self {
        Self::Bulk(Bytes::from_static(text.as_bytes()))
    }

    /// An integer that is a number of things.
    #[must_use]
    pub fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    pub(crate) fn flag(is_set: bool) -> Self {
        Self::Integer(is_set.into())
    }

    pub(crate) fn bulk_or_null(bytes: Option<Bytes>) -> Self {
        bytes.map_or(Self::Null, Self::Bulk)
    }

    /// An array of binary strings.
    pub fn bulk_array(items: impl IntoIterator<Item = Bytes>) -> Self {
        Self::Array(items.into_iter().map(Self::Bulk).collect())
    }

    fn write(&self, protocol: Protocol, out: &mut impl FnMut(&[u8])) {
        let is_resp3 = protocol == Protocol::Resp3;
        match self {
            Self::Status(text) => write_line(b'+', text, out),
            Self::Error(text) => write_line(b'-', text, out),
            Self::Integer(number) => write_header(b':', *number, out),
            Self::Verbatim(text) if is_resp3 => write_string(b'=', b"txt:", text, out),
            Self::Bulk(bytes) | Self::Verbatim(bytes) => write_string(b'$', b"", bytes, out),
            Self::Double(number) if is_resp3 => {
                write_line(b',', float::format_double(*number).as_bytes(), out);
            }
            Self::Double(number) => {
                write_string(b'$', b"", float::format_double(*number).as_bytes(), out);
            }
            Self::Null | Self::NullArray if is_resp3 => out(b"_\r\n"),
            Self::Null => out(b"$-1\r\n"),
            Self::NullArray => out(b"*-1\r\n"),
            Self::Pushes(pushes) => {
                for items in pushes {
                    write_header(if is_resp3 { b'>' } else { b'*' }, items.len(), out);
                    items.iter().for_each(|item| item.write(protocol, out));
                }
            }
            Self::Deferred(_) => write_line(b'-', b"ERR this server does not support pub/sub", out),
            Self::Array(items) | Self::Set(items) => {
                let is_set = is_resp3 && matches!(self, Self::Set(_));
                write_header(if is_set { b'~' } else { b'*' }, items.len(), out);
                items.iter().for_each(|item| item.write(protocol, out));
            }
            Self::Map(pairs) | Self::Pairs(pairs) | Self::NestedMap(pairs) => {
                let is_nested = matches!(
                    (self, is_resp3),
                    (Self::Pairs(_), true) | (Self::NestedMap(_), false)
                );
                match (is_nested, is_resp3) {
                    (true, _) => write_header(b'*', pairs.len(), out),
                    (false, true) => write_header(b'%', pairs.len(), out),
                    (false, false) => write_header(b'*', 2 * pairs.len(), out),
                }
                for (first, second) in pairs {
                    if is_nested {
                        out(b"*2\r\n");
                    }
                    first.write(protocol, out);
                    second.write(protocol, out);
                }
            }
        }
    }
}

/// Doubles are compared by their bits, so that replies can be part of messages that are `Eq`.
impl PartialEq for Reply {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Status(a), Self::Status(b))
            | (Self::Error(ErrorReply { text: a, .. }), Self::Error(ErrorReply { text: b, .. }))
            | (Self::Bulk(a), Self::Bulk(b))
            | (Self::Verbatim(a), Self::Verbatim(b)) => a == b,
            (Self::Integer(a), Self::Integer(b)) => a == b,
            (Self::Double(a), Self::Double(b)) => a.to_bits() == b.to_bits(),
            (Self::Null, Self::Null) | (Self::NullArray, Self::NullArray) => true,
            (Self::Array(a), Self::Array(b)) | (Self::Set(a), Self::Set(b)) => a == b,
            (Self::Map(a), Self::Map(b))
            | (Self::Pairs(a), Self::Pairs(b))
            | (Self::NestedMap(a), Self::NestedMap(b)) => a == b,
            (Self::Pushes(a), Self::Pushes(b)) => a == b,
            (Self::Deferred(a), Self::Deferred(b)) => a == b,
            _ => false,
        }
    }
}

impl Eq for Reply {}

pub(crate) fn write_header(kind: u8, number: impl itoa::Integer, out: &mut impl FnMut(&[u8])) {
    out(&[kind]);
    out(itoa::Buffer::new().format(number).as_bytes());
    out(b"\r\n");
}

fn write_string(kind: u8, prefix: &[u8], bytes: &[u8], out: &mut impl FnMut(&[u8])) {
    write_header(kind, prefix.len() + bytes.len(), out);
    out(prefix);
    out(bytes);
    out(b"\r\n");
}

/// Errors quote the client's arguments, in which a line break would start a forged reply.
fn write_line(kind: u8, text: &[u8], out: &mut impl FnMut(&[u8])) {
    out(&[kind]);
    for (index, piece) in text.split(|byte| matches!(byte, b'\r' | b'\n')).enumerate() {
        if index > 0 {
            out(b" ");
        }
        out(piece);
    }
    out(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_reply_has_an_encoding_in_both_versions() {
        let pair = || vec![(Reply::Bulk("a".into()), Reply::Integer(1))];
        let cases = [
            (Reply::OK, "+OK|", "+OK|"),
            (Reply::Error("ERR a\r\n+b".into()), "-ERR a  +b|", "-ERR a  +b|"),
            (Reply::Integer(i64::MIN), ":-9223372036854775808|", ":-9223372036854775808|"),
            (Reply::Bulk("".into()), "$0||", "$0||"),
            (Reply::Verbatim("hi".into()), "$2|hi|", "=6|txt:hi|"),
            (Reply::Double(1.5), "$3|1.5|", ",1.5|"),
            (Reply::Null, "$-1|", "_|"),
            (Reply::NullArray, "*-1|", "_|"),
            (Reply::Array(vec![Reply::Null]), "*1|$-1|", "*1|_|"),
            (Reply::Set(vec![]), "*0|", "~0|"),
            (Reply::Map(pair()), "*2|$1|a|:1|", "%1|$1|a|:1|"),
            (Reply::NestedMap(pair()), "*1|*2|$1|a|:1|", "%1|$1|a|:1|"),
            (Reply::Pairs(pair()), "*2|$1|a|:1|", "*1|*2|$1|a|:1|"),
        ];
        for (reply, resp2, resp3) in cases {
            assert_eq!(reply, reply.clone());
            for (protocol, expected) in [(Protocol::Resp2, resp2), (Protocol::Resp3, resp3)] {
                let mut out = Vec::new();
                reply.encode(protocol, &mut out);
                assert_eq!(String::from_utf8(out).unwrap(), expected.replace('|', "\r\n"));
            }
        }
    }
}
