use std::{
    collections::VecDeque,
    net::{TcpListener, UdpSocket},
    ops::Range,
    process,
    sync::{Mutex, PoisonError},
};

/// The start of the port range for tests. It lies below the system's ephemeral range, so that an
/// outgoing connection cannot take the port of a node that is down.
const FIRST: u16 = 20_000;
const BLOCK_PORTS: u16 = 50;
const BLOCKS: u16 = 240;
/// A process keeps its latest blocks. The tests that have used earlier ones have long ended.
const KEPT_BLOCKS: usize = 60;

static RESERVED: Mutex<ReservedPorts> = Mutex::new(ReservedPorts::new());

/// Ports that no other test process uses, not even while their node is down.
struct ReservedPorts {
    /// Binding the first UDP port of a block reserves all of its TCP ports.
    locks: VecDeque<UdpSocket>,
    unused: Range<u16>,
    tried_blocks: u32,
}

impl ReservedPorts {
    const fn new() -> Self {
        Self { locks: VecDeque::new(), unused: 0..0, tried_blocks: 0 }
    }

    fn reserve_block(&mut self) -> Option<Range<u16>> {
        let (first, lock) = (0..BLOCKS).find_map(|_| {
            self.tried_blocks += 1;
            let block = (process::id() + self.tried_blocks) % u32::from(BLOCKS);
            let first = FIRST + BLOCK_PORTS * u16::try_from(block).expect("a remainder of a u16");
            Some((first, UdpSocket::bind(("127.0.0.1", first)).ok()?))
        })?;
        self.locks.truncate(KEPT_BLOCKS - 1);
        self.locks.push_front(lock);
        Some(first..first + BLOCK_PORTS)
    }
}

impl Iterator for ReservedPorts {
    type Item = u16;

    fn next(&mut self) -> Option<u16> {
        if self.unused.is_empty() {
            self.unused = self.reserve_block()?;
        }
        self.unused.next()
    }
}

/// Finds `count` unused ports. Each call returns different ones.
///
/// # Panics
/// If too few ports are free.
#[must_use]
pub fn free_ports(count: usize) -> Vec<u16> {
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    let candidates = reserved.by_ref().take(usize::from(BLOCKS * BLOCK_PORTS));
    let free = |port: &u16| TcpListener::bind(("127.0.0.1", *port)).is_ok();
    let ports: Vec<_> = candidates.filter(free).take(count).collect();
    assert_eq!(ports.len(), count, "no free ports");
    ports
}
