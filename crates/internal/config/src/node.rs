use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use quorate_record::NodeId;
use quorate_runtime::NodeAddresses;
use quorate_transport::Address;

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq)]
pub struct ClusterNode {
    /// The node's id.
    pub id: NodeId,
    /// The address at which clients and peers reach the node.
    pub addr: Address,
    /// A separate address for peer traffic. If it is set, the peer endpoints are not served at `addr`.
    pub peer_addr: Option<Address>,
    /// A separate address for operator requests. If it is set, the operator endpoints are not served at `addr`.
    pub admin_addr: Option<Address>,
    /// The address advertised to clients if they cannot use `addr`, such as that of a router or a container's host.
    pub client_addr: Option<Address>,
    /// The address for clients of the Redis protocol, or `None` to disable that listener. It is not announced to peers.
    pub redis_addr: Option<Address>,
    /// The node's failure domain, such as a rack.
    pub zone: Option<String>,
    /// The node's share of the keys, relative to the other nodes' weights.
    pub weight: f64,
    /// The node's replica group. Either all nodes have one, or none has.
    pub group: Option<String>,
}

impl From<&ClusterNode> for NodeAddresses {
    fn from(node: &ClusterNode) -> Self {
        let mut addresses = Self::new(node.addr.clone());
        addresses.peer_addr.clone_from(&node.peer_addr);
        addresses.admin_addr.clone_from(&node.admin_addr);
        addresses.client_addr.clone_from(&node.client_addr);
        addresses
    }
}

impl ClusterNode {
    /// Creates a node with weight 1 and no zone.
    pub fn new(id: NodeId, addr: impl Into<Address>) -> Self {
        Self {
            id,
            addr: addr.into(),
            peer_addr: None,
            admin_addr: None,
            client_addr: None,
            redis_addr: None,
            zone: None,
            weight: 1.0,
            group: None,
        }
    }

    /// Returns the address that peers connect to: `peer_addr` if it is set, and otherwise `addr`.
    #[must_use]
    pub fn dialled(&self) -> &Address {
        self.peer_addr.as_ref().unwrap_or(&self.addr)
    }

    /// Returns the address that clients connect to: `client_addr` if it is set, and otherwise
    /// `addr`.
    #[must_use]
    pub fn served_at(&self) -> &Address {
        self.client_addr.as_ref().unwrap_or(&self.addr)
    }

    /// Returns the address that operators connect to: `admin_addr` if it is set, and otherwise
    /// `addr`.
    #[must_use]
    pub fn operated_at(&self) -> &Address {
        self.admin_addr.as_ref().unwrap_or(&self.addr)
    }

    /// Returns the address to bind for clients, unless `ServeConfig::listen` overrides
    /// it.
    #[must_use]
    pub fn listen_addr(&self) -> SocketAddr {
        listen_addr(&self.addr)
    }

    /// Returns the address to bind for `own`, which is the node's peer, operator or Redis address.
    /// `listen` overrides the client address. If `own` has the same host as the configured client
    /// address, it uses the host of `listen` too.
    pub fn listen_beside(&self, own: &Address, listen: Option<SocketAddr>) -> SocketAddr {
        match listen.filter(|_| self.addr.with_port(own.port()) == *own) {
            Some(listen) => SocketAddr::new(listen.ip(), own.port()),
            None => listen_addr(own),
        }
    }
}

/// Returns the address to bind for a node that is reached at `addr`. An IP address is bound directly. A host name may
/// resolve to a router, a proxy, or an address that this machine does not have yet, so the node binds all interfaces.
fn listen_addr(addr: &Address) -> SocketAddr {
    addr.ip().unwrap_or_else(|| {
        let has_ipv6 = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok();
        if has_ipv6 {
            (Ipv6Addr::UNSPECIFIED, addr.port()).into() // also accepts IPv4
        } else {
            (Ipv4Addr::UNSPECIFIED, addr.port()).into()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_behind_a_router_listens_for_all_on_the_address_that_it_was_told() {
        let addr = |text: &str| text.parse::<Address>().unwrap();
        let node = ClusterNode::new(NodeId::new("n1").unwrap(), addr("192.0.2.1:9001"));
        let listen = Some(([0, 0, 0, 0], 7).into());
        for (own, listen, expected) in [
            ("192.0.2.1:9101", None, "192.0.2.1:9101"),
            ("192.0.2.1:9101", listen, "0.0.0.0:9101"),
            ("127.0.0.1:9201", listen, "127.0.0.1:9201"),
        ] {
            assert_eq!(node.listen_beside(&addr(own), listen), expected.parse().unwrap());
        }
    }
}
