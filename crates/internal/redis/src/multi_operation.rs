//! Commands for any keys, and their effect on those keys (`docs/design/transactions.md`).

mod all_keys;
mod listings;

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_record::Key;

use self::{all_keys::AllKeys, listings::Listing};
use crate::{
    Change, Command, Database, Environment, ErrorKind, Family, Reply, Script, Value, Watch, error,
    family::{
        script::{self, ScriptKeys},
        string,
    },
    operation::{ReplyLimit, run_commands},
    script_texts::ScriptTexts,
    workload::{TokenId, Workload},
};

/// The number of bytes of a key that a description quotes.
const MAX_DESCRIBED_BYTES: usize = 128;

/// Commands that apply to any keys, in order and as one atomic step.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MultiOperation {
    pub(crate) scope: Scope,
    pub(crate) commands: Vec<Command>,
    watches: Vec<(Key, Watch)>,
    /// Sorted, and distinct.
    keys: Vec<(Key, KeyAccess)>,
    pub(crate) grouping: Grouping,
    /// In a batch, the number of commands of each request.
    pub(crate) request_lengths: Vec<u32>,
    listings: Vec<Listing>,
}

/// How the commands of a [`MultiOperation`] belong together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Grouping {
    /// They are one request.
    Request,
    /// They are consecutive requests of a connection; see [`Operation::is_batch`](crate::Operation::is_batch).
    Batch,
    /// Like `Batch`, and each reads one key. Instead of locking a key that changes, the store returns only the replies before its command.
    Reads,
}

/// The keys that a client may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rights {
    /// The start of their names, in any database.
    pub prefix: Bytes,
    /// Whether it may write them.
    pub may_write: bool,
}

/// What the names of keys refer to, and which of them a script may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Scope {
    pub(crate) database: Database,
    pub(crate) rights: Rights,
}

/// How commands use a key that they name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyAccess {
    /// Whether they will probably write it.
    pub expects_write: bool,
    /// Whether they may create it, or make its value larger. That does not include scripts, nor `RENAME`, which frees as much.
    pub may_grow: bool,
    /// Whether they depend on the bytes of its value, which then count toward the limits.
    pub reads_value: bool,
    /// The size of the last string to which one of them sets it.
    pub set_bytes: usize,
}

/// The result of applying a [`MultiOperation`].
#[derive(Debug)]
pub struct MultiOutcome {
    /// One reply for each command, or the error for all of them.
    pub replies: Result<Vec<Reply>, Reply>,
    /// The keys that were changed, or that only a script has named. After an error, the changes must not be stored.
    pub keys: Vec<(Key, Change)>,
}

impl MultiOperation {
    /// The error if a limit on keys or on their size is exceeded.
    pub const TOO_LARGE: Reply = error::typed(
        ErrorKind::TransactionLimit,
        "ERR the transaction uses more keys or data than max_transaction_bytes allows; nothing was written",
    );

    /// The caller has checked that the client may use the keys that `commands` name, and that those are not too long.
    ///
    /// # Panics
    /// If a command has no handler and is not a script.
    #[must_use]
    pub fn new(
        (database, rights): (Database, Rights),
        commands: Vec<Command>,
        watches: Vec<(Key, Watch)>,
    ) -> Self {
        assert!(commands.iter().all(Command::runs_in_store));
        let scope = Scope { database, rights };
        let mut keys: Vec<_> =
            watches.iter().map(|(key, _)| (key.clone(), KeyAccess::default())).collect();
        commands.iter().for_each(|command| scope.add_keys(command, &mut keys));
        keys.sort_by(|a, b| a.0.cmp(&b.0));
        keys.dedup_by(|(key, later), (first, access)| {
            if key == first {
                access.add(*later);
            }
            key == first
        });
        Self {
            scope,
            commands,
            watches,
            keys,
            grouping: Grouping::Request,
            request_lengths: Vec::new(),
            listings: Vec::new(),
        }
    }

    /// The operation that a peer has sent; `None` if this release cannot run one of its commands.
    #[must_use]
    pub fn from_peer(
        scope: (Database, Rights),
        mut commands: Vec<Command>,
        watches: Vec<(Key, Watch)>,
        token: Option<TokenId>,
        (grouping, request_lengths): (Grouping, Vec<u32>),
    ) -> Option<Self> {
        commands.iter_mut().filter(|it| it.is_script()).for_each(|script| script.token = token);
        let is_known = commands.iter().all(Command::runs_in_store);
        is_known.then(|| Self { grouping, request_lengths, ..Self::new(scope, commands, watches) })
    }

    /// The database and the rights of its client.
    #[must_use]
    pub const fn scope(&self) -> (Database, &Rights) {
        (self.scope.database, &self.scope.rights)
    }

    /// Notes that one of its keys will probably be written, although the commands do not show that.
    pub(crate) fn expect_write(&mut self, key: &Key) {
        if let Ok(index) = self.keys.binary_search_by(|it| it.0.cmp(key)) {
            self.keys[index].1.expects_write = true;
        }
    }

