//! The commands for one key, and their effect on its value.

use bytes::Bytes;

use crate::{
    Command, Reply, Value, error,
    family::{KeyState, string},
};

/// Commands that apply to one key, in order and as one atomic step.
///
/// An operation is only data. To send it to another node, send its key and the
/// [arguments](Command::args) of its commands.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    key: Bytes,
    pub(crate) commands: Vec<Command>,
}

/// The result of applying an [`Operation`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Outcome {
    /// The write that must be stored before the replies are sent.
    pub change: Change,
    /// One reply for each command.
    pub replies: Vec<Reply>,
}

/// The effect of an [`Operation`] on its key.
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// No command has written the key.
    Keep,
    /// The key has this value. It may equal the old one, and still counts as a change for `WATCH`.
    Put(Value),
    /// The key is deleted.
    Delete,
}

impl Operation {
    /// An operation from its parts, for example after they were received from another node.
    ///
    /// # Errors
    /// The reply for a command that this crate does not execute, or that does not have `key` as its
    /// only key. A [`Plan`](crate::Plan) divides commands with several keys.
    pub fn new(key: Bytes, commands: Vec<Command>) -> Result<Self, Reply> {
        for command in &commands {
            if command.spec().handler.is_none() {
                return Err(not_for_one_key(command));
            }
            if !command.keys().eq([&key]) {
                return Err(error::fixed("CROSSSLOT an atomic operation can access only one key"));
            }
        }
        Ok(Self { key, commands })
    }

    pub(crate) const fn empty(key: Bytes) -> Self {
        Self { key, commands: Vec::new() }
    }

    /// The key, as the client has sent it. Its length is not checked.
    #[must_use]
    pub const fn key(&self) -> &Bytes {
        &self.key
    }

    /// The commands. There are none if a transaction only watches the key.
    #[must_use]
    pub fn commands(&self) -> &[Command] {
        &self.commands
    }

    /// Whether the change is [`Change::Keep`] for every value, so that a read is enough.
    #[must_use]
    pub fn is_read_only(&self) -> bool {
        !self.commands.iter().any(|command| command.spec().is_write())
    }

    /// Whether the outcome is the same for every value, as for a plain `SET`. The caller can then
    /// [apply](Self::apply) the operation to `None` instead of reading the key.
    #[must_use]
    pub fn is_blind_write(&self) -> bool {
        !self.commands.is_empty()
            && self.commands.iter().all(|command| match command.spec().name() {
                "set" => string::is_blind_set(&command.args()[2..]),
                name => matches!(name, "setex" | "psetex" | "mset"),
            })
    }

    /// Applies the commands to the current value of the key. A command that fails changes nothing,
    /// and the later ones still run.
    ///
    /// `now_ms` is in milliseconds since the Unix epoch, and a value that has expired by then counts
    /// as absent. `seed` determines which members `SPOP` removes. Equal arguments give an equal
    /// outcome on every platform.
    ///
    /// Each command on a collection takes time in proportion to the size of the whole collection.
    #[must_use]
    pub fn apply(&self, current: Option<Value>, now_ms: u64, seed: u64) -> Outcome {
        let mut state = KeyState::new(current, now_ms, seed);
        let replies = self.commands.iter().map(|command| state.execute(command)).collect();
        Outcome { change: state.into_change(), replies }
    }
}

pub(crate) fn not_for_one_key(command: &Command) -> Reply {
    error::formatted(format!("ERR '{}' is not a command for one key", command.spec().name()))
}
