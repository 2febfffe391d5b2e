//! The meaning of a transaction, as a pure function of the values of its keys.

pub(crate) mod items;
pub(crate) mod marker;
pub(crate) mod redis;

use std::{collections::BTreeMap, time::Duration};

use quorate_quorum::Outcome;
use quorate_record::{Key, Record};
use quorate_redis::{Environment, Grouping, KeyAccess, MultiOperation};
use quorate_tree::TreeId;

use self::marker::Marker;
use super::{
    member::failure_reply,
    values::{Values, Writes},
};
use crate::{
    ItemError, Rejection, Reply,
    api::{
        delegation::{Body, MAX_DELEGATED_BYTES, MAX_DELEGATED_SCRIPT_BYTES},
        reply::aborted,
        tree_keys::{Home, TREE_PREFIX, TreeKey},
    },
    context::{
        memory::{DECODED_COPIES, READ_COPIES, UNION_COPIES},
        pages::PageFault,
    },
    request::{consumers::is_consumer, program::Program, steps::failed_read},
};

/// How a transaction uses a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct KeyUse {
    pub(super) writes: bool,
    /// Whether it depends on the bytes of the value, and not only on its version.
    pub(super) reads_value: bool,
}

/// The result of running a transaction.
#[derive(Debug)]
pub(super) struct Effect {
    pub(super) reply: Reply,
    /// These must be committed before the reply is sent.
    pub(super) writes: Writes,
    /// The keys whose use may differ from its declaration, each with whether it was written.
    pub(super) used: Vec<(Key, bool)>,
}

/// Stands for the first key in the request of a script that declares none.
pub(crate) fn placeholder_key() -> Key {
    Key::new("script").expect("it is short")
}

/// The write of a tree's home that goes with a move of its root. `written` has each written key, and whether it gets the root.
/// A home keeps its era and its other keys, because a restore may have left a second root.
fn moved_home<'a>(
    tree: TreeId,
    written: impl Iterator<Item = (&'a Key, bool)>,
    values: &Values<'_>,
) -> (Key, Record) {
    let home_key = TreeKey::Home(tree).key();
    let stored = values.get(&home_key).and_then(|it| it.clone().as_written().value);
    let mut home = Home::of(tree, stored.as_deref());
    for (key, has_root) in written {
        home.keys.retain(|it| it != key);
        home.keys.extend(has_root.then(|| key.clone()));
    }
    (home_key, Record::live(values.next_version(), home.encode()))
}

impl KeyUse {
    pub(super) const fn add(&mut self, other: Self) {
        self.writes |= other.writes;
        self.reads_value |= other.reads_value;
    }
}

impl Effect {
    pub(super) const fn none(reply: Reply) -> Self {
        Self { reply, writes: Writes::new(), used: Vec::new() }
    }

    /// Drops the writes. The keys still count as read, because the failure depends on their values.
    pub(super) fn without_writes(mut self) -> Self {
        self.writes.clear();
        self.used.iter_mut().for_each(|(_, is_written)| *is_written = false);
        self
    }
}

impl Program {
    pub(crate) const fn new(body: Body) -> Self {
        Self {
            body,
            restrictions: BTreeMap::new(),
            other_restriction: None,
            may_use_reserves: false,
            fixed_times_us: Vec::new(),
            run_bytes: 0,
            commit_time: Duration::ZERO,
            failed_item: None,
        }
    }

    pub(crate) fn redis(&self) -> Option<&MultiOperation> {
        match &self.body {
            Body::Items(_) => None,
            Body::Redis(operation) => Some(operation),
        }
    }

    /// The operation, if it is a batch of [reads](Grouping::Reads) that ends early instead of taking locks.
    pub(super) fn pipelined_reads(&self) -> Option<&MultiOperation> {
        self.redis().filter(|it| it.grouping() == Grouping::Reads)
    }

    /// Whether it is small, and its body alone says what it does.
    pub(super) fn can_be_delegated(&self) -> bool {
        let bytes = match &self.body {
            Body::Items(items)
                if items.iter().any(|it| it.action == crate::ItemAction::PutStaged) =>
            {
                return false;
            }
            Body::Items(items) => size_of_val(&items[..]) + items::write_bytes(items),
            Body::Redis(operation) if operation.has_listings() => return false,
            Body::Redis(operation) => operation.size_bytes() - operation.script_bytes(),
        };
        let is_restricted =
            self.restrictions.values().chain([&self.other_restriction]).any(Option::is_some);
        bytes <= MAX_DELEGATED_BYTES
            && self.body.script_bytes() <= MAX_DELEGATED_SCRIPT_BYTES
            && !is_restricted
            && self.failed_item.is_none()
            && self.fixed_times_us.is_empty()
            && self.run_bytes <= MAX_DELEGATED_BYTES
    }

    /// Whether its time does not depend on the size of the collections that it uses.
    pub(super) fn is_independent_of_size(&self) -> bool {
        match &self.body {
            Body::Items(items) => items.iter().all(|it| it.action != crate::ItemAction::Get),
            Body::Redis(operation) => operation.is_independent_of_size(),
        }
    }

    /// The reply if it cannot have the pages that it needs.
    pub(super) fn page_failure(&self, fault: PageFault) -> Reply {
        match (&self.body, fault) {
            (_, PageFault::Unavailable(error)) => {
                failure_reply(failed_read(error, None), Outcome::Rejected)
            }
            (Body::Items(_), _) => fault.read_failure(),
            (Body::Redis(_), _) => redis::page_failure(fault),
        }
    }

