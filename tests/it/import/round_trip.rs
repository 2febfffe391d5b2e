//! Whatever clients can store is the same after a backup and a restore into a cluster with a larger N.

use std::{collections::BTreeSet, ops::Range, sync::Arc};

use bytes::Bytes;
use proptest::{
    prelude::*,
    sample::select,
    test_runner::{Config, TestRunner},
};
use quorate_client::{CausalContext, Client, ClientOptions, Content, GetOptions, PutOptions};
use quorate_record::{
    Key, MAX_EXPIRY_MS, MAX_KEY_BYTES, MAX_MEDIA_TYPE_BYTES, MAX_SIBLINGS, MediaType,
    RESERVED_PREFIX,
};
use quorate_tests::{Cluster, PATIENCE};
use tokio::runtime::Builder;

use super::{counts, now_ms, predicted, quorate};

/// The `max_value_bytes` of the clusters. An import writes values of this size outside of its batches.
const LIMIT_BYTES: usize = 70_000;
const TEN_YEARS_MS: u64 = 315_360_000_000;

/// The content of one key.
#[derive(Clone, Debug)]
struct Item {
    database: u8,
    name: Vec<u8>,
    kind: Kind,
    /// The value repeats this.
    pattern: &'static [u8],
    bytes: usize,
    ttl_ms: Option<u64>,
}

