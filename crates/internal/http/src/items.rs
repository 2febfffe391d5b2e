//! The items of `POST /batch` and `POST /transaction`, and the options that apply to all items.

use std::fmt;

use hyper::{
    header::{HeaderMap, HeaderValue, IF_MATCH, IF_NONE_MATCH, IF_UNMODIFIED_SINCE},
    http::request::Parts,
};
use quorate_node::{BoundedAdd, ItemAction, TransactionItem};
use serde::{
    Deserialize, Deserializer,
    de::{self, IgnoredAny, SeqAccess, Visitor},
};

use super::{
    conditions, idempotency, json,
    params::{self, KeyParams},
    problem::Problem,
    trace, update,
    value::{self, Ttl},
};

/// A request body with at most `MAX` items.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Form<const MAX: usize> {
    #[serde(deserialize_with = "limited_items::<_, MAX>")]
    pub(super) items: Vec<ItemForm>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ItemForm {
    op: Op,
    key: Option<String>,
    key_base64: Option<String>,
    value: Option<String>,
    text: Option<String>,
    if_match: Option<String>,
    if_none_match: Option<String>,
    by: Option<i64>,
    min: Option<i64>,
    max: Option<i64>,
    ttl_ms: Option<Ttl>,
    expires_ms: Option<u64>,
    copied_expires_ms: Option<u64>,
    content_type: Option<String>,
    elements: Option<usize>,
    pub(super) context: Option<String>,
}

#[derive(Clone, Copy, Deserialize, PartialEq, Eq)]
#[serde(rename_all = "snake_case")]
enum Op {
    Get,
    Put,
    Delete,
    Add,
    Expire,
    Check,
    TakeStaged,
    PutStaged,
}

/// Parses the query and the trace id of a request. `request` is its name in error messages.
///
/// # Errors
/// `400` for a parameter or a condition header, which apply only to a single key.
pub(super) fn options(parts: &Parts, request: &str) -> Result<KeyParams, Problem> {
    let mut params = params::of_items(parts.uri.query().unwrap_or_default())?;
    params.options.trace = trace::of(&parts.headers);
    params.check_no_update()?;
    if params.wait_for_owners {
        return Err(Problem::bad("wait", format!("a {request} cannot wait for all owners")));
    }
    if params.poll_wait.is_some() {
        return Err(Problem::bad("wait_ms", format!("a {request} cannot wait for changes")));
    }
    if let Some(expiry) = params.expiry {
        let detail = format!("set it on each put of the {request}");
        return Err(Problem::bad(value::name_of(expiry), detail));
    }
    for (header, field) in [
        (IF_MATCH, "if_match"),
        (IF_NONE_MATCH, "if_none_match"),
        (IF_UNMODIFIED_SINCE, "if_match"),
    ] {
        if parts.headers.contains_key(&header) {
            let detail = format!("a {request} cannot have this header; set `{field}` on an item");
            return Err(Problem::bad(header.as_str(), detail));
        }
    }
    Ok(params)
}

