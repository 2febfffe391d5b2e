//! Recognizes the runs of a cached script, which share the memory of its text.
//!
//! A transaction can run one script thousands of times, as a BullMQ flow does for its jobs. The text is then counted and searched once.

use std::collections::BTreeSet;

use crate::Command;

/// The addresses and lengths of the texts so far. Their commands must outlive it.
#[derive(Clone, Debug, Default)]
pub(crate) struct ScriptTexts(BTreeSet<(usize, usize)>);

impl ScriptTexts {
    /// Adds a command, and returns whether it runs the text of an earlier one.
    pub(crate) fn is_repeated(&mut self, command: &Command) -> bool {
        let text = command.is_script().then(|| &command.args()[1]);
        text.is_some_and(|it| !self.0.insert((it.as_ptr().addr(), it.len())))
    }

    /// Adds a command, and returns the memory that it needs besides that of the earlier ones.
    pub(crate) fn added_bytes(&mut self, command: &Command) -> usize {
        command.size_bytes() - if self.is_repeated(command) { command.args()[1].len() } else { 0 }
    }
}
