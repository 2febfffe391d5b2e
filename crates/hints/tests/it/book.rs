//! Tests of single steps of a hint book.

use std::{
    assert_matches,
    time::{Duration, Instant},
};

use quorate_hints::HintAction::{Answer, Deliver, Dropped, Forget, Persist};
use quorate_hints::{
    DropReason, GENTLE_WINDOW, Handed, HintAction, HintBook, HintOptions, HintRefusal, HintStats,
    Offer, hint_bytes,
};
use quorate_record::{Hint, HintKind, HintsFound, Key, NodeId, Record, Timestamp, Version, Writer};

use crate::queue::Queue;

const TTL: Duration = Duration::from_secs(60);

#[expect(clippy::disallowed_methods, reason = "any instant will do as the origin of a test")]
fn origin() -> Instant {
    Instant::now()
}

fn node(name: &str) -> NodeId {
    NodeId::new(name).expect("a good id")
}

fn key(name: &str) -> Key {
    Key::new(name.to_owned()).expect("a good key")
}

fn version(ms: u64) -> Version {
    let writer = Writer { node: node("n1"), incarnation: 1 };
    Version { timestamp: Timestamp::from_wall_ms(ms), writer }
}

fn hint(kind: HintKind, target: &str, name: &str, ms: u64) -> Hint {
    let record = Record::live(version(ms), "value");
    Hint { target: node(target), key: key(name), record, kind, added_ms: ms }
}

fn required(target: &str, name: &str, ms: u64) -> Hint {
    hint(HintKind::REQUIRED, target, name, ms)
}

fn best_effort(target: &str, name: &str, ms: u64) -> Hint {
    hint(HintKind::BEST_EFFORT, target, name, ms)
}

fn forget(target: &str, name: &str, ms: u64) -> HintAction {
    Forget { target: node(target), key: key(name), version: version(ms) }
}

fn dropped(target: &str, name: &str, why: DropReason) -> HintAction {
    Dropped { target: node(target), key: key(name), why }
}

/// A book and its queue. The queue looks up and reads hints immediately, and makes them durable on request.
struct Driver {
    book: HintBook,
    queue: Queue,
    now: Instant,
    persisting: Vec<(u64, Hint)>,
    answers: Vec<(u64, Offer)>,
    actions: Vec<HintAction>,
}

impl Driver {
    fn new(options: HintOptions) -> Self {
        Self::holding(options, [])
    }

    fn holding(options: HintOptions, hints: impl IntoIterator<Item = Hint>) -> Self {
        let queue = Queue::holding(hints);
        let now = origin();
        let mut book = HintBook::new(options);
        book.restore(&queue.summary(), now, 0);
        let persisting = Vec::new();
        let answers = Vec::new();
        let actions = Vec::new();
        let mut driver = Self { book, queue, now, persisting, answers, actions };
        driver.serve();
        driver
    }

    fn serve(&mut self) {
        while let Some(action) = self.book.poll_action() {
            let Some(action) = self.queue.serve(action, &mut self.book, self.now) else { continue };
            match action {
                Answer { offer, answer } => {
                    self.answers.push((offer, answer));
                    continue;
                }
                Persist { id, ref hint } => self.persisting.push((id, hint.clone())),
                Forget { target, ref key, version } => self.queue.remove(target, key, version),
                _ => {}
            }
            self.actions.push(action);
        }
    }

    /// Offers a hint and returns the answer.
    fn offer(&mut self, hint: Hint) -> Offer {
        let offer = self.book.offer(hint, self.now);
        self.serve();
        let [(answered, answer)] = self.answers[..] else { panic!("{:?}", self.answers) };
        assert_eq!(answered, offer);
        self.answers.clear();
        answer
    }

    /// Reports the end of the oldest pending write.
    fn persist(&mut self, works: bool) {
        let (id, hint) = self.persisting.remove(0);
        if works {
            self.queue.add(hint);
        }
        self.book.persisted(id, works, self.now);
        self.serve();
    }

    /// Offers hints and makes them durable.
    fn keep(&mut self, hints: impl IntoIterator<Item = Hint>) {
        for hint in hints {
            let Offer::Keep { .. } = self.offer(hint) else { panic!("not kept") };
            self.persist(true);
        }
    }

