//! A workload of atomic and conditional requests for a few hot keys, for tests that set up their own cluster and
//! faults.

use std::{
    sync::{Arc, atomic::Ordering},
    thread::{self, JoinHandle},
};

use quorate_checkers::Random;
use quorate_record::NodeId;
use quorate_tests::Node;

use crate::{
    clients::Clients,
    registers::{HotKeyReport, Registers},
};

const CLIENTS: u64 = 4;

/// Clients that read, write and delete a few keys atomically, and record the responses.
#[derive(Debug)]
pub struct HotKeys {
    clients: Arc<Clients>,
    registers: Arc<Registers>,
    threads: Vec<JoinHandle<()>>,
}

impl HotKeys {
    /// Starts clients that send requests to these nodes.
    ///
    /// # Panics
    /// If the id of a node is malformed.
    #[must_use]
    pub fn start(nodes: &[Node]) -> Self {
        let named = |node: &Node| (NodeId::new(node.id()).expect("a node has an id"), node.addr());
        let clients = Arc::new(Clients::new(nodes.iter().map(named).collect()));
        let registers = Arc::new(Registers::default());
        let start = |seed| {
            let clients = Arc::clone(&clients);
            let registers = Arc::clone(&registers);
            thread::spawn(move || registers.use_keys(&clients, Random::stream(seed, "hot keys")))
        };
        let threads = (0..CLIENTS).map(start).collect();
        Self { clients, registers, threads }
    }

    /// Stops the clients, reads each key once more, and checks the histories for linearizability.
    ///
    /// # Panics
    /// If a client has panicked.
    #[must_use]
    pub fn end(mut self) -> HotKeyReport {
        self.clients.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| thread.join().expect("clients do not panic"));
        self.registers.read_all(&self.clients, Random::stream(0, "final reads"));
        self.registers.judge()
    }
}

impl Drop for HotKeys {
    fn drop(&mut self) {
        self.clients.stop.store(true, Ordering::Relaxed);
    }
}
