use std::{borrow::Cow, collections::BTreeMap};

use hyper::{
    StatusCode,
    header::{CONNECTION, HeaderName, HeaderValue, RETRY_AFTER},
};
use serde::Serialize;
use serde_json::{Map, Value};

use super::{
    Elsewhere,
    answer::{self, Answer},
};

/// An error response, rendered as `application/problem+json` (RFC 9457).
#[derive(Debug)]
pub(super) struct Problem {
    status: StatusCode,
    detail: Cow<'static, str>,
    fields: Vec<(&'static str, Value)>,
    headers: Vec<(HeaderName, HeaderValue)>,
    is_overload: bool,
}

#[derive(Serialize)]
struct Form<'a> {
    r#type: &'static str,
    title: &'static str,
    status: u16,
    detail: &'a str,
    #[serde(flatten)]
    fields: BTreeMap<&'static str, Value>,
}

impl Problem {
    pub(super) fn new(status: StatusCode, detail: impl Into<Cow<'static, str>>) -> Self {
        Self {
            status,
            detail: detail.into(),
            fields: Vec::new(),
            headers: Vec::new(),
            is_overload: false,
        }
    }

    /// `400`, because of the named parameter, field or header.
    pub(super) fn bad(parameter: &str, detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail).field("parameter", shortened(parameter))
    }

    /// `503` with `Retry-After`, for requests that are safe to retry: reads, and writes that never
    /// started.
    pub(super) fn unavailable(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
            .header(RETRY_AFTER, HeaderValue::from_static("1"))
    }

    /// `503` without `Retry-After`, for a request that may have taken effect. Clients such as
    /// urllib3 retry even a `PUT` when they see that header.
    pub(super) fn failed(detail: impl Into<Cow<'static, str>>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail)
    }

    /// `503`, because this node is overloaded.
    pub(super) fn overloaded(detail: impl Into<Cow<'static, str>>) -> Self {
        Self { is_overload: true, ..Self::unavailable(detail) }
    }

    /// `413`, and closes the connection.
    pub(super) fn too_large(limit_bytes: usize) -> Self {
        Self::new(
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("the body is larger than {limit_bytes} bytes"),
        )
        .field("limit_bytes", limit_bytes)
        .closing()
    }

    /// `501`, for a planned feature.
    pub(super) fn not_yet(what: &str) -> Self {
        Self::new(StatusCode::NOT_IMPLEMENTED, format!("{what}: not supported yet"))
    }

    /// Replaces the detail with an explanation that this node is not a member, and adds the
    /// addresses of the members.
    #[must_use]
    pub(super) fn instead_at(mut self, elsewhere: Elsewhere) -> Self {
        self.detail = elsewhere.detail.into();
        self.field("reason", "not_a_member").field("members", elsewhere.members)
    }

    /// Names the item of a transaction that has caused the error. `index` counts from 0.
    #[must_use]
    pub(super) fn of_item(mut self, index: usize) -> Self {
        self.detail = format!("item {index}: {}", self.detail).into();
        self.field("item", index)
    }

    #[must_use]
    pub(super) fn field(mut self, name: &'static str, value: impl Into<Value>) -> Self {
        self.fields.push((name, value.into()));
        self
    }

    #[must_use]
    pub(super) fn header(mut self, name: HeaderName, value: HeaderValue) -> Self {
        self.headers.push((name, value));
        self
    }

    #[must_use]
    pub(super) fn headers(
        mut self,
        more: impl IntoIterator<Item = (HeaderName, HeaderValue)>,
    ) -> Self {
        self.headers.extend(more);
        self
    }

    /// Closes the connection after the response, because the remaining input is ambiguous or not
    /// worth reading.
    #[must_use]
    pub(super) fn closing(self) -> Self {
        self.header(CONNECTION, HeaderValue::from_static("close"))
    }

    /// Appends what the client can do about it to the detail.
    pub(super) fn with_advice(mut self, advice: &str) -> Self {
        self.detail = format!("{}; {advice}", self.detail).into();
        self
    }

    pub(super) fn status(&self) -> StatusCode {
        self.status
    }

    pub(super) fn own_headers(&self) -> &[(HeaderName, HeaderValue)] {
        &self.headers
    }

    /// Whether the reason is overload.
    pub(super) fn is_overload(&self) -> bool {
        self.is_overload
    }

    pub(super) fn detail(&self) -> &str {
        &self.detail
    }

    /// Renders the error as the JSON result of one batch item.
    pub(super) fn shown(self) -> Map<String, Value> {
        let title = self.status.canonical_reason().unwrap_or_default();
        let common = [
            ("status", self.status.as_u16().into()),
            ("title", title.into()),
            ("detail", self.detail.into_owned().into()),
        ];
        let fields = common.into_iter().chain(self.fields);
        fields.map(|(name, value)| (name.to_owned(), value)).collect()
    }

    pub(super) fn into_answer(self) -> Answer {
        let form = Form {
            r#type: "about:blank",
            title: self.status.canonical_reason().unwrap_or_default(),
            status: self.status.as_u16(),
            detail: &self.detail,
            fields: self.fields.into_iter().collect(),
        };
        let body = answer::json_line(&form);
        let mut answer = answer::with_body(self.status, Some("application/problem+json"), body);
        answer.headers_mut().extend(self.headers);
        answer
    }
}

/// Truncates text from a request, so that it can be quoted in a response.
pub(super) fn shortened(text: &str) -> String {
    const SHOWN: usize = 64;
    text.chars().take(SHOWN).collect()
}
