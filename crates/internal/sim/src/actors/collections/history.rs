//! The operations on a group of collections as their clients saw them. They must fit the [model](super::model), and besides:
//!
//! - A key keeps its version until a client writes it, and a `WATCH` fails only after that. Flushes must not show.
//! - A scan returns only current elements, and each one that exists from its first step to its last.

use std::{fmt, rc::Rc};

use quorate_record::{NodeId, Version};

use super::model::{Call, ERROR, KEYS, Value, Values, Word, Words, word};
use crate::{
    actors::linearization::{Operation, Role, expired_keys},
    expiries::ClockHistory,
};

/// The reply to a command that has exceeded `max_transaction_bytes`. It must have had no effect, while the others of its `MULTI` run.
pub(super) const TOO_LARGE: &str = "(too large)";

/// One command, or several that take effect together.
#[derive(Clone, Debug)]
pub(super) struct Op {
    pub(super) node: NodeId,
    pub(super) start_us: u64,
    pub(super) end_us: u64,
    pub(super) calls: Vec<Call>,
    pub(super) form: Form,
    /// The version that a key must have. An earlier read has returned it.
    pub(super) watch: Option<(usize, Version)>,
    pub(super) told: Told,
    /// Whether the limits are so small that a command can be [too large](TOO_LARGE) without its client learning of it.
    pub(super) has_tiny_limits: bool,
}

/// How a client sends its commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    /// A command, or a `MULTI` of several.
    Redis,
    /// A script that declares this many of its keys.
    Script(usize),
    /// An atomic request over HTTP, or a transaction of several.
    Http,
    /// A write that is not atomic.
    Plain,
    /// A write with a context.
    Sibling,
}

/// The outcome of an operation, as its client knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Told {
    /// One result for each command.
    Done(Vec<Seen>),
    WatchFailed,
    /// It had no effect, and never will.
    Rejected,
    /// It may take effect at any time.
    Unknown,
}

/// The result of a command.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Seen {
    /// `None` for a write over HTTP, which tells nothing about the earlier value.
    pub(super) words: Option<Words>,
    /// The version of the collection that a read has found, or the one that a write has stored.
    pub(super) version: Option<Version>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct State {
    values: Values,
    versions: [Known; KEYS],
    /// The elements that the open scan of each key must still return.
    unscanned: [Rc<[Word]>; KEYS],
}

/// What is known about the version of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Known {
    #[default]
    Nothing,
    Is(Version),
    /// A write has left the value as it was.
    MayBe(Version),
    IsNot(Version),
}

impl Op {
    pub(super) fn keys(&self) -> impl Iterator<Item = usize> {
        self.calls.iter().flat_map(|it| &it.keys).copied().chain(self.watch.map(|it| it.0))
    }

    /// The state after the operation; `None` if it cannot have its outcome in this state. `skipped` has a bit for each command
    /// that is assumed to have been too large.
    fn apply(&self, mut state: State, skipped: u32) -> Option<State> {
        if let Some((key, version)) = self.watch {
            let known = state.versions[key];
            if self.told == Told::WatchFailed {
                return (known != Known::Is(version)).then_some(state);
            }
            [Known::Is(version), Known::MayBe(version)].contains(&known).then_some(())?;
        }
        let unknown = Seen::default();
        let before = state.values.clone();
        for (index, call) in self.calls.iter().enumerate() {
            let seen =
                if let Told::Done(results) = &self.told { &results[index] } else { &unknown };
            if skipped & 1 << index != 0
                || seen
                    .words
                    .as_deref()
                    .is_some_and(|it| matches!(it, [only] if &**only == TOO_LARGE))
            {
                continue;
            }
            let key = call.keys[0];
            let reply = call.apply(&mut state.values);
            match &seen.words {
                Some(words) if call.is_scan() && reply != word(ERROR) => state.scan(call, words)?,
                Some(words) if *words != reply => return None,
                _ => {}
            }
            if let Some(version) = seen.version.filter(|_| !call.is_write()) {
                state.versions[key].read(version)?;
            }
        }
        for (index, call) in self.calls.iter().enumerate().filter(|(_, it)| it.is_write()) {
            let version =
                if let Told::Done(results) = &self.told { results[index].version } else { None };
            call.keys.iter().for_each(|&key| state.written(key, &before[key], version));
        }
        Some(state)
    }
}

