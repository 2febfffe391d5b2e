//! The incremental parser of requests.

use std::mem;

use bytes::Bytes;
use quorate_record::MAX_VALUE_BYTES;

use crate::{Reply, error, inline, integer};

/// The maximum length of a line that holds a length: 20 characters and a carriage return.
const MAX_LENGTH_LINE_BYTES: usize = 21;

/// More than `DUMP` adds to a value.
const DUMP_OVERHEAD_BYTES: usize = 64;

/// The size limits of one request. Start from one of the constants to set other limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestLimits {
    /// The maximum number of arguments, including the command's name.
    pub max_args: usize,
    /// The maximum length of one argument.
    pub max_arg_bytes: usize,
    /// The maximum total length of the arguments.
    pub max_request_bytes: usize,
    /// The maximum length of an inline request, without its final line feed.
    pub max_inline_bytes: usize,
    /// Whether errors name the missing authentication as their cause.
    is_unauthenticated: bool,
}

impl RequestLimits {
    /// 1,048,576 arguments and 16 MiB in total, or an inline request of 64 KiB. An argument can hold the `DUMP` of a value of
    /// 8 MiB.
    pub const AUTHENTICATED: Self = Self {
        max_args: 1 << 20,
        max_arg_bytes: MAX_VALUE_BYTES + DUMP_OVERHEAD_BYTES,
        max_request_bytes: 2 * MAX_VALUE_BYTES,
        max_inline_bytes: 64 << 10,
        is_unauthenticated: false,
    };

    /// 10 arguments of up to 16 KiB each and 32 KiB in total, or an inline request of 16 KiB. This is
    /// enough for `AUTH` and `HELLO`.
    pub const UNAUTHENTICATED: Self = Self {
        max_args: 10,
        max_arg_bytes: 16 << 10,
        max_request_bytes: 32 << 10,
        max_inline_bytes: 16 << 10,
        is_unauthenticated: true,
    };

    fn check_count(&self, count: usize) -> Result<(), ProtocolError> {
        match (count <= self.max_args, self.is_unauthenticated) {
            (true, _) => Ok(()),
            (false, true) => Err(ProtocolError::UnauthenticatedCount),
            (false, false) => Err(ProtocolError::InvalidCount),
        }
    }

    fn check_length(&self, len: usize, earlier_bytes: usize) -> Result<(), ProtocolError> {
        let fits_request = len <= self.max_request_bytes.saturating_sub(earlier_bytes);
        if len <= self.max_arg_bytes && fits_request {
            Ok(())
        } else if self.is_unauthenticated {
            Err(ProtocolError::UnauthenticatedLength)
        } else if len > self.max_arg_bytes {
            Err(ProtocolError::InvalidLength)
        } else {
            Err(ProtocolError::RequestTooLarge)
        }
    }
}

/// Why the input is not a request. The connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The input is an HTTP request. A web page can send one to a loopback port, with commands in
    /// its body.
    #[error("the client sent an HTTP request")]
    Http,
    /// The number of arguments is malformed or above the limit.
    #[error("invalid multibulk length")]
    InvalidCount,
    /// The length of an argument is malformed or above the limit.
    #[error("invalid bulk length")]
    InvalidLength,
    /// The number of arguments is above the limit of an unauthenticated connection.
    #[error("unauthenticated multibulk length")]
    UnauthenticatedCount,
    /// An argument exceeds a limit of an unauthenticated connection.
    #[error("unauthenticated bulk length")]
    UnauthenticatedLength,
    /// The total length of the arguments is above the limit.
    #[error("too big request")]
    RequestTooLarge,
    /// An inline request is longer than the limit.
    #[error("too big inline request")]
    InlineTooLarge,
    /// An argument starts with this byte instead of `$`.
    #[error("expected '$', got '{}'", .0.escape_ascii())]
    ExpectedBulk(u8),
    /// An argument does not end where its length says.
    #[error("expected CRLF after bulk data")]
    ExpectedCrlf,
    /// A quote in an inline request is not closed, or is closed inside a word.
    #[error("unbalanced quotes in request")]
    UnbalancedQuotes,
}

