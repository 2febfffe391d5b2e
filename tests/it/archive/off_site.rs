//! Encrypted archives and backups in a bucket, with the real binary.

use std::{
    fs,
    io::{self, BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    sync::mpsc,
    thread,
};

use age::{secrecy::ExposeSecret, x25519::Identity};
use base64::{Engine, engine::general_purpose::STANDARD};
use quorate_tests::{Cluster, Finished, Minio, eventually, run_in};
use quorate_transfer::open_store_with;
use serde_json::{Value, json};

use super::{ARCHIVED_WITHIN, Follower, exported, next_second, run};

const ARCHIVE: &str = "s3://bucket/site 1/archive";
/// `quorate init` puts the daily backups inside the prefix of the archive.
const DAILY: &str = "s3://bucket/site 1/archive/backups";

/// Writes a private key to a file, and returns its public key.
#[expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]
fn new_key(path: &Path) -> String {
    let identity = Identity::generate();
    fs::write(path, format!("# a key\n{}\n", identity.to_string().expose_secret())).unwrap();
    identity.to_public().to_string()
}

#[track_caller]
fn expect(finished: &Finished, code: i32, text: &str) {
    let has_text = finished.stdout.contains(text) || finished.stderr.contains(text);
    assert!(finished.code == Some(code) && has_text, "{finished:?}");
}

#[test]
#[ignore = "slow"]
fn a_lost_site_is_restored_from_the_bucket_and_the_key_alone() {
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let Some(minio) =
        Minio::start(Some((&certified.cert.pem(), &certified.signing_key.serialize_pem())))
    else {
        return;
    };
    let variables = minio.variables();
    let safe = tempfile::tempdir().unwrap();
    let env: Vec<(&str, &str)> = variables.iter().map(|(name, value)| (*name, &**value)).collect();
    let key_file = |name: &str| safe.path().join(name).display().to_string();
    let [old, new, spare] = ["old", "new", "spare"].map(|name| new_key(&safe.path().join(name)));
    let offline = |args: &[&str]| run_in(safe.path(), args, &env);
    let store = open_store_with(Path::new(ARCHIVE), &|name| {
        env.iter().find(|it| it.0 == name).map(|it| it.1.into())
    })
    .unwrap();
    let wait_until_archived = |at_s: u64| {
        eventually("the archive reaches the time", ARCHIVED_WITHIN, || {
            thread::sleep(std::time::Duration::from_millis(400));
            let listed: Value =
                serde_json::from_str(&offline(&["history", "--json", ARCHIVE]).stdout)
                    .unwrap_or_default();
            listed["restorable"][0]["to"].as_u64() >= Some(at_s)
        });
    };
    let bases = || {
        store
            .list()
            .unwrap()
            .into_iter()
            .filter(|it| it.name.starts_with("base-"))
            .collect::<Vec<_>>()
    };

    let site = Cluster::of(3).brief_write_grace().start();
    let transfer = |by: i64| {
        let items = [("alice", -by), ("bob", by)]
            .map(|(key, by)| json!({"op": "add", "key": key, "by": by}));
        site.node("n1")
            .request("POST", "/transaction", json!({ "items": items }).to_string())
            .expect_status(200);
    };
    transfer(10);
    let follower = Follower::with(&site, &[ARCHIVE, "--recipient", &old], &env);
    wait_until_archived(0);
    transfer(5);
    let before_change = next_second();
    let on_site = |args: &[&str]| run_in(site.folder(), args, &env);
    expect(&on_site(&["backup", "--follow", ARCHIVE]), 1, "needs --recipient");
    expect(&on_site(&["backup", "--follow", ARCHIVE, "--recipient", &old]), 1, "another follower");
    wait_until_archived(before_change);

    // The follower is killed, and continues the chain with other keys.
    drop(follower);
    let follower =
        Follower::with(&site, &[ARCHIVE, "--recipient", &new, "--recipient", &spare], &env);
    let backup = ["backup", "--all", "--quick", "--keep", "1", "--recipient", &new, DAILY];
    let backups = [on_site(&backup), on_site(&backup)].map(|it| it.stdout.trim().to_owned());
    expect(&on_site(&["backup", "--all", "--keep", "1", DAILY]), 1, "needs --recipient");
    eventually("a base for the new keys", ARCHIVED_WITHIN, || bases().len() == 2);
    transfer(1);
    wait_until_archived(next_second());
    drop((follower, site));

    let verify = |more: &[&str]| offline(&[&["backup", "--verify"], more].concat());
    expect(&verify(&[ARCHIVE]), 1, "is encrypted");
    expect(&verify(&[ARCHIVE, "--identity", "old", "--identity", "new"]), 0, "restored 2 keys");
    expect(&verify(&[&backups[1], "--identity", "new"]), 0, "has 2 values");
    expect(&verify(&[&backups[0], "--identity", "new"]), 1, "has no archive");

    let target = Cluster::of(1).start();
    let import = |key: &str, more: &[&str]| {
        run_in(
            target.folder(),
            &[&["import", "--overwrite", "--identity", &key_file(key)], more].concat(),
            &env,
        )
    };
    expect(&import("old", &["--as-of", "latest", ARCHIVE]), 1, "no key of --identity decrypts it");
    assert_eq!(exported(&target), [""; 0]);
    for (key, source, expected) in [
        ("spare", &["--as-of", "latest", ARCHIVE][..], ["alice=-16", "bob=16"]),
        ("old", &["--as-of", &before_change.to_string(), ARCHIVE], ["alice=-15", "bob=15"]),
        ("old", &[&*format!("{ARCHIVE}/{}", bases()[0].name)], ["alice=-10", "bob=10"]),
        ("new", &[&*backups[1]], ["alice=-15", "bob=15"]),
    ] {
        expect(&import(key, source), 0, "imported 2 entries");
        assert_eq!(exported(&target), expected);
    }
}

#[test]
#[ignore = "slow"]
fn an_encrypted_backup_with_a_changed_byte_imports_nothing() {
    let cluster = Cluster::of(1).start();
    // The change is far behind the first values, which decrypt correctly.
    for number in 0..20 {
        cluster
            .node("n1")
            .put(format!("key/{number}"), STANDARD.encode([number; 9_000]))
            .expect_status(204);
    }
    let recipient = new_key(&cluster.folder().join("key"));
    fs::write(cluster.folder().join("recipients"), recipient).unwrap();
    expect(
        &run(
            &cluster,
            &["backup", "--all", "--quick", "--recipients-file", "recipients", "backup"],
        ),
        0,
        "20 values",
    );
    let target = Cluster::of(1).start();
    let path = |name: &str| cluster.folder().join(name).display().to_string();
    let mut bytes = fs::read(path("backup")).unwrap();
    assert!(!bytes.windows(4).any(|it| it == b"\"key"));
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(path("changed"), bytes).unwrap();

    expect(&run(&target, &["import", &path("backup")]), 1, "it is encrypted");
    expect(
        &run(&target, &["import", "--identity", &path("key"), &path("changed")]),
        1,
        "was changed",
    );
    expect(
        &run(&target, &["backup", "--verify", "--identity", &path("key"), &path("changed")]),
        1,
        "was changed",
    );
    assert_eq!(exported(&target), [""; 0]);
    expect(
        &run(&target, &["import", "--identity", &path("key"), &path("backup")]),
        0,
        "imported 20 entries",
    );
}

#[test]
fn backups_do_not_silently_become_unencrypted() {
    let cluster = Cluster::of(1).start();
    let recipient = new_key(&cluster.folder().join("key"));
    let backup = |more: &[&str], recipient: &str| {
        let args = [&["backup", "--all", "--quick"], more].concat();
        let variable = [("QUORATE_BACKUP_RECIPIENT", recipient)];
        run_in(cluster.folder(), &args, if recipient.is_empty() { &[] } else { &variable })
    };
    let warns = |made: &Finished| {
        let args = ["backup", "--verify", "--identity", "key", made.stdout.trim()];
        let verified = run_in(cluster.folder(), &args, &[]);
        expect(&verified, 0, "is complete");
        verified.stderr.contains("is not encrypted")
    };
    let daily = ["--keep", "1", "daily"];
    assert!(warns(&backup(&daily, "")));
    let encrypted = backup(&daily, &recipient);
    expect(&backup(&daily, ""), 1, "needs --recipient");
    expect(&backup(&["daily/monday.age"], ""), 1, "needs --recipient");
    assert!(!warns(&encrypted));
    assert_eq!(fs::read_dir(cluster.folder().join("daily")).unwrap().count(), 2);
}

#[test]
fn a_post_quantum_key_encrypts_but_not_together_with_a_classic_one() {
    let cluster = Cluster::of(1).start();
    let identity = age::pq::Identity::generate();
    fs::write(cluster.folder().join("key"), identity.to_string().expose_secret()).unwrap();
    let recipient = identity.to_public().to_string();
    let classic = new_key(&cluster.folder().join("classic"));
    let backup = [
        "backup",
        "--all",
        "--quick",
        "backup",
        "--recipient",
        &recipient,
        "--recipient",
        &classic,
    ];
    expect(&run(&cluster, &backup), 2, "post-quantum");
    expect(&run(&cluster, &backup[..6]), 0, "is encrypted");
    expect(&run(&cluster, &["backup", "--verify", "--identity", "classic", "backup"]), 1, "no key");
    expect(
        &run(&cluster, &["backup", "--verify", "--identity", "key", "backup"]),
        0,
        "is complete",
    );
}

#[test]
fn a_hardware_token_can_be_a_recipient_but_not_the_only_one_of_an_archive() {
    // The generator of P-256.
    let token = "age1tag1qd43050juykyy3lchnnw2caygre8wqmasyk7kvaq7jsnj3wcnrpfvt5hxye";
    let cluster = Cluster::of(1).start();
    let software = new_key(&cluster.folder().join("key"));
    let backup =
        ["backup", "--all", "--quick", "backup", "--recipient", token, "--recipient", &software];
    expect(&run(&cluster, &backup), 0, "is encrypted");
    let file = fs::read(cluster.folder().join("backup")).unwrap();
    assert!(String::from_utf8_lossy(&file).contains("-> p256tag"));
    expect(
        &run(&cluster, &["backup", "--verify", "--identity", "key", "backup"]),
        0,
        "is complete",
    );

    fs::write(cluster.folder().join("token"), "AGE-PLUGIN-YUBIKEY-1QQQQ\n").unwrap();
    expect(&run(&cluster, &["backup", "--verify", "--identity", "token", "backup"]), 1, "`age -d`");
    expect(
        &run(&cluster, &["backup", "--follow", "archive", "--recipient", token]),
        2,
        "not supported",
    );
}

#[test]
fn tls_passes_through_the_tunnel_of_a_proxy() {
    let certified = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()]).unwrap();
    let Some(minio) =
        Minio::start(Some((&certified.cert.pem(), &certified.signing_key.serialize_pem())))
    else {
        return;
    };
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    let addr = minio.addr();
    let mut variables = minio.variables();
    variables.retain(|it| it.0 != "no_proxy");
    variables.push(("HTTPS_PROXY", proxy.local_addr().unwrap().to_string()));
    let (sender, requests) = mpsc::channel();
    thread::spawn(move || {
        for mut client in proxy.incoming().flatten() {
            let head = BufReader::new(&client)
                .lines()
                .map_while(Result::ok)
                .take_while(|it| !it.is_empty());
            sender.send(head.collect::<String>()).unwrap();
            client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").unwrap();
            let server = TcpStream::connect(addr).unwrap();
            for pair in [[&client, &server], [&server, &client]] {
                let [mut from, mut to] = pair.map(|it| it.try_clone().unwrap());
                thread::spawn(move || io::copy(&mut from, &mut to));
            }
        }
    });
    let get = |name: &str| variables.iter().find(|it| it.0 == name).map(|it| it.1.clone());
    let store = open_store_with(Path::new(ARCHIVE), &get).unwrap();
    eventually("the store responds", ARCHIVED_WITHIN, || store.list().is_ok());
    assert!(requests.try_recv().unwrap().starts_with(&format!("CONNECT {addr} ")));
}

