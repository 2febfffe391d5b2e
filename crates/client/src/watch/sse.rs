//! A parser for server-sent events (HTML standard, §9.2.6 "Interpreting an event stream").
//!
//! It ignores the `retry` field, because the client has its own backoff.

use std::mem;

use bytes::{Buf, Bytes};

/// The limit for the buffered part of one event. The largest valid event is about 11 KiB: an id of
/// 4 KiB, and a key of 1 KiB with six bytes of JSON for each byte.
pub(super) const MAX_EVENT_BYTES: usize = 64 * 1024;

/// The fields before an empty line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Event {
    /// The event type. Empty stands for `message`.
    pub(super) kind: String,
    /// Without data, the standard dispatches no event, but the id still takes effect.
    pub(super) data: Option<String>,
    /// `None` if the previous id still applies.
    pub(super) id: Option<String>,
}

/// An event exceeds [`MAX_EVENT_BYTES`].
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TooLarge;

/// The parser for one response. An event that is incomplete when the response ends is discarded.
#[derive(Default)]
pub(super) struct Parser {
    line: Vec<u8>,
    event: Event,
    /// Whether the last line ended with CR, so that an LF after it is part of the same line end.
    is_after_cr: bool,
    is_after_first_line: bool,
}

impl Parser {
    /// Consumes `input` up to the end of the next event. Returns `None` if more input is needed.
    pub(super) fn parse(&mut self, input: &mut Bytes) -> Result<Option<Event>, TooLarge> {
        while !input.is_empty() {
            if mem::take(&mut self.is_after_cr) && input[0] == b'\n' {
                input.advance(1);
                continue;
            }
            let end = input.iter().position(|byte| matches!(byte, b'\r' | b'\n'));
            let part = input.split_to(end.unwrap_or(input.len()));
            let data_bytes = self.event.data.as_ref().map_or(0, String::len);
            if data_bytes + self.line.len() + part.len() > MAX_EVENT_BYTES {
                return Err(TooLarge);
            }
            self.line.extend_from_slice(&part);
            if end.is_some() {
                self.is_after_cr = input.get_u8() == b'\r';
                if let Some(event) = self.end_line() {
                    return Ok(Some(event));
                }
            }
        }
        Ok(None)
    }

    fn end_line(&mut self) -> Option<Event> {
        let bytes = mem::take(&mut self.line);
        let text = String::from_utf8_lossy(&bytes);
        let is_first = !mem::replace(&mut self.is_after_first_line, true);
        let line = text.strip_prefix('\u{feff}').filter(|_| is_first).unwrap_or(&text);
        if line.is_empty() {
            let event = mem::take(&mut self.event);
            return (event.data.is_some() || event.id.is_some()).then_some(event);
        }
        let (name, value) = line.split_once(':').unwrap_or((line, ""));
        let value = value.strip_prefix(' ').unwrap_or(value);
        match (name, &mut self.event.data) {
            ("event", _) => self.event.kind = value.to_owned(),
            ("data", Some(data)) => data.extend(["\n", value]),
            ("data", data) => *data = Some(value.to_owned()),
            ("id", _) if !value.contains('\0') => self.event.id = Some(value.to_owned()),
            // A comment has an empty name.
            _ => {}
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(stream: &[u8], chunk_bytes: usize) -> Result<Vec<Event>, TooLarge> {
        let mut parser = Parser::default();
        let mut events = Vec::new();
        for mut chunk in stream.chunks(chunk_bytes).map(Bytes::copy_from_slice) {
            while let Some(event) = parser.parse(&mut chunk)? {
                events.push(event);
            }
        }
        Ok(events)
    }

    fn event(kind: &str, data: Option<&str>, id: Option<&str>) -> Event {
        Event { kind: kind.into(), data: data.map(Into::into), id: id.map(Into::into) }
    }

    #[test]
    fn events_do_not_depend_on_line_ends_or_chunk_boundaries() {
        let stream = "\u{feff}event: a\n: comment\nid:1\ndata:  é:\ndata\nretry: 5\nData: x\n\n\n\
            event: dropped\n\nid: 2\nid: 3\0\n\n\u{feff}data: x\ndata\n\nid: 4\ndata: cut off\n";
        let expected = [
            event("a", Some(" é:\n"), Some("1")),
            event("", None, Some("2")),
            event("", Some(""), None),
        ];
        for line_end in ["\n", "\r", "\r\n"] {
            let stream = stream.replace('\n', line_end);
            for chunk_bytes in 1..=stream.len() {
                assert_eq!(parse(stream.as_bytes(), chunk_bytes).unwrap(), expected);
            }
        }
    }

    #[test]
    fn invalid_utf8_is_replaced() {
        assert_eq!(parse(b"data: \xff\n\n", 1).unwrap(), [event("", Some("\u{fffd}"), None)]);
    }

    #[test]
    fn the_size_of_an_event_is_limited_but_not_that_of_a_stream() {
        assert_eq!(parse(&vec![b'x'; MAX_EVENT_BYTES + 1], 100), Err(TooLarge));
        assert_eq!(parse(&b"data\n".repeat(MAX_EVENT_BYTES + 1), 100), Err(TooLarge));
        assert_eq!(parse(&b": ping\n".repeat(MAX_EVENT_BYTES), 100), Ok(Vec::new()));
    }
}
