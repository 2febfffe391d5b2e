//! The network between the nodes.

use std::net::SocketAddr;

use quorate_tests::{Builder, Cluster, Node};

use crate::{
    links::{ConnectionFault, LinkState, Links},
    namespaces::Namespaces,
    nemesis::id,
};

/// Nodes need a secret to listen on addresses other than loopback.
const SECRET: &str = "the-secret-of-the-torture-test-cluster";

/// The network between the nodes, into which faults can be injected.
#[derive(Debug)]
pub(crate) enum Network {
    /// A proxy for each direction. Works on every machine.
    Proxies(Links),
    /// Network namespaces.
    Namespaces(Namespaces),
}

impl Network {
    /// Configures a cluster and the network between its nodes.
    ///
    /// # Panics
    /// If the proxies cannot be started, or the namespaces cannot be created.
    pub(crate) fn lay_out(builder: &Builder, nodes: usize, namespaces: bool) -> (Cluster, Self) {
        if namespaces {
            let spaces = Namespaces::create(nodes)
                .unwrap_or_else(|error| panic!("namespaces need root and iproute2: {error}"));
            let mut cluster = builder.clone().addrs(spaces.addrs()).secret(SECRET).lay_out();
            for node in 0..nodes {
                cluster.launch_by(&id(node), spaces.launcher(node));
            }
            return (cluster, Self::Namespaces(spaces));
        }
        let mut cluster = builder.lay_out();
        let addrs: Vec<SocketAddr> = cluster.nodes().iter().map(Node::addr).collect();
        let links = Links::start(&addrs).expect("proxies can be started");
        for from in 0..nodes {
            let number = |peer: &str| (0..nodes).find(|&node| id(node) == peer);
            cluster.route(&id(from), |peer| links.addr(from, number(peer).expect("a node")));
        }
        (cluster, Self::Proxies(links))
    }

    /// Sets the state of the link from `from` to `to`. Returns false if this network does not support it.
    pub(crate) fn set(&self, from: usize, to: usize, link: LinkState) -> bool {
        match (self, link) {
            (Self::Namespaces(_), LinkState::Delay(_)) => return false,
            (Self::Namespaces(spaces), _) => spaces.set(from, to, link),
            (Self::Proxies(links), _) => links.set(from, to, link),
        }
        true
    }

    /// Injects a fault into the connections from `from` to `to`. Returns false if this network does not support it.
    pub(crate) fn inject(&self, from: usize, to: usize, fault: ConnectionFault) -> bool {
        match self {
            Self::Proxies(links) => links.inject(from, to, fault),
            Self::Namespaces(_) => return false,
        }
        true
    }
}
