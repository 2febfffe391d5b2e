//! `quorate layout`: shows and changes the cluster's membership.

mod plan;
mod print_config;
mod wait;

use std::{
    fmt::Write as _,
    io::{self, IsTerminal},
    process::ExitCode,
    time::Duration,
};

use anyhow::{Context, Result, bail, ensure};
use quorate_client::{
    Client, ClientError,
    internal::{LayoutEntry, LayoutPlan, LayoutView, from_json, get_json},
};
use quorate_record::NodeId;

use self::plan::{describe, shown};
use crate::{
    Usage,
    args::{AbortArgs, ChangeArgs, LayoutArgs, LayoutCommand, OperatorArgs, SuspendArgs},
    doubt::Doubt,
    nodes::{Contact, Finder, Nodes, block_on},
    terminal::{print, reads_yes},
};

pub(crate) fn run(args: &LayoutArgs) -> Result<ExitCode> {
    match &args.command {
        None if args.print_config => print_config::run(&args.operator),
        None => show(&args.operator),
        Some(LayoutCommand::Change(args)) => change(args, false),
        Some(LayoutCommand::Force(args)) => change(args, true),
        Some(LayoutCommand::Wait(args)) => wait::run(args),
        Some(LayoutCommand::Abort(args)) => abort(args),
        Some(LayoutCommand::Suspend(args)) => suspend(args),
    }
}

fn show(operator: &OperatorArgs) -> Result<ExitCode> {
    let nodes = Nodes::for_operators(operator)?;
    block_on(async {
        let mut finder = Finder::new(&nodes);
        // A removed node that was given with --node reports whether it can be stopped.
        let contact = match operator.node.node {
            Some(_) => finder.listed().await?,
            None => finder.member().await?,
        };
        let page = look_at(&contact).await?;
        let mut text = format!("epoch {}: {}", page.epoch, shown(&page.nodes, &page.quorum));
        if let (Some(nodes), Some(sizes)) = (&page.after, &page.after_sizes) {
            write!(text, "; changing to {}", shown(nodes, sizes))?;
        }
        writeln!(text, "\n{}", page.summary)?;
        print(text)
    })?;
    Ok(ExitCode::SUCCESS)
}

fn change(args: &ChangeArgs, is_forced: bool) -> Result<ExitCode> {
    let nodes = Nodes::for_operators(&args.operator)?;
    let mut changes = query(args);
    if is_forced && args.lost.is_empty() {
        return Err(Usage("specify the permanently lost nodes with --lost".into()).into());
    }
    if changes.is_empty() {
        let what = "say what to change: --add, --remove, --lost, --weight, --zone, --spread-zones, --groups, --no-groups, --group, --n, --r, --w";
        return Err(Usage(what.into()).into());
    }
    if is_forced {
        changes += "&force=true";
    }
    if args.accept.accepts(Doubt::RunningNode) {
        changes += "&accept=running-node";
    }
    block_on(async {
        let mut finder = Finder::new(&nodes);
        let contact = finder.member().await?;
        let present = look_at(&contact).await?;
        let Contact { addr, client, .. } = &contact;
        if is_repeated(args, &present) {
            let state = if present.after.is_none() { "done" } else { "in progress" };
            let (nodes, sizes) = present.target();
            print(format!("The change to {} is {state} already.\n", shown(nodes, sizes)))?;
            return Ok(ExitCode::SUCCESS);
        }
        let refused = || "the layout was not changed";
        let plan = client.change_layout(addr, &format!("plan=true&{changes}")).await;
        let mut plan: LayoutPlan = from_json(&plan.with_context(refused)?)?;
        plan.warnings.extend(plan::zone_warning(&present, &plan, args.spread_zones));
        print(describe(&present, &plan))?;
        if is_forced {
            print(
                "Data that only the lost nodes had will be lost. If they are still running elsewhere, the cluster may split in two.\n",
            )?;
        }
        if !args.yes && !is_confirmed()? {
            print("Nothing was changed.\n")?;
            return Ok(ExitCode::FAILURE);
        }
        let epoch = args.on_epoch.unwrap_or(plan.epoch);
        let begun = client.change_layout(addr, &format!("epoch={epoch}&{changes}")).await;
        begun.with_context(refused)?;
        let page = wait::until_decided(&mut finder, epoch).await?;
        let (decided, sizes) = page.target();
        if shown(decided, sizes) != shown(&plan.after_nodes, &plan.quorum) {
            bail!("the nodes agreed on another change; see `quorate layout`");
        }
        print("The change has begun. Run `quorate layout wait` to wait for it to finish.\n")?;
        Ok(ExitCode::SUCCESS)
    })
}

