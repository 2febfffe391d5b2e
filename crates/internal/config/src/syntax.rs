use jsonc_parser::{
    CollectOptions, ParseOptions, ParseStringErrorKind,
    errors::{ParseError, ParseErrorKind},
    parse_to_ast,
};
use serde_json::Value;

use super::{Place, outline::Outline};

/// A syntax error: its position, if known, and its message.
pub(super) type SyntaxError = (Option<Place>, String);

/// Parses JSON. Comments and trailing commas are allowed, because they are common in handwritten files and
/// unambiguous.
pub(super) fn parse(text: &str) -> Result<(Value, Outline), SyntaxError> {
    let options = ParseOptions {
        allow_comments: true,
        allow_trailing_commas: true,
        allow_loose_object_property_names: false,
        allow_missing_commas: false,
        allow_single_quoted_strings: false,
        allow_hexadecimal_numbers: false,
        allow_unary_plus_numbers: false,
        allow_bare_decimal_point_numbers: false,
        allow_non_finite_numbers: false,
        allow_extended_string_escapes: false,
    };
    let parsed = parse_to_ast(text, &CollectOptions::default(), &options);
    let parsed = parsed.map_err(|error| explained(text, &error))?;
    let Some(value) = parsed.value else {
        return Err((None, "is empty; it needs at least {\"nodes\": […]}".to_owned()));
    };
    let (value, outline) = Outline::of(text, value);
    match outline.fault {
        Some((place, what)) => Err((Some(place), what.to_owned())),
        None => Ok((value, outline)),
    }
}

fn explained(text: &str, error: &ParseError) -> SyntaxError {
    let at = error.range().start;
    let culprit = text[at..].chars().next();
    let what = match culprit.and_then(look_alike) {
        Some(what) => what,
        None => words(error.kind(), &text[at..]),
    };
    (Some(Place::of(text.as_bytes(), at)), format!("not JSON: {what}"))
}

/// Explains a typographic or full-width character that a word processor, chat application or input method substituted
/// for an ASCII one.
fn look_alike(c: char) -> Option<String> {
    let code = u32::from(c);
    let plain = match c {
        '“' | '”' | '„' | '‟' | '«' | '»' | '‘' | '’' | '‚' | '″' | '＂' => '"',
        '\u{ff01}'..='\u{ff5e}' => char::from_u32(code - 0xfee0)?,
        _ if c.is_ascii() || c.is_alphanumeric() => return None,
        _ => return Some(format!("the character {c:?} (U+{code:04X}) is not allowed here")),
    };
    Some(format!("{c} (U+{code:04X}) is not the plain character {plain}; replace it"))
}

/// Describes a parse error. Quotes at most one character of the text, which may contain a secret.
fn words(kind: &ParseErrorKind, rest: &str) -> String {
    use ParseErrorKind as Kind;
    let what = match kind {
        Kind::UnterminatedArray | Kind::UnterminatedObject => {
            "a closing bracket is missing; the file may be truncated"
        }
        Kind::UnterminatedCommentBlock => "the comment is not closed; add */",
        Kind::String(ParseStringErrorKind::UnterminatedStringLiteral) => "a closing \" is missing",
        Kind::String(ParseStringErrorKind::UnexpectedControlCharacter) => {
            "a string contains a line break or a control character; perhaps its closing \" is missing"
        }
        Kind::String(_) => "a backslash in a string must be written twice, as in \"C:\\\\secrets\"",
        Kind::SingleQuotedStringsNotAllowed => "strings must be enclosed in \", not in '",
        Kind::ExpectedComma => "a comma is missing",
        Kind::ExpectedColonAfterObjectKey => "a : is missing after the field name",
        Kind::ExpectedObjectValue => "the value of a field is missing",
        Kind::MultipleRootJsonValues => "there is extra text after the end of the object",
        Kind::NestingDepthExceeded => "nested too deep",
        _ if rest.starts_with("```") => {
            "``` is Markdown markup that was copied with the text; remove it"
        }
        _ if rest.starts_with('#') => "a comment begins with //, not with #",
        _ if rest.starts_with(|c: char| c.is_alphabetic() || c == '_') => {
            "a string has no quotes; only numbers, true and false are written without them"
        }
        _ => match rest.chars().next() {
            Some(c) => return format!("unexpected character {c}"),
            None => "unexpected end of file; it may be truncated",
        },
    };
    what.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_a_last_comma_change_nothing() {
        let plain = r#"{"a": ["//", 1], "b": {"c": "/*"}}"#;
        let written =
            "// ours\n{\"a\": [\"//\", 1,], /* b\n*/ \"b\": {\"c\": \"/*\", // }\n},\r\n}";
        assert_eq!(parse(written).unwrap().0, parse(plain).unwrap().0);
        assert_eq!(parse(written).unwrap().1.place("b.c"), Some(Place { line: 3, column: 10 }));
    }

    #[test]
    fn what_is_not_json_is_explained_at_its_place() {
        for (text, column, says) in [
            ("{“a”: 1}", 2, "“ (U+201C) is not the plain character \""),
            ("{\"a\"： 1}", 5, "： (U+FF1A) is not the plain character :"),
            ("{\"a\": \u{200b}1}", 7, "U+200B"),
            ("{'a': 1}", 2, "not in '"),
            ("{a: 1}", 2, "a string has no quotes"),
            ("{\"a\": yes}", 7, "a string has no quotes"),
            ("{\"a\": True}", 7, "true and false"),
            ("{\"a\": 1 \"b\": 2}", 8, "a comma is missing"),
            ("{\"a\" 1}", 6, "a : is missing"),
            ("{\"a\": }", 7, "unexpected character"),
            ("{\"a\": 1", 1, "truncated"),
            ("{\"a\": \"b}", 7, "a closing \" is missing"),
            ("{\"a\": \"C:\\secrets\"}", 10, "written twice"),
            ("{\"a\": 1} {}", 10, "after the end"),
            ("{ # ours\n}", 3, "begins with //"),
            ("```json\n{}\n```", 1, "Markdown"),
            ("{ /* ours }", 3, "not closed"),
            ("{\"a\": [,]}", 8, "unexpected character ,"),
            ("{\"a\": 0x10}", 7, "unexpected character"),
            ("{\"a\": +1}", 7, "unexpected character"),
        ] {
            let (place, what) = parse(text).unwrap_err();
            assert!(what.contains(says), "{text}: {what}");
            assert!(what.starts_with("not JSON: "), "{text}: {what}");
            assert_eq!(place, Some(Place { line: 1, column }), "{text}: {what}");
        }
    }

    #[test]
    fn a_file_without_anything_in_it_is_empty() {
        for text in ["", " \r\n", "// later\n"] {
            assert!(parse(text).unwrap_err().1.contains("is empty"), "{text:?}");
        }
    }
}
