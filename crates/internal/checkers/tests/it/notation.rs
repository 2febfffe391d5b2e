//! A short notation for histories.
//!
//! Events are separated by semicolons, and times are in microseconds:
//!
//! ```text
//! put 1 0..10 v5           a put of value 1, acknowledged with version 5
//! delete 2 0..10 v6        a delete
//! put 3 0..10 rejected     also: maybe (indeterminate), maybe v7 (with a version)
//! put 3 0..?               no answer, because the request was abandoned
//! get 20..30 = 1 v5        found; also: = none (no record), = none v6 (a tombstone), failed
//! last 1 v5                the final record of the key; also: last none v6
//! n 5; settled 90; bound 20
//! ```
//!
//! Options in any order: `w=1`, `r=3` (default 2), `key=b` (default `a`), `from=n1,n4` (default: the first W or R
//! nodes), `sloppy` (a sloppy request with a sloppy receipt), `loose` (a strict request with a sloppy receipt),
//! `again` (answered twice), `silent` (unanswered, but not abandoned), `unclaimed`.

use std::collections::{BTreeMap, BTreeSet};

use quorate_checkers::{Call, History, Last, OpId, OpOutcome, OpRequest, Violation};
use quorate_record::{Key, NodeId, Timestamp, Version, Writer};

pub(crate) struct Example {
    pub(crate) history: History,
    pub(crate) last: BTreeMap<Key, Last>,
    pub(crate) settled_us: Option<u64>,
    pub(crate) bound_us: u64,
    unclaimed: BTreeSet<OpId>,
}

/// An invalid history: its description, its notation, and the expected kinds of violation.
pub(crate) type Bad = (&'static str, &'static str, &'static [&'static str]);

/// A valid history: its description and its notation.
pub(crate) type Good = (&'static str, &'static str);

pub(crate) fn check_all(good: &[Good], bad: &[Bad], check: impl Fn(&Example) -> Vec<Violation>) {
    let good = good.iter().map(|&(name, text)| (name, text, &[][..]));
    for (name, text, expected) in good.chain(bad.iter().copied()) {
        let example = Example::parse(text);
        let found = check(&example);
        let names: Vec<_> = found.iter().map(fault_name).collect();
        let table: String = example.history.keys().map(|(key, _)| example.table(key)).collect();
        assert_eq!(names, expected, "{name}\n{found:#?}\n{table}");
    }
}

pub(crate) fn fault_name(violation: &Violation) -> String {
    let text = format!("{:?}", violation.fault);
    text.split([' ', '{']).next().expect("`split` returns at least one part").to_owned()
}

pub(crate) fn key(name: &str) -> Key {
    Key::new(name.to_owned()).unwrap()
}

pub(crate) fn node(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

pub(crate) fn version(number: u64) -> Version {
    let writer = Writer { node: node("n1"), incarnation: 1 };
    Version { timestamp: Timestamp::from_bits(number), writer }
}

impl Example {
    pub(crate) fn parse(text: &str) -> Self {
        let mut n = 3;
        let mut settled_us = None;
        let mut bound_us = 0;
        let lines: Vec<_> =
            text.split(';').map(str::trim).filter(|line| !line.is_empty()).collect();
        for line in &lines {
            match line.split_whitespace().collect::<Vec<_>>()[..] {
                ["n", value] => n = value.parse().unwrap(),
                ["settled", value] => settled_us = Some(value.parse().unwrap()),
                ["bound", value] => bound_us = value.parse().unwrap(),
                _ => {}
            }
        }
        let history = History::new(n);
        let last = BTreeMap::new();
        let mut example = Self { history, last, settled_us, bound_us, unclaimed: BTreeSet::new() };
        for line in lines {
            example.add(line);
        }
        example
    }

    pub(crate) fn claimed(&self, op: OpId) -> bool {
        !self.unclaimed.contains(&op)
    }

    fn table(&self, key: &Key) -> String {
        format!("{key}:\n{}", self.history.table_of_key(key))
    }

    fn add(&mut self, line: &str) {
        let words: Vec<_> = line.split_whitespace().collect();
        let option = |name: &str| words.iter().find_map(|word| word.strip_prefix(name));
        let flag = |name: &str| words.contains(&name);
        let version_word = words.iter().find_map(|word| {
            word.strip_prefix('v').map(|number| version(number.parse().expect(line)))
        });
        let key = key(option("key=").unwrap_or("a"));
        let number = || words[1].parse().expect(line);
        let call = match words[0] {
            "put" => Call::Put { id: number() },
            "delete" => Call::Delete { id: number() },
            "get" => Call::Get,
            "last" => {
                let value = (words[1] != "none").then(number);
                self.last.insert(key, Last { version: version_word.expect(line), value });
                return;
            }
            "n" | "settled" | "bound" => return,
            _ => panic!("unknown event: {line}"),
        };
        let needed = option("w=").or(option("r=")).map_or(2, |it| it.parse().expect(line));
        let (from_us, to_us) = words.iter().find_map(|word| word.split_once("..")).expect(line);
        let coordinator = node("n1");
        let request = OpRequest { key, coordinator, call, needed, sloppy: flag("sloppy") };
        let op = self.history.invoke(request, from_us.parse().expect(line));
        if flag("unclaimed") {
            self.unclaimed.insert(op);
        }
        if flag("silent") {
            return;
        }
        if to_us == "?" {
            self.history.abandon(op);
            return;
        }
        let strict = !flag("sloppy") && !flag("loose");
        let nodes = match option("from=") {
            Some(names) => names.split(',').map(node).collect(),
            None => (1..=needed).map(|index| node(&format!("n{index}"))).collect(),
        };
        let found = words.iter().position(|&word| word == "=").map(|index| words[index + 1]);
        let outcome = match (found, version_word) {
            (Some("none"), version) => OpOutcome::Absent { version, strict, from: nodes },
            (Some(id), version) => OpOutcome::Found {
                id: id.parse().expect(line),
                version: version.expect(line),
                strict,
                from: nodes,
            },
            (None, _) if flag("rejected") => OpOutcome::Rejected,
            (None, _) if flag("failed") => OpOutcome::Failed,
            (None, version) if flag("maybe") => OpOutcome::Indeterminate { version },
            (None, version) => {
                OpOutcome::Acked { version: version.expect(line), strict, acks: nodes }
            }
        };
        for _ in 0..=usize::from(flag("again")) {
            self.history.answer(op, to_us.parse().expect(line), outcome.clone());
        }
    }
}
