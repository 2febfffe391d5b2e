//! Properties that hold for any sequence of events.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use proptest::prelude::*;
use quorate_membership::{Membership, MembershipAction, MembershipOptions, PeerState};

const PEERS: [u8; 3] = [1, 2, 3];

#[derive(Clone, Debug)]
enum Event {
    Connected(u8),
    Lost(u8),
    Heard(u8),
    Spoke(u8),
    Ponged(u8, Duration),
    Nothing,
}

fn event() -> impl Strategy<Value = Event> {
    let peer = || 1..=4_u8;
    prop_oneof![
        2 => peer().prop_map(Event::Connected),
        1 => peer().prop_map(Event::Lost),
        4 => peer().prop_map(Event::Heard),
        1 => peer().prop_map(Event::Spoke),
        2 => (peer(), 0..3000_u64).prop_map(|(p, ms)| Event::Ponged(p, Duration::from_millis(ms))),
        3 => Just(Event::Nothing),
    ]
}

fn events() -> impl Strategy<Value = Vec<(Duration, Event)>> {
    let step = prop_oneof![0..100_u64, 0..1200_u64, 0..5000_u64].prop_map(Duration::from_millis);
    prop::collection::vec((step, event()), 0..80)
}

#[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
fn origin() -> Instant {
    Instant::now()
}

fn feed(peers: &mut Membership<u8>, event: &Event, now: Instant) {
    match *event {
        Event::Connected(peer) => peers.connected(peer, now),
        Event::Lost(peer) => peers.lost(peer, now),
        Event::Heard(peer) => peers.heard(peer, now),
        Event::Spoke(peer) => peers.spoke(peer, now),
        Event::Ponged(peer, rtt) => peers.ponged(peer, now.checked_sub(rtt).unwrap_or(now), now),
        Event::Nothing => {}
    }
}

/// A simple model of one peer, to check its state against.
#[derive(Clone, Copy)]
struct Model {
    connected: bool,
    tried: bool,
    heard: Instant,
}

impl Model {
    fn apply(&mut self, event: &Event, me: u8, now: Instant) {
        match *event {
            Event::Connected(peer) if peer == me => {
                *self = Self { connected: true, tried: true, heard: now };
            }
            Event::Lost(peer) if peer == me => {
                self.connected = false;
                self.tried = true;
            }
            Event::Heard(peer) | Event::Ponged(peer, _) if peer == me && self.connected => {
                self.heard = now;
            }
            _ => {}
        }
    }

    /// Whether the peer may be in `state` at `now`.
    fn allows(&self, state: PeerState, options: &MembershipOptions, now: Instant) -> bool {
        let silence = now - self.heard;
        match (self.tried, self.connected) {
            (true, false) => state == PeerState::Down,
            (false, _) if silence < options.down_after => state == PeerState::Suspect,
            (false, _) => state == PeerState::Down,
            _ if silence < options.acceptable_pause => state == PeerState::Up,
            _ if silence < options.down_after * 3 / 4 => true,
            _ if silence < options.down_after + options.doubt_self_for => state != PeerState::Up,
            _ => state == PeerState::Down,
        }
    }
}

proptest! {
    /// The driver ticks at every `next_wake`.
    #[test]
    fn the_state_agrees_with_a_simple_model(steps in events()) {
        let options = MembershipOptions::default();
        let mut now = origin();
        let mut peers = Membership::new(PEERS, options, now);
        let mut models = PEERS.map(|p| (p, Model { connected: false, tried: false, heard: now }));
        let mut reported: BTreeMap<u8, PeerState> = peers.iter().collect();
        for (step, event) in &steps {
            let then = now + *step;
            while let Some(at) = peers.next_wake().filter(|&at| at <= then) {
                now = now.max(at);
                peers.tick(now);
            }
            now = then;
            feed(&mut peers, event, now);
            for (peer, model) in &mut models {
                model.apply(event, *peer, now);
                let state = peers.state(*peer).unwrap();
                prop_assert!(model.allows(state, &options, now), "{peer}: {state}");
                let phi = peers.evidence(*peer, now).unwrap().phi;
                prop_assert_eq!(phi.is_some(), model.connected);
                prop_assert!(phi.is_none_or(|phi| (0.0..=1_000.0).contains(&phi)));
            }
            while let Some(action) = peers.poll_action() {
                if let MembershipAction::Changed { peer, from, to } = action {
                    prop_assert_ne!(from, to);
                    prop_assert_eq!(reported.insert(peer, to), Some(from));
                }
            }
            prop_assert_eq!(&reported, &peers.iter().collect());
        }
    }

    /// Holds for ticks at any time.
    #[test]
    fn a_peer_is_pinged_at_most_once_an_interval_and_up_only_if_it_answered(steps in events()) {
        let options = MembershipOptions::default();
        let mut now = origin();
        let mut peers = Membership::new(PEERS, options, now);
        let mut connected = BTreeMap::new();
        let mut answered_since_loss = BTreeMap::new();
        let mut pinged: BTreeMap<u8, Instant> = BTreeMap::new();
        for (step, event) in &steps {
            now += *step;
            feed(&mut peers, event, now);
            match *event {
                Event::Connected(peer) => {
                    connected.insert(peer, true);
                    answered_since_loss.insert(peer, true);
                }
                Event::Lost(peer) => {
                    connected.insert(peer, false);
                    answered_since_loss.insert(peer, false);
                }
                Event::Heard(peer) | Event::Ponged(peer, _) => {
                    answered_since_loss.insert(peer, true);
                }
                Event::Spoke(_) => {}
                Event::Nothing => peers.tick(now),
            }
            while let Some(action) = peers.poll_action() {
                if let MembershipAction::Ping { peer } = action {
                    prop_assert_eq!(connected.get(&peer), Some(&true));
                    if let Some(before) = pinged.insert(peer, now) {
                        prop_assert!(now - before >= options.ping_every);
                    }
                }
            }
            for (peer, state) in peers.iter() {
                if state == PeerState::Up {
                    prop_assert_eq!(connected.get(&peer), Some(&true));
                    prop_assert_eq!(answered_since_loss.get(&peer), Some(&true));
                }
            }
        }
    }
}
