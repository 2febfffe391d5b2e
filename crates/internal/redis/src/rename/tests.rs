//! Runs concurrent commands in every order, on a model of the store.

use std::collections::{BTreeMap, BTreeSet};

use quorate_record::Timestamp;

use super::*;

const EXPIRES_MS: u64 = 7_000;

/// The values by key, without their versions.
type Contents = BTreeMap<Key, Value>;

#[derive(Clone, Debug, Default)]
struct Store {
    keys: BTreeMap<Key, VersionedValue>,
    writes: u64,
    unix_ms: u64,
}

#[derive(Clone, Debug)]
enum Client {
    Rename(Box<Rename>),
    /// An unconditional write or delete.
    Set(Key, Option<Value>),
    Done(Reply),
}

fn key(name: &'static str) -> Key {
    Key::new(name).unwrap()
}

fn value(text: &'static str) -> Value {
    Value::new(text.into(), None, Some(EXPIRES_MS))
}

fn rename(from: &'static str, to: &'static str) -> Client {
    Client::Rename(Box::new(Rename::new(key(from), key(to))))
}

impl Store {
    /// A store in which each of these keys has its name as its value.
    fn with(names: &[&'static str]) -> Self {
        let mut store = Self::default();
        for name in names {
            store.set(key(name), Some(value(name)));
        }
        store
    }

    fn set(&mut self, key: Key, value: Option<Value>) -> RenameEvent {
        self.writes += 1;
        let version = Version::buried(Timestamp::from_bits(self.writes));
        match value {
            Some(value) => {
                self.keys.insert(key, VersionedValue { value, version, has_siblings: false })
            }
            None => self.keys.remove(&key),
        };
        RenameEvent::Written(version)
    }

    fn execute(&mut self, action: RenameAction) -> RenameEvent {
        let state = |key: &Key| self.keys.get(key).map(|it| (it.version, it.has_siblings));
        match action {
            RenameAction::Read(key) => RenameEvent::Read(self.keys.get(&key).cloned()),
            RenameAction::Write { key, expected, value }
                if state(&key) == expected.map(|it| (it, false)) =>
            {
                self.set(key, value)
            }
            RenameAction::DeleteSiblings { key, newest } if state(&key) == Some((newest, true)) => {
                self.set(key, None)
            }
            RenameAction::Pause => RenameEvent::Resumed,
            _ => RenameEvent::Conflict,
        }
    }

    fn time(&self, is_overdue: bool) -> RenameTime {
        RenameTime { unix_ms: self.unix_ms, elapsed: Duration::from_millis(10), is_overdue }
    }

    fn contents(&self) -> Contents {
        self.keys.iter().map(|(key, it)| (key.clone(), it.value.clone())).collect()
    }

    fn holds(&self, text: &'static str) -> bool {
        self.keys.values().any(|it| it.value == value(text))
    }

    /// Runs `RENAME a b`. `execute` gets each action with its index.
    fn run(
        &mut self,
        mut execute: impl FnMut(&mut Self, usize, RenameAction) -> RenameEvent,
    ) -> Reply {
        let mut rename = Rename::new(key("a"), key("b"));
        for index in 0..1_000 {
            match rename.action() {
                RenameAction::Reply(reply) => return reply,
                action => rename.handle(execute(self, index, action), self.time(index > 100)),
            }
        }
        panic!("the command does not end");
    }
}

impl Client {
    fn step(&mut self, store: &mut Store) {
        match self {
            Self::Rename(rename) => {
                rename.handle(store.execute(rename.action()), store.time(true));
                if let RenameAction::Reply(reply) = rename.action() {
                    *self = Self::Done(reply);
                }
            }
            Self::Set(key, value) => {
                store.set(key.clone(), value.clone());
                *self = Self::Done(Reply::OK);
            }
            Self::Done(_) => unreachable!(),
        }
    }

    /// Executes the command in one step, as Redis does.
    fn run_atomically(&self, contents: &mut Contents) -> Reply {
        match self {
            Self::Rename(rename) => match contents.remove(&rename.from) {
                Some(value) => contents.insert(rename.to.clone(), value),
                None => return NO_SUCH_KEY,
            },
            Self::Set(key, Some(value)) => contents.insert(key.clone(), value.clone()),
            Self::Set(key, None) => contents.remove(key),
            Self::Done(_) => unreachable!(),
        };
        Reply::OK
    }

