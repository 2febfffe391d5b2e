//! The part of a node that stores collections as roots over pages, and the commands on collections that are far too large for one value.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use bytes::Bytes;
use quorate_redis::{Environment, Paging, Reply, Threshold, Value};
use quorate_tree::{
    Flush, FlushAction, FlushId, Page, PageAddress, PageError, Reader, RunError, Sizes, TreeId,
};

use crate::{frame::words, store::Store};

#[derive(Clone)]
pub(crate) struct Pages {
    all: BTreeMap<PageAddress, Arc<Page>>,
    sizes: Sizes,
    threshold: Threshold,
    seals: u128,
}

impl Pages {
    /// Every collection is a root, and a few elements fill a page.
    pub(crate) fn tiny() -> Self {
        let sizes = Sizes { open_bytes: 8, buffer_bytes: 24, leaf_bytes: 24, ..Sizes::TINY };
        Self {
            all: BTreeMap::new(),
            sizes,
            threshold: Threshold { bytes: 0, elements: 0, whole_scan_bytes: 1 << 20 },
            seals: 0,
        }
    }

    fn usual() -> Self {
        Self {
            sizes: Sizes::DEFAULT,
            threshold: Threshold { bytes: 32 << 10, elements: 31, whole_scan_bytes: 1 << 20 },
            ..Self::tiny()
        }
    }

