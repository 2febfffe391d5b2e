//! The settings of a listener.

use std::time::Duration;

use quorate_transport::Tls;

/// The certificates, limits and timeouts of one address, whatever its protocol is.
#[derive(Clone, Debug)]
pub struct ListenerSettings {
    pub tls: Option<Tls>,
    pub max_connections: usize,
    /// How many further connections may be open while they are rejected or closed.
    pub max_refusals: usize,
    /// The time in which a client must send a request's headers, or authenticate.
    pub head_timeout: Duration,
    /// How long a write may be blocked because the client does not read.
    pub write_timeout: Duration,
    /// How long requests in progress may continue after the listener has stopped.
    pub drain: Duration,
}
