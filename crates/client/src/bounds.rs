//! Adds that keep a counter within bounds.

use hyper::{
    Method, StatusCode,
    header::{HeaderValue, IF_MATCH},
};

use crate::{
    Client, ClientError, Counter, Expires, PutOptions, answer::CallKind, pool::HttpAnswer, target,
    update::add_target,
};

/// What an add requires of its counter. The default requires nothing.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Bounds {
    /// The least sum that is allowed.
    pub min: Option<i64>,
    /// The greatest sum that is allowed.
    pub max: Option<i64>,
    /// Whether the key must have a value. Otherwise an absent key counts as 0.
    pub if_present: bool,
}

/// The result of an add with [`Bounds`]. Only [`Added`](Self::Added) has changed the key.
#[non_exhaustive]
#[must_use = "the number may not have been added"]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddOutcome<C = Counter> {
    /// The counter has this new value.
    Added(C),
    /// The sum would be below the minimum.
    BelowMinimum,
    /// The sum would be above the maximum.
    AboveMaximum,
    /// The key must have a value, and has none.
    Absent,
}

impl Bounds {
    /// Requires a sum of at least `min`.
    #[must_use]
    pub const fn with_min(self, min: i64) -> Self {
        Self { min: Some(min), ..self }
    }

    /// Requires a sum of at most `max`.
    #[must_use]
    pub const fn with_max(self, max: i64) -> Self {
        Self { max: Some(max), ..self }
    }

    /// Requires that the key has a value.
    #[must_use]
    pub const fn if_present(self) -> Self {
        Self { if_present: true, ..self }
    }

    /// The bounds that are set, with their names in a query and in an item.
    pub(crate) fn parameters(self) -> impl Iterator<Item = (&'static str, i64)> {
        [("min", self.min), ("max", self.max)]
            .into_iter()
            .filter_map(|(name, it)| Some((name, it?)))
    }
}

impl Client {
    /// Adds to a counter like [`add`](Self::add), but only if that meets `bounds`.
    ///
    /// ```no_run
    /// use quorate_client::{AddOutcome, Bounds, Client, ClientError, Expires, PutOptions};
    ///
    /// async fn reserve(client: &Client) -> Result<bool, ClientError> {
    ///     let (bounds, options) = (Bounds::default().with_min(0), PutOptions::default());
    ///     let outcome = client.add_within(b"stock/42", -1, bounds, Expires::Never, &options).await?;
    ///     Ok(matches!(outcome, AddOutcome::Added(_)))
    /// }
    /// ```
    ///
    /// # Errors
    /// As for [`add`](Self::add).
    pub async fn add_within(
        &self,
        key: &[u8],
        by: i64,
        bounds: Bounds,
        expires: Expires,
        options: &PutOptions,
    ) -> Result<AddOutcome, ClientError> {
        let target = bounds.parameters().fold(
            add_target(key, by, expires, options, self.quorums().global()),
            |target, (name, bound)| target::with_parameter(target, name, bound),
        );
        let mut call = self.update_call(Method::POST, key, target)?;
        call.condition = bounds.if_present.then(|| (IF_MATCH, HeaderValue::from_static("*")));
        let response = self.call(&call, CallKind::Write, options.timeout).await?;
        match violation(&response) {
            Some(outcome) => Ok(outcome),
            None if response.status == StatusCode::PRECONDITION_FAILED => Ok(AddOutcome::Absent),
            None => Counter::read(&response).map(AddOutcome::Added),
        }
    }
}

/// The bound that a response reports as violated.
pub(crate) fn violation(response: &HttpAnswer) -> Option<AddOutcome> {
    if response.status != StatusCode::CONFLICT {
        return None;
    }
    match serde_json::from_slice::<serde_json::Value>(&response.body).ok()?["reason"].as_str()? {
        "below_minimum" => Some(AddOutcome::BelowMinimum),
        "above_maximum" => Some(AddOutcome::AboveMaximum),
        _ => None,
    }
}
