use memchr::memchr;

/// The longest line that is scanned. Well above hyper's limit for all headers combined.
const MAX_LINE_BYTES: usize = 32 * 1024;

/// Which part of a request is ambiguous.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ambiguity {
    /// The body length is ambiguous: `Content-Length` or `Transfer-Encoding` is repeated, or both
    /// are present.
    Length,
    /// The request target contains a `#`, at which hyper silently truncates it.
    Target,
    /// Bytes follow a `PUT` or `POST` that declares no body, so they could be its body or the next
    /// request.
    Body,
}

/// The input that a connection is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Awaited {
    /// `true` in the middle of a request's headers, `false` between requests.
    pub(super) rest_of_head: bool,
    /// The number of requests whose headers are complete.
    pub(super) requests: u64,
}

/// An incremental parser that tracks request boundaries in a byte stream, however it is split into
/// reads.
#[derive(Default)]
pub(super) struct Scan {
    pub(super) state: State,
    line: Vec<u8>,            // the start of an incomplete line
    pub(super) requests: u64, // the number of requests whose headers are complete
    /// Whether the latest request is a `PUT` or `POST` that declares no body.
    may_have_body: bool,
    /// The number (from 1) of the latest `PUT` or `POST` that declared no body but was followed by
    /// more bytes, or 0 if there is none. On a keep-alive connection, those bytes may have arrived
    /// after its response.
    pub(super) unannounced: u64,
}

#[derive(Default)]
pub(super) enum State {
    /// Before a request line. Empty lines are skipped here, as in hyper.
    #[default]
    Start,
    Head(Head),
    Body {
        left: u64,
    },
    ChunkSize,
    /// Inside a chunk or the CRLF that follows it.
    Chunk {
        left: u64,
    },
    Trailer,
    /// The current request is ambiguous.
    Ambiguous(Ambiguity),
    /// Not valid HTTP. hyper will reject it.
    Lost,
    /// Malformed trailers, which hyper accepts.
    Malformed,
}

#[derive(Clone, Copy, Default)]
pub(super) struct Head {
    length: Option<u64>,
    lengths: u32,
    encodings: u32,
    has_fragment: bool,
    may_have_body: bool,
}

impl Scan {
    /// The input that is expected next. Returns `None` inside a body, whose reader has its own
    /// timeout, and after input that ends the connection.
    pub(super) fn awaited(&self) -> Option<Awaited> {
        let rest_of_head = match self.state {
            State::Start => !self.line.is_empty(),
            State::Head(_) => true,
            _ => return None,
        };
        Some(Awaited { rest_of_head, requests: self.requests })
    }

    pub(super) fn feed(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            if std::mem::take(&mut self.may_have_body) {
                self.unannounced = self.requests;
            }
            match &mut self.state {
                State::Ambiguous(_) | State::Lost | State::Malformed => return,
                State::Body { left } | State::Chunk { left } => {
                    let skipped = usize::try_from(*left).unwrap_or(usize::MAX).min(bytes.len());
                    bytes = &bytes[skipped..];
                    *left -= skipped as u64;
                    if *left == 0 {
                        let in_chunk = matches!(self.state, State::Chunk { .. });
                        self.state = if in_chunk { State::ChunkSize } else { State::Start };
                    }
                }
                _ => {
                    let end = memchr(b'\n', bytes);
                    if self.line.len() + end.unwrap_or(bytes.len()) > MAX_LINE_BYTES {
                        let in_trailer = matches!(self.state, State::Trailer);
                        self.state = if in_trailer { State::Malformed } else { State::Lost };
                        return;
                    }
                    let Some(end) = end else {
                        self.line.extend_from_slice(bytes);
                        return;
                    };
                    let (line, rest) = bytes.split_at(end);
                    bytes = &rest[1..];
                    if self.line.is_empty() {
                        self.take_line(line);
                    } else {
                        let mut whole = std::mem::take(&mut self.line);
                        whole.extend_from_slice(line);
                        self.take_line(&whole);
                        whole.clear();
                        self.line = whole; // reuse the allocation
                    }
                }
            }
        }
    }

    fn take_line(&mut self, line: &[u8]) {
        // hyper accepts a bare LF as the end of a header line.
        let (line, ends_with_crlf) =
            line.strip_suffix(b"\r").map_or((line, false), |line| (line, true));
        self.state = match self.state {
            State::Start if line.is_empty() => State::Start,
            State::Start => State::Head(Head {
                has_fragment: memchr(b'#', line).is_some(),
                may_have_body: line.starts_with(b"PUT ") || line.starts_with(b"POST "),
                ..Head::default()
            }),
            State::Head(head) if !line.is_empty() => State::Head(head.with(line)),
            State::Head(head) => self.end_of(head),
            State::ChunkSize if !ends_with_crlf => State::Lost,
            State::ChunkSize => match chunk_size(line) {
                Some(0) => State::Trailer,
                Some(size) => State::Chunk { left: size.saturating_add(2) },
                None => State::Lost,
            },
            State::Trailer if !ends_with_crlf => State::Malformed,
            State::Trailer if line.is_empty() => State::Start,
            State::Trailer => State::Trailer,
            _ => State::Lost,
        };
    }

    fn end_of(&mut self, head: Head) -> State {
        if head.lengths > 1 || head.encodings > 1 || (head.lengths == 1 && head.encodings == 1) {
            return State::Ambiguous(Ambiguity::Length);
        }
        if head.has_fragment {
            return State::Ambiguous(Ambiguity::Target);
        }
        self.requests += 1;
        self.may_have_body = head.may_have_body && head.encodings + head.lengths == 0;
        match (head.encodings, head.lengths, head.length) {
            (1, ..) => State::ChunkSize,
            (_, 1, None) => State::Lost,
            (_, _, None | Some(0)) => State::Start,
            (_, _, Some(left)) => State::Body { left },
        }
    }
}