    /// Whether it certainly writes nothing, and uses only its declared keys.
    pub(super) fn only_reads(&self) -> bool {
        match &self.body {
            Body::Items(items) => items.iter().all(|it| !items::key_use(it).1.writes),
            Body::Redis(operation) => !operation.has_script() && operation.is_read_only(),
        }
    }

    /// Whether any of its items or commands is a write.
    pub(crate) fn may_write(&self) -> bool {
        self.redis().map_or_else(|| !self.only_reads(), |it| !it.is_read_only())
    }

    /// The memory that it needs for each byte that it reads.
    pub(crate) fn read_copies(&self) -> usize {
        match self.redis().filter(|it| it.passes_over_values() != Some(0)) {
            Some(operation) if operation.has_union() => UNION_COPIES,
            Some(_) => DECODED_COPIES,
            None => READ_COPIES,
        }
    }

    /// The keys that it names, which may repeat.
    pub(crate) fn declared_keys(&self) -> impl Iterator<Item = &Key> {
        let (items, keys) = match &self.body {
            Body::Items(items) => (&items[..], &[][..]),
            Body::Redis(operation) => (&[][..], operation.keys()),
        };
        items.iter().map(|it| &it.key).chain(keys.iter().map(|(key, _)| key))
    }

    /// The size of the writes that is known before the transaction runs.
    pub(crate) fn write_bytes(&self) -> usize {
        self.run_bytes.max(match &self.body {
            Body::Items(items) => items::write_bytes(items),
            Body::Redis(operation) => redis::write_bytes(operation),
        })
    }

    /// The keys that the transaction declares.
    pub(super) fn keys(&self) -> BTreeMap<Key, KeyUse> {
        let mut keys = self.keys_of_body();
        // A lock would take the space that its write is about to be denied, so such a key is read first.
        for (key, restriction) in &self.restrictions {
            if let (Some(usage), Some(restriction)) = (keys.get_mut(key), restriction) {
                usage.writes = false;
                usage.reads_value |= !restriction.may_grow;
            }
        }
        keys
    }

    fn keys_of_body(&self) -> BTreeMap<Key, KeyUse> {
        match &self.body {
            Body::Items(items) => {
                let mut keys = BTreeMap::<Key, KeyUse>::new();
                let skipped = if self.failed_item.is_some() { items.len() - 1 } else { 0 };
                for (key, usage) in items[skipped..].iter().map(items::key_use) {
                    keys.entry(key.clone()).or_default().add(usage);
                }
                keys
            }
            Body::Redis(operation) => {
                let usage = |it: &KeyAccess| KeyUse {
                    writes: it.expects_write,
                    reads_value: it.reads_value,
                };
                operation.keys().iter().map(|(key, it)| (key.clone(), usage(it))).collect()
            }
        }
    }

    /// The position of the first item with this key, if the transaction has a marker and that is another item.
    pub(super) fn marked_item(&self, key: &Key) -> Option<usize> {
        let Body::Items(items) = &self.body else { return None };
        let (items, marker) = Marker::split(items);
        marker.and_then(|_| items.iter().position(|it| it.key == *key))
    }

    /// The reply if the transaction fails because of one of its keys.
    pub(super) fn failure_at(&self, key: &Key, error: ItemError) -> Reply {
        match &self.body {
            Body::Items(items) => {
                let index = items.iter().position(|it| it.key == *key).unwrap_or(0);
                Reply::ItemFailed { index, error }
            }

            Body::Redis(_) => aborted(MultiOperation::TOO_LARGE),
        }
    }

    /// A key that `values` does not have counts as absent.
    pub(super) fn run(&self, values: &Values<'_>, environment: &Environment<'_>) -> Effect {
        let effect = match &self.body {
            Body::Items(items) => {
                let (items, marker) = Marker::split(items);
                let run_items = || match self.failed_item {
                    Some((index, error)) => Effect::none(Reply::ItemFailed { index, error }),
                    None => items::run(items, values, environment)
                        .unwrap_or_else(|it| Effect::none(*it)),
                };
                match marker {
                    Some(marker) => marker.run(values, run_items),
                    None => run_items(),
                }
            }
            Body::Redis(operation) => redis::run(operation, values, environment),
        };
        let lacks_space = |(key, record): (&Key, &Record)| {
            let restriction =
                self.restrictions.get(key).unwrap_or(&self.other_restriction).as_ref()?;
            (!restriction.allows(values.get(key), record)).then(|| restriction.error.clone())
        };
        // The home of a tree follows its root.
        let mut writes =
            effect.writes.iter().filter(|(key, _)| !key.as_bytes().starts_with(TREE_PREFIX));
        let changes = writes.clone().map(|(key, record)| (values.get(key), record));
        match writes
            .find_map(lacks_space)
            .filter(|_| !self.may_use_reserves || !is_consumer(changes))
        {
            Some(why) => {
                Effect { reply: Rejection::NoSpace(why).into(), ..effect }.without_writes()
            }
            None => effect,
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_redis::{Command, Database, Rights};

    use super::*;

    #[test]
    fn a_long_argument_prevents_delegation_but_a_long_script_does_not() {
        let long = " ".repeat(4 * MAX_DELEGATED_BYTES);
        for (script, argument, expected) in [(&*long, "", true), ("", &*long, false)] {
            let words = ["EVAL", script, "2", "a", "b", argument].map(|it| it.to_owned().into());
            let commands = vec![Command::new(words.into()).unwrap()];
            let scope = (Database::default(), Rights { prefix: "".into(), may_write: true });
            let body = Body::Redis(MultiOperation::new(scope, commands, Vec::new()).into());
            assert_eq!(Program::new(body).can_be_delegated(), expected);
        }
    }
}
