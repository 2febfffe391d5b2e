//! Warns if several replicas of a key are on one host, so that its failure leaves the key without a majority, or if all copies of a sloppy
//! write can be.

use std::collections::{BTreeMap, BTreeSet};

use quorate_layout::Layout;
use quorate_quorum::Quorum;
use quorate_record::NodeId;
use quorate_ring::Ring;
use quorate_transport::Address;

use crate::pages::View;

const SLOPPY: &str = "All copies of a sloppy write can be on one host, and are lost with it. Set \"sloppy\": false on all nodes.";

impl View<'_> {
    pub(super) fn shared_host(&self) -> Option<String> {
        let addr_of = |node| self.addr_of(node)?.parse().ok();
        let sloppy_w = self.config.is_sloppy_by_default().then_some(self.sizes().w);
        describe(self.node.ring(), sloppy_w, addr_of).filter(|_| !self.node.is_changing_layout())
    }
}

/// The warning for a plan that leaves too few zones to keep the copies of a sloppy write on different hosts.
pub(crate) fn sloppy_with_fewer_zones(before: &Layout, after: &Layout) -> Option<String> {
    let zones = |layout: &Layout| {
        layout.nodes().iter().filter_map(|it| it.place.zone.as_ref()).collect::<BTreeSet<_>>().len()
    };
    let ring = (zones(before) >= 3 && zones(after) < 3).then(|| after.ring())?;
    let host_of = |id| {
        let node = after.nodes().iter().find(|it| it.place.id == id)?;
        Some(host(&node.addr.as_ref()?.parse().ok()?))
    };
    let hosts: Vec<String> = ring.nodes().iter().map(|it| host_of(it.id)).collect::<Option<_>>()?;
    has_sloppy_quorum_on_one_host(&ring, &hosts, after.w()).then(|| {
        "with fewer than three zones, all copies of a sloppy write can be on one host; first set \"sloppy\": false on all nodes".to_owned()
    })
}

/// `hosts` is in the order of the ring's nodes.
fn has_sloppy_quorum_on_one_host(ring: &Ring<NodeId>, hosts: &[String], w: usize) -> bool {
    let has_w_domains = |host: &String| {
        let nodes = ring.nodes().iter().zip(hosts).filter(|(_, it)| *it == host);
        ring.count_domains(nodes.map(|(node, _)| node.id)) >= w
    };
    w > 1 && hosts.len() > ring.owners() && hosts.iter().any(has_w_domains)
}

/// `sloppy_w` is W if writes are sloppy by default.
fn describe(
    ring: &Ring<NodeId>,
    sloppy_w: Option<usize>,
    addr_of: impl Fn(NodeId) -> Option<Address>,
) -> Option<String> {
    let addrs: Vec<Address> =
        ring.nodes().iter().map(|it| addr_of(it.id)).collect::<Option<_>>()?;
    let hosts: Vec<String> = addrs.iter().map(host).collect();
    let count = hosts.iter().collect::<BTreeSet<_>>().len();
    let is_for_development = count == 1 && addrs[0].ip().is_some_and(|it| it.ip().is_loopback());
    if count == hosts.len() || is_for_development {
        return None;
    }
    let essential: Vec<&str> = essential_hosts(ring, &hosts).into_iter().collect();
    let is_sloppy_unsafe = sloppy_w.is_some_and(|w| has_sloppy_quorum_on_one_host(ring, &hosts, w));
    if essential.is_empty() {
        return is_sloppy_unsafe.then(|| SLOPPY.to_owned());
    }
    let sloppy = if is_sloppy_unsafe && count > 1 { format!(" {SLOPPY}") } else { String::new() };
    let remedy = match count {
        ..3 => "Add nodes on further hosts, until there are three, with each host as a zone.",
        _ if ring.owners() < 3 => "Run `quorate layout change --n 3`, with each host as a zone.",
        _ if ring.owners() > 3 && !ring.spreads_zones() => {
            "Make each host a zone, and spread the replicas, with `quorate layout change --zone ID=ZONE --spread-zones`."
        }
        _ => {
            "Give all nodes of a host the same zone, and use at least three zones, with `quorate layout change --zone ID=ZONE`."
        }
    };
    Some(format!(
        "Some keys have several replicas on one host, and lose their majority if {} fails. {remedy}{sloppy}",
        essential.join(" or ")
    ))
}

fn host(addr: &Address) -> String {
    let text = addr.to_string();
    text.rsplit_once(':').map_or(&*text, |(host, _)| host).to_owned()
}

