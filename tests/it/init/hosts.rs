//! Replacing hosts, and the files for proxies, clients and backups.

use std::process::Command;

use serde_json::json;

use super::Files;

#[test]
#[ignore = "slow"]
fn a_new_host_takes_over_the_zone_weights_options_and_backups_of_the_first() {
    let files = Files::new("db1 db2 db3 --nodes-per-host 2 --zone a,b,c");
    files.edit_json("nodes.json", |it| it["nodes"][1]["weight"] = json!(2));
    files.write("n1/n1.env", files.read("n1/n1.env") + "export QUORATE_LOG=debug\n");
    let hosts = files.read("hosts.json");
    files.expect_failure("replace db9 db4", "is not a host");
    files.expect_failure("replace db1 db2", "has a node already");
    files.expect_failure("replace db1 n1=db4", "write ID=HOST");
    assert_eq!(files.read("hosts.json"), hosts);

    let steps = files.init("replace n1 db4").stdout;
    let change = "--add n4-1,n4-2 --zone n4-1=a,n4-2=a --lost n1-1,n1-2 --weight n4-2=2 ";
    assert!(steps.contains(change) && !steps.contains("root@db1"), "{steps}");
    assert!(steps.contains("root@db4 systemctl enable --now quorate-archive"), "{steps}");
    assert!(steps.contains("--unfollow /var/backups/quorate/archive\n"), "{steps}");
    assert!(files.read("n4/n4.env").ends_with("\nQUORATE_LOG=debug\n"));
    for name in ["hosts.json", "n4/n4.env", "client/profile"] {
        assert!(
            !files.read(name).contains("db1:") && !files.read(name).contains("\"db1\""),
            "{name}"
        );
    }

    let steps = files.init("replace db2 db5 --running").stdout;
    assert!(steps.contains("--remove n2-1,n2-2 ") && !steps.contains("quorate-archive"), "{steps}");
}

#[test]
#[ignore = "slow"]
fn a_new_machine_at_the_old_address_needs_no_layout_change() {
    let steps = Files::new("db1 db2 db3").init("replace db1 db1").stdout;
    assert!(steps.contains("n1/install") && !steps.contains("layout"), "{steps}");
}

#[test]
#[ignore = "slow"]
fn each_proxy_has_its_own_configuration_and_can_be_replaced() {
    let files = Files::new("db1 --proxy 10.0.0.10,10.0.0.11");
    files.expect_failure("replace db1 db2", "`quorate init db2 --dir DIR`");
    files.init("replace 10.0.0.10 10.0.0.12");
    files.init("update"); // checks the names in the certificates
    for proxy in ["10.0.0.11", "10.0.0.12"] {
        let config = files.read(&format!("proxy/{proxy}/haproxy.cfg"));
        assert!(
            config.contains(&format!("bind {proxy}:9001"))
                && config.contains(&format!("source {proxy}:0"))
        );
        assert!(files.read("client/profile").contains(&format!("https://{proxy}:9001")));
    }
    files.expect_failure("renew --proxy lb --proxy LB", "has a proxy already");
    files.init("renew --proxy db1 --proxy-port 9002 --proxy-redis-port 6378");
    assert!(files.read("proxy/haproxy.cfg").contains("bind :9002"));
    assert_eq!(files.0.path().join("cluster/proxy").read_dir().unwrap().count(), 2);
    files.expect_failure("add db1 --nodes-per-host 2", "same ports");
}

#[test]
#[ignore = "slow"]
fn the_redis_url_has_the_name_of_all_proxies() {
    let files = Files::new("db1 --proxy lb1,lb2");
    files.expect_failure("update --proxy-name kv.test", "init renew");
    let steps = files.init("renew --proxy-name kv.test").stdout;
    assert!(steps.contains("kv.test to lb1 and lb2") && !steps.contains("root@kv.test"), "{steps}");
    files.init("replace lb1 lb3");
    files.init("update"); // checks the names in the certificates
    assert!(files.read("client/profile").contains("@kv.test:6379?"));
}

