//! A rolling upgrade from an earlier release under load, and the downgrade.

mod mixed_load;

use std::{
    sync::atomic::{AtomicBool, AtomicUsize, Ordering},
    thread,
};

use quorate_client::{Client, ClientError, ClientOptions, GetOptions, PutOptions};
use quorate_storage::{LevelNote, RealFs};
use quorate_tests::{Builder, Cluster, Node, PATIENCE, earlier_release, eventually, run};

use crate::{
    moves::wait_until_all_are_connected, siblings::wait_for_siblings,
    transactions::wait_for_newest_level,
};

const CLIENTS: usize = 8;
const KEYS_OF_A_CLIENT: usize = 50;

/// Writes increasing numbers to the keys of one client and reads each back, until `stop` is set. Returns the last
/// number of each key.
pub(crate) async fn count_up(
    client: &Client,
    name: usize,
    stop: &AtomicBool,
    earlier_stops: &AtomicBool,
    requests: &AtomicUsize,
) -> Vec<usize> {
    let mut acknowledged = vec![0; KEYS_OF_A_CLIENT];
    for count in 1.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = count % KEYS_OF_A_CLIENT;
        let path = format!("client{name}/{key}");
        let mut put = client.put(path.as_bytes(), count.to_string(), &PutOptions::default()).await;
        // A node of 4f40c55 that stops closes connections on which requests are on their way. Only this client writes the
        // key, so it can send the same value again.
        if let Err(ClientError::Indeterminate { .. }) = put
            && earlier_stops.load(Ordering::Relaxed)
        {
            put = client.put(path.as_bytes(), count.to_string(), &PutOptions::default()).await;
        }
        put.unwrap_or_else(|error| panic!("PUT {path} {count}: {error}"));
        acknowledged[key] = count;
        let got = client.get(path.as_bytes(), &GetOptions::default()).await;
        let got = got.unwrap_or_else(|error| panic!("GET {path}: {error}"));
        assert_eq!(got.expect("the write was acknowledged").value, count.to_string(), "{path}");
        requests.fetch_add(2, Ordering::Relaxed);
    }
    acknowledged
}

/// Ends the clients, even if the test panics.
pub(crate) struct StopOnDrop<'a>(pub(crate) &'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Sets the program that a node runs from its next start on: the one at `path`, or else the one under test.
pub(crate) fn set_program(cluster: &mut Cluster, id: &str, path: Option<&str>) {
    // The harness appends the path of the program under test to the launcher's arguments. The shell drops it.
    let launcher = |path: &str| {
        ["sh", "-c", r#"program=$1; shift 2; exec "$program" "$@""#, "sh", path]
            .map(str::to_owned)
            .to_vec()
    };
    cluster.launch_by(id, path.map(launcher).unwrap_or_default());
}

/// The highest level that a node's binary supports. The first release does not report one.
pub(crate) fn newest_level(node: &Node) -> u64 {
    node.json("/admin/status")["newest_level"].as_u64().unwrap_or(1)
}

/// Makes a cluster of one node look as if a release with this level had created it.
pub(crate) fn restart_at_level(cluster: &mut Cluster, level: u32) {
    cluster.stop("n1");
    let note = LevelNote { reached: level, founded: level };
    note.write(&RealFs, cluster.node("n1").data_dir()).unwrap();
    cluster.start("n1");
}

/// Starts three nodes with the binary at `path`.
pub(crate) fn start_release(path: &str) -> Cluster {
    start_release_with(path, Cluster::of(3))
}

fn start_release_with(path: &str, builder: Builder) -> Cluster {
    let mut cluster = builder.lay_out();
    for id in ["n1", "n2", "n3"] {
        set_program(&mut cluster, id, Some(path));
    }
    cluster.start_all();
    cluster
}

#[test]
fn no_request_fails_during_a_rolling_upgrade_and_downgrade() {
    let Some(earlier) = earlier_release() else { return };
    let mut cluster = start_release(&earlier);
    let addrs: Vec<_> = cluster.nodes().iter().map(|node| node.addr().to_string()).collect();
    let (stop, requests) = (AtomicBool::new(false), AtomicUsize::new(0));
    let earlier_stops = AtomicBool::new(true);

    thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS)
            .map(|name| {
                let options = ClientOptions { timeout: PATIENCE, ..ClientOptions::default() };
                let client = Client::new(&addrs, options).unwrap();
                let (stop, earlier_stops, requests) = (&stop, &earlier_stops, &requests);
                scope.spawn(move || {
                    let runtime =
                        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
                    runtime.block_on(count_up(&client, name, stop, earlier_stops, requests))
                })
            })
            .collect();
        let _stop = StopOnDrop(&stop);
        for program in [None, Some(earlier.as_str())] {
            for id in ["n1", "n2", "n3"] {
                let before = requests.load(Ordering::Relaxed);
                eventually("clients are served", PATIENCE, || {
                    assert!(!clients.iter().any(|client| client.is_finished()), "a request failed");
                    requests.load(Ordering::Relaxed) > before + 500
                });
                earlier_stops.store(program.is_none(), Ordering::Relaxed);
                cluster.stop(id);
                set_program(&mut cluster, id, program);
                cluster.start(id);
            }
        }
        stop.store(true, Ordering::Relaxed);

        for (name, client) in clients.into_iter().enumerate() {
            let acknowledged = client.join().expect("no request failed");
            for (key, count) in acknowledged.into_iter().enumerate().filter(|(_, count)| *count > 0)
            {
                for node in cluster.nodes() {
                    let got = node.get(format!("client{name}/{key}"));
                    assert_eq!(
                        got.text(),
                        count.to_string(),
                        "client{name}/{key} at {}",
                        node.id()
                    );
                }
            }
        }
    });
}

