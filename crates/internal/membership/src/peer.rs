//! The state of one peer.

use std::fmt;
use std::time::{Duration, Instant};

use crate::heartbeats::{Heartbeats, Limits};
use crate::{Evidence, MembershipOptions, Reason};

/// The failure detector's view of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerState {
    /// The peer is connected and has responded recently.
    Up,
    /// The peer is connected but has not responded for a while, or no connection has been attempted
    /// yet. Prefer other peers.
    Suspect,
    /// The peer is disconnected, or has been unresponsive for too long. Use a fallback immediately.
    Down,
}

impl fmt::Display for PeerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Up => "up",
            Self::Suspect => "suspect",
            Self::Down => "down",
        })
    }
}

/// A peer is slow once its round-trip time reaches this multiple of its baseline.
const SLOW_FACTOR: u32 = 4;
/// Shorter round trips are never slow, because they vary by chance on a busy machine.
const MIN_SLOW_RTT: Duration = Duration::from_millis(50);
/// A peer that seems distant rests only after this many pings, because a pause of either node may have delayed the first ones.
const PINGS_FOR_DISTANCE: u8 = 8;

/// The period since a connected peer last responded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Silence {
    pub(crate) since: Instant,
    pub(crate) kind: SilenceKind,
}

/// How often the peer is pinged, which determines what a lack of responses means.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SilenceKind {
    /// The peer is pinged at the normal interval.
    Regular,
    /// The peer is pinged at the extended interval, and a ping is outstanding.
    Asked,
    /// The peer is pinged at the extended interval, and no ping is outstanding.
    Resting,
}

#[derive(Clone, Debug)]
pub(crate) struct Peer {
    pub(crate) state: PeerState,
    tried: bool,
    connected_at: Option<Instant>,
    last_answered: Option<Instant>,
    last_spoke: Option<Instant>,
    silent_since: Instant, // later than `last_answered` if this node itself was stopped meanwhile
    next_ping: Instant,    // at least one interval after the last, also if the connection flaps
    pinged_at: Option<Instant>,
    rest: Duration, // approximate extra delay after a ping response; zero with few peers
    turn: Instant,  // the phase of the extended ping schedule
    asked: bool,    // a ping was sent, and no response has arrived since
    is_wanted: bool, // ping once more before extending the interval again
    heartbeats: Heartbeats,
    rtt: Option<Duration>,
    usual_rtt: Option<Duration>,
    ponged_at: Option<Instant>,
    samples: u8,
    slow: bool,
    overdue: bool,
    doubted: bool, // unresponsive long enough to be down, but so are most other peers
}

impl Peer {
    pub(crate) fn new(options: &MembershipOptions, now: Instant) -> Self {
        Self {
            // With `Down`, a node that has just started would write hints for a healthy cluster.
            state: PeerState::Suspect,
            tried: false,
            connected_at: None,
            last_answered: None,
            last_spoke: None,
            silent_since: now,
            next_ping: now,
            pinged_at: None,
            rest: Duration::ZERO,
            turn: now,
            asked: false,
            is_wanted: false,
            heartbeats: Heartbeats::new(options),
            rtt: None,
            usual_rtt: None,
            ponged_at: None,
            samples: 0,
            slow: false,
            overdue: false,
            doubted: false,
        }
    }

    pub(crate) fn rtt(&self) -> Option<Duration> {
        self.rtt
    }

    /// Extends the interval after each ping response by about `rest`. `turn` sets the phase of the
    /// ping schedule, so that not all peers are pinged at once.
    pub(crate) fn set_rest(&mut self, rest: Duration, turn: Instant) {
        self.rest = rest;
        self.turn = turn;
    }

    /// Whether the peer is in an extended ping interval with no ping outstanding, so that no
    /// response is expected.
    fn is_resting(&self) -> bool {
        !self.rest.is_zero() && !self.asked && self.connected_at.is_some()
    }

    /// How long the peer has been unresponsive; zero while no response is expected.
    fn silent_for(&self, now: Instant) -> Duration {
        if self.is_resting() {
            Duration::ZERO
        } else {
            now.saturating_duration_since(self.silent_since)
        }
    }

