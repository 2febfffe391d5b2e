//! The handshake, in which two nodes identify themselves and check that they are compatible.

use std::{fmt, ops::RangeInclusive, str::FromStr};

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use quorate_record::NodeId;

use crate::{Protocol, proof::HexBytes};

const NODE: HeaderName = HeaderName::from_static("quorate-node");
const TO: HeaderName = HeaderName::from_static("quorate-to");
const INCARNATION: HeaderName = HeaderName::from_static("quorate-incarnation");
const CLUSTER: HeaderName = HeaderName::from_static("quorate-cluster");
const PROTOCOL: HeaderName = HeaderName::from_static("quorate-protocol");
const NONCE: HeaderName = HeaderName::from_static("quorate-nonce");
const PROOF: HeaderName = HeaderName::from_static("quorate-proof");

/// The identity that a running node presents to its peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The node's id.
    pub node: NodeId,
    /// The node's incarnation number, which increases whenever the node starts without all of its
    /// data.
    pub incarnation: u64,
    /// A hash of the cluster's layout. Nodes with different fingerprints would disagree on which
    /// nodes store which keys, so they refuse to connect.
    pub fingerprint: u64,
    /// The newest protocol version to offer. All older versions that this build supports are
    /// offered too.
    pub newest: Protocol,
}

/// The handshake message that each side of a new connection sends, in HTTP headers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The sender's node id.
    pub node: NodeId,
    /// The node id of the intended receiver.
    pub to: NodeId,
    /// The sender's incarnation number.
    pub incarnation: u64,
    /// The sender's hash of the cluster's layout.
    pub fingerprint: u64,
    /// In a request, the protocol versions that the sender supports. In a response, only the chosen
    /// version.
    pub protocols: RangeInclusive<u16>,
}

/// The result of a successful handshake: the peer's identity and the negotiated protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Accepted {
    /// The peer's node id.
    pub node: NodeId,
    /// The peer's incarnation number.
    pub incarnation: u64,
    /// The newest protocol version that both nodes support.
    pub protocol: Protocol,
}

/// The reason why a handshake was rejected. The messages name the nodes by id, so that they can be
/// logged on either side.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HandshakeError {
    /// A handshake header is missing or invalid, or identifies a different cluster.
    #[error("header {name}: {problem}")]
    BadHeader {
        /// The header's name.
        name: &'static str,
        /// A description of the problem.
        problem: String,
    },
    /// The connection was meant for another node.
    #[error("this is node {is}, not {meant}; check the addresses in nodes.json")]
    OtherNode {
        /// The node that the peer wanted to reach.
        meant: NodeId,
        /// The node that it actually reached.
        is: NodeId,
    },
    /// The remote node is not the expected peer, or is not a member of the cluster.
    #[error("node {is} is not a peer of {of} here; check the ids and addresses in nodes.json")]
    UnknownNode {
        /// The remote node.
        is: NodeId,
        /// The local node.
        of: NodeId,
    },
    /// The two nodes disagree on which nodes store which keys, or belong to different clusters.
    #[error(
        "node {is} has cluster fingerprint {theirs:016x}, node {of} has {ours:016x}; all nodes \
         need the same ids, vnodes and n in nodes.json"
    )]
    OtherCluster {
        /// The remote node.
        is: NodeId,
        /// The remote node's fingerprint.
        theirs: u64,
        /// The local node.
        of: NodeId,
        /// The local node's fingerprint.
        ours: u64,
    },
    /// The two nodes have no protocol version in common.
    #[error(
        "node {is} speaks protocols {} to {}, node {of} speaks {} to {}; upgrade the older one, as docs/upgrade.md describes",
        theirs.start(), theirs.end(), ours.start(), ours.end()
    )]
    NoCommonProtocol {
        /// The remote node.
        is: NodeId,
        /// The protocol versions that the remote node supports.
        theirs: RangeInclusive<u16>,
        /// The local node.
        of: NodeId,
        /// The protocol versions that the local node supports.
        ours: RangeInclusive<u16>,
    },
    /// The local node has a cluster secret, but the remote node did not offer to prove that it
    /// knows it.
    #[error(
        "node {is} does not prove that it knows the cluster secret; give it the same secret as node {of}"
    )]
    NoProof {
        /// The remote node.
        is: NodeId,
        /// The local node.
        of: NodeId,
    },
    /// The remote node has a cluster secret, but the local node has none.
    #[error(
        "node {is} requires a cluster secret, but node {of} has none; give both the same secret"
    )]
    NoSecret {
        /// The remote node.
        is: NodeId,
        /// The local node.
        of: NodeId,
    },
    /// The remote node presented no TLS certificate, or one that is not valid for its node id.
    #[error(
        "node {is} shows no certificate that names it; node {of} requires one from the cluster's \
         CA with the DNS name {is}"
    )]
    NoCertificate {
        /// The remote node.
        is: NodeId,
        /// The local node.
        of: NodeId,
    },
    /// The remote node's proof of the cluster secret is invalid. Either it has a different secret,
    /// or the handshake was modified in transit. The two cases cannot be distinguished.
    #[error(
        "node {is} proves none of the cluster secrets of node {of}: it has a different one, or the \
         handshake was modified in transit"
    )]
    WrongProof {
        /// The remote node.
        is: NodeId,
        /// The local node.
        of: NodeId,
    },
}