#[derive(Clone, Debug)]
enum Kind {
    /// A command, and its arguments between the key and the value.
    Redis(&'static str, &'static [&'static str]),
    Http {
        siblings: usize,
        media_type: Option<String>,
    },
}

fn kind() -> impl Strategy<Value = Kind> {
    let redis = vec![
        Kind::Redis("SET", &[]),
        Kind::Redis("HSET", &["", "\0", "field"]),
        Kind::Redis("SADD", &["\r\n"]),
        Kind::Redis("RPUSH", &["", ""]),
        Kind::Redis("ZADD", &["-inf", "a", "1e308"]),
    ];
    let types =
        vec![None, Some(r#"a/b; c="\,""#.to_owned()), Some("~".repeat(MAX_MEDIA_TYPE_BYTES))];
    let http = (select(&[1, 1, 1, 2, 2, MAX_SIBLINGS + 2]), select(types));
    prop_oneof![
        select(redis),
        http.prop_map(|(siblings, media_type)| Kind::Http { siblings, media_type })
    ]
}

fn item(databases: Range<u8>, name: Vec<u8>) -> impl Strategy<Value = Item> {
    let patterns: Vec<&[u8]> = vec![b"\0", b"\xff", b"\"}\n\\", "\u{feff}\u{1f408}".as_bytes()];
    let ttls =
        vec![3_600_000, TEN_YEARS_MS - 60_000, TEN_YEARS_MS, 2_147_483_647_000, MAX_EXPIRY_MS];
    let sizes = select(&[0, 1, 32, 40, LIMIT_BYTES]);
    (databases, kind(), select(patterns), sizes, proptest::option::of(select(ttls))).prop_map(
        move |(database, kind, pattern, bytes, ttl_ms)| Item {
            database,
            name: name.clone(),
            kind,
            pattern,
            bytes,
            ttl_ms,
        },
    )
}

/// Each unusual name, in database 0 and in another one.
fn items() -> impl Strategy<Value = Vec<Item>> {
    let names: [&[u8]; 14] = [
        b"",
        b"\0",
        b"..",
        b"/a/../b//",
        b"%2F?a=b#+ ",
        b"\"}\r\n\\",
        &[0xff; MAX_KEY_BYTES],
        &[1; MAX_KEY_BYTES],
        b"\xffquorate/db1/a",
        b"quorate-import/",
        b"quorate-import/job",
        b"quorate-import/probe",
        b"quorate-import/001",
        b"quorate-import/3ff-details",
    ];
    let items =
        names.iter().flat_map(|name| [0..1, 1..16].map(|databases| item(databases, name.to_vec())));
    items.collect::<Vec<_>>()
}

impl Item {
    /// Writes the item, and returns its stored key.
    async fn write(&self, cluster: &Cluster, client: &Client) -> Key {
        let prefix = match self.database {
            0 if !self.name.is_empty() && !self.name.starts_with(RESERVED_PREFIX) => Vec::new(),
            database => [RESERVED_PREFIX, format!("db{database}/").as_bytes()].concat(),
        };
        let name = &self.name[..self.name.len().min(MAX_KEY_BYTES - prefix.len())];
        let key = Key::new([&prefix, name].concat()).unwrap();
        let expires_ms = self.ttl_ms.map(|ms| (now_ms(cluster) + ms).min(MAX_EXPIRY_MS));
        match &self.kind {
            Kind::Redis(command, arguments) => {
                let mut redis = cluster.node("n1").redis();
                redis.expect(&format!("SELECT {}", self.database), "+OK");
                // The rest of a collection also counts toward the limit.
                let value = self.value(self.bytes.min(LIMIT_BYTES - 100));
                let mut request = vec![command.as_bytes(), name];
                request.extend(arguments.iter().map(|it| it.as_bytes()).chain([&value[..]]));
                assert_eq!(redis.call(&request).code(), "");
                if let Some(ms) = expires_ms {
                    assert_eq!(
                        redis.call(&["PEXPIREAT".as_bytes(), name, ms.to_string().as_bytes()]).text,
                        "1"
                    );
                }
            }
            Kind::Http { siblings, media_type } => {
                let content = |value: Vec<u8>| {
                    media_type.iter().fold(Content::new(value), Content::with_type)
                };
                let value = self.value(self.bytes / siblings);
                let options = PutOptions::default();
                let oldest = expires_ms
                    .into_iter()
                    .fold(content(value.clone()), Content::with_copied_expiry);
                client.put(key.as_bytes(), oldest, &options).await.unwrap();
                // This stands in for a partition, after which a key can exceed the usual limits.
                let context = CausalContext::default().for_restore(&key);
                for number in 1..*siblings {
                    let value =
                        [format!("{number:02}").as_bytes(), value.get(2..).unwrap_or_default()]
                            .concat();
                    client
                        .put_with_context(key.as_bytes(), &context, content(value), &options)
                        .await
                        .unwrap();
                }
            }
        }
        key
    }

    fn value(&self, bytes: usize) -> Vec<u8> {
        self.pattern.iter().copied().cycle().take(bytes).collect()
    }
}

fn start(nodes: usize) -> (Cluster, Arc<Client>) {
    let builder =
        Cluster::of(nodes).redis().field("sync", "os").field("max_value_bytes", LIMIT_BYTES);
    let cluster = crate::siblings::start(builder);
    let options = ClientOptions { timeout: PATIENCE, ..ClientOptions::default() };
    let client = Client::new([cluster.node("n1").addr()], options).unwrap();
    (cluster, client.into())
}

async fn contents(client: &Client, key: &Key) -> Vec<(Bytes, Option<MediaType>, Option<u64>)> {
    let read = client.get_siblings(key.as_bytes(), &GetOptions::default()).await.unwrap();
    read.values.into_iter().map(|it| (it.value, it.media_type, it.expires_ms)).collect()
}

/// Makes a backup, and checks that an export from key listings has the same entries.
async fn back_up(cluster: &Cluster, client: &Arc<Client>, keys: usize) -> String {
    let backup = quorate(cluster, &["backup", "--all", "--quick", "-"]);
    let mut listed = String::new();
    let exported =
        quorate_transfer::export_listed(client, cluster.nodes().len(), 0, b"", |lines, _| {
            listed += str::from_utf8(lines).unwrap();
            Ok(())
        });
    assert_eq!(exported.await.unwrap().values, keys as u64);
    let entries: BTreeSet<_> = backup.lines().filter(|line| line.starts_with("{\"key")).collect();
    assert!(entries == listed.lines().collect());
    backup
}

async fn round_trip(items: Vec<Item>) {
    let (source, from) = start(1);
    let (target, to) = start(3);
    let mut keys = Vec::new();
    for item in &items {
        keys.push(item.write(&source, &from).await);
    }
    let restore = async |backup: &str, options: &[&str], outcome: &str| {
        assert_eq!(
            counts(&predicted(&target, options, backup)),
            format!("{} {outcome}", keys.len())
        );
        for key in &keys {
            assert!(contents(&from, key).await == contents(&to, key).await, "{key} {outcome}");
        }
    };
    let backup = back_up(&source, &from, keys.len()).await;
    restore(&backup, &[], "created").await;
    restore(&backup, &[], "kept").await;

    // The target has a ledger now, which must not be in its own backup.
    let backup = back_up(&target, &to, keys.len()).await;
    for key in &keys {
        let escaped: Vec<_> = key.as_bytes().iter().map(|byte| format!("\\x{byte:02x}")).collect();
        quorate(&target, &["put", "--escaped", &escaped.concat(), "mistake"]);
    }
    restore(&backup, &["--overwrite"], "replaced").await;
}

#[test]
#[ignore = "slow"]
fn extreme_contents_survive_each_kind_of_export_and_import() {
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    // Each case starts two clusters, and a failure names its key, so shrinking is not worth its time.
    let default = Config::default();
    let config = Config {
        cases: default.cases.div_ceil(128),
        max_shrink_iters: 0,
        failure_persistence: None,
        ..default
    };
    let outcome = TestRunner::new(config).run(&items(), |items| {
        runtime.block_on(round_trip(items));
        Ok(())
    });
    outcome.unwrap();
}
