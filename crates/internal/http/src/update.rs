//! Atomic updates: `POST /kv/{key}?add=N`, `PATCH /kv/{key}?ttl_ms=N`, and the same as batch items.

use hyper::{
    Method, StatusCode,
    header::{ALLOW, HeaderMap, HeaderValue},
};
use quorate_node::{BoundedAdd, Update, UpdateCommand, UpdateError};
use quorate_record::Key;

use super::{
    body_fields, conditions, params::KeyParams, problem::Problem, siblings::QUORATE_CONTEXT,
};

/// Builds the command for a `POST` or a `PATCH`. `headers` has its conditions.
///
/// # Errors
/// `400` if a parameter is missing, or does not belong to the method. `405` for a `POST` without
/// `add`, which is usually meant to be a `PUT`.
pub(super) fn command(
    method: &Method,
    key: Key,
    params: KeyParams,
    headers: &HeaderMap,
) -> Result<UpdateCommand, Problem> {
    let KeyParams { options, wait_for_owners, expiry, poll_wait, removes_expiry, add, .. } = params;
    if wait_for_owners {
        return Err(Problem::bad("wait", "an update cannot wait for all owners"));
    }
    if poll_wait.is_some() {
        return Err(Problem::bad("wait_ms", "only a read can wait for a change"));
    }
    if headers.contains_key(QUORATE_CONTEXT) {
        return Err(Problem::bad(QUORATE_CONTEXT.as_str(), "an update cannot have a context"));
    }
    let mut command = match (method, add) {
        (&Method::POST, None) => {
            let detail = "a POST needs add=N; use PUT to store a value";
            return Err(Problem::new(StatusCode::METHOD_NOT_ALLOWED, detail)
                .header(ALLOW, HeaderValue::from_static("GET, HEAD, PUT, DELETE")));
        }
        (&Method::POST, Some(_)) if removes_expiry => {
            return Err(Problem::bad("ttl_ms", "an add cannot remove an expiry"));
        }
        (&Method::POST, Some(add)) => UpdateCommand::add_within(key, add),
        (_, Some(_)) => return Err(Problem::bad("add", "allowed only in POST /kv/{key}")),
        (_, None) if expiry.is_none() && !removes_expiry => return Err(missing_expiry()),
        (_, None) => UpdateCommand::expire(key, None),
    };
    command.expiry = expiry;
    command.options = options;
    command.condition = conditions::of_write(headers)?;
    Ok(command)
}

/// Checks that ignoring the body of an add does not drop a bound.
///
/// # Errors
/// `400` if the body has a bound, unless the URL has the same one.
pub(super) fn check_body(update: &Update, body: &[u8]) -> Result<(), Problem> {
    let add = match *update {
        Update::Add(by) => BoundedAdd::new(by, None, None),
        Update::BoundedAdd(add) => add,
        _ => return Ok(()),
    };
    for (name, value) in body_fields::parse(body) {
        let (parameter, bound) = match name.to_ascii_lowercase().as_str() {
            "min" | "minimum" => ("min", add.min),
            "max" | "maximum" => ("max", add.max),
            _ => continue,
        };
        if !value.is_empty() && value.parse() != Ok(bound) {
            let detail =
                format!("a bound belongs in the URL, not in the body: ?add=N&{parameter}=N");
            return Err(Problem::bad(parameter, detail));
        }
    }
    Ok(())
}

pub(super) fn missing_expiry() -> Problem {
    Problem::bad("ttl_ms", "missing: set ttl_ms to a number or to none, or set expires_ms")
}

/// The method of the single request for this update.
pub(super) fn method(command: &UpdateCommand) -> Method {
    if command.update == Update::Expire { Method::PATCH } else { Method::POST }
}

/// The error response for an update that does not apply to the key's value.
pub(super) fn not_updated(error: UpdateError) -> Problem {
    let reason = match error {
        UpdateError::NotFound => return Problem::new(StatusCode::NOT_FOUND, error.to_string()),
        UpdateError::NotAnInteger => Some("not_an_integer"),
        UpdateError::Overflow => Some("overflow"),
        UpdateError::Siblings => Some("siblings"),
        UpdateError::BelowMinimum => Some("below_minimum"),
        UpdateError::AboveMaximum => Some("above_maximum"),
    };
    Problem::new(StatusCode::CONFLICT, error.to_string())
        .field("reason", reason)
        .field("outcome", "rejected")
}
