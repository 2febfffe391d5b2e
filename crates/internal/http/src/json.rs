use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use quorate_record::{Attributes, Key, MediaType, NodeId, Record, Timestamp, Version, Writer};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Map, Value};

use super::problem::{Problem, shortened};

/// The JSON representation of a record in a request.
///
/// The version is given either as `ts`, `writer_id` and `incarnation`, or as the string `version`,
/// for clients whose JSON numbers lose precision above 2^53. If both forms are present, they must
/// agree.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct RecordForm {
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    ts: Option<u64>,
    writer_id: Option<String>,
    incarnation: Option<u64>,
    version: Option<String>,
    deleted: Option<bool>,
    expires_ms: Option<u64>,
    content_type: Option<String>,
}

/// A key in JSON output: a plain string if it is valid UTF-8, otherwise base64.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub enum ShownKey {
    /// A key that is valid UTF-8.
    Key(String),
    /// Any other key.
    KeyBase64(String),
}

/// Adds a key to a JSON object, as `key` if it is valid UTF-8 and as `key_base64` otherwise.
pub(super) fn name_key(shown: &mut Map<String, Value>, key: &Key) {
    match ShownKey::new(key) {
        ShownKey::Key(text) => shown.insert("key".into(), text.into()),
        ShownKey::KeyBase64(text) => shown.insert("key_base64".into(), text.into()),
    };
}

/// Parses a JSON request body.
///
/// # Errors
/// `400`, naming the offending field where possible.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    serde_json::from_slice(body).map_err(|error| {
        let message = error.to_string();
        let is_about_field =
            ["unknown field `", "missing field `", "duplicate field `", "too many `"]
                .iter()
                .any(|beginning| message.starts_with(beginning));
        let field = message.split('`').nth(1).filter(|_| is_about_field).unwrap_or("body");
        Problem::bad(field, shortened_message(&message))
    })
}

/// Truncates a parser error, which may quote a long piece of the input.
fn shortened_message(message: &str) -> String {
    const SHOWN: usize = 512;
    message.chars().take(SHOWN).collect()
}

