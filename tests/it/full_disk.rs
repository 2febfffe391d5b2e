use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use quorate_tests::{Cluster, Node, PATIENCE, eventually, now, resp::words};

/// How often an idle node measures its free space.
const MEASUREMENT_INTERVAL: Duration = Duration::from_secs(1);

/// A small file system in memory.
pub(crate) struct SmallDisk {
    folder: PathBuf,
    _parent: tempfile::TempDir,
}

impl SmallDisk {
    /// Mounts a file system of this size.
    ///
    /// # Errors
    /// The message of `mount`, which may need root.
    pub(crate) fn mount(megabytes: u32) -> Result<Self, String> {
        let parent = tempfile::tempdir().unwrap();
        let folder = parent.path().join("disk");
        fs::create_dir(&folder).unwrap();
        let size = format!("size={megabytes}m");
        let output = Command::new("mount")
            .args(["-t", "tmpfs", "-o", &size, "tmpfs"])
            .arg(&folder)
            .output()
            .inspect_err(|_| quorate_tests::skip("mount is not installed"))
            .map_err(|error| error.to_string())?;
        let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        output.status.success().then_some(Self { folder, _parent: parent }).ok_or(stderr)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.folder
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(Command::new("umount").arg("--lazy").arg(&self.folder).status());
    }
}

/// Writes until the disk is full, and returns the number of keys.
fn fill(node: &Node, value: &[u8]) -> usize {
    let put = |i: usize| node.put(format!("key-{i}"), value).status;
    let mut acked = (0..96).find(|i| put(*i) != 204).expect("the disk fills up");
    // A measurement during preallocation finds too little space, and the next one can find room again.
    let mut full_since = now();
    eventually("writes keep getting 507", PATIENCE, || {
        let status = put(acked);
        acked += usize::from(status == 204);
        if status != 507 {
            full_since = now();
        }
        now() > full_since + 2 * MEASUREMENT_INTERVAL
    });
    let rejection = node.put("last", value);
    assert!(rejection.text().contains("disk"), "{}", rejection.text());
    assert_eq!(rejection.json()["outcome"], "rejected");
    assert!(acked > 0);
    acked
}

#[test]
#[ignore = "slow"]
fn p8_a_full_disk_can_be_emptied() {
    let Ok(disk) = SmallDisk::mount(96).inspect_err(|reason| eprintln!("SKIPPED: {reason}")) else {
        return;
    };
    let cluster = Cluster::of(1).redis().folder(disk.path()).start();
    let node = cluster.node("n1");
    let value = vec![7; 1 << 20];
    node.put("lock", "owner").expect_status(204);
    node.put("session", "a".repeat(100)).expect_status(204);
    node.put("count", "99").expect_status(204);
    node.put("cart", "pear").expect_status(204);
    let acked = fill(node, &value);
    let context = crate::siblings::context(node, "cart");
    // The second use of the context would add a sibling.
    for (item, status) in [("apple", 507), ("plum", 204), ("fig", 507)] {
        crate::siblings::write(node, "PUT", "cart", &context, item).expect_status(status);
    }
    node.put("session", "b".repeat(100)).expect_status(204);
    node.put("session", "c".repeat(200)).expect_status(507);
    for (command, reply) in [
        ("INCR count", ":100"),
        ("SETNX lock other", ":0"),
        ("MSET session short count 7", "+OK"),
        ("MSET count 8 new 1", "-OOM"),
    ] {
        node.redis().expect(command, reply);
    }
    // The cluster has stored neither script.
    let (mut redis, release) = (node.redis(), "EVAL return(redis.call('DEL',KEYS[1])) 1 lock");
    [":1", ":0"].into_iter().for_each(|deleted| redis.expect(release, deleted));
    redis.expect("SCRIPT LOAD return(1)", "$930269f31393d0be681588b6ab08dccee7d6bb67");
    assert_eq!(node.json("/cluster")["summary"]["warnings"][0]["kind"], "disk_full");
    node.wait_for_log("the disk is full");
    for i in 0..acked {
        node.delete(format!("key-{i}")).expect_status(204);
    }
    eventually("writes resume", PATIENCE, || node.put("after", &value).status == 204);
    node.wait_for_log("the disk has room for writes again");
}

