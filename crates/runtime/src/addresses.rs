//! The current addresses of all nodes.
//!
//! Addresses are not part of the vote on a layout. Each node announces its own to its peers, which pass them on and save
//! them. An announcement has a version that its node raises when it moves. Until a node has moved, its peers use only the
//! address in their configuration, which may be that of a proxy or a tunnel.
//!
//! Connecting back to a peer's source address instead would be wrong behind NAT.

mod text;

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
};

use quorate_record::NodeId;
use quorate_storage::{AddressNote, RealFs};
use quorate_transport::Address;

/// The maximum number of announcements in memory: enough for both layouts of a change in the largest cluster.
const MAX_ANNOUNCEMENTS: usize = 2 * 1_024;

/// The addresses of one node.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeAddresses {
    /// The address for every role that has no address of its own.
    pub addr: Address,
    /// A separate address for peers.
    pub peer_addr: Option<Address>,
    /// A separate address for operators.
    pub admin_addr: Option<Address>,
    /// The address that is advertised to clients, if it differs from `addr`.
    pub client_addr: Option<Address>,
}

impl NodeAddresses {
    /// The addresses of a node that serves every role at `addr`.
    #[must_use]
    pub const fn new(addr: Address) -> Self {
        Self { addr, peer_addr: None, admin_addr: None, client_addr: None }
    }

    /// The addresses that `node` had when it last ran in `data_dir`, if they were saved.
    #[must_use]
    pub fn saved(data_dir: &Path, node: NodeId) -> Option<Self> {
        load(data_dir).remove(&node).map(|announcement| announcement.addresses)
    }

    /// The addresses of all nodes that a data directory has saved.
    #[must_use]
    pub fn all_saved(data_dir: &Path) -> Vec<(NodeId, Self)> {
        load(data_dir).into_iter().map(|(node, it)| (node, it.addresses)).collect()
    }

    /// The address that peers connect to.
    #[must_use]
    pub fn for_peers(&self) -> &Address {
        self.peer_addr.as_ref().unwrap_or(&self.addr)
    }

    /// The address that operators connect to.
    #[must_use]
    pub fn for_operators(&self) -> &Address {
        self.admin_addr.as_ref().unwrap_or(&self.addr)
    }

