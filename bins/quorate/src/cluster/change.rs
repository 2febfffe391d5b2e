//! `quorate cluster add` and `remove`: nodes of the local cluster join and leave while it runs.

use std::{path::Path, process::ExitCode, time::Duration};

use anyhow::{Result, bail};
use quorate_record::NodeId;
use quorate_server::config::ClusterConfig;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::members::Members;
use crate::{
    args::{ClusterAddArgs, ClusterRemoveArgs, OperatorArgs},
    layout,
    nodes::{Nodes, block_on, known_config},
    terminal::print,
};

/// How long a new node may take to start, and one that has left until it may be stopped.
const PATIENCE: Duration = Duration::from_secs(30);
const ASK_EVERY: Duration = Duration::from_millis(200);

/// How to ask the nodes of the cluster in this folder, and with which configuration it began.
fn cluster(data_dir: &Path, operator: &OperatorArgs) -> Result<(Nodes, ClusterConfig)> {
    let mut operator = operator.clone();
    let path = data_dir.join("nodes.json");
    if operator.node.config.is_none() && path.exists() {
        operator.node.config = Some(path);
    }
    let (mut nodes, config) = (Nodes::for_operators(&operator)?, known_config(&operator.node)?);
    if operator.node.node.is_none() {
        // The address of a node that has left may be that of the next one to join.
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
        let is_ready =
            |page: &Value| layout::names(&page["joining"], "").contains(member.id.as_str());
        if let Err(error) = wait_for(&nodes, None, is_ready).await {
            before.write()?;
            return Err(error.context(format!(
                "{} did not start: `quorate cluster` starts it, and must run with the same --data-dir",
                member.id
            )));
        }
        print(format!("{} runs at {}\n", member.id, member.addr))?;
        layout::change_and_wait(&nodes, &format!("add={}", member.id)).await
    })?;
    Ok(ExitCode::SUCCESS)
}

pub(super) fn remove(args: &ClusterRemoveArgs) -> Result<ExitCode> {
    let (nodes, config) = cluster(&args.data_dir, &args.operator)?;
    let mut members = Members::read(&args.data_dir)?;
    let id: NodeId = args.id;
    let Some(member) = members.of(&config).into_iter().find(|member| member.id == id) else {
        bail!("the cluster has no node {id}")
    };
    block_on(async {
        layout::change_and_wait(&nodes, &format!("remove={id}")).await?;
        wait_for(&nodes, Some(&member.operated_at(&config)), |page| page["may_stop"] == true)
            .await?;
        members.remove(id);
        members.write()?;
        print(format!("{id} has left, and is stopped\n"))
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Waits until the page of a node about the layout says something; that of any node if none is named.
async fn wait_for(nodes: &Nodes, addr: Option<&str>, says: impl Fn(&Value) -> bool) -> Result<()> {
    let until = Instant::now() + PATIENCE;
    loop {
        let asked = match addr {
            Some(addr) => addr,
            None => nodes.first_alive().await?,
        };
        let page = layout::look(nodes, asked).await;
        if page.as_ref().is_ok_and(&says) {
            return Ok(());
        }
        if Instant::now() >= until {
            bail!("nothing has happened for {PATIENCE:?}");
        }
        sleep(ASK_EVERY).await;
    }
}
