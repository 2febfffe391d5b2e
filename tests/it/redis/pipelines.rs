//! The order of the commands in a pipeline.

use std::thread;

use quorate_tests::resp::words;

use super::cluster_of;

const CANCELLED: &str = "-TRYAGAIN an earlier command";

#[test]
fn commands_take_effect_in_order_across_keys() {
    let cluster = cluster_of(3).start();
    let mut clients = ["n1", "n2"].map(|id| cluster.node(id).redis());
    for round in 0..40 {
        // Only a longer pipeline becomes a transaction.
        let others = Vec::from_iter((0..round % 2 * 4).map(|it| format!("GET other{it}\r\n")));
        for (client, [own, foreign]) in clients.iter_mut().zip([["a", "b"], ["b", "a"]]) {
            client.send(
                format!("{}SET {own}{round} 1\r\nEXISTS {foreign}{round}\r\n", others.concat())
                    .as_bytes(),
            );
        }
        let seen = clients.each_mut().map(|client| {
            (0..=others.len()).for_each(|_| drop(client.reply()));
            client.reply().to_string()
        });
        assert!(seen.contains(&":1".to_owned()), "{seen:?}");
    }
}

#[test]
fn nothing_runs_after_a_command_that_only_quorate_rejects() {
    let cluster = cluster_of(1).field("max_value_bytes", 4096).start();
    let mut redis = cluster.node("n1").redis();
    let long = "x".repeat(5_000);
    for write in [format!("SET job {long}"), format!("APPEND job {long}"), format!("SET {long} 1")]
    {
        for later in ["SET later 1", "GET a", "PUBLISH news job", "MULTI; INCR later; EXEC"] {
            redis.expect(&format!("INCR a; INCR b; INCR c; {write}; {later}"), CANCELLED);
        }
    }
    redis.expect("MGET a b c later", "*4 $12 $12 $12 nil");
    redis.expect("SET text a; INCR text; INCR later", ":1");
}

#[test]
#[ignore = "slow"]
fn without_order_a_worker_finds_the_data_of_every_id_that_it_pops() {
    const BATCHES: usize = 10;
    const JOBS: usize = 10;
    let cluster = cluster_of(3).field("redis_ordered_pipelines", false).start();
    let mut producer = cluster.node("n1").redis();
    let mut worker = cluster.node("n2").redis();
    let data = "x".repeat(200_000);
    for batch in 0..BATCHES {
        let ids = Vec::from_iter((0..JOBS).map(|it| format!("job:{batch}:{it}")));
        let enqueue = |id| [format!("HSET {id} data {data}"), format!("RPUSH queue {id}")];
        let requests = Vec::from_iter(ids.iter().flat_map(enqueue).map(|it| words(&it)));
        thread::scope(|scope| {
            scope.spawn(|| {
                let replies = producer.pipeline(&requests);
                assert!(replies.iter().all(|it| it.to_string().starts_with(':')), "{replies:?}");
            });
            // The newest id has had the least time for its data.
            for _ in 0..JOBS {
                let popped = worker.run("BRPOP queue 0").to_string();
                let id = ids.iter().find(|id| popped.contains(*id)).expect("an id of this batch");
                worker.expect(&format!("EXISTS {id}"), ":1");
            }
        });
    }
}

#[test]
fn without_order_a_rejected_write_stops_only_the_announcements_of_its_pipeline() {
    let cluster = cluster_of(1)
        .field("max_value_bytes", 4096)
        .field("redis_ordered_pipelines", false)
        .start();
    let mut redis = cluster.node("n1").redis();
    let long = "x".repeat(5_000);
    for write in [format!("SET job {long}"), format!("APPEND job {long}"), format!("SET {long} 1")]
    {
        for announcement in ["RPUSH queue job", "PUBLISH news job", "MULTI; RPUSH queue job; EXEC"]
        {
            redis.expect(&format!("{write}; {announcement}"), CANCELLED);
        }
        redis.expect(&format!("{write}; SET other 1"), "+OK");
        // The client has seen the error by now.
        redis.expect("RPUSH queue job", ":1");
        redis.expect("DEL queue", ":1");
    }
    redis.expect("SET text a; INCR text; RPUSH queue job", ":1");
}
