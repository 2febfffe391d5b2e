//! Stores and proxies that deviate from S3: a backup adapts, or fails with the cause.

use std::{
    collections::BTreeMap,
    fs,
    sync::{Arc, Mutex},
};

use quorate_tests::{Cluster, Finished, run_in};
use quorate_transfer::Purpose;

use super::s3_requests::{KEYS, Server};

const MAX_TEST_BYTES: usize = 16 << 10;

#[derive(Clone, Copy, Debug, Default, PartialEq)]
enum Fault {
    #[default]
    None,
    IgnoresConditions,
    RejectsConditions,
    IgnoresRanges,
    RangesWithStatus200,
    LimitsBodies,
    ListsNothing,
    DropsWrites,
    CorruptsBackups,
    ForbidsReads,
    WriteOnly,
}

/// A bucket in memory, without uploads in parts.
#[derive(Default)]
struct Bucket {
    fault: Fault,
    objects: BTreeMap<String, Vec<u8>>,
    /// The size of all accepted writes, which versioning would keep.
    stored_bytes: usize,
}

impl Bucket {
    fn start(fault: Fault) -> (Server, Arc<Mutex<Self>>) {
        let bucket = Arc::new(Mutex::new(Self { fault, ..Self::default() }));
        let shared = Arc::clone(&bucket);
        (
            Server::with_bodies(move |request, body| {
                Some(shared.lock().unwrap().respond(request, body))
            }),
            bucket,
        )
    }

    fn respond(&mut self, request: &str, mut body: Vec<u8>) -> (String, Vec<u8>) {
        let (method, target) = request.split_once(" /bucket/").unwrap();
        let key = target.split([' ', '?']).next().unwrap();
        let is_conditional =
            request.contains("if-none-match: *") && self.fault != Fault::IgnoresConditions;
        let error = |status: &str, code| {
            (status.to_owned(), format!("<Error><Code>{code}</Code></Error>").into_bytes())
        };
        match (method, self.fault) {
            ("PUT", Fault::RejectsConditions) if is_conditional => error("400", "NotImplemented"),
            ("PUT", Fault::LimitsBodies) if body.len() > 1 << 20 => error("413", ""),
            ("PUT", _) if is_conditional && self.objects.contains_key(key) => error("412", ""),
            ("PUT", fault) => {
                if fault == Fault::CorruptsBackups && key.ends_with(".jsonl") {
                    body[0] ^= 1;
                }
                self.stored_bytes += body.len();
                self.objects.extend((fault != Fault::DropsWrites).then(|| (key.into(), body)));
                ("200\r\netag: 1".into(), Vec::new())
            }
            (_, Fault::WriteOnly) => error("403", "AccessDenied"),
            ("DELETE", _) => {
                self.objects.remove(key);
                ("204".into(), Vec::new())
            }
            _ if key.is_empty() => ("200".into(), self.listing(target).into()),
            ("GET", Fault::ForbidsReads) if key.ends_with(".jsonl") => error("403", "AccessDenied"),
            _ => self.read(key, request).unwrap_or_else(|| error("404", "NoSuchKey")),
        }
    }

    fn listing(&self, target: &str) -> String {
        let prefix = target.split(['?', '&', ' ']).find_map(|it| it.strip_prefix("prefix="));
        let prefix = prefix.unwrap().replace("%2F", "/");
        let listed = self
            .objects
            .iter()
            .filter(|it| it.0.starts_with(&prefix) && self.fault != Fault::ListsNothing);
        let rows: String = listed
            .map(|(key, it)| {
                format!("<Contents><Key>{key}</Key><Size>{}</Size></Contents>", it.len())
            })
            .collect();
        format!("<ListBucketResult><IsTruncated>false</IsTruncated>{rows}</ListBucketResult>")
    }

    fn read(&self, key: &str, request: &str) -> Option<(String, Vec<u8>)> {
        let object = self.objects.get(key)?;
        let range =
            request.lines().find_map(|it| it.strip_prefix("range: bytes=")?.split_once('-'));
        let Some((first, last)) = range.filter(|_| self.fault != Fault::IgnoresRanges) else {
            return Some(("200\r\netag: 1".into(), object.clone()));
        };
        let status = if self.fault == Fault::RangesWithStatus200 { 200 } else { 206 };
        let head =
            format!("{status}\r\netag: 1\r\ncontent-range: bytes {first}-{last}/{}", object.len());
        Some((head, object[first.parse::<usize>().unwrap()..=last.parse().unwrap()].to_vec()))
    }
}

