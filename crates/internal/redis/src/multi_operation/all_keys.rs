//! The keys of a [`MultiOperation`] while its commands are applied. Each is loaded when it is first used.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_record::Key;

use super::MultiOperation;
use crate::{
    Change, Command, CommandSpec, Database, Environment, Glob, Reply, Value,
    error::{self, CommandError},
    family::{
        KeyState,
        journal::ScriptStart,
        keys::{self, KeySet},
        script::ScriptKeys,
    },
    pubsub::Deferred,
};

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
    /// The sum over all entries.
    decoded_bytes: usize,
    /// The memory of the elements of the replies so far.
    reply_bytes: usize,
    has_too_many_keys: bool,
    /// The prefixes for which `KEYS` has found no listing.
    unlisted: BTreeSet<Bytes>,
}

struct Entry {
    state: KeyState,
    /// The greatest size that the value has had.
    peak_bytes: usize,
    /// The memory of the decoded value, if it has been used since it was last unloaded.
    decoded_bytes: usize,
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
            decoded_bytes: 0,
            reply_bytes: 0,
            has_too_many_keys: operation.keys.len() > environment.limits.keys(),
            unlisted: BTreeSet::new(),
        }
    }

    pub(super) const fn is_too_large(&self) -> bool {
        self.has_too_many_keys || self.grown_bytes > self.environment.limits.growth_bytes()
    }

    /// Counts the elements of a reply that is kept until the operation ends. Returns whether they fit.
    pub(super) fn keep(&mut self, reply: &Reply) -> bool {
        self.reply_bytes += match reply {
            Reply::Array(items) | Reply::Set(items) => size_of_val(&items[..]),
            Reply::Map(pairs) | Reply::Pairs(pairs) => size_of_val(&pairs[..]),
            _ => 0,
        };
        self.reply_bytes <= self.environment.max_built_bytes
    }

    /// The error that asks for the missing listings.
    pub(super) fn unlisted(&self) -> Option<Reply> {
        let prefixes = Vec::from_iter(self.unlisted.iter().cloned());
        (!prefixes.is_empty()).then(|| Reply::Deferred(Box::new(Deferred::Listings(prefixes))))
    }

    pub(super) fn into_changes(self) -> Vec<(Key, Change)> {
        let change = |entry: Option<Entry>| entry.map_or(Change::Keep, |it| it.state.into_change());
        let named = self.operation.keys.iter().zip(self.named.into_iter().map(change));
        let changed = named.filter(|(_, change)| *change != Change::Keep);
        let found = self.found.into_iter().map(|(key, entry)| (key, change(entry)));
        changed.map(|((key, _), change)| (key.clone(), change)).chain(found).collect()
    }

    fn entry(&mut self, key: &Key) -> &mut Entry {
        if self.decoded_bytes > self.environment.max_built_bytes {
            self.unload_except(key);
        }
        let slot = match self.operation.keys.binary_search_by(|it| it.0.cmp(key)) {
            Ok(index) => &mut self.named[index],
            Err(_) => self.found.entry(key.clone()).or_default(),
        };
        let entry = slot.get_or_insert_with(|| {
            let mut environment = *self.environment;
            environment.seed = self.random.random();
            let state = KeyState::new((self.current)(key), &environment);
            Entry { peak_bytes: state.size_bytes(), decoded_bytes: 0, state }
        });
        let growth = entry.state.decoded_bytes().saturating_sub(entry.decoded_bytes);
        entry.decoded_bytes += growth;
        self.decoded_bytes += growth;
        entry
    }

    /// The key that stays is no longer counted, so that one which is too large by itself is not decoded for every command.
    #[cold]
    fn unload_except(&mut self, kept: &Key) {
        let named = self.operation.keys.iter().map(|(key, _)| key).zip(&mut self.named);
        let others = named.chain(&mut self.found).filter(|(key, _)| *key != kept);
        for entry in others.filter_map(|(_, entry)| entry.as_mut()) {
            entry.state.unload();
            entry.decoded_bytes = 0;
        }
        self.decoded_bytes = 0;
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

    fn room_bytes(&self) -> usize {
        self.environment.max_built_bytes.saturating_sub(self.reply_bytes)
    }

    fn max_reply_bytes(&self) -> usize {
        self.environment.limits.reply_bytes()
    }
}

