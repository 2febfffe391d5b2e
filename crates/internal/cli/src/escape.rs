//! Escapes keys and values, so that they cannot control a terminal or break line-based output.

use std::fmt::Write;

use base64::{Engine, engine::general_purpose::STANDARD};

/// Returns valid UTF-8 as text, and escapes everything else as `printf %b` reads it: `\\`, `\t`, `\n`, `\r`, and `\xNN`
/// for each byte of another control character or of invalid UTF-8.
pub(crate) fn bytes(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    let push_escaped = |text: &mut String, bytes: &[u8]| {
        text.extend(bytes.escape_ascii().map(char::from));
    };
    for chunk in bytes.utf8_chunks() {
        for char in chunk.valid().chars() {
            if char == '\\' || is_control(char) {
                push_escaped(&mut text, char.encode_utf8(&mut [0; 4]).as_bytes());
            } else {
                text.push(char);
            }
        }
        push_escaped(&mut text, chunk.invalid());
    }
    text
}

/// Reverses [`bytes`]. Returns `None` if an escape sequence is invalid.
pub(crate) fn decode(text: &[u8]) -> Option<Vec<u8>> {
    let digit = |byte: u8| u8::try_from(char::from(byte).to_digit(16)?).ok();
    let mut input = text.iter().copied();
    let mut bytes = Vec::new();
    while let Some(byte) = input.next() {
        bytes.push(match byte {
            b'\\' => match input.next()? {
                b'\\' => b'\\',
                b't' => b'\t',
                b'n' => b'\n',
                b'r' => b'\r',
                b'x' => digit(input.next()?)? << 4 | digit(input.next()?)?,
                _ => return None,
            },
            _ => byte,
        });
    }
    Some(bytes)
}

/// Escapes the control characters that JSON allows in strings. The result parses to the same value.
pub(crate) fn json(json: &str) -> String {
    let mut text = String::with_capacity(json.len());
    for char in json.chars() {
        // Characters below the space are either escaped already, or whitespace outside of strings.
        if char >= ' ' && is_control(char) {
            write!(text, "\\u{:04x}", u32::from(char)).expect("writing into memory cannot fail");
        } else {
            text.push(char);
        }
    }
    text
}

/// The name and the value of a key's field in JSON.
pub(crate) fn key_field(key: &[u8]) -> (&'static str, String) {
    str::from_utf8(key)
        .map_or_else(|_| ("key_base64", STANDARD.encode(key)), |text| ("key", text.to_owned()))
}

/// Whether a character is a control character, separates lines, or changes the direction of the text after it.
fn is_control(char: char) -> bool {
    char.is_control() || matches!(char, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_reverses_escaping() {
        let all: Vec<u8> = (0..=u8::MAX).chain("\u{e9}\u{2028}\\x41".bytes()).collect();
        assert_eq!(decode(bytes(&all).as_bytes()), Some(all));
        for invalid in [r"\", r"\q", r"\x4", r"\x+4"] {
            assert_eq!(decode(invalid.as_bytes()), None, "{invalid}");
        }
    }

    #[test]
    fn text_is_unchanged_whatever_its_length() {
        for text in ["größe/猫/🐈", "it's \"quoted\"", "e\u{301}", &"k".repeat(1024)] {
            assert_eq!(bytes(text.as_bytes()), text);
        }
    }

    #[test]
    fn control_characters_and_invalid_bytes_are_escaped() {
        assert_eq!(bytes(b"a\tb\r\n\0\x1b[2J\x7f"), r"a\tb\r\n\x00\x1b[2J\x7f");
        assert_eq!(bytes(b"\xc3\xa9\xff\xc3"), r"é\xff\xc3");
        assert_eq!(bytes("\u{9b}\u{202e}".as_bytes()), r"\xc2\x9b\xe2\x80\xae");
        assert_eq!(bytes(br"\n"), r"\\n", "a backslash is not mistaken for an escape");
    }

    #[test]
    fn escaped_json_has_the_same_value() {
        let value = serde_json::json!("é\x1b\x7f\u{9b}\u{202e}");
        let escaped = json(&format!("{value}\n"));
        assert_eq!(escaped, "\"é\\u001b\\u007f\\u009b\\u202e\"\n");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped).unwrap(), value);
    }
}
