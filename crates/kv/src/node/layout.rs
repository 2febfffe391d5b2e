//! Reads and changes the cluster's layout: its nodes and quorum sizes.

mod change;

use std::time::Duration;

use quorate_client::internal::{LayoutEntry, LayoutView};
use quorate_layout::ChangeError;
use quorate_node::{Command, Reply};
use quorate_record::NodeId;
use quorate_transfer::Retry;

pub use self::change::LayoutChange;
use super::{
    Node,
    execute::{RETRY_INTERVAL, RETRY_TIME},
    health::poll,
};

/// How long to wait for the nodes to agree on a change.
const AGREED_WITHIN: Duration = Duration::from_secs(20);

/// The layout of a cluster, as one node knows it. During a change, `nodes`, `n`, `r` and `w` have their old values.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq)]
pub struct Layout {
    /// The number of this layout. It rises when a change begins, and again when it ends.
    pub epoch: u64,
    /// The members of the cluster.
    pub nodes: Vec<LayoutNode>,
    /// The number of replicas of each key.
    pub n: usize,
    /// The number of replicas that must respond to a read.
    pub r: usize,
    /// The number of replicas that must acknowledge a write.
    pub w: usize,
    /// The members after the change that is in progress, or `None` if there is no such change.
    pub next_nodes: Option<Vec<LayoutNode>>,
    /// The nodes that have started with [`Config::join`](crate::Config::join), and can be added.
    pub joining: Vec<NodeId>,
    /// Whether this node has been removed and is no longer needed, so that it can be stopped permanently.
    pub may_stop: bool,
    /// A sentence for operators that describes the state, and what a change is waiting for.
    pub summary: String,
}

/// A member of a [`Layout`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq)]
pub struct LayoutNode {
    /// The node's id.
    pub id: NodeId,
    /// The node's failure domain, such as a rack.
    pub zone: Option<String>,
    /// The node's share of the keys, relative to the other nodes' weights.
    pub weight: f64,
    /// The node's replica group, if the layout has groups.
    pub group: Option<String>,
}

/// Why the layout could not be read or changed.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LayoutError {
    /// The change is invalid, unsafe, or not possible at the moment. The layout is unchanged.
    #[error("the layout was not changed: {0}")]
    Rejected(String),
    /// The nodes have agreed on a concurrent change instead. Read the layout again.
    #[error("the nodes have agreed on another change")]
    Conflict,
    /// The wait has timed out, but the change may still go on. The text is the [summary](Layout::summary) of the layout.
    #[error("timed out while waiting for the layout change: {0}")]
    TimedOut(String),
    /// The node has failed or is restarting. A change that it has proposed may still take effect.
    #[error("the node is not running")]
    NotRunning,
}

impl Node {
    /// Returns the layout that this node knows, like `quorate layout`. It sends no request.
    ///
    /// # Errors
    /// [`LayoutError::NotRunning`] if the node has failed or is restarting.
    pub fn layout(&self) -> Result<Layout, LayoutError> {
        self.layout_view().map(layout)
    }

    /// Starts a layout change, like `quorate layout change`, and returns when the nodes have agreed on it. Call it on a member.
    ///
    /// The data then moves in the background, while the cluster serves requests. [`wait_for_layout`](Self::wait_for_layout) waits for the
    /// end. Keep a removed node running until its [`Layout::may_stop`] is true.
    ///
    /// ```no_run
    /// use std::time::Duration;
    /// use quorate_kv::{LayoutChange, LayoutError, Node};
    ///
    /// /// Replaces n1 with n4, which has been started with `Config::join`.
    /// async fn replace(node: &Node) -> Result<(), LayoutError> {
    ///     node.change_layout(&LayoutChange::new().add_node("n4").remove_node("n1")).await?;
    ///     let layout = node.wait_for_layout(Duration::from_hours(1)).await?;
    ///     assert!(layout.nodes.iter().any(|member| member.id.as_str() == "n4"));
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    /// [`LayoutError`]. The call waits up to ten seconds each for the added nodes to connect and for this node to start, and then up
    /// to 20 for the agreement.
    pub async fn change_layout(&self, change: &LayoutChange) -> Result<Layout, LayoutError> {
        let changes = change.to_changes()?;
        // If this times out, the node rejects the change with the reason.
        let _ = poll(RETRY_TIME, || self.can_add(&changes.add).then_some(()).ok_or(())).await;
        self.operate(Command::CollectUsage).await; // to check that the nodes have room for their data
        let planned = self.node.plan_layout_change(&changes).ok_or(LayoutError::NotRunning)?;
        let (plan, change) = planned.map_err(LayoutError::Rejected)?;
        self.propose(Command::ChangeLayout(Box::new(change))).await?;
        for warning in &plan.warnings {
            tracing::warn!("layout change: {warning}");
        }
        let view = self.wait_for_view(AGREED_WITHIN, |view| view.epoch > plan.epoch).await?;
        let (agreed, quorum) = view.target();
        if nodes(agreed) != nodes(&plan.after_nodes) || *quorum != plan.quorum {
            return Err(LayoutError::Conflict);
        }
        Ok(layout(view))
    }

