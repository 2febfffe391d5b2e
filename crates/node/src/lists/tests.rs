use std::time::Duration;

use quorate_record::{CausalContext, MAX_KEY_BYTES, Record, SiblingSet};

use super::*;
use crate::{
    Limits,
    api::{lists::HIDDEN_PREFIXES, memory::Sender},
    testing::{START_MS, Surroundings, id, key, record, version},
};

fn listed(name: &str, at: u64) -> KeyListEntry {
    KeyListEntry::new(key(name), version(at), Some(version(at)), None)
}

fn page(keys: Vec<KeyListEntry>, has_more: bool) -> Result<PeerResponse, Failure> {
    Ok(PeerResponse::Keys { keys, has_more, horizon: Timestamp::ZERO })
}

/// What comes of a list of up to two keys when n1, n2 and n3 answer like this.
fn list(answers: [Result<PeerResponse, Failure>; 3]) -> KeyList {
    let mut surroundings = Surroundings::new(3);
    let mut lists = Lists::default();
    let mut query = ListRequest::new(Bytes::new(), 2, Duration::from_secs(1));
    query.limit = 2;
    lists.start(7, query, &mut surroundings.context());
    let list = *lists.open.keys().next().unwrap();
    for (node, answer) in ["n1", "n2", "n3"].into_iter().zip(answers) {
        lists.answered(list, id(node), true, answer, &mut surroundings.context());
    }
    match surroundings.replies().pop() {
        Some((7, Reply::Listed(list))) => list,
        other => panic!("{other:?}"),
    }
}

fn names(list: &KeyList) -> Vec<String> {
    list.keys.iter().map(|(key, _)| key.to_string()).collect()
}

#[test]
fn the_greatest_record_of_each_key_decides() {
    let mut deleted = listed("a", 5);
    deleted.name = None;
    let mut expired = listed("c", 5);
    expired.expiry_ms = Some(START_MS);
    let found = list([
        page(vec![listed("a", 1), listed("b", 1)], false),
        page(vec![deleted, listed("b", 3)], false),
        page(vec![listed("a", 1), expired], false),
    ]);
    assert_eq!(found.keys, [(key("b"), version(3))]);
    assert!(found.is_complete && found.next.is_none());
}

#[test]
fn a_key_whose_sibling_sets_differ_is_read_from_its_owners() {
    // The delete has not seen the value.
    let [live, deleted] =
        [("n1", record(1)), ("n2", Record::tombstone(version(2)))].map(|(node, mut record)| {
            let mut set = SiblingSet::default();
            record.version.writer.node = id(node);
            set.write(&CausalContext::default(), record);
            set.to_record()
        });
    let entry = |set: &Record| {
        KeyListEntry::new(key("a"), set.version, (!set.is_tombstone()).then(|| set.name()), None)
    };
    for (is_readable, nodes, is_complete) in [(true, 2, true), (false, 2, false), (false, 3, true)]
    {
        let mut surroundings = Surroundings::new(nodes);
        let mut lists = Lists::default();
        let cx = &mut surroundings.context();
        lists.start(7, ListRequest::new(Bytes::new(), 2, Duration::from_secs(1)), cx);
        let list = *lists.open.keys().next().unwrap();
        lists.answered(list, id("n1"), true, page(vec![entry(&live)], false), cx);
        lists.answered(list, id("n2"), true, page(vec![entry(&deleted)], false), cx);
        if nodes == 3 {
            lists.answered(list, id("n3"), true, page(Vec::new(), false), cx);
        }
        lists.key_read(list, 0, id("n1"), Some(PeerResponse::Found(Some(live.clone()))), cx);
        lists.key_read(
            list,
            0,
            id("n2"),
            is_readable.then(|| PeerResponse::Found(Some(deleted.clone()))),
            cx,
        );
        let Some((7, Reply::Listed(found))) = surroundings.replies().pop() else { panic!() };
        assert_eq!(found.keys, [(key("a"), live.version)]);
        assert_eq!((found.is_complete, found.is_overloaded), (is_complete, !is_complete));
    }
}