#[test]
fn the_help_shows_no_value_of_a_variable() {
    let directory = tempfile::tempdir().unwrap();
    for name in ["QUORATE_BACKUP_IDENTITY", "QUORATE_BACKUP_RECIPIENTS_FILE", "QUORATE_TOKEN"] {
        let help = run_in(directory.path(), &["backup", "--help"], &[(name, "hunter2")]);
        expect(&help, 0, name);
        assert!(!help.stdout.contains("hunter2"), "{name}");
    }
}

#[test]
#[expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]
fn a_url_is_never_a_path_and_a_private_key_is_never_printed() {
    let directory = tempfile::tempdir().unwrap();
    let secret = Identity::generate().to_string().expose_secret().to_owned();
    for (line, message) in [
        ("backup --follow gs://bucket/archive", "only supported URL"),
        ("backup --all --keep 1 s3:/bucket", "only supported URL"),
        ("backup --all s3://bucket", "name of an object"),
        ("backup --follow s3://bucket/archive", "found no credentials"),
        ("backup s3://bucket/archive", "need --all or --follow"),
        ("history https://host/bucket", "only supported URL"),
        ("undo --from now --to latest az://bucket", "only supported URL"),
        ("import az://bucket/file", "only supported URL"),
        ("export --output s3://bucket/file", "expected a file"),
        ("backup --follow archive --recipient SECRET", "is a private key"),
        ("backup --verify backup --identity SECRET", "found a private key"),
        (
            "init db1 --recipient age1qqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqq5cu47z",
            "not the public key of any",
        ),
        ("init db1 --recipient SECRET", "is a private key"),
        ("init db1 --archive /mnt/archive", "must be s3://"),
    ] {
        let line = line.replace("SECRET", &secret);
        let names = [
            "AWS_ACCESS_KEY_ID",
            "AWS_SECRET_ACCESS_KEY",
            "AWS_PROFILE",
            "AWS_DEFAULT_PROFILE",
            "AWS_WEB_IDENTITY_TOKEN_FILE",
            "AWS_CONTAINER_CREDENTIALS_FULL_URI",
            "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
            "AWS_CONFIG_FILE",
            "AWS_SHARED_CREDENTIALS_FILE",
            "HOME",
        ];
        let env: Vec<_> = names
            .map(|it| (it, ""))
            .into_iter()
            .chain([("AWS_EC2_METADATA_DISABLED", "true")])
            .collect();
        let finished = run_in(directory.path(), &line.split(' ').collect::<Vec<_>>(), &env);
        assert!(
            finished.code != Some(0) && finished.stderr.contains(message),
            "{line}: {finished:?}"
        );
        assert!(
            !finished.stderr.contains(&secret)
                && fs::read_dir(directory.path()).unwrap().count() == 0,
            "{line}"
        );
    }
}