    /// Waits until this node knows of no change in progress, like `quorate layout wait`, and returns the layout.
    ///
    /// # Errors
    /// [`LayoutError::TimedOut`] says what the change is still waiting for after `timeout`.
    pub async fn wait_for_layout(&self, timeout: Duration) -> Result<Layout, LayoutError> {
        self.wait_for_view(timeout, |view| view.after.is_none()).await.map(layout)
    }

    /// Aborts the change that is in progress, like `quorate layout abort`, and returns the layout that the nodes have agreed on. That
    /// is the new one if the change has ended first.
    ///
    /// # Errors
    /// [`LayoutError::Rejected`] if there is no change that can be aborted, and [`LayoutError::TimedOut`] if the nodes do not agree
    /// within 20 seconds.
    pub async fn abort_layout_change(&self) -> Result<Layout, LayoutError> {
        let on_epoch = self.layout_view()?.epoch;
        self.propose(Command::AbortLayoutChange { on_epoch }).await?;
        self.wait_for_view(AGREED_WITHIN, |view| view.epoch > on_epoch).await.map(layout)
    }

    /// Whether this node is connected to the nodes to add.
    fn can_add(&self, ids: &[NodeId]) -> bool {
        let Ok(Layout { joining, nodes, .. }) = self.layout() else { return false };
        ids.iter().all(|id| joining.contains(id) || nodes.iter().any(|it| it.id == *id))
    }

    /// Retries the rejections that a node gives while it or its cluster is starting.
    async fn propose(&self, command: Command) -> Result<(), LayoutError> {
        let retry = Retry::start(RETRY_TIME, RETRY_INTERVAL);
        loop {
            let Some(Reply::Layout(outcome)) = self.operate(command.clone()).await else {
                return Err(LayoutError::NotRunning);
            };
            match outcome {
                Err(ChangeError::NoVoter | ChangeError::NotReady(_)) if !retry.is_over() => {
                    retry.pause().await
                }
                outcome => return outcome.map_err(|it| LayoutError::Rejected(it.to_string())),
            }
        }
    }

    async fn wait_for_view(
        &self,
        timeout: Duration,
        is_done: impl Fn(&LayoutView) -> bool,
    ) -> Result<LayoutView, LayoutError> {
        let check = || match self.layout_view()? {
            view if is_done(&view) => Ok(view),
            view => Err(LayoutError::TimedOut(view.summary)),
        };
        poll(timeout, check).await
    }

    fn layout_view(&self) -> Result<LayoutView, LayoutError> {
        self.node.layout().ok_or(LayoutError::NotRunning)
    }
}

fn layout(view: LayoutView) -> Layout {
    Layout {
        epoch: view.epoch,
        nodes: nodes(&view.nodes),
        n: view.quorum.n,
        r: view.quorum.r,
        w: view.quorum.w,
        next_nodes: view.after.as_deref().map(nodes),
        joining: view.joining.iter().map(|id| node_id(id)).collect(),
        may_stop: view.may_stop,
        summary: view.summary,
    }
}

fn nodes(entries: &[LayoutEntry]) -> Vec<LayoutNode> {
    let node = |it: &LayoutEntry| LayoutNode {
        id: node_id(&it.id),
        zone: it.zone.clone(),
        weight: it.weight,
        group: it.group.clone(),
    };
    entries.iter().map(node).collect()
}

fn node_id(text: &str) -> NodeId {
    NodeId::new(text).expect("the node has written the id")
}