#[test]
#[ignore = "slow"]
fn workers_drain_a_full_disk_that_rejects_producers() {
    // The third disk has no reserve left when the others become full.
    let disks = Result::<Vec<_>, _>::from_iter([128, 128, 64].map(SmallDisk::mount));
    let Ok(disks) = disks.inspect_err(|reason| eprintln!("SKIPPED: {reason}")) else { return };
    let mut cluster = Cluster::of(3).redis().field("timeout_ms", 5_000).lay_out();
    for (node, disk) in cluster.nodes().iter().zip(&disks) {
        fs::create_dir_all(node.data_dir().parent().unwrap()).unwrap();
        std::os::unix::fs::symlink(disk.path(), node.data_dir()).unwrap();
    }
    cluster.start_all();
    let node = cluster.node("n1");
    let job = "j".repeat(1_000);
    let mut redis = node.redis();
    redis.expect(&format!("RPUSH jobs{}", format!(" {job}").repeat(100)), ":100");
    redis.expect("XADD log 1 job 1; XGROUP CREATE log g 0", "+OK");
    fill(node, &vec![7; 1 << 20]);
    let fetch = "EVAL return(redis.call('SADD','taken',redis.call('LPOP','jobs'))) 1 namespace";
    for (lines, reply) in [
        ("RPUSH jobs new", "-OOM"),
        ("EVAL return(redis.call('RPUSH',KEYS[1],'new')) 1 jobs", "-OOM"),
        ("EVAL return(#redis.call('LPOP',KEYS[1])) 1 jobs", ":1000"),
        ("MULTI; SADD queues jobs; RPUSH jobs new; EXEC", "-OOM"),
        (&format!("XADD log 2 job {job}"), "-OOM"),
        ("LMOVE jobs active LEFT LEFT", &format!("${job}")),
        (&format!("MULTI; ZADD unacked_index 1 tag; HSET unacked tag {job}; EXEC"), "*2 :1 :1"),
        (fetch, ":1"),
        ("SET session data EX 60", "-OOM"),
        (&format!("HSET worker state {job}{job}"), "-OOM"),
        ("SADD workers new; HSET worker state busy; SET cleaning 1 NX EX 60", "+OK"),
        ("EVAL return(redis.call('SET',KEYS[1],ARGV[1],'EX',60)) 1 scheduler owner", "+OK"),
        ("XGROUP CREATE log g 0", "-BUSYGROUP"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS log >", "*1 *2 $log *1 *2 $1-0 *2 $job $1"),
        ("XACK log g 1", ":1"),
    ] {
        redis.expect(lines, reply);
    }
}

#[test]
#[ignore = "slow"]
fn the_records_that_workers_replace_do_not_use_up_their_reserve() {
    let Ok(disk) = SmallDisk::mount(96).inspect_err(|reason| eprintln!("SKIPPED: {reason}")) else {
        return;
    };
    let cluster = Cluster::of(1).redis().field("timeout_ms", 5_000).folder(disk.path()).start();
    let mut redis = cluster.node("n1").redis();
    let job = "j".repeat(20_000);
    redis.expect(&format!("RPUSH jobs {job}"), ":1");
    fill(cluster.node("n1"), &vec![7; 1 << 20]);
    // This logs more than a quarter of the reserve.
    for keys in ["jobs active", "active jobs"].repeat(90) {
        redis.expect(&format!("LMOVE {keys} LEFT LEFT"), &format!("${job}"));
    }
}

#[test]
#[ignore = "slow"]
fn trimming_a_large_list_frees_space_after_workers_have_used_up_their_reserve() {
    let Ok(disk) = SmallDisk::mount(96).inspect_err(|reason| eprintln!("SKIPPED: {reason}")) else {
        return;
    };
    let cluster = Cluster::of(1).redis().field("timeout_ms", 5_000).folder(disk.path()).start();
    let mut redis = cluster.node("n1").redis();
    let job = "j".repeat(100_000);
    let push = ["RPUSH", "jobs", &job];
    assert!((0..1_000).any(|_| redis.call(&push).kind == b'-'));
    let note =
        "redis.call('HSET', KEYS[1], 'job', ARGV[1]) return redis.call('SADD', KEYS[2], KEYS[1])";
    let is_rejected =
        |it| redis.call(&["EVAL", note, "2", &format!("note{it}"), "notes", &job]).kind == b'-';
    assert!((0..1_000).any(is_rejected));
    redis.expect("LTRIM jobs 0 9", "+OK");
    eventually("pushes resume", PATIENCE, || redis.call(&push).kind == b':');
}

#[test]
fn transactions_finish_when_another_application_takes_the_reserve() {
    let Ok(disk) = SmallDisk::mount(96).inspect_err(|reason| eprintln!("SKIPPED: {reason}")) else {
        return;
    };
    let cluster = Cluster::of(1).redis().field("timeout_ms", 10_000).folder(disk.path()).start();
    let node = cluster.node("n1");
    let value = "v".repeat(8_000);
    node.redis().expect("MSET a 1 b 1", "+OK");
    std::thread::scope(|scope| {
        for client in 0..8 {
            let mut redis = node.redis();
            let command = format!("MSET a{client} {value} b{client} {value}");
            scope.spawn(move || assert!((0..20_000).any(|_| redis.run(&command).text != "OK")));
        }
        let space = rustix::fs::statvfs(disk.path()).unwrap();
        let filler_bytes = space.f_bavail * space.f_frsize - (10 << 20);
        let filler = fs::File::create(disk.path().join("filler")).unwrap();
        rustix::fs::fallocate(filler, rustix::fs::FallocateFlags::empty(), 0, filler_bytes)
            .unwrap();
    });
    eventually("no lock remains", PATIENCE, || {
        node.json("/debug/persist")["unfinished_records"] == 0
    });
}

#[test]
#[ignore = "slow"]
fn p8_a_full_cluster_scans_on_every_node_and_renames() {
    let Ok(disk) = SmallDisk::mount(128).inspect_err(|reason| eprintln!("SKIPPED: {reason}"))
    else {
        return;
    };
    let cluster = Cluster::of(2).redis().field("timeout_ms", 10_000).folder(disk.path()).start();
    let mut clients = ["n1", "n2"].map(|id| cluster.node(id).redis());
    let sets: Vec<_> = (0..350).map(|number| words(&format!("SET small{number} v"))).collect();
    assert!(clients[0].pipeline(&sets).iter().all(|reply| reply.text == "OK"));
    fill(cluster.node("n1"), &vec![7; 1 << 20]);

    let mut cursor = "0".to_owned();
    let mut found = 0;
    for call in 0.. {
        let reply = clients[call % 2].run(&format!("SCAN {cursor} MATCH small*"));
        let [next, keys] = &reply.items[..] else { panic!("{reply}") };
        cursor = String::from_utf8_lossy(&next.text).into();
        found += keys.items.len();
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(found, sets.len());
    clients[0].expect("SCAN 12345", "-ERR invalid cursor");
    clients[0].expect("RENAME small0 moved; GET moved", "$v");
}

#[test]
fn p8_a_node_with_a_full_disk_refuses_writes_serves_reads_and_recovers() {
    let disk = match SmallDisk::mount(48) {
        Ok(disk) => disk,
        Err(reason) => {
            eprintln!("SKIPPED: a small disk cannot be mounted here ({reason})");
            return;
        }
    };
    let ballast = disk.path().join("ballast");
    fs::write(&ballast, vec![1; 20 << 20]).unwrap();
    let cluster = Cluster::of(1).folder(disk.path()).start();
    let node = cluster.node("n1");

    let value = vec![7; 1 << 20];
    let acked = fill(node, &value);
    let all_readable = || {
        for i in 0..acked {
            assert!(node.get(format!("key-{i}")).expect_status(200).body == value, "key-{i}");
        }
    };
    all_readable();

    fs::remove_file(&ballast).unwrap();
    eventually("writes work again", PATIENCE, || node.put("after", "x").status == 204);
    node.put("more", &value).expect_status(204);
    all_readable();
}
