//! A network namespace for each node, in which the kernel drops packets. Needs Linux, root and iproute2.
//!
//! With a proxy, the kernel acknowledges every byte, even if the proxy holds it back. With namespaces, lost packets are
//! not acknowledged: TCP retransmits them, and connections time out or stay half-open, as between real machines.

use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    process::{self, Command},
};

use crate::{links::LinkState, nemesis::id};

/// The port that all nodes listen on. Each node has its own IP address.
const PORT: u16 = 9001;

/// A network namespace for each node, and a bridge that connects them with each other and the clients.
#[derive(Debug)]
pub(crate) struct Namespaces {
    nodes: usize,
    /// The process id, which distinguishes concurrent runs.
    run: u32,
}

impl Namespaces {
    /// Creates the namespaces of `nodes` nodes, without faults.
    ///
    /// # Errors
    /// If the command `ip` fails or is missing.
    pub(crate) fn create(nodes: usize) -> io::Result<Self> {
        let namespaces = Self { nodes, run: process::id() };
        let bridge = namespaces.bridge();
        ip(&["link", "add", &bridge, "type", "bridge"])?;
        ip(&["addr", "add", &format!("{}/24", namespaces.ip(None)), "dev", &bridge])?;
        ip(&["link", "set", &bridge, "up"])?;
        for node in 0..nodes {
            let space = namespaces.space(node);
            let wire = namespaces.wire(node);
            ip(&["netns", "add", &space])?;
            ip(&["link", "add", &wire, "type", "veth", "peer", "name", "eth0", "netns", &space])?;
            ip(&["link", "set", &wire, "master", &bridge, "up"])?;
            let addr = format!("{}/24", namespaces.ip(Some(node)));
            ip(&["-n", &space, "addr", "add", &addr, "dev", "eth0"])?;
            ip(&["-n", &space, "link", "set", "eth0", "up"])?;
            ip(&["-n", &space, "link", "set", "lo", "up"])?;
        }
        Ok(namespaces)
    }

    /// The address of each node.
    pub(crate) fn addrs(&self) -> Vec<SocketAddr> {
        (0..self.nodes).map(|node| (self.ip(Some(node)), PORT).into()).collect()
    }

    /// The command prefix that runs a process in a node's namespace.
    pub(crate) fn launcher(&self, node: usize) -> Vec<String> {
        ["ip", "netns", "exec", &self.space(node)].map(str::to_owned).to_vec()
    }

    /// Sets the state of the link for packets from `from` to `to`.
    ///
    /// # Panics
    /// If the command `ip` fails.
    pub(crate) fn set(&self, from: usize, to: usize, link: LinkState) {
        let kind = match link {
            LinkState::Pass => None,
            LinkState::Stall | LinkState::Drop => Some("blackhole"),
            // The sender gets an ICMP error.
            LinkState::Cut => Some("unreachable"),
            LinkState::Delay(_) => unreachable!("`Network::set` refuses delays"),
        };
        let space = self.space(from);
        let target = format!("{}/32", self.ip(Some(to)));
        let result = match kind {
            Some(kind) => ip(&["-n", &space, "route", "replace", kind, &target]),
            None => ip(&["-n", &space, "route", "flush", "exact", &target]),
        };
        result.unwrap_or_else(|error| panic!("{} to {}: {link:?}: {error}", id(from), id(to)));
    }

    fn ip(&self, node: Option<usize>) -> Ipv4Addr {
        let [.., high, low] = self.run.to_be_bytes();
        let host = node.map_or(254, |node| u8::try_from(node + 1).expect("there are few nodes"));
        Ipv4Addr::new(10, high, low, host)
    }

    fn bridge(&self) -> String {
        format!("qt{}", self.run)
    }

    fn wire(&self, node: usize) -> String {
        format!("qt{}{}", self.run, id(node))
    }

    fn space(&self, node: usize) -> String {
        format!("quorate-torture-{}-{}", self.run, id(node))
    }
}

impl Drop for Namespaces {
    fn drop(&mut self) {
        // Some may not exist if `create` failed.
        for node in 0..self.nodes {
            drop(ip(&["link", "del", &self.wire(node)]));
            drop(ip(&["netns", "del", &self.space(node)]));
        }
        drop(ip(&["link", "del", &self.bridge()]));
    }
}

fn ip(args: &[&str]) -> io::Result<()> {
    let output = Command::new("ip").args(args).output()?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(io::Error::other(format!("ip {}: {}", args.join(" "), stderr.trim())))
}
