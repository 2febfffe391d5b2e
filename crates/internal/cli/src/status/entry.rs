//! The facts that `quorate status` has collected about each node.

use std::collections::BTreeMap;

use quorate_client::internal::{NodeStatus, TargetHints};
use serde_json::{Map, Value, json};

use crate::nodes::Target;

/// The entries by node id.
pub(crate) type Entries = BTreeMap<String, Entry>;

#[derive(Default)]
pub(crate) struct Entry {
    /// If the node did not respond, only its address is set.
    pub(crate) status: NodeStatus,
    /// The address at which the node has responded.
    pub(crate) target: Option<Target>,
    /// The status as the node sent it.
    pub(super) response: Option<Value>,
    /// Why there is no response.
    pub(super) error: String,
    /// Whether neither this command nor any peer can reach the node.
    pub(crate) is_down: bool,
    /// The number of hints that other nodes hold for it, if all have reported theirs.
    pub(super) lag: Option<u64>,
    /// Those hints, by the node that holds them.
    pub(super) held_by: BTreeMap<String, TargetHints>,
}

impl Entry {
    pub(crate) const fn responds(&self) -> bool {
        self.response.is_some()
    }

    /// Starts from the node's own response, so that no field of another release is lost or invented.
    fn to_json(&self) -> Value {
        let mut node = match self.response.clone() {
            Some(mut node) => {
                node["member"] = self.status.member.into();
                node["hints"] = self.status.hints.into();
                node
            }
            None => {
                let addr = Some(&self.status.addr).filter(|addr| !addr.is_empty());
                let state = if self.is_down { "down" } else { "up" };
                json!({ "addr": addr, "state": state, "error": self.error })
            }
        };
        if let (None, Some(probed)) = (node.get("required_auth"), &self.status.required_auth) {
            node["required_auth"] = json!(probed);
        }
        node["lag"] = self.lag.into();
        node["held_by"] = json!(self.held_by);
        node
    }
}

/// The output of `--json`.
pub(super) fn to_json(entries: &Entries) -> Value {
    let nodes: Map<_, _> =
        entries.iter().map(|(id, entry)| (id.clone(), entry.to_json())).collect();
    json!({ "nodes": nodes })
}
