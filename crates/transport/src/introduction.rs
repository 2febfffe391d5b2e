//! Introductions, which identify the process and the cluster at each end of a connection.
//!
//! An introduction is sent in handshake headers that older versions neither send nor read. If both
//! sides send one, they also exchange [`Facts`](quorate_protocol::Facts) between messages.

use std::{collections::BTreeSet, net::SocketAddr};

use hyper::header::{HeaderMap, HeaderName, HeaderValue};
use quorate_protocol::{ClusterId, Instance, Process};
use quorate_record::NodeId;

use crate::{HandshakeError, hello};

const INSTANCE: HeaderName = HeaderName::from_static("quorate-instance");
const ADDRESS: HeaderName = HeaderName::from_static("quorate-address");
const CLUSTER_ID: HeaderName = HeaderName::from_static("quorate-cluster-id");
const CLUSTER_NAME: HeaderName = HeaderName::from_static("quorate-cluster-name");
const EXTENSIONS: HeaderName = HeaderName::from_static("quorate-extensions");

/// The maximum length of a cluster name, in bytes.
pub const MAX_CLUSTER_NAME_BYTES: usize = 64;

/// An optional part of the handshake that identifies the sender's process and cluster. It lets
/// nodes detect a peer from another cluster, or two processes that run with the same node id.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Introduction {
    /// The sender's process instance and listening address.
    pub process: Process,
    /// The random id of the sender's cluster.
    pub cluster: ClusterId,
    /// The cluster name from the sender's configuration, if it has one.
    pub cluster_name: Option<String>,
    /// Whether the sender supports the [extensible message
    /// format](quorate_protocol::WireFormat::Tagged).
    pub knows_extensions: bool,
    /// Whether the local node has records and counts toward quorums. This is not sent.
    serves_data: bool,
}

impl Introduction {
    /// Creates an introduction with no cluster name and no support for the extensible message
    /// format.
    #[must_use]
    pub const fn new(process: Process, cluster: ClusterId) -> Self {
        Self { process, cluster, cluster_name: None, knows_extensions: false, serves_data: false }
    }

    /// Sets the cluster name, which consists of 1 to [`MAX_CLUSTER_NAME_BYTES`] characters from
    /// `A-Z a-z 0-9 . _ -`.
    #[must_use]
    pub fn with_cluster_name(self, name: Option<String>) -> Self {
        Self { cluster_name: name, ..self }
    }

    /// Declares that this process supports the [extensible message
    /// format](quorate_protocol::WireFormat::Tagged).
    #[must_use]
    pub fn with_extensions(self) -> Self {
        Self { knows_extensions: true, ..self }
    }

    /// Sets whether the local node has records and counts toward quorums. If so, it rejects the backups of other clusters even
    /// while its cluster id is provisional.
    #[doc(hidden)]
    #[must_use]
    pub fn serving_data(self, serves_data: bool) -> Self {
        Self { serves_data, ..self }
    }

    /// If the process listens on an unspecified address such as `0.0.0.0`, replaces that with the
    /// IP address of `remote`.
    pub(crate) fn seen_at(mut self, remote: SocketAddr) -> Self {
        if let Some(addr) = self.process.addr().filter(|addr| addr.ip().is_unspecified()) {
            let addr = SocketAddr::new(remote.ip(), addr.port());
            self.process = Process::new(self.process.instance(), Some(addr));
        }
        self
    }

    /// Checks that this introduction, received from the node `is`, is for the same cluster as
    /// `own`, the introduction of the local node `of`.
    pub(crate) fn check(&self, own: &Self, is: NodeId, of: NodeId) -> Result<(), HandshakeError> {
        let differ = |name, theirs: &str, ours: &str| {
            let problem = format!(
                "node {is} belongs to cluster {theirs}, node {of} to cluster {ours}; check the addresses in nodes.json"
            );
            Err(HandshakeError::BadHeader { name, problem })
        };
        if let (Some(theirs), Some(ours)) = (&self.cluster_name, &own.cluster_name)
            && theirs != ours
        {
            return differ(DIFFERENT_CLUSTER[0], theirs, ours);
        }
        let is_other_backup = own.serves_data && own.cluster.excludes_backup(self.cluster);
        if !is_other_backup && !self.cluster.excludes(own.cluster) {
            return Ok(());
        }
        if !self.cluster.is_restored() && !own.cluster.is_restored() {
            let [theirs, ours] = [self, own].map(|it| format!("{:016x}", it.cluster.number()));
            return differ(DIFFERENT_CLUSTER[1], &theirs, &ours);
        }
        let (restored, other) = if own.cluster.is_restored() { (of, is) } else { (is, of) };
        let problem = format!(
            "node {restored} has data from a backup of another cluster than node {other}; check the restored backups, and the \
             addresses in nodes.json"
        );
        Err(HandshakeError::BadHeader { name: DIFFERENT_CLUSTER[1], problem })
    }

