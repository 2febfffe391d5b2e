use std::str;

use hyper::header::{HeaderMap, HeaderName, IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE};
use quorate_client::internal::ABSENT_SINCE;
use quorate_node::Condition;
use quorate_record::Version;

use super::{problem::Problem, receipt, siblings::QUORATE_CONTEXT};

/// The tag in `If-Match` that matches a key without a value. It lets a client pass on the result of any read as a condition.
pub(super) const ABSENT: &str = "absent";

/// The maximum number of versions in the condition of a write.
const MAX_VERSIONS: usize = 16;

/// A long poll considers only this many versions from `If-None-Match`. If the current version is
/// further down the list, the poll returns `304` immediately.
const MAX_KNOWN_VERSIONS: usize = 64;

/// The result of evaluating `If-Match` and `If-None-Match` for a read that found a value (RFC 9110
/// §13.2.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Precondition {
    /// The preconditions are met: send the value.
    Holds,
    /// `304`: the client already has this version.
    NotModified,
    /// `412`: the current version is not listed in `If-Match`.
    Failed,
}

/// Parses the condition of a write from `If-Match` and `If-None-Match`.
///
/// # Errors
/// `400` if a tag is malformed, if there are too many tags, if `If-None-Match` is not `*`, or if the only condition is a date.
pub(super) fn of_write(headers: &HeaderMap) -> Result<Option<Condition<Version>>, Problem> {
    let expected = headers.contains_key(IF_MATCH).then(|| versions(headers)).transpose()?;
    if !headers.contains_key(IF_NONE_MATCH) {
        // RFC 9110 §13.1.4 would ignore the date, but that turns a conditional write into an unconditional one.
        if expected.is_none() && headers.contains_key(IF_UNMODIFIED_SINCE) {
            let detail = "values have no modification date; use If-Match with a version";
            return Err(Problem::bad(IF_UNMODIFIED_SINCE.as_str(), detail));
        }
        return Ok(expected);
    }
    let is_any = |value: &hyper::header::HeaderValue| value.as_bytes().trim_ascii() == b"*";
    if !headers.get_all(IF_NONE_MATCH).iter().all(is_any) {
        return Err(Problem::bad("if-none-match", "only * is supported on a write"));
    }
    Ok(Some(match expected {
        None | Some(Condition::Absent) => Condition::Absent,
        Some(since @ Condition::AbsentSince(_)) => since,
        // The value would have to exist and be absent, so the condition never holds.
        Some(_) => Condition::AnyOf(Vec::new()),
    }))
}

/// Rejects a request that changes something, and has a condition or a context that its route cannot evaluate.
pub(super) fn check_unconditional(headers: &HeaderMap) -> Result<(), Problem> {
    let names = [IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE, QUORATE_CONTEXT];
    match names.iter().find(|name| headers.contains_key(*name)) {
        Some(name) => Err(Problem::bad(name.as_str(), "this path does not support the header")),
        None => Ok(()),
    }
}

/// Parses the `If-Match` header of a write.
fn versions(headers: &HeaderMap) -> Result<Condition<Version>, Problem> {
    let bad = |detail| Problem::bad("if-match", detail);
    validate(headers, &IF_MATCH)?;
    let tags: Vec<Tag<'_>> = tags(headers, &IF_MATCH).collect();
    if tags == [Tag::Any] {
        return Ok(Condition::Present);
    }
    if is_absent(&tags) {
        return Ok(Condition::Absent);
    }
    if tags.is_empty() || tags.len() > MAX_VERSIONS || tags.contains(&Tag::Any) {
        return Err(bad("expected *, or 1 to 16 versions separated by commas"));
    }
    let parse = |text| str::from_utf8(text).ok()?.parse::<Version>().ok();
    if let [Tag::Unquoted(text) | Tag::Strong(text)] = tags[..]
        && let Some(since) = text.strip_prefix(ABSENT_SINCE.as_bytes())
    {
        return parse(since)
            .map(Condition::AbsentSince)
            .ok_or_else(|| bad("absent-since needs a version"));
    }
    let mut versions = Vec::new();
    for tag in tags {
        match tag {
            // A well-formed tag that is not a version matches no value.
            Tag::Strong(text) => versions.extend(parse(text)),
            Tag::Unquoted(text) => {
                versions.push(parse(text).ok_or_else(|| bad("not a version or a quoted ETag"))?);
            }
            Tag::Any | Tag::Weak(_) | Tag::Malformed => {}
        }
    }
    Ok(Condition::AnyOf(versions))
}