/// The hosts with several replicas of a key whose other replicas are no majority. `hosts` is in the order of the ring's nodes.
fn essential_hosts<'a>(ring: &Ring<NodeId>, hosts: &'a [String]) -> BTreeSet<&'a str> {
    let spare = ring.owners() - Quorum::majority(ring.owners());
    let mut essential = BTreeSet::new();
    let mut replicas = BTreeMap::<&str, usize>::new();
    for (_, owners) in ring.arcs() {
        replicas.clear();
        owners.places().for_each(|place| *replicas.entry(&hosts[place]).or_default() += 1);
        essential
            .extend(replicas.iter().filter(|(_, count)| **count > spare.max(1)).map(|it| *it.0));
    }
    essential
}

#[cfg(test)]
mod tests {
    use quorate_ring::RingNode;

    use super::*;

    /// The warning for nodes that are written as `host` or `host=zone`.
    fn warning(nodes: &str, owners: usize) -> String {
        warning_with(nodes, owners, None)
    }

    fn warning_with(nodes: &str, owners: usize, sloppy_w: Option<usize>) -> String {
        let mut addrs = BTreeMap::new();
        let mut places = Vec::new();
        for (number, word) in (1..).zip(nodes.split(' ')) {
            let node = RingNode::new(NodeId::new(&format!("n{number}")).unwrap());
            let (host, zone) = word.split_once('=').unwrap_or((word, ""));
            addrs.insert(node.id, format!("{host}:{number}").parse::<Address>().unwrap());
            places.push(if zone.is_empty() { node } else { node.with_zone(zone) });
        }
        let ring = Ring::new(places, 64, owners).unwrap();
        describe(&ring, sloppy_w, |id| addrs.get(&id).cloned()).unwrap_or_default()
    }

    #[test]
    fn zones_must_keep_the_replicas_of_a_key_on_different_hosts() {
        assert_eq!(warning("a=a a=a b=b b=b c=c c=c", 3), "");
        assert_eq!(warning("a=x a=x b=x c=y d=z", 3), "");
        assert!(warning("a a b c", 3).contains("if a fails. Give all nodes of a host"));
        assert!(warning("a=x a=y b=y c=z", 3).contains("if a fails."));
        assert!(warning("a=x a=x b=x c=y c=y", 3).contains("if a or c fails."));
    }

    #[test]
    fn sloppy_writes_are_unsafe_if_a_host_has_w_nodes() {
        let paired = "a=a a=a b=b b=b c=c c=c";
        assert!(warning_with(paired, 3, Some(2)).contains("sloppy write"));
        assert_eq!(warning_with(paired, 3, Some(3)), "");
        assert_eq!(warning_with("a b c d", 3, Some(2)), "");
        assert_eq!(warning_with("127.0.0.1 127.0.0.1 127.0.0.1 127.0.0.1", 3, Some(2)), "");
    }

    #[test]
    fn shrinking_to_two_zones_warns_of_sloppy_writes_before_and_afterward() {
        let layout = |zones: &str| {
            let node = |(at, zone): (usize, char)| {
                let place = RingNode::new(NodeId::new(&format!("n{at}")).unwrap())
                    .with_zone(zone.to_string());
                quorate_layout::LayoutNode::new(place).at(Some(format!("{zone}:900{at}")))
            };
            Layout::new(zones.char_indices().map(node).collect(), 16, 3, 2, 2).unwrap()
        };
        let warns = |after| sloppy_with_fewer_zones(&layout("aabbcc"), &layout(after)).is_some();
        assert_eq!(["aabb", "aabbc"].map(warns), [true, false]);
        assert!(warning_with("a=a a=a b=b b=b", 3, Some(2)).contains("sloppy"));
        assert!(!warning("a=a a=a b=b b=b", 3).contains("sloppy"));
    }

    #[test]
    fn a_minority_of_replicas_may_share_a_host() {
        assert_eq!(warning("a a b b c c", 5), "");
        assert!(warning("a a b c", 4).contains("if a fails."));
        assert!(warning("a=a a=a a=a b=b b=b c=c", 5).contains("--spread-zones"));
    }

    #[test]
    fn one_or_two_hosts_are_too_few_unless_all_nodes_have_the_same_loopback_address() {
        assert!(warning("a a a", 3).contains("if a fails. Add nodes"));
        assert!(warning("a=a a=a b=b b=b", 3).contains("if a or b fails. Add nodes"));
        assert!(warning("127.0.0.1 127.0.0.1 127.0.0.2", 3).contains("if 127.0.0.1 fails."));
        for (nodes, owners) in [("localhost 127.0.0.1 127.0.0.1", 3), ("a", 1), ("a b", 2)] {
            assert_eq!(warning(nodes, owners), "", "{nodes}");
        }
    }
}
