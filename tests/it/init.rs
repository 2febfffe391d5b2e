//! `quorate init`. `scripts/check/guide.py` installs and operates the result.

mod hosts;

use std::{fs, process::Command, time::Duration};

use quorate_tests::{Cluster, Finished, PATIENCE, eventually, run_in};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};
use rustls::{
    RootCertStore,
    client::{WebPkiServerVerifier, danger::ServerCertVerifier},
    pki_types::{CertificateDer, UnixTime, pem::PemObject},
};
use serde_json::json;
use tempfile::TempDir;

#[test]
fn mistakes_write_nothing_and_an_existing_directory_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    let init = |line: &str| {
        run_in(directory.path(), &format!("init {line}").split(' ').collect::<Vec<_>>(), &[])
    };
    for (line, message) in [
        ("db1:9001", "--port"),
        ("db1 DB1", "has a node already"),
        ("$(reboot)", "is not the IP address"),
        ("../x=db1", "cannot be the id"),
        ("ca=db1", "cannot be the id"),
        ("db1 --proxy db1", "same ports"),
        ("db1 --port 6379", "redis_addr"),
        ("renew", "--dir"),
        ("db1 DB1 --nodes-per-host 2", "has a node already"),
        ("a=db1 A=db2 --nodes-per-host 2", "write ID=HOST"),
        ("ca=db1 --nodes-per-host 2", "cannot be the id"),
        ("db1 --nodes-per-host 0", "1..=64"),
        ("db1 --nodes-per-host 3 --port 6377", "overlap"),
        ("db1 --nodes-per-host 3 --port 65534", "exceed 65535"),
        ("db1 db2 --zone a", "one zone for each host"),
        ("db1 db2 --zone db1=a", "db2 has no zone"),
        ("db1 --zone db9=a", "is not a host"),
        ("db1 --zone db1=", "cannot be the name"),
        ("db1 --zone db1=a,n1=b", "twice"),
    ] {
        assert!(init(line).stderr.contains(message), "{line}");
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0, "{line}");
    }
    assert!(
        init("fd00::1")
            .stdout
            .contains("scp -r cluster/n1 root@[fd00::1]: && ssh root@fd00::1 n1/install")
    );
    let read = |name| fs::read_to_string(directory.path().join("cluster").join(name)).unwrap();
    let secret = read("secret");
    assert!(init("db1").stderr.contains("is not overwritten"));
    assert!(init("revoke client").stderr.contains("has only one token"));
    assert_eq!(read("n1/secret"), secret);
}

#[test]
#[ignore = "slow"]
fn a_certificate_that_expires_soon_causes_a_warning_until_it_is_renewed() {
    let tls = json!({"cert": "cluster/{id}/tls/{id}.crt", "key": "cluster/{id}/tls/{id}.key", "ca": "cluster/tls/ca.crt"});
    let mut cluster = Cluster::of(1).field("tls", tls).lay_out();
    assert!(
        !run_in(cluster.folder(), &["init", "127.0.0.1", "--days", "3"], &[]).stdout.is_empty()
    );
    cluster.spawn("n1");
    let status = || run_in(cluster.folder(), &["status"], &[]).stdout;
    eventually("status warns", PATIENCE, || {
        status().contains("certificate of n1 or its CA expires within 3 days")
    });
    assert!(!run_in(cluster.folder(), &["init", "renew"], &[]).stdout.is_empty());
    assert!(quorate_tests::signal(cluster.node("n1").pid(), rustix::process::Signal::HUP));
    cluster.node("n1").wait_for_log("reloaded the certificates");
    let status = status();
    assert!(status.contains("n1") && !status.contains("certificate"), "{status}");
}

/// The directory `cluster` from `quorate init`.
struct Files(TempDir);