impl Identity {
    fn protocols(&self) -> RangeInclusive<u16> {
        Protocol::OLDEST.number()..=self.newest.number()
    }

    /// Builds the handshake message to send to the node `to`.
    #[must_use]
    pub fn hello(&self, to: NodeId) -> Hello {
        let Self { node, incarnation, fingerprint, .. } = *self;
        Hello { node, to, incarnation, fingerprint, protocols: self.protocols() }
    }
}

impl Hello {
    /// Validates a received handshake message against the local node `me`, and chooses the protocol
    /// version. `is_peer` decides whether the sender's node id is allowed.
    ///
    /// # Errors
    /// [`HandshakeError`] if the node ids, fingerprints or protocol versions do not match.
    pub fn check(
        &self,
        me: &Identity,
        is_peer: impl FnOnce(NodeId) -> bool,
    ) -> Result<Accepted, HandshakeError> {
        let is = self.node;
        let of = me.node;
        if self.to != of {
            return Err(HandshakeError::OtherNode { meant: self.to, is: of });
        }
        if !is_peer(is) {
            return Err(HandshakeError::UnknownNode { is, of });
        }
        let theirs = self.fingerprint;
        let ours = me.fingerprint;
        if theirs != ours {
            return Err(HandshakeError::OtherCluster { is, theirs, of, ours });
        }
        let theirs = &self.protocols;
        let ours = me.protocols();
        let newest = *theirs.end().min(ours.end());
        let common = Protocol::from_number(newest)
            .filter(|_| theirs.contains(&newest) && ours.contains(&newest));
        let Some(protocol) = common else {
            return Err(HandshakeError::NoCommonProtocol { is, theirs: theirs.clone(), of, ours });
        };
        Ok(Accepted { node: is, incarnation: self.incarnation, protocol })
    }

    /// Builds the hello with which the local node `me` responds to an accepted peer.
    #[must_use]
    pub(crate) fn answer(accepted: Accepted, me: &Identity) -> Self {
        let protocol = accepted.protocol.number();
        Self { protocols: protocol..=protocol, ..me.hello(accepted.node) }
    }

    /// Writes this handshake message to HTTP headers.
    pub fn write_headers(&self, headers: &mut HeaderMap) {
        let protocols = format!("{}-{}", self.protocols.start(), self.protocols.end());
        for (name, value) in [
            (NODE, self.node.to_string()),
            (TO, self.to.to_string()),
            (INCARNATION, format!("{:x}", self.incarnation)),
            (CLUSTER, format!("{:016x}", self.fingerprint)),
            (PROTOCOL, protocols),
        ] {
            let value = HeaderValue::try_from(value).expect("ids and numbers are plain ASCII");
            headers.insert(name, value);
        }
    }

