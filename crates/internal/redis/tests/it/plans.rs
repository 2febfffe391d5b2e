//! The rules for commands and transactions with several keys.

use bytes::Bytes;
use quorate_redis::{Command, Plan, Reply, Transaction};

use crate::frame::words;

fn plan(lines: &[&str], watched: &[&'static str], split_any: bool) -> Result<Plan, String> {
    let mut transaction = Transaction::default();
    for line in lines {
        transaction.queue(Command::new(words(line)));
    }
    let watched: Vec<_> = watched.iter().map(|key| Bytes::from(*key)).collect();
    transaction.plan(&watched, split_any).map_err(|reply| format!("{reply:?}"))
}

/// The key and the number of commands of each operation.
fn shape(plan: &Plan) -> Vec<(&str, usize)> {
    let operations = plan.operations().iter();
    operations.map(|it| (str::from_utf8(it.key()).unwrap(), it.commands().len())).collect()
}

#[test]
fn a_transaction_on_one_key_is_one_operation() {
    for watched in [&[][..], &["a"], &["a", "a"]] {
        let plan = plan(&["INCR a", "PING", "DEL a a", "SET a 1 NX"], watched, false).unwrap();
        assert_eq!(shape(&plan), [("a", 4)]);
    }
}

#[test]
fn reads_plain_writes_and_deletes_are_split_in_order_of_first_mention() {
    let lines =
        ["SET b nx EX 9", "MSET a 1 b 2", "EXPIRE a 9 NX", "HGETALL c", "UNLINK c", "SETEX a 9 v"];
    assert_eq!(shape(&plan(&lines, &[], false).unwrap()), [("b", 2), ("a", 3), ("c", 2)]);
}

#[test]
fn other_transactions_with_several_keys_need_the_setting() {
    for write in ["INCRBY b 1", "SET b 1 NX", "SET b 1 xx", "SETNX b 1", "GETDEL b", "HSET b f v"] {
        let error = plan(&["GET a", write], &[], false).unwrap_err();
        assert!(error.contains("CROSSSLOT") && error.contains("redis_split_transactions"));
        assert_eq!(shape(&plan(&["GET a", write], &[], true).unwrap()), [("a", 1), ("b", 1)]);
    }
}

#[test]
fn hash_tags_have_no_effect() {
    assert!(plan(&["INCR {t}a", "INCR {t}b"], &[], false).unwrap_err().contains("CROSSSLOT"));
}

#[test]
fn watching_another_key_fails_even_with_the_setting() {
    for (line, watched) in [("GET b", &["a"][..]), ("MGET a b", &["a"]), ("PING", &["a", "b"])] {
        assert!(plan(&[line], watched, true).unwrap_err().contains("CROSSSLOT"));
    }
}

#[test]
fn a_watched_key_has_an_operation_even_without_commands() {
    assert_eq!(shape(&plan(&[], &["a"], false).unwrap()), [("a", 0)]);
}

#[test]
fn commands_that_cannot_be_planned_abort_the_transaction() {
    for line in ["RENAME a b", "FLUSHDB", "SELECT 1", "SCRIPT FLUSH", "PUBLISH c m", "GET"] {
        assert!(plan(&["SET a 1", line], &[], true).unwrap_err().contains("EXECABORT"), "{line}");
    }
    assert!(Plan::new(Command::new(words("RENAME a b")).unwrap()).is_err());
}

#[test]
fn an_error_for_one_key_is_the_reply_to_the_command() {
    let plan = Plan::new(Command::new(words("DEL a b c")).unwrap()).unwrap();
    let error = Reply::Error("INDETERMINATE timeout".into());
    let replies = vec![vec![Reply::Integer(1)], vec![error.clone()], vec![Reply::Integer(1)]];
    assert_eq!(plan.reply(replies, |_| unreachable!()), error);
}
