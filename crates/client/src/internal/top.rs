//! The busiest keys and clients. Keys are escaped text.

use std::fmt;

use serde::{Deserialize, Serialize};

/// `GET /admin/top`. Each list is sorted with its highest figure first.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Top {
    /// The nodes whose requests are included.
    pub nodes: Vec<String>,
    /// The other members.
    pub missing_nodes: Vec<String>,
    pub requests_per_s: f64,
    pub hot_keys: Vec<TopEntry>,
    pub contended_keys: Vec<TopEntry>,
    pub large_keys: Vec<TopEntry>,
    pub slow_requests: Vec<TopEntry>,
    pub clients: Vec<TopEntry>,
    pub tokens: Vec<TopEntry>,
}

/// A row of one of the lists.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct TopEntry {
    /// Bytes for a large key, microseconds for a slow request, lock waits per second for a contended key, and otherwise requests per second.
    pub amount: f64,
    /// `None` if there is no key, or if the caller may not see it.
    pub key: Option<String>,
    /// The Redis database of the key.
    pub db: u8,
    pub command: String,
    /// The connection with the largest part in this row.
    pub client: TopClient,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(default)]
pub struct TopClient {
    pub addr: String,
    /// From `CLIENT SETNAME`.
    pub name: Option<String>,
    /// The name of its token.
    pub token: Option<String>,
}

impl fmt::Display for TopClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.name.iter().try_for_each(|name| write!(f, "{name} at "))?;
        f.write_str(&self.addr)?;
        self.token.iter().try_for_each(|token| write!(f, ", token {token}"))
    }
}
