//! Scripts, rights and limits in transactions.

use std::{cell::Cell, time::Duration};

use bytes::Bytes;
use quorate_redis::{Command, Environment, MultiOperation, Rights, TransactionLimits};

use crate::{frame::words, server::Server};

#[test]
fn a_script_that_has_used_another_key_is_a_transaction_from_then_on() {
    let mut server = Server::default();
    server.run("MULTI; INCR a; EVAL INCR_a+INCR_b 1 a; EXEC");
    assert_eq!((server.text("a"), server.text("b")), (Some("2"), Some("1")));
    server.run("EVAL INCR_a+INCR_b 1 a; EVAL INCR_a+INCR_b 1 a");
    assert_eq!(server.transactions, [2, 2]);
}

#[test]
fn a_token_limits_the_keys_that_a_script_finds() {
    let mut server = Server::default();
    server.client.prefix = "app/";
    for script in ["GET_secret", "SET_secret_1", "COPY_secret_app/a", "MGET_app/a_secret"] {
        assert!(server.run(&format!("EVAL {script} 1 app/a")).contains("NOPERM"), "{script}");
    }
    server.client.is_read_only = true;
    assert!(server.run("EVAL SET_app/b_1 0").contains("NOPERM"));
    assert!(server.run("EVAL GET_app/b 0").contains("OK") && server.values.is_empty());
}

#[test]
fn a_script_that_stops_at_a_limit_leaves_all_keys_as_it_found_them() {
    let mut server = Server::default();
    let script = "RENAME_a_c+LMOVE_l_m_LEFT_LEFT+SUNIONSTORE_b_s+SORT_a";
    server.run(&format!(
        "MULTI; SET a 1; RPUSH l x; SADD s y; EVAL COPY_a_b 0; EVAL {script} 0; EXEC"
    ));
    assert_eq!(
        (server.text("a"), server.text("b"), server.text("c")),
        (Some("1"), Some("1"), None)
    );
    assert_eq!(server.values.len(), 4);
}

#[test]
#[ignore = "slow"]
fn a_transaction_beyond_a_limit_writes_nothing() {
    let mut server = Server::default();
    let many: Vec<_> = (0..40_961).map(|it| format!("SET_k{it}_1")).collect();
    let large: Vec<_> = (0..9).map(|it| format!("SETRANGE_k{it}_4000000_x")).collect();
    for script in [many, large] {
        assert!(
            server.run(&format!("EVAL {} 0", script.join("+"))).contains("max_transaction_bytes")
        );
    }
    assert!(server.values.is_empty());
}

#[test]
fn a_command_that_fails_at_a_size_limit_aborts_its_transaction() {
    let mut server = Server::default();
    let half = "x".repeat(600_000);
    server.run(&format!("SET todo 1; RPUSH done {half}"));
    let reply = server.run(&format!("MULTI; DEL todo; RPUSH done {half}; EXEC"));
    assert!(reply.contains("collection would exceed"), "{reply}");
    assert_eq!(server.text("todo"), Some("1"));
}

#[test]
fn each_size_limit_aborts_a_transaction_also_from_a_script() {
    let long = "x".repeat(5_000);
    let half = "x".repeat(600_000);
    let repeated = format!("SUNION{}", "_s".repeat(2_000));
    for (command, expected) in [
        ("SETRANGE a 100000000 x".to_owned(), "string exceeds"),
        ("EVAL SETRANGE_a_100000000_x 0".to_owned(), "string exceeds"),
        (format!("HSET h g {half}"), "collection would exceed"),
        ("SUNIONSTORE u s t".to_owned(), "collection would exceed"),
        (format!("HSCAN h 0 MATCH {long}"), "pattern is longer"),
        (format!("EVAL GET_{long} 0"), "the key has 5000 bytes"),
        (format!("EVAL {repeated} 0"), "can repeat its keys"),
    ] {
        let mut server = Server::default();
        server.run(&format!("SET todo 1; HSET h f {half}; SADD s {half}; SADD t y{half}"));
        let reply = server.run(&format!("MULTI; DEL todo; {command}; EXEC"));
        assert!(reply.contains(expected), "{expected}: {reply}");
        assert_eq!(server.text("todo"), Some("1"), "{expected}");
    }
}

fn server_with_limit(bytes: usize) -> Server {
    let mut server = Server::default();
    server.limits = TransactionLimits::new(bytes);
    server.has_pages = true;
    server
}

#[test]
fn an_operation_with_a_large_root_or_reply_runs_once_as_a_transaction() {
    let elements = format!(" {}", "x".repeat(1 << 20)).repeat(9);
    let mut server = server_with_limit(16 << 20);
    let lines = format!("RPUSH l{elements}; LLEN l");
    let replies = server.run_in_order(&lines, std::iter::empty());
    assert!(replies.iter().all(|it| it.contains('9') && !it.contains("ERR")), "{replies:?}");
    assert!(server.run("LRANGE l 0 -1").len() > 9 << 20);
    let script = format!("RPUSH{}", format!(" m{elements}").replace(' ', "_"));
    assert!(server.run(&format!("EVAL {script} 1 m")).contains("OK"));
    assert_eq!(server.transactions, [1, 1, 1]);
}

#[test]
fn a_copy_is_limited_by_the_setting() {
    let elements = format!(" {}", "x".repeat(1 << 20)).repeat(9);
    let mut server = server_with_limit(16 << 20);
    server.run(&format!("RPUSH l{elements}; COPY l a"));
    server.limits = TransactionLimits::MIN;
    assert!(server.run("COPY l b").contains("max_transaction_bytes"));
    assert_eq!(server.values.len(), 2);
}

#[test]
fn a_hash_or_sorted_set_takes_any_job_of_a_list_with_its_envelope() {
    const MIB: usize = 1 << 20;
    for (start, max_bytes) in [("RPUSH k", MIB), ("ZADD k 1", MIB + 512), ("HSET k f", 8 * MIB)] {
        for (bytes, fits) in [(max_bytes, true), (max_bytes + 1, false)] {
            let mut server = server_with_limit(16 * MIB);
            server.run(&format!("{start} {}", "x".repeat(bytes)));
            assert_eq!(server.values.len(), usize::from(fits), "{start} with {bytes} bytes");
        }
    }
}

#[test]
fn a_transaction_is_limited_by_its_cpu_time_and_not_by_the_wall_clock() {
    let commands = vec![Command::new(words("INCR k")).unwrap(); 2];
    let rights = Rights { prefix: Bytes::new(), may_write: true };
    let operation = MultiOperation::new((Default::default(), rights), commands, Vec::new());
    for (cpu_step_ms, bytes, fits) in
        [(1, 8 << 20, true), (700, 8 << 20, false), (700, 32 << 20, true)]
    {
        let [wall_ms, cpu_ms] = [0, 0].map(Cell::new);
        let elapsed = || Duration::from_millis(wall_ms.replace(wall_ms.get() + 5_000));
        let cpu_time = || Duration::from_millis(cpu_ms.replace(cpu_ms.get() + cpu_step_ms));
        let mut environment = Environment::new(0, 0);
        environment.elapsed = &elapsed;
        environment.cpu_time = Some(&cpu_time);
        environment.limits = TransactionLimits::new(bytes);
        assert_eq!(operation.apply(&|_| None, &environment).replies.is_ok(), fits);
    }
}