/// Whether this command is a retry: the requested change has already been applied, or started, directly after the
/// epoch given with `--on-epoch`.
fn is_repeated(args: &ChangeArgs, page: &LayoutView) -> bool {
    let is_settled = page.after.is_none();
    let expected = args.on_epoch.map(|epoch| epoch.saturating_add(1 + u64::from(is_settled)));
    let was_there = |id: &NodeId| page.nodes.iter().any(|it| it.id == id.as_str());
    expected.is_some_and(|epoch| page.epoch == epoch)
        && (is_settled || args.remove.iter().all(was_there))
        && is_as_asked(args, page)
}

/// Whether the target layout already includes every requested change.
fn is_as_asked(args: &ChangeArgs, page: &LayoutView) -> bool {
    let (nodes, sizes) = page.target();
    let node = |id: &str| nodes.iter().find(|node| node.id == id);
    let all_have = |pairs: &[String], has: fn(&LayoutEntry, &str) -> bool| {
        pairs.iter().all(|pair| {
            pair.split_once('=')
                .is_some_and(|(id, text)| node(id).is_some_and(|node| has(node, text)))
        })
    };
    let is_size = |(size, wanted): (usize, Option<u16>)| {
        wanted.is_none_or(|wanted| size == usize::from(wanted))
    };
    let is_lost = |id: &NodeId| page.lost.iter().any(|it| it == id.as_str());
    args.add.iter().all(|id| node(id.as_str()).is_some())
        && args.remove.iter().chain(&args.lost).all(|id| node(id.as_str()).is_none())
        && (page.after.is_none() || args.lost.iter().all(is_lost))
        && all_have(&args.weight, |node, weight| weight.parse() == Ok(node.weight))
        && all_have(&args.zone, |node, zone| node.zone.as_deref().unwrap_or_default() == zone)
        && all_have(&args.group, |node, group| node.group.as_deref() == Some(group))
        && args.has_groups().is_none_or(|it| nodes.iter().all(|node| node.group.is_some() == it))
        && args
            .spread_zones
            .is_none_or(|it| it == page.after_spread_zones.unwrap_or(page.spread_zones))
        && [(sizes.n, args.n), (sizes.r, args.r), (sizes.w, args.w)].into_iter().all(is_size)
}

/// Starts a layout change without asking for confirmation, and waits until it has finished.
pub(crate) async fn change_and_wait(nodes: &Nodes, changes: &str) -> Result<()> {
    let mut finder = Finder::new(nodes);
    let Contact { addr, client, .. } = finder.member().await?;
    let plan = client.change_layout(&addr, changes).await.context("the layout was not changed")?;
    let plan: LayoutPlan = from_json(&plan)?;
    print(plan::warnings(&plan))?;
    wait::until_decided(&mut finder, plan.epoch).await?;
    wait::until_settled(&mut finder, Duration::MAX).await.map(drop)
}

fn abort(args: &AbortArgs) -> Result<ExitCode> {
    let nodes = Nodes::for_operators(&args.operator)?;
    block_on(async {
        let mut finder = Finder::new(&nodes);
        let contact = finder.member().await?;
        let page = look_at(&contact).await?;
        let epoch = page.epoch;
        let aborted = contact.client.abort_layout_change(&contact.addr, epoch).await;
        aborted.context("nothing was aborted")?;
        let page = wait::until_decided(&mut finder, epoch).await?;
        finder.until_all_have_synced().await;
        print(epoch_line(&page))
    })?;
    Ok(ExitCode::SUCCESS)
}

