//! The keys of a [`MultiOperation`] while its commands are applied. Each is loaded when it is first used.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_record::{Key, MAX_VALUE_BYTES};

use super::{MAX_TRANSACTION_KEYS, MultiOperation};
use crate::{
    Change, Command, Database, Environment, Reply, Value,
    error::{self, CommandError},
    family::{
        KeyState,
        journal::ScriptStart,
        keys::{self, KeySet},
        script::ScriptKeys,
    },
};

/// How much the values may grow. Short commands can build large values, long before the size of the writes is checked.
const MAX_GROWTH_BYTES: usize = 3 * MAX_VALUE_BYTES;

pub(super) struct AllKeys<'a> {
    operation: &'a MultiOperation,
    current: &'a dyn Fn(&Key) -> Option<Value>,
    environment: &'a Environment<'a>,
    /// One entry for each key that the operation names, in their order.
    named: Vec<Option<Entry>>,
    /// The keys that only a script has named.
    found: BTreeMap<Key, Option<Entry>>,
    /// Not a key: only its random generator is used, to seed the scripts and the keys.
    random: KeyState,
    /// The keys that the running script may have written.
    written: BTreeMap<Key, ScriptStart>,
    grown_bytes: usize,
    has_too_many_keys: bool,
}

struct Entry {
    state: KeyState,
    /// The greatest size that the value has had.
    peak_bytes: usize,
}

impl<'a> AllKeys<'a> {
    pub(super) fn new(
        operation: &'a MultiOperation,
        current: &'a dyn Fn(&Key) -> Option<Value>,
        environment: &'a Environment<'a>,
    ) -> Self {
        Self {
            operation,
            current,
            environment,
            named: operation.keys.iter().map(|_| None).collect(),
            found: BTreeMap::new(),
            random: KeyState::new(None, environment),
            written: BTreeMap::new(),
            grown_bytes: 0,
            has_too_many_keys: false,
        }
    }

    pub(super) const fn is_too_large(&self) -> bool {
        self.has_too_many_keys || self.grown_bytes > MAX_GROWTH_BYTES
    }

    pub(super) fn into_changes(self) -> Vec<(Key, Change)> {
        let change = |entry: Option<Entry>| entry.map_or(Change::Keep, |it| it.state.into_change());
        let named = self.operation.keys.iter().zip(self.named.into_iter().map(change));
        let changed = named.filter(|(_, change)| *change != Change::Keep);
        let found = self.found.into_iter().map(|(key, entry)| (key, change(entry)));
        changed.map(|((key, _), change)| (key.clone(), change)).chain(found).collect()
    }

    fn entry(&mut self, key: &Key) -> &mut Entry {
        let slot = match self.operation.keys.binary_search_by(|it| it.0.cmp(key)) {
            Ok(index) => &mut self.named[index],
            Err(_) => self.found.entry(key.clone()).or_default(),
        };
        slot.get_or_insert_with(|| {
            let mut environment = *self.environment;
            environment.seed = self.random.random();
            let state = KeyState::new((self.current)(key), &environment);
            Entry { peak_bytes: state.size_bytes(), state }
        })
    }
}

impl KeySet for AllKeys<'_> {
    fn key(&mut self, name: &Bytes) -> &mut KeyState {
        self.key_in(self.operation.scope.database, name).expect("the key has been checked")
    }

    fn key_in(&mut self, database: Database, name: &Bytes) -> Result<&mut KeyState, CommandError> {
        Ok(&mut self.entry(&database.stored_key(name).map_err(CommandError::SizeLimit)?).state)
    }

    fn database(&self) -> Option<Database> {
        Some(self.operation.scope.database)
    }
}

impl ScriptKeys for AllKeys<'_> {
    fn begin_script(&mut self) -> u64 {
        self.written.clear();
        self.random.random()
    }

    fn check(&mut self, command: &Command) -> Result<(), CommandError> {
        let (rights, spec) = (&self.operation.scope.rights, command.spec());
        if !command.keys().all(|name| name.starts_with(&rights.prefix)) {
            return Err(error::KEY_NOT_ALLOWED.into());
        }
        if spec.is_write() && !rights.may_write {
            return Err(error::no_permission(spec.name()).into());
        }
        for key in command.stored_keys(self.operation.scope.database) {
            let key = key.map_err(CommandError::SizeLimit)?;
            let is_new = !self.operation.names(&key) && !self.found.contains_key(&key);
            self.has_too_many_keys |=
                is_new && self.named.len() + self.found.len() >= MAX_TRANSACTION_KEYS;
            if self.is_too_large() {
                return Err(MultiOperation::TOO_LARGE.into());
            }
            if is_new {
                self.found.insert(key.clone(), None);
            }
            if spec.is_write() && !self.written.contains_key(&key) {
                let start = self.entry(&key).state.begin_script();
                self.written.insert(key, start);
            }
        }
        Ok(())
    }

    fn execute(&mut self, command: &Command) -> Result<Reply, CommandError> {
        let result = keys::execute(self, command);
        if command.spec().is_write() {
            for key in command.stored_keys(self.operation.scope.database).flatten() {
                let Entry { state, peak_bytes } = self.entry(&key);
                let growth = state.size_bytes().saturating_sub(*peak_bytes);
                *peak_bytes += growth;
                self.grown_bytes += growth;
            }
        }
        result
    }

    fn undo_script(&mut self) {
        for (key, start) in std::mem::take(&mut self.written) {
            self.entry(&key).state.undo_script(start);
        }
    }
}
