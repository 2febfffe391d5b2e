//! One token overloads a node, while another sends a few requests.

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed},
    thread,
};

use quorate_tests::{
    Cluster, Node, PATIENCE, Reply, ReservedCore, now, request_with,
    resp::{Connection, words},
};
use serde_json::json;

const MAX_IN_FLIGHT: usize = 64;
/// With their pipelines and batches, these clients ask for more than ten times [`MAX_IN_FLIGHT`] at once.
const CLIENTS: usize = 60;
const BATCH_ITEMS: usize = 48;
/// A pipeline is slowed down instead of rejected, so a long one could outlast the patience of its client.
const PIPELINE_ITEMS: usize = 8;
const SCRIPT: &str = "redis.call('INCR',KEYS[1])return(redis.call('INCR',KEYS[2]))";

#[derive(Clone, Copy, Debug)]
enum Kind {
    Put,
    Batch,
    Pipeline,
    Script,
}

const KINDS: [Kind; 4] = [Kind::Put, Kind::Batch, Kind::Pipeline, Kind::Script];

struct Client<'a> {
    node: &'a Node,
    authorization: String,
    redis: Connection,
    prefix: String,
}

impl<'a> Client<'a> {
    fn new(node: &'a Node, token: &str, number: usize) -> Self {
        let mut redis = node.redis();
        redis.expect(&format!("AUTH {token}"), "+OK");
        let authorization = format!("Authorization: Bearer {token}");
        Self { node, authorization, redis, prefix: format!("{token}{number}") }
    }

    /// Returns the first error. A batch must succeed or fail as a whole.
    fn send(&mut self, kind: Kind, items: usize) -> Result<(), String> {
        let prefix = &self.prefix;
        let keys = (0..items).map(|it| format!("{prefix}-{it}"));
        let commands = match kind {
            Kind::Put => return self.request("PUT", &format!("/kv/{prefix}"), "1").map(drop),
            Kind::Batch => {
                let items: Vec<_> =
                    keys.map(|key| json!({"op": "put", "key": key, "value": ""})).collect();
                let reply =
                    self.request("POST", "/batch", &json!({ "items": items }).to_string())?.json();
                assert!(
                    (0..items.len()).all(|it| reply["results"][it]["status"] == 204),
                    "{reply}"
                );
                return Ok(());
            }
            Kind::Pipeline => keys.map(|key| words(&format!("SET {key} 1"))).collect(),
            Kind::Script => vec![words(&format!("EVAL {SCRIPT} 2 {prefix}-a {prefix}-b"))],
        };
        let error = self.redis.pipeline(&commands).into_iter().find(|it| it.kind == b'-');
        error.map_or(Ok(()), |it| Err(it.to_string()))
    }

    fn request(&self, method: &str, path: &str, body: &str) -> Result<Reply, String> {
        let headers = [self.authorization.as_str()];
        let reply =
            request_with(self.node.addr(), method, path, &headers, body.as_bytes()).unwrap();
        if reply.status < 300 { Ok(reply) } else { Err(reply.text()) }
    }
}

#[test]
fn p8_an_overload_by_one_token_fails_no_request_of_another_and_no_part_of_a_batch() {
    let _core = ReservedCore::wait();
    // The limit causes the overload, so that the speed of the machine does not matter.
    let cluster = Cluster::of(3)
        .redis()
        .field("sync", "os")
        .field("max_in_flight", MAX_IN_FLIGHT)
        .field("timeout_ms", 10_000)
        .field("client_auth", "token")
        .field("client_tokens", json!(["heavy", "light"]))
        .start();
    let node = cluster.node("n1");
    let mut light = Client::new(node, "light", 0);
    assert_eq!(
        light.send(Kind::Pipeline, MAX_IN_FLIGHT),
        Ok(()),
        "a token that is alone gets all slots"
    );

    let is_done = &AtomicBool::new(false);
    let rejections = &AtomicUsize::new(0);
    thread::scope(|scope| {
        for (number, kind) in (0..CLIENTS).zip(KINDS.into_iter().cycle()) {
            let mut heavy = Client::new(node, "heavy", number);
            let items = if matches!(kind, Kind::Batch) { BATCH_ITEMS } else { PIPELINE_ITEMS };
            scope.spawn(move || {
                while !is_done.load(Relaxed) {
                    rejections.fetch_add(heavy.send(kind, items).is_err().into(), Relaxed);
                }
            });
        }
        let light = scope.spawn(|| {
            for _ in 0..10 {
                let before = rejections.load(Relaxed);
                let deadline = now() + PATIENCE;
                while rejections.load(Relaxed) == before {
                    assert!(now() < deadline, "the node is not overloaded");
                    for kind in KINDS {
                        assert_eq!(light.send(kind, 2), Ok(()), "{kind:?}");
                    }
                }
            }
        });
        let result = light.join();
        is_done.store(true, Relaxed);
        result.unwrap();
    });
}
