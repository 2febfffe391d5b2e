//! All kinds of request on the same keys, during a rolling upgrade and `upgrade finish`.

use std::{
    sync::{
        RwLock,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    thread,
    time::Duration,
};

use quorate_client::{
    BatchItem, Client, ClientOptions, Expires, GetOptions, PutOptions, Quorums, TransactionItem,
};
use quorate_tests::{
    Cluster, PATIENCE, earlier_release, eventually, resp::Connection, run, run_in,
};

use super::{StopOnDrop, newest_level, set_program, start_release, start_release_with};
use crate::moves::wait_until_all_are_connected;

const IDS: [&str; 3] = ["n1", "n2", "n3"];
const KEYS: [&str; 2] = ["a", "b"];
const TIMEOUT: Duration = Duration::from_secs(20);

/// Keeps plain writes from racing with other writes, because that can leave a conditional write or an update indeterminate at any
/// level (P13). All other requests run concurrently.
#[derive(Default)]
struct WriteOrder {
    lock: tokio::sync::RwLock<()>,
    are_defaults_atomic: AtomicBool,
}

/// The clients of one node.
struct Clients {
    default: Client,
    plain: Client,
    redis: Connection,
}

impl Clients {
    /// Sends one request of each kind. All values are integers, so that the updates apply.
    async fn send_all(&mut self, [key, other]: [&str; 2], order: &WriteOrder) {
        let (client, bytes) = (&self.default, key.as_bytes());
        let (put, get) = (PutOptions::default(), GetOptions::default());
        let is_put_atomic = order.are_defaults_atomic.load(Ordering::Relaxed);
        let alone = order.lock.write().await;
        self.plain.put(bytes, "1", &put).await.expect("plain PUT");
        if !is_put_atomic {
            client.put(bytes, "1", &put).await.expect("PUT");
        }
        drop(alone);
        let _together = order.lock.read().await;
        if is_put_atomic {
            client.put(bytes, "1", &put).await.expect("PUT");
        }
        self.plain.get(bytes, &get).await.expect("plain GET").expect("nothing deletes the key");
        let found = client.get(bytes, &get).await.expect("GET").expect("nothing deletes the key");
        let _may_be_refused =
            client.replace(bytes, &found.version, "2", &put).await.expect("If-Match");
        client.add(bytes, 1, Expires::Never, &put).await.expect("add");
        let transfer = [(key, -1), (other, 1)]
            .map(|(key, by)| TransactionItem::add(key.as_bytes(), by, Expires::Never));
        client.transaction(transfer, &put).await.expect("transaction");
        let gets = KEYS.map(|key| BatchItem::get(key.as_bytes()));
        let results = client.batch(gets, &put).await.expect("batch");
        assert!(results.iter().all(|it| it.status == 200), "{results:?}");
        for command in [format!("INCR {key}"), format!("GET {key}")] {
            let reply = String::from_utf8_lossy(&self.redis.run(&command).text).into_owned();
            assert!(reply.parse::<i64>().is_ok(), "{command}: {reply}");
        }
        assert_eq!(self.redis.run(&format!("SET {key} 3")).text, "OK");
    }
}

#[test]
fn no_request_of_any_kind_fails_during_a_rolling_upgrade_and_its_finish() {
    let Some(earlier) = earlier_release() else { return };
    if newest_level(start_release(&earlier).node("n1")) < 6 {
        return; // this release has no transactions
    }
    let builder = Cluster::of(3).redis().field("timeout_ms", 10_000);
    let mut cluster = start_release_with(&earlier, builder);
    let has_level = |cluster: &Cluster, level: u64| {
        cluster.nodes().iter().all(|it| it.json("/admin/status")["level"] == level)
    };
    let level = newest_level(cluster.node("n1"));
    eventually("the level rises", PATIENCE, || has_level(&cluster, level));

    // A Redis connection does not fail over, so the clients of a node pause while it restarts. The others continue.
    let (gates, rounds) = (IDS.map(|_| RwLock::new(())), IDS.map(|_| AtomicUsize::new(0)));
    let (stop, order) = (AtomicBool::new(false), WriteOrder::default());
    let addrs = IDS.map(|id| (cluster.node(id).addr(), cluster.node(id).redis_addr()));
    let work = |index: usize| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let (addr, redis_addr) = addrs[index];
        let client = |plain| {
            let options =
                ClientOptions { timeout: TIMEOUT, retries: 0, ..ClientOptions::default() };
            let mut quorums = Quorums::default();
            quorums.plain = plain;
            Client::fixed([addr], options).unwrap().with_quorums(quorums)
        };
        while !stop.load(Ordering::Relaxed) {
            let _running = gates[index].read().unwrap();
            let redis = Connection::open(redis_addr, TIMEOUT).unwrap();
            let mut clients = Clients { default: client(false), plain: client(true), redis };
            let mut keys = KEYS;
            keys.rotate_left(rounds[index].load(Ordering::Relaxed) % 2);
            runtime.block_on(clients.send_all(keys, &order));
            rounds[index].fetch_add(1, Ordering::Relaxed);
        }
    };
    thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        let workers = [0, 1, 2].map(|index| scope.spawn(move || work(index)));
        let wait_for_load = || {
            let counts = || rounds.each_ref().map(|it| it.load(Ordering::Relaxed));
            let before = counts();
            eventually("clients are served", PATIENCE, || {
                assert!(!workers.iter().any(|it| it.is_finished()), "a request failed");
                counts().into_iter().zip(before).all(|(now, before)| now >= before + 10)
            });
        };
        for (id, gate) in IDS.into_iter().zip(&gates) {
            wait_for_load();
            let _paused = gate.write().unwrap();
            cluster.stop(id);
            set_program(&mut cluster, id, None);
            cluster.start(id);
            wait_until_all_are_connected(&cluster);
        }
        wait_for_load();
        assert!(has_level(&cluster, level), "the level rises only on request");
        let finished = run_in(cluster.folder(), &["upgrade", "finish"], &[]);
        assert_eq!(finished.code, Some(0), "{finished:?}");
        let newest = newest_level(cluster.node("n1"));
        eventually("the level rises", PATIENCE, || has_level(&cluster, newest));
        order.are_defaults_atomic.store(true, Ordering::Relaxed);
        wait_for_load();
    });
}

#[test]
fn each_release_exports_the_cluster_of_the_other() {
    let Some(earlier) = earlier_release() else { return };
    let (old, new) = (start_release(&earlier), crate::transactions::start(Cluster::of(3)));
    if newest_level(old.node("n1")) < 6 {
        return;
    }
    let [old_addr, new_addr] = [&old, &new].map(|cluster| {
        KEYS.iter().for_each(|key| drop(cluster.node("n1").put(key, "meow").expect_status(204)));
        cluster.node("n1").addr().to_string()
    });
    let by_new = run(&["export", "--quick", "--node", &old_addr]);
    assert_eq!(by_new.stdout.matches("meow").count(), KEYS.len(), "{by_new:?}");
    let by_old = std::process::Command::new(earlier).args(["export", "--node", &new_addr]).output();
    let by_old = String::from_utf8(by_old.unwrap().stdout).unwrap();
    assert_eq!(by_old.matches("meow").count(), KEYS.len(), "{by_old}");
}
