//! A client's side of the protocol, written independently of the crate's codec.

use std::{fmt, io::BufRead};

use bytes::Bytes;
use quorate_redis::{Protocol, Reply};

/// A reply as it is on the wire.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Frame {
    pub(crate) kind: u8,
    /// The content of a string, and otherwise the rest of the first line.
    pub(crate) text: Bytes,
    pub(crate) items: Vec<Frame>,
}

impl Frame {
    pub(crate) fn read(input: &mut impl BufRead) -> Self {
        let mut line = Vec::new();
        input.read_until(b'\n', &mut line).unwrap();
        let (&kind, text) = line.strip_suffix(b"\r\n").unwrap().split_first().unwrap();
        let mut frame = Self { kind, text: Bytes::copy_from_slice(text), items: Vec::new() };
        match (kind, String::from_utf8_lossy(text).parse::<usize>()) {
            (b'$' | b'=', Ok(len)) => {
                let mut data = vec![0; len + 2];
                input.read_exact(&mut data).unwrap();
                frame.text = Bytes::copy_from_slice(data.strip_suffix(b"\r\n").unwrap());
            }
            // A null string must not look like the string "-1".
            (b'$', Err(_)) => frame.kind = b'N',
            (b'*' | b'~' | b'%', Ok(len)) => {
                let len = if kind == b'%' { 2 * len } else { len };
                frame.items = (0..len).map(|_| Self::read(input)).collect();
            }
            _ => {}
        }
        frame
    }

    pub(crate) fn of(reply: &Reply, protocol: Protocol) -> Self {
        let mut encoded = Vec::new();
        reply.encode(protocol, &mut encoded);
        assert_eq!(encoded.len(), reply.encoded_bytes(protocol));
        let mut rest = &encoded[..];
        let frame = Self::read(&mut rest);
        assert!(rest.is_empty(), "{reply:?} is more than one frame");
        frame
    }

    pub(crate) fn integer(&self) -> i64 {
        str::from_utf8(&self.text).unwrap().parse().unwrap()
    }
}

impl fmt::Debug for Frame {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", char::from(self.kind), self.text.escape_ascii())?;
        self.items.iter().try_for_each(|item| write!(f, " {item:?}"))
    }
}

pub(crate) fn multibulk(args: &[Bytes]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", args.len()).into_bytes();
    for arg in args {
        out.extend([format!("${}\r\n", arg.len()).as_bytes(), arg, b"\r\n"].concat());
    }
    out
}

/// The arguments of a request that is written with spaces between them.
pub(crate) fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}
