use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use quorate_listener::ListenerSettings;
use quorate_quorum::Quorum;
use quorate_record::{MAX_VALUE_BYTES, NodeId};
use quorate_transport::Tls;

/// The settings of a node's HTTP interface.
#[derive(Clone)]
pub struct HttpSettings {
    /// This node's id. It appears in the response to a write if this node, as the coordinator,
    /// stores a hint for a replica.
    pub node: NodeId,
    /// All nodes of the cluster, including this one. A request whose `hint_for` parameter names any
    /// other node is rejected.
    pub nodes: BTreeSet<NodeId>,
    /// The default quorum, for requests that do not specify one.
    pub quorum: Quorum,
    /// The default timeout, for requests that do not specify one.
    pub timeout: Duration,
    /// The maximum size of a value, in bytes.
    pub max_value_bytes: usize,
    /// The maximum number of concurrent client and peer requests. Further ones get `503`.
    pub max_in_flight: usize,
    /// The maximum number of connections with a request in progress. Further client requests get
    /// `503`, but health probes, peer streams and operators are still served.
    ///
    /// When more connections than this are open, the one that has been idle the longest is closed.
    /// A quarter of the limit, up to 256, is reserved for requests other than long polls.
    pub max_connections: usize,
    /// The host names and addresses allowed in the `Host` header, in addition to `localhost` and
    /// the loopback addresses. Ports are ignored.
    pub allowed_hosts: BTreeSet<String>,
    /// The client tokens of this crate's tests. A real node takes its tokens from [`Access`](crate::Access).
    pub client_tokens: Option<Vec<String>>,
    /// The secrets that peers and operators can authenticate with. If empty, no secret is required.
    pub cluster_secrets: Vec<String>,
    /// The TLS certificates. If set, every connection is encrypted. If there is also no cluster
    /// secret, peers and operators must present a certificate signed by the cluster's CA.
    pub tls: Option<Tls>,
    /// Further limits, which cannot be set in the configuration file.
    pub limits: HttpLimits,
}

/// Timeouts and memory limits for HTTP connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpLimits {
    /// The time allowed for a request's headers, measured from its first byte.
    pub head_timeout: Duration,
    /// How long a connection may stay idle. It is closed after at most twice this time.
    pub idle_timeout: Duration,
    /// The total time allowed for receiving a request body.
    pub body_timeout: Duration,
    /// The grace period before `min_body_bytes_per_s` applies to a request body.
    pub body_grace: Duration,
    /// The minimum average rate at which a request body must arrive after `body_grace`. Must not be
    /// 0.
    pub min_body_bytes_per_s: u32,
    /// The maximum total size of the request bodies in memory, across all connections. It applies only
    /// to this crate's tests: a real node counts bodies and responses in its own ledger.
    pub max_body_bytes_in_flight: usize,
    /// The maximum total size of the responses that are waiting to be written. Only responses above
    /// 64 KiB count. It also applies only to this crate's tests.
    pub max_answer_bytes_in_flight: usize,
    /// How long a write may be blocked because the client is not reading the response.
    pub write_timeout: Duration,
    /// How long the body of a rejected request is drained, so that the client receives the error
    /// response. A connection that is being closed to make room for a new one gets the same time to
    /// finish, unless new connections are waiting to be accepted.
    pub linger: Duration,
    /// The maximum number of bytes drained from the body of a rejected request.
    pub linger_bytes: usize,
    /// How many connections may be open beyond `max_connections`; at least 1. The extra connections
    /// are those that are closing, that serve a health probe, a peer or an operator, or that are
    /// being rejected with `503`. Beyond this limit, new connections wait to be accepted.
    pub max_refusals: usize,
    /// The initial backoff after an overload rejection: a request that arrives sooner on the same
    /// connection is delayed. The backoff doubles each time, up to `longest_pause`, with ±25%
    /// jitter.
    pub first_pause: Duration,
    /// The maximum backoff. It should be shorter than typical client timeouts.
    pub longest_pause: Duration,
    /// How long requests in progress may continue after the listener has stopped.
    pub drain: Duration,
}

impl HttpSettings {
    /// Returns the default settings, for a cluster that consists of `node` only.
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

    /// The settings that the listeners of all protocols share.
    #[must_use]
    pub fn listener(&self) -> ListenerSettings {
        let HttpLimits { head_timeout, write_timeout, max_refusals, drain, .. } = self.limits;
        let tls = self.tls.clone();
        let max_connections = self.max_connections;
        ListenerSettings { tls, max_connections, max_refusals, head_timeout, write_timeout, drain }
    }
}

/// Omits tokens and secrets.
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
