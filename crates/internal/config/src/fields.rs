use std::time::Duration;

use serde_json::{Map, Value};

use super::{
    Problem,
    outline::{Outline, element, member},
    values::{parse_size, parse_span},
};

/// Collects problems, and looks up the line and column of each one.
pub(super) struct Problems {
    outline: Outline,
    found: Vec<Problem>,
}

impl Problems {
    pub(super) fn new(outline: Outline) -> Self {
        let found = outline
            .repeated
            .iter()
            .map(|(field, place)| Problem {
                field: field.clone(),
                place: Some(*place),
                what: "appears more than once".to_owned(),
            })
            .collect();
        Self { outline, found }
    }

    pub(super) fn add(&mut self, field: &str, what: impl Into<String>) {
        let place = self.outline.place(field);
        self.found.push(Problem { field: field.to_owned(), place, what: what.into() });
    }

    pub(super) fn has(&self, field: &str) -> bool {
        self.outline.place(field).is_some()
    }

    /// Returns the problems in file order. Problems with missing fields come last.
    pub(super) fn into_found(mut self) -> Vec<Problem> {
        self.found.sort_by_key(|problem| {
            problem.place.map_or((usize::MAX, 0), |place| (place.line, place.column))
        });
        self.found
    }
}

/// The unread members of a JSON object. Reading a member removes it, so any that remain at the end are unknown
/// fields.
pub(super) struct Fields {
    path: String,
    members: Map<String, Value>,
}

impl Fields {
    /// Takes the members of `value`. If it is not an object, records a problem and has no members.
    pub(super) fn of(value: Value, path: &str, problems: &mut Problems) -> Self {
        let members = match value {
            Value::Object(members) => members,
            other => {
                problems.add(path, unfit("an object in { }", &other));
                Map::new()
            }
        };
        Self { path: path.to_owned(), members }
    }

    /// Returns the full path of member `name`, such as `nodes[2].id`.
    pub(super) fn path(&self, name: &str) -> String {
        member(&self.path, name)
    }

    /// Removes and returns member `name`, if present. Records a problem if it has the wrong type.
    pub(super) fn take<T: Read>(&mut self, name: &str, problems: &mut Problems) -> Option<T> {
        self.take_checked(name, problems, Ok)
    }

    /// Removes member `name`, if present, and validates it with `check`. Records a problem if it is invalid.
    pub(super) fn take_checked<T: Read, U>(
        &mut self,
        name: &str,
        problems: &mut Problems,
        check: impl FnOnce(T) -> Result<U, String>,
    ) -> Option<U> {
        let value = self.members.remove(name)?;
        T::read(value).and_then(check).inspect_err(|what| problems.add(&self.path(name), what)).ok()
    }

    /// Stores member `name` in `target` if it is present and passes `check`. Records a problem if it is invalid.
    pub(super) fn set<T: Read, U>(
        &mut self,
        name: &str,
        target: &mut U,
        problems: &mut Problems,
        check: impl FnOnce(T) -> Result<U, String>,
    ) {
        if let Some(value) = self.take_checked(name, problems, check) {
            *target = value;
        }
    }

    /// Removes array `name`, and returns its elements with their paths.
    pub(super) fn take_list(
        &mut self,
        name: &str,
        problems: &mut Problems,
    ) -> Vec<(String, Value)> {
        let path = self.path(name);
        let elements: Vec<Value> = self.take(name, problems).unwrap_or_default();
        elements.into_iter().enumerate().map(|(i, value)| (element(&path, i), value)).collect()
    }

    /// Reports every unread member as an unknown field.
    pub(super) fn finish(self, known: &[&str], problems: &mut Problems) {
        let plain = |name: &str| name.replace(['_', '-', ' '], "").to_lowercase();
        for name in self.members.keys() {
            // In a list of tokens, a long name is probably a token.
            let is_secret =
                self.path.contains("_tokens[") && crate::credentials::may_be_credential(name);
            let path = member(&self.path, if is_secret { "***" } else { name });
            let what = match known.iter().find(|known| plain(known) == plain(name)) {
                Some(meant) => format!("unknown field; did you mean {meant}?"),
                None => format!("unknown field; expected one of {}", known.join(", ")),
            };
            problems.add(&path, what);
        }
    }
}

/// A type that can be read from a JSON field.
pub(super) trait Read: Sized {
    /// Converts `value`, or describes the expected type. Errors must not quote strings that could be secrets.
    fn read(value: Value) -> Result<Self, String>;
}

/// A duration for which a plain number means milliseconds.
pub(super) struct Millis(pub(super) Duration);

/// A duration for which a plain number means seconds.
pub(super) struct Seconds(pub(super) Duration);

/// A number of bytes.
pub(super) struct Bytes(pub(super) u64);

impl Read for Value {
    fn read(value: Value) -> Result<Self, String> {
        Ok(value)
    }
}

impl Read for bool {
    fn read(value: Value) -> Result<Self, String> {
        value.as_bool().ok_or_else(|| unfit("true or false", &value))
    }
}

impl Read for String {
    fn read(value: Value) -> Result<Self, String> {
        match value {
            Value::String(text) => Ok(text),
            other => Err(unfit("a string", &other)),
        }
    }
}

impl Read for f64 {
    fn read(value: Value) -> Result<Self, String> {
        value.as_f64().ok_or_else(|| unfit("a number", &value))
    }
}