#[test]
fn updates_and_redis_commands_are_forwarded_between_releases() {
    let Some(earlier) = earlier_release() else { return };
    if newest_level(start_release(&earlier).node("n1")) < 4 {
        return; // this release has neither forwarding nor a Redis port
    }
    let mut cluster = start_release_with(&earlier, Cluster::of(3).redis());
    wait_for_siblings(&cluster);
    let mut count = 0;
    for program in [None, Some(earlier.as_str())] {
        for id in ["n1", "n2", "n3"] {
            cluster.stop(id);
            set_program(&mut cluster, id, program);
            cluster.start(id);
            wait_until_all_are_connected(&cluster);
            for node in cluster.nodes() {
                count += 1;
                assert_counters_reach(node, &count.to_string());
            }
        }
    }
}

/// Increments counters of each kind, under enough keys that every node is the preferred coordinator of some.
fn assert_counters_reach(node: &Node, expected: &str) {
    let mut redis = node.redis();
    for key in 0..8 {
        let added = node.request("POST", &format!("/kv/http{key}?add=1"), "");
        assert_eq!(added.expect_status(200).text(), expected, "at {}", node.id());
        for command in [
            format!("INCR string{key}"),
            format!("HINCRBY hash{key} field 1"),
            format!("EVAL return(redis.call('INCR',KEYS[1])) 1 script{key}"),
        ] {
            assert_eq!(redis.run(&command).text, expected, "{command} at {}", node.id());
        }
    }
}

#[test]
fn a_node_of_an_earlier_release_is_ignored_once_the_level_has_risen() {
    let Some(earlier) = earlier_release() else { return };
    if newest_level(start_release(&earlier).node("n1")) < 3 {
        return; // this release does not report its levels
    }
    let mut cluster = Cluster::of(3).start();
    eventually("the level rises", PATIENCE, || {
        cluster.nodes().iter().all(|it| it.json("/admin/status")["level"] == newest_level(it))
    });
    cluster.node("n1").put("key", "value").expect_status(204);
    cluster.kill("n3");
    std::fs::remove_dir_all(cluster.node("n3").data_dir()).unwrap();
    set_program(&mut cluster, "n3", Some(&earlier));
    cluster.spawn("n3");
    eventually("the status names n3", PATIENCE, || {
        cluster.node("n1").json("/cluster")["summary"]["warnings"]
            .to_string()
            .contains("ignores n3")
    });
    assert_ne!(cluster.node("n3").get("key").status, 200);

    cluster.kill("n3");
    set_program(&mut cluster, "n3", None);
    cluster.start("n3");
    assert_eq!(cluster.node("n3").get("key").text(), "value");
}

