//! Converts the replies for a page to JSON. Long elements are truncated, so that the response stays small.

use base64::{Engine, prelude::BASE64_STANDARD};
use quorate_redis::Reply;
use serde_json::{Map, Value, json};

use super::request::{PageRequest, View};

/// Enough for the usual job of a queue, and for any name of a group or a consumer.
const MAX_STRING_BYTES: usize = 4 << 10;
/// The fields of a stream entry end at this number, or once they have [`ENTRY_BYTES`].
const MAX_FIELDS: usize = 64;
const ENTRY_BYTES: usize = 16 << 10;

/// The rows of a page, and the cursor of the next one.
type Rows = (Vec<Value>, Option<String>);

/// The body of the response. `None` if the replies do not have the form that the commands of `request` return.
pub(super) fn page(request: &PageRequest, replies: &[Reply]) -> Option<Value> {
    let [Reply::Integer(length), reply] = replies else { return None };
    let length = usize::try_from(*length).ok()?;
    let (rows, next) = match (&request.view, reply) {
        (View::List { offset }, Reply::Array(elements)) => {
            let mut rows = Vec::from_iter(elements.iter().map(|it| json!({ "element": cell(it) })));
            if request.is_reversed {
                rows.reverse();
            }
            with_indexes(rows, *offset as usize, length, request.is_reversed)
        }
        (View::SortedSet { offset }, Reply::Pairs(pairs)) => {
            let rows =
                pairs.iter().map(|it| json!({ "member": cell(&it.0), "score": cell(&it.1) }));
            with_indexes(rows.collect(), *offset as usize, length, request.is_reversed)
        }
        (View::SortedSet { .. }, Reply::Array(none)) if none.is_empty() => (Vec::new(), None),
        (View::Hash { .. }, Reply::Array(step)) => scanned(step, &["field", "value"])?,
        (View::Set { .. }, Reply::Array(step)) => scanned(step, &["member"])?,
        (View::Stream { .. }, Reply::Array(entries)) => by_id(request, entries, entry)?,
        (View::Pending { .. }, Reply::Array(entries)) => {
            by_id(request, entries, |it| Some(row(&["id", "consumer", "idle", "deliveries"], it)))?
        }
        (View::Groups { offset } | View::Consumers { offset, .. }, Reply::Array(all)) => {
            let rows = all.iter().skip(*offset as usize).take(request.limit as usize).map(info);
            let rows = rows.collect::<Option<Vec<_>>>()?;
            let end = *offset as usize + rows.len();
            (rows, (end < all.len()).then(|| end.to_string()))
        }
        _ => return None,
    };
    Some(json!({ "length": length, "rows": rows, "next": next }))
}

/// Adds to each row its position from the head, or from the lowest score.
fn with_indexes(mut rows: Vec<Value>, offset: usize, length: usize, is_reversed: bool) -> Rows {
    for (row, position) in rows.iter_mut().zip(offset..length) {
        row["index"] = json!(if is_reversed { length - 1 - position } else { position });
    }
    let end = offset + rows.len();
    (rows, (end < length).then(|| end.to_string()))
}

fn scanned(step: &[Reply], names: &[&str]) -> Option<Rows> {
    let [Reply::Bulk(cursor), Reply::Array(strings)] = step else { return None };
    let rows = strings.chunks(names.len()).map(|it| row(names, it)).collect();
    Some((rows, (cursor != "0").then(|| String::from_utf8_lossy(cursor).into_owned())))
}

/// Pages that continue after an id neither skip nor repeat entries while a stream is trimmed.
fn by_id(
    request: &PageRequest,
    entries: &[Reply],
    row: impl Fn(&[Reply]) -> Option<Value>,
) -> Option<Rows> {
    let rows = entries.iter().take(request.limit as usize).map(|entry| match entry {
        Reply::Array(parts) => row(parts),
        _ => None,
    });
    let rows = rows.collect::<Option<Vec<_>>>()?;
    let has_more = entries.len() == request.count_by_id() as usize;
    let next = if has_more { Some(format!("({}", rows.last()?["id"].as_str()?)) } else { None };
    Some((rows, next))
}

fn entry(parts: &[Reply]) -> Option<Value> {
    let [id, Reply::Array(strings)] = parts else { return None };
    let mut fields = Vec::new();
    let mut bytes = 0;
    for pair in strings.chunks(2).take(MAX_FIELDS) {
        fields.push(row(&["field", "value"], pair));
        bytes += pair.iter().map(|it| it.size_bytes().min(MAX_STRING_BYTES)).sum::<usize>();
        if bytes >= ENTRY_BYTES {
            break;
        }
    }
    Some(json!({ "id": cell(id), "fields": fields, "field_count": strings.len() / 2 }))
}

/// A group or a consumer, with the fields of `XINFO`.
fn info(reply: &Reply) -> Option<Value> {
    let Reply::Map(fields) = reply else { return None };
    let field = |(name, value): &(Reply, Reply)| {
        Some((cell(name).as_str()?.replace('-', "_"), cell(value)))
    };
    fields.iter().map(field).collect::<Option<Map<_, _>>>().map(Value::Object)
}

fn row(names: &[&str], cells: &[Reply]) -> Value {
    names.iter().copied().zip(cells.iter().map(cell)).collect()
}

fn cell(reply: &Reply) -> Value {
    match reply {
        Reply::Integer(number) => json!(number),
        Reply::Double(score) if score.is_finite() => json!(score),
        // JSON has no infinite numbers.
        Reply::Double(score) => json!(score.to_string()),
        Reply::Bulk(bytes) => string(bytes),
        _ => Value::Null,
    }
}

/// Short text as it is. Anything else as its first bytes in base64, with its full size.
fn string(bytes: &[u8]) -> Value {
    let start = &bytes[..bytes.len().min(MAX_STRING_BYTES)];
    // JSON would need six bytes for each of these.
    let has_control_bytes = start.iter().any(|it| *it < b' ' && !it.is_ascii_whitespace());
    match str::from_utf8(start) {
        Ok(text) if text.len() == bytes.len() && !has_control_bytes => json!(text),
        _ => json!({ "base64": BASE64_STANDARD.encode(start), "bytes": bytes.len() }),
    }
}