    fn pass(&mut self, time: Duration, wall_ms: u64) {
        self.now += time;
        self.book.tick(self.now, wall_ms);
        self.serve();
    }

    fn up(&mut self, target: &str) {
        self.book.target_up(node(target), self.now);
        self.serve();
    }

    fn delivered(&mut self, batch: u64, outcomes: &[Handed]) {
        self.book.delivered(batch, outcomes, self.now);
        self.serve();
    }

    /// The actions since the last call, except for look-ups, reads and answers.
    fn actions(&mut self) -> Vec<HintAction> {
        self.serve();
        std::mem::take(&mut self.actions)
    }

    /// The next batch to deliver, with its keys.
    fn batch(&mut self) -> Option<(NodeId, u64, Vec<Key>)> {
        self.actions().into_iter().find_map(|action| match action {
            Deliver { target, batch, hints } => {
                Some((target, batch, hints.into_iter().map(|(key, _)| key).collect()))
            }
            _ => None,
        })
    }

    fn held(&self) -> Vec<Hint> {
        self.queue.hints()
    }
}

/// Options with space for this number of hints.
fn room(hints: u64) -> HintOptions {
    HintOptions { max_bytes: hints * hint_bytes(&required("n2", "a", 0)), ttl: TTL }
}

fn driver(hints: u64) -> Driver {
    Driver::new(room(hints))
}

#[test]
fn a_hint_counts_once_it_is_durable() {
    let mut driver = driver(9);
    let hint = required("n2", "a", 1);
    let Offer::Keep { id } = driver.offer(hint.clone()) else { panic!("nothing is held") };
    assert_eq!(driver.actions(), [Persist { id, hint }]);
    let stats = driver.book.stats(1);
    assert_eq!((stats.count, stats.pending_bytes), (0, hint_bytes(&required("n2", "a", 1))));
    driver.persist(true);
    assert_eq!((driver.book.stats(1).count, driver.book.stats(1).pending_bytes), (1, 0));
}

#[test]
fn a_hint_whose_write_failed_is_removed() {
    let mut driver = driver(9);
    driver.offer(required("n2", "a", 1));
    driver.persist(false);
    assert_eq!(driver.book.stats(1), HintStats::default());
    assert_eq!(driver.book.oldest_version(), None);
    assert_matches!(driver.offer(required("n2", "a", 1)), Offer::Keep { .. });
}

#[test]
fn a_repeated_offer_waits_for_the_first_write() {
    let mut driver = driver(9);
    let Offer::Keep { id } = driver.offer(required("n2", "a", 1)) else {
        panic!("nothing is held")
    };
    assert_eq!(driver.offer(required("n2", "a", 1)), Offer::AlreadyHeld { after: Some(id) });
    driver.persist(true);
    assert_eq!(driver.offer(required("n2", "a", 1)), Offer::AlreadyHeld { after: None });
}

#[test]
fn offers_during_a_look_up_are_answered_in_their_order() {
    let now = origin();
    let mut book = HintBook::new(room(9));
    let offers = [3, 3, 1, 5].map(|ms| book.offer(required("n2", "a", ms), now));
    let Some(HintAction::LookUp { id, .. }) = book.poll_action() else { panic!("it is new") };
    assert_eq!(book.poll_action(), None);
    book.looked_up(id, Ok(Some(required("n2", "a", 2))));
    let answers: Vec<(u64, Offer)> = std::iter::from_fn(|| book.poll_action())
        .filter_map(|action| match action {
            Answer { offer, answer } => Some((offer, answer)),
            _ => None,
        })
        .collect();
    let Offer::Keep { id: first } = answers[0].1 else { panic!("{answers:?}") };
    let Offer::Keep { .. } = answers[3].1 else { panic!("{answers:?}") };
    let held = Offer::AlreadyHeld { after: Some(first) };
    assert_eq!(answers[1].1, held);
    assert_eq!(answers[2].1, Offer::Superseded { by: version(2), after: None });
    assert!(answers.iter().map(|(offer, _)| *offer).eq(offers));
}

