//! A value in a JSON response: in base64, or as text if the client has asked for that.

use base64::{Engine, engine::general_purpose::STANDARD};
use serde::Serialize;

/// The form in which a client wants values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Encoding {
    #[default]
    Base64,
    /// Values that are not text stay in base64.
    Text,
}

/// An encoded value, with the name of its field.
#[derive(Serialize)]
pub(super) enum ValueForm {
    #[serde(rename = "value")]
    Base64(String),
    #[serde(rename = "text")]
    Text(String),
}

impl Encoding {
    pub(super) fn encode(self, value: &[u8]) -> ValueForm {
        match self.text_of(value) {
            Some(text) => ValueForm::Text(text.to_owned()),
            None => ValueForm::Base64(STANDARD.encode(value)),
        }
    }

    /// The length of a value in the response, without its quotes.
    pub(super) fn size_bytes(self, value: &[u8]) -> usize {
        let is_escaped = |byte: &&u8| matches!(byte, ..b' ' | b'"' | b'\\');
        match self.text_of(value) {
            Some(text) => text.len() + value.iter().filter(is_escaped).count(),
            None => value.len().div_ceil(3) * 4,
        }
    }

    /// Other control characters than whitespace indicate binary data, and would take six bytes each.
    fn text_of(self, value: &[u8]) -> Option<&str> {
        let is_printable = |byte: &u8| matches!(byte, b' '..|b'\t'| b'\n' | b'\r');
        (self == Self::Text && value.iter().all(is_printable))
            .then(|| str::from_utf8(value).ok())?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_text_is_sent_as_text_and_its_size_is_known_in_advance() {
        for (encoding, value, field, encoded) in [
            (Encoding::Text, "\"é\"\n".as_bytes(), "text", r#"\"é\"\n"#),
            (Encoding::Text, b"", "text", ""),
            (Encoding::Text, b"\xff", "value", "/w=="),
            (Encoding::Text, b"\0", "value", "AA=="),
            (Encoding::Base64, b"a", "value", "YQ=="),
        ] {
            let json = serde_json::to_string(&encoding.encode(value)).unwrap();
            assert_eq!(json, format!(r#"{{"{field}":"{encoded}"}}"#));
            assert_eq!(encoding.size_bytes(value), encoded.len());
        }
    }
}