impl ProtocolError {
    /// The reply to send before closing the connection. An HTTP client gets none.
    #[must_use]
    pub fn reply(&self) -> Option<Reply> {
        (*self != Self::Http).then(|| error::formatted(format!("ERR Protocol error: {self}")))
    }
}

/// Parses the multibulk and inline requests of one connection.
///
/// The results do not depend on how the input is split, and the cost is linear in its length. Memory
/// is allocated for bytes that have arrived, never for a length that the client has only announced.
#[derive(Clone, Debug)]
pub struct RequestParser {
    limits: RequestLimits,
    state: State,
    /// The incomplete line or argument.
    partial: Vec<u8>,
    args: Vec<Bytes>,
    args_bytes: usize,
    /// The number of arguments that `args` will have at the end of the request.
    announced_args: usize,
    is_skipping: bool,
}

/// The part of a request that comes next.
#[derive(Clone, Copy, Debug)]
enum State {
    Start,
    Inline,
    Count,
    Dollar,
    Length,
    Data { len: usize },
    CarriageReturn,
    LineFeed,
    Failed(ProtocolError),
}

impl RequestParser {
    /// A parser for a new connection.
    #[must_use]
    pub const fn new(limits: RequestLimits) -> Self {
        Self {
            limits,
            state: State::Start,
            partial: Vec::new(),
            args: Vec::new(),
            args_bytes: 0,
            announced_args: 0,
            is_skipping: false,
        }
    }

    /// Changes the limits for the following input, for example after `AUTH`.
    pub const fn set_limits(&mut self, limits: RequestLimits) {
        self.limits = limits;
    }

    /// The memory that the incomplete request occupies, without the allocator's overhead.
    #[must_use]
    pub const fn buffered_bytes(&self) -> usize {
        self.partial.capacity() + self.args_bytes + self.args.capacity() * size_of::<Bytes>()
    }

    /// Whether a request has begun and is not complete.
    #[must_use]
    pub const fn is_inside_request(&self) -> bool {
        !matches!(self.state, State::Start | State::Failed(_))
    }

    /// The memory that [`skip_request`](Self::skip_request) would free.
    #[must_use]
    pub const fn skippable_bytes(&self) -> usize {
        if matches!(self.state, State::Inline) { 0 } else { self.buffered_bytes() }
    }

    /// Whether the current request has at most one large argument if it is valid.
    #[must_use]
    pub fn has_one_value(&self) -> bool {
        self.is_named("set") || self.is_named("restore")
    }

    /// Whether the current request is this command.
    #[must_use]
    pub fn is_named(&self, name: &str) -> bool {
        self.args.first().is_some_and(|it| it.eq_ignore_ascii_case(name.as_bytes()))
    }

    /// How much [`buffered_bytes`](Self::buffered_bytes) grows until the end of the current argument, and whether that is the last.
    #[must_use]
    pub const fn announced_bytes(&self) -> (usize, bool) {
        match self.state {
            State::Data { len } if !self.is_skipping => (
                len.saturating_sub(self.partial.capacity()),
                self.args.len() + 1 == self.announced_args,
            ),
            _ => (0, false),
        }
    }

    /// Drops the current multibulk request, including the part that has not arrived. [`parse`](Self::parse) then returns it without
    /// arguments.
    pub fn skip_request(&mut self) {
        match &mut self.state {
            State::Start | State::Inline | State::Count | State::Failed(_) => return,
            State::Data { len } => *len -= mem::take(&mut self.partial).len(),
            _ => {}
        }
        self.announced_args -= mem::take(&mut self.args).len();
        self.args_bytes = 0;
        self.is_skipping = true;
    }

    /// Whether the current request is being dropped.
    #[must_use]
    pub const fn is_skipping(&self) -> bool {
        self.is_skipping
    }

