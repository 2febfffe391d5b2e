//! How commands find the cluster when nodes stop, or when the members have changed.

use std::{
    fs,
    io::{BufRead, BufReader, Read},
    process::{Child, Command, Stdio},
};

use quorate_tests::{
    Cluster, PATIENCE, captured_output, eventually, free_ports, program, root, run, run_in,
};
use serde_json::{Value, json};

const SECRET: &str = "0123456789abcdef0123456789abcdef";

pub(crate) fn wait_until_ready_to_join(cluster: &Cluster, member: &str, id: &str) {
    eventually(&format!("{id} is ready to join"), PATIENCE, || {
        let page = cluster.node(member).json("/admin/layout");
        page["joining"].as_array().unwrap().contains(&id.into())
    });
}

/// A running command, which is killed if the test fails.
struct Running(Child);

impl Running {
    /// Starts a command that knows only the address of node `id`.
    fn at(cluster: &Cluster, id: &str, args: &[&str]) -> Self {
        let mut command = Command::new(program());
        command.args(args).arg(format!("--node={}", cluster.node(id).admin_addr()));
        Self(
            command
                .current_dir(root())
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .stderr(captured_output())
                .spawn()
                .unwrap(),
        )
    }

    /// Waits until the command has succeeded, and returns the output that has not been read yet.
    fn output(mut self) -> String {
        let mut output = String::new();
        self.0.stdout.take().unwrap().read_to_string(&mut output).unwrap();
        assert!(self.0.wait().unwrap().success(), "{output}");
        output
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[ignore = "slow"]
fn every_command_tries_all_addresses_of_the_option_node() {
    let cluster = Cluster::of(2).brief_write_grace().start();
    let dead: Vec<_> = free_ports(5).iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let dead = dead.join(", ");
    let live = cluster.node("n1").addr().to_string();
    let all = format!("{dead},{live}");
    let commands = [
        &["put", "cat", "meow"][..],
        &["get", "cat"],
        &["get", "cat", "--wait"],
        &["list"],
        &["export"],
        &["export", "--quick"],
        &["import", "--accept", "empty-input"],
        &["delete", "cat"],
        &["status"],
        &["probe"],
        &["converge", "--wait"],
        &["layout"],
        &["layout", "wait"],
        &["upgrade", "finish"],
        &["gone", "n2"],
    ];
    for args in commands {
        for done in [
            run(&[args, &["--node", &dead, "--node", &live]].concat()),
            run_in(root(), args, &[("QUORATE_NODE", &all)]),
        ] {
            assert_eq!(done.code, Some(0), "{args:?}: {done:?}");
        }
    }
    assert_eq!(run(&["backup", "monday", "--node", &all]).code, Some(0));
    for bad in [",".to_owned(), format!("{live},nonsense"), format!("http://{live},https://{live}")]
    {
        assert_eq!(run(&["status", "--node", &bad]).code, Some(2), "{bad}");
    }
}

#[test]
fn gone_reaches_every_node_that_is_given() {
    let mut cluster = Cluster::of(3).start();
    cluster.kill("n3");
    let [n1, n2] = ["n1", "n2"].map(|id| cluster.node(id).addr());
    let done = run(&["gone", "n3", "--node", &format!("{n1},{n2},{n1}")]);
    assert_eq!(done.stdout.matches("no longer waits").count(), 2, "{done:?}");
}

#[test]
#[ignore = "slow"]
fn waiting_for_a_change_continues_at_another_node() {
    let mut cluster = crate::expiry::cluster(4);
    cluster.kill("n3"); // so that the change does not end
    let change = ["layout", "change", "--yes", "--remove", "n4"];
    assert_eq!(run_in(cluster.folder(), &change, &[]).code, Some(0));
    let mut waiting = Running::at(&cluster, "n1", &["layout", "wait", "--timeout", "1m"]);
    let mut progress = String::new();
    BufReader::new(waiting.0.stdout.as_mut().unwrap()).read_line(&mut progress).unwrap();
    assert!(!progress.starts_with("epoch"), "{progress}");
    // n1 comes back at an address that only its peers know.
    cluster.kill_all();
    let path = cluster.folder().join("nodes.json");
    let mut config: Value = serde_json::from_slice(&fs::read(&path).unwrap()).unwrap();
    config["nodes"][0]["admin_addr"] = format!(":{}", free_ports(1)[0]).into();
    fs::write(&path, config.to_string()).unwrap();
    ["n1", "n2", "n3", "n4"].into_iter().for_each(|id| cluster.spawn(id));
    assert!(waiting.output().ends_with("epoch 2: n1, n2, n3\n"));
}

#[test]
fn waiting_for_a_value_continues_at_another_node() {
    let mut cluster = Cluster::of(3).start();
    let waiting = Running::at(&cluster, "n1", &["get", "cat", "--wait"]);
    eventually("n1 serves the long poll", PATIENCE, || {
        cluster.node("n1").json("/admin/status")["reads"] != 0
    });
    cluster.kill("n1");
    cluster.node("n2").put("cat", "meow").expect_status(204);
    assert_eq!(waiting.output(), "meow");
}

#[test]
fn commands_follow_a_removed_founder_and_the_printed_configuration_outlives_it() {
    let mut cluster = crate::expiry::cluster(1);
    cluster.node("n1").put("cat", "meow").expect_status(204);
    cluster.start_to_join("n2");
    wait_until_ready_to_join(&cluster, "n1", "n2");
    let folder = cluster.folder().to_owned();
    let quorate = |args: &[&str]| {
        let done = run_in(&folder, args, &[]);
        assert_eq!(done.code, Some(0), "{args:?}: {done:?}");
        done.stdout
    };
    quorate(&["layout", "change", "--yes", "--add", "n2", "--remove", "n1"]);
    quorate(&["layout", "wait"]);
    quorate(&["layout", "change", "--yes", "--weight", "n2=2", "--zone", "n2=b"]);
    assert!(quorate(&["layout", "wait"]).ends_with("epoch 4: n2\n"));
    quorate(&["converge", "--wait"]);

    let printed = quorate(&["layout", "--print-config"]);
    let addr = cluster.node("n2").addr().to_string();
    let expected = json!({
        "nodes": [{ "id": "n2", "addr": addr, "zone": "b", "weight": 2.0 }],
        "n": 1, "r": 1, "w": 1, "vnodes": 64, "timeout_ms": 10_000,
    });
    assert_eq!(serde_json::from_str::<Value>(&printed).unwrap(), expected);
    cluster.stop("n1");
    let stale = run_in(&folder, &["status"], &[]);
    assert!(stale.stderr.contains("--print-config"), "{stale:?}");
    fs::write(folder.join("nodes.json"), printed).unwrap();
    assert_eq!(quorate(&["get", "cat"]), "meow");
    assert!(quorate(&["status", "--check"]).starts_with("The only node is up."));
}

#[test]
fn a_printed_configuration_has_only_the_secrets_of_its_file() {
    let cluster = Cluster::of(1).secret(SECRET).start();
    let addr = cluster.node("n1").admin_addr().to_string();
    let folder = tempfile::tempdir().unwrap();
    let print = |file: &str| {
        fs::write(folder.path().join("nodes.json"), file).unwrap();
        let env = [("QUORATE_CLUSTER_SECRET", SECRET)];
        run_in(folder.path(), &["layout", "--print-config", "--node", &addr], &env)
    };
    let plain = print("// no nodes\n{\"sync\": \"os\"}");
    assert!(plain.stdout.contains("\"sync\": \"os\"") && !plain.stdout.contains(SECRET));
    let inline = print(&json!({ "cluster_secret": SECRET }).to_string());
    assert!(inline.stdout.contains(SECRET) && inline.stderr.contains("Keep it private"));
    assert!(print("").stderr.contains("the output has no secret"));
    assert_eq!(print("{ broken").code, Some(2), "its settings would be lost");
}

#[test]
fn no_configuration_is_printed_during_a_change() {
    let mut cluster = crate::expiry::cluster(4);
    cluster.kill("n3");
    let quorate = |args: &[&str]| run_in(cluster.folder(), args, &[]);
    assert_eq!(quorate(&["layout", "change", "--yes", "--remove", "n4"]).code, Some(0));
    let refused = quorate(&["layout", "--print-config"]);
    assert_eq!((refused.code, refused.stdout.as_str()), (Some(1), ""));
    assert!(refused.stderr.contains("quorate layout wait"), "{refused:?}");
}

#[test]
fn commands_find_the_nodes_that_were_added_to_a_local_cluster() {
    let cluster = Cluster::of(1).start();
    let folder = tempfile::tempdir().unwrap();
    let data = folder.path().join("data");
    fs::create_dir(&data).unwrap();
    let founder = json!({ "id": "n0", "addr": format!("127.0.0.1:{}", free_ports(1)[0]) });
    let added = json!({ "id": "n1", "addr": cluster.node("n1").admin_addr().to_string() });
    fs::write(data.join("nodes.json"), json!({ "nodes": [founder] }).to_string()).unwrap();
    let members = json!({ "joined": [added], "left": ["n0"] });
    fs::write(data.join("members.json"), members.to_string()).unwrap();
    for args in [&["put", "cat", "meow"][..], &["status"], &["layout"]] {
        let done = run_in(folder.path(), args, &[]);
        assert_eq!(done.code, Some(0), "{args:?}: {done:?}");
    }
}
