//! Prefix watches through the Rust client and `quorate watch`.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufRead, BufReader},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::mpsc,
    thread,
};

use quorate_client::{Client, ClientOptions, WatchEvent};
use quorate_tests::{
    Cluster, Node, PATIENCE, eventually, eventually_some, program, remove_folder, run, run_in,
    signal,
};
use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::{layout, tls};

/// A running `quorate watch`, which is killed when it is dropped.
struct Watch {
    child: Child,
    dir: tempfile::TempDir,
}

impl Watch {
    /// Starts the command at n1, with stdout going to `stdout` or else to a file. Retries until the
    /// nodes have connected and accept the watch.
    fn start(cluster: &Cluster, args: &[&str], stdout: impl Fn() -> Option<Stdio>) -> Self {
        eventually_some("the watch starts", PATIENCE, || {
            let dir = tempfile::tempdir().unwrap();
            let file = |name| Stdio::from(File::create(dir.path().join(name)).unwrap());
            let mut command = Command::new(program());
            command.arg("watch").args(args).current_dir(cluster.folder());
            command.args(["--node", &cluster.node("n1").addr().to_string()]);
            command.stdout(stdout().unwrap_or_else(|| file("out"))).stderr(file("err"));
            let mut watch = Self { child: command.spawn().unwrap(), dir };
            let is_watching = |watch: &Self| watch.stderr().contains("watching for changes");
            eventually("the watch starts or fails", PATIENCE, || {
                watch.child.try_wait().unwrap().is_some() || is_watching(&watch)
            });
            if is_watching(&watch) { Ok(watch) } else { Err(watch.stderr()) }
        })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn stdout(&self) -> String {
        fs::read_to_string(self.path("out")).unwrap()
    }

    fn stderr(&self) -> String {
        fs::read_to_string(self.path("err")).unwrap()
    }

    /// Waits for a complete line that contains `text`.
    fn line_with(&self, text: &str) -> String {
        eventually_some(&format!("{text:?} is printed"), PATIENCE, || {
            let stdout = self.stdout();
            let mut lines = stdout.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            let line = lines.find(|line| line.contains(text));
            line.map(str::to_owned).ok_or_else(|| stdout.clone() + &self.stderr())
        })
    }

    fn exit_code(&mut self) -> Option<i32> {
        let exited = || self.child.try_wait().unwrap().ok_or("still running");
        eventually_some("the watch exits", PATIENCE, exited).code()
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn cluster(nodes: usize) -> Cluster {
    Cluster::of(nodes).flag("--new-cluster").start()
}

/// Sends a write until it is acknowledged, and returns its version.
fn write(node: &Node, method: &str, key: &str) -> String {
    eventually_some("the write succeeds", PATIENCE, || {
        let reply = node.request(method, &format!("/kv/{key}"), b"");
        (reply.status == 204)
            .then(|| reply.header("quorate-version").to_owned())
            .ok_or(reply.status)
    })
}

/// Follows `k/` from one seed node on another thread, and sends on the events.
fn follow(seed: &Node) -> mpsc::Receiver<WatchEvent> {
    let client = Client::new([seed.addr()], ClientOptions::default()).unwrap();
    let (sender, receiver) = mpsc::channel();
    let run = async move {
        let mut events = client.list_and_watch(b"k/").await.unwrap();
        // The stream ends with the test: keep-alives and retries are events too.
        while sender.send(timeout(PATIENCE, events.next()).await.unwrap().unwrap().unwrap()).is_ok()
        {
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    thread::spawn(move || runtime.block_on(run));
    receiver
}

#[test]
#[ignore = "slow"]
fn a_copy_stays_current_through_kills_a_join_and_a_restart_of_all_nodes() {
    let mut cluster = cluster(3);
    drop(Watch::start(&cluster, &[], || None));
    let mut expected = BTreeMap::new();
    let mut copy = BTreeMap::new();
    let mut round = 0;
    let mut change_keys = |node: &Node| {
        round += 1;
        write(node, "PUT", "other");
        for i in 0..40 {
            let key = format!("k/{}", i + 10 * round);
            if (i + round) % 4 == 0 {
                write(node, "DELETE", &key);
                expected.remove(&key);
            } else {
                expected.insert(key.clone(), write(node, "PUT", &key));
            }
        }
        expected.clone()
    };
    let listed = change_keys(cluster.node("n2"));
    let events = follow(cluster.node("n1"));
    let mut catch_up = |what: &str, expected: BTreeMap<String, String>| {
        eventually_some(what, PATIENCE, || {
            for event in events.try_iter() {
                match event {
                    WatchEvent::Put { key, version, .. } => {
                        copy.insert(key.to_string(), version.to_string());
                    }
                    WatchEvent::Deleted { key, .. } => _ = copy.remove(&key.to_string()),
                    _ => {}
                }
            }
            if copy == expected { Ok(()) } else { Err(format!("{copy:?} is not {expected:?}")) }
        });
    };
    catch_up("the keys are listed", listed);
    catch_up("changes arrive", change_keys(cluster.node("n2")));

    cluster.kill("n1");
    catch_up("the stream leaves its seed node", change_keys(cluster.node("n2")));
    cluster.start("n1");

    cluster.start_to_join("n4");
    layout::wait_until_ready_to_join(cluster.node("n2"), "n4");
    thread::scope(|scope| {
        let joining = scope.spawn(|| layout::change(cluster.node("n2"), &["--add", "n4"]));
        while !joining.is_finished() {
            catch_up("changes arrive during a join", change_keys(cluster.node("n3")));
        }
    });
    catch_up("changes arrive after a join", change_keys(cluster.node("n4")));

    cluster.kill_all();
    cluster.start_all();
    catch_up("changes arrive after a restart", change_keys(cluster.node("n3")));
}

#[test]
fn the_command_lists_follows_and_resumes_where_it_was_interrupted() {
    let cluster = cluster(3);
    let node = cluster.node("n2");
    write(node, "PUT", "k/old");
    let mut watch = Watch::start(&cluster, &["k/", "--list"], || None);
    write(node, "PUT", "other");
    write(node, "DELETE", "k/old");
    watch.line_with("delete");
    assert!(signal(watch.child.id(), Signal::INT));
    assert_eq!(watch.exit_code(), Some(0));
    assert_eq!(watch.stdout(), "put\tk/old\ndelete\tk/old\n");

    let stderr = watch.stderr();
    let position = stderr.split_once("to resume, use --after ").unwrap().1.trim();
    let put = node.request("PUT", "/kv/k/%FF?ttl_ms=600000", b"").expect_status(204);
    let resumed = Watch::start(&cluster, &["k/", "--json", "--after", position], || None);
    let mut line: Value = serde_json::from_str(&resumed.line_with("key_base64")).unwrap();
    assert!(line.as_object_mut().unwrap().remove("position").unwrap().is_string());
    let expires_ms: u64 = node.get(b"k/\xff").header("quorate-expires").parse().unwrap();
    let version = put.header("quorate-version");
    let expected = json!({"key_base64": "ay//", "version": version, "deleted": false, "expires_ms": expires_ms});
    assert_eq!(line, expected);
    assert_eq!(run(&["watch", "--list", "--after", position]).code, Some(2));
}

#[test]
fn a_lost_position_ends_the_command_unless_it_may_list_again() {
    let mut cluster = cluster(1);
    write(cluster.node("n1"), "PUT", "k/lost");
    let listing = Watch::start(&cluster, &["k/", "--list", "--versions"], || None);
    let mut plain = Watch::start(&cluster, &["k/"], || None);
    cluster.kill("n1");
    remove_folder(cluster.node("n1").data_dir());
    cluster.start("n1");
    write(cluster.node("n1"), "PUT", "k/new");
    assert_eq!(listing.line_with("delete"), "delete\tk/lost\t-\n");
    listing.line_with("put\tk/new");
    assert_eq!(plain.exit_code(), Some(1));
    let stderr = plain.stderr();
    assert!(stderr.contains("start again with --list") && !stderr.contains("--after"), "{stderr}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full and epoll")]
fn the_command_ends_when_its_output_is_closed_or_on_a_full_disk() {
    let cluster = cluster(1);
    let full = || Some(File::options().write(true).open("/dev/full").unwrap().into());
    let mut on_full_disk = Watch::start(&cluster, &["k/"], full);
    let (reader, writer) = io::pipe().unwrap();
    let mut piped = Watch::start(&cluster, &["k/"], || Some(writer.try_clone().unwrap().into()));
    drop(writer);
    write(cluster.node("n1"), "PUT", "k/1");
    assert_eq!(on_full_disk.exit_code(), Some(1));
    assert!(on_full_disk.stderr().contains("cannot write to stdout"));
    assert_eq!(BufReader::new(reader).lines().next().unwrap().unwrap(), "put\tk/1");
    assert_eq!(piped.exit_code(), Some(0), "without a further change");
}

#[test]
#[ignore = "slow"]
fn the_command_uses_tls_and_tokens_also_at_discovered_nodes() {
    const TOKEN: &str = "keys-of-the-app-only";
    let tokens = json!([{"token": TOKEN, "key_prefix": "app/"}]);
    let builder = Cluster::of(3).field("client_auth", "token").field("client_tokens", tokens);
    let (mut cluster, _ca) = tls::lay_out_with(builder.flag("--new-cluster"));
    tls::start(&mut cluster);
    let watch = Watch::start(&cluster, &["app/", "--list", "--token", TOKEN], || None);
    for (args, status) in [(&["watch", "app/"][..], "401"), (&["watch", "--token", TOKEN], "403")] {
        let rejected = run_in(cluster.folder(), args, &[]);
        assert!(rejected.code == Some(1) && rejected.stderr.contains(status), "{rejected:?}");
    }
    let put = |cluster: &Cluster, key| {
        eventually("the write succeeds", PATIENCE, || {
            run_in(cluster.folder(), &["put", key, "x", "--token", TOKEN], &[]).code == Some(0)
        });
        watch.line_with(key);
    };
    put(&cluster, "app/1");
    cluster.kill("n1");
    put(&cluster, "app/2");
}

#[test]
fn the_help_and_the_completions_have_the_command() {
    assert!(run(&["--help"]).stdout.contains("\n  watch "));
    assert!(run(&["help", "watch"]).stdout.contains("--after <POSITION>"));
    assert!(run(&["completions", "fish"]).stdout.contains("-a \"watch\""));
}