impl Operation for Op {
    type State = State;

    fn start_us(&self) -> u64 {
        self.start_us
    }

    fn end_us(&self) -> u64 {
        self.end_us
    }

    fn role(&self) -> Role {
        let is_write = self.calls.iter().any(Call::is_write);
        match self.told {
            Told::Rejected => Role::Never,
            _ if self.form == Form::Plain => Role::Repeatable,
            Told::Unknown if is_write => Role::Unknown,
            Told::Unknown => Role::Never,
            Told::Done(_) if is_write => Role::Write,
            Told::Done(_) | Told::WatchFailed => Role::Read,
        }
    }

    fn outcomes(
        &self,
        state: &State,
        now_us: u64,
        clocks: &ClockHistory,
    ) -> impl Iterator<Item = State> {
        let expiry_ms = |key: usize| Some((key, state.values[key].as_ref()?.expires_ms?));
        let choices =
            expired_keys(self.keys().filter_map(expiry_ms), self.start_us, now_us, clocks);
        let may_skip = self.has_tiny_limits && self.told == Told::Unknown && self.calls.len() > 1;
        let subsets: u32 = if may_skip { 1 << self.calls.len() } else { 1 };
        let choices =
            choices.flat_map(move |expired| (0..subsets).map(move |skipped| (expired, skipped)));
        choices.filter_map(|(expired, skipped)| {
            let mut state = state.clone();
            for key in (0..KEYS).filter(|key| expired & 1 << key != 0) {
                let before = state.values[key].take();
                state.written(key, &before, None);
            }
            self.apply(state, skipped)
        })
    }
}

impl State {
    /// Notes that a command may have written a key, with this version.
    fn written(&mut self, key: usize, before: &Option<Rc<Value>>, version: Option<Version>) {
        let value = &self.values[key];
        let known = &mut self.versions[key];
        *known = match (*known, version.filter(|_| value.is_some()), value != before) {
            (_, Some(version), true) => Known::Is(version),
            (Known::Is(old) | Known::MayBe(old), None, true) => Known::IsNot(old),
            (Known::Is(old), _, false) => Known::MayBe(old),
            (other, ..) => other,
        };
        let remains = |name: &&Word| value.as_ref().is_some_and(|it| it.find(name).is_some());
        self.unscanned[key] = self.unscanned[key].iter().filter(remains).cloned().collect();
    }

    /// Checks the reply to a step of a scan, which has the next cursor first.
    fn scan(&mut self, call: &Call, reply: &[Word]) -> Option<()> {
        let key = call.keys[0];
        let (cursor, found) = reply.split_first()?;
        let all = call.apply(&mut self.values);
        let width = self.values[key].as_ref().map_or(1, |it| it.kind.width());
        found.chunks(width).all(|it| all.chunks(width).any(|known| known == it)).then_some(())?;
        let open: Vec<&Word> = match &*call.args[0] {
            "0" => all.iter().step_by(width).collect(),
            _ => self.unscanned[key].iter().collect(),
        };
        let open = open.into_iter().filter(|it| !found.contains(it)).cloned().collect();
        self.unscanned[key] = open;
        (&**cursor != "0" || self.unscanned[key].is_empty()).then_some(())
    }
}

impl Known {
    /// Returns `None` if a read cannot find this version.
    fn read(&mut self, version: Version) -> Option<()> {
        match std::mem::replace(self, Self::Is(version)) {
            Self::Is(known) if known != version => None,
            Self::IsNot(old) if old == version => None,
            _ => Some(()),
        }
    }
}