    /// Parses a handshake message from the headers of an HTTP request or response.
    ///
    /// # Errors
    /// [`HandshakeError::BadHeader`] if a header is missing or invalid.
    pub fn read_headers(headers: &HeaderMap) -> Result<Self, HandshakeError> {
        Ok(Self {
            node: read(headers, "Quorate-Node")?,
            to: read(headers, "Quorate-To")?,
            incarnation: read::<Hex>(headers, "Quorate-Incarnation")?.0,
            fingerprint: read::<Hex>(headers, "Quorate-Cluster")?.0,
            protocols: read::<Protocols>(headers, "Quorate-Protocol")?.0,
        })
    }
}

/// Whether this header is excluded from the introduction's part of the handshake transcript. The
/// [`Hello`] headers and the nonce are already in the transcript, and the proof cannot cover
/// itself.
pub(crate) fn is_covered_elsewhere(name: &HeaderName) -> bool {
    [NODE, TO, INCARNATION, CLUSTER, PROTOCOL, NONCE, PROOF].contains(name)
}

/// Writes the nonce header, and the proof header if a proof is given.
pub(crate) fn write_proof(headers: &mut HeaderMap, nonce: HexBytes, proof: Option<HexBytes>) {
    for (name, bytes) in [(NONCE, Some(nonce)), (PROOF, proof)] {
        let Some(bytes) = bytes else { continue };
        let value = HeaderValue::try_from(bytes.to_string()).expect("hex digits are plain ASCII");
        headers.insert(name, value);
    }
}

/// Reads the peer's nonce. A peer sends one only if it has a cluster secret.
pub(crate) fn read_nonce(headers: &HeaderMap) -> Result<Option<HexBytes>, HandshakeError> {
    headers.contains_key(NONCE).then(|| read(headers, "Quorate-Nonce")).transpose()
}

/// Reads the peer's proof of the cluster secret, if it sent one.
pub(crate) fn read_proof(headers: &HeaderMap) -> Result<Option<HexBytes>, HandshakeError> {
    headers.contains_key(PROOF).then(|| read(headers, "Quorate-Proof")).transpose()
}

fn read<T: FromStr<Err: fmt::Display>>(
    headers: &HeaderMap,
    name: &'static str,
) -> Result<T, HandshakeError> {
    let bad = |problem| HandshakeError::BadHeader { name, problem };
    let value = headers.get(name).ok_or_else(|| bad("is missing".into()))?;
    let text = value.to_str().map_err(|_| bad("is not plain text".into()))?;
    text.parse().map_err(|error: T::Err| bad(error.to_string()))
}

/// Reads a header whose value is a hexadecimal number.
pub(crate) fn read_hex(headers: &HeaderMap, name: &'static str) -> Result<u64, HandshakeError> {
    read::<Hex>(headers, name).map(|hex| hex.0)
}

/// Parses a number of 1 to 16 hex digits.
pub(crate) fn hex(text: &str) -> Result<u64, &'static str> {
    text.parse::<Hex>().map(|hex| hex.0)
}

struct Hex(u64);

impl FromStr for Hex {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // `from_str_radix` alone would also accept a sign and any number of leading zeros.
        let plain = text.len() <= 16 && text.bytes().all(|digit| digit.is_ascii_hexdigit());
        let number = u64::from_str_radix(text, 16).ok().filter(|_| plain);
        number.map(Self).ok_or("must be 1 to 16 hex digits")
    }
}

struct Protocols(RangeInclusive<u16>);

impl FromStr for Protocols {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let range = text
            .split_once('-')
            .and_then(|(first, last)| Some(first.parse().ok()?..=last.parse().ok()?));
        range.filter(|range| !range.is_empty()).map(Self).ok_or("must be a range like 1-2")
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn id(text: &str) -> NodeId {
        NodeId::new(text).unwrap()
    }

