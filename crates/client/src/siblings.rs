//! Siblings: reading all concurrent values of a key, and writing with a context.

use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use hyper::{Method, StatusCode, header::HeaderValue};
use quorate_record::{CausalContext, MediaType, Sibling};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::{
    Client, ClientError, Content, FoundContent, GetOptions, PutOptions, Written,
    answer::CallKind,
    client::{BACKOFF, MIN_BACKOFF, check, found, instant_after},
    pool::{HttpAnswer, HttpCall},
    target,
};

/// The result of [`Client::get_siblings`]: all values of a key.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Siblings {
    /// The values, newest first. It is empty if the key has no value.
    pub values: Vec<Sibling>,
    /// The context for a write that replaces exactly these values.
    pub context: CausalContext,
    /// A summary of the quorum that served the read, for example `r=2/3 from=n1,n3 quorum=strict`.
    pub receipt: String,
}

impl Client {
    /// Reads all values of a key, and the context for a write that replaces them.
    ///
    /// # Errors
    /// [`ClientError`], as for [`get`](Self::get).
    pub async fn get_siblings(
        &self,
        key: &[u8],
        options: &GetOptions,
    ) -> Result<Siblings, ClientError> {
        let call = self.siblings_call(key, options)?;
        Siblings::read(&self.call(&call, CallKind::Read, options.timeout).await?)
    }

    /// Writes a value that replaces the values that `context` has seen. Any other values of the key
    /// remain as its siblings. [`CausalContext::default`] has seen nothing. The value cannot have an
    /// expiry.
    ///
    /// Retries work as for [`put`](Self::put). It is safe to send the same value and context again
    /// after [`Indeterminate`](ClientError::Indeterminate), but that may leave a duplicate sibling.
    ///
    /// # Errors
    /// [`ClientError`] if the write fails; see also [`ClientError::is_too_many_siblings`].
    pub async fn put_with_context(
        &self,
        key: &[u8],
        context: &CausalContext,
        value: impl Into<Content>,
        options: &PutOptions,
    ) -> Result<Written, ClientError> {
        let call = self.context_call(key, context, Some(value.into()), options)?;
        self.call(&call, CallKind::Write, options.timeout).await?.written()
    }

    /// Deletes the values that `context` has seen. Any other values of the key remain.
    ///
    /// # Errors
    /// [`ClientError`], as for [`delete`](Self::delete).
    pub async fn delete_with_context(
        &self,
        key: &[u8],
        context: &CausalContext,
        options: &PutOptions,
    ) -> Result<Written, ClientError> {
        let call = self.context_call(key, context, None, options)?;
        self.call(&call, CallKind::Write, options.timeout).await?.written()
    }

    /// Reads all values of a key, and replaces them with the result of `merge`. A result of `None`
    /// deletes them. Values that other clients write in the meantime remain as siblings.
    ///
    /// `merge` gets the values newest first, and must tolerate duplicates and values that are
    /// already included in another one. If the write is rejected because the key has too many
    /// siblings, the call reads again and calls `merge` again. If the outcome of the write is
    /// unknown, the same write is sent to the next node, without another call of `merge`.
    ///
    /// The timeout applies to the whole call. `consistency` and `sloppy` also apply to the read.
    ///
    /// ```no_run
    /// use std::collections::BTreeSet;
    ///
    /// use quorate_client::{Client, ClientError, PutOptions};
    ///
    /// async fn add_to_cart(client: &Client, item: &str) -> Result<(), ClientError> {
    ///     let options = PutOptions::default();
    ///     let added = client.merge(b"cart", &options, |carts| {
    ///         let items = carts.iter().flat_map(|cart| cart.value.split(|byte| *byte == b'\n'));
    ///         let items: BTreeSet<&[u8]> = items.chain([item.as_bytes()]).collect();
    ///         Ok(Some(Vec::from_iter(items).join(&b'\n').into()))
    ///     });
    ///     added.await.map(drop)
    /// }
    /// ```
    ///
    /// # Errors
    /// The error of `merge`, in which case nothing is written, or a [`ClientError`]. After
    /// [`Indeterminate`](ClientError::Indeterminate), the write may still have taken effect.
    pub async fn merge<E: From<ClientError>>(
        &self,
        key: &[u8],
        options: &PutOptions,
        mut merge: impl FnMut(&[Sibling]) -> Result<Option<Content>, E>,
    ) -> Result<Written, E> {
        let deadline = instant_after(options.timeout.unwrap_or(self.timeout()));
        let time_left = || deadline.saturating_duration_since(Instant::now());
        // Nodes get a timeout only if the caller has set one, as in other calls.
        let node_timeout = || options.timeout.map(|_| time_left());
        let PutOptions { sloppy, consistency, .. } = *options;
        let mut backoff = BACKOFF;
        loop {
            let started = Instant::now();
            let read = GetOptions { r: None, sloppy, consistency, timeout: node_timeout() };
            let read = self.siblings_call(key, &read)?;
            let read = Siblings::read(&self.call(&read, CallKind::Read, Some(time_left())).await?)?;
            let merged = merge(&read.values)?;
            let write = PutOptions { timeout: node_timeout(), ..*options };
            let mut write = self.context_call(key, &read.context, merged, &write)?;
            write.retries_indeterminate = true;
            let error = match self.call(&write, CallKind::Write, Some(time_left())).await {
                Err(error) if error.is_too_many_siblings() => error,
                outcome => return Ok(outcome?.written()?),
            };
            // A write that times out has an unknown outcome, so do not retry close to the deadline.
            let pause = backoff.next_jittered();
            if pause + 2 * started.elapsed() + MIN_BACKOFF >= time_left() {
                return Err(error.into());
            }
            sleep(pause).await;
        }
    }