#[test]
fn an_offer_is_refused_if_the_stored_hint_cannot_be_read() {
    let now = origin();
    let mut book = HintBook::new(room(9));
    let offer = book.offer(required("n2", "a", 1), now);
    let Some(HintAction::LookUp { id, .. }) = book.poll_action() else { panic!("it is new") };
    book.looked_up(id, Err(()));
    let answer = Offer::Refused(HintRefusal::Unreadable);
    assert_eq!(book.poll_action(), Some(Answer { offer, answer }));
    assert_eq!((book.poll_action(), book.oldest_version()), (None, None));
}

#[test]
fn an_older_hint_is_superseded_by_the_stored_one() {
    let mut driver = driver(9);
    let Offer::Keep { id } = driver.offer(required("n2", "a", 5)) else {
        panic!("nothing is held")
    };
    let superseded = |after| Offer::Superseded { by: version(5), after };
    assert_eq!(driver.offer(required("n2", "a", 1)), superseded(Some(id)));
    driver.persist(true);
    assert_eq!(driver.offer(required("n2", "a", 1)), superseded(None));
    assert_eq!(driver.offer(best_effort("n2", "a", 1)), superseded(None));
}

#[test]
fn a_newer_hint_replaces_the_stored_one_when_it_is_durable() {
    let mut driver = driver(9);
    driver.keep([required("n2", "a", 1)]);
    assert_matches!(driver.offer(required("n2", "a", 5)), Offer::Keep { .. });
    assert_eq!(driver.book.stats(0).count, 1);
    driver.persist(true);
    assert_eq!((driver.held(), driver.book.stats(0).count), (vec![required("n2", "a", 5)], 1));
}

#[test]
fn a_best_effort_hint_that_replaces_a_required_one_becomes_required() {
    let mut driver = driver(9);
    driver.keep([required("n2", "a", 1), best_effort("n2", "a", 5)]);
    driver.pass(TTL, 1_000_000);
    assert_eq!(driver.held(), [required("n2", "a", 5)]);
}

#[test]
fn a_best_effort_hint_above_a_required_offer_becomes_required_before_the_offer_is_acknowledged() {
    let mut driver = driver(9);
    driver.keep([best_effort("n2", "a", 5)]);
    driver.actions();
    let Offer::Superseded { by, after: Some(id) } = driver.offer(required("n2", "a", 1)) else {
        panic!("a greater one is held");
    };
    assert_eq!(by, version(5));
    assert_eq!(driver.actions(), [Persist { id, hint: required("n2", "a", 5) }]);
    driver.pass(TTL, 1_000_000);
    driver.persist(true);
    assert_eq!(driver.held(), [required("n2", "a", 5)]);
}

#[test]
fn a_best_effort_hint_that_is_offered_again_as_required_becomes_required() {
    let mut driver = driver(9);
    driver.keep([best_effort("n2", "a", 1), required("n2", "a", 1)]);
    assert_eq!(driver.held(), [required("n2", "a", 1)]);
}

#[test]
fn a_required_hint_evicts_the_oldest_best_effort_hints_and_no_required_one() {
    let mut driver = driver(3);
    driver.keep([required("n2", "a", 1), best_effort("n2", "c", 2), best_effort("n3", "b", 3)]);
    driver.actions();
    let gone = |driver: &mut Driver| driver.actions().into_iter().take(2).collect::<Vec<_>>();
    driver.keep([required("n2", "d", 4)]);
    let no_space = DropReason::NoSpace;
    assert_eq!(gone(&mut driver), [forget("n2", "c", 2), dropped("n2", "c", no_space)]);
    driver.keep([required("n2", "e", 5)]);
    assert_eq!(gone(&mut driver), [forget("n3", "b", 3), dropped("n3", "b", no_space)]);
    assert_eq!(driver.offer(required("n2", "f", 6)), Offer::Refused(HintRefusal::Full));
    assert_eq!(driver.actions(), []);
    let stats = driver.book.stats(6);
    assert_eq!((stats.count, stats.evicted, stats.refused), (3, 2, 1));
}