    /// How its commands belong together.
    #[must_use]
    pub const fn grouping(&self) -> Grouping {
        self.grouping
    }

    /// In a [batch](Grouping::Batch), the number of commands of each request. Otherwise it is empty.
    #[must_use]
    pub fn request_lengths(&self) -> &[u32] {
        &self.request_lengths
    }

    /// The stored keys that each request of a batch may write. `None` if it is no batch, or if a script may write any key.
    #[must_use]
    pub fn keys_by_request(&self) -> Option<Vec<Vec<Key>>> {
        let mut commands = self.commands.iter();
        let keys_of_next = |length: &u32| {
            let writes = commands.by_ref().take(*length as usize).filter(|it| it.spec().is_write());
            writes.flat_map(|it| it.stored_keys(self.scope.database).flatten()).collect()
        };
        (self.grouping == Grouping::Batch && !self.has_script())
            .then(|| self.request_lengths.iter().map(keys_of_next).collect())
    }

    /// The operation with only the commands before the first one that names a selected key.
    #[must_use]
    pub fn before_key(&self, is_selected: impl Fn(&Key) -> bool) -> Self {
        let Scope { database, rights } = self.scope.clone();
        let is_kept =
            |it: &&Command| !it.stored_keys(database).flatten().any(|key| is_selected(&key));
        let commands = self.commands.iter().take_while(is_kept).cloned().collect();
        Self { grouping: self.grouping, ..Self::new((database, rights), commands, Vec::new()) }
    }

    /// Whether a write may depend on the value that the operation finds under this key; see
    /// [`Operation::edits_value`](crate::Operation::edits_value).
    #[must_use]
    pub fn edits_value_of(&self, key: &Key) -> bool {
        for command in &self.commands {
            let place =
                command.stored_keys(self.scope.database).position(|it| it.as_ref() == Ok(key));
            match (command.spec().name(), place) {
                ("eval", _) => return true,
                ("del" | "unlink", Some(_)) => return false,
                (_, None) | ("rename", Some(1)) => {}
                _ if command.spec().is_write() && !command.is_blind_write() => return true,
                _ => {}
            }
        }
        false
    }

    /// A short description for logs: the first command, the digest of its script, its first key, and the number of commands.
    #[must_use]
    pub fn describe(&self) -> String {
        let Some(first) = self.commands.first() else { return "EXEC".to_owned() };
        let mut words = vec![first.spec().name().to_uppercase()];
        if first.is_script() {
            words.push(Script::digest(&first.args()[1]));
        }
        if let Some(key) = first.keys().next() {
            words.push(key[..key.len().min(MAX_DESCRIBED_BYTES)].escape_ascii().to_string());
        }
        if self.commands.len() > 1 {
            words.push(format!("(the first of {} commands)", self.commands.len()));
        }
        words.join(" ")
    }

    /// The commands.
    #[must_use]
    pub fn commands(&self) -> &[Command] {
        &self.commands
    }

    /// The caller applies the operation only if these keys are still in these states.
    #[must_use]
    pub fn watches(&self) -> &[(Key, Watch)] {
        &self.watches
    }

    /// The stored keys that the commands name or that are watched, in order.
    #[must_use]
    pub fn keys(&self) -> &[(Key, KeyAccess)] {
        &self.keys
    }

    pub(crate) fn names(&self, key: &Key) -> bool {
        self.keys.binary_search_by(|it| it.0.cmp(key)).is_ok()
    }

    /// The approximate size in memory, where the runs of a script share its text.
    pub(crate) fn memory_bytes(&self) -> usize {
        let mut texts = ScriptTexts::default();
        self.commands.iter().map(|it| texts.added_bytes(it)).sum::<usize>()
            + size_of_val(&self.keys[..])
    }

