//! The description of a layout change.

use quorate_record::NodeId;
use quorate_server::http::NodeChanges;

use super::LayoutError;

/// A change for [`Node::change_layout`](crate::Node::change_layout). All of its parts take effect together, and each corresponds to
/// an option of `quorate layout change`.
#[derive(Clone, Debug, Default, PartialEq)]
#[must_use]
pub struct LayoutChange {
    changes: NodeChanges,
    /// Why an id was invalid. It is reported when the change is used.
    invalid: Option<String>,
}

impl LayoutChange {
    /// Creates a change that changes nothing yet.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a node that has been started with [`Config::join`](crate::Config::join).
    pub fn add_node(self, id: impl AsRef<str>) -> Self {
        self.of_node(id.as_ref(), |changes, id| changes.add.push(id))
    }

    /// Removes a node, which hands over its data first.
    pub fn remove_node(self, id: impl AsRef<str>) -> Self {
        self.of_node(id.as_ref(), |changes, id| changes.remove.push(id))
    }

    /// Removes a node whose data is permanently lost. The change does not wait for it, and is rejected if the node still responds.
    pub fn remove_lost_node(self, id: impl AsRef<str>) -> Self {
        self.of_node(id.as_ref(), |changes, id| changes.lost.push(id))
    }

    /// Sets a node's share of the keys, relative to the other nodes' weights. An added node has weight 1 by default.
    pub fn with_weight(self, id: impl AsRef<str>, weight: f64) -> Self {
        self.of_node(id.as_ref(), |changes, id| changes.weights.push((id, weight)))
    }

    /// Sets a node's failure domain. An empty string clears it.
    pub fn with_zone(self, id: impl AsRef<str>, zone: impl Into<String>) -> Self {
        self.of_node(id.as_ref(), |changes, id| changes.zones.push((id, zone.into())))
    }

    /// Sets whether the replicas of each key are spread evenly over the zones.
    pub fn with_spread_zones(mut self, is_spread: bool) -> Self {
        self.changes.spread_zones = Some(is_spread);
        self
    }

    /// Sets whether the nodes are divided into replica groups, each of which holds all replicas of its keys.
    pub fn with_groups(mut self, has_groups: bool) -> Self {
        self.changes.has_groups = Some(has_groups);
        self
    }

    /// Puts a node into a replica group. The groups of the other nodes are chosen automatically.
    pub fn with_group(self, id: impl AsRef<str>, group: impl Into<String>) -> Self {
        self.of_node(id.as_ref(), |changes, id| changes.groups.push((id, group.into())))
    }

    /// Sets the number of replicas of each key. If it changes, R and W default to a majority.
    ///
    /// Without this call it stays the same, unless every node has all keys: then it rises with the number of nodes, up to 3.
    pub fn with_n(mut self, n: usize) -> Self {
        self.changes.n = Some(n);
        self
    }

    /// Sets the number of replicas that must respond to a read.
    pub fn with_r(mut self, r: usize) -> Self {
        self.changes.r = Some(r);
        self
    }

    /// Sets the number of replicas that must acknowledge a write.
    pub fn with_w(mut self, w: usize) -> Self {
        self.changes.w = Some(w);
        self
    }

    /// Rejects the change unless the cluster is still at this [epoch](crate::Layout::epoch).
    pub fn on_epoch(mut self, epoch: u64) -> Self {
        self.changes.on_epoch = Some(epoch);
        self
    }

    pub(super) fn to_changes(&self) -> Result<NodeChanges, LayoutError> {
        match &self.invalid {
            Some(reason) => Err(LayoutError::Rejected(reason.clone())),
            None => Ok(self.changes.clone()),
        }
    }

    fn of_node(mut self, id: &str, set: impl FnOnce(&mut NodeChanges, NodeId)) -> Self {
        match NodeId::new(id) {
            Ok(id) => set(&mut self.changes, id),
            Err(error) => self.invalid = Some(format!("{id:?} is not a node id: {error}")),
        }
        self
    }
}