#[test]
fn a_shortage_evicts_all_best_effort_hints_and_no_required_one() {
    let mut driver = driver(9);
    driver.book.set_max_sweep(1);
    driver.keep([best_effort("n2", "a", 1), required("n2", "b", 2), best_effort("n3", "c", 3)]);
    driver.book.evict_best_effort();
    driver.serve();
    assert_eq!(driver.held(), [required("n2", "b", 2)]);
    assert!(driver.actions().contains(&dropped("n3", "c", DropReason::NoSpace)));

    driver.keep([best_effort("n2", "d", 4)]);
    assert_eq!(driver.held().len(), 2, "the eviction has ended");
}

#[test]
fn waiting_required_hints_are_answered_as_space_becomes_free() {
    let mut driver = driver(2);
    driver.keep([best_effort("n2", "a", 1), best_effort("n2", "b", 1)]);
    let offers = ["c", "d", "e"].map(|name| driver.book.offer(required("n3", name, 2), driver.now));
    driver.serve();
    let answers = std::mem::take(&mut driver.answers);
    assert!(answers.iter().map(|(offer, _)| *offer).eq(offers));
    let kept = answers.iter().filter(|(_, answer)| matches!(answer, Offer::Keep { .. }));
    assert_eq!((kept.count(), answers[2].1), (2, Offer::Refused(HintRefusal::Full)));
    (0..2).for_each(|_| driver.persist(true));
    assert_eq!(driver.held(), [required("n3", "c", 2), required("n3", "d", 2)]);
}

#[test]
fn required_hints_beyond_the_limit_on_waiting_offers_are_refused() {
    let mut driver = driver(2);
    driver.book.set_max_awaiting_space(0);
    driver.book.set_max_sweep(0);
    driver.keep([best_effort("n2", "a", 1), best_effort("n2", "b", 1)]);
    let [c, d] = ["c", "d"].map(|name| driver.book.offer(required("n3", name, 2), driver.now));
    driver.serve();
    let answer = |offer| driver.answers.iter().find(|(it, _)| *it == offer).map(|(_, it)| *it);
    assert_matches!(answer(c), Some(Offer::Keep { .. }));
    assert_eq!(answer(d), Some(Offer::Refused(HintRefusal::Full)));
    assert_eq!(driver.book.awaiting_space(), 0);
}

#[test]
fn a_batch_has_at_least_one_hint_whatever_its_limit() {
    let mut driver = Driver::holding(room(9), [required("n2", "a", 1), required("n2", "b", 1)]);
    driver.book.set_max_batch(0);
    driver.up("n2");
    for name in ["a", "b"] {
        let (_, batch, keys) = driver.batch().expect("a hint is left");
        assert_eq!(keys, [key(name)]);
        driver.delivered(batch, &[Handed::Taken]);
    }
}

#[test]
fn a_best_effort_hint_evicts_no_other() {
    let mut driver = driver(1);
    driver.keep([best_effort("n2", "a", 1)]);
    assert_eq!(driver.offer(best_effort("n2", "b", 2)), Offer::Refused(HintRefusal::Full));
}

#[test]
fn pending_hints_count_toward_the_limit() {
    let mut driver = driver(2);
    for name in ["a", "b"] {
        assert_matches!(driver.offer(required("n2", name, 1)), Offer::Keep { .. });
    }
    assert_eq!(driver.offer(required("n2", "c", 1)), Offer::Refused(HintRefusal::Full));
}

#[test]
fn best_effort_hints_expire_and_required_ones_do_not() {
    let mut driver = driver(9);
    driver.keep([required("n2", "a", 0), best_effort("n2", "b", 0), best_effort("n2", "c", 1)]);
    driver.actions();
    assert_eq!(driver.book.next_wake(), Some(driver.now + TTL));
    driver.pass(TTL, 60_000);
    let expired = DropReason::Expired;
    assert_eq!(driver.actions(), [forget("n2", "b", 0), dropped("n2", "b", expired)]);
    // The search for expired hints runs at most once a second.
    assert_eq!(driver.book.next_wake(), Some(driver.now + Duration::from_secs(1)));
    driver.pass(Duration::from_secs(1), 61_000);
    assert_eq!(driver.actions(), [forget("n2", "c", 1), dropped("n2", "c", expired)]);
    driver.pass(Duration::from_secs(1), 62_000);
    assert_eq!((driver.book.next_wake(), driver.book.stats(0).expired), (None, 2));
    assert_eq!(driver.held(), [required("n2", "a", 0)]);
}

