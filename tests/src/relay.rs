use std::{
    collections::VecDeque,
    io,
    net::{Shutdown, SocketAddr, TcpListener, TcpStream},
    sync::{Arc, Mutex, PoisonError, Weak},
    thread,
};

/// A TCP proxy on loopback whose target can be changed. It simulates an address being taken over by
/// another process, or a network partition.
#[derive(Debug)]
pub struct Relay {
    addr: SocketAddr,
    state: Arc<Mutex<State>>,
}

#[derive(Debug, Default)]
struct State {
    /// The first one gets the next connection.
    targets: VecDeque<SocketAddr>,
    /// The accepted connections that are still being forwarded.
    connections: Vec<Weak<TcpStream>>,
}

impl Relay {
    /// Starts listening. Incoming connections are closed until a target is set.
    ///
    /// # Panics
    /// If no port is free.
    #[must_use]
    pub fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port is free");
        let addr = listener.local_addr().expect("a listener has an address");
        let state = Arc::new(Mutex::new(State::default()));
        let relay = Self { addr, state: Arc::clone(&state) };
        thread::spawn(move || {
            for from in listener.incoming().flatten() {
                let mut state = state.lock().unwrap_or_else(PoisonError::into_inner);
                let target = state.targets.pop_front();
                state.targets.extend(target);
                if let Some(Ok(to)) = target.map(TcpStream::connect) {
                    let from = Arc::new(from);
                    let to = Arc::new(to);
                    state.connections.push(Arc::downgrade(&from));
                    forward(&from, &to);
                    forward(&to, &from);
                }
            }
        });
        relay
    }

    /// The address that the relay listens on.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Forwards new connections to `target`. Existing connections are unaffected.
    pub fn forward_to(&self, target: SocketAddr) {
        self.rotate_among(vec![target]);
    }

    /// Forwards new connections to each of `targets` in turn, like a load balancer.
    pub fn rotate_among(&self, targets: Vec<SocketAddr>) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).targets = targets.into();
    }

    /// Closes all connections, including new ones until a target is set again.
    pub fn disconnect(&self) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        state.targets.clear();
        for connection in state.connections.drain(..).filter_map(|it| it.upgrade()) {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}

/// Spawns a thread that copies bytes from `from` to `to` until either is closed.
fn forward(from: &Arc<TcpStream>, to: &Arc<TcpStream>) {
    let from = Arc::clone(from);
    let to = Arc::clone(to);
    thread::spawn(move || {
        let _ = io::copy(&mut &*from, &mut &*to);
        let _ = to.shutdown(Shutdown::Write);
        let _ = from.shutdown(Shutdown::Read);
    });
}