    pub(crate) fn evidence(&self, now: Instant) -> Evidence {
        let silence = self.silent_for(now);
        Evidence {
            reason: self.reason(),
            phi: self.connected_at.map(|_| self.heartbeats.phi(silence)),
            last_answered: self.last_answered,
            last_spoke: self.last_spoke,
            usual_rtt: self.usual_rtt,
        }
    }

    fn reason(&self) -> Reason {
        if self.connected_at.is_none() {
            return if self.tried { Reason::Disconnected } else { Reason::NotTried };
        }
        let spoke_since = self.last_spoke.is_some_and(|spoke| spoke > self.silent_since);
        match self.state {
            PeerState::Up if self.overdue => Reason::Overdue,
            PeerState::Up if self.slow => Reason::Slow,
            PeerState::Up => Reason::Answers,
            PeerState::Suspect if self.doubted => Reason::SelfDoubt,
            PeerState::Suspect | PeerState::Down if spoke_since => Reason::OneWay,
            PeerState::Suspect | PeerState::Down => Reason::Silent,
        }
    }

    pub(crate) fn connect(&mut self, now: Instant) {
        self.tried = true;
        self.connected_at = Some(now);
        self.heartbeats.interrupt();
        self.answer(now);
    }

    pub(crate) fn disconnect(&mut self) {
        self.tried = true;
        self.connected_at = None;
        self.state = PeerState::Down;
    }

    pub(crate) fn speak(&mut self, now: Instant) {
        self.last_spoke = self.last_spoke.max(Some(now));
    }

    pub(crate) fn answer(&mut self, now: Instant) {
        self.speak(now);
        self.last_answered = self.last_answered.max(Some(now));
        self.overdue = false;
        self.asked = false;
        // A response that arrives after the connection was lost was sent before that, so it does
        // not mark the peer up.
        if self.connected_at.is_some() {
            self.silent_since = self.silent_since.max(now);
            self.doubted = false;
            self.state = PeerState::Up;
        }
    }

    /// Records that the response to a request sent at `sent` is overdue.
    pub(crate) fn mark_overdue(&mut self, sent: Instant, options: &MembershipOptions) {
        let is_silent = self.last_answered.is_none_or(|answered| answered <= sent);
        if is_silent && self.is_resting() {
            self.end_rest(sent, options);
        }
        self.overdue |= is_silent;
    }

    /// Schedules the next ping at the normal interval, but not before `from`.
    pub(crate) fn end_rest(&mut self, from: Instant, options: &MembershipOptions) {
        let earliest = self.pinged_at.map(|at| at + options.ping_every);
        self.next_ping = self.next_ping.min(earliest.unwrap_or(from).max(from));
        self.is_wanted = true;
    }

    pub(crate) fn is_prompt(&self) -> bool {
        self.state == PeerState::Up && !self.overdue && !self.slow
    }

    /// Records a heartbeat and its round trip.
    pub(crate) fn pong(&mut self, sent_at: Instant, now: Instant, options: &MembershipOptions) {
        self.answer(now);
        if self.connected_at.is_none_or(|connected_at| sent_at < connected_at) {
            return;
        }
        if !self.rest.is_zero() {
            // The heartbeat intervals now reflect this node's ping schedule, so do not measure
            // them.
            self.heartbeats.interrupt();
        }
        // After a pause of the peer the round trip would measure the pause.
        self.measure(now.saturating_duration_since(sent_at).min(options.ping_every * 2));
        // Pings that were in flight together have met the same delay.
        let is_independent = self.ponged_at.replace(now).is_none_or(|at| at <= sent_at);
        self.samples = self.samples.saturating_add(is_independent.into());
        let is_measured = self.samples >= PINGS_FOR_DISTANCE || self.usual_rtt < Some(MIN_SLOW_RTT);
        if !self.rest.is_zero() && !self.is_wanted && is_measured {
            let earliest = sent_at + options.ping_every;
            let interval = options.ping_every + self.rest;
            let since_turn = earliest.saturating_duration_since(self.turn).as_micros();
            let over = u64::try_from(since_turn % interval.as_micros()).unwrap_or(0);
            let rest = interval - Duration::from_micros(over);
            self.next_ping = self.next_ping.max(earliest + rest);
        }
        self.heartbeats.record(sent_at, now, options);
    }