    pub(crate) fn write_headers(&self, headers: &mut HeaderMap) {
        let standing = if self.cluster.is_confirmed() { CONFIRMED } else { PROVISIONAL };
        for (name, value) in [
            (INSTANCE, Some(self.process.instance().to_string())),
            (ADDRESS, self.process.addr().map(|addr| addr.to_string())),
            (CLUSTER_ID, Some(format!("{:016x} {standing}", self.cluster.number()))),
            (CLUSTER_NAME, self.cluster_name.clone()),
            (EXTENSIONS, self.knows_extensions.then(|| "1".to_owned())),
        ] {
            let Some(value) = value else { continue };
            // Omit a cluster name that is not a valid header value.
            if let Ok(value) = HeaderValue::try_from(value) {
                headers.insert(name, value);
            }
        }
    }

    /// Parses an introduction from HTTP headers. Returns `None` if there is none, because the
    /// sender runs an older version.
    pub(crate) fn read_headers(headers: &HeaderMap) -> Result<Option<Self>, HandshakeError> {
        if !headers.contains_key(INSTANCE) {
            return Ok(None);
        }
        let instance = hello::read_hex(headers, "Quorate-Instance")?;
        let addr = headers.get(ADDRESS).and_then(|value| value.to_str().ok()?.parse().ok());
        let process = Process::new(Instance::new(instance), addr);
        let bad = |problem: &str| HandshakeError::BadHeader {
            name: DIFFERENT_CLUSTER[1],
            problem: problem.to_owned(),
        };
        let text = headers.get(CLUSTER_ID).and_then(|value| value.to_str().ok());
        let (number, standing) = text
            .and_then(|text| text.split_once(' '))
            .ok_or_else(|| bad("must be 16 hex digits, a space, and provisional or confirmed"))?;
        let number = hello::hex(number).map_err(bad)?;
        let cluster = match standing {
            CONFIRMED => ClusterId::confirmed(number),
            _ => ClusterId::provisional(number),
        };
        let name = headers.get(CLUSTER_NAME).and_then(|value| value.to_str().ok());
        let name = name.filter(|name| name.len() <= MAX_CLUSTER_NAME_BYTES).map(str::to_owned);
        let knows_extensions = headers.contains_key(EXTENSIONS);
        Ok(Some(Self {
            process,
            cluster,
            cluster_name: name,
            knows_extensions,
            serves_data: false,
        }))
    }
}

const CONFIRMED: &str = "confirmed";
const PROVISIONAL: &str = "provisional";

/// The header names that [`HandshakeError::BadHeader`] reports when the nodes belong to different
/// clusters.
const DIFFERENT_CLUSTER: [&str; 2] = ["Quorate-Cluster-Name", "Quorate-Cluster-Id"];

/// The `reason` in the response to a node of another cluster.
pub(crate) const OTHER_CLUSTER: &str = "other_cluster";

impl HandshakeError {
    pub(crate) fn is_other_cluster(&self) -> bool {
        match self {
            Self::BadHeader { name, .. } => DIFFERENT_CLUSTER.contains(name),
            _ => matches!(self, Self::OtherCluster { .. }),
        }
    }
}