#[test]
fn locked_keys_are_listed_as_committed_or_else_counted() {
    let mut surroundings = Surroundings::new(1);
    let mut lists = Lists::default();
    let locked = |name| KeyListEntry { is_locked: true, ..listed(name, 5) };
    let absent = |entry| KeyListEntry { name: None, ..entry };
    let entries = vec![absent(locked("created")), locked("deleted"), locked("unknown")];
    let cx = &mut surroundings.context();
    lists.start(7, ListRequest::new(Bytes::new(), 1, Duration::from_secs(1)), cx);
    let list = *lists.open.keys().next().unwrap();
    lists.answered(list, id("n1"), true, page(entries, false), cx);
    assert_eq!(lists.poll_locked_keys().map(|it| it.keys.len()), Some(3));
    lists.locked_keys_read(list, vec![listed("created", 6), absent(listed("deleted", 6))], cx);
    let Some((7, Reply::Listed(found))) = surroundings.replies().pop() else { panic!() };
    assert_eq!(names(&found), ["created", "unknown"]);
    assert_eq!(found.unresolved_locks, 1);
}

#[test]
fn a_list_of_roots_omits_only_the_keys_that_are_proven_to_have_none() {
    let root = |at| page(vec![listed("a", at)], false);
    let string = |at| page(vec![KeyListEntry { may_be_root: false, ..listed("a", at) }], false);
    let lock = KeyListEntry { may_be_root: false, is_locked: true, ..listed("a", 1) };
    let absent = || page(Vec::new(), false);
    let down = || Err(Failure::Unknown);
    for (pages, is_listed) in [
        ([string(1), string(2), absent()], false),
        ([string(2), string(2), down()], false),
        ([string(2), absent(), down()], true),
        ([string(2), root(1), root(1)], true),
        ([page(vec![lock], false), absent(), absent()], true),
    ] {
        let mut surroundings = Surroundings::new(3);
        let mut lists = Lists::default();
        let cx = &mut surroundings.context();
        lists.start(7, ListRequest { wants_roots: true, ..request() }, cx);
        let list = *lists.open.keys().next().unwrap();
        for (node, page) in ["n1", "n2", "n3"].into_iter().zip(pages) {
            lists.answered(list, id(node), true, page, cx);
        }
        lists.locked_keys_read(list, Vec::new(), cx);
        let Some((7, Reply::Listed(found))) = surroundings.replies().pop() else { panic!() };
        assert_eq!(found.keys.len(), usize::from(is_listed));
    }
}

#[test]
fn what_an_owner_has_purged_is_not_listed() {
    let horizon = version(5).timestamp;
    let purged = Ok(PeerResponse::Keys { keys: vec![], has_more: false, horizon });
    let old = || page(vec![listed("a", 1), listed("b", 9)], false);
    assert_eq!(names(&list([old(), purged, old()])), ["b"]);
}

#[test]
fn a_page_ends_where_a_node_may_have_more() {
    let found = list([
        page(vec![listed("a", 1), listed("b", 1)], true),
        page(vec![listed("c", 1), listed("d", 1)], true),
        page(vec![listed("c", 1)], false),
    ]);
    assert_eq!((names(&found), found.next), (vec!["a".into(), "b".into()], Some(key("b"))));
    let found = list([
        page(vec![listed("a", 1), listed("d", 1)], false),
        page(vec![listed("b", 1)], false),
        page(vec![], false),
    ]);
    assert_eq!((names(&found), found.next), (vec!["a".into(), "b".into()], Some(key("b"))));
}

#[test]
fn a_list_says_what_it_may_lack() {
    let silent = || Err(Failure::Unknown);
    let found = list([page(vec![], false), page(vec![], false), silent()]);
    assert_eq!((found.is_complete, found.unreached), (true, vec![id("n3")]));
    let found = list([page(vec![], false), silent(), silent()]);
    assert_eq!((found.is_complete, found.unreached.len()), (false, 2));
}

fn request() -> ListRequest {
    ListRequest::new(Bytes::new(), 2, Duration::from_secs(1))
}

/// The lists that have ended since the last call, with their request numbers.
fn ended(surroundings: &mut Surroundings) -> Vec<(u64, KeyList)> {
    let ended = |action| match action {
        (request, Reply::Listed(list)) => Some((request, list)),
        _ => None,
    };
    surroundings.replies().into_iter().filter_map(ended).collect()
}