#[test]
fn init_gives_every_host_the_bucket_and_the_recipients_and_keeps_further_variables() {
    let directory = tempfile::tempdir().unwrap();
    let [old, new] = ["old", "new"].map(|name| new_key(&directory.path().join(name)));
    let init = |args: &[&str]| run_in(directory.path(), &[&["init"], args].concat(), &[]);
    expect(&init(&["db1", "--archive", ARCHIVE, "--recipient", &old]), 0, "archive.conf");
    let path = |name: &str| directory.path().join("cluster").join(name);
    fs::write(
        path("archive.conf"),
        fs::read_to_string(path("archive.conf")).unwrap() + "AWS_REGION=eu-west-1\n",
    )
    .unwrap();
    expect(&init(&["update", "--recipient", &new]), 0, "install");
    let text = fs::read_to_string(path("n1/archive.conf")).unwrap();
    let variables: Vec<_> = text.lines().filter(|it| !it.starts_with('#')).collect();
    assert_eq!(
        variables,
        [
            &format!("QUORATE_ARCHIVE='{ARCHIVE}'"),
            "AWS_REGION=eu-west-1",
            &format!("QUORATE_BACKUP_RECIPIENT={new}"),
            &format!("BACKUP_LOCATION='{ARCHIVE}/backups'")
        ]
    );
}