/// Parses a key that is given in either a text field or a base64 field. Returns `None` if both are
/// absent.
///
/// # Errors
/// `400` if both fields are present, the base64 is invalid, or the key is empty or too long.
pub(super) fn key(
    [name, base64_name]: [&'static str; 2],
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Key>, Problem> {
    let (name, bytes) = match (text, base64) {
        (None, None) => return Ok(None),
        (Some(text), None) => (name, text.into_bytes()),
        (None, Some(base64)) => (base64_name, from_base64(base64_name, &base64)?),
        (Some(_), Some(_)) => {
            return Err(Problem::bad(base64_name, format!("cannot be combined with {name}")));
        }
    };
    Key::new(bytes).map(Some).map_err(|error| Problem::bad(name, error.to_string()))
}

pub(super) fn from_base64(name: &'static str, text: &str) -> Result<Vec<u8>, Problem> {
    STANDARD.decode(text).map_err(|error| Problem::bad(name, format!("invalid base64: {error}")))
}

impl RecordForm {
    /// Validates the fields and converts them to a key and a record.
    ///
    /// # Errors
    /// `400` with the field that is missing or wrong, `413` for a value that is too large.
    pub(super) fn into_record(self, max_value_bytes: usize) -> Result<(Key, Record), Problem> {
        let version = self.version()?;
        let key = key(["key", "key_base64"], self.key, self.key_base64)?
            .ok_or_else(|| Problem::bad("key", "missing"))?;
        let value = from_base64("value", self.value.as_deref().unwrap_or_default())?;
        if value.len() > max_value_bytes {
            return Err(Problem::too_large(max_value_bytes));
        }
        let deleted = self.deleted.unwrap_or(false);
        if deleted && !value.is_empty() {
            return Err(Problem::bad("value", "a deleted record has no value"));
        }
        if deleted && (self.expires_ms.is_some() || self.content_type.is_some()) {
            return Err(Problem::bad("deleted", "a deleted record has no expiry or content type"));
        }
        let mut attributes = Attributes::default();
        if let Some(text) = &self.content_type {
            let media_type = MediaType::new(text);
            let bad = || Problem::bad("content_type", "empty, too long, or not printable ASCII");
            attributes.media_type = Some(media_type.ok_or_else(bad)?);
        }
        let expires_ms = self.expires_ms;
        if expires_ms.is_some_and(|ms| !(1..1 << 48).contains(&ms)) {
            return Err(Problem::bad("expires_ms", "must be a Unix time in milliseconds"));
        }
        let value = (!deleted).then(|| Bytes::from(value));
        Ok((key, Record { version, expires_ms, value }.with_attributes(&attributes)))
    }

    fn version(&self) -> Result<Version, Problem> {
        let version = self.version.as_deref().map(str::parse::<Version>).transpose();
        let version = version.map_err(|error| Problem::bad("version", error.to_string()))?;
        let node = self.writer_id.as_deref().map(NodeId::new).transpose();
        let node = node.map_err(|error| Problem::bad("writer_id", error.to_string()))?;
        let Some(version) = version else {
            let ts = self.ts.ok_or_else(|| Problem::bad("ts", "missing"))?;
            let node = node.ok_or_else(|| Problem::bad("writer_id", "missing"))?;
            let writer = Writer { node, incarnation: self.incarnation.unwrap_or(0) };
            return Ok(Version { timestamp: Timestamp::from_bits(ts), writer });
        };
        let Writer { node: writer, incarnation } = version.writer;
        for (name, agrees) in [
            ("ts", self.ts.is_none_or(|ts| ts == version.timestamp.bits())),
            ("writer_id", node.is_none_or(|node| node == writer)),
            ("incarnation", self.incarnation.is_none_or(|given| given == incarnation)),
        ] {
            if !agrees {
                return Err(Problem::bad(name, "differs from version"));
            }
        }
        Ok(version)
    }
}

/// Converts a record to its JSON representation.
pub(super) fn shown_record(key: &Key, record: &Record) -> Map<String, Value> {
    let (written, media_type) = record.clone().into_written();
    let value = written.value.map(|value| STANDARD.encode(value)).unwrap_or_default();
    let mut shown = shown_stamp(record);
    name_key(&mut shown, key);
    shown.insert("value".into(), value.into());
    shown.extend(written.expires_ms.map(|ms| ("expires_ms".into(), ms.into())));
    shown.extend(media_type.map(|it| ("content_type".into(), it.as_str().into())));
    shown
}

/// The version and tombstone flag of a record, as JSON fields.
pub(super) fn shown_stamp(record: &Record) -> Map<String, Value> {
    let Version { timestamp, writer } = record.version;
    [
        ("ts", Value::from(timestamp.bits())),
        ("writer_id", writer.node.as_str().into()),
        ("incarnation", writer.incarnation.into()),
        ("version", record.version.to_string().into()),
        ("deleted", record.is_absent().into()),
    ]
    .map(|(name, value)| (name.to_owned(), value))
    .into_iter()
    .collect()
}

impl ShownKey {
    /// Chooses the form that can hold this key.
    pub fn new(key: &Key) -> Self {
        match std::str::from_utf8(key.as_bytes()) {
            Ok(text) => Self::Key(text.to_owned()),
            Err(_) => Self::KeyBase64(STANDARD.encode(key.as_bytes())),
        }
    }
}

/// Looks up the node id `text`, taken from the field `name`, in `nodes`.
///
/// # Errors
/// `400` if there is no such node.
pub(super) fn known_node<'a>(
    name: &'static str,
    text: &str,
    nodes: impl IntoIterator<Item = &'a NodeId>,
) -> Result<NodeId, Problem> {
    nodes
        .into_iter()
        .find(|node| node.as_str() == text)
        .copied()
        .ok_or_else(|| Problem::bad(name, format!("unknown node {:?}", shortened(text))))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(form: &Value) -> Result<(Key, Record), Problem> {
        parse::<RecordForm>(form.to_string().as_bytes())?.into_record(4)
    }

    #[track_caller]
    fn assert_refused(form: &Value, parameter: &str) {
        let problem = format!("{:?}", read(form).unwrap_err());
        assert!(problem.contains(&format!("(\"parameter\", String({parameter:?}))")), "{problem}");
    }

    #[test]
    fn what_is_shown_can_be_read_back() {
        let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 7 };
        let version = Version { timestamp: Timestamp::from_bits(u64::MAX - 1), writer };
        let mut typed = Attributes::default();
        typed.media_type = MediaType::new("text/plain");
        for key in [&b"cat"[..], b"\xff\0"] {
            let key = Key::new(key.to_vec()).unwrap();
            for record in [
                Record::live(version, &b"\0\xffab"[..]),
                Record::live(version, ""),
                Record::tombstone(version),
                Record { expires_ms: Some(9), ..Record::live(version, "a") },
                Record::live(version, "a").with_attributes(&typed),
            ] {
                let shown = Value::Object(shown_record(&key, &record));
                assert_eq!(read(&shown).unwrap(), (key.clone(), record));
            }
        }
    }

    #[test]
    fn a_plain_record_needs_only_key_time_and_writer() {
        let (key, record) = read(&json!({"key": "cat", "ts": 5, "writer_id": "n9"})).unwrap();
        assert_eq!(key.as_bytes(), b"cat");
        assert_eq!(record.value.as_deref(), Some(&b""[..]));
        assert_eq!(record.version.to_string(), "0000000000000005-n9.0");
    }

    #[test]
    fn a_wrong_field_is_named() {
        let version = "0000000000000005-n9.0";
        for (form, parameter) in [
            (json!({"key": "a", "ts": 5, "writer_id": "n9", "colour": 1}), "colour"),
            (json!({"ts": 5, "writer_id": "n9"}), "key"),
            (json!({"key": "", "ts": 5, "writer_id": "n9"}), "key"),
            (json!({"key": "a", "key_base64": "YQ==", "ts": 5, "writer_id": "n9"}), "key_base64"),
            (json!({"key_base64": "YQ", "ts": 5, "writer_id": "n9"}), "key_base64"),
            (json!({"key": "a", "writer_id": "n9"}), "ts"),
            (json!({"key": "a", "ts": 5}), "writer_id"),
            (json!({"key": "a", "ts": 5, "writer_id": "n 9"}), "writer_id"),
            (json!({"key": "a", "ts": -5, "writer_id": "n9"}), "body"),
            (json!({"key": "a", "version": "5-n9.0"}), "version"),
            (json!({"key": "a", "version": version, "ts": 6}), "ts"),
            (json!({"key": "a", "version": version, "writer_id": "n8"}), "writer_id"),
            (json!({"key": "a", "version": version, "incarnation": 1}), "incarnation"),
            (json!({"key": "a", "version": version, "value": "?"}), "value"),
            (json!({"key": "a", "version": version, "expires_ms": 0}), "expires_ms"),
            (json!({"key": "a", "version": version, "content_type": ""}), "content_type"),
            (json!({"key": "a", "version": version, "deleted": true, "expires_ms": 1}), "deleted"),
            (json!({"key": "a", "version": version, "value": "YQ==", "deleted": true}), "value"),
            (json!([]), "body"),
        ] {
            assert_refused(&form, parameter);
        }
        let long = json!({"key": "a", "version": version, "value": STANDARD.encode("12345")});
        assert_eq!(read(&long).unwrap_err().status(), 413);
    }
}