    fn siblings_call(&self, key: &[u8], options: &GetOptions) -> Result<HttpCall, ClientError> {
        check(key)?;
        let target = with_siblings(target::of_read(key, options, self.quorums()));
        Ok(self.client_call(Method::GET, target, Bytes::new()).of_key(key))
    }

    /// Builds a write with a context; a delete if `content` is `None`.
    fn context_call(
        &self,
        key: &[u8],
        context: &CausalContext,
        content: Option<Content>,
        options: &PutOptions,
    ) -> Result<HttpCall, ClientError> {
        check(key)?;
        let method = if content.is_some() { Method::PUT } else { Method::DELETE };
        let content = content.unwrap_or_else(|| Content::new(Bytes::new()));
        let call = self.write_call(method, key, content, options, self.quorums())?;
        let context = HeaderValue::try_from(context.to_string()).expect("a context is base64url");
        // With the parameter, the write fails if a proxy drops the header, instead of replacing all values.
        Ok(HttpCall { target: with_siblings(call.target), context: Some(context), ..call })
    }
}

impl ClientError {
    /// Whether a write with a context was rejected because it would leave too many values, or too
    /// many bytes of them (status 409). Nothing was written. Read the key, merge its values and
    /// write again, as [`Client::merge`] does.
    #[must_use]
    pub const fn is_too_many_siblings(&self) -> bool {
        matches!(self, Self::BadRequest { status: 409, .. }) && !self.is_large_collection()
    }
}

impl Siblings {
    fn read(answer: &HttpAnswer) -> Result<Self, ClientError> {
        let bad = |detail: String| ClientError::BadAnswer { detail };
        let context = answer.text("quorate-context")?.parse();
        let context =
            context.map_err(|error| bad(format!("invalid header quorate-context: {error}")))?;
        let values = if answer.status == StatusCode::MULTIPLE_CHOICES {
            let body = serde_json::from_slice::<Value>(&answer.body).unwrap_or_default();
            from_json(&body["siblings"]).ok_or_else(|| bad("expected a list of siblings".into()))?
        } else {
            let only = found(answer)?.map(|found| FoundContent::read(found, answer));
            let sibling = |it: FoundContent| {
                let mut sibling = Sibling::new(it.found.version, it.found.value);
                sibling.media_type = it.media_type;
                sibling.expires_ms = it.expires_ms;
                sibling
            };
            only.map(sibling).into_iter().collect()
        };
        Ok(Self { values, context, receipt: answer.receipt()? })
    }
}

/// Adds `siblings=true` to the query of `target`.
pub(crate) fn with_siblings(target: String) -> String {
    target::with_parameter(target, "siblings", true)
}

/// Parses the `siblings` field of a response.
pub(crate) fn from_json(siblings: &Value) -> Option<Vec<Sibling>> {
    siblings.as_array()?.iter().map(sibling_from_json).collect()
}

/// Parses an object with the fields `version` and `value`, and optionally `content_type` and
/// `expires_ms`.
pub(crate) fn sibling_from_json(fields: &Value) -> Option<Sibling> {
    let value = STANDARD.decode(fields["value"].as_str()?).ok()?;
    let mut sibling = Sibling::new(fields["version"].as_str()?.parse().ok()?, value.into());
    sibling.media_type = fields["content_type"].as_str().and_then(MediaType::new);
    sibling.expires_ms = fields["expires_ms"].as_u64();
    Some(sibling)
}