impl ItemForm {
    /// Validates the fields, and converts all of them except for the context.
    ///
    /// # Errors
    /// `400` if a field is missing or malformed, or does not belong to the operation.
    pub(super) fn parse(&mut self) -> Result<TransactionItem, Problem> {
        let op = self.op;
        let key = json::key(["key", "key_base64"], self.key.take(), self.key_base64.take())?
            .ok_or_else(|| Problem::bad("key", "missing"))?;
        idempotency::check_no_marker(&key)?;
        let (expiry, removes_expiry) =
            value::expiry(self.ttl_ms, self.expires_ms, self.copied_expires_ms)?;
        let expiry_name = expiry.map_or("ttl_ms", value::name_of);
        let is_put = op == Op::Put;
        let is_update = matches!(op, Op::Add | Op::Expire);
        let misplaced = [
            ("value", self.value.is_some() && !is_put, "allowed only in a put"),
            (
                expiry_name,
                expiry.is_some() && !is_put && !is_update && op != Op::PutStaged,
                "allowed only in a put, an add or an expire",
            ),
            ("ttl_ms", removes_expiry && op != Op::Expire, "`none` is allowed only in an expire"),
            ("content_type", self.content_type.is_some() && !is_put, "allowed only in a put"),
            ("text", self.text.is_some() && !is_put, "allowed only in a put"),
            ("min", self.min.is_some() && op != Op::Add, "allowed only in an add"),
            ("max", self.max.is_some() && op != Op::Add, "allowed only in an add"),
            (
                "elements",
                self.elements.is_some() && op != Op::TakeStaged,
                "allowed only in a take_staged",
            ),
            ("by", self.by.is_some() && op != Op::Add, "allowed only in an add"),
            (
                "context",
                self.context.is_some() && !is_put && op != Op::Delete,
                "allowed only in a put or a delete",
            ),
        ];
        if let Some((name, _, detail)) = misplaced.into_iter().find(|(_, is_wrong, _)| *is_wrong) {
            return Err(Problem::bad(name, detail));
        }

        let action = match op {
            Op::Get => ItemAction::Get,
            Op::Check => ItemAction::Check,
            Op::Put => ItemAction::Put {
                value: self.take_value()?.into(),
                media_type: value::media_type(self.content_type.as_deref())?,
            },
            Op::Delete => ItemAction::Delete,
            Op::Add => {
                let by = self.by.ok_or_else(|| Problem::bad("by", "missing"))?;
                BoundedAdd::new(by, self.min, self.max).into()
            }
            Op::Expire if expiry.is_none() && !removes_expiry => {
                return Err(update::missing_expiry());
            }
            Op::Expire => ItemAction::Expire,
            Op::TakeStaged => {
                let elements = self.elements.ok_or_else(|| Problem::bad("elements", "missing"))?;
                ItemAction::TakeStaged { elements }
            }
            Op::PutStaged => ItemAction::PutStaged,
        };
        let mut item = TransactionItem::new(key, action);
        item.expiry = expiry;
        item.condition = conditions::of_write(&self.condition_headers()?)?;
        Ok(item)
    }

    fn take_value(&mut self) -> Result<Vec<u8>, Problem> {
        match (self.value.take(), self.text.take()) {
            (Some(value), None) => json::from_base64("value", &value),
            (None, Some(text)) => Ok(text.into_bytes()),
            (None, None) => Err(Problem::bad("value", "missing: set `text`, or `value` in base64")),
            (Some(_), Some(_)) => Err(Problem::bad("text", "set either `text` or `value`")),
        }
    }

    /// The conditions as the headers of a single request.
    fn condition_headers(&self) -> Result<HeaderMap, Problem> {
        let mut headers = HeaderMap::new();
        for (name, text) in [(IF_MATCH, &self.if_match), (IF_NONE_MATCH, &self.if_none_match)] {
            let Some(text) = text else { continue };
            if self.op == Op::Get {
                let detail =
                    "allowed only in a put or a delete, or in an add, an expire or a check";
                return Err(Problem::bad(name.as_str(), detail));
            }
            let value = HeaderValue::try_from(text);
            let value =
                value.map_err(|_| Problem::bad(name.as_str(), "not a valid header value"))?;
            headers.insert(name, value);
        }
        Ok(headers)
    }
}

/// Deserializes at most `MAX` items, and fails at the next one. A body can hold 600,000
/// items, which would take ten times its size once parsed.
fn limited_items<'de, D: Deserializer<'de>, const MAX: usize>(
    from: D,
) -> Result<Vec<ItemForm>, D::Error> {
    struct Items<const MAX: usize>;

    impl<'de, const MAX: usize> Visitor<'de> for Items<MAX> {
        type Value = Vec<ItemForm>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a sequence")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut seq: A) -> Result<Self::Value, A::Error> {
            let mut items = Vec::new();
            while items.len() < MAX {
                let Some(item) = seq.next_element()? else { return Ok(items) };
                items.push(item);
            }
            match seq.next_element::<IgnoredAny>()? {
                Some(_) => Err(de::Error::custom(format!("too many `items`: more than {MAX}"))),
                None => Ok(items),
            }
        }
    }

    from.deserialize_seq(Items::<MAX>)
}
