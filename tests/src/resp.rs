//! A blocking client of the Redis protocol. It shares no code with the server.

use std::{
    fmt,
    io::{self, BufRead, BufReader, Read, Write},
    net::{Shutdown, SocketAddr, TcpStream},
    time::Duration,
};

use bytes::Bytes;

/// A reply as it is on the wire.
///
/// It is displayed as its type byte and text, followed by its items: `+OK`, `:1`, `*2 $a nil`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Frame {
    /// The type byte, or `N` for the null string of RESP2.
    pub kind: u8,
    /// The content of a string, and otherwise the rest of the first line.
    pub text: Bytes,
    /// The items of an array or a set, or the keys and values of a map.
    pub items: Vec<Frame>,
}

impl Frame {
    /// Reads a reply.
    ///
    /// # Errors
    /// If the input fails or ends, or is not RESP.
    pub fn try_read(input: &mut impl BufRead) -> io::Result<Self> {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line)?;
        let line = line.strip_suffix(b"\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
        let (&kind, text) = line.split_first().ok_or(io::ErrorKind::InvalidData)?;
        let mut frame = Self { kind, text: Bytes::copy_from_slice(text), items: Vec::new() };
        match (kind, String::from_utf8_lossy(text).parse::<usize>()) {
            (b'$' | b'=', Ok(len)) => {
                let mut data = vec![0; len + 2];
                input.read_exact(&mut data)?;
                frame.text = Bytes::from(data).slice(..len);
            }
            (b'$', Err(_)) => frame.kind = b'N',
            (b'*' | b'~' | b'%' | b'>', Ok(len)) => {
                let len = if kind == b'%' { 2 * len } else { len };
                frame.items = (0..len).map(|_| Self::try_read(input)).collect::<Result<_, _>>()?;
            }
            _ => {}
        }
        Ok(frame)
    }

    /// Like [`try_read`](Self::try_read), but panics on failure.
    ///
    /// # Panics
    /// If there is no reply.
    #[track_caller]
    pub fn read(input: &mut impl BufRead) -> Self {
        Self::try_read(input).expect("a reply arrives")
    }

    /// The first word of an error, such as `NOPERM`. It is empty for other replies.
    #[must_use]
    pub fn code(&self) -> &str {
        let word = self.text.split(|byte| *byte == b' ').next().filter(|_| self.kind == b'-');
        word.and_then(|word| str::from_utf8(word).ok()).unwrap_or_default()
    }

    /// Whether this is an error that promises that nothing was written.
    #[must_use]
    pub fn is_retryable(&self) -> bool {
        matches!(self.code(), "TRYAGAIN" | "CLUSTERDOWN" | "LOADING")
    }
}

impl fmt::Display for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.kind == b'N' {
            return f.write_str("nil");
        }
        write!(f, "{}{}", char::from(self.kind), self.text.escape_ascii())?;
        self.items.iter().try_for_each(|item| write!(f, " {item}"))
    }
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A connection to a Redis listener.
#[derive(Debug)]
pub struct Connection<S = TcpStream>(BufReader<S>);

impl Connection {
    /// Connects without TLS. `timeout` applies to connecting, and to each read and write.
    ///
    /// # Errors
    /// If the connection is refused, or times out.
    pub fn open(addr: SocketAddr, timeout: Duration) -> io::Result<Self> {
        let stream = TcpStream::connect_timeout(&addr, timeout)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(timeout))?;
        stream.set_write_timeout(Some(timeout))?;
        Ok(Self::new(stream))
    }

    /// Tells the node that no further request follows. Replies can still be read.
    ///
    /// # Panics
    /// If the connection has been reset.
    pub fn close_write_side(&self) {
        self.0.get_ref().shutdown(Shutdown::Write).expect("the connection is open");
    }
}

impl<S: Read + Write> Connection<S> {
    /// Uses an existing stream.
    pub fn new(stream: S) -> Self {
        Self(BufReader::new(stream))
    }

    /// Sends a request and reads its reply.
    ///
    /// # Errors
    /// If the connection fails or times out.
    pub fn try_call(&mut self, args: &[impl AsRef<[u8]>]) -> io::Result<Frame> {
        self.0.get_mut().write_all(&multibulk(args))?;
        Frame::try_read(&mut self.0)
    }

    /// Like [`try_call`](Self::try_call), but panics on failure.
    #[track_caller]
    pub fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Frame {
        self.send(&multibulk(args));
        self.reply()
    }

    /// Sends a request whose arguments are separated by spaces, and reads its reply.
    #[track_caller]
    pub fn run(&mut self, line: &str) -> Frame {
        self.call(&words(line))
    }

    /// Sends all requests before it reads their replies.
    #[track_caller]
    pub fn pipeline(&mut self, requests: &[Vec<Bytes>]) -> Vec<Frame> {
        self.send(&requests.iter().map(|request| multibulk(request)).collect::<Vec<_>>().concat());
        requests.iter().map(|_| self.reply()).collect()
    }

    /// Sends requests that are separated by `; ` as a pipeline, and checks the last reply. For an
    /// error, `expected` is a prefix such as `-NOPERM`.
    ///
    /// # Panics
    /// If the reply is different.
    #[track_caller]
    pub fn expect(&mut self, lines: &str, expected: &str) {
        let replies = self.pipeline(&lines.split("; ").map(words).collect::<Vec<_>>());
        let last = replies.last().expect("there is a request").to_string();
        let is_expected =
            if expected.starts_with('-') { last.starts_with(expected) } else { last == expected };
        assert!(is_expected, "{lines}: expected {expected} at the end of {replies:?}");
    }

    /// Sends raw bytes.
    ///
    /// # Panics
    /// If the connection fails or times out.
    #[track_caller]
    pub fn send(&mut self, bytes: &[u8]) {
        self.0.get_mut().write_all(bytes).expect("the request is sent");
    }

    /// Reads the next reply.
    #[track_caller]
    pub fn reply(&mut self) -> Frame {
        Frame::read(&mut self.0)
    }

    /// Reads the next reply.
    ///
    /// # Errors
    /// If the connection fails or times out.
    pub fn try_reply(&mut self) -> io::Result<Frame> {
        Frame::try_read(&mut self.0)
    }

    /// Waits until the server closes the connection.
    ///
    /// # Panics
    /// If it sends anything instead, or the read times out.
    #[track_caller]
    pub fn expect_closed(mut self) {
        match self.0.fill_buf() {
            Ok(bytes) => assert!(bytes.is_empty(), "received {}", bytes.escape_ascii()),
            Err(error) => assert_eq!(error.kind(), io::ErrorKind::ConnectionReset),
        }
    }
}

/// Encodes a request.
pub fn multibulk(args: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args.iter().map(AsRef::as_ref) {
        out.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
    }
    out
}

/// Splits a line into arguments at each space.
#[must_use]
pub fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}