    /// The approximate size of a copy.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        self.commands.iter().map(Command::size_bytes).sum::<usize>() + size_of_val(&self.keys[..])
    }

    /// The part of its [size](Self::size_bytes) that is the text of scripts.
    #[must_use]
    pub fn script_bytes(&self) -> usize {
        self.commands.iter().filter(|it| it.is_script()).map(|it| it.args()[1].len()).sum()
    }

    /// The total length to which `SETBIT` and `SETRANGE` extend strings, which the size of the request does not show.
    #[must_use]
    pub fn padded_bytes(&self) -> usize {
        let padded =
            self.commands.iter().filter_map(|it| Some((it.padded_bytes()?, &it.args()[1])));
        let mut lengths = BTreeMap::new();
        for (bytes, name) in padded {
            let length = lengths.entry(name).or_insert(0);
            *length = bytes.max(*length);
        }
        lengths.into_values().sum()
    }

    /// Whether it changes no key, whatever their values are.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        !self.scope.rights.may_write || !self.commands.iter().any(|it| it.spec().is_write())
    }

    /// Whether it runs a script, which can use any key.
    #[must_use]
    pub fn has_script(&self) -> bool {
        self.commands.iter().any(Command::is_script)
    }

    /// If its only command is a script: the text, and the keys in the order of their declaration.
    #[must_use]
    pub fn sole_script(&self) -> Option<(&[u8], impl Iterator<Item = Key>)> {
        let [command] = &self.commands[..] else { return None };
        let keys = command.stored_keys(self.scope.database).flatten();
        command.is_script().then(|| (&command.args()[1][..], keys))
    }

    /// See [`Operation::calls_time`](crate::Operation::calls_time).
    #[must_use]
    pub fn calls_time(&self) -> bool {
        let mut texts = ScriptTexts::default();
        self.commands.iter().any(|it| !texts.is_repeated(it) && script::calls_time(it))
    }

    /// See [`Operation::uses_time`](crate::Operation::uses_time).
    #[must_use]
    pub fn uses_time(&self) -> bool {
        self.commands.iter().any(Command::uses_time)
    }

    /// See [`Operation::passes_over_value`](crate::Operation::passes_over_value).
    #[must_use]
    pub fn passes_over_values(&self) -> Option<usize> {
        self.commands.iter().map(Command::passes_over_value).sum()
    }

    /// See [`Operation::is_independent_of_size`](crate::Operation::is_independent_of_size).
    #[must_use]
    pub fn is_independent_of_size(&self) -> bool {
        self.commands.iter().all(Command::is_independent_of_size)
    }

    /// Whether one of its commands returns the union of sets.
    #[must_use]
    pub fn has_union(&self) -> bool {
        self.commands.iter().any(|it| matches!(it.spec().name(), "sunion" | "zunion"))
    }

    /// The client and the script whose share of the workers it uses.
    #[must_use]
    pub fn workload(&self) -> Workload {
        Workload::of(&self.commands)
    }

    /// Applies the commands to the keys, whose values `current` returns. A command that fails changes nothing, and the later ones still
    /// run, unless it has failed at a size limit that Redis does not have. This does not check the [watches](Self::watches).
    #[must_use]
    pub fn apply(
        &self,
        current: &dyn Fn(&Key) -> Option<Value>,
        environment: &Environment<'_>,
    ) -> MultiOutcome {
        let mut keys = AllKeys::new(self, current, environment);
        let limit = ReplyLimit {
            max_bytes: environment.limits.reply_bytes(),
            error: Self::TOO_LARGE,
            is_batch: self.grouping != Grouping::Request,
        };
        let time_factor = environment.limits.time_factor();
        let replies = run_commands(&self.commands, limit, time_factor, environment, |command| {
            let result = match command.spec().family() {
                Family::Script => script::eval(&mut keys, command, time_factor, environment),
                _ => keys.execute(command),
            };
            match result {
                _ if keys.is_too_large() => Err(Self::TOO_LARGE),
                Ok(reply) if !keys.keep(&reply) => Err(error::RESULT_TOO_LARGE),
                result => result.or_else(|it| it.into_reply_among(self.commands.len())),
            }
        });
        let replies = keys.unlisted().map_or(replies, Err);
        MultiOutcome { replies, keys: keys.into_changes() }
    }
}

impl Scope {
    /// Adds the keys that a command names.
    fn add_keys(&self, command: &Command, keys: &mut Vec<(Key, KeyAccess)>) {
        let spec = command.spec();
        let name = command.spec().name();
        let may_write = spec.is_write() && self.rights.may_write;
        let reads_value = match name {
            "exists" | "touch" | "del" | "unlink" => false,
            "mset" | "msetnx" | "setex" | "psetex" | "setnx" => false,
            "set" => string::returns_old_value(&command.args()[2..]),
            _ => true,
        };
        for (index, key) in command.stored_keys(self.database).enumerate() {
            // Each of the keys that a `DEL` or a pop names is often absent, and is then not written.
            let (expects_write, may_grow) = match name {
                "del" | "unlink" | "lmpop" | "zmpop" => (false, false),
                "blmove" | "brpoplpush" => (true, index == 1),
                _ if spec.is_blocking() => (false, false),
                "eval" => (true, false),
                "copy" => (index == 1, index == 1),
                "rename" => (true, false),
                "renamenx" | "move" | "smove" | "lmove" | "rpoplpush" => (true, index == 1),
                _ if spec.keys_handler.is_some() && name != "msetnx" => (index == 0, index == 0),
                _ => (true, command.may_grow()),
            };
            let new_value = match name {
                "mset" | "msetnx" => command.args().get(2 + 2 * index),
                "set" => command.args().get(2),
                "setex" | "psetex" => command.args().get(3),
                _ => None,
            };
            let access = KeyAccess {
                expects_write: may_write && expects_write,
                may_grow: may_write && may_grow,
                reads_value,
                set_bytes: new_value.map_or(0, Bytes::len),
            };
            keys.extend(key.ok().map(|key| (key, access)));
        }
    }
}

impl KeyAccess {
    const fn add(&mut self, later: Self) {
        self.expects_write |= later.expects_write;
        self.may_grow |= later.may_grow;
        self.reads_value |= later.reads_value;
        if later.set_bytes > 0 {
            self.set_bytes = later.set_bytes;
        }
    }
}