    /// Consumes `input` through the end of the next request, and returns its arguments. There is at
    /// least one, because empty requests are skipped. Returns `None` if all of `input` was consumed
    /// without completing a request.
    ///
    /// # Errors
    /// If the input is malformed or exceeds a limit. All later calls return the same error.
    pub fn parse(&mut self, input: &mut &[u8]) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        if let State::Failed(error) = self.state {
            return Err(error);
        }
        if matches!(self.state, State::Start)
            && let Some((args, rest)) = self.parse_complete(input)
        {
            *input = rest;
            return Ok(Some(args));
        }
        while let Some(&next) = input.first() {
            self.state = self.advance(next, input).unwrap_or_else(State::Failed);
            match self.state {
                State::Failed(error) => return Err(error),
                State::Start if !self.args.is_empty() || self.is_skipping => {
                    self.args_bytes = 0;
                    self.is_skipping = false;
                    return Ok(Some(mem::take(&mut self.args)));
                }
                _ => {}
            }
        }
        Ok(None)
    }

    /// Parses a multibulk request that has arrived completely and is valid, as nearly all are. Also returns the input after it.
    fn parse_complete<'a>(&self, input: &'a [u8]) -> Option<(Vec<Bytes>, &'a [u8])> {
        let (count, mut rest) = header(b'*', input).filter(|(count, _)| *count > 0)?;
        self.limits.check_count(count).ok()?;
        let mut args = Vec::with_capacity(count.min(rest.len() / 6));
        let mut args_bytes = 0;
        for _ in 0..count {
            let (len, after) = header(b'$', rest)?;
            self.limits.check_length(len, args_bytes).ok()?;
            let (arg, after) = after.split_at_checked(len)?;
            rest = after.strip_prefix(b"\r\n")?;
            // `Bytes::copy_from_slice` takes a detour through a vector.
            args.push(Box::<[u8]>::from(arg).into());
            args_bytes += len;
        }
        Some((args, rest))
    }

    /// Consumes one part of a request, or as much of it as has arrived. `next` is `input[0]`.
    fn advance(&mut self, next: u8, input: &mut &[u8]) -> Result<State, ProtocolError> {
        let state = match (self.state, next) {
            (State::Start, b'*') => State::Count,
            (State::Start | State::Inline, _) => return self.read_inline(input),
            (State::Count, _) => return self.read_count(input),
            (State::Dollar, b'$') => State::Length,
            (State::Dollar, _) => return Err(ProtocolError::ExpectedBulk(next)),
            (State::Length, _) => return self.read_length(input),
            (State::Data { len }, _) if self.is_skipping => return Ok(self.skip_data(len, input)),
            (State::Data { len }, _) => return Ok(self.read_data(len, input)),
            (State::CarriageReturn, b'\r') => State::LineFeed,
            (State::LineFeed, b'\n') if self.args.len() < self.announced_args => State::Dollar,
            (State::LineFeed, b'\n') => State::Start,
            (State::CarriageReturn | State::LineFeed, _) => {
                return Err(ProtocolError::ExpectedCrlf);
            }
            (State::Failed(error), _) => return Err(error),
        };
        *input = &input[1..];
        Ok(state)
    }

    fn read_inline(&mut self, input: &mut &[u8]) -> Result<State, ProtocolError> {
        if !self.read_line(input, self.limits.max_inline_bytes, ProtocolError::InlineTooLarge)? {
            return Ok(State::Inline);
        }
        let line = mem::take(&mut self.partial);
        if inline::is_http(&line) {
            return Err(ProtocolError::Http);
        }
        let mut rest = &line[..];
        while let Some(word) = inline::next_word(&mut rest)? {
            self.limits.check_count(self.args.len() + 1)?;
            self.limits.check_length(word.len(), self.args_bytes)?;
            self.push(word);
        }
        Ok(State::Start)
    }

    fn read_count(&mut self, input: &mut &[u8]) -> Result<State, ProtocolError> {
        match self.read_number(input, ProtocolError::InvalidCount)? {
            None => Ok(State::Count),
            Some(..=0) => Ok(State::Start),
            Some(count) => {
                self.announced_args = integer::magnitude(count);
                self.limits.check_count(self.announced_args).map(|()| State::Dollar)
            }
        }
    }

    fn read_length(&mut self, input: &mut &[u8]) -> Result<State, ProtocolError> {
        match self.read_number(input, ProtocolError::InvalidLength)? {
            None => Ok(State::Length),
            Some(..0) => Err(ProtocolError::InvalidLength),
            Some(len) => {
                let len = integer::magnitude(len);
                self.limits.check_length(len, self.args_bytes).map(|()| State::Data { len })
            }
        }
    }

    fn read_data(&mut self, len: usize, input: &mut &[u8]) -> State {
        let (data, rest) = input.split_at(input.len().min(len - self.partial.len()));
        *input = rest;
        if self.partial.is_empty() && data.len() == len {
            self.push(Bytes::copy_from_slice(data));
            return State::CarriageReturn;
        }
        let needed = self.partial.len() + data.len();
        if needed > self.partial.capacity() {
            // Doubling keeps the copying linear. Stopping at `len` leaves no spare capacity.
            self.partial.reserve_exact(needed.saturating_mul(2).min(len) - self.partial.len());
        }
        self.partial.extend_from_slice(data);
        if needed < len {
            return State::Data { len };
        }
        let arg = mem::take(&mut self.partial).into_boxed_slice();
        self.push(arg.into());
        State::CarriageReturn
    }

    fn skip_data(&mut self, len: usize, input: &mut &[u8]) -> State {
        let skipped = input.len().min(len);
        *input = &input[skipped..];
        if skipped < len {
            return State::Data { len: len - skipped };
        }
        self.announced_args -= 1;
        State::CarriageReturn
    }

    /// Reads a line that holds a number. Returns `None` if the line is incomplete.
    fn read_number(
        &mut self,
        input: &mut &[u8],
        invalid: ProtocolError,
    ) -> Result<Option<i64>, ProtocolError> {
        let parse = |line: &[u8]| line.strip_suffix(b"\r").and_then(integer::parse);
        if self.partial.is_empty()
            && let Some(end) = line_end(input, MAX_LENGTH_LINE_BYTES)
        {
            let number = parse(&input[..end]);
            *input = &input[end + 1..];
            return number.ok_or(invalid).map(Some);
        }
        if !self.read_line(input, MAX_LENGTH_LINE_BYTES, invalid)? {
            return Ok(None);
        }
        let number = parse(&self.partial);
        self.partial.clear();
        number.ok_or(invalid).map(Some)
    }

    /// Appends the input before the next line feed to `partial`. Returns whether the line has ended.
    fn read_line(
        &mut self,
        input: &mut &[u8],
        max_bytes: usize,
        too_long: ProtocolError,
    ) -> Result<bool, ProtocolError> {
        let room = max_bytes.saturating_sub(self.partial.len());
        let end = line_end(input, room);
        let len = end.unwrap_or(input.len());
        if len > room {
            return Err(too_long);
        }
        self.partial.extend_from_slice(&input[..len]);
        *input = &input[len + usize::from(end.is_some())..];
        Ok(end.is_some())
    }

    fn push(&mut self, arg: Bytes) {
        self.args_bytes += arg.len();
        self.args.push(arg);
    }
}

/// Reads a line of `kind` and a number of up to five digits in its shortest form. Also returns the input after it.
fn header(kind: u8, input: &[u8]) -> Option<(usize, &[u8])> {
    let (mut number, mut rest) = match input {
        [first, digit @ b'0'..=b'9', rest @ ..] if *first == kind => {
            (usize::from(digit - b'0'), rest)
        }
        _ => return None,
    };
    loop {
        match rest {
            [b'\r', b'\n', rest @ ..] => return Some((number, rest)),
            [digit @ b'0'..=b'9', more @ ..] if (1..10_000).contains(&number) => {
                number = 10 * number + usize::from(digit - b'0');
                rest = more;
            }
            _ => return None,
        }
    }
}

/// The position of the first line feed, if at most `max_bytes` precede it.
fn line_end(input: &[u8], max_bytes: usize) -> Option<usize> {
    input.iter().take(max_bytes.saturating_add(1)).position(|byte| *byte == b'\n')
}

#[cfg(test)]
mod tests;
