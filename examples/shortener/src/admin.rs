//! The routes for load balancers, Prometheus and operators. They need no credentials, so keep their port private.

use std::{path::PathBuf, sync::Arc};

use axum::{
    Router,
    extract::State,
    http::StatusCode,
    routing::{get, post},
};
use quorate_kv::{BackupOptions, Node};

type Response = Result<String, (StatusCode, String)>;

pub fn routes(backup_file: PathBuf) -> Router<Arc<Node>> {
    Router::new()
        .route("/ready", get(ready))
        .route("/metrics", get(metrics))
        .route("/backup", post(move |node| backup(node, backup_file)))
}

async fn ready(State(node): State<Arc<Node>>) -> Response {
    node.readiness().map_err(unavailable)?;
    Ok("ready\n".into())
}

async fn metrics(State(node): State<Arc<Node>>) -> Response {
    node.metrics().await.map_err(unavailable)
}

/// Writes the links of the whole cluster to a file on this machine.
async fn backup(State(node): State<Arc<Node>>, path: PathBuf) -> Response {
    let mut options = BackupOptions::default();
    options.replace = true;
    let backup = node.backup(&path, &options).await.map_err(unavailable)?;
    Ok(format!("{} keys in {}\n", backup.values, path.display()))
}

fn unavailable(error: impl Into<anyhow::Error>) -> (StatusCode, String) {
    (StatusCode::SERVICE_UNAVAILABLE, format!("{:#}\n", error.into()))
}