#[test]
fn many_best_effort_hints_expire_in_several_parts() {
    let options = HintOptions { ttl: TTL, ..HintOptions::default() };
    let hints = (0..600).map(|i| best_effort("n2", &format!("{i}"), 1));
    let mut driver = Driver::holding(options, hints);
    let mut left = Vec::new();
    let mut wall_ms = 60_001;
    while let Some(at) = driver.book.next_wake() {
        let time = at - driver.now;
        wall_ms += u64::try_from(time.as_millis()).unwrap();
        driver.pass(time, wall_ms);
        left.push(driver.book.stats(0).count);
    }
    assert_eq!(left[..3], [344, 88, 0]);
}

#[test]
fn a_ttl_of_zero_disables_best_effort_hints_only() {
    let mut driver = Driver::new(HintOptions { ttl: Duration::ZERO, ..HintOptions::default() });
    let off = Offer::Refused(HintRefusal::SwitchedOff);
    assert_eq!(driver.offer(best_effort("n2", "a", 1)), off);
    assert_matches!(driver.offer(required("n2", "a", 1)), Offer::Keep { .. });
}

#[test]
fn restored_hints_are_kept_except_best_effort_ones_above_the_limit() {
    let hints = [
        best_effort("n2", "a", 1),
        required("n2", "b", 2),
        required("n3", "b", 3),
        best_effort("n3", "c", 4),
        required("n3", "d", 5),
    ];
    let driver = Driver::holding(room(2), hints);
    assert_eq!(
        driver.held(),
        [required("n2", "b", 2), required("n3", "b", 3), required("n3", "d", 5)]
    );
    // The older one has been dropped.
    assert_eq!((driver.book.stats(10).oldest_age_ms, driver.book.stats(10).evicted), (9, 2));
}

#[test]
fn a_target_that_is_up_gets_its_hints_which_are_then_removed() {
    let hints = [required("n2", "a", 1), best_effort("n2", "b", 2), required("n3", "a", 1)];
    let mut driver = Driver::holding(room(9), hints);
    driver.up("n2");
    let hints = ["a", "b"].map(key).into_iter().zip([1, 2]);
    let hints = hints.map(|(key, ms)| (key, required("n2", "a", ms).record)).collect();
    assert_eq!(driver.actions(), [Deliver { target: node("n2"), batch: 1, hints }]);
    driver.delivered(1, &[Handed::Taken; 2]);
    assert_eq!(driver.actions(), [forget("n2", "a", 1), forget("n2", "b", 2)]);
    assert_eq!((driver.held(), driver.book.stats(0).delivered), (vec![required("n3", "a", 1)], 2));
}

#[test]
fn with_a_pause_batches_are_small() {
    let hints = (0..1000).map(|i| required("n2", &format!("{i:04}"), 1));
    let mut driver = Driver::holding(room(10_000), hints);
    let pause = Duration::from_millis(30);
    driver.book.set_pause(pause);
    driver.up("n2");
    let mut sizes = Vec::new();
    for _ in 0..6 {
        let (_, id, keys) = driver.batch().expect("a batch after each pause");
        sizes.push(keys.len());
        driver.delivered(id, &vec![Handed::Taken; keys.len()]);
        assert_eq!((driver.batch(), driver.book.next_wake()), (None, Some(driver.now + pause)));
        driver.pass(pause, 0);
    }
    assert_eq!(sizes, [8, 16, 32, GENTLE_WINDOW, GENTLE_WINDOW, GENTLE_WINDOW]);
    // The batch in progress is the last small one.
    driver.book.set_pause(Duration::ZERO);
    let (_, id, keys) = driver.batch().expect("a batch");
    driver.delivered(id, &vec![Handed::Taken; keys.len()]);
    let next = driver.batch().map(|(_, _, keys)| keys.len());
    assert_eq!((keys.len(), next), (GENTLE_WINDOW, Some(2 * GENTLE_WINDOW)));
}