#[test]
fn a_list_that_lacks_the_pages_of_busy_nodes_is_overloaded() {
    let busy = || Ok(PeerResponse::Refused(Refusal::Overloaded));
    let empty = || page(vec![], false);
    assert!(list([empty(), busy(), busy()]).is_overloaded);
    assert!(list([empty(), Err(Failure::Unknown), Err(Failure::Unknown)]).is_overloaded);
    let found = list([empty(), empty(), busy()]);
    assert!(found.is_complete && !found.is_overloaded);
}

#[test]
fn nodes_that_are_being_rebuilt_make_a_list_incomplete_but_not_overloaded() {
    let mut surroundings = Surroundings::new(3);
    let mut lists = Lists::default();
    let cx = &mut surroundings.context();
    lists.start(7, request(), cx);
    let list = *lists.open.keys().next().unwrap();
    lists.answered(list, id("n1"), true, page(vec![], false), cx);
    for node in ["n2", "n3"] {
        let refused = Ok(PeerResponse::Refused(Refusal::Overloaded));
        lists.answered(list, id(node), false, refused, cx);
    }
    let [(7, found)] = &ended(&mut surroundings)[..] else { panic!("the list has ended") };
    assert!(!found.is_complete && !found.is_overloaded);
}

#[test]
fn lists_beyond_the_limit_run_in_order_and_those_beyond_the_queue_are_rejected() {
    let mut surroundings = Surroundings::new(3);
    let mut lists = Lists::default();
    let accepted = (Limits::default().running_lists + Limits::default().queued_lists) as u64;
    (0..=accepted).for_each(|number| lists.start(number, request(), &mut surroundings.context()));
    let rejected = KeyList { is_overloaded: true, ..KeyList::default() };
    assert_eq!(ended(&mut surroundings), [(accepted, rejected)]);
    for number in 0..accepted {
        assert!(lists.open.len() <= Limits::default().running_lists);
        let list = *lists.open.keys().min().unwrap();
        let cx = &mut surroundings.context();
        for node in ["n1", "n2", "n3"] {
            lists.answered(list, id(node), true, page(vec![], false), cx);
        }
        let complete = KeyList { is_complete: true, ..KeyList::default() };
        assert_eq!(ended(&mut surroundings), [(number, complete)]);
    }
    assert!(lists.open.is_empty() && lists.slots.waiting() + lists.slots.held.total() == 0);
    assert_eq!(surroundings.times_full(Capacity::QueuedLists), 1);
}

#[test]
fn the_list_of_another_token_overtakes_a_full_queue() {
    let mut surroundings = Surroundings::new(1);
    let mut lists = Lists::default();
    let cx = &mut surroundings.context();
    let light = Sender::with_token_id(1).id(0);
    (0..1_000).chain([light]).for_each(|number| lists.start(number, request(), cx));
    let first = *lists.open.keys().min().unwrap();
    lists.answered(first, id("n1"), true, page(vec![], false), cx);
    assert!(lists.open.values().any(|it| it.request == light));
}

#[test]
fn a_list_that_was_queued_for_half_of_its_timeout_is_rejected() {
    let mut surroundings = Surroundings::new(3);
    let mut lists = Lists::default();
    let queued = Limits::default().running_lists as u64;
    (0..=queued).for_each(|number| lists.start(number, request(), &mut surroundings.context()));
    surroundings.pass(request().timeout / 2);
    let list = *lists.open.keys().min().unwrap();
    let cx = &mut surroundings.context();
    for node in ["n1", "n2", "n3"] {
        lists.answered(list, id(node), true, page(vec![], false), cx);
    }
    let rejected = KeyList { is_overloaded: true, ..KeyList::default() };
    assert!(ended(&mut surroundings).contains(&(queued, rejected)));
}

#[test]
fn a_node_serves_the_running_lists_of_many_coordinators_up_to_a_limit() {
    let mut surroundings = Surroundings::new(3);
    let mut lists = Lists::default();
    let origin = Origin::Peer { node: id("n2"), via: 1, id: 2, format: crate::WireFormat::Base };
    for _ in 0..=Limits::default().served_lists {
        lists.serve(origin, (Bytes::new(), None, 1), &mut surroundings.context());
    }
    let (stores, responses): (Vec<_>, Vec<_>) = surroundings
        .actions()
        .into_iter()
        .partition(|action| matches!(action, crate::Output::Store { .. }));
    assert_eq!((stores.len(), responses.len()), (Limits::default().served_lists, 1));
}