    fn identity(node: &str) -> Identity {
        let newest = Protocol::NEWEST;
        Identity { node: id(node), incarnation: 0x5f0c_21aa, fingerprint: 7, newest }
    }

    fn check(hello: &Hello) -> Result<Accepted, HandshakeError> {
        hello.check(&identity("n2"), |node| node == id("n1"))
    }

    #[test]
    fn nodes_that_agree_learn_of_each_other() {
        let agreed = Accepted { node: id("n1"), incarnation: 0x5f0c_21aa, protocol: Protocol::V5 };
        assert_eq!(check(&identity("n1").hello(id("n2"))), Ok(agreed));
        let answer = Hello::answer(agreed, &identity("n2"));
        let agreed = answer.check(&identity("n1"), |node| node == id("n2")).unwrap();
        assert_eq!((agreed.node, agreed.protocol), (id("n2"), Protocol::V5));
    }

    #[test]
    fn whatever_differs_is_named() {
        let hello = identity("n1").hello(id("n2"));
        for (bad, says) in [
            (Hello { to: id("n3"), ..hello.clone() }, "this is node n2, not n3"),
            (Hello { node: id("n9"), ..hello.clone() }, "n9 is not a peer of n2"),
            (
                Hello { fingerprint: 8, ..hello.clone() },
                "n1 has cluster fingerprint 0000000000000008, node n2 has 0000000000000007",
            ),
            (
                Hello { protocols: 6..=7, ..hello.clone() },
                "n1 speaks protocols 6 to 7, node n2 speaks 5 to 5",
            ),
            (Hello { protocols: 1..=1, ..hello }, "n1 speaks protocols 1 to 1"),
        ] {
            let error = check(&bad).unwrap_err().to_string();
            assert!(error.contains(says), "{error}");
        }
    }

    #[test]
    fn the_newest_common_protocol_is_chosen() {
        let next = Protocol::NEWEST.number() + 1;
        // The ranges of this version, of a future version, and of a peer that supports every
        // version.
        for theirs in [5..=5, 5..=next, 0..=9] {
            let hello = Hello { protocols: theirs, ..identity("n1").hello(id("n2")) };
            assert_eq!(check(&hello).unwrap().protocol, Protocol::V5);
        }
        for theirs in [2..=4, next..=next] {
            let hello = Hello { protocols: theirs, ..identity("n1").hello(id("n2")) };
            assert_matches!(check(&hello), Err(HandshakeError::NoCommonProtocol { .. }));
        }
    }

    #[test]
    fn headers_are_read_back() {
        let hello = Hello { protocols: 1..=3, ..identity("n1").hello(id("n2")) };
        let mut headers = HeaderMap::new();
        hello.write_headers(&mut headers);
        assert_eq!(headers["quorate-incarnation"], "5f0c21aa");
        assert_eq!(headers["quorate-cluster"], "0000000000000007");
        assert_eq!(headers["quorate-protocol"], "1-3");
        assert_eq!(Hello::read_headers(&headers), Ok(hello));
    }

    #[test]
    fn missing_and_senseless_headers_are_named() {
        let mut good = HeaderMap::new();
        identity("n1").hello(id("n2")).write_headers(&mut good);
        for name in ["Quorate-Node", "Quorate-To", "Quorate-Incarnation", "Quorate-Cluster"] {
            for bad in [None, Some(""), Some("+1 "), Some("00000000000000000000000000000000000")] {
                let mut headers = good.clone();
                match bad {
                    None => drop(headers.remove(name)),
                    Some(bad) => drop(headers.insert(name, HeaderValue::from_static(bad))),
                }
                let error = Hello::read_headers(&headers).unwrap_err().to_string();
                assert!(error.starts_with(&format!("header {name}: ")), "{error}");
            }
        }
        for bad in ["1", "2-1", "1-65536", "-"] {
            let mut headers = good.clone();
            headers.insert(PROTOCOL, HeaderValue::from_static(bad));
            assert!(Hello::read_headers(&headers).is_err(), "{bad}");
        }
    }
}
