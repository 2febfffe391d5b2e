//! The public routes. A link has two keys: `url/NAME` and the counter `visits/NAME`.

use std::{sync::Arc, time::Duration};

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    response::{IntoResponse, Redirect, Response},
    routing::get,
};
use quorate_kv::{
    BatchItem, BatchOutcome, Expires, Node, NodeError, PutOptions, TransactionError,
    TransactionItem,
};

pub fn routes() -> Router<Arc<Node>> {
    Router::new()
        .route("/{name}", get(visit))
        .route("/links/{name}", get(show).put(create).delete(delete))
}

/// Creates a link. If several instances get the same name at once, only one succeeds.
async fn create(
    State(node): State<Arc<Node>>,
    Path(name): Path<String>,
    url: String,
) -> Result<StatusCode, Failure> {
    let has_scheme = url.starts_with("https://") || url.starts_with("http://");
    if !has_scheme || url.len() > 2048 || !url.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Failure(StatusCode::BAD_REQUEST, "the body must be a URL".into()));
    }
    let [url_key, visits_key] = keys(&name);
    let items =
        [TransactionItem::put(&url_key, url).if_absent(), TransactionItem::put(&visits_key, "0")];
    node.transaction(items, &PutOptions::default()).await?;
    Ok(StatusCode::CREATED)
}

async fn visit(
    State(node): State<Arc<Node>>,
    Path(name): Path<String>,
) -> Result<Redirect, Failure> {
    let [url_key, visits_key] = keys(&name);
    let url = node.get(url_key).await?.ok_or_else(not_found)?;
    // A failed add may have counted, so it is not retried. The visitor gets the redirect anyway.
    let brief = PutOptions { timeout: Some(Duration::from_secs(2)), ..PutOptions::default() };
    if let Err(error) = node.add(visits_key, 1, Expires::Never, &brief).await {
        tracing::warn!(%error, "a visit may not have been counted");
    }
    Ok(Redirect::temporary(&String::from_utf8_lossy(&url)))
}

/// Returns the URL and the number of visits, one per line.
async fn show(State(node): State<Arc<Node>>, Path(name): Path<String>) -> Result<String, Failure> {
    let items = keys(&name).map(|key| BatchItem::get(&key));
    let mut lines = String::new();
    for result in node.batch(items, &PutOptions::default()).await? {
        let BatchOutcome::Found(content) = result? else { return Err(not_found()) };
        lines += &format!("{}\n", String::from_utf8_lossy(&content.found.value));
    }
    Ok(lines)
}

async fn delete(
    State(node): State<Arc<Node>>,
    Path(name): Path<String>,
) -> Result<StatusCode, Failure> {
    let items = keys(&name).map(|key| TransactionItem::delete(&key));
    node.transaction(items, &PutOptions::default()).await?;
    Ok(StatusCode::NO_CONTENT)
}

fn keys(name: &str) -> [Vec<u8>; 2] {
    [format!("url/{name}").into(), format!("visits/{name}").into()]
}

struct Failure(StatusCode, String);

fn not_found() -> Failure {
    Failure(StatusCode::NOT_FOUND, "there is no such link".into())
}

impl From<NodeError> for Failure {
    fn from(error: NodeError) -> Self {
        let status = match error {
            NodeError::Key(_) => StatusCode::BAD_REQUEST,
            // Nothing was written, so the client can retry on another instance.
            NodeError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
            // The write may have taken effect.
            NodeError::Indeterminate(_) => StatusCode::GATEWAY_TIMEOUT,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        Self(status, error.to_string())
    }
}

impl From<TransactionError> for Failure {
    fn from(error: TransactionError) -> Self {
        match error {
            TransactionError::ConditionFailed { .. } => {
                Self(StatusCode::CONFLICT, "the name is taken".into())
            }
            TransactionError::Failed(error) => error.into(),
            error => Self(StatusCode::INTERNAL_SERVER_ERROR, error.to_string()),
        }
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        (self.0, self.1 + "\n").into_response()
    }
}
