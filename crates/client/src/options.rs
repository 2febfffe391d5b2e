use std::{fmt, time::Duration};

use hyper::header::HeaderValue;

/// The options of a [`Client`](crate::Client).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientOptions {
    /// The timeout of a call, including all retries. Defaults to 2 seconds.
    pub timeout: Duration,
    /// The maximum number of retries per call. Each retry goes to the next node. Defaults to 3.
    pub retries: u32,
    /// Whether to retry a write that may already have taken effect. Defaults to `false`, because
    /// the retry could overwrite another client's newer value. Enabling it is safe for keys that
    /// have a single writer or whose value never changes. It does not apply to
    /// [`add`](crate::Client::add) and [`expire`](crate::Client::expire), nor to transactions.
    pub retry_indeterminate: bool,
    /// The maximum number of idle connections to keep per node. Defaults to 32.
    pub idle_connections: usize,
    /// The client token, for clusters configured with `client_auth: "token"`. Defaults to `None`.
    pub token: Option<Token>,
    /// The credential for operator endpoints such as [`Client::status`](crate::Client::status). It
    /// can be either an operator token or the cluster secret. Without TLS, it is sent unencrypted.
    pub operator_token: Option<Token>,
    /// The TLS configuration. Defaults to `None`, which means unencrypted connections.
    #[cfg(feature = "tls")]
    pub tls: Option<crate::ClientTls>,
}

/// A bearer token for the `Authorization` header. Its `Debug` output is redacted.
#[derive(Clone, PartialEq, Eq)]
pub struct Token(HeaderValue);

impl Token {
    /// Creates a token. Returns `None` if `text` is empty or contains anything other than visible
    /// ASCII characters.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let fits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_graphic());
        let mut value = HeaderValue::try_from(format!("Bearer {text}")).ok().filter(|_| fits)?;
        value.set_sensitive(true);
        Some(Self(value))
    }

    pub(crate) fn header(&self) -> &HeaderValue {
        &self.0
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("(token)")
    }
}

impl Default for ClientOptions {
    fn default() -> Self {
        Self {
            timeout: Duration::from_secs(2),
            retries: 3,
            retry_indeterminate: false,
            idle_connections: 32,
            token: None,
            operator_token: None,
            #[cfg(feature = "tls")]
            tls: None,
        }
    }
}

/// The consistency level of a read or write.
///
/// A call without a level is linearizable, unless it has a sloppy quorum or one below a majority, or the cluster's default is plain. The levels
/// `local` and `plain` are fields of [`Quorums`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Consistency {
    /// One replica is enough (R=1 and W=1), so a read may miss an acknowledged write. This is
    /// weaker than the default quorums, which apply if no level is set.
    Eventual,
    /// The default behavior, with majorities as R and W, and without fallback nodes.
    Quorum,
    /// Linearizable. A call with a weaker quorum is rejected.
    Atomic,
}

impl fmt::Display for Consistency {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Eventual => "eventual",
            Self::Quorum => "quorum",
            Self::Atomic => "atomic",
        })
    }
}

/// The number of replicas that must respond for a read or write to succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replicas {
    /// The given number of replicas.
    Count(usize),
    /// One replica.
    One,
    /// A majority of the key's replicas.
    Quorum,
    /// All of the key's replicas.
    All,
}

impl fmt::Display for Replicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Count(count) => write!(f, "{count}"),
            Self::One => f.write_str("one"),
            Self::Quorum => f.write_str("quorum"),
            Self::All => f.write_str("all"),
        }
    }
}

/// A client's default consistency level and quorums. See
/// [`Client::with_quorums`](crate::Client::with_quorums).
///
/// Nodes check `r` and `w` together, for reads and writes alike. For example,
/// [`Consistency::Quorum`] allows a write with `w` = 1 only if `r` is all replicas.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Quorums {
    /// The consistency level.
    pub consistency: Option<Consistency>,
    /// How many replicas must respond to a read.
    pub r: Option<Replicas>,
    /// How many replicas must acknowledge a write.
    pub w: Option<Replicas>,
    /// Whether to wait only for a majority of the replicas in the zone of the node that gets the request (`consistency=local`). A read
    /// then sees the writes that were acknowledged in the same zone, so the client prefers one zone: that of
    /// [`with_zone`](crate::Client::with_zone), or else that of the first node that responds.
    ///
    /// It does not apply to calls that have a consistency level or a quorum, nor to conditional writes, updates and locks, which are
    /// always atomic.
    pub local: bool,
    /// Whether requests are plain (`consistency=plain`): they take one round trip, do not wait for locks, and are not ordered with
    /// atomic requests.
    ///
    /// It does not apply to calls that have a consistency level or are [`local`](Self::local), nor to conditional writes, updates,
    /// batches that contain them, transactions and locks.
    pub plain: bool,
}

impl Quorums {
    /// The settings for requests that are always atomic.
    pub(crate) const fn global(self) -> Self {
        Self { local: false, plain: false, ..self }
    }
}

/// The options of a write. Options that are `None` default to the cluster's configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutOptions {
    /// How many replicas must acknowledge the write.
    pub w: Option<Replicas>,
    /// Whether fallback nodes count toward the quorum in place of replicas that are down (a sloppy
    /// quorum).
    pub sloppy: Option<bool>,
    /// The consistency level of the write.
    pub consistency: Option<Consistency>,
    /// Whether to wait until all owners of the key have this write or a newer one. If some do not
    /// confirm in time, the call fails with [`ClientError::Lacking`](crate::ClientError::Lacking),
    /// which lists them. The node waits for 90% of `timeout`, so that its response arrives before
    /// the client gives up.
    pub wait_for_owners: bool,
    /// Overrides [`ClientOptions::timeout`] for this call. The node applies this timeout to the
    /// request too.
    pub timeout: Option<Duration>,
}

/// The options of a read. Options that are `None` default to the cluster's configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct GetOptions {
    /// How many replicas must respond to the read.
    pub r: Option<Replicas>,
    /// Whether fallback nodes count toward the quorum in place of replicas that are down (a sloppy
    /// quorum).
    pub sloppy: Option<bool>,
    /// The consistency level of the read.
    pub consistency: Option<Consistency>,
    /// Overrides [`ClientOptions::timeout`] for this call. The node applies this timeout to the
    /// request too.
    pub timeout: Option<Duration>,
}
