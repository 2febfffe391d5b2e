use std::fmt;

/// An error from decoding a file as text. Its message explains the problem and how to fix it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NotText {
    offset: Option<usize>,
    what: String,
}

impl NotText {
    /// The offset of the invalid byte, if the error can be traced to one.
    #[must_use]
    pub fn offset(&self) -> Option<usize> {
        self.offset
    }

    fn whole(what: &str) -> Self {
        Self { offset: None, what: format!("{what}; save the file as UTF-8") }
    }
}

impl fmt::Display for NotText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

impl std::error::Error for NotText {}

/// Decodes UTF-8, or the UTF-16 that PowerShell and some Windows editors write. Strips any byte
/// order mark.
///
/// # Errors
/// [`NotText`] if the bytes are not valid UTF-8 or UTF-16; the message names the actual encoding if
/// it can be recognized. NUL characters, which a power failure can leave in a file, are also
/// rejected.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let text = match bytes {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            return Err(NotText::whole("is encoded as UTF-32"));
        }
        [0xff, 0xfe, rest @ ..] => String::from_utf16le(rest).map_err(damaged_utf16)?,
        [0xfe, 0xff, rest @ ..] => String::from_utf16be(rest).map_err(damaged_utf16)?,
        // UTF-16 without a byte order mark: the first character is ASCII, so one of its two bytes
        // is 0.
        [1..=255, 0, ..] => String::from_utf16le(bytes).map_err(damaged_utf16)?,
        [0, 1..=255, ..] => String::from_utf16be(bytes).map_err(damaged_utf16)?,
        _ => return utf8(bytes),
    };
    if text.contains('\0') { Err(damaged(None)) } else { Ok(text) }
}

fn utf8(bytes: &[u8]) -> Result<String, NotText> {
    let text = str::from_utf8(bytes).map_err(|error| {
        let at = error.valid_up_to();
        let what = format!(
            "the byte {:#04x} is not UTF-8; the file may use a legacy encoding such as Windows-1252 or Latin-1; \
             save the file as UTF-8",
            bytes[at]
        );
        NotText { offset: Some(at), what }
    })?;
    if let Some(at) = text.find('\0') {
        return Err(damaged(Some(at)));
    }
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text).to_owned())
}

fn damaged_utf16(_: std::string::FromUtf16Error) -> NotText {
    NotText::whole("is damaged UTF-16")
}

fn damaged(offset: Option<usize>) -> NotText {
    let what = "contains a NUL byte; the file is damaged, perhaps by a power failure while it was being saved; \
                recreate it";
    NotText { offset, what: what.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "{\"zone\": \"Zürich 東\"}\r\n";

    fn encoded(unit: fn(u16) -> [u8; 2], mark: &str) -> Vec<u8> {
        format!("{mark}{TEXT}").encode_utf16().flat_map(unit).collect()
    }

    #[track_caller]
    fn assert_refused(bytes: &[u8], offset: Option<usize>, says: &[&str]) {
        let error = decode(bytes).unwrap_err();
        assert_eq!(error.offset(), offset, "{error}");
        assert!(says.iter().all(|words| error.to_string().contains(words)), "{error}");
    }

    #[test]
    fn text_is_the_same_in_each_encoding_that_editors_and_shells_write() {
        for bytes in [
            TEXT.as_bytes().to_vec(),
            format!("\u{feff}{TEXT}").into_bytes(),
            encoded(u16::to_le_bytes, "\u{feff}"),
            encoded(u16::to_be_bytes, "\u{feff}"),
            encoded(u16::to_le_bytes, ""),
            encoded(u16::to_be_bytes, ""),
        ] {
            assert_eq!(decode(&bytes).unwrap(), TEXT, "{bytes:?}");
        }
    }

    #[test]
    fn other_encodings_are_named_with_the_remedy() {
        let says = ["0xfc", "Windows-1252", "save the file as UTF-8"];
        assert_refused(b"{\n\"zone\": \"Z\xfcrich\"}", Some(12), &says);
        let utf32: Vec<u8> =
            "\u{feff}{}".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        assert_refused(&utf32, None, &["UTF-32"]);
        assert_refused(b"\xff\xfe{\0}", None, &["damaged UTF-16"]);
    }

    #[test]
    fn zeros_left_by_a_loss_of_power_are_named() {
        assert_refused(b"\0\0\0\0", Some(0), &["NUL byte"]);
        assert_refused(b"{\"nodes\": []\0\0\0", Some(12), &["NUL byte"]);
    }
}