impl Head {
    fn with(mut self, line: &[u8]) -> Self {
        let Some(colon) = memchr(b':', line) else { return self };
        let name = line[..colon].trim_ascii();
        // Comparing the length first rules out most header names cheaply.
        match name.len() {
            14 if name.eq_ignore_ascii_case(b"content-length") => {
                let value = line[colon + 1..].trim_ascii();
                self.lengths += 1;
                self.length = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
            }
            17 if name.eq_ignore_ascii_case(b"transfer-encoding") => self.encodings += 1,
            _ => {}
        }
        self
    }
}

fn chunk_size(line: &[u8]) -> Option<u64> {
    let digits = line.split(|&byte| byte == b';').next()?.trim_ascii();
    u64::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

/// Scans the stream made of `pieces`. Returns the index of the first ambiguous request, if any, and
/// the number of requests whose headers were parsed completely.
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) fn scan<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> (Option<u64>, u64) {
    let mut scan = Scan::default();
    pieces.into_iter().for_each(|piece| scan.feed(piece));
    let is_ambiguous = matches!(scan.state, State::Ambiguous(_));
    (is_ambiguous.then_some(scan.requests), scan.requests)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_scan(text: &str, expected: (Option<u64>, u64)) {
        for step in [1, 2, 3, 7, text.len()] {
            assert_eq!(scan(text.as_bytes().chunks(step)), expected, "{text:?} in steps of {step}");
        }
    }

    #[test]
    fn clear_requests_are_followed_one_after_the_other() {
        assert_scan(
            "GET /a HTTP/1.1\r\nHost: a\r\n\r\n\
             PUT /b HTTP/1.1\r\nContent-Length: 28\r\n\r\nContent-Length: 1\r\nX: 1\r\n\r\n12\
             \r\nPUT /c HTTP/1.1\nTransfer-Encoding: chunked\n\n1c;x=y\r\n\
             PUT / HTTP/1.1\r\nA: b\r\n\r\n1234\r\n0\r\nTrailer: x\r\n\r\n\
             DELETE /d HTTP/1.1\r\n\r\n",
            (None, 4),
        );
    }

    #[test]
    fn two_lengths_are_found_wherever_they_stand() {
        for head in [
            "Content-Length: 4\r\nTransfer-Encoding: chunked",
            "transfer-encoding: chunked\r\nX: y\r\nCONTENT-LENGTH: 4",
            "Content-Length: 4\r\ncontent-length: 4",
            "Transfer-Encoding: chunked\r\nTransfer-Encoding: chunked",
        ] {
            let first = format!("PUT /a HTTP/1.1\r\n{head}\r\n\r\n");
            assert_scan(&first, (Some(0), 0));
            let second = format!("PUT /b HTTP/1.1\r\nContent-Length: 3\r\n\r\n\r\n\r{first}");
            assert_scan(&second, (Some(1), 1));
        }
    }

    #[test]
    fn a_target_that_hyper_would_cut_is_found() {
        assert_scan("DELETE /kv/a#b HTTP/1.1\r\nHost: a\r\n\r\n", (Some(0), 0));
        assert_scan("GET / HTTP/1.1\r\nReferer: /a#b\r\n\r\n", (None, 1));
    }

    #[test]
    fn trailers_are_written_as_they_must_be_or_the_connection_ends() {
        let head = "PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n";
        for (trailers, is_malformed) in
            [("X: y\r\n\r\n", false), ("X: y\n\r\n", true), ("X: y\r\n\n", true), ("\n", true)]
        {
            let mut scan = Scan::default();
            scan.feed(format!("{head}{trailers}").as_bytes());
            assert_eq!(matches!(scan.state, State::Malformed), is_malformed, "{trailers:?}");
        }
    }

    #[test]
    fn what_cannot_be_followed_is_left_to_hyper() {
        assert_scan(
            "PUT /a HTTP/1.1\r\nContent-Length: x\r\n\r\nGET / HTTP/1.1\r\n\r\n",
            (None, 1),
        );
        assert_eq!(scan([b'x'; 2 * MAX_LINE_BYTES].chunks(100)), (None, 0));
    }

    #[test]
    fn a_line_is_too_long_however_it_is_cut() {
        for (bytes, heads) in [(MAX_LINE_BYTES, 1), (MAX_LINE_BYTES + 1, 0)] {
            let head = format!("{}\n\n", "x".repeat(bytes));
            for step in [100, MAX_LINE_BYTES, head.len()] {
                let found = scan(head.as_bytes().chunks(step));
                assert_eq!(found, (None, heads), "{bytes} bytes in steps of {step}");
            }
        }
    }
}