    /// The address that clients connect to.
    #[must_use]
    pub fn for_clients(&self) -> &Address {
        self.client_addr.as_ref().unwrap_or(&self.addr)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Announcement {
    /// 0 until the node moves.
    version: u64,
    addresses: NodeAddresses,
}

type Announcements = BTreeMap<NodeId, Announcement>;

/// Reads the saved announcements. Without them a node still has its configuration and its layout, so errors are ignored.
fn load(data_dir: &Path) -> Announcements {
    AddressNote::read(&RealFs, data_dir).iter().flat_map(|note| text::decode(&note.0)).collect()
}

pub(crate) fn save(data_dir: &Path, text: &str) -> io::Result<()> {
    AddressNote(text.to_owned()).write(&RealFs, data_dir)
}

/// Everything that one node knows about addresses.
#[derive(Debug)]
pub(crate) struct AddressBook {
    own: NodeId,
    configured: BTreeMap<NodeId, NodeAddresses>,
    announced: Announcements,
    /// Unauthenticated reports of peer addresses. They are dialed, but never shown or passed on.
    suggested: BTreeMap<NodeId, Address>,
    /// The nodes whose addresses have changed since the peers were last told.
    changed: BTreeSet<NodeId>,
}

impl AddressBook {
    /// Loads the book of node `own`. If `configured` has that node, the entry is its announcement.
    pub(crate) fn open(
        data_dir: &Path,
        own: NodeId,
        configured: BTreeMap<NodeId, NodeAddresses>,
    ) -> Self {
        Self::new(own, configured, load(data_dir))
    }

    fn new(
        own: NodeId,
        configured: BTreeMap<NodeId, NodeAddresses>,
        mut announced: Announcements,
    ) -> Self {
        let before = announced.remove(&own);
        if let Some(addresses) = configured.get(&own).cloned() {
            let version = before
                .map_or(0, |it| it.version.saturating_add(u64::from(it.addresses != addresses)));
            announced.insert(own, Announcement { version, addresses });
        }
        Self { own, configured, announced, suggested: BTreeMap::new(), changed: BTreeSet::new() }
    }

    /// The current addresses of a node, if it is configured or has announced them.
    pub(crate) fn current(&self, node: NodeId) -> Option<&NodeAddresses> {
        let configured = self.configured.get(&node);
        let announced = self.announced.get(&node);
        let announced = announced.filter(|it| it.version > 0 || configured.is_none());
        announced.map(|it| &it.addresses).or(configured)
    }

    /// The addresses to dial for a peer, the most likely first. `in_layout` is its address when the layout was decided.
    pub(crate) fn dial_order(&self, node: NodeId, in_layout: Option<&str>) -> Vec<Address> {
        let configured = self.configured.get(&node).map(|it| it.for_peers().clone());
        let all = [
            self.current(node).map(|it| it.for_peers().clone()),
            configured.or_else(|| in_layout?.parse().ok()),
            self.suggested.get(&node).cloned(),
        ];
        let mut seen = BTreeSet::new();
        all.into_iter().flatten().filter(|addr| seen.insert(addr.clone())).collect()
    }

    /// The nodes that the operator has pointed this node to. They need not be members.
    pub(crate) fn seeds(&self) -> impl Iterator<Item = NodeId> {
        self.configured.keys().chain(self.suggested.keys()).copied()
    }

    pub(crate) fn suggest(&mut self, node: NodeId, addr: Address) {
        self.suggested.insert(node, addr);
    }

    /// Merges the announcements that `from` has sent. Returns whether any address has changed.
    pub(crate) fn receive(&mut self, from: NodeId, text: &str) -> bool {
        let mut has_changed = false;
        for (node, told) in text::decode(text).take(MAX_ANNOUNCEMENTS) {
            if self.merge(from, node, told) {
                self.changed.insert(node);
                has_changed = true;
            }
        }
        has_changed
    }

    fn merge(&mut self, from: NodeId, node: NodeId, mut told: Announcement) -> bool {
        let is_full = self.announced.len() >= MAX_ANNOUNCEMENTS;
        let before = self.current(node).cloned();
        match self.announced.get_mut(&node) {
            // This node has lost or never had its last announcement, so its new one must supersede that.
            Some(own) if node == self.own => {
                let needed =
                    told.version.saturating_add(u64::from(told.addresses != own.addresses));
                let is_raised = needed > own.version;
                own.version = own.version.max(needed);
                return is_raised;
            }
            // A node knows its own addresses best, whatever their version.
            Some(known) if node == from && told.addresses != known.addresses => {
                told.version = told.version.max(known.version.saturating_add(1));
                *known = told;
            }
            Some(known) if told.version > known.version => *known = told,
            None if node != self.own && !is_full => drop(self.announced.insert(node, told)),
            _ => {}
        }
        self.current(node) != before.as_ref()
    }

    /// The announcements of the selected nodes and of this one, as they are sent and saved.
    pub(crate) fn text(&self, is_selected: impl Fn(NodeId) -> bool) -> String {
        let selected =
            self.announced.iter().filter(|(it, _)| **it == self.own || is_selected(**it));
        selected.map(|(node, announcement)| text::encode(*node, announcement)).collect()
    }

    /// The announcements that peers must be told, if any have changed since the last call.
    pub(crate) fn take_news(&mut self) -> Option<String> {
        let changed = std::mem::take(&mut self.changed);
        (!changed.is_empty()).then(|| self.text(|node| changed.contains(&node)))
    }

    /// If the book is full, drops the announcements of the nodes that are not selected.
    pub(crate) fn make_room(&mut self, is_selected: impl Fn(NodeId) -> bool) {
        if self.announced.len() >= MAX_ANNOUNCEMENTS {
            let own = self.own;
            self.announced.retain(|node, _| *node == own || is_selected(*node));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(text: &str) -> NodeId {
        NodeId::new(text).unwrap()
    }

    /// The book of n1, which is at `own_addr` and has n2 at `configured:1`.
    fn book(own_addr: &str, saved: &str) -> AddressBook {
        let entry =
            |(node, addr): (&str, &str)| (id(node), NodeAddresses::new(addr.parse().unwrap()));
        let configured = [("n1", own_addr), ("n2", "configured:1")].map(entry).into();
        AddressBook::new(id("n1"), configured, text::decode(saved).collect())
    }

    fn dialed(book: &AddressBook, node: &str) -> Vec<String> {
        book.dial_order(id(node), Some("layout:1")).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn a_configured_address_is_used_alone_until_its_node_moves() {
        let mut book = book("a:1", "");
        assert!(!book.receive(id("n2"), "n2 0 real:1 - - -\n"));
        assert_eq!(dialed(&book, "n2"), ["configured:1"]);
        assert!(book.receive(id("n3"), "n2 1 moved:1 moved:2 - -\n"));
        assert_eq!(dialed(&book, "n2"), ["moved:2", "configured:1"]);
        assert!(!book.receive(id("n3"), "n2 0 real:1 - - -\n"), "that is older");
    }

    #[test]
    fn a_node_that_joined_is_dialed_where_it_says_it_is() {
        let mut book = book("a:1", "");
        assert_eq!(dialed(&book, "n4"), ["layout:1"]);
        book.receive(id("n2"), "n4 5 old:1 - - -\n");
        // n4 has lost its disk, and with it the version.
        book.receive(id("n4"), "n4 0 new:1 - - -\n");
        assert_eq!(dialed(&book, "n4"), ["new:1", "layout:1"]);
        assert_eq!(book.take_news().unwrap(), "n1 0 a:1 - - -\nn4 6 new:1 - - -\n");
        assert_eq!(book.take_news(), None);
    }

    #[test]
    fn the_own_version_rises_only_with_a_move() {
        let own = |book: &AddressBook| book.text(|_| false);
        assert_eq!(own(&book("a:1", "n1 3 a:1 - - -\n")), "n1 3 a:1 - - -\n");
        assert_eq!(own(&book("b:1", "n1 3 a:1 - - -\n")), "n1 4 b:1 - - -\n");
        let mut restored = book("b:1", "");
        assert!(restored.receive(id("n2"), "n1 3 a:1 - - -\n"));
        assert!(!restored.receive(id("n2"), "n1 4 b:1 - - -\n"));
        assert_eq!(own(&restored), "n1 4 b:1 - - -\n");
    }

    #[test]
    fn a_full_book_drops_former_members_to_take_new_ones() {
        let mut book = book("a:1", "");
        let many: String = (0..5_000).map(|number| format!("x{number} 0 x:1 - - -\n")).collect();
        book.receive(id("n2"), &many);
        assert_eq!(book.announced.len(), MAX_ANNOUNCEMENTS);
        book.make_room(|node| node == id("x7"));
        assert!(book.receive(id("n4"), "n4 0 new:1 - - -\n"));
        assert_eq!(book.text(|_| true).lines().count(), 3);
    }
}
