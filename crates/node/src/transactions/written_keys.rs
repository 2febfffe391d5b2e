//! Which of its declared keys a script usually writes.
//!
//! Libraries declare every key that a script may need. A lock and its release are two synced rounds, so an attempt only reads the
//! keys that recent runs have not written. If it writes one after all, that costs another pass.

use std::collections::BTreeMap;

use quorate_record::Key;

use crate::{request::program::Program, transactions::program::KeyUse};

const MAX_SCRIPTS: usize = 1_024;
/// Further keys of a script are always locked.
const MAX_KEYS: usize = 32;

/// By the hash of a script, and for each of its keys: one bit for each of its last eight runs with writes.
#[derive(Debug, Default)]
pub(super) struct WrittenKeys(BTreeMap<u64, [u8; MAX_KEYS]>);

impl WrittenKeys {
    /// Notes a run that has written something. `used` has its keys, each with whether it was written.
    pub(super) fn learn(&mut self, program: &Program, used: &[(Key, bool)]) {
        let Some((script, declared)) = sole_script(program) else { return };
        if self.0.len() >= MAX_SCRIPTS && !self.0.contains_key(&script) {
            self.0.clear();
        }
        for (runs, key) in self.0.entry(script).or_default().iter_mut().zip(declared) {
            *runs = *runs << 1 | u8::from(used.iter().any(|it| it.1 && it.0 == key));
        }
    }

    /// Marks the keys of a new transaction that need no lock. One key keeps its lock, so that it still starts with a journal.
    pub(super) fn predict(&self, program: &Program, keys: &mut BTreeMap<Key, KeyUse>) {
        let Some((script, declared)) = sole_script(program) else { return };
        let Some(history) = self.0.get(&script) else { return };
        let (mut unwritten, written): (Vec<_>, Vec<_>) =
            history.iter().zip(declared).partition(|(runs, _)| **runs == 0);
        // A script may declare one key twice.
        unwritten.retain(|(_, key)| !written.iter().any(|it| it.1 == *key));
        let locked = written.first().or(unwritten.first()).map(|it| &it.1);
        for (_, key) in unwritten.iter().filter(|it| Some(&it.1) != locked) {
            keys.entry(key.clone()).and_modify(|it| it.writes = false);
        }
    }
}

/// The hash and the declared keys of a script that is the only command of its transaction.
fn sole_script(program: &Program) -> Option<(u64, impl Iterator<Item = Key>)> {
    let (text, keys) = program.redis()?.sole_script()?;
    Some((quorate_ring::token(text), keys))
}

#[cfg(test)]
mod tests {
    use quorate_redis::{Command, Database, MultiOperation, Rights};

    use super::*;
    use crate::{api::delegation::Body, testing::key};

    fn program(line: &str) -> Program {
        let command = Command::new(line.split(' ').map(|it| it.to_owned().into()).collect());
        let scope = (Database::default(), Rights { prefix: "".into(), may_write: true });
        let operation = MultiOperation::new(scope, vec![command.unwrap()], Vec::new());
        Program::new(Body::Redis(operation.into()))
    }

    fn locked(history: &WrittenKeys, line: &str) -> Vec<Key> {
        let mut keys = program(line).keys();
        history.predict(&program(line), &mut keys);
        keys.into_iter().filter(|(_, it)| it.writes).map(|(key, _)| key).collect()
    }

    #[test]
    fn a_script_locks_the_keys_at_the_positions_that_its_last_runs_have_written() {
        let mut history = WrittenKeys::default();
        let script = program("EVAL one 3 a b c");
        history.learn(&script, &[(key("c"), true), (key("a"), false)]);
        assert_eq!(locked(&history, "EVAL one 3 x y z"), [key("z")]);
        assert_eq!(locked(&history, "EVAL one 3 x y x"), [key("x")]);
        assert_eq!(locked(&history, "EVAL other 2 x y"), [key("x"), key("y")]);
        for expected in [&["y", "z"][..]; 7].into_iter().chain([&["y"][..]]) {
            history.learn(&script, &[(key("b"), true)]);
            let expected = Vec::from_iter(expected.iter().map(|it| key(it)));
            assert_eq!(locked(&history, "EVAL one 3 x y z"), expected);
        }
    }

    #[test]
    fn a_script_that_writes_only_keys_that_it_finds_still_locks_one() {
        let mut history = WrittenKeys::default();
        history.learn(&program("EVAL one 2 a b"), &[(key("found"), true)]);
        assert_eq!(locked(&history, "EVAL one 2 x y"), [key("x")]);
    }
}