impl Read for u64 {
    fn read(value: Value) -> Result<Self, String> {
        whole(&value).ok_or_else(|| unfit("a whole number, 0 or greater", &value))
    }
}

impl Read for usize {
    fn read(value: Value) -> Result<Self, String> {
        let number = u64::read(value)?;
        Self::try_from(number).map_err(|_| format!("{number} is too large"))
    }
}

impl Read for Vec<Value> {
    fn read(value: Value) -> Result<Self, String> {
        match value {
            Value::Array(elements) => Ok(elements),
            other => Err(unfit("a list in [ ]", &other)),
        }
    }
}

impl Read for Millis {
    fn read(value: Value) -> Result<Self, String> {
        const WANTED: &str = "a number of milliseconds, or a duration like \"1500ms\" or \"3s\"";
        match &value {
            Value::String(text) => match parse_span(text).map_err(|error| error.to_string())? {
                (span, true) => Ok(Self(span)),
                (_, false) => {
                    Err(format!("{text:?} has no unit; write \"{text}ms\" or \"{text}s\""))
                }
            },
            _ => whole(&value)
                .map(|ms| Self(Duration::from_millis(ms)))
                .ok_or_else(|| unfit(WANTED, &value)),
        }
    }
}

impl Read for Seconds {
    fn read(value: Value) -> Result<Self, String> {
        const WANTED: &str = "a number of seconds, or a duration like \"90s\" or \"3h\"";
        match &value {
            Value::String(text) => {
                parse_span(text).map(|(span, _)| Self(span)).map_err(|error| error.to_string())
            }
            _ => whole(&value)
                .map(|seconds| Self(Duration::from_secs(seconds)))
                .ok_or_else(|| unfit(WANTED, &value)),
        }
    }
}

impl Read for Bytes {
    fn read(value: Value) -> Result<Self, String> {
        const WANTED: &str = "a number of bytes, or a size like \"8MiB\"";
        match &value {
            Value::String(text) => parse_size(text).map(Self).map_err(|error| error.to_string()),
            _ => whole(&value).map(Self).ok_or_else(|| unfit(WANTED, &value)),
        }
    }
}

/// Returns `value` as a non-negative integer. Accepts `3.0`, because some tools write integers that way.
fn whole(value: &Value) -> Option<u64> {
    /// 2^53: every integer up to this one is exactly representable as an `f64`.
    const MAX_EXACT: f64 = 9_007_199_254_740_992.0;
    value.as_u64().or_else(|| {
        let number = value.as_f64()?;
        let is_integer = number.fract() == 0.0 && (0.0..=MAX_EXACT).contains(&number);
        is_integer.then(|| format!("{number:.0}").parse().ok())?
    })
}

/// Formats a type error: "must be `wanted`, not ...".
fn unfit(wanted: &str, value: &Value) -> String {
    let found = match value {
        Value::Null => "null; omit the field to use its default".to_owned(),
        Value::Bool(truth) => truth.to_string(),
        Value::Number(number) if wanted.contains("number") => number.to_string(),
        Value::Number(_) => "a number".to_owned(),
        Value::String(_) if wanted.starts_with("a string") => "a string".to_owned(),
        Value::String(_) => "a quoted string".to_owned(),
        Value::Array(_) => "a list".to_owned(),
        Value::Object(_) => "an object".to_owned(),
    };
    format!("must be {wanted}, not {found}")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_number_keeps_the_unit_of_its_field_and_a_text_names_its_own() {
        let ms = |value| Millis::read(value).map(|it| it.0.as_millis());
        let s = |value| Seconds::read(value).map(|it| it.0.as_millis());
        let bytes = |value| Bytes::read(value).map(|it| it.0);
        assert_eq!([ms(json!(800)), ms(json!("800ms")), ms(json!("0s"))], [800, 800, 0].map(Ok));
        assert_eq!([s(json!(3)), s(json!("3")), s(json!("3s"))], [3000, 3000, 3000].map(Ok));
        assert_eq!(
            [bytes(json!(8)), bytes(json!("8")), bytes(json!("8MiB"))],
            [8, 8, 8 << 20].map(Ok)
        );
        let error = ms(json!("800")).unwrap_err();
        assert!(error.contains("no unit; write \"800ms\""), "{error}");
    }

    #[test]
    fn whole_numbers_may_be_written_as_floats() {
        assert_eq!(u64::read(json!(3.0)), Ok(3));
        assert_eq!(u64::read(json!(u64::MAX)), Ok(u64::MAX));
        for bad in [json!(3.5), json!(-1), json!(1e300), json!("3"), json!(null), json!([3])] {
            let error = u64::read(bad.clone()).unwrap_err();
            assert!(
                error.starts_with("must be a whole number, 0 or greater, not "),
                "{bad}: {error}"
            );
        }
    }

    #[test]
    fn a_text_is_never_repeated() {
        for (error, says) in [
            (
                bool::read(json!("sesame")).unwrap_err(),
                "must be true or false, not a quoted string",
            ),
            (String::read(json!(1234)).unwrap_err(), "must be a string, not a number"),
            (u64::read(json!("sesame")).unwrap_err(), "not a quoted string"),
        ] {
            assert!(error.contains(says), "{error}");
        }
    }
}
