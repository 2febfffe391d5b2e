//! Proxies between nodes, which can delay, drop and corrupt bytes.

use std::{io, net::SocketAddr, sync::Arc, time::Duration};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{ReadHalf, WriteHalf},
    },
    runtime::Runtime,
    sync::{Semaphore, watch},
    time::sleep,
};

/// The maximum number of open connections per link.
const MAX_CONNECTIONS: usize = 64;

const BUFFER_BYTES: usize = 64 << 10;

/// What happens to the bytes from one node to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum LinkState {
    /// Bytes are delivered normally.
    #[default]
    Pass,
    /// Bytes are delivered after this delay.
    Delay(Duration),
    /// Bytes are held until this state ends, as if TCP were retransmitting them.
    Stall,
    /// Bytes are discarded. Connections that lost bytes are reset when this state ends.
    Drop,
    /// All connections are reset, including new ones.
    Cut,
}

/// A one-time fault that affects the open connections between two nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ConnectionFault {
    /// The connections are reset.
    Reset,
    /// One direction is closed, and the other one stays open.
    HalfClose,
    /// A bit of the next bytes in one direction is flipped.
    Flip,
}

/// A proxy for each ordered pair of nodes: node `from` dials its peer `to` through it.
///
/// Nodes are numbered from 0. The link from `from` to `to` carries requests on the connections that `from` opened, and
/// responses on those that `to` opened. A [`LinkState`] applies to both.
#[derive(Debug)]
pub(crate) struct Links {
    addrs: Vec<Vec<SocketAddr>>,
    links: Arc<LinkTable>,
    runtime: Option<Runtime>,
}

/// The state of each link, indexed by sender and then by receiver.
type LinkTable = Vec<Vec<watch::Sender<State>>>;

/// The current state of a link, and how often each fault was injected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct State {
    link: LinkState,
    resets: u64,
    half_closes: u64,
    flips: u64,
}

/// The connection must be reset.
struct Broken;

impl Links {
    /// Starts the proxies of the nodes at these addresses, without faults.
    ///
    /// # Errors
    /// If threads or ports are exhausted.
    pub(crate) fn start(nodes: &[SocketAddr]) -> io::Result<Self> {
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let row = || nodes.iter().map(|_| watch::Sender::default()).collect();
        let links: Arc<LinkTable> = Arc::new(nodes.iter().map(|_| row()).collect());
        let mut addrs = Vec::new();
        for from in 0..nodes.len() {
            let mut row = Vec::new();
            for (to, &addr) in nodes.iter().enumerate() {
                let listener = runtime.block_on(TcpListener::bind(("127.0.0.1", 0)))?;
                row.push(listener.local_addr()?);
                runtime.spawn(accept(listener, addr, Arc::clone(&links), (from, to)));
            }
            addrs.push(row);
        }
        Ok(Self { addrs, links, runtime: Some(runtime) })
    }

    /// The address at which `from` reaches `to`.
    #[must_use]
    pub(crate) fn addr(&self, from: usize, to: usize) -> SocketAddr {
        self.addrs[from][to]
    }

    /// Sets the state of the link from `from` to `to`.
    pub(crate) fn set(&self, from: usize, to: usize, link: LinkState) {
        self.links[from][to].send_modify(|state| state.link = link);
    }

