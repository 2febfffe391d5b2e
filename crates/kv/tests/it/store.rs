use std::{assert_matches, collections::BTreeMap, fs, thread};

use quorate_kv::{OpenError, Store, StoreError};

fn contents(store: &Store) -> BTreeMap<Vec<u8>, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in store {
        let (key, value) = entry.unwrap();
        assert!(all.insert(key.to_vec(), value.to_vec()).is_none(), "{key:?} is returned twice");
    }
    all
}

#[test]
fn writes_and_deletes_persist_when_the_store_is_reopened() {
    let dir = tempfile::tempdir().unwrap();
    let mut expected = BTreeMap::new();
    for round in 0..3 {
        let store = Store::open(dir.path()).unwrap();
        assert_eq!(contents(&store), expected);
        for number in 0..40 {
            let key = format!("key-{number}");
            let value = format!("{round}-{number}");
            if (number + round) % 4 == 0 {
                store.delete(&key).unwrap();
                expected.remove(key.as_bytes());
                assert_eq!(store.get(&key).unwrap(), None);
            } else {
                store.put(&key, &value).unwrap();
                assert_eq!(store.get(&key).unwrap().unwrap(), value.as_bytes());
                expected.insert(key.into_bytes(), value.into_bytes());
            }
        }
        assert!(!store.is_damaged());
        assert_eq!(contents(&store), expected);
    }
}

#[test]
fn concurrent_writes_are_all_stored() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    thread::scope(|scope| {
        for thread in 0..8_u8 {
            let store = &store;
            scope.spawn(move || {
                for number in 0..20_u8 {
                    store.put([thread, number], [number]).unwrap();
                    store.put(b"shared", [thread]).unwrap();
                }
            });
        }
    });
    assert_eq!(contents(&store).len(), 8 * 20 + 1);
}

#[test]
fn a_folder_that_is_in_use_or_belongs_to_a_node_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let first = Store::open(dir.path()).unwrap();
    assert!(matches!(Store::open(dir.path()), Err(OpenError::Locked(_))));
    drop(first);
    Store::open(dir.path()).unwrap();
    fs::write(dir.path().join("meta"), "quorate data 1").unwrap();
    assert!(matches!(Store::open(dir.path()), Err(OpenError::NodeData(_))));
}

#[test]
fn keys_and_values_beyond_the_limits_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let store = Store::open(dir.path()).unwrap();
    assert_matches!(store.put("", "x"), Err(StoreError::Key(_)));
    assert_matches!(store.get([0; 1025]), Err(StoreError::Key(_)));
    let large = vec![1; 8 << 20];
    store.put("large", &large).unwrap();
    assert_eq!(store.get("large").unwrap().unwrap(), large);
    let larger = vec![1; (8 << 20) + 1];
    assert_matches!(store.put("large", &larger), Err(StoreError::ValueTooLong { .. }));
}
