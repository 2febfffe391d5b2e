//! Removes the NUL bytes from the source text of a script.
//!
//! Lua 5.1 accepts them in strings and comments, but Luau takes the first one for the end of the source.

/// It has three digits, because a digit may follow.
const ESCAPED_NUL: &[u8] = br"\000";

/// An equivalent source with the same line numbers. `None` if a NUL byte is outside of strings and comments.
pub(crate) fn escape(mut source: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(source.len());
    while let Some(&first) = source.first() {
        let len = if let Some(comment) = source.strip_prefix(b"--") {
            let line_len = || comment.iter().take_while(|it| !is_newline(**it)).count();
            let len = 2 + long_brackets(comment).map_or_else(line_len, |it| it.len);
            out.extend(source[..len].iter().map(|&it| if it == 0 { b' ' } else { it }));
            len
        } else if let Some(LongBrackets { text, len }) = long_brackets(source) {
            match text.filter(|it| it.contains(&0)) {
                Some(text) => quote(text, &mut out),
                None => out.extend(&source[..len]),
            }
            len
        } else if matches!(first, b'"' | b'\'') {
            copy_quoted(source, &mut out)
        } else {
            out.push(first);
            1
        };
        source = &source[len..];
    }
    (!out.contains(&0)).then_some(out)
}

/// A string or a comment such as `[==[text]==]`.
struct LongBrackets<'a> {
    /// `None` if the closing bracket is missing.
    text: Option<&'a [u8]>,
    /// The length with both brackets.
    len: usize,
}

fn long_brackets(source: &[u8]) -> Option<LongBrackets<'_>> {
    let level_of = |after_bracket: &[u8], bracket: u8| {
        let level = after_bracket.iter().take_while(|it| **it == b'=').count();
        (after_bracket.get(level) == Some(&bracket)).then_some(level)
    };
    let level = level_of(source.strip_prefix(b"[")?, b'[')?;
    let rest = &source[level + 2..];
    let closes = |at: &usize| rest[*at] == b']' && level_of(&rest[at + 1..], b']') == Some(level);
    let text = (0..rest.len()).find(closes).map(|end| &rest[..end]);
    Some(LongBrackets { text, len: text.map_or(source.len(), |it| it.len() + 2 * (level + 2)) })
}

/// Copies the quoted string at the start of `source`, and returns its length there.
fn copy_quoted(source: &[u8], out: &mut Vec<u8>) -> usize {
    let quote = source[0];
    out.push(quote);
    let mut rest = &source[1..];
    loop {
        let (copy, len) = match rest {
            [] => return source.len(),
            [0, ..] => (ESCAPED_NUL, 1),
            [b'\\', 0, ..] => (ESCAPED_NUL, 2),
            [b'\\', _, ..] => (&rest[..2], 2),
            _ => (&rest[..1], 1),
        };
        out.extend(copy);
        rest = &rest[len..];
        if copy == [quote] {
            return source.len() - rest.len();
        }
    }
}

/// Writes the text of a long string as a quoted one, because a long string has no escapes.
fn quote(mut text: &[u8], out: &mut Vec<u8>) {
    // A newline directly after the opening bracket is not part of the string.
    if take_newline(&mut text) {
        out.push(b'\n');
    }
    out.push(b'"');
    loop {
        if take_newline(&mut text) {
            out.extend(b"\\\n");
            continue;
        }
        match text.split_off_first() {
            None => return out.push(b'"'),
            Some(0) => out.extend(ESCAPED_NUL),
            Some(&byte @ (b'"' | b'\\')) => out.extend([b'\\', byte]),
            Some(&byte) => out.push(byte),
        }
    }
}

/// Removes a newline in any of its four forms from the front, and returns whether there was one.
fn take_newline(text: &mut &[u8]) -> bool {
    *text = match *text {
        [b'\r', b'\n', rest @ ..] | [b'\n', b'\r', rest @ ..] | [b'\r' | b'\n', rest @ ..] => rest,
        _ => return false,
    };
    true
}

const fn is_newline(byte: u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}