impl Files {
    fn new(args: &str) -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        files.init(args);
        files
    }

    fn try_init(&self, args: &str) -> Finished {
        run_in(self.0.path(), &format!("init {args}").split(' ').collect::<Vec<_>>(), &[])
    }

    #[track_caller]
    fn init(&self, args: &str) -> Finished {
        let finished = self.try_init(args);
        assert_eq!(finished.code, Some(0), "{finished:?}");
        finished
    }

    #[track_caller]
    fn expect_failure(&self, args: &str, message: &str) {
        let finished = self.try_init(args);
        assert!(finished.code != Some(0) && finished.stderr.contains(message), "{finished:?}");
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.0.path().join("cluster").join(name)).unwrap()
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.0.path().join("cluster").join(name), content).unwrap();
    }

    fn edit_json(&self, name: &str, edit: impl FnOnce(&mut serde_json::Value)) {
        let mut value = serde_json::from_str(&self.read(name)).unwrap();
        edit(&mut value);
        self.write(name, value.to_string());
    }

    /// Gives each node a service, with a `hosts.json` like that of release 0.1.3.
    fn separate_processes(&self) {
        self.edit_json("hosts.json", |it| drop(it.as_object_mut().unwrap().remove("one_process")));
        self.init("update");
    }

    /// Runs `n1/install` with the shell functions in `mocks`, and with `n1` as the root directory.
    fn install(&self, mocks: &str) -> Finished {
        let script = self.read("n1/install").replace("/usr/local/bin/quorate", "quorate");
        // With relative paths, the script does not see an installation on this machine.
        let script = format!(
            "id() {{ echo 0; }}; install() {{ :; }}\n{mocks}\n{}",
            script.replace(" /", " ./")
        );
        let mut command = Command::new("sh");
        command.args(["-c", &script, "./install"]).current_dir(self.0.path().join("cluster/n1"));
        command.output().unwrap().into()
    }

    /// Replaces the CA with one that is valid between these days, counted from today.
    fn replace_ca(&self, days: [i64; 2]) -> String {
        let today = i64::try_from(UnixTime::now().as_secs() / 86_400).unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        [params.not_before, params.not_after] = days.map(|day| {
            date_time_ymd(1970, 1, 1) + Duration::from_secs((today + day).unsigned_abs() * 86_400)
        });
        let key = KeyPair::generate().unwrap();
        self.write("ca/ca.key", key.serialize_pem());
        self.write("ca/ca.crt", params.self_signed(&key).unwrap().pem());
        self.read("ca/ca.crt")
    }
}

#[test]
fn no_certificate_is_handed_out_that_would_be_rejected() {
    let files = Files::new("db1");
    let [certificate, ca, hosts] =
        ["n1/tls/n1.crt", "tls/ca.crt", "hosts.json"].map(|it| files.read(it));
    files.write("hosts.json", hosts.replace("db1", "db9"));
    files.expect_failure("update", "not valid for db9");
    files.write("hosts.json", hosts.replace("\"n1\"", "\"../n1\""));
    files.expect_failure("renew", "cannot be the id");
    files.write("hosts.json", hosts);
    files.write("ca/ca.key", KeyPair::generate().unwrap().serialize_pem());
    files.expect_failure("renew", "is not the key of");
    for (days, message) in [([-9, -1], "expired"), ([2, 9], "clock"), ([-9, 5], "must include")] {
        files.replace_ca(days);
        files.expect_failure("renew", message);
        files.expect_failure("add db2", message);
    }
    files.write("tls/ca.crt", files.read("ca/ca.crt"));
    files.expect_failure("update", "has not signed it");
    assert_eq!([files.read("n1/tls/n1.crt"), files.read("n1/tls/ca.crt")], [certificate, ca]);

    let warnings = files.init("renew").stderr;
    assert!(warnings.contains("the CA expires") && warnings.contains("n1 expires"), "{warnings}");
}