    /// Injects a fault into the connections from `from` to `to`.
    pub(crate) fn inject(&self, from: usize, to: usize, fault: ConnectionFault) {
        self.links[from][to].send_modify(|state| match fault {
            ConnectionFault::Reset => state.resets += 1,
            ConnectionFault::HalfClose => state.half_closes += 1,
            ConnectionFault::Flip => state.flips += 1,
        });
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

async fn accept(
    listener: TcpListener,
    to: SocketAddr,
    links: Arc<LinkTable>,
    pair: (usize, usize),
) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    let subscribe = |(from, to): (usize, usize)| links[from][to].subscribe();
    loop {
        let Ok((near, _)) = listener.accept().await else { continue };
        let there = subscribe(pair);
        let back = subscribe((pair.1, pair.0));
        let cut = [&there, &back].iter().any(|link| link.borrow().link == LinkState::Cut);
        match Arc::clone(&permits).try_acquire_owned() {
            Ok(permit) if !cut => {
                tokio::spawn(async move {
                    forward(near, to, there, back).await;
                    drop(permit);
                });
            }
            _ => reset(&near),
        }
    }
}

async fn forward(
    mut near: TcpStream,
    to: SocketAddr,
    there: watch::Receiver<State>,
    back: watch::Receiver<State>,
) {
    // Read the fault counters before connecting, so that any fault injected after the first byte arrives affects this
    // connection.
    let first_there = *there.borrow();
    let first_back = *back.borrow();
    let Ok(mut far) = TcpStream::connect(to).await else { return reset(&near) };
    let ends_well = {
        let (near_read, near_write) = near.split();
        let (far_read, far_write) = far.split();
        let there = pump(near_read, far_write, there, first_there);
        let back = pump(far_read, near_write, back, first_back);
        tokio::try_join!(there, back).is_ok()
    };
    if !ends_well {
        reset(&near);
        reset(&far);
    }
}

/// Makes the connection send a TCP reset when it is dropped. Errors are ignored, because it may already be closed.
fn reset(stream: &TcpStream) {
    drop(stream.set_zero_linger());
}

async fn pump(
    mut from: ReadHalf<'_>,
    mut to: WriteHalf<'_>,
    mut state: watch::Receiver<State>,
    first: State,
) -> Result<(), Broken> {
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut flips = first.flips;
    let mut lost_some = false;
    loop {
        let State { link, resets, half_closes, .. } = *state.borrow_and_update();
        if link == LinkState::Cut
            || resets != first.resets
            || (lost_some && link != LinkState::Drop)
        {
            return Err(Broken);
        }
        if half_closes != first.half_closes {
            return to.shutdown().await.map_err(|_| Broken);
        }
        if link == LinkState::Stall {
            state.changed().await.map_err(|_| Broken)?;
            continue;
        }
        let len = tokio::select! {
            biased;
            changed = state.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return Err(Broken),
            },
            len = from.read(&mut buffer) => len.map_err(|_| Broken)?,
        };
        if len == 0 {
            return to.shutdown().await.map_err(|_| Broken);
        }
        match link {
            LinkState::Drop => {
                lost_some = true;
                continue;
            }
            LinkState::Delay(time) => sleep(time).await,
            _ => {}
        }
        let requested_flips = state.borrow().flips;
        if requested_flips != flips {
            flips = requested_flips;
            buffer[len / 2] ^= 0x10;
        }
        // A reset must not wait for a receiver that does not read.
        let mut changes = state.clone();
        tokio::select! {
            written = to.write_all(&buffer[..len]) => written.map_err(|_| Broken)?,
            () = broken(&mut changes, first) => return Err(Broken),
        }
    }
}

/// Completes when the connection must be reset.
async fn broken(state: &mut watch::Receiver<State>, first: State) {
    let is_broken = |state: &State| state.link == LinkState::Cut || state.resets != first.resets;
    // An error means that the run has ended.
    drop(state.wait_for(is_broken).await);
}

#[cfg(test)]
mod tests {
    use std::{
        io::{ErrorKind, Read, Write},
        net,
        thread::{self, JoinHandle},
    };

    use quorate_tests::PATIENCE;

    use super::*;

    /// A proxied pair of nodes: node 0 connects, and node 1 listens.
    struct Pair {
        links: Links,
        listener: net::TcpListener,
    }

    impl Pair {
        fn new() -> Self {
            let listener = net::TcpListener::bind("127.0.0.1:0").unwrap();
            let addr = listener.local_addr().unwrap();
            Self { links: Links::start(&[addr, addr]).unwrap(), listener }
        }

        /// The two ends of a connection that node 0 dials.
        fn connect(&self) -> (net::TcpStream, net::TcpStream) {
            let dialled = net::TcpStream::connect(self.links.addr(0, 1)).unwrap();
            let (taken, _) = self.listener.accept().unwrap();
            for end in [&dialled, &taken] {
                end.set_read_timeout(Some(PATIENCE)).unwrap();
            }
            (dialled, taken)
        }
    }

    #[track_caller]
    fn assert_arrives(from: &mut net::TcpStream, to: &mut net::TcpStream, text: &str) {
        from.write_all(text.as_bytes()).unwrap();
        let mut read = vec![0; text.len()];
        to.read_exact(&mut read).unwrap();
        assert_eq!(String::from_utf8_lossy(&read), text);
    }