#[test]
fn a_dead_hint_is_dropped_and_counted() {
    let mut driver = Driver::holding(room(9), [required("n2", "a", 1), required("n2", "b", 2)]);
    driver.up("n2");
    driver.actions();
    driver.delivered(1, &[Handed::Dead, Handed::Taken]);
    assert_eq!(driver.actions(), [forget("n2", "a", 1), forget("n2", "b", 2)]);
    let stats = driver.book.stats(0);
    assert_eq!((stats.count, stats.dead, stats.delivered), (0, 1, 1));
}

#[test]
fn a_hint_for_a_target_that_is_up_is_delivered_when_it_is_durable() {
    let mut driver = driver(9);
    driver.up("n2");
    driver.offer(required("n2", "a", 1));
    assert_eq!(driver.batch(), None);
    driver.persist(true);
    assert!(
        driver
            .batch()
            .is_some_and(|(target, _, keys)| (target, keys) == (node("n2"), vec![key("a")]))
    );
}

#[test]
fn a_newer_hint_offered_during_a_delivery_is_kept() {
    let mut driver = Driver::holding(room(9), [required("n2", "a", 1), required("n2", "b", 1)]);
    driver.up("n2");
    driver.keep([required("n2", "a", 5)]);
    driver.offer(required("n2", "b", 5));
    driver.actions();
    driver.delivered(1, &[Handed::Taken; 2]);
    // The newer hint is delivered next. The queue keeps it, because its version is greater.
    let [first, Deliver { hints, .. }] = &driver.actions()[..] else { panic!("two actions") };
    assert_eq!(*first, forget("n2", "b", 1));
    assert_eq!(*hints, [(key("a"), required("n2", "a", 5).record)]);
    assert_eq!(driver.held(), [required("n2", "a", 5)]);
    driver.persist(true);
    assert_eq!((driver.held().len(), driver.book.stats(0).count), (2, 2));
}

#[test]
fn hints_that_changed_during_a_read_are_left_to_the_next_batch() {
    let now = origin();
    let a = best_effort("n2", "a", 1);
    let b = required("n2", "b", 1);
    let mut book = HintBook::new(room(2));
    book.restore(&Queue::holding([a.clone(), b.clone()]).summary(), now, 0);
    book.target_up(node("n2"), now);
    let Some(HintAction::Read { batch, .. }) = book.poll_action() else { panic!("it is up") };
    // Meanwhile `a` is evicted.
    book.offer(required("n3", "c", 1), now);
    let Some(HintAction::LookUp { id, .. }) = book.poll_action() else { panic!("it is new") };
    book.looked_up(id, Ok(None));
    let Some(HintAction::Sweep { .. }) = book.poll_action() else { panic!("there is no room") };
    book.swept(Some(HintsFound { hints: vec![a.clone()], ..HintsFound::default() }), now);
    assert_eq!(book.poll_action(), Some(forget("n2", "a", 1)));
    let found = HintsFound { hints: vec![a, b.clone()], ..HintsFound::default() };
    book.read(batch, Some(found), now);
    let sent = std::iter::from_fn(|| book.poll_action()).find_map(|action| match action {
        Deliver { hints, .. } => Some(hints),
        _ => None,
    });
    assert_eq!(sent, Some(vec![(b.key, b.record)]));
}

#[test]
fn batches_grow_with_each_success() {
    let hints = (0..1000).map(|i| required("n2", &format!("{i:04}"), 1));
    let mut driver = Driver::holding(room(10_000), hints);
    driver.up("n2");
    let mut sizes = Vec::new();
    while let Some((_, id, keys)) = driver.batch() {
        sizes.push(keys.len());
        driver.delivered(id, &vec![Handed::Taken; keys.len()]);
    }
    assert_eq!(sizes, [8, 16, 32, 64, 128, 256, 256, 240]);
}

