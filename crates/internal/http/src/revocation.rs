//! Applies a change of the client tokens to requests that are in progress.

use std::pin::pin;

use hyper::{
    StatusCode,
    header::{HeaderValue, WWW_AUTHENTICATE},
};
use quorate_node::Rejection;
use quorate_runtime::Principal;

use super::{NodeApi, failure, problem::Problem};

/// Returns the current rights of a client whose request was admitted earlier. Call it after receiving the body,
/// which the client can delay.
///
/// # Errors
/// `401` if the token has been revoked.
pub(super) fn current_rights(
    node: &dyn NodeApi,
    token: Option<&[u8]>,
) -> Result<Principal, Problem> {
    let principal = node.access().client(token);
    if principal == Principal::nobody() {
        let challenge = HeaderValue::from_static("Bearer error=\"invalid_token\"");
        let problem = Problem::new(StatusCode::UNAUTHORIZED, "this token is no longer valid");
        return Err(problem.header(WWW_AUTHENTICATE, challenge));
    }
    Ok(principal)
}

/// Awaits a long poll or a batch of a watch, for as long as `token` may read the keys that start with `prefix`.
///
/// # Errors
/// `401` if the token has been revoked, and `403` if it has been limited to other keys.
pub(super) async fn while_readable<T>(
    node: &dyn NodeApi,
    token: Option<&[u8]>,
    prefix: &[u8],
    wait: impl Future<Output = T>,
) -> Result<T, Problem> {
    let check = || {
        if current_rights(node, token)?.allows_key(prefix, false) {
            Ok(())
        } else {
            Err(failure::rejection(&Rejection::Forbidden))
        }
    };
    let mut wait = pin!(wait);
    loop {
        // Subscribe before the check, so that no change is missed.
        let replaced = node.access_replaced();
        check()?;
        tokio::select! {
            result = &mut wait => return check().map(|()| result),
            () = replaced => {}
        }
    }
}
