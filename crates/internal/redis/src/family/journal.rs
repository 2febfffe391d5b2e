//! Undoes a script by repeating the writes that came before it.
//!
//! Few scripts are undone. A checkpoint before each would encode or copy the whole value, so the scripts of an operation share one.

use super::{Checkpoint, KeyState, keys};
use crate::{Command, Value};

/// Once the writes since the checkpoint exceed this size, the next script gets a new checkpoint.
const MAX_BYTES: usize = 256 << 10;

/// A checkpoint, and the writes since.
pub(super) struct Journal {
    start: Checkpoint,
    writes: Vec<Write>,
    /// The size of all writes. Those beyond [`MAX_BYTES`] are not recorded.
    bytes: usize,
}

enum Write {
    /// A command, with the state of the random generator before it.
    Command(Command, u64),
    Replacement(Option<Value>),
}

/// The number of writes in the journal when a script began.
#[derive(Clone, Copy)]
pub(crate) struct ScriptStart(usize);

impl KeyState {
    pub(crate) fn begin_script(&mut self) -> ScriptStart {
        if let Some(journal) = self.journal.as_ref().filter(|it| it.bytes <= MAX_BYTES) {
            return ScriptStart(journal.writes.len());
        }
        self.journal = Some(Journal { start: self.checkpoint(), writes: Vec::new(), bytes: 0 });
        ScriptStart(0)
    }

    /// Records a write that is about to run, if a script has run before it.
    pub(super) fn record_write(&mut self, command: &Command) {
        let Some(journal) = &mut self.journal else { return };
        journal.bytes += command.size_bytes();
        if journal.bytes <= MAX_BYTES {
            journal.writes.push(Write::Command(command.clone(), self.random_state));
        }
    }

    /// Like [`record_write`](Self::record_write), for a value that comes from other keys.
    pub(super) fn record_replacement(&mut self, value: Option<&Value>) {
        let Some(journal) = &mut self.journal else { return };
        journal.bytes += size_of::<Write>() + value.map_or(0, |it| it.bytes.len());
        if journal.bytes <= MAX_BYTES {
            journal.writes.push(Write::Replacement(value.cloned()));
        }
    }

    /// Returns to the state in which the latest script began.
    pub(crate) fn undo_script(&mut self, ScriptStart(count): ScriptStart) {
        let Journal { start, writes, .. } = self.journal.take().expect("a script has begun");
        let random_state = self.random_state;
        self.roll_back(start);
        for write in writes.into_iter().take(count) {
            match write {
                Write::Command(command, random_state) => {
                    self.random_state = random_state;
                    _ = keys::execute(self, &command);
                }
                Write::Replacement(value) => self.replace(value),
            }
        }
        self.random_state = random_state;
    }
}