#[test]
fn a_batch_is_bounded_in_bytes_but_never_empty() {
    let large = |name: &str, bytes: usize| {
        let record = Record::live(version(1), vec![0; bytes]);
        Hint { record, ..required("n2", name, 1) }
    };
    let hints = [large("a", 3 << 20), large("b", 600_000), large("c", 600_000)];
    let mut driver = Driver::holding(HintOptions::default(), hints);
    driver.up("n2");
    for name in ["a", "b", "c"] {
        let (_, id, keys) = driver.batch().unwrap();
        assert_eq!(keys, [key(name)]);
        driver.delivered(id, &[Handed::Taken]);
    }
}

#[test]
fn a_failed_delivery_is_repeated_after_a_pause() {
    let mut driver = Driver::holding(room(9), [required("n2", "a", 1)]);
    driver.up("n2");
    driver.book.delivery_failed(1, "connection lost", driver.now);
    driver.actions();
    let at = driver.book.next_wake().unwrap();
    assert!(at > driver.now && at <= driver.now + Duration::from_millis(100));
    driver.pass(Duration::ZERO, 0);
    assert_eq!(driver.actions(), []);
    let stats = driver.book.targets(11).next().unwrap();
    assert_eq!((stats.state.to_string(), stats.window), ("backing off".to_owned(), 4));
    assert_eq!((stats.last_error.as_deref(), stats.oldest_age_ms), (Some("connection lost"), 10));
    driver.pass(at - driver.now, 0);
    assert_eq!(driver.batch(), Some((node("n2"), 2, vec![key("a")])));
}

#[test]
fn a_postponed_read_is_not_a_failure() {
    let now = origin();
    let mut book = HintBook::new(room(9));
    book.restore(&Queue::holding([required("n2", "a", 1)]).summary(), now, 0);
    book.target_up(node("n2"), now);
    for _ in 0..20 {
        let Some(HintAction::Read { batch, .. }) = book.poll_action() else { panic!("none") };
        book.postponed(batch, now);
        let stats = book.targets(0).next().unwrap();
        assert_eq!((stats.window, stats.last_error), (8, None));
        let at = book.next_wake().unwrap();
        assert_eq!(at, now + Duration::from_millis(100));
        book.tick(at, 0);
    }
}

#[test]
fn an_overloaded_target_gets_smaller_batches_without_growing_pauses() {
    let mut driver = Driver::holding(room(9), [required("n2", "a", 1)]);
    driver.up("n2");
    for window in [4, 2, 1, 1] {
        let (_, batch, _) = driver.batch().unwrap();
        driver.book.target_busy(batch, "overloaded", driver.now);
        let stats = driver.book.targets(0).next().unwrap();
        assert_eq!((stats.window, stats.last_error.as_deref()), (window, Some("overloaded")));
        let at = driver.book.next_wake().unwrap();
        assert_eq!(at, driver.now + Duration::from_millis(100));
        driver.pass(at - driver.now, 0);
    }
}

#[test]
fn a_refused_hint_is_kept_and_does_not_block_the_others() {
    let mut driver =
        Driver::holding(room(99), (0..12).map(|i| required("n2", &format!("{i:02}"), 1)));
    driver.up("n2");
    let (_, id, keys) = driver.batch().unwrap();
    let mut outcomes = vec![Handed::Taken; keys.len()];
    outcomes[0] = Handed::Refused;
    driver.delivered(id, &outcomes);
    assert_eq!(driver.book.stats(0).count, 5);
    assert_eq!(driver.batch(), None);
    let at = driver.book.next_wake().unwrap();
    driver.pass(at - driver.now, 0);
    let (.., keys) = driver.batch().unwrap();
    assert_eq!(keys, ["08", "09", "10", "11"].map(key));
}

#[test]
fn an_answer_with_the_wrong_number_of_outcomes_is_a_failure() {
    let mut driver = Driver::holding(room(9), [required("n2", "a", 1), required("n2", "b", 1)]);
    driver.up("n2");
    driver.delivered(1, &[Handed::Taken]);
    assert_eq!(driver.book.stats(0).count, 2);
    let stats = driver.book.targets(0).next().unwrap();
    assert_eq!(stats.last_error.as_deref(), Some("answered 1 of 2 records"));
}