#[test]
#[ignore = "slow"]
fn a_follower_adapts_to_its_store_and_overwrites_nothing() {
    for (fault, warnings) in [
        (Fault::None, 0),
        (Fault::RangesWithStatus200, 0),
        (Fault::IgnoresConditions, 1),
        (Fault::RejectsConditions, 1),
    ] {
        let (server, bucket) = Bucket::start(fault);
        let store = server.store(&KEYS);
        assert_eq!(store.prepare(Purpose::Archive).unwrap().len(), warnings, "{fault:?}");
        store.check_large_write().unwrap();
        store.put("name", &"first".into()).unwrap();
        assert_eq!(
            store.put("name", &"other".into()).unwrap_err().kind(),
            std::io::ErrorKind::AlreadyExists
        );
        assert_eq!(store.read("name", 1..4).unwrap(), "irs");
        assert!(bucket.lock().unwrap().objects.keys().eq(["p/lock", "p/name"]));
    }
}

#[test]
fn a_follower_rejects_an_unusable_store_with_the_cause() {
    for (fault, cause) in [
        (Fault::IgnoresRanges, "Range header"),
        (Fault::ListsNothing, "not listed"),
        (Fault::DropsWrites, "is missing"),
        (Fault::WriteOnly, "AccessDenied"),
    ] {
        let (server, bucket) = Bucket::start(fault);
        let error = server.store(&KEYS).prepare(Purpose::Archive).unwrap_err();
        assert!(error.to_string().contains(cause), "{fault:?}: {error}");
        assert!(bucket.lock().unwrap().stored_bytes < MAX_TEST_BYTES, "{fault:?}");
    }
}

#[test]
fn a_follower_that_cannot_start_stores_no_large_object() {
    let cluster = Cluster::of(1).field("cluster_secret", "a".repeat(40)).start();
    let config = fs::read_to_string(cluster.folder().join("nodes.json")).unwrap();
    let wrong = config.replace(&"a".repeat(40), &"b".repeat(40));
    fs::write(cluster.folder().join("wrong.json"), wrong).unwrap();
    fs::write(cluster.folder().join("empty"), "").unwrap();
    for (fault, config, cause) in
        [(Fault::None, "wrong.json", "logs"), (Fault::LimitsBodies, "nodes.json", "8388608 bytes")]
    {
        let (server, bucket) = Bucket::start(fault);
        let args = ["backup", "--follow", "--config", config, "s3://bucket/archive"];
        let done = run_in(cluster.folder(), &args, &environment(&server));
        assert!(done.code == Some(1) && done.stderr.contains(cause), "{done:?}");
        assert!(bucket.lock().unwrap().stored_bytes < MAX_TEST_BYTES, "{fault:?}");
    }
}

/// The variables that lead a command to `server`. Its directory needs the file `empty`.
fn environment(server: &Server) -> [(&str, &str); 5] {
    [
        KEYS[0],
        KEYS[1],
        ("AWS_ENDPOINT_URL_S3", &server.url),
        ("AWS_CONFIG_FILE", "empty"),
        ("no_proxy", "*"),
    ]
}

#[test]
#[ignore = "slow"]
fn an_old_backup_is_deleted_only_after_the_new_one_was_read_back() {
    let cluster = Cluster::of(1).start();
    let (server, bucket) = Bucket::start(Fault::None);
    fs::write(cluster.folder().join("empty"), "").unwrap();
    let env = environment(&server);
    let backup = |fault, args: &[&str], code, text| -> Finished {
        bucket.lock().unwrap().fault = fault;
        let done =
            run_in(cluster.folder(), &[&["backup", "--all", "--quick"], args].concat(), &env);
        assert!(done.code == Some(code) && done.stderr.contains(text), "{fault:?}: {done:?}");
        done
    };
    let daily = ["--keep", "1", "s3://bucket/daily"];
    let first =
        backup(Fault::None, &daily, 0, "is not encrypted").stdout.replace("s3://bucket/", "");
    let has_first = || bucket.lock().unwrap().objects.contains_key(first.trim());
    backup(Fault::CorruptsBackups, &daily, 1, "cannot be read back");
    backup(Fault::ForbidsReads, &daily, 0, "no old backup was deleted");
    backup(Fault::ListsNothing, &daily, 1, "is not listed, so no old one is deleted");
    backup(Fault::WriteOnly, &["s3://bucket/monday.jsonl"], 0, "could not check");
    assert!(has_first());
    backup(Fault::LimitsBodies, &daily, 0, "values");
    assert!(!has_first());
}