    fn reply(&self) -> Option<&Reply> {
        if let Self::Done(reply) = self { Some(reply) } else { None }
    }
}

/// Calls `check` in every reachable state. A client that has crashed is one that takes no further
/// step, so this covers a crash of any clients at any point.
fn explore(store: &Store, clients: &[Client], check: &dyn Fn(&Store, &[Client])) {
    let mut seen = BTreeSet::new();
    let mut open = vec![(store.clone(), clients.to_vec())];
    while let Some((store, clients)) = open.pop() {
        if !seen.insert(format!("{store:?}{clients:?}")) {
            continue;
        }
        check(&store, &clients);
        for index in (0..clients.len()).filter(|index| clients[*index].reply().is_none()) {
            let mut store = store.clone();
            let mut clients = clients.clone();
            clients[index].step(&mut store);
            open.push((store, clients));
        }
    }
}

/// Whether Redis gives these replies and this end state for some order of the commands.
fn is_serializable(start: &Contents, commands: &[(&Client, &Reply)], end: &Contents) -> bool {
    commands.is_empty() && start == end
        || (0..commands.len()).any(|first| {
            let mut contents = start.clone();
            let mut rest = commands.to_vec();
            let (client, reply) = rest.remove(first);
            (*reply == CONTENDED || client.run_atomically(&mut contents) == *reply)
                && is_serializable(&contents, &rest, end)
        })
}

#[test]
#[ignore = "slow"]
fn definite_replies_are_those_of_some_serial_order() {
    let others = [("a", "b"), ("a", "c"), ("c", "b"), ("b", "c"), ("c", "a"), ("b", "a")];
    let writes = [("a", None), ("a", Some("new")), ("b", None), ("b", Some("new"))];
    for start in [Store::with(&["a"]), Store::with(&["a", "b", "c"])] {
        for ((from, to), (written, text)) in
            others.iter().flat_map(|it| writes.map(|write| (it, write)))
        {
            let commands =
                [rename("a", "b"), rename(from, to), Client::Set(key(written), text.map(value))];
            explore(&start, &commands, &|store, clients| {
                let replies =
                    clients.iter().map(|it| it.reply().filter(|it| !it.has_code("INDETERMINATE")));
                let Some(replies) = replies.collect::<Option<Vec<_>>>() else { return };
                let history: Vec<_> = commands.iter().zip(replies).collect();
                let end = store.contents();
                assert!(is_serializable(&start.contents(), &history, &end), "{history:?} {end:?}");
            });
        }
    }
}

#[test]
fn exactly_one_client_claims_a_key_and_no_crash_loses_its_value() {
    for destinations in [["b", "b", "b"], ["b", "b", "c"], ["b", "c", "d"]] {
        explore(
            &Store::with(&["a", "b"]),
            &destinations.map(|to| rename("a", to)),
            &|store, clients| {
                let mut winners = clients
                    .iter()
                    .zip(destinations)
                    .filter(|(it, _)| it.reply() == Some(&Reply::OK));
                let holder = winners.next().map_or("a", |(_, to)| to);
                assert_eq!((&store.keys[&key(holder)].value, winners.count()), (&value("a"), 0));
                assert!(holder != "a" || clients.iter().any(|it| it.reply().is_none()));
            },
        );
    }
}

#[test]
fn the_loser_of_a_claim_gets_the_error_of_redis() {
    explore(&Store::with(&["a"]), &[rename("a", "b"), rename("a", "c")], &|_, clients| {
        assert!(
            clients
                .iter()
                .filter_map(Client::reply)
                .all(|it| [Reply::OK, NO_SUCH_KEY].contains(it))
        );
    });
}

#[test]
fn a_stale_copy_does_not_replace_a_newer_value_that_was_moved() {
    let clients = [Client::Set(key("a"), Some(value("new"))), rename("a", "b"), rename("a", "b")];
    explore(&Store::with(&["a"]), &clients, &|store, clients| {
        assert!(store.holds(if clients[0].reply().is_some() { "new" } else { "a" }));
    });
}

#[test]
fn renames_in_a_chain_or_a_cycle_keep_the_value() {
    for second in [rename("b", "a"), rename("b", "c"), rename("a", "a")] {
        explore(&Store::with(&["a"]), &[rename("a", "b"), second], &|store, _| {
            assert!(store.holds("a"))
        });
    }
}

#[test]
fn a_rejected_step_leaves_both_keys_as_they_were() {
    let error = Reply::error("CLUSTERDOWN", "no majority");
    // In the last case, the first two tries to restore the destination fail too.
    for failing in [0..1, 1..2, 2..3, 3..4, 3..6] {
        let mut store = Store::with(&["a", "b"]);
        let reply = store.run(|store, index, action| {
            if failing.contains(&index) {
                RenameEvent::Failed(error.clone())
            } else {
                store.execute(action)
            }
        });
        assert_eq!((&reply, store.contents()), (&error, Store::with(&["a", "b"]).contents()));
    }
    let reply = Store::with(&["a"]).run(|store, index, action| match index {
        3.. => RenameEvent::Failed(error.clone()),
        _ => store.execute(action),
    });
    assert!(reply.has_code("INDETERMINATE"), "the copy remains");
}

#[test]
fn a_write_that_takes_effect_after_its_timeout_loses_nothing() {
    for failing in [2, 3] {
        let mut store = Store::with(&["a", "b"]);
        let mut late = None;
        let reply = store.run(|store, index, action| {
            if index < failing {
                return store.execute(action);
            }
            late.get_or_insert(action);
            RenameEvent::Failed(Reply::indeterminate("timed out"))
        });
        assert!(reply.has_code("INDETERMINATE") && store.holds("a"));
        store.execute(late.unwrap());
        assert!(store.holds("a"));
    }
}

#[test]
fn a_key_that_keeps_changing_ends_in_a_retryable_error() {
    for busy in ["a", "b"] {
        let mut store = Store::with(&["a", "b"]);
        let reply = store.run(|store, _, action| {
            store.set(key(busy), Some(value(busy)));
            store.execute(action)
        });
        assert_eq!((reply, store.contents()), (CONTENDED, Store::with(&["a", "b"]).contents()));
    }
}

#[test]
fn siblings_are_replaced_but_not_moved() {
    for (name, expected, destination) in [("a", SIBLINGS, "b"), ("b", Reply::OK, "a")] {
        let mut store = Store::with(&["a", "b"]);
        store.keys.get_mut(&key(name)).unwrap().has_siblings = true;
        assert_eq!(store.run(|store, _, action| store.execute(action)), expected);
        assert_eq!(store.keys[&key("b")].value, value(destination));
    }
}

#[test]
fn a_copy_in_doubt_is_undone_whenever_it_takes_effect() {
    for is_late in [false, true] {
        let mut store = Store::with(&["a", "b"]);
        let mut copy = None;
        let reply = store.run(|store, index, action| {
            if index != 2 {
                return store.execute(action);
            }
            copy = Some(action.clone());
            let event = if is_late { store.clone().execute(action) } else { store.execute(action) };
            let RenameEvent::Written(version) = event else { panic!("{event:?}") };
            RenameEvent::InDoubt(Reply::indeterminate("timed out"), version)
        });
        store.execute(copy.unwrap());
        assert_eq!((reply, store.contents()), (UNDONE, Store::with(&["a", "b"]).contents()));
    }
}

#[test]
fn a_delete_in_doubt_is_completed() {
    for has_effect in [false, true] {
        let mut store = Store::with(&["a", "b"]);
        let reply = store.run(|store, index, action| {
            if index != 3 {
                return store.execute(action);
            }
            if has_effect {
                store.execute(action);
            }
            RenameEvent::Failed(Reply::indeterminate("timed out"))
        });
        // If the source is gone, another client may have deleted it.
        assert_eq!(reply, if has_effect { Reply::indeterminate("timed out") } else { Reply::OK });
        assert_eq!(store.contents(), [(key("b"), value("a"))].into());
    }
}

#[test]
fn a_source_that_expires_is_moved_or_leaves_the_destination_alone() {
    let replies = (0..150).map(|left_ms| {
        let mut store = Store { unix_ms: EXPIRES_MS - left_ms, ..Store::with(&["a"]) };
        let lasting = Value::new("b".into(), None, None);
        store.set(key("b"), Some(lasting.clone()));
        let reply = store.run(|store, _, action| {
            store.unix_ms += 10;
            store.keys.retain(|_, it| it.value.expires_ms.is_none_or(|ms| ms > store.unix_ms));
            store.execute(action)
        });
        let expected = if reply == Reply::OK { value("a") } else { lasting };
        assert_eq!(store.contents(), [(key("b"), expected)].into(), "{left_ms}");
        reply
    });
    let mut replies: Vec<_> = replies.collect();
    replies.dedup();
    assert_eq!(replies, [NO_SUCH_KEY, Reply::OK]);
}