impl ScriptKeys for AllKeys<'_> {
    fn begin_script(&mut self) -> u64 {
        self.written.clear();
        self.random.random()
    }

    fn check(&mut self, command: &Command) -> Result<(), CommandError> {
        let rights = &self.operation.scope.rights;
        let spec = command.spec();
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
                is_new && self.named.len() + self.found.len() >= self.environment.limits.keys();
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
                let Entry { state, peak_bytes, .. } = self.entry(&key);
                let growth = state.size_bytes().saturating_sub(*peak_bytes);
                *peak_bytes += growth;
                self.grown_bytes += growth;
            }
        }
        result
    }

    /// Without a listing, the run continues with the keys that it knows, to find further prefixes.
    fn matching_keys(&mut self, pattern: &Glob) -> Result<Reply, CommandError> {
        let operation = self.operation;
        let prefix = pattern.literal_prefix();
        if !prefix.starts_with(&operation.scope.rights.prefix) {
            return Err(error::KEY_NOT_ALLOWED.into());
        }
        let listing = operation.listings.iter().find(|it| prefix.starts_with(&it.prefix));
        if listing.is_none() {
            operation.request_listing(prefix, &mut self.unlisted)?;
        }
        let used = operation.keys.iter().map(|(key, _)| key).chain(self.found.keys());
        let used =
            used.filter_map(Database::of_stored).filter(|it| it.0 == operation.scope.database);
        let listed = listing.iter().flat_map(|it| &it.names).map(|it| &it[..]);
        let names = listed.chain(used.map(|(_, name)| name)).filter(|it| pattern.matches(it));
        let exists = CommandSpec::find(b"exists").expect("it is in the table");
        let mut existing = Vec::new();
        for name in BTreeSet::from_iter(names.map(Bytes::copy_from_slice)) {
            self.check(&Command::with_args(exists, [name.clone()]))?;
            existing.extend(self.key(&name).exists().then_some(name));
        }
        Ok(Reply::bulk_array(existing))
    }

    fn undo_script(&mut self) {
        for (key, start) in std::mem::take(&mut self.written) {
            self.entry(&key).state.undo_script(start);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::multi_operation::Rights;

    /// Fills the sets `a` to `d` with 100 members each, and then runs `lines`.
    fn operation(lines: &[&str]) -> MultiOperation {
        let members = |key| (0..100).map(|it| format!(" {key}{it}")).collect::<String>();
        let adds = ["a", "b", "c", "d"].map(|key| format!("SADD {key}{}", members(key)));
        let parse =
            |line: &str| Command::new(line.split(' ').map(|it| it.to_owned().into()).collect());
        let commands = adds.iter().map(String::as_str).chain(lines.iter().copied()).map(parse);
        let scope = (Database::default(), Rights { prefix: Bytes::new(), may_write: true });
        MultiOperation::new(scope, commands.map(Result::unwrap).collect(), Vec::new())
    }

    fn with_memory(max_built_bytes: usize) -> Environment<'static> {
        Environment { max_built_bytes, ..Environment::new(0, 0) }
    }

    #[test]
    fn results_that_do_not_fit_abort_the_operation() {
        for lines in [
            &["SUNION a b c d"][..],
            &["SUNIONSTORE e a b c d"],
            &["ZUNION 4 a b c d"],
            &["ZUNIONSTORE e 4 a b c d"],
            &["ZDIFF 2 a b"; 12],
        ] {
            let error =
                |bytes| operation(lines).apply(&|_| None, &with_memory(bytes)).replies.err();
            assert_eq!(
                [30_000, 60_000].map(error),
                [Some(error::RESULT_TOO_LARGE), None],
                "{lines:?}"
            );
        }
    }

    #[test]
    fn values_are_unloaded_for_lack_of_memory_and_keep_their_changes() {
        let operation =
            operation(&["PFADD h x", "SMOVE a b a1", "PFADD h y", "SDIFFSTORE e b c d"]);
        let [small, large] = [1, usize::MAX].map(|bytes| {
            let environment = with_memory(bytes);
            let mut keys = AllKeys::new(&operation, &|_| None, &environment);
            assert!(operation.commands.iter().all(|it| keys.execute(it).is_ok()));
            (
                keys.named.iter().flatten().filter(|it| it.decoded_bytes > 0).count(),
                keys.into_changes(),
            )
        });
        assert_eq!((small.0, large.0), (1, 6));
        assert_eq!(small.1, large.1);
    }
}
