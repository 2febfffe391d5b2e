use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use quorate_quorum::Quorum;
use quorate_record::{MAX_VALUE_BYTES, NodeId};
use quorate_transport::Tls;

/// The settings of a node's HTTP interface.
#[derive(Clone)]
pub struct HttpSettings {
    /// This node; named in receipts as the holder of the hints that it keeps itself.
    pub node: NodeId,
    /// All nodes of the cluster, this one included; others are refused as `hint_for`.
    pub nodes: BTreeSet<NodeId>,
    /// The quorum of requests that name none.
    pub quorum: Quorum,
    /// The deadline of requests that name none.
    pub timeout: Duration,
    /// Most bytes of a value.
    pub max_value_bytes: usize,
    /// Most requests of clients and peers at once; further ones are refused with `503`.
    pub max_in_flight: usize,
    /// Most connections with a request at once. Further client requests get `503`; probes, peers and operators are
    /// still served. Above this many open connections, the one that has been idle the longest is closed. Long polls
    /// leave a quarter of them, up to 256, to other requests.
    pub max_connections: usize,
    /// What `Host` may name besides localhost and the loopback addresses: names and addresses,
    /// with or without a port, which is not compared.
    pub allowed_hosts: BTreeSet<String>,
    /// The bearer tokens of which a client must show one; `None` asks for none. See
    /// [`Backend::access`](crate::http::Backend::access) for tokens that open less.
    pub client_tokens: Option<Vec<String>>,
    /// The secrets of which peers and operators must show one; if there are none, none is asked for.
    pub cluster_secrets: Vec<String>,
    /// The certificates, with which every connection is encrypted. Where there is no secret, peers and
    /// operators must show a certificate of the cluster's authority.
    pub tls: Option<Tls>,
    /// The limits that no configuration file names.
    pub limits: HttpLimits,
}

/// How much time and memory connections may take.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpLimits {
    /// How long a request's head may take, from its first byte.
    pub head_timeout: Duration,
    /// How long a connection may stay idle; it is closed after twice that at the latest.
    pub idle_timeout: Duration,
    /// How long a request's body may take in all.
    pub body_timeout: Duration,
    /// How long a body may take before it has to keep to `min_body_bytes_per_s`.
    pub body_grace: Duration,
    /// How many bytes of a body must come in each second after `body_grace`, on average; not 0.
    pub min_body_bytes_per_s: u32,
    /// Most bytes of bodies held at once, over all connections.
    pub max_body_bytes_in_flight: usize,
    /// Most bytes of values above 64 KiB in answers that have not been written yet.
    pub max_answer_bytes_in_flight: usize,
    /// How long a client may read nothing of an answer.
    pub write_timeout: Duration,
    /// How long the rest of a refused body is read and discarded, so that the client sees the refusal. An evicted
    /// connection has as long to finish, unless others are waiting to be accepted.
    pub linger: Duration,
    /// Most bytes of a refused body that are read and discarded.
    pub linger_bytes: usize,
    /// Most open connections above `max_connections`, at least 1; further ones wait to be accepted. They are closing, or
    /// serve a probe, a peer, an operator or a `503`.
    pub max_refusals: usize,
    /// How long after a refusal for overload the next request on the same connection is delayed, if it comes
    /// sooner. Doubles each time, up to `longest_pause`, and varies by a quarter.
    pub first_pause: Duration,
    /// The longest such delay. Less than clients usually wait for an answer.
    pub longest_pause: Duration,
    /// How long open requests may go on after the listener has stopped.
    pub drain: Duration,
}

impl HttpSettings {
    /// The defaults for `node`, alone in its cluster until `nodes` says otherwise.
    #[must_use]
    pub fn new(node: NodeId, quorum: Quorum) -> Self {
        Self {
            node,
            nodes: BTreeSet::from([node]),
            quorum,
            timeout: Duration::from_millis(800),
            max_value_bytes: MAX_VALUE_BYTES,
            max_in_flight: 4096,
            max_connections: 4096,
            allowed_hosts: BTreeSet::new(),
            client_tokens: None,
            cluster_secrets: Vec::new(),
            tls: None,
            limits: HttpLimits::default(),
        }
    }
}

/// Leaves tokens and secrets out.
impl fmt::Debug for HttpSettings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = BTreeMap::from([
            ("max_value_bytes", self.max_value_bytes),
            ("max_in_flight", self.max_in_flight),
            ("max_connections", self.max_connections),
            ("client_tokens", self.client_tokens.as_ref().map_or(0, Vec::len)),
            ("cluster_secrets", self.cluster_secrets.len()),
        ]);
        f.debug_struct("HttpSettings")
            .field("node", &self.node)
            .field("nodes", &self.nodes)
            .field("quorum", &self.quorum)
            .field("timeout", &self.timeout)
            .field("numbers", &numbers)
            .field("allowed_hosts", &self.allowed_hosts)
            .field("tls", &self.tls)
            .field("limits", &self.limits)
            .finish()
    }
}

impl Default for HttpLimits {
    fn default() -> Self {
        Self {
            head_timeout: Duration::from_secs(10),
            idle_timeout: Duration::from_secs(75),
            body_timeout: Duration::from_secs(30),
            body_grace: Duration::from_secs(5),
            min_body_bytes_per_s: 1024,
            max_body_bytes_in_flight: 64 * 1024 * 1024,
            max_answer_bytes_in_flight: 128 * 1024 * 1024,
            write_timeout: Duration::from_secs(30),
            linger: Duration::from_secs(2),
            linger_bytes: 16 * 1024 * 1024,
            max_refusals: 64,
            first_pause: Duration::from_millis(100),
            longest_pause: Duration::from_millis(500),
            drain: Duration::from_secs(10),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_connections_outlive_the_minute_that_load_balancers_keep_them() {
        assert!(HttpLimits::default().idle_timeout > Duration::from_secs(60));
    }

    #[test]
    fn tokens_are_not_shown() {
        let node = NodeId::new("n1").unwrap();
        let mut settings = HttpSettings::new(node, Quorum::new(1, 1, 1, true).unwrap());
        settings.client_tokens = Some(vec!["open-sesame".into()]);
        settings.cluster_secrets = vec!["sesame-too".into()];
        assert!(!format!("{settings:?}").contains("sesame"));
    }
}