#[test]
fn the_redis_url_names_the_certificate_of_the_authority() {
    let files = Files::new("db1 --dir a&b");
    let mut shell = Command::new("bash");
    shell.args(["-c", r#". 'a&b/client/profile'; echo "$REDIS_URL""#]).current_dir(files.0.path());
    let url = String::from_utf8(shell.output().unwrap().stdout).unwrap();
    assert!(
        url.contains("@db1:6379?ssl_cert_reqs=required&ssl_ca_certs=%2F")
            && url.ends_with("a%26b%2Fclient%2Fca.crt\n"),
        "{url}"
    );
}

#[test]
fn the_hosts_get_options_that_systemd_reads_and_back_up_to_the_bucket() {
    let files = Files::new("db1");
    files.write("archive.conf", "\u{feff}export QUORATE_ARCHIVE=s3://b/p/\n");
    files.init("update");
    let shipped = "QUORATE_ARCHIVE=s3://b/p/\nBACKUP_LOCATION='s3://b/p/backups'\n";
    assert_eq!(files.read("n1/archive.conf"), shipped);
    for unit in ["backup", "verify"] {
        let unit = files.read(&format!("n1/quorate-{unit}.service"));
        assert!(unit.contains("\nEnvironmentFile=-/etc/quorate/archive.conf\n"));
    }
    files.write("archive.conf", "set AWS_REGION=a\n");
    files.expect_failure("update", "line 1");
    assert_eq!(files.read("n1/archive.conf"), shipped);
}

#[test]
#[ignore = "slow"]
fn correcting_a_mistyped_replacement_takes_out_the_original_host() {
    let files = Files::new("db1 db2 db3 --zone a,b,c");
    files.init("replace db1 typo1");
    files.init("replace typo1 typo2");
    let steps = files.init("replace typo2 db4").stdout;
    assert!(steps.contains("--add n6 --zone n6=a --lost n1 "), "{steps}");
}

#[test]
#[ignore = "slow"]
fn the_replacement_of_a_wrong_host_is_undone_by_its_reverse() {
    let files = Files::new(
        "10.0.0.1 10.0.0.2 10.0.0.3 --nodes-per-host 2 --proxy 10.0.0.2 --proxy-port 9000 --proxy-redis-port 6378",
    );
    let read = || ["nodes.json", "proxy/haproxy.cfg", "client/profile"].map(|it| files.read(it));
    let before = read();
    files.init("replace 10.0.0.2 10.0.0.9");
    files.init("replace 10.0.0.9 10.0.0.4");
    let steps = files.init("replace 10.0.0.4 10.0.0.2").stdout;
    assert!(steps.contains("is undone") && !steps.contains("--lost"), "{steps}");
    assert_eq!(read(), before);
    files.init("update"); // checks the names in the certificates
    let steps = files.init("replace 10.0.0.1 10.0.0.4").stdout;
    assert!(steps.contains("--add n6-1,n6-2 ") && steps.contains("--lost n1-1,n1-2 "), "{steps}");
}

#[test]
#[ignore = "slow"]
fn undoing_a_replacement_leaves_the_proxy_that_the_new_host_had_before() {
    let files =
        Files::new("db1 db2 db3 --proxy 10.0.0.4 --proxy-port 9000 --proxy-redis-port 6378");
    let before = files.read("client/profile");
    files.init("replace db1 10.0.0.4");
    files.init("replace 10.0.0.4 db1");
    assert_eq!(files.read("client/profile"), before);
}

#[test]
fn each_unit_takes_its_retention_from_a_variable() {
    let files = Files::new("db1");
    for (unit, name) in [("backup", "QUORATE_BACKUP_KEEP"), ("archive", "ARCHIVE_KEEP")] {
        let unit = files.read(&format!("n1/quorate-{unit}.service"));
        assert!(unit.contains(&format!("\nEnvironment={name}=7\n")));
        assert!(unit.contains(&format!(" --keep ${{{name}}} ")));
    }
}
