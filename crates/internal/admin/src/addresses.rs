//! Reports the addresses of nodes, and describes this node and its cluster to nodes that look for them.

use std::collections::BTreeMap;

use quorate_client::internal as wire;
use quorate_layout::{Layout, LayoutNode, MAX_ADDR_BYTES};
use quorate_node::LayoutStatus;
use quorate_record::NodeId;
use quorate_runtime::{Handle, NodeAddresses, ready_to_join};
use serde_json::{Value, json};

use super::pages::View;
use crate::join;

/// Returns `layout` with the current peer address of each node.
pub(super) fn with_current(layout: &Layout, handle: &Handle) -> Layout {
    let current = |node: &LayoutNode| {
        let addr = handle.addresses_of(node.place.id).map(|it| it.for_peers().to_string());
        let addr = addr.filter(|addr| addr.len() <= MAX_ADDR_BYTES);
        node.clone().at(addr.or_else(|| node.addr.clone()))
    };
    let nodes = layout.nodes().iter().map(current).collect();
    Layout::new(nodes, layout.vnodes(), layout.n(), layout.r(), layout.w())
        .expect("only addresses have changed")
        .with_spread_zones(layout.spreads_zones())
}

impl View<'_> {
    /// A node's main address.
    pub(crate) fn addr_of(&self, node: NodeId) -> Option<String> {
        self.addresses_of(node).map(|it| it.addr.to_string())
    }

    /// The address that clients use for a node.
    pub(crate) fn served_at(&self, node: NodeId) -> Option<String> {
        self.addresses_of(node).map(|it| it.for_clients().to_string())
    }

    /// The address that operators use for a node.
    pub(crate) fn operated_at(&self, node: NodeId) -> Option<String> {
        self.addresses_of(node).map(|it| it.for_operators().to_string())
    }

    /// The address that peers use for a node.
    pub(crate) fn dialed_at(&self, node: NodeId) -> Option<String> {
        self.addresses_of(node).map(|it| it.for_peers().to_string())
    }

    /// Until the announcement of a node that has joined arrives, only its address in the layout is known.
    fn addresses_of(&self, node: NodeId) -> Option<NodeAddresses> {
        self.handle.addresses_of(node).or_else(|| {
            let status = self.node.layout()?;
            let joining = ready_to_join(&status, self.now.instant).find(|(it, _)| *it == node);
            let addr = status.epoch.addr_of(node).or(joining.and_then(|(_, addr)| addr))?;
            addr.parse().ok().map(NodeAddresses::new)
        })
    }

    /// The address for each role of every member and joining node.
    pub(crate) fn addresses(&self, status: &LayoutStatus) -> BTreeMap<String, wire::Addresses> {
        let joining = ready_to_join(status, self.now.instant).map(|(node, _)| node);
        let entry = |node: NodeId| {
            let it = self.addresses_of(node)?;
            let [addr, peer, admin, client] =
                [&it.addr, it.for_peers(), it.for_operators(), it.for_clients()]
                    .map(ToString::to_string);
            let page = wire::Addresses {
                addr,
                peer_addr: Some(peer),
                admin_addr: Some(admin),
                client_addr: Some(client),
            };
            Some((node.to_string(), page))
        };
        status.epoch.members().into_iter().chain(joining).filter_map(entry).collect()
    }

    /// `GET /internal/join`: everything that a node needs in order to join.
    pub(crate) fn join_info(&self) -> Value {
        let Some(status) = self.node.layout() else { return Value::Null };
        let founding = &self.environment.founding;
        let auth = Some(self.required_auth());
        join::to_json(founding, self.handle.fingerprint(), &status.epoch, auth)
    }

    /// `GET /internal/node`: this node's id and peer address. If the layout has changed and `caller` is a member, also the
    /// cluster's fingerprint, which the caller cannot derive from an updated configuration.
    pub(crate) fn description(&self, caller: Option<NodeId>) -> Value {
        let id = self.node.writer().node;
        let mut page = json!({ "node": id.as_str(), "peer_addr": self.dialed_at(id) });
        let epoch = self.node.layout().map(|status| status.epoch).filter(|it| it.number > 0);
        if epoch.zip(caller).is_some_and(|(epoch, caller)| epoch.is_member(caller)) {
            page["fingerprint"] = format!("{:016x}", self.handle.fingerprint()).into();
        }
        page
    }
}
