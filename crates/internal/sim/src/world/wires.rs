//! Messages between nodes, encoded as on a real connection.

use bytes::{Bytes, BytesMut};
use quorate_node::{Envelope, Facts, Input, PeerMessage, PeerRequest, PeerResponse};
use quorate_transport::{
    DecodeError, decode_facts, decode_peer_message, encode_facts_frame, encode_large_peer_frame,
    next_large_frame,
};

use super::{World, agenda::Happening, name};
use crate::{
    describe::describe_message,
    network::{Way, micros},
};

/// How long a request that is held back waits before it is checked again.
const HELD_BACK_US: u64 = 25_000;

/// Selects requests by sender, receiver and body.
pub(crate) type RequestFilter = fn(usize, usize, &PeerRequest) -> bool;

/// Which messages stay in the network. A script sets the filter for each [format](quorate_node::WireFormat) separately.
#[derive(Clone, Copy)]
pub(crate) struct HoldsBack {
    pub(crate) base: RequestFilter,
    pub(crate) tagged: RequestFilter,
    /// Selects responses by sender and receiver.
    pub(crate) responses: fn(usize, usize) -> bool,
}

impl Default for HoldsBack {
    fn default() -> Self {
        Self { base: |_, _, _| false, tagged: |_, _, _| false, responses: |_, _| false }
    }
}

impl HoldsBack {
    fn matches(self, from: usize, to: usize, frames: &Bytes) -> bool {
        let Some(Ok(Packet { message: PeerMessage::Request { body, .. }, .. })) =
            Packet::decode(frames.clone())
        else {
            return (self.responses)(from, to);
        };
        let is_base = body.format() == quorate_node::WireFormat::Base;
        (if is_base { self.base } else { self.tagged })(from, to, &body)
    }
}

/// A message with the frames that precede it. They arrive together or not at all.
struct Packet {
    epoch: u64,
    facts: Option<Facts>,
    message: PeerMessage,
}

impl Packet {
    /// A real connection announces an epoch once. Here any message can be lost, so each has its own announcement.
    fn encode(envelope: &Envelope, out: &mut Vec<u8>) -> Result<(), usize> {
        if envelope.epoch > 0 {
            let announcement = Facts { epoch: Some(envelope.epoch), ..Facts::default() };
            encode_facts_frame(&announcement, out)?;
        }
        if let Some(facts) = &envelope.facts {
            encode_facts_frame(facts, out)?;
        }
        encode_large_peer_frame(&envelope.message, out)
    }

    /// Decodes the frames of one packet; `None` if a frame is corrupt.
    fn decode(frames: Bytes) -> Option<Result<Self, DecodeError>> {
        let mut buffer = frames.try_into_mut().unwrap_or_else(|it| BytesMut::from(&it[..]));
        let mut epoch = 0;
        let mut facts = None;
        loop {
            let body = next_large_frame(&mut buffer).ok()??;
            match decode_facts(&body) {
                Some(Ok(Facts { epoch: Some(announced), .. })) => epoch = announced,
                Some(Ok(decoded)) => facts = Some(decoded),
                Some(Err(error)) => return Some(Err(error)),
                None => {
                    let message = decode_peer_message(&body);
                    return Some(message.map(|message| Self { epoch, facts, message }));
                }
            }
        }
    }
}

impl World {
    pub(super) fn arrive(
        &mut self,
        number: u64,
        way: Way,
        frame: Bytes,
        corrupted: bool,
        replayed: bool,
    ) {
        let Some(connection) = self.network.connection(number).cloned() else { return };
        let (from, to) = match way {
            Way::ToAcceptor => (connection.dialer, connection.acceptor),
            Way::ToDialer => (connection.acceptor, connection.dialer),
        };
        // If the acceptor has restarted, it resets the connection. While it is down, it does not respond at all.
        if self.machines[connection.acceptor].life != connection.acceptor_life {
            if self.is_running(connection.acceptor) {
                self.lose(number);
            }
            return;
        }
        if self.holds_back.is_some_and(|it| it.matches(from, to, &frame)) {
            let later = Happening::Arrive { connection: number, way, frame, corrupted, replayed };
            return self.plan(self.now_us + HELD_BACK_US, later);
        }
        let bytes = frame.len() as u64;
        let Some(packet) = Packet::decode(frame) else {
            self.coverage.count("state: corrupt frame caught");
            return self.lose(number);
        };
        if corrupted {
            self.breaks("[frames] a corrupted frame was accepted".to_owned());
        }
        let Packet { epoch, facts, message } = match packet {
            Ok(packet) => packet,
            Err(error) => {
                self.breaks(format!("[frames] a node sent what its peer cannot read: {error}"));
                return self.lose(number);
            }
        };
        self.trace.note(&[self.now_us, 6, from as u64, to as u64, bytes]);
        self.remark(|| format!("{} → {} {}", name(from), name(to), describe_message(&message)));
        if replayed {
            self.coverage.count("fault: message replayed after a minute");
        }
        self.count_message(&message);
        let is_request = matches!(message, PeerMessage::Request { .. });
        // Like a server, drop a message that travels in the wrong direction.
        if is_request != (way == Way::ToAcceptor) {
            return;
        }
        if let PeerMessage::Response { body: PeerResponse::Pong { .. }, .. } = message {
            self.availability.note_pong(from, to);
        }
        let from = self.machines[from].id;
        let life = self.machines[to].life;
        if let Some(facts) = facts {
            self.input(to, Input::Facts { from, facts });
        }
        if self.machines[to].life != life || self.network.connection(number).is_none() {
            return; // handling the facts ended the process or closed the connection
        }
        let via = if is_request { number } else { 0 };
        self.input(to, Input::Received { from, via, epoch, message });
        if is_request && self.network.resets() {
            self.coverage.count("fault: connection reset");
            self.lose(number);
        }
    }