    /// Starts without any page, and repeats the run with those that it has needed until it counts.
    pub(crate) fn run<T>(
        &self,
        environment: &Environment<'_>,
        run: impl Fn(&Environment<'_>) -> T,
    ) -> T {
        let mut held = BTreeMap::new();
        loop {
            let reader = Reader::new(Arc::new(held), 64 << 20);
            let paging = Paging { reader, threshold: Some(self.threshold) };
            let mut environment = *environment;
            environment.paging = Some(&paging);
            let result = run(&environment);
            match paging.reader.check() {
                Ok(()) => return result,
                Err(RunError::Page(PageError::Missing(_))) => {}
                Err(error) => panic!("{error}"),
            }
            let needed = paging.reader.needed().into_iter().map(|it| it.address);
            held = needed.map(|address| (address, Arc::clone(&self.all[&address]))).collect();
        }
    }

    /// Flushes a root that needs it. Every third flush is abandoned after its seal.
    pub(crate) fn flush(&mut self, value: &mut Value) {
        let Some(mut root) = value.root().filter(|it| it.needs_flush(self.sizes)) else { return };
        self.seals += 1;
        root.seal(TreeId(self.seals), FlushId(self.seals));
        let mut flush = Flush::new(&root, self.sizes).unwrap();
        while !self.seals.is_multiple_of(3) && root.open_flush().is_some() {
            match flush.poll(&self.all).unwrap() {
                FlushAction::Store(address, page) => _ = self.all.insert(address, page),
                FlushAction::Publish(publication) => assert!(root.publish(&publication)),
            }
        }
        value.bytes = root.encode();
    }
}

/// A store with the list `l`, the set `s`, the hash `h` and the sorted set `z`, each with 3,000 elements of 500 bytes.
fn large() -> Store {
    let mut store = Store::default();
    store.pages = Some(Pages::usual());
    store.has_transactions = true;
    for first in (0..3_000).step_by(500) {
        let numbers = || first..first + 500;
        let scored = numbers().flat_map(|it| [it.to_string().into(), element(it)]);
        let fields = numbers().flat_map(|it| [it.to_string().into(), element(it)]);
        store.execute(words("RPUSH l").into_iter().chain(numbers().map(element)).collect());
        store.execute(words("SADD s").into_iter().chain(numbers().map(element)).collect());
        store.execute(words("HSET h").into_iter().chain(fields).collect());
        store.execute(words("ZADD z").into_iter().chain(scored).collect());
    }
    store
}

fn element(number: usize) -> Bytes {
    format!("{number:0500}").into()
}

/// Scans to the end. Returns the number of steps, and that of the elements, which must be distinct.
fn scan(store: &mut Store, command: &str, count: usize) -> (usize, usize) {
    let strings_per_element = if command.starts_with("SSCAN") { 1 } else { 2 };
    let mut cursor = Bytes::from("0");
    let mut names = BTreeSet::new();
    let mut steps = 0;
    while steps == 0 || cursor != "0" {
        let request = [words(command), vec![cursor], words(&format!("COUNT {count}"))].concat();
        let Reply::Array(reply) = store.execute(request) else { panic!("{command}") };
        let [Reply::Bulk(next), Reply::Array(strings)] = &reply[..] else { panic!("{reply:?}") };
        for name in strings.iter().step_by(strings_per_element) {
            assert!(names.insert(format!("{name:?}")), "{command} repeats {name:?}");
        }
        cursor = next.clone();
        steps += 1;
    }
    (steps, names.len())
}

#[test]
#[ignore = "slow"]
fn a_scan_returns_a_whole_collection_only_where_valkey_does() {
    let long = "x".repeat(64);
    for (add, element, len, steps) in [
        ("SADD", "m{}", 128, 1),
        ("SADD", "m{}", 129, 3),
        ("SADD", "{}", 512, 1),
        ("SADD", "{}", 513, 11),
        ("SADD", &format!("{long}{{}}"), 100, 2),
        ("SADD", "member-{}", 5_000, 100),
        ("HSET", &format!("{{}} {long}"), 512, 1),
        ("HSET", "{} v", 513, 11),
        ("HSET", &format!("{{}} {long}x"), 100, 2),
        ("ZADD", "1 {}", 128, 1),
        ("ZADD", "1 {}", 129, 3),
    ] {
        for pages in [None, Some(Pages::usual())] {
            let mut store = Store::default();
            store.pages = pages;
            let elements =
                Vec::from_iter((0..len).map(|it| element.replace("{}", &it.to_string())));
            store.run(&format!("{add} k {}", elements.join(" ")));
            let command = format!("{}SCAN k", &add[..1]);
            assert_eq!(scan(&mut store, &command, 50), (steps, len), "{add} {element}");
        }
    }
}

#[test]
fn a_cursor_stays_valid_when_a_set_moves_into_pages() {
    let members = Vec::from_iter((0..5_000).map(|it| format!("member-{it}"))).join(" ");
    let [flat, paged] = [None, Some(Pages::usual())].map(|pages| {
        let mut store = Store::default();
        store.pages = pages;
        store.run(&format!("SADD k {members}"));
        store.run("SSCAN k 1000000000000000 COUNT 50")
    });
    assert_eq!(flat, paged);
}

#[test]
fn a_scan_of_a_large_collection_takes_steps_and_returns_each_element_once() {
    let mut store = large();
    for command in ["SSCAN s", "HSCAN h", "ZSCAN z"] {
        assert_eq!(scan(&mut store, command, 400), (8, 3_000), "{command}");
    }
}

#[test]
fn a_copy_has_the_elements_and_a_rename_keeps_the_tree() {
    let mut store = large();
    let tree =
        |store: &Store, key: &str| store.values[key.as_bytes()].root().unwrap().tree().unwrap();
    for (key, read) in [
        ("l", "LRANGE {} 0 -1"),
        ("s", "SMEMBERS {}"),
        ("h", "HGETALL {}"),
        ("z", "ZRANGE {} 0 -1 WITHSCORES"),
    ] {
        let original = tree(&store, key);
        let dump = store.execute(words(&format!("DUMP {key}")));
        let Reply::Bulk(dump) = dump else { panic!("{dump:?}") };
        let expected = store.execute(words(&read.replace("{}", key)));
        store.execute([words("RESTORE restored 0"), vec![dump], words("REPLACE")].concat());
        store.run(&format!("COPY {key} copy REPLACE"));
        store.run(&format!("RENAME {key} renamed"));
        for name in ["restored", "copy", "renamed"] {
            assert!(store.execute(words(&read.replace("{}", name))) == expected, "{name} of {key}");
            assert_eq!(tree(&store, name) == original, name == "renamed");
        }
    }
}

#[test]
fn an_element_above_its_limit_is_rejected() {
    let mut store = large();
    let push = |store: &mut Store, bytes| {
        store.execute([words("RPUSH l"), vec![vec![0; bytes].into()]].concat())
    };
    assert!(push(&mut store, (1 << 20) + 1).has_code("ERR"));
    assert_eq!(push(&mut store, 1 << 20), Reply::Integer(3_001));
}

#[test]
fn an_operation_without_pages_fails_on_a_root_and_can_still_delete_it() {
    let mut store = large();
    store.pages = None;
    store.has_transactions = false;
    assert!(store.run("LLEN l").contains("stored in pages"));
    assert_eq!(store.execute(words("DEL l")), Reply::Integer(1));
}

/// A store with an entry of 300 KB for each of these keys, whose streams have the group `g`.
fn with_large_entries(keys: &[String]) -> Store {
    let mut store = Store::default();
    store.pages = Some(Pages::usual());
    store.has_transactions = true;
    for (id, key) in (1..).zip(keys) {
        let add = words(&format!("XADD {key} {id} f"));
        store.execute([add, vec![vec![0; 300_000].into()]].concat());
        store.run(&format!("XGROUP CREATE {key} g 0"));
    }
    store
}

#[test]
fn an_autoclaim_returns_a_cursor_after_large_entries_that_its_reply_omits() {
    let mut store = with_large_entries(&vec!["x".to_owned(); 40]);
    for _ in 0..8 {
        store.execute(words("XREADGROUP GROUP g ann COUNT 5 STREAMS x >"));
    }
    for (options, cursor) in
        [("999999999 0", "29-0"), ("0 0 JUSTID", "29-0"), ("0 29 JUSTID", "0-0")]
    {
        let reply = store.execute(words(&format!("XAUTOCLAIM x g bob {options}")));
        let Reply::Array(reply) = reply else { panic!("{reply:?}") };
        assert_eq!(reply[0], Reply::Bulk(cursor.into()), "{options}");
    }
}

#[test]
fn a_read_of_many_streams_with_large_entries_delivers_them_in_parts() {
    let keys = Vec::from_iter((0..32).map(|it| format!("x{it}")));
    let mut store = with_large_entries(&keys);
    let read = format!("XREADGROUP GROUP g ann STREAMS {}{}", keys.join(" "), " >".repeat(32));
    for expected in [14, 14, 4] {
        let reply = store.execute(words(&read));
        let Reply::NestedMap(streams) = reply else { panic!("{reply:?}") };
        assert_eq!(streams.len(), expected);
    }
    assert_eq!(store.execute(words(&read)), Reply::NullArray);
}
