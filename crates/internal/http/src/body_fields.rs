//! Finds the fields of a JSON object or a form, in a body that is otherwise ignored.
//!
//! `Content-Type` does not tell the format: `curl -d` labels JSON as a form, and `fetch` labels any string as text.

use serde_json::Value;

use super::key_path;

/// The names and values of the top-level fields. JSON's `null` is an empty value.
pub(super) fn parse(body: &[u8]) -> Vec<(String, String)> {
    let text = String::from_utf8_lossy(body);
    let text = text.trim_start_matches('\u{feff}').trim();
    if text.is_empty() {
        return Vec::new();
    }
    match serde_json::from_str(text) {
        Ok(Value::Object(fields)) => fields.into_iter().map(json_field).collect(),
        Ok(_) => Vec::new(),
        Err(_) => match text.lines().next().filter(|line| line.starts_with("--")) {
            Some(boundary) => text.split(boundary).filter_map(multipart_field).collect(),
            None => text.split(['&', '\n']).filter_map(form_field).collect(),
        },
    }
}

fn json_field((name, value): (String, Value)) -> (String, String) {
    match value {
        Value::Null => (name, String::new()),
        Value::String(text) => (name, text),
        other => (name, other.to_string()),
    }
}

fn multipart_field(part: &str) -> Option<(String, String)> {
    let (headers, value) = part.split_once("\r\n\r\n")?;
    let name = headers.split([';', '\n']).find_map(|it| it.trim().strip_prefix("name="))?;
    Some((name.trim_matches('"').to_owned(), value.trim().to_owned()))
}

fn form_field(pair: &str) -> Option<(String, String)> {
    let decode = |text: &str| {
        let bytes = key_path::decoded(text).unwrap_or(text.as_bytes().into());
        String::from_utf8_lossy(&bytes).trim().to_owned()
    };
    pair.split_once('=').map(|(name, value)| (decode(name), decode(value)))
}
