//! Handshakes. A connection can be used once both ends have accepted the process at the other end.

use quorate_node::{Facts, Input, Node, Verdict};

use super::{World, name};
use crate::{Loss, network::Connection};

/// A new connection that waits until both ends have decided whether to accept it.
#[derive(Clone, Copy)]
pub(super) struct Handshake {
    from: usize,
    to: usize,
    accepted_by: [bool; 2],
}

impl World {
    pub(super) fn has_handshake(&self, from: usize, to: usize) -> bool {
        self.handshakes.values().any(|it| (it.from, it.to) == (from, to))
    }

    /// Reports a new connection to both of its ends, unless they belong to different clusters.
    pub(super) fn start_handshake(&mut self, from: usize, to: usize) {
        let introduction = |node: usize| {
            let node = self.node(node)?;
            Some((node.process()?, node.cluster_id()?))
        };
        let (Some(dialer), Some(acceptor)) = (introduction(from), introduction(to)) else { return };
        if self.has_handshake(from, to) {
            return;
        }
        if dialer.1.excludes(acceptor.1) {
            self.coverage.count("state: node of another cluster refused");
            return self.report_lost(from, to);
        }
        let connection = self.network.next_number();
        self.handshakes.insert(connection, Handshake { from, to, accepted_by: [false; 2] });
        for (node, other, process) in [(to, from, dialer.0), (from, to, acceptor.0)] {
            if self.handshakes.contains_key(&connection) {
                let peer = self.machines[other].id;
                let is_dialled = node == from;
                self.input(node, Input::ConnectionOpened { connection, peer, process, is_dialled });
            }
        }
    }

    /// Executes a node's decisions to accept, reject or replace connections. They cause inputs at both ends, so they
    /// are deferred until the node's other outputs have been executed.
    pub(super) fn execute_verdicts(&mut self, node: usize) {
        let next = |world: &mut Self| world.machines[node].process.as_mut()?.verdicts.pop_front();
        while let Some(verdict) = next(self) {
            match verdict {
                Verdict::Accepted { connection } => self.accepted(node, connection),
                Verdict::Refused { connection, rival } => {
                    self.coverage.count("state: second process refused");
                    let Some(Handshake { from, to, .. }) = self.handshakes.remove(&connection)
                    else {
                        continue;
                    };
                    if node == to {
                        let facts = Facts { rival: Some(rival), ..Facts::default() };
                        self.input(from, Input::Facts { from: self.machines[to].id, facts });
                    }
                    self.report_closed(connection, from, to);
                    self.report_lost(from, to);
                }
                Verdict::Replaced { connection, .. } => {
                    self.coverage.count("state: silent process replaced");
                    match self.handshakes.remove(&connection) {
                        Some(Handshake { from, to, .. }) => {
                            self.report_closed(connection, from, to);
                            self.report_lost(from, to);
                        }
                        None => self.lose(connection),
                    }
                }
            }
        }
    }

    fn accepted(&mut self, node: usize, connection: u64) {
        let Some(handshake) = self.handshakes.get_mut(&connection) else { return };
        let Handshake { from, to, .. } = *handshake;
        handshake.accepted_by[usize::from(node == to)] = true;
        if handshake.accepted_by != [true; 2] {
            return;
        }
        self.handshakes.remove(&connection);
        let now = self.now_at(to);
        let life = self.machines[to].life;
        let peer = name(to);
        let Some(process) = &mut self.machines[to].process else { return };
        let facts = process.node.facts(now);
        let incarnation = process.node.writer().incarnation;
        self.network.connect_as(connection, from, to, life);
        self.trace.note(&[self.now_us, 8, from as u64, to as u64]);
        self.remark(|| format!("{} is connected to {peer}", name(from)));
        self.note_link_fault(from, to, self.now_us);
        self.check_ends(from, to);
        self.input(from, Input::Facts { from: peer, facts });
        if self.network.connection(connection).is_some() {
            self.input(from, Input::Connected { peer, incarnation });
        }
    }

    /// Checks that a node is connected to at most one process of each peer, and to no node of another cluster.
    fn check_ends(&mut self, from: usize, to: usize) {
        let [one, other] = [from, to].map(|node| self.node(node).and_then(Node::cluster_id));
        if let (Some(one), Some(other)) = (one, other)
            && one.is_confirmed()
            && other.is_confirmed()
            && one.number() != other.number()
        {
            let from = name(from);
            let to = name(to);
            self.breaks(format!("[clusters] {from} is connected to {to} of another cluster"));
        }
        let numbers = self.network.connections_of(to);
        let connections = numbers.into_iter().filter_map(|number| self.network.connection(number));
        // A peer may not have noticed yet that its connection to an earlier process is dead.
        let is_open =
            |it: &Connection| it.acceptor != to || it.acceptor_life == self.machines[to].life;
        let ends = connections
            .filter(|it| is_open(it))
            .flat_map(|connection| [connection.dialer, connection.acceptor]);
        let is_second =
            |&end: &usize| end != from && self.machines[end].id == self.machines[from].id;
        if ends.filter(|end| self.is_running(*end)).any(|end| is_second(&end)) {
            let from = self.machines[from].id;
            let to = name(to);
            self.breaks(format!("[processes] {to} is connected to two processes of {from}"));
        }
    }

    /// Reports the end of a connection to both of its ends.
    pub(super) fn report_closed(&mut self, connection: u64, from: usize, to: usize) {
        for node in [from, to] {
            self.input(node, Input::ConnectionClosed { connection });
        }
    }

    /// Closes the handshakes of a process that has ended. Peers also notice the end of the connections that it has `dialled`,
    /// unless it has lost power.
    pub(super) fn hang_up(&mut self, node: usize, dialled: Vec<(u64, Connection)>, loss: Loss) {
        let own = self.handshakes.iter().filter(|(_, it)| it.from == node || it.to == node);
        let own: Vec<(u64, Handshake)> = own.map(|(&number, &it)| (number, it)).collect();
        own.iter().for_each(|(number, _)| _ = self.handshakes.remove(number));
        for (number, Handshake { from, to, .. }) in own {
            self.report_closed(number, from, to);
            if from != node {
                self.report_lost(from, to);
            }
        }
        if loss == Loss::Process {
            for (number, connection) in dialled {
                self.report_closed(number, connection.dialer, connection.acceptor);
            }
        }
    }
}