/// Whether this is the `match` of a key without a value.
fn is_absent(tags: &[Tag<'_>]) -> bool {
    matches!(tags, [Tag::Unquoted(text) | Tag::Strong(text)] if *text == ABSENT.as_bytes())
}

/// The condition under which a long poll keeps waiting: while the read would return `304` or,
/// without a version in `If-None-Match`, while the key is absent.
pub(super) fn known(headers: &HeaderMap) -> Condition<Version> {
    if !headers.contains_key(IF_NONE_MATCH)
        || is_absent(&Vec::from_iter(tags(headers, &IF_NONE_MATCH)))
    {
        return Condition::Absent;
    }
    if tags(headers, &IF_NONE_MATCH).any(|tag| tag == Tag::Any) {
        return Condition::Present;
    }
    let version = |tag| match tag {
        Tag::Strong(text) | Tag::Weak(text) | Tag::Unquoted(text) => {
            str::from_utf8(text).ok()?.parse().ok()
        }
        Tag::Any | Tag::Malformed => None,
    };
    let is_not_modified = |version: &Version| {
        let [(_, etag), _] = receipt::version(version);
        check(headers, etag.as_bytes()) == Precondition::NotModified
    };
    let versions = tags(headers, &IF_NONE_MATCH).filter_map(version);
    Condition::AnyOf(versions.take(MAX_KNOWN_VERSIONS).filter(is_not_modified).collect())
}

/// Validates `If-Match` and `If-None-Match` of a read.
///
/// # Errors
/// `400` if a tag is malformed, or if `If-Match` has only weak tags.
pub(super) fn validate_read(headers: &HeaderMap) -> Result<(), Problem> {
    validate(headers, &IF_MATCH)?;
    validate(headers, &IF_NONE_MATCH)
}

/// Rejects a conditional header that could never match, and would therefore make every value look
/// changed.
fn validate(headers: &HeaderMap, name: &HeaderName) -> Result<(), Problem> {
    if tags(headers, name).any(|tag| tag == Tag::Malformed) {
        let detail = "malformed ETag: expected \"VERSION\", with both quotes or none";
        return Err(Problem::bad(name.as_str(), detail));
    }
    // `If-Match` uses the strong comparison (RFC 9110 §13.1.1). A client that retries on 412 would never succeed.
    let mut tags = tags(headers, name).peekable();
    if name == IF_MATCH && tags.peek().is_some() && tags.all(|tag| matches!(tag, Tag::Weak(_))) {
        let detail =
            "a weak ETag (W/) never matches in If-Match; send the value of Quorate-Version";
        return Err(Problem::bad(name.as_str(), detail));
    }
    Ok(())
}

/// One element of `If-Match` or `If-None-Match` (RFC 9110 §8.8.3). The bytes exclude the quotes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Tag<'a> {
    /// `*`
    Any,
    /// `"x"`
    Strong(&'a [u8]),
    /// `W/"x"`. Proxies that compress responses make tags weak.
    Weak(&'a [u8]),
    /// `x`, as in `Quorate-Version` and JSON bodies. Compared like a strong tag.
    Unquoted(&'a [u8]),
    Malformed,
}

impl<'a> Tag<'a> {
    fn parse(text: &'a [u8]) -> Self {
        let (tag, opaque) = match text {
            b"*" => return Self::Any,
            [b'"', opaque @ .., b'"'] => (Self::Strong(opaque), opaque),
            // A shell strips the quotes from weak tags too.
            [b'W', b'/', b'"', opaque @ .., b'"'] | [b'W', b'/', opaque @ ..] => {
                (Self::Weak(opaque), opaque)
            }
            opaque => (Self::Unquoted(opaque), opaque),
        };
        if opaque.contains(&b'"') { Self::Malformed } else { tag }
    }
}

/// The tags in all lines of a header. Commas inside quotes do not separate tags, and empty elements are skipped.
fn tags<'a>(headers: &'a HeaderMap, name: &HeaderName) -> impl Iterator<Item = Tag<'a>> + use<'a> {
    let elements = headers.get_all(name).into_iter().flat_map(|line| {
        let mut is_quoted = false;
        line.as_bytes().split(move |&byte| {
            is_quoted ^= byte == b'"';
            byte == b',' && !is_quoted
        })
    });
    elements.map(<[u8]>::trim_ascii).filter(|text| !text.is_empty()).map(Tag::parse)
}

/// Evaluates the request's preconditions against `etag`, the current version in quotes.
pub(super) fn check(headers: &HeaderMap, etag: &[u8]) -> Precondition {
    let current =
        etag.strip_prefix(b"\"").and_then(|rest| rest.strip_suffix(b"\"")).unwrap_or(etag);
    let strong = [Tag::Any, Tag::Strong(current), Tag::Unquoted(current)];
    let matches_strongly = |tag| strong.contains(&tag);
    if headers.contains_key(IF_MATCH) && !tags(headers, &IF_MATCH).any(matches_strongly) {
        return Precondition::Failed;
    }
    if tags(headers, &IF_NONE_MATCH).any(|tag| matches_strongly(tag) || tag == Tag::Weak(current)) {
        return Precondition::NotModified;
    }
    Precondition::Holds
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(fields: &[(HeaderName, &'static str)]) -> Precondition {
        let fields = fields.iter().map(|(name, value)| (name.clone(), value.parse().unwrap()));
        check(&fields.collect(), b"\"1-n1.5f\"")
    }

    #[test]
    fn a_long_poll_with_the_match_of_an_absent_key_waits_for_a_value() {
        let headers = [(IF_NONE_MATCH, "\"absent\"".parse().unwrap())].into_iter().collect();
        assert_eq!(known(&headers), Condition::Absent);
    }

    #[test]
    fn a_known_version_is_not_sent_again() {
        for (known, expected) in [
            ("\"1-n1.5f\"", Precondition::NotModified),
            ("\"0-n1.5f\", \"1-n1.5f\"", Precondition::NotModified),
            ("W/\"1-n1.5f\"", Precondition::NotModified),
            ("*", Precondition::NotModified),
            ("\"0-n1.5f\"", Precondition::Holds),
            ("1-n1.5f", Precondition::NotModified),
            ("W/1-n1.5f", Precondition::NotModified),
            ("0-n1.5f, 1-n1.5f", Precondition::NotModified),
            ("0-n1.5f", Precondition::Holds),
            ("", Precondition::Holds),
        ] {
            assert_eq!(verdict(&[(IF_NONE_MATCH, known)]), expected, "{known}");
        }
    }

    #[test]
    fn an_unexpected_version_fails_first() {
        assert_eq!(verdict(&[(IF_MATCH, "\"1-n1.5f\"")]), Precondition::Holds);
        assert_eq!(verdict(&[(IF_MATCH, "*")]), Precondition::Holds);
        assert_eq!(verdict(&[(IF_MATCH, "1-n1.5f")]), Precondition::Holds);
        assert_eq!(verdict(&[(IF_MATCH, "W/\"1-n1.5f\"")]), Precondition::Failed);
        let both = [(IF_MATCH, "\"0-n1.5f\""), (IF_NONE_MATCH, "\"1-n1.5f\"")];
        assert_eq!(verdict(&both), Precondition::Failed);
        let both = [(IF_MATCH, "\"1-n1.5f\""), (IF_NONE_MATCH, "\"1-n1.5f\"")];
        assert_eq!(verdict(&both), Precondition::NotModified);
    }

    #[test]
    fn a_read_is_rejected_if_its_tags_can_match_no_value() {
        for (name, value, is_valid) in [
            (IF_MATCH, "W/\"1-n1.5f\"", false),
            (IF_MATCH, "W/\"0-n1.5f\", \"1-n1.5f\"", true),
            (IF_NONE_MATCH, "W/\"1-n1.5f\"", true),
            (IF_NONE_MATCH, "1-n1.5f", true),
            (IF_NONE_MATCH, "", true),
            (IF_NONE_MATCH, "\"1-n1.5f", false),
            (IF_NONE_MATCH, "\"\"1-n1.5f\"\"", false),
        ] {
            let headers = HeaderMap::from_iter([(name, value.parse().unwrap())]);
            assert_eq!(validate_read(&headers).is_ok(), is_valid, "{value}");
        }
    }

    fn of(fields: &[(HeaderName, &'static str)]) -> Result<Option<Condition<Version>>, Problem> {
        let fields = fields.iter().map(|(name, value)| (name.clone(), value.parse().unwrap()));
        of_write(&fields.collect())
    }

    #[test]
    fn a_write_names_what_has_to_be_there() {
        let one: Version = "0000000000000001-n1.5f".parse().unwrap();
        for (name, value, expected) in [
            (IF_NONE_MATCH, "*", Condition::Absent),
            (IF_MATCH, " * ", Condition::Present),
            (IF_MATCH, "absent", Condition::Absent),
            (IF_MATCH, "\"absent\"", Condition::Absent),
            (IF_MATCH, "\"0000000000000001-n1.5f\"", Condition::AnyOf(vec![one])),
            (IF_MATCH, "\"a,b\" ,, \"0000000000000001-n1.5f\"", Condition::AnyOf(vec![one])),
            (IF_MATCH, "0000000000000001-n1.5f", Condition::AnyOf(vec![one])),
            (IF_MATCH, "W/\"0000000000000001-n1.5f\", \"a\"", Condition::AnyOf(Vec::new())),
        ] {
            assert_eq!(of(&[(name, value)]).unwrap(), Some(expected), "{value}");
        }
        let both = [(IF_MATCH, "*"), (IF_NONE_MATCH, "*")];
        assert_eq!(of(&both).unwrap(), Some(Condition::AnyOf(Vec::new())));
        assert_eq!(of(&[]).unwrap(), None);
    }

    #[test]
    fn what_is_no_condition_of_a_write_is_refused() {
        for (name, value) in [
            (IF_NONE_MATCH, "\"0000000000000001-n1.5f\""),
            (IF_NONE_MATCH, ""),
            (IF_MATCH, ""),
            (IF_MATCH, "W/\"0000000000000001-n1.5f\""),
            (IF_MATCH, "W/0000000000000001-n1.5f"),
            (IF_MATCH, "a"),
            (IF_MATCH, "null"),
            (IF_MATCH, "absent, 0000000000000001-n1.5f"),
            (IF_UNMODIFIED_SINCE, "Sun, 06 Nov 1994 08:49:37 GMT"),
            (IF_MATCH, "\"a"),
            (IF_MATCH, "\""),
            (IF_MATCH, "*, \"a\""),
            (
                IF_MATCH,
                "\"\",\"\",\"\",\"\",\"\",\"\",\"\",\"\",\"\",\"\",\"\",\"\",\"\",\"\",\"\",\"\",\"\"",
            ),
        ] {
            assert_eq!(of(&[(name, value)]).unwrap_err().status(), 400, "{value}");
        }
    }
}