/// Serializes the headers that a proof must cover in addition to the [`Hello`](crate::Hello) when
/// both sides send an introduction. These are all other headers that start with `Quorate-`, sorted
/// by name, including any that later versions add.
pub(crate) fn covered(headers: &HeaderMap) -> Vec<u8> {
    let is_covered = |name: &&HeaderName| {
        name.as_str().starts_with("quorate-") && !hello::is_covered_elsewhere(name)
    };
    let names: BTreeSet<&str> = headers.keys().filter(is_covered).map(HeaderName::as_str).collect();
    let mut bytes = Vec::new();
    for name in names {
        for value in headers.get_all(name) {
            for text in [name.as_bytes(), value.as_bytes()] {
                bytes.extend(u32::try_from(text.len()).unwrap_or(u32::MAX).to_le_bytes());
                bytes.extend(text);
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn introduction(cluster: ClusterId, name: Option<&str>) -> Introduction {
        let process = Process::new(Instance::new(0x5f0c), "127.0.0.1:9001".parse().ok());
        Introduction::new(process, cluster).with_cluster_name(name.map(str::to_owned))
    }

    fn check(theirs: &Introduction, ours: &Introduction) -> Result<(), String> {
        let [is, of] = ["n1", "n2"].map(|id| NodeId::new(id).unwrap());
        theirs.check(ours, is, of).map_err(|error| error.to_string())
    }

    #[test]
    fn a_node_that_serves_data_rejects_other_backups_before_its_id_is_confirmed() {
        let empty = introduction(ClusterId::provisional(5), None);
        let serving = empty.clone().serving_data(true);
        let [own, other] = [5, 6].map(|it| introduction(ClusterId::after_restore(it, 1), None));
        assert!(check(&other, &serving).unwrap_err().contains("n1 has data from a backup"));
        assert_eq!(check(&other, &empty), Ok(()));
        assert_eq!(check(&own, &serving), Ok(()));
        assert_eq!(check(&introduction(ClusterId::provisional(4), None), &serving), Ok(()));
    }

    #[test]
    fn an_introduction_is_read_back_and_an_older_version_has_none() {
        let mut headers = HeaderMap::new();
        assert_eq!(Introduction::read_headers(&headers), Ok(None));
        for cluster in [ClusterId::provisional(7), ClusterId::confirmed(7)] {
            for name in [None, Some("cats")] {
                let said = introduction(cluster, name);
                for said in [said.clone(), said.with_extensions()] {
                    headers.clear();
                    said.write_headers(&mut headers);
                    assert_eq!(Introduction::read_headers(&headers), Ok(Some(said)));
                }
            }
        }
        assert_eq!(headers["quorate-instance"], "0000000000005f0c");
        assert_eq!(headers["quorate-cluster-id"], "0000000000000007 confirmed");
        headers.insert(CLUSTER_ID, HeaderValue::from_static("7"));
        let error = Introduction::read_headers(&headers).unwrap_err().to_string();
        assert!(error.starts_with("header Quorate-Cluster-Id: must be 16 hex digits"), "{error}");
    }

    #[test]
    fn different_names_or_confirmed_ids_are_different_clusters() {
        let one = ClusterId::confirmed(1);
        let other = ClusterId::confirmed(2);
        let new = ClusterId::provisional(3);
        let ids = check(&introduction(one, None), &introduction(other, None)).unwrap_err();
        assert!(ids.contains("node n1 belongs to cluster 0000000000000001, node n2 to"), "{ids}");
        let names = check(&introduction(new, Some("cats")), &introduction(one, Some("dogs")));
        assert!(
            names.unwrap_err().contains("node n1 belongs to cluster cats, node n2 to cluster dogs")
        );
        for (theirs, ours) in [(new, other), (one, new), (one, one)] {
            for name in [None, Some("cats")] {
                assert_eq!(
                    check(&introduction(theirs, name), &introduction(ours, Some("cats"))),
                    Ok(())
                );
            }
        }
    }

    #[test]
    fn a_proof_covers_headers_of_later_versions_too() {
        let mut headers = HeaderMap::new();
        introduction(ClusterId::provisional(7), None).write_headers(&mut headers);
        let before = covered(&headers);
        for skipped in ["host", "quorate-nonce", "quorate-node"] {
            headers.insert(HeaderName::from_static(skipped), HeaderValue::from_static("x"));
        }
        assert_eq!(covered(&headers), before);
        headers.insert(HeaderName::from_static("quorate-zone"), HeaderValue::from_static("x"));
        assert_ne!(covered(&headers), before);
    }
}