#[test]
fn a_node_of_an_earlier_release_is_not_added_once_the_level_has_risen() {
    let Some(earlier) = earlier_release() else { return };
    if newest_level(start_release(&earlier).node("n1")) < 3 {
        return; // this release cannot join a cluster
    }
    let mut cluster = Cluster::of(3).start();
    wait_for_newest_level(&cluster);
    // The members remember this request to join while the node runs the earlier release.
    cluster.start_to_join("n4");
    eventually("n4 is ready to join", PATIENCE, || {
        cluster.node("n1").json("/admin/layout")["joining"][0] == "n4"
    });
    cluster.kill("n4");
    std::fs::remove_dir_all(cluster.node("n4").data_dir()).unwrap();
    set_program(&mut cluster, "n4", Some(&earlier));
    cluster.spawn("n4");
    eventually("the status names n4", PATIENCE, || {
        let warnings = &cluster.node("n1").json("/cluster")["summary"]["warnings"];
        warnings.to_string().contains("ignores n4")
    });

    let addr = cluster.node("n1").admin_addr().to_string();
    let output = run(&["layout", "change", "--add", "n4", "--yes", "--node", &addr]);
    assert!(output.stderr.contains("install the current release there"), "{}", output.stderr);
    assert_eq!(cluster.node("n1").json("/admin/layout")["epoch"], 0);
}

#[test]
fn an_upgrade_is_not_finished_through_a_node_of_an_earlier_release() {
    let Some(earlier) = earlier_release() else { return };
    let mut cluster = start_release(&earlier);
    for id in ["n2", "n3"] {
        cluster.kill(id);
        set_program(&mut cluster, id, None);
        cluster.start(id);
    }
    let finished = quorate_tests::run_in(cluster.folder(), &["upgrade", "finish"], &[]);
    assert_eq!(finished.code, Some(1), "{finished:?}");
}

#[test]
fn an_upgrade_without_all_nodes_is_rejected_with_a_code() {
    let mut cluster = Cluster::of(2).start();
    cluster.stop("n2");
    cluster.stop("n1");
    // A data directory without this file is at the oldest level.
    std::fs::remove_file(cluster.node("n1").data_dir().join("level")).unwrap();
    cluster.spawn("n1");
    eventually("n1 responds", PATIENCE, || {
        cluster.node("n1").try_json("GET", "/admin/layout", b"").is_ok()
    });
    let response = cluster.node("n1").request("POST", "/admin/upgrade/finish", "");
    assert_eq!(response.expect_status(409).json()["reason"], "upgrade_rejected");
    let failed = quorate_tests::run_in(cluster.folder(), &["upgrade", "finish"], &[]);
    assert!(failed.stderr.contains("did not finish the upgrade"), "{failed:?}");
}

#[test]
fn finishing_names_the_size_of_collection_records_unless_it_is_set() {
    const SETTING: &str = "redis_collection_record_bytes";
    for (builder, is_set) in
        [(Cluster::of(1), false), (Cluster::of(1).field(SETTING, "1MiB"), true)]
    {
        let mut cluster = builder.start();
        restart_at_level(&mut cluster, 7);
        // The setting of the node counts, and not a file that the command finds.
        let addr = cluster.node("n1").addr().to_string();
        let finished = quorate_tests::run(&["upgrade", "finish", "--node", &addr]);
        assert_eq!(
            (finished.code, finished.stderr.contains(SETTING)),
            (Some(0), !is_set),
            "{finished:?}"
        );
    }
}