#[test]
#[ignore = "slow"]
fn edited_files_are_read_as_nodes_read_them_and_other_programs_get_plain_ones() {
    let files = Files::new("db1 --proxy lb");
    let ca = files.read("tls/ca.crt");
    let token = files.read("client.token");
    let hosts = format!("// ours\n{}", files.read("hosts.json").replace("}\n  ]", "},\n  ]"));
    let hosts = hosts.replace(": 9001,", ": 9001.0,");
    files.write("hosts.json", &hosts);
    files.write("client.token", format!("{} #{}", token.trim(), "comment".repeat(5)));
    files.write("tls/ca.crt", ca.lines().map(|line| format!("  {line}\n")).collect::<String>());
    files.expect_failure("revoke client", "has only one token");
    for name in ["nodes.json", "secret", "client.token", "tls/ca.crt", "ca/ca.crt", "ca/ca.key"] {
        let text = format!("\u{feff}{}", files.read(name).replace('\n', "\r\n"));
        files.write(name, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
    }
    files.init("renew");
    assert_eq!([files.read("client/token"), files.read("hosts.json")], [token.clone(), hosts]);
    assert_eq!([files.read("client/ca.crt"), files.read("proxy/quorate-ca.crt")], [&*ca; 2]);
    files.init("rotate client");
    assert_eq!(files.read("n1/client.token").lines().count(), 2);
    files.init("revoke client");
    assert_eq!(files.read("n1/client.token"), files.read("client/token"));
    assert_ne!(files.read("client/token"), token);
}

#[test]
fn the_certificate_for_browsers_is_valid_only_for_the_hosts() {
    let files = Files::new("db1.example");
    let accepts = |name: &str| {
        let key = KeyPair::from_pem(&files.read("ca/ca.key")).unwrap();
        let issuer = Issuer::from_ca_cert_pem(&files.read("ca/ca.crt"), key).unwrap();
        let params = CertificateParams::new([name.to_owned()]).unwrap();
        let leaf = params.signed_by(&KeyPair::generate().unwrap(), &issuer).unwrap();
        let mut roots = RootCertStore::empty();
        let ca = CertificateDer::from_pem_slice(files.read("browser-ca.crt").as_bytes());
        roots.add(ca.unwrap()).unwrap();
        let verifier =
            WebPkiServerVerifier::builder_with_provider(roots.into(), crate::tls::provider())
                .build()
                .unwrap();
        verifier
            .verify_server_cert(leaf.der(), &[], &name.try_into().unwrap(), &[], UnixTime::now())
            .is_ok()
    };
    let names = ["db1.example", "10.0.0.2", "bank.example", "10.0.0.3", "fd00::1"];
    assert_eq!(names.map(accepts), [true, false, false, false, false]);
    files.init("add 10.0.0.2");
    assert_eq!(names.map(accepts), [true, true, false, false, false]);
}

#[test]
fn the_proxy_sends_headers_only_while_the_nodes_accept_them() {
    let files = Files::new("10.0.0.1 --proxy 10.0.0.10");
    let config = files.read("nodes.json");
    let field = r#""trusted_proxies": ["10.0.0.10"],"#;
    for (text, is_trusted) in [(config.replace(field, ""), false), (config, true)] {
        files.write("nodes.json", text);
        let steps = files.init("update").stdout;
        let proxy = files.read("proxy/haproxy.cfg");
        assert!(proxy.contains("hard-stop-after"));
        assert_eq!(proxy.contains("send-proxy-v2"), is_trusted);
        let [nodes_at, proxy_at] = ["/install", "haproxy"].map(|it| steps.find(it).unwrap());
        assert_eq!(nodes_at < proxy_at, is_trusted, "{steps}");
    }
}

/// The values of one field of the nodes in `nodes.json`.
fn node_fields(files: &Files, name: &str) -> Vec<String> {
    let config: serde_json::Value = serde_json::from_str(&files.read("nodes.json")).unwrap();
    let nodes = config["nodes"].as_array().unwrap().iter();
    nodes.map(|node| node[name].as_str().unwrap_or_default().to_owned()).collect()
}

#[test]
#[ignore = "slow"]
fn nodes_on_one_host_have_their_own_ports_and_share_its_zone_and_memory() {
    let files = Files::new("a=db1 fd00::2 --nodes-per-host 2 --proxy lb");
    assert_eq!(node_fields(&files, "id"), ["a-1", "a-2", "n2-1", "n2-2"]);
    let addrs = ["db1:9001", "db1:9002", "[fd00::2]:9001", "[fd00::2]:9002"];
    assert_eq!(node_fields(&files, "addr"), addrs);
    assert_eq!(node_fields(&files, "redis_addr"), ["", ":6380", "", ":6380"]);
    assert_eq!(node_fields(&files, "zone"), ["db1", "db1", "fd00::2", "fd00::2"]);
    assert!(files.read("nodes.json").contains(r#""sloppy": false"#));
    assert_eq!(files.read("a/ids"), "a-1\na-2\n");
    let unit = files.read("a/quorate@a.service");
    for part in [
        "\nExecStart=/usr/local/bin/quorate serve --id a-1,a-2 ",
        " --data-dir /var/lib/quorate/{id}\nSyslogIdentifier",
        "\nRequiresMountsFor=/var/lib/quorate/a-2\n",
        "\nProtectSystem=strict\n",
    ] {
        assert!(unit.contains(part), "{unit}");
    }
    let proxy = files.read("proxy/haproxy.cfg");
    let servers: Vec<_> = proxy.lines().filter_map(|it| it.strip_prefix("    server ")).collect();
    let hosts = ["a db1:9001", "n2 [fd00::2]:9001", "a db1:6379", "n2 [fd00::2]:6379"];
    assert_eq!(servers, hosts.repeat(2));

    files.separate_processes();
    assert_eq!(files.read("a/process"), "");
    assert!(files.read("a/a-2.env").ends_with("db1:9002\nQUORATE_SERVE_NODES_PER_HOST=2\n"));
    let proxy = files.read("proxy/haproxy.cfg");
    assert!(proxy.contains("a-2 db1:9002\n") && proxy.contains("a-2 db1:6380\n"), "{proxy}");
    files.init("renew");
    files.expect_failure("update --nodes-per-host 3", "apply only to");
}

#[test]
#[ignore = "slow"]
fn a_new_cluster_of_six_nodes_has_groups_unless_a_zone_is_too_small() {
    let groups = |args| node_fields(&Files::new(args), "group");
    assert_eq!(groups("db1 db2 db3 --nodes-per-host 2"), ["g1", "g2", "g1", "g2", "g1", "g2"]);
    assert_eq!(groups("db1 db2 db3 db4 db5 db6 --zone a,a,a,b,b,c"), [""; 6]);
}

#[test]
#[ignore = "slow"]
fn sloppy_writes_stay_on_only_with_groups_across_three_zones() {
    assert!(Files::new("db1 db2 --nodes-per-host 3").read("nodes.json").contains("sloppy"));
    let files = Files::new("db1 db2 db3 --nodes-per-host 2");
    assert!(!files.read("nodes.json").contains("sloppy"));
    assert!(!files.init("add db4").stderr.contains("sloppy"));
}

#[test]
#[ignore = "slow"]
fn zones_are_named_by_host_or_in_order_and_stay_text() {
    let [_, files] = ["{copies},\"$(b)", "n2=\"$(b),DB1={copies}"].map(|zones| {
        let files = Files::new(&format!("db1 db2 --zone {zones}"));
        assert_eq!(node_fields(&files, "zone"), ["{copies}", "\"$(b)"]);
        files
    });
    let added = files.init("add db2 db3 db4 --nodes-per-host 2 --zone db3=c");
    let zones = "--zone 'n2-2=\"$(b),n3-1=c,n3-2=c,n4-1=db4,n4-2=db4' ";
    assert!(added.stdout.contains(zones), "{added:?}");
    assert!(added.stderr.contains("both copies of a sloppy write"), "{added:?}");
    assert!(added.stderr.contains("db4 becomes a zone of its own"), "{added:?}");
}

#[test]
#[ignore = "slow"]
fn a_host_gets_further_nodes_but_never_the_id_of_a_removed_one() {
    let files = Files::new("db1 db2");
    files.expect_failure("add db1", "--nodes-per-host above 1");
    files.write("n1/n1.env", files.read("n1/n1.env") + "QUORATE_LOG=debug");
    let origin = files.read("n1/origin");
    let hosts = files.read("hosts.json");
    let steps = files.init("add db1 --nodes-per-host 2").stdout;
    assert!(steps.contains("--add n1-2 --zone n1=db1,n2=db2,n1-2=db1 "), "{steps}");
    assert!(steps.contains("restart quorate@n1'") && !steps.contains("n2/install"), "{steps}");
    assert!(files.read("n1/n1.env").ends_with("debug\nQUORATE_SERVE_NODES_PER_HOST=2\n"));
    assert!(files.read("n1/n1-2.env").contains("QUORATE_SERVE_REDIS_ADDR=:6380\n"));
    assert_eq!(files.read("n1/origin"), origin);

    files.write("nodes.json", files.read("nodes.json").replace(r#""redis_addr": ":6379","#, ""));
    files.init("update");
    assert!(!files.read("n1/n1-2.env").contains("REDIS"));

    files.write("hosts.json", hosts);
    files.init("update");
    assert!(files.read("n1/n1.env").ends_with("debug\n"));
    assert!(files.init("add db1 --nodes-per-host 2").stdout.contains("--add n1-3 "));
}

#[test]
#[ignore = "slow"]
fn an_added_node_stops_joining_once_the_configuration_lists_it() {
    let files = Files::new("db1 db2 db3");
    files.init("add db4");
    files.init("update");
    assert!(files.read("n4/n4.env").contains("QUORATE_JOIN=db1:"));

    let mut config: serde_json::Value = serde_json::from_str(&files.read("nodes.json")).unwrap();
    let entry = config["nodes"][2].to_string().replace("n3", "n4").replace("db3", "db4");
    config["nodes"].as_array_mut().unwrap().push(serde_json::from_str(&entry).unwrap());
    files.write("nodes.json", config.to_string());
    files.init("update");
    assert!(!files.read("n4/n4.env").contains("QUORATE_JOIN"));
}

#[test]
fn install_reloads_the_other_nodes_and_the_follower_if_one_node_is_broken() {
    const MOCKS: &str = r#"
        systemctl() { echo "$*"; [ "$*" != "reload-or-restart quorate@n1-1" ]; }
    "#;
    let files = Files::new("db1 --nodes-per-host 2");
    files.separate_processes();
    let Finished { code, stdout, stderr } = files.install(MOCKS);
    assert!(code == Some(1) && stderr.contains("cannot start or reload quorate@n1-1;"), "{stderr}");
    for call in ["reload-or-restart quorate@n1-2", "try-restart quorate-archive"] {
        assert!(stdout.contains(call), "{stdout}");
    }
}

#[test]
fn install_changes_the_processes_only_if_the_binary_and_the_cluster_allow_it() {
    let files = Files::new("db1 --nodes-per-host 2");
    for path in ["etc/systemd/system", "etc/quorate"] {
        fs::create_dir_all(files.0.path().join("cluster/n1").join(path)).unwrap();
    }
    files.write("n1/etc/systemd/system/quorate@.service", "");
    let install = |failing: &str| {
        files.install(&format!(
            r#"systemctl() {{ echo "$*"; }}
            quorate() {{ case $1 in {failing}) false ;; serve) ./quorate "$@" ;; esac; }}"#
        ))
    };
    for (failing, message) in [("serve", "upgrade it first"), ("ok-to-stop", "must restart")] {
        let done = install(failing);
        assert!(done.stderr.contains(message) && !done.stdout.contains("stop"), "{done:?}");
    }
    let moved = install("none");
    let calls = "stop quorate@*\ndisable quorate@n1-1\ndisable quorate@n1-2\ndaemon-reload\nenable quorate@n1\n";
    assert!(moved.code == Some(0) && moved.stdout.contains(calls), "{moved:?}");

    files.write("n1/etc/quorate/process", files.read("n1/process"));
    let reloaded = install("ok-to-stop");
    assert!(reloaded.code == Some(0) && !reloaded.stdout.contains("stop"), "{reloaded:?}");

    files.separate_processes();
    let calls = "disable quorate@n1\ndaemon-reload\nenable quorate@n1-1\n";
    assert!(install("none").stdout.contains(calls));
}

#[test]
#[ignore = "slow"]
fn new_nodes_of_a_shared_process_join_through_another_host() {
    Files::new("db1 --nodes-per-host 2")
        .expect_failure("add db1 --nodes-per-host 3", "through another process");

    let files = Files::new("db1 db2 --nodes-per-host 2");
    let hosts = files.read("hosts.json");
    let options = files.read("n1/n1.env");
    let steps = files.init("add db1 db3 --nodes-per-host 3").stdout;
    assert!(steps.contains("quorate@n1, which") && !steps.contains("quorate@n1-"), "{steps}");
    let joining = "QUORATE_JOIN=db2:9001\nQUORATE_JOIN_AS=db1:9001,db1:9002,db1:9003\n";
    assert_eq!(files.read("n1/n1.env"), options.clone() + joining);
    assert!(files.read("n3/quorate@n3.service").contains("REDIS_ADDR=:6379,:6380,:6381\n"));

    files.write("hosts.json", hosts);
    files.init("update");
    assert_eq!(files.read("n1/n1.env"), options);
    assert!(files.init("add db1 --nodes-per-host 3").stdout.contains("--add n1-4 "));

    files.edit_json("hosts.json", |it| it["one_process"] = json!(["db1"]));
    files.expect_failure("update", "not the id of a host");
}

#[test]
fn auto_says_what_it_has_chosen_and_assumed() {
    let files = Files(tempfile::tempdir().unwrap());
    let steps = files.init("db1 --nodes-per-host auto").stdout;
    let count = node_fields(&files, "id").len();
    assert!(steps.starts_with(&format!("Chose --nodes-per-host {count}, assuming")), "{steps}");
}

#[test]
fn the_units_wait_for_the_disk_of_a_node_and_sort_backups_on_disk() {
    let files = Files::new("db1");
    assert!(
        files.read("n1/quorate@.service").contains("\nRequiresMountsFor=/var/lib/quorate/%i\n")
    );
    assert!(files.read("n1/quorate-backup.service").contains("\nEnvironment=TMPDIR=/var/tmp\n"));
}

#[test]
#[ignore = "slow"]
fn git_ignores_the_directory_unless_it_has_other_rules() {
    let files = Files::new("db1");
    assert!(files.read(".gitignore").ends_with("\n*\n"));
    fs::remove_file(files.0.path().join("cluster/.gitignore")).unwrap();
    files.init("update");
    assert!(files.read(".gitignore").ends_with("\n*\n"));
    files.write(".gitignore", "ca\n");
    files.init("update");
    assert_eq!(files.read(".gitignore"), "ca\n");
}

#[test]
#[ignore = "slow"]
fn only_a_new_cluster_with_an_atomic_default_suspends_nodes() {
    for (consistency, is_set) in [("atomic", true), ("default", false), ("plain", false)] {
        let directory = tempfile::tempdir().unwrap();
        let init = |args: &[&str]| {
            let done = run_in(directory.path(), &[&["init"], args].concat(), &[]);
            assert_eq!(done.code, Some(0), "{done:?}");
            done.stdout
        };
        let path = directory.path().join("cluster/nodes.json");
        let config = || fs::read_to_string(&path).unwrap();
        let steps = init(&["--consistency", consistency, "db1", "db2", "db3"]);
        assert!(steps.contains("suspend_after_s"), "{steps}");
        assert_eq!(steps.contains("can lose sloppy writes"), !is_set, "{steps}");
        assert_eq!(config().contains(r#""suspend_after_s": 3600,"#), is_set);

        fs::write(&path, config().replace(r#""suspend_after_s": 3600,"#, "")).unwrap();
        init(&["update"]);
        init(&["add", "db4"]);
        assert!(!config().contains("suspend_after_s"));
    }
}
