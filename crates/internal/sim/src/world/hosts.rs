//! Three hosts with several machines each. A host is a zone, and with replica groups a failure domain (`docs/design/hosts.md`).

use quorate_layout::{Layout, LayoutNode};
use quorate_record::NodeId;
use quorate_ring::RingNode;

use super::{World, name};

const HOSTS: [&str; 3] = ["a", "b", "c"];

impl World {
    /// The place of a new node: in the zone of its host, if the world has hosts.
    pub(crate) fn place_of(&self, id: NodeId) -> RingNode<NodeId> {
        let number = self.number_of(id).filter(|_| self.has_hosts);
        RingNode { zone: number.map(|it| HOSTS[it % HOSTS.len()].to_owned()), ..RingNode::new(id) }
    }

    /// Makes each host a zone, unless the layout has zones already.
    pub(super) fn on_hosts(&self, layout: Layout) -> Layout {
        if !self.has_hosts || layout.nodes().iter().any(|it| it.place.zone.is_some()) {
            return layout;
        }
        let nodes = layout.ids().map(|id| LayoutNode::new(self.place_of(id))).collect();
        Layout::new(nodes, layout.vnodes(), layout.n(), layout.r(), layout.w())
            .expect("the sizes are as before")
    }

    /// A node and the others in its failure domain.
    pub(crate) fn domain_of(&self, node: usize) -> Vec<usize> {
        let others = self.present_ring().domain_peers(&name(node));
        [node].into_iter().chain(others.into_iter().filter_map(|it| self.number_of(*it))).collect()
    }

    /// The number of failure domains of these nodes. During a layout change, the higher one.
    pub(crate) fn count_domains(&self, nodes: &[usize]) -> usize {
        let ids = || nodes.iter().copied().map(name);
        let counts = self.rings_in(self.latest_epoch()).map(|(_, ring)| ring.count_domains(ids()));
        counts.max().expect("an epoch has a layout")
    }
}