    fn measure(&mut self, sample: Duration) {
        let rtt = average(self.rtt, sample, 8);
        let usual = self.usual_rtt.unwrap_or(sample);
        let usual = average(Some(usual), sample, if sample < usual { 8 } else { 256 });
        // If the first samples were delayed and pings are rare, the average would take minutes to recover.
        let usual = usual.min((SLOW_FACTOR * sample).max(MIN_SLOW_RTT / SLOW_FACTOR));
        let slow = SLOW_FACTOR * usual;
        let fine = SLOW_FACTOR * usual / 2;
        self.slow = if self.slow {
            rtt > fine.max(MIN_SLOW_RTT / 2)
        } else {
            rtt >= slow.max(MIN_SLOW_RTT)
        };
        self.rtt = Some(rtt);
        self.usual_rtt = Some(usual);
    }

    /// Excludes a pause of this node from the time that the peer has been unresponsive.
    pub(crate) fn exclude_own_pause(&mut self, pause: Duration, now: Instant) {
        if !pause.is_zero() {
            self.heartbeats.interrupt();
        }
        self.silent_since = (self.silent_since + pause).min(now.max(self.silent_since));
    }

    /// The period since the peer last responded; `None` if it is not connected.
    pub(crate) fn silence(&self) -> Option<Silence> {
        let kind = match () {
            () if self.is_resting() => SilenceKind::Resting,
            () if self.rest.is_zero() => SilenceKind::Regular,
            () => SilenceKind::Asked,
        };
        self.connected_at.map(|_| Silence { since: self.silent_since, kind })
    }

    /// Whether the peer has been unresponsive long enough to be marked down.
    pub(crate) fn is_silent_too_long(&self, options: &MembershipOptions, now: Instant) -> bool {
        !self.is_resting() && now >= self.silent_since + self.limits(options).down
    }

    /// Updates the state for the elapsed time. `shared` is whether most peers stopped responding at
    /// the same time as this one.
    pub(crate) fn advance(&mut self, shared: bool, options: &MembershipOptions, now: Instant) {
        self.doubted =
            shared && self.state != PeerState::Down && self.is_silent_too_long(options, now);
        let silence = self.silent_for(now);
        if silence >= self.down_after(options) {
            self.state = PeerState::Down;
            self.doubted = false;
        } else if silence >= self.limits(options).suspect && self.state == PeerState::Up {
            self.state = PeerState::Suspect;
        }
    }

    /// Whether to ping now; if so, schedules the next ping.
    pub(crate) fn take_ping(&mut self, options: &MembershipOptions, now: Instant) -> bool {
        // Ping a resting peer early if it is due soon anyway, which saves wake-ups.
        let may_be_early = self.is_resting()
            && self.pinged_at.is_none_or(|at| at + options.ping_every <= now)
            && self.next_ping <= now + self.rest / 16;
        let due = self.connected_at.is_some() && (may_be_early || self.next_ping <= now);
        if due {
            self.pinged_at = Some(now);
            self.next_ping = now + options.ping_every;
            if self.is_resting() {
                self.silent_since = self.silent_since.max(now);
            }
            self.asked = true;
            self.is_wanted = false;
        }
        due
    }

    pub(crate) fn next_wake(&self, options: &MembershipOptions) -> Option<Instant> {
        let changes_at = match self.state {
            PeerState::Up if self.is_resting() => None,
            PeerState::Up => Some(self.silent_since + self.limits(options).suspect),
            PeerState::Suspect => Some(self.silent_since + self.down_after(options)),
            PeerState::Down => None,
        };
        let pings_at = self.connected_at.map(|_| self.next_ping);
        [changes_at, pings_at].into_iter().flatten().min()
    }

    fn down_after(&self, options: &MembershipOptions) -> Duration {
        let doubt = if self.doubted { options.doubt_self_for } else { Duration::ZERO };
        self.limits(options).down + doubt
    }

    fn limits(&self, options: &MembershipOptions) -> Limits {
        let mut limits = self.heartbeats.limits;
        // Without a connection there are no heartbeats to derive a limit from.
        if self.connected_at.is_none() {
            limits.down = options.down_after;
        }
        limits
    }
}

/// A moving average in which the latest sample has the weight `1 / parts`.
fn average(before: Option<Duration>, sample: Duration, parts: u32) -> Duration {
    before.map_or(sample, |before| before * (parts - 1) / parts + sample / parts)
}