    #[track_caller]
    fn assert_ends_with_a_reset(stream: &mut net::TcpStream) {
        let error = stream.read(&mut [0]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::ConnectionReset);
    }

    /// Reads one byte on another thread.
    fn read_later(stream: &net::TcpStream) -> JoinHandle<u8> {
        let mut stream = stream.try_clone().unwrap();
        thread::spawn(move || {
            let mut read = [0];
            stream.read_exact(&mut read).unwrap();
            read[0]
        })
    }

    #[test]
    fn bytes_and_the_end_of_a_stream_pass_in_both_directions() {
        let pair = Pair::new();
        let (mut near, mut far) = pair.connect();
        assert_arrives(&mut near, &mut far, "question");
        assert_arrives(&mut far, &mut near, "answer");
        near.shutdown(net::Shutdown::Write).unwrap();
        assert_eq!(far.read(&mut [0]).unwrap(), 0);
        assert_arrives(&mut far, &mut near, "all the same");
    }

    #[test]
    fn a_stall_delays_bytes_in_one_direction_only() {
        let pair = Pair::new();
        let (mut near, mut far) = pair.connect();
        pair.links.set(0, 1, LinkState::Stall);
        near.write_all(b"x").unwrap();
        let read = read_later(&far);
        assert_arrives(&mut far, &mut near, "meanwhile");
        assert!(!read.is_finished());
        pair.links.set(0, 1, LinkState::Pass);
        assert_eq!(read.join().unwrap(), b'x');
        pair.links.set(0, 1, LinkState::Delay(Duration::from_millis(1)));
        assert_arrives(&mut near, &mut far, "later");
    }

    #[test]
    fn a_connection_that_lost_bytes_is_reset_when_the_loss_ends() {
        let pair = Pair::new();
        let (mut near, mut far) = pair.connect();
        pair.links.set(0, 1, LinkState::Drop);
        near.write_all(b"lost").unwrap();
        assert_arrives(&mut far, &mut near, "meanwhile");
        pair.links.set(0, 1, LinkState::Pass);
        // The proxy may have read the bytes only after the drop ended. Then all of them arrive, never just a part.
        match far.read(&mut [0; 8]) {
            Ok(len) => assert_eq!(len, 4, "all or nothing"),
            Err(error) => assert_eq!(error.kind(), ErrorKind::ConnectionReset),
        }
    }

    #[test]
    fn a_cut_resets_open_and_new_connections() {
        let pair = Pair::new();
        let (mut near, mut far) = pair.connect();
        assert_arrives(&mut near, &mut far, "before");
        pair.links.set(0, 1, LinkState::Cut);
        assert_ends_with_a_reset(&mut near);
        assert_ends_with_a_reset(&mut far);
        let mut refused = net::TcpStream::connect(pair.links.addr(0, 1)).unwrap();
        refused.set_read_timeout(Some(PATIENCE)).unwrap();
        assert_ends_with_a_reset(&mut refused);
        pair.links.set(0, 1, LinkState::Pass);
        let (mut near, mut far) = pair.connect();
        assert_arrives(&mut near, &mut far, "after");
    }

    #[test]
    fn connection_faults_happen_once() {
        let pair = Pair::new();
        let (mut near, mut far) = pair.connect();
        assert_arrives(&mut near, &mut far, "before");
        pair.links.inject(0, 1, ConnectionFault::Flip);
        near.write_all(b"a").unwrap();
        let mut read = [0];
        far.read_exact(&mut read).unwrap();
        assert_eq!(read[0], b'a' ^ 0x10);
        assert_arrives(&mut near, &mut far, "unharmed");

        pair.links.inject(0, 1, ConnectionFault::HalfClose);
        assert_eq!(far.read(&mut [0]).unwrap(), 0);
        assert_arrives(&mut far, &mut near, "the other way");

        let (mut near, mut far) = pair.connect();
        assert_arrives(&mut near, &mut far, "another one");
        pair.links.inject(1, 0, ConnectionFault::Reset);
        assert_ends_with_a_reset(&mut near);
        assert_ends_with_a_reset(&mut far);
    }
}
