//! `quorate cluster add` and `remove`, which resize a running local cluster.

use std::{net::TcpStream, path::Path, process::ExitCode, time::Duration};

use anyhow::{Result, bail};
use quorate_client::internal::LayoutView;
use quorate_record::NodeId;
use quorate_server::config::ClusterConfig;
use quorate_transfer::Retry;

use super::{members::Members, process::Owner};
use crate::{
    args::{ClusterAddArgs, ClusterRemoveArgs, OperatorArgs},
    layout,
    nodes::{Nodes, block_on, known_config},
    terminal::print,
};

/// How long to wait for a new node to start, or for a removed node to report that it can be stopped.
const PATIENCE: Duration = Duration::from_secs(30);
const ASK_EVERY: Duration = Duration::from_millis(200);
/// How long to wait for `quorate cluster` to stop a removed node.
const STOPPED_WITHIN: Duration = Duration::from_secs(10);

/// Returns a client for the cluster in `data_dir`, and the configuration that the cluster was created with.
fn cluster(data_dir: &Path, operator: &OperatorArgs) -> Result<(Nodes, ClusterConfig)> {
    let mut operator = operator.clone();
    let path = data_dir.join("nodes.json");
    if operator.node.config.is_none() && path.exists() {
        operator.node.config = Some(path);
    }
    let mut nodes = Nodes::for_operators(&operator)?;
    let config = known_config(&operator.node)?;
    if operator.node.node.is_none() {
        // Use only current members: a joining node may have reused the address of a removed one.
        let members = Members::read(data_dir)?.of(&config);
        nodes.addrs = members.iter().map(|member| member.operated_at(&config)).collect();
    }
    Ok((nodes, config))
}

pub(super) fn add(args: &ClusterAddArgs) -> Result<ExitCode> {
    let (nodes, config) = cluster(&args.data_dir, &args.operator)?;
    let mut members = Members::read(&args.data_dir)?;
    let before = members.clone();
    let member = members.add(&config)?;
    block_on(async {
        nodes.first_alive().await?;
        members.write()?;
        let is_ready = |page: &LayoutView| page.joining.iter().any(|id| id == member.id.as_str());
        if let Err(error) = wait_for(&nodes, None, is_ready).await {
            before.write()?;
            return Err(error.context(format!(
                "{} did not start; check that `quorate cluster` is running with the same --data-dir",
                member.id
            )));
        }
        print(format!("{} is running at {}\n", member.id, member.addr))?;
        layout::change_and_wait(&nodes, &format!("add={}", member.id)).await
    })?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn remove(args: &ClusterRemoveArgs) -> Result<ExitCode> {
    let (nodes, config) = cluster(&args.data_dir, &args.operator)?;
    let mut members = Members::read(&args.data_dir)?;
    let id: NodeId = args.id;
    let member = members.find(id, &config)?;
    block_on(async {
        layout::change_and_wait(&nodes, &format!("remove={id}")).await?;
        wait_for(&nodes, Some(&member.operated_at(&config)), |page| page.may_stop).await?;
        let process = Owner::of(&args.data_dir.join(id.as_str()));
        members.remove(id);
        members.write()?;
        print(removal_report(id, &member.addr, process.as_ref(), STOPPED_WITHIN).await)
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Waits up to `timeout` for a removed node to close its port and for its `process` to exit, and reports whether it
/// has stopped. `quorate cluster` stops only its own child processes, so a node that was restarted by hand keeps running.
async fn removal_report(
    id: NodeId,
    addr: &str,
    process: Option<&Owner>,
    timeout: Duration,
) -> String {
    let retry = Retry::start(timeout, ASK_EVERY);
    while process.is_some_and(Owner::exists) || TcpStream::connect(addr).is_ok() {
        if !retry.wait().await {
            return format!(
                "{id} has left, but is still running at {addr}; if you started it by hand, stop it now\n"
            );
        }
    }
    format!("{id} has left, and is stopped\n")
}

/// Polls `/admin/layout` on `addr`, or on any reachable node, until the response satisfies `says`. Fails after
/// [`PATIENCE`].
async fn wait_for(
    nodes: &Nodes,
    addr: Option<&str>,
    says: impl Fn(&LayoutView) -> bool,
) -> Result<()> {
    let retry = Retry::start(PATIENCE, ASK_EVERY);
    loop {
        let asked = match addr {
            Some(addr) => addr,
            None => nodes.first_alive().await?,
        };
        let page = layout::look(nodes, asked).await;
        if page.as_ref().is_ok_and(&says) {
            return Ok(());
        }
        if !retry.wait().await {
            bail!("timed out after {PATIENCE:?}");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_removed_node_is_reported_as_stopped_only_once_its_port_is_closed() {
        let id = NodeId::new("n2").unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap().to_string();
        let report =
            |timeout| block_on(async { Ok(removal_report(id, &addr, None, timeout).await) });
        let running = report(Duration::ZERO).unwrap();
        assert!(running.contains(&format!("still running at {addr}")), "{running}");
        drop(listener);
        assert_eq!(report(STOPPED_WITHIN).unwrap(), "n2 has left, and is stopped\n");
    }

    #[test]
    fn a_process_that_has_closed_its_port_and_files_but_not_exited_is_still_running() {
        let dir = tempfile::tempdir().unwrap();
        let lock = quorate_storage::lock_dir(dir.path()).unwrap();
        let process = Owner::of(dir.path());
        drop(lock);
        let addr = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let report =
            removal_report(NodeId::new("n2").unwrap(), &addr, process.as_ref(), Duration::ZERO);
        let report = block_on(async { Ok(report.await) }).unwrap();
        assert!(report.contains("still running"), "{report}");
    }
}
