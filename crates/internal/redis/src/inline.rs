//! Inline requests: one line of words, as typed into `telnet`.

use bytes::Bytes;

use crate::ProtocolError;

/// Whether the line is an HTTP request line or `Host` header. Neither is a valid command.
pub(crate) fn is_http(line: &[u8]) -> bool {
    const METHODS: [&str; 9] =
        ["GET", "HEAD", "PUT", "DELETE", "OPTIONS", "PATCH", "CONNECT", "TRACE", "PRI"];
    let mut words = line.split(|byte| *byte == b' ');
    let first = words.next().unwrap_or_default();
    let is_method = METHODS.iter().any(|method| method.as_bytes() == first);
    first.eq_ignore_ascii_case(b"post")
        || first.get(..5).is_some_and(|start| start.eq_ignore_ascii_case(b"host:"))
        || (is_method && words.nth(1).is_some_and(|version| version.starts_with(b"HTTP/")))
}

/// Removes the next word from `line`. Returns `None` at the end of the line.
pub(crate) fn next_word(line: &mut &[u8]) -> Result<Option<Bytes>, ProtocolError> {
    *line = line.trim_ascii_start();
    if line.is_empty() {
        return Ok(None);
    }
    let mut word = Vec::new();
    while let Some(&byte) = line.split_off_first().filter(|byte| !byte.is_ascii_whitespace()) {
        if matches!(byte, b'"' | b'\'') {
            read_quoted(line, byte, &mut word)?;
            break;
        }
        word.push(byte);
    }
    Ok(Some(word.into_boxed_slice().into()))
}

/// Reads through the closing quote, which must end the word.
fn read_quoted(line: &mut &[u8], quote: u8, word: &mut Vec<u8>) -> Result<(), ProtocolError> {
    loop {
        let (byte, len) = match **line {
            [b'\\', b'\'', ..] => (b'\'', 2),
            [b'\\', escaped, ..] if quote == b'"' => match (escaped, hex_byte(&line[2..])) {
                (b'x', Some(byte)) => (byte, 4),
                (b'n', _) => (b'\n', 2),
                (b'r', _) => (b'\r', 2),
                (b't', _) => (b'\t', 2),
                (b'b', _) => (0x08, 2),
                (b'a', _) => (0x07, 2),
                _ => (escaped, 2),
            },
            [byte, ..] if byte != quote => (byte, 1),
            [_, ref rest @ ..] if rest.first().is_none_or(u8::is_ascii_whitespace) => {
                *line = rest;
                return Ok(());
            }
            _ => return Err(ProtocolError::UnbalancedQuotes),
        };
        word.push(byte);
        *line = &line[len..];
    }
}

fn hex_byte(text: &[u8]) -> Option<u8> {
    let digit = |index: usize| char::from(*text.get(index)?).to_digit(16);
    u8::try_from(digit(0)? * 16 + digit(1)?).ok()
}
