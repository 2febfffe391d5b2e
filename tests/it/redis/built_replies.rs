//! Short scripts with large replies, on nodes that have little memory.

use std::thread;

use quorate_tests::{
    Builder, ReservedCore,
    resp::{multibulk, words},
};

use super::cluster_of;

const LIMIT_MIB: usize = 320;

fn small_nodes(count: usize) -> Builder {
    cluster_of(count).field("max_memory_bytes", LIMIT_MIB << 20).field("timeout_ms", 60_000)
}

#[test]
#[ignore = "slow"]
fn p8_clients_that_do_not_read_the_replies_of_scripts_are_disconnected_within_the_memory_limit() {
    let _core = ReservedCore::wait();
    for (name, keys) in [("EVAL", "1 a#"), ("EVAL_RO", "1 a#"), ("EVAL", "0"), ("EVAL", "2 a b")] {
        let cluster = small_nodes(1).start();
        let node = cluster.node("n1");
        let mut clients: Vec<_> = (0..100).map(|_| node.redis()).collect();
        for (number, redis) in clients.iter_mut().enumerate() {
            let line = format!("{name} return(string.rep('x',4e6)) {keys}");
            redis.send(&multibulk(&words(&line.replace('#', &number.to_string()))));
        }
        node.wait_for_log("closing a Redis connection: the node is short of memory");
        node.redis().expect("EVAL return(redis.call('INCR',KEYS[1])) 1 other", ":1");

        // The first reply of each remaining client is that of its script.
        let lengths: Vec<_> = thread::scope(|scope| {
            let readers: Vec<_> = clients
                .into_iter()
                .map(|mut redis| {
                    scope.spawn(move || redis.try_call(&["PING"]).map(|it| it.text.len()))
                })
                .collect();
            readers.into_iter().filter_map(|it| it.join().unwrap().ok()).collect()
        });
        assert!(lengths.contains(&4_000_000), "{name} {keys}: {lengths:?}");
        #[cfg(target_os = "linux")]
        assert!(crate::memory::peak_mib(node) <= LIMIT_MIB, "{name} {keys}");
    }
}

#[test]
#[ignore = "slow"]
fn a_client_that_reads_gets_more_replies_than_fit_at_once_and_each_script_writes_once() {
    const COUNT: usize = 30;
    let _core = ReservedCore::wait();
    let one_process = small_nodes(2).nodes_per_process(2).field("n", 1).field("r", 1).field("w", 1);
    for builder in [small_nodes(3), one_process] {
        let cluster = builder.start();
        let mut redis = cluster.node("n1").redis();
        for (name, command, keys, sum) in [
            ("EVAL", "INCR", "1 a#", "1"),
            ("EVAL", "INCR", "2 a# b#", "2"),
            ("EVAL_RO", "GET", "1 a#", "2"),
        ] {
            let script = format!("return{{redis.call('{command}',KEYS[1]),string.rep('x',2e6)}}");
            let line = format!("{name} {script} {keys}");
            let requests: Vec<_> =
                (0..COUNT).map(|it| words(&line.replace('#', &it.to_string()))).collect();
            for reply in redis.pipeline(&requests) {
                assert_eq!(reply.items.len(), 2, "{line}: {reply}");
                assert_eq!(reply.items[0].text, sum, "{line}");
                assert_eq!(reply.items[1].text.len(), 2_000_000);
            }
        }
    }
}
