//! The `siblings` field of a line, for keys that have several values.

use quorate_record::{CausalContext, Sibling};
use serde::{Deserialize, Serialize};

use super::{EntryError, digest, media_type, text, value};

#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SiblingForm {
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_base64: Option<String>,
    version: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
}

impl From<&Sibling> for SiblingForm {
    fn from(sibling: &Sibling) -> Self {
        let (value, value_base64) = text(&sibling.value);
        let content_type = sibling.media_type.as_ref().map(|it| it.as_str().to_owned());
        let version = sibling.version.to_string();
        let expires_ms = sibling.expires_ms;
        Self { value, value_base64, version, expires_ms, content_type }
    }
}

impl SiblingForm {
    pub(super) fn into_sibling(self) -> Result<Sibling, EntryError> {
        let mut sibling =
            Sibling::new(self.version.parse()?, value(self.value, self.value_base64)?);
        sibling.media_type = media_type(self.content_type)?;
        sibling.expires_ms = self.expires_ms;
        Ok(sibling)
    }
}

/// Formats values as the JSON array that an export has in the `siblings` field of a line.
#[must_use]
pub fn siblings_to_json(values: &[Sibling]) -> String {
    let forms: Vec<_> = values.iter().map(SiblingForm::from).collect();
    serde_json::to_string(&forms).expect("texts can be written as JSON")
}

/// Parses the output of [`siblings_to_json`].
pub(crate) fn siblings_from_json(json: &[u8]) -> Result<Vec<Sibling>, EntryError> {
    let forms: Vec<SiblingForm> =
        serde_json::from_slice(json).map_err(|error| EntryError::Json(error.to_string()))?;
    forms.into_iter().map(SiblingForm::into_sibling).collect()
}

/// Returns the values of a line, newest first and without duplicates.
///
/// # Errors
/// [`EntryError`] if one is invalid, or if writes could not produce these values.
pub(super) fn importable(forms: Vec<SiblingForm>) -> Result<Vec<Sibling>, EntryError> {
    let mut values: Vec<_> =
        forms.into_iter().map(SiblingForm::into_sibling).collect::<Result<_, _>>()?;
    values.sort_by_key(|sibling| std::cmp::Reverse(sibling.version));
    let mut seen = std::collections::BTreeSet::new();
    values.retain(|sibling| seen.insert(sibling_digest(sibling)));
    if values.len() > CausalContext::MAX_RESTORED_SIBLINGS {
        return Err(EntryError::TooManySiblings(values.len()));
    }
    // Only a write without a context can have an expiry, and it replaces all older values.
    if values.iter().rev().skip(1).any(|sibling| sibling.expires_ms.is_some()) {
        return Err(EntryError::Siblings("only the oldest sibling can have an expires_ms"));
    }
    Ok(values)
}

/// The [`digest`] of a sibling.
pub(crate) fn sibling_digest(sibling: &Sibling) -> u64 {
    digest(&sibling.value, sibling.media_type.as_ref(), sibling.expires_ms)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::{Entry, EntryError};

    fn sibling(number: u64, value: &str) -> Value {
        json!({"value": value, "version": format!("{number:016x}-n1.1")})
    }

    fn read(line: Value) -> Result<Entry, EntryError> {
        Entry::from_line(line.to_string().as_bytes())
    }

    #[test]
    fn a_line_with_siblings_is_written_as_it_was_read() {
        let line = concat!(
            r#"{"key":"k","siblings":[{"value":"b","version":"0000000000000002-n2.1","content_type":"a/b"},"#,
            r#"{"value_base64":"/w==","version":"0000000000000001-n1.1","expires_ms":9}]}"#,
            "\n"
        );
        let entry = Entry::from_line(line.as_bytes()).unwrap();
        assert_eq!((entry.value.as_deref(), entry.older.len()), (Some(&b"b"[..]), 1));
        assert_eq!(entry.to_line(&"0000000000000002-n2.1".parse().unwrap()), line.as_bytes());
    }

    #[test]
    fn the_order_and_duplicates_of_siblings_do_not_matter() {
        let entry = |siblings: &[Value]| read(json!({"key": "k", "siblings": siblings})).unwrap();
        let a = sibling(2, "a");
        let b = sibling(3, "b");
        assert_eq!(entry(&[sibling(1, "b"), a.clone(), b.clone()]), entry(&[b.clone(), a]));
        let plain = read(json!({"key": "k", "value": "b", "version": b["version"]})).unwrap();
        assert_eq!(entry(&[b, sibling(1, "b")]), plain);
    }

    #[test]
    fn siblings_that_cannot_be_written_are_rejected_with_the_reason() {
        let many: Vec<_> = (0..1025).map(|number| sibling(number, &number.to_string())).collect();
        let mut expiring = sibling(2, "b");
        expiring["expires_ms"] = 9.into();
        for (line, reason) in [
            (json!({"key": "k", "siblings": []}), "empty"),
            (json!({"key": "k", "value": "", "siblings": [sibling(1, "a")]}), "beside"),
            (json!({"key": "k", "siblings": [{"value": "a"}]}), "missing field `version`"),
            (json!({"key": "k", "siblings": [expiring, sibling(1, "a")]}), "only the oldest"),
            (json!({"key": "k", "siblings": many}), "1025 different siblings"),
        ] {
            let error = read(line).unwrap_err().to_string();
            assert!(error.contains(reason), "{error}");
        }
    }
}
