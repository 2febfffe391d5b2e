//! Siblings: the context of a write, and the headers and JSON that show a key's concurrent values.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError, Weak},
};

use bytes::Bytes;
use hyper::{
    StatusCode,
    header::{HeaderMap, HeaderName, HeaderValue},
};
use quorate_record::{CausalContext, Key, Sibling, Version};
use serde::Serialize;

use super::{
    Answer, answer,
    problem::Problem,
    value_form::{Encoding, ValueForm},
};

pub(super) const QUORATE_CONTEXT: HeaderName = HeaderName::from_static("quorate-context");
const QUORATE_SIBLINGS: HeaderName = HeaderName::from_static("quorate-siblings");

/// The buffer space to reserve for the JSON of a typical sibling, excluding its value.
const SIBLING_BYTES: usize = 128;

#[derive(Serialize)]
struct Body {
    siblings: Vec<SiblingForm>,
}

/// One of several values, in the body of a `300` or in the result of a batch item.
#[derive(Serialize)]
pub(super) struct SiblingForm {
    version: String,
    #[serde(flatten)]
    value: ValueForm,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
}

impl SiblingForm {
    pub(super) fn new(sibling: &Sibling, encoding: Encoding) -> Self {
        Self {
            version: sibling.version.to_string(),
            value: encoding.encode(&sibling.value),
            expires_ms: sibling.expires_ms,
            content_type: sibling.media_type.as_ref().map(|it| it.as_str().to_owned()),
        }
    }
}

/// Parses the `Quorate-Context` header of a write.
///
/// `is_required` is set by `siblings=true`. Clients send that parameter with a context, so that
/// a write whose header a proxy has dropped fails, instead of replacing all values.
///
/// # Errors
/// `400` if the header is malformed, repeated, or required and missing.
pub(super) fn context_of_write(
    headers: &HeaderMap,
    is_required: bool,
) -> Result<Option<CausalContext>, Problem> {
    let name = QUORATE_CONTEXT;
    let mut lines = headers.get_all(&name).iter();
    match (lines.next(), lines.next()) {
        (None, _) if is_required => {
            let detail = "a write with siblings=true needs a Quorate-Context header";
            Err(Problem::bad("siblings", detail))
        }
        (None, _) => Ok(None),
        (Some(line), None) => {
            context(name.as_str(), &String::from_utf8_lossy(line.as_bytes())).map(Some)
        }
        (Some(_), Some(_)) => Err(Problem::bad(name.as_str(), "given more than once")),
    }
}

/// Parses the context in the header or field `name`.
///
/// # Errors
/// `400` if it is malformed.
pub(super) fn context(name: &str, text: &str) -> Result<CausalContext, Problem> {
    text.parse::<CausalContext>().map_err(|error| Problem::bad(name, error.to_string()))
}

/// The `Quorate-Context` header of a response.
pub(super) fn context_header(context: &CausalContext) -> (HeaderName, HeaderValue) {
    (QUORATE_CONTEXT, HeaderValue::try_from(context.to_string()).expect("a context is base64url"))
}

/// The `Quorate-Siblings` header, if the key has several values.
pub(super) fn count_header(count: usize) -> Option<(HeaderName, HeaderValue)> {
    (count > 1).then(|| (QUORATE_SIBLINGS, HeaderValue::from(count)))
}

/// A `300` response with all values of a key. A long poll has that key, and the bodies that it can share.
pub(super) fn response(values: &[Sibling], poll: Option<(&Key, &SharedBodies)>) -> Answer {
    let body = poll.map_or_else(|| encode(values), |(key, bodies)| bodies.get(key, values));
    answer::with_body(StatusCode::MULTIPLE_CHOICES, Some("application/json"), body)
}

fn encode(values: &[Sibling]) -> Bytes {
    let body =
        Body { siblings: values.iter().map(|it| SiblingForm::new(it, Encoding::Base64)).collect() };
    let capacity =
        values.iter().map(|it| Encoding::Base64.size_bytes(&it.value) + SIBLING_BYTES).sum();
    answer::json_line_with_capacity(&body, capacity)
}

/// The bodies that are being sent to long polls. All polls that a write wakes get the same bytes.
#[derive(Default)]
pub(super) struct SharedBodies(Mutex<BTreeMap<BodyId, Weak<Bytes>>>);

/// A key, with the version and the expiry of each of its values.
type BodyId = (Key, Vec<(Version, Option<u64>)>);

/// Unlike an `Arc<[u8]>`, this frees a body with its last response, although the map still refers to it.
struct SharedBody(Arc<Bytes>);

impl AsRef<[u8]> for SharedBody {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl SharedBodies {
    fn get(&self, key: &Key, values: &[Sibling]) -> Bytes {
        let id = (key.clone(), values.iter().map(|it| (it.version, it.expires_ms)).collect());
        let mut bodies = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let body = bodies.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let body = Arc::new(encode(values));
            bodies.retain(|_, it| it.strong_count() > 0);
            bodies.insert(id, Arc::downgrade(&body));
            body
        });
        Bytes::from_owner(SharedBody(body))
    }
}