fn suspend(SuspendArgs { id, wait, .. }: &SuspendArgs) -> Result<ExitCode> {
    let nodes = Nodes::for_operators(&wait.operator)?;
    let is_suspended = |page: &LayoutView| page.suspended.iter().any(|it| it == id.as_str());
    block_on(async {
        let mut finder = Finder::new(&nodes);
        let contact = finder.member().await?;
        let page = look_at(&contact).await?;
        let is_on_host =
            |node: &str| node.rsplit_once('-').is_some_and(|(host, _)| host == id.as_str());
        if page.nodes.iter().all(|it| it.id != id.as_str())
            && let Some(node) = page.nodes.iter().find(|it| is_on_host(&it.id))
        {
            anyhow::bail!(
                "{id} is not a member. To suspend that host, name one of its nodes: `quorate layout suspend {}`. With replica groups, that includes its other absent nodes",
                node.id
            );
        }
        if !is_suspended(&page) {
            contact.client.suspend(&contact.addr, *id).await.context("nothing was suspended")?;
            wait::until_decided(&mut finder, page.epoch).await?;
        }
        ensure!(
            wait::until_settled(&mut finder, wait.timeout).await?,
            "the suspension has not finished yet; see `quorate layout wait`"
        );
        let after = look_at(&finder.member().await?).await?;
        ensure!(
            is_suspended(&after),
            "{id} is not suspended: it has returned, or another node needs its data"
        );
        let is_reported = |it: &&String| *it == id.as_str() || !page.suspended.contains(it);
        after.suspended.iter().filter(is_reported).try_for_each(|id| {
            print(format!(
                "{id} is suspended. When it starts again, it is rebuilt from the other replicas.\n"
            ))
        })
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Returns the `/admin/layout` response of the node at `addr`.
pub(crate) async fn look(nodes: &Nodes, addr: &str) -> Result<LayoutView> {
    get_layout(&nodes.client, addr).await
}

async fn look_at(contact: &Contact) -> Result<LayoutView> {
    get_layout(&contact.client, &contact.addr).await
}

async fn get_layout(client: &Client, addr: &str) -> Result<LayoutView> {
    get_json(client, addr, "/admin/layout").await.map_err(|error| {
        let what = match error {
            ClientError::BadRequest { status: 404, .. } => format!(
                "{addr} has no /admin/layout: it serves operator requests at another address (admin_addr)"
            ),
            _ => format!("cannot get the layout from {addr}"),
        };
        anyhow::Error::from(error).context(what)
    })
}

/// Encodes the requested changes as a query string.
fn query(args: &ChangeArgs) -> String {
    let ids = |nodes: &[NodeId]| nodes.iter().map(NodeId::to_string).collect::<Vec<_>>();
    let fields = [
        ("add", ids(&args.add)),
        ("remove", ids(&args.remove)),
        ("lost", ids(&args.lost)),
        ("weight", args.weight.clone()),
        ("zone", args.zone.clone()),
        ("spread_zones", args.spread_zones.iter().map(bool::to_string).collect()),
        ("groups", args.has_groups().iter().map(bool::to_string).collect()),
        ("group", args.group.clone()),
    ];
    let named = fields.into_iter().filter(|(_, values)| !values.is_empty());
    let encoded = named.map(|(name, values)| format!("{name}={}", escaped(&values.join(","))));
    let sizes = [("n", args.n), ("r", args.r), ("w", args.w)];
    let sizes = sizes.into_iter().filter_map(|(name, size)| Some(format!("{name}={}", size?)));
    encoded.chain(sizes).collect::<Vec<_>>().join("&")
}

fn escaped(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-,".contains(&byte);
    let escape = |byte: u8| match byte {
        byte if is_plain(byte) => char::from(byte).to_string(),
        byte => format!("%{byte:02X}"),
    };
    text.bytes().map(escape).collect()
}

fn is_confirmed() -> Result<bool> {
    if !io::stdin().is_terminal() {
        return Err(Usage("not a terminal: add --yes to confirm".into()).into());
    }
    print("Change the layout? [y/N] ")?;
    reads_yes()
}

/// Formats the epoch and the ids of its nodes as a line.
fn epoch_line(page: &LayoutView) -> String {
    let note = |id| if page.suspended.contains(id) { " (suspended)" } else { "" };
    let ids: Vec<_> =
        page.nodes.iter().map(|node| format!("{}{}", node.id, note(&node.id))).collect();
    format!("epoch {}: {}\n", page.epoch, ids.join(", "))
}