    /// Ends a connection. The node that dialled it is notified and dials again.
    pub(super) fn lose(&mut self, number: u64) {
        let Some(connection) = self.network.disconnect(number) else { return };
        let dialer = connection.dialer;
        let acceptor = connection.acceptor;
        self.report_closed(number, dialer, acceptor);
        if self.is_running(dialer) {
            self.trace.note(&[self.now_us, 7, dialer as u64, acceptor as u64]);
            self.remark(|| format!("{} has lost {}", name(dialer), name(acceptor)));
            self.report_lost(dialer, acceptor);
        }
    }

    /// Reports that a node has no connection to a peer, and schedules the next attempt.
    pub(super) fn report_lost(&mut self, from: usize, to: usize) {
        self.input(from, Input::Lost { peer: name(to) });
        self.plan_dial(from, to, true);
    }

    pub(super) fn dial(&mut self, from: usize, life: u64, to: usize) {
        if self.machines[from].life != life
            || !self.is_running(from)
            || self.network.dialled(from, to).is_some()
        {
            return;
        }
        let is_open = self.network.is_open(from, to) && self.network.is_open(to, from);
        if is_open && self.is_running(to) && self.paused_for(to).is_zero() {
            self.start_handshake(from, to);
        } else if !self.has_handshake(from, to) {
            self.report_lost(from, to);
        }
    }

    pub(super) fn plan_dial(&mut self, from: usize, to: usize, after_failure: bool) {
        let wait = if after_failure {
            self.network.wait_before_dialling(from, to)
        } else {
            self.network.delay()
        };
        let life = self.machines[from].life;
        self.plan(self.now_us + micros(wait), Happening::Dial { from, life, to });
    }

    /// Sends a message over a connection.
    pub(super) fn transmit(&mut self, number: u64, way: Way, envelope: &Envelope) {
        let mut passages = self.network.send(number, way, self.now_us);
        let arrives_once = match &envelope.message {
            PeerMessage::Request {
                body:
                    PeerRequest::Put { .. }
                    | PeerRequest::PutAndPromise { .. }
                    | PeerRequest::PutDelta(_),
                ..
            } => self.writes_arrive_once,
            // TCP never repeats a message, and these are not idempotent.
            PeerMessage::Request {
                body:
                    PeerRequest::Issue(_) | PeerRequest::Forward(_) | PeerRequest::ForwardWithTicket(..),
                ..
            } => true,
            _ => false,
        };
        if arrives_once {
            passages[1..].fill(None);
        }
        if let PeerMessage::Request { body, .. } = &envelope.message
            && let Some(connection) = self.network.connection(number)
        {
            let link = (connection.dialer, connection.acceptor);
            self.availability.note_sent(link, body, &self.promised);
            if let PeerRequest::Relay(batch) = body {
                self.subscribers.note_batch(link, batch, self.now_us);
            }
        }
        self.note_passage(number, passages[0]);
        self.meter_message(&envelope.message);
        if passages[0].is_none() {
            return self.coverage.count("fault: message lost");
        }
        self.encoded.clear();
        if let Err(bytes) = Packet::encode(envelope, &mut self.encoded) {
            return self.breaks(format!("a node sends a message of {bytes} bytes"));
        }
        let frame = Bytes::copy_from_slice(&self.encoded);
        if passages[1].is_some() {
            self.coverage.count("fault: message doubled");
        }
        if let Some(passage) = passages[2] {
            self.remark(|| format!("it is replayed at {} s", passage.arrives_us / 1_000_000));
        }
        for (copy, passage) in passages.into_iter().enumerate() {
            let Some(passage) = passage else { continue };
            let mut frame = frame.clone();
            if let Some(bit) = passage.flipped_bit {
                self.coverage.count("fault: message corrupted");
                let mut bytes = frame.to_vec();
                let bit = usize::try_from(bit % (bytes.len() as u64 * 8)).expect("in memory");
                bytes[bit / 8] ^= 1 << (bit % 8);
                frame = Bytes::from(bytes);
            }
            let corrupted = passage.flipped_bit.is_some();
            let replayed = copy == 2;
            let slowness = self.slowness_of_receiver(number, way);
            let at_us = passage.arrives_us + 200 * u64::from(slowness - 1);
            let connection = number;
            self.plan(at_us, Happening::Arrive { connection, way, frame, corrupted, replayed });
        }
    }

    fn slowness_of_receiver(&self, number: u64, way: Way) -> u32 {
        self.network.connection(number).map_or(1, |connection| {
            let receiver = match way {
                Way::ToAcceptor => connection.acceptor,
                Way::ToDialer => connection.dialer,
            };
            self.machines[receiver].slowness
        })
    }
}
