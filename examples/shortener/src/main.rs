//! A link shortener whose instances share their data through embedded Quorate nodes. See the README for its settings.

mod admin;
mod links;

use std::{env, fs, io, path::PathBuf, sync::Arc};

use anyhow::{Context, Result};
use axum::Router;
use quorate_kv::{Config, Node, TlsFiles};
use tokio::{
    net::TcpListener,
    signal::unix::{SignalKind, signal},
};

#[tokio::main]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_ansi(false).with_writer(io::stderr).init();
    let id = setting("NODE_ID", "n1");
    let dir = PathBuf::from(setting("DATA_DIR", &format!("data/{id}")));
    let node = Arc::new(Node::start(dir.join("node"), config(id)?).await?);

    let public = links::routes();
    let admin = admin::routes(dir.join("backup.jsonl"));
    tokio::try_join!(
        serve("links", setting("LISTEN", "127.0.0.1:8001"), public.with_state(node.clone())),
        serve("admin", setting("ADMIN_LISTEN", "127.0.0.1:8101"), admin.with_state(node.clone())),
    )?;

    // All requests have finished. If a task still has the node, it stops when that task drops it.
    if let Some(node) = Arc::into_inner(node) {
        node.stop().await?;
    }
    Ok(())
}

fn config(id: String) -> Result<Config> {
    let mut config = match env::var("NODES") {
        Ok(nodes) => {
            let nodes: Option<Vec<_>> = nodes.split(',').map(|node| node.split_once('=')).collect();
            Config::new(id, nodes.context("NODES must look like n1=HOST:PORT,n2=HOST:PORT")?)
        }
        Err(_) => Config::single(),
    };
    // Without credentials, a node starts only if all nodes have loopback addresses.
    if let Some(dir) = env::var_os("CREDENTIALS_DIR").map(PathBuf::from) {
        let secret = dir.join("secret");
        let secret = fs::read_to_string(&secret)
            .with_context(|| format!("cannot read {}", secret.display()))?;
        config = config.with_secret(secret).with_tls(TlsFiles {
            cert: dir.join("tls/{id}.crt"),
            key: dir.join("tls/{id}.key"),
            ca: dir.join("tls/ca.crt"),
        });
    }
    // Only this application can read and write keys. Keys of transactions and counters need atomic requests.
    Ok(config.without_client_api().atomic())
}

fn setting(name: &str, default: &str) -> String {
    env::var(name).unwrap_or_else(|_| default.to_owned())
}

/// Serves until SIGINT or SIGTERM, and then finishes the requests in progress.
async fn serve(name: &str, addr: String, routes: Router) -> Result<()> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let stop = async move {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    };
    let listener =
        TcpListener::bind(&addr).await.with_context(|| format!("cannot listen on {addr}"))?;
    println!("{name}: http://{}", listener.local_addr()?);
    Ok(axum::serve(listener, routes).with_graceful_shutdown(stop).await?)
}
