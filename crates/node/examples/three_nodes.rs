//! Three nodes in one thread, with the smallest possible driver: a queue is the network, and a map is each node's disk.

use std::{
    collections::{BTreeMap, VecDeque},
    error::Error,
    time::Instant,
};

use quorate_node::{
    Command, Envelope, Input, Node, NodeConfig, Now, Output, PeerResponse, PutOutcome, ReadCommand,
    Reply, StoreOp, StoreResult, WriteCommand,
};
use quorate_record::{Key, NodeId, Record, Writer};
use quorate_ring::{Ring, RingNode};

type Disk = BTreeMap<Key, Record>;

/// The nodes, and the inputs that wait for them. A node's index is also the number of the connections that it opens.
struct Cluster {
    ids: [NodeId; 3],
    nodes: Vec<(Node, Disk)>,
    inputs: VecDeque<(usize, Input)>,
    now: Now,
}

#[expect(clippy::disallowed_methods, reason = "an example is a driver")]
fn main() -> Result<(), Box<dyn Error>> {
    let ids = [NodeId::new("n1")?, NodeId::new("n2")?, NodeId::new("n3")?];
    let ring = Ring::new(ids.map(RingNode::new).into(), 64, 3)?;
    let now = Now { instant: Instant::now(), wall_ms: 1_700_000_000_000 };

    let mut cluster = Cluster { ids, nodes: Vec::new(), inputs: VecDeque::new(), now };
    for (index, node) in ids.into_iter().enumerate() {
        let mut config = NodeConfig::new(Writer { node, incarnation: 1 }, ring.clone());
        config.options.anti_entropy_interval = None; // these disks compute no digests
        config.notes.counted = 1; // this incarnation has lost no data
        cluster.nodes.push((Node::start(config, now), Disk::new()));
        for peer in ids.into_iter().filter(|&peer| peer != node) {
            cluster.inputs.push_back((index, Input::Connected { peer, incarnation: 1 }));
        }
    }
    cluster.run();

    let key = Key::new("cat")?;
    cluster.execute(0, Command::Write(WriteCommand::new(key.clone(), Some("meow".into()))));
    cluster.execute(2, Command::Read(ReadCommand::new(key)));
    Ok(())
}

impl Cluster {
    fn execute(&mut self, at: usize, command: Command) {
        self.inputs.push_back((at, Input::Command { request: 1, command: Box::new(command) }));
        self.run();
    }

    /// Delivers inputs until none is left. No time passes, so no node needs [`Input::Woken`].
    fn run(&mut self) {
        while let Some((at, input)) = self.inputs.pop_front() {
            self.nodes[at].0.handle_input(input, self.now);
            while let Some(output) = self.nodes[at].0.poll_output() {
                match output {
                    Output::Send { to, envelope } => {
                        let to = self.ids.iter().position(|id| *id == to).expect("it is a member");
                        self.send(at, to, envelope);
                    }
                    Output::Respond { via, envelope } => {
                        self.send(at, usize::try_from(via).expect("it is an index"), envelope);
                    }
                    Output::Store { id, op } => {
                        let result = store(&mut self.nodes[at].1, op);
                        self.inputs.push_back((at, Input::Stored { id, result }));
                    }
                    Output::Reply { reply, .. } => show(self.ids[at], *reply),
                    other => unreachable!("a healthy cluster with a fixed ring needs no {other:?}"),
                }
            }
        }
    }

    fn send(&mut self, from: usize, to: usize, envelope: Envelope) {
        let Envelope { epoch, facts, message, .. } = envelope;
        let via = from as u64;
        let from = self.ids[from];
        self.inputs.extend(facts.map(|facts| (to, Input::Facts { from, facts: *facts })));
        self.inputs.push_back((to, Input::Received { from, via, epoch, message }));
    }
}

/// Executes the operations that reads and writes need while all nodes are up. `quorate-local` executes all of them.
fn store(disk: &mut Disk, op: StoreOp) -> StoreResult {
    match op {
        StoreOp::Write { key, record, .. } | StoreOp::Merge { key, record, .. } => {
            StoreResult::Written(match disk.get(&key) {
                Some(held) if held.version > record.version => PutOutcome::Superseded(held.version),
                _ => {
                    disk.insert(key, record);
                    PutOutcome::Stored
                }
            })
        }
        StoreOp::Get { key, .. } | StoreOp::Version { key } => {
            StoreResult::Read(PeerResponse::Found(disk.get(&key).cloned()))
        }
        StoreOp::ReserveClock { .. } | StoreOp::SaveNotes { .. } => {
            StoreResult::Written(PutOutcome::Stored)
        }
        StoreOp::LastSequence => StoreResult::Counted(disk.len() as u64),
        StoreOp::ReviewPromises { .. } => StoreResult::PromiseTable(Box::default()),
        other => unreachable!("this example needs no {other:?}"),
    }
}

fn show(at: NodeId, reply: Reply) {
    match reply {
        Reply::Written(written) => {
            let receipt = written.receipt;
            println!("{at} wrote {} with acks of {:?}", receipt.version, receipt.acks);
        }
        Reply::Read(read) => {
            let value = read.receipt.found.and_then(|record| record.value);
            println!("{at} read {value:?} from {:?}", read.receipt.from);
        }
        other => println!("{at}: {other:?}"),
    }
}