/// Lists one page of a cluster whose three nodes all store `stored`. Also returns the number of rounds.
fn page_of(stored: &BTreeSet<Key>, query: ListRequest) -> (KeyList, usize) {
    let mut surroundings = Surroundings::new(3);
    let mut lists = Lists::default();
    lists.start(7, query, &mut surroundings.context());
    let mut rounds = 0;
    while let Some(list) = lists.open.keys().next().copied() {
        rounds += 1;
        let ListRequest { prefix, after, limit, .. } = lists.open.get(&list).unwrap().query.clone();
        for node in ["n1", "n2", "n3"] {
            let mut keys = stored
                .iter()
                .filter(|key| key.as_bytes().starts_with(&prefix) && Some(*key) > after.as_ref())
                .map(|key| KeyListEntry::new(key.clone(), version(1), Some(version(1)), None));
            let response = page(keys.by_ref().take(limit).collect(), keys.next().is_some());
            lists.answered(list, id(node), true, response, &mut surroundings.context());
        }
    }
    (ended(&mut surroundings).pop().unwrap().1, rounds)
}

/// Fifty keys under each internal prefix, and the greatest possible one.
fn internal_keys() -> BTreeSet<Key> {
    let under = |prefix: &'static [u8]| {
        let greatest = vec![u8::MAX; MAX_KEY_BYTES - prefix.len()];
        let suffixes = (0..50).map(|byte| vec![byte]).chain([vec![], greatest]);
        suffixes.map(move |suffix| Key::new([prefix, &suffix].concat()).unwrap())
    };
    HIDDEN_PREFIXES.into_iter().flat_map(under).collect()
}

#[test]
fn pages_skip_internal_keys_and_nothing_else_in_a_bounded_number_of_rounds() {
    let neighbors: [&[u8]; 7] = [
        b"a",
        b"quorate-import",
        b"quorate-import0",
        b"\xff",
        b"\xffquorate",
        b"\xffquorate0",
        b"\xff\xff",
    ];
    let visible = neighbors.map(|key| Key::new(key).unwrap());
    let stored = internal_keys().into_iter().chain(visible.clone()).collect();
    for prefix in [&b""[..], b"q", b"quorate-import", b"\xff", b"\xffquorate"] {
        for limit in [1, 2, 3, 60, MAX_LISTED] {
            let mut query = ListRequest { prefix: prefix.into(), limit, ..request() };
            let mut found = Vec::new();
            loop {
                let (page, rounds) = page_of(&stored, query.clone());
                assert!(rounds <= 3 && page.is_complete && page.keys.len() <= limit);
                found.extend(page.keys.into_iter().map(|(key, _)| key));
                let Some(next) = page.next else { break };
                assert_eq!(Some(&next), found.last(), "the cursor is a listed key");
                query.after = Some(next);
            }
            let expected = visible.iter().filter(|key| key.as_bytes().starts_with(prefix));
            assert_eq!(found, expected.cloned().collect::<Vec<_>>(), "{prefix:?} {limit}");
        }
    }
}

#[test]
fn internal_keys_are_listed_under_their_own_prefix() {
    for prefix in HIDDEN_PREFIXES {
        let query = ListRequest { prefix: prefix.into(), ..request() };
        assert_eq!(page_of(&internal_keys(), query).0.keys.len(), 52);
    }
}

#[test]
fn a_late_list_returns_a_hidden_cursor_and_the_next_request_skips_its_range() {
    let mut surroundings = Surroundings::new(3);
    let mut lists = Lists::default();
    lists.start(7, request(), &mut surroundings.context());
    let list = *lists.open.keys().next().unwrap();
    surroundings.pass(Duration::from_millis(900));
    for node in ["n1", "n2", "n3"] {
        let response = page(vec![listed("a", 1), listed("quorate-import/0", 1)], true);
        lists.answered(list, id(node), true, response, &mut surroundings.context());
    }
    let (_, found) = ended(&mut surroundings).pop().unwrap();
    assert_eq!(names(&found), ["a"]);
    assert_eq!(found.next, Some(key("quorate-import/0")));

    let stored = internal_keys().into_iter().chain([key("z")]).collect();
    let (found, rounds) =
        page_of(&stored, ListRequest { after: found.next, limit: 1, ..request() });
    assert_eq!((names(&found), rounds), (vec!["z".into()], 1));
}
