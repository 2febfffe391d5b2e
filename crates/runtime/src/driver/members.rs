//! Keeps a link to every member of the cluster and to every node that is about to join it, at its current address.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use quorate_layout::{Epoch, Layout};
use quorate_node::{Facts, LayoutStatus, Node, internal::FOUNDER_REDIAL};
use quorate_record::NodeId;
use quorate_ring::{Ring, RingNode};
use quorate_transport::{Address, Dialer, Link, PeerLinks};

use super::Driver;
use crate::{
    addresses::{self, AddressBook},
    clock::now,
};

/// How often the links are compared with the layout.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a join request stays valid. A node that wants to join repeats it more often than this.
const MAX_SILENCE: Duration = Duration::from_secs(10);

/// The nodes that have recently asked to join, with their addresses.
pub fn ready_to_join(
    status: &LayoutStatus,
    now: Instant,
) -> impl Iterator<Item = (NodeId, Option<&str>)> {
    let is_recent = move |at| now.saturating_duration_since(at) < MAX_SILENCE;
    let joining = status.joining.iter().filter(move |(_, joining)| is_recent(joining.at));
    joining.map(|(node, joining)| (*node, joining.addr.as_deref()))
}

/// The members and the joining nodes, each with the address that the layout or its request has.
fn nodes_of(status: &LayoutStatus) -> BTreeMap<NodeId, Option<&str>> {
    let members = status.epoch.members().into_iter().map(|node| (node, status.epoch.addr_of(node)));
    // Connect before the change starts: from then on, a key may need the new node if another one fails.
    ready_to_join(status, now().instant).chain(members).collect()
}

/// Whether `node` founded the cluster with this fingerprint alone, with its current zone and weight or with the defaults.
fn is_sole_founder(node: NodeId, layout: &Layout, fingerprint: u64) -> bool {
    let current = layout.nodes().iter().map(|it| &it.place).find(|place| place.id == node);
    current.cloned().into_iter().chain([RingNode::new(node)]).any(|place| {
        Ring::new(vec![place], layout.vnodes(), 1)
            .is_ok_and(|ring| ring.fingerprint() == fingerprint)
    })
}

impl Driver {
    /// The node's lock must not be taken while this one is held.
    pub(crate) fn addresses(&self) -> MutexGuard<'_, AddressBook> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts the links to the peers, and executes the outputs that the node produced at startup.
    pub(crate) fn connect(&self, dialer: &Dialer) {
        // Hold the lock, because on another thread a link could connect before it has been added.
        self.update(|state, now| {
            if let Some(status) = state.node.layout() {
                self.dial(dialer, &nodes_of(&status), &status.epoch);
            }
            self.drain(state, now);
        });
    }

    pub(super) fn adopted(&self, node: &Node, epoch: &Epoch) {
        let nodes: Vec<_> = epoch.members().iter().map(NodeId::to_string).collect();
        let is_changing = epoch.is_changing();
        let epoch = epoch.number;
        tracing::info!(epoch, is_changing, nodes = nodes.join(", "), "adopted a new layout");
        if node.layout().is_some_and(|layout| layout.is_removed) {
            tracing::warn!(
                "this node has left the cluster and no longer serves clients; run `quorate layout` against it to see when it \
                 may be stopped"
            );
        }
        self.members_changed.notify_one();
    }

    /// Follows changes of the members and of their addresses. `saved` is the content of the address file.
    pub(crate) async fn follow_members(self: Arc<Self>, dialer: Dialer, mut saved: String) {
        loop {
            let _ = tokio::time::timeout(CHECK_INTERVAL, self.members_changed.notified()).await;
            self.update_links(&dialer);
            let news = self.addresses().take_news();
            if let Some(facts) = news.map(Facts::of_addresses) {
                for link in self.links.iter() {
                    let _ = link.try_send_facts(&facts); // a link sends all addresses when it connects
                }
            }
            let text = self.known_addresses();
            if text != saved {
                let content = text.clone();
                let written = self.blocking(move |dir| addresses::save(dir.path(), &content)).await;
                // After a failure, the next round tries again.
                saved = written.map_or(saved, |()| text);
            }
        }
    }

    /// The announcements of this node, the members and the joining nodes.
    pub(crate) fn known_addresses(&self) -> String {
        let status = self.inspect(Node::layout);
        let nodes = status.as_ref().map(nodes_of).unwrap_or_default();
        self.addresses().text(|node| nodes.contains_key(&node))
    }

    pub(super) fn receive_addresses(&self, from: NodeId, text: &str) {
        if self.addresses().receive(from, text) {
            self.members_changed.notify_one();
        }
    }

    pub(crate) fn suggest_address(&self, node: NodeId, addr: Address) {
        self.addresses().suggest(node, addr);
        self.members_changed.notify_one();
    }

    fn update_links(&self, dialer: &Dialer) {
        let (Some(status), links) = (self.inspect(Node::layout), &self.links) else { return };
        let mut wanted = nodes_of(&status);
        // This node's layout may be outdated. Then a node that has connected to it, or one that the operator has named, may be
        // the only source of the current one.
        let mut others: BTreeSet<NodeId> = self.lock().inbound.values().map(|it| it.peer).collect();
        if !wanted.keys().any(|node| links.get(*node).is_some_and(Link::is_connected)) {
            others.extend(self.addresses().seeds());
        }
        for node in others {
            wanted.entry(node).or_default();
        }
        self.addresses().make_room(|node| wanted.contains_key(&node));
        // Hold the lock, because on another thread a link could connect before it has been added.
        self.update(|_, _| self.dial(dialer, &wanted, &status.epoch));

        let idle = links.iter().filter(|link| !link.is_connected()).map(Link::peer);
        for peer in idle.filter(|peer| !wanted.contains_key(peer)).collect::<Vec<_>>() {
            links.retire(peer);
            self.dialled_closed(peer);
        }
    }

    /// Creates or updates the links to these nodes. A node whose address is unknown gets its link when it is announced.
    fn dial(&self, dialer: &Dialer, nodes: &BTreeMap<NodeId, Option<&str>>, epoch: &Epoch) {
        let mut new = Vec::new();
        for (&node, in_layout) in nodes.iter().filter(|(node, _)| **node != dialer.identity.node) {
            let addrs = self.addresses().dial_order(node, *in_layout);
            match self.links.get(node) {
                _ if addrs.is_empty() => {}
                Some(link) => link.set_addresses(addrs),
                None => {
                    let mut dialer = dialer.clone();
                    if is_sole_founder(node, &epoch.before, dialer.identity.fingerprint) {
                        dialer.options.longest_wait = FOUNDER_REDIAL;
                    }
                    new.push(dialer.link_any(node, addrs));
                }
            }
        }
        if !new.is_empty() {
            self.links.add(PeerLinks::from_iter(new));
        }
    }
}
