use tokio::{io::DuplexStream, net::TcpListener, sync::mpsc};

use super::admit::Class;

/// The sockets that a node listens on.
#[derive(Debug)]
pub struct Listeners {
    /// The main listener. It serves clients, and also peers and operators unless they have their
    /// own listeners.
    pub main: TcpListener,
    /// A separate listener for the other nodes, or `None` if they use the main listener.
    pub peers: Option<TcpListener>,
    /// A separate listener for operators and monitoring, or `None` if they use the main listener.
    /// It also serves the client API, which the web UI needs.
    pub operators: Option<TcpListener>,
    /// Whether the caller holds no other file descriptor for these sockets. If so, shutdown may
    /// disable them permanently before closing them.
    pub(crate) is_exclusive: bool,
}

/// All sources of a node's connections: its [`Listeners`], and the application that embeds it.
pub struct ConnectionSources {
    /// The main port, unless it is closed.
    pub main: Option<TcpListener>,
    /// A separate port for peers.
    pub peers: Option<TcpListener>,
    /// A separate port for operators.
    pub operators: Option<TcpListener>,
    /// Connections from the application that embeds the node.
    pub in_process: mpsc::UnboundedReceiver<DuplexStream>,
    /// Whether the caller holds no other file descriptor for these sockets.
    pub is_exclusive: bool,
}

impl From<Listeners> for ConnectionSources {
    fn from(Listeners { main, peers, operators, is_exclusive }: Listeners) -> Self {
        let (_, in_process) = mpsc::unbounded_channel();
        Self { main: Some(main), peers, operators, in_process, is_exclusive }
    }
}

impl From<TcpListener> for Listeners {
    fn from(main: TcpListener) -> Self {
        Self { main, peers: None, operators: None, is_exclusive: false }
    }
}

/// Which paths one of the listeners serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Main { has_peers: bool, has_operators: bool },
    Peers,
    Operators,
    InProcess,
}

impl Scope {
    pub(super) fn serves(self, class: Class) -> bool {
        match class {
            _ if self == Self::InProcess => true,
            Class::Open => true,
            Class::Client => self != Self::Peers,
            Class::Peer | Class::Stream => {
                matches!(self, Self::Peers | Self::Main { has_peers: true, .. })
            }
            Class::Discovery => self.serves(Class::Peer) || self.serves(Class::Operator),
            Class::Monitor | Class::Operator => {
                matches!(self, Self::Operators | Self::Main { has_operators: true, .. })
            }
        }
    }
}