impl fmt::Display for Op {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { node, start_us, end_us, calls, form, watch, told, .. } = self;
        write!(f, "{start_us} {end_us} {node} {form:?}")?;
        watch.map_or(Ok(()), |(key, version)| write!(f, " if {key} has {version}"))?;
        for (index, Call { name, keys, args }) in calls.iter().enumerate() {
            write!(f, " [{name} {keys:?} {}", args.join(" "))?;
            if let Told::Done(results) = told {
                let Seen { words, version } = &results[index];
                words.as_ref().map_or(Ok(()), |words| write!(f, " = {}", words.join(" ")))?;
                version.map_or(Ok(()), |version| write!(f, " {version}"))?;
            }
            write!(f, "]")?;
        }
        if matches!(told, Told::Done(_)) { Ok(()) } else { write!(f, " {told:?}") }
    }
}

#[cfg(test)]
mod tests {
    use quorate_record::Timestamp;

    use super::*;
    use crate::{
        actors::{linearization::search, swaps::Verdict},
        name,
    };

    fn version(number: u64) -> Version {
        Version::buried(Timestamp::from_bits(number))
    }

    /// A command on the first key. Its arguments and its reply are separated by `=`.
    fn op(command: &'static str, text: &str, version: Option<Version>) -> Op {
        let (args, reply) = text.split_once('=').unwrap();
        let words = Some(reply.split_whitespace().map(Word::from).collect());
        let calls = vec![Call::new(command, &[0], args)];
        let told = Told::Done(vec![Seen { words, version }]);
        Op {
            node: name(0),
            start_us: 0,
            end_us: 0,
            calls,
            form: Form::Redis,
            watch: None,
            told,
            has_tiny_limits: false,
        }
    }

    fn is_allowed_in_sequence(ops: &[&Op]) -> bool {
        let at = |(us, op): (u64, &&Op)| Op { start_us: us, end_us: us, ..(*op).clone() };
        let ops = Vec::from_iter((0..).zip(ops).map(at));
        search(&ops, &ClockHistory::default(), 100) == Verdict::Linearizable
    }

    #[test]
    fn only_a_write_changes_the_version_or_fails_a_watch() {
        let first = op("RPUSH", "a=1", Some(version(1)));
        let second = op("RPUSH", "b=2", None);
        let read = |number| op("WATCH", "=1", Some(version(number)));
        assert!(is_allowed_in_sequence(&[&first, &read(1), &second, &read(2)]));
        assert!(!is_allowed_in_sequence(&[&first, &read(2)]));
        assert!(!is_allowed_in_sequence(&[&first, &second, &read(1)]));
        let applied = Op { watch: Some((0, version(1))), ..op("LPOP", "1=a", None) };
        let failed = Op { told: Told::WatchFailed, ..applied.clone() };
        assert!(is_allowed_in_sequence(&[&first, &applied]));
        assert!(!is_allowed_in_sequence(&[&first, &failed]));
        assert!(is_allowed_in_sequence(&[&first, &second, &failed]));
        assert!(!is_allowed_in_sequence(&[&first, &second, &applied]));
    }

    #[test]
    fn a_command_that_is_too_large_must_have_no_effect() {
        let words = Some(word(TOO_LARGE));
        let rejected =
            Op { told: Told::Done(vec![Seen { words, version: None }]), ..op("RPUSH", "a=", None) };
        assert!(is_allowed_in_sequence(&[&rejected, &op("LLEN", "=0", None)]));
        assert!(!is_allowed_in_sequence(&[&rejected, &op("LLEN", "=1", None)]));
    }

    #[test]
    fn a_scan_may_miss_only_the_elements_that_come_or_go_during_it() {
        let add = op("SADD", "a b=2", None);
        let first = op("SSCAN", "0=7 a", None);
        let last = op("SSCAN", "7=0 b", None);
        let empty = op("SSCAN", "7=0", None);
        let remove = op("SREM", "b=1", None);
        let add_another = op("SADD", "c=1", None);
        assert!(is_allowed_in_sequence(&[&add, &first, &add_another, &last]));
        assert!(is_allowed_in_sequence(&[&add, &first, &remove, &empty]));
        assert!(!is_allowed_in_sequence(&[&add, &first, &empty]));
        assert!(!is_allowed_in_sequence(&[&add, &first, &remove, &last]));
    }
}