#[test]
fn a_dead_target_delays_no_other() {
    let hints = ["n2", "n3", "n4"].map(|target| required(target, "a", 1));
    let mut driver = Driver::holding(room(9), hints);
    driver.up("n2"); // and never answers
    driver.up("n3");
    driver.book.delivery_failed(2, "refused", driver.now);
    driver.actions();
    driver.up("n4");
    assert_eq!(driver.batch(), Some((node("n4"), 3, vec![key("a")])));
}

#[test]
fn an_answer_after_the_target_went_down_is_ignored() {
    let mut driver = Driver::holding(room(9), [required("n2", "a", 1)]);
    driver.up("n2");
    driver.book.target_down(node("n2"));
    driver.actions();
    driver.delivered(1, &[Handed::Taken]);
    driver.book.delivery_failed(1, "late", driver.now);
    assert_eq!(driver.actions(), []);
    assert_eq!(driver.book.targets(0).next().unwrap().state.to_string(), "waiting");
    driver.up("n2");
    assert_eq!(driver.batch(), Some((node("n2"), 2, vec![key("a")])));
}

#[test]
fn a_best_effort_hint_that_expires_during_its_delivery_is_removed_once() {
    let mut driver = driver(9);
    driver.keep([best_effort("n2", "a", 0)]);
    driver.up("n2");
    let (_, id, _) = driver.batch().unwrap();
    driver.pass(TTL, 60_000);
    assert_eq!(driver.actions().len(), 2);
    driver.delivered(id, &[Handed::Taken]);
    assert_eq!((driver.actions(), driver.book.stats(0).count), (vec![], 0));
}

#[test]
fn damaged_hints_are_subtracted_from_the_totals() {
    let now = origin();
    let mut book = HintBook::new(room(9));
    book.restore(&Queue::holding([required("n2", "a", 1)]).summary(), now, 0);
    book.target_up(node("n2"), now);
    let Some(HintAction::Read { batch, .. }) = book.poll_action() else { panic!("it is up") };
    let lost = vec![(node("n2"), hint_bytes(&required("n2", "a", 1)))];
    book.read(batch, Some(HintsFound { lost, ..HintsFound::default() }), now);
    let stats = book.stats(0);
    assert_eq!((stats.count, stats.bytes, stats.damaged), (0, 0, 1));
}

#[test]
fn the_oldest_version_covers_durable_pending_and_offered_hints() {
    let at = |ms| Some(Timestamp::from_wall_ms(ms));
    let mut driver = Driver::holding(room(9), [required("n3", "a", 7)]);
    assert_eq!(driver.book.oldest_version(), at(7));
    driver.book.offer(required("n2", "b", 5), driver.now);
    assert_eq!(driver.book.oldest_version(), at(5)); // the look-up is pending
    driver.serve();
    driver.answers.clear();
    assert_eq!(driver.book.oldest_version(), at(5)); // not durable yet
    driver.persist(true);
    assert_eq!(driver.book.oldest_version(), at(5));
    driver.keep([required("n2", "c", 9)]);
    driver.up("n2");
    let (_, batch, _) = driver.batch().unwrap();
    driver.delivered(batch, &[Handed::Taken; 2]);
    // It is a lower bound until the next read of the queue.
    assert_eq!(driver.book.oldest_version(), at(5));
    driver.up("n3");
    assert_eq!(driver.book.oldest_version(), at(7));
    let (_, batch, _) = driver.batch().unwrap();
    driver.delivered(batch, &[Handed::Taken]);
    assert_eq!((driver.book.oldest_version(), driver.book.stats(0).count), (None, 0));
}

#[test]
fn withdrawing_a_record_removes_its_hint_and_keeps_a_newer_one() {
    for (ms, expected) in [(1, vec![]), (2, vec![forget("n2", "cat", 2)])] {
        let mut driver = Driver::holding(HintOptions::default(), [required("n2", "cat", 2)]);
        driver.actions.clear();
        driver.book.withdraw(node("n2"), key("cat"), required("n2", "cat", ms).record);
        driver.serve();
        assert_eq!(driver.actions, expected);
    }
}
