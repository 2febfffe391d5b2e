//! Keeps a forgotten `QUORATE_NODE` from redirecting a command that changes many keys.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use clap::{ArgMatches, parser::ValueSource};
use futures_util::future::join_all;
use quorate_client::internal::{ClusterView, get_json};
use tokio::time::timeout;

use super::{ConfigFile, LAST_ALIVE_WITHIN, Nodes, block_on};
use crate::{
    Usage,
    args::{ClientArgs, Command},
    terminal::note,
};

/// Fails if such a command has `--config` on its command line, and gets the nodes of another cluster from the environment.
///
/// It only warns if it cannot tell, because the variable may name a proxy that is the only way to the configured nodes.
pub(crate) fn check_unambiguous(command: &Command, matches: &ArgMatches) -> Result<()> {
    let args = match command {
        Command::Import(args) => &args.client,
        Command::Undo(args) => &args.client,
        Command::Delete(args) if args.prefix.is_some() => &args.client,
        _ => return Ok(()),
    };
    let sources = ["config", "node"].map(|id| matches.subcommand()?.1.value_source(id));
    let is_mixed = sources == [ValueSource::CommandLine, ValueSource::EnvVariable].map(Some);
    let Some(path) = args.node.config.as_ref().filter(|_| is_mixed) else { return Ok(()) };
    // A pipe can be read only once.
    let file = if path.is_file() { ConfigFile::load(path, true).ok() } else { None };
    let is_same = match file {
        Some(file) if file.config.nodes.is_empty() || file.has_any(&args.node) => Some(true),
        Some(_) => is_same_cluster(args),
        None => None,
    };
    let path = path.display();
    ensure!(
        is_same != Some(false),
        Usage(format!(
            "QUORATE_NODE names another cluster than --config {path}; unset the variable, or choose the nodes with --node"
        ))
    );
    if is_same.is_none() {
        note(&format!(
            "warning: using QUORATE_NODE, which may name another cluster than --config {path}\n"
        ));
    }
    Ok(())
}

/// Whether the named nodes and the configured ones report the same cluster id; `None` if either report none.
fn is_same_cluster(args: &ClientArgs) -> Option<bool> {
    let named = cluster_ids(args)?;
    let mut given = ClientArgs { node: args.node.clone(), token: args.token.clone() };
    given.node.node = None;
    // The token and the authority may belong to the other cluster too, so those of the file come first.
    let mut own = ClientArgs { node: given.node.clone(), token: given.token.clone() };
    (own.node.authority.ca, own.token.token) = (None, None);
    let configured = cluster_ids(&own).or_else(|| cluster_ids(&given))?;
    Some(!configured.is_disjoint(&named))
}

/// The cluster ids that the selected nodes report, if there are any.
fn cluster_ids(args: &ClientArgs) -> Option<BTreeSet<String>> {
    let nodes = Nodes::for_clients(args).ok()?;
    let views = block_on(async {
        let requests = nodes.addrs.iter().map(|addr| {
            timeout(LAST_ALIVE_WITHIN, get_json::<ClusterView>(&nodes.client, addr, "/cluster"))
        });
        Ok(join_all(requests).await)
    });
    let ids: BTreeSet<String> =
        views.ok()?.into_iter().filter_map(|it| it.ok()?.ok()?.cluster_id).collect();
    (!ids.is_empty()).then_some(ids)
}
