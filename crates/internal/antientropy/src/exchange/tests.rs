use std::assert_matches;

use super::*;

const ALL: RangeInclusive<u64> = 0..=u64::MAX;

fn exchange(max_records: usize, resume_at: u64) -> Exchange<u8> {
    let limits = Limits { max_records, ..Limits::default() };
    Exchange::start(Ranges::new([ALL]), limits, resume_at)
}

fn actions(exchange: &mut Exchange<u8>) -> Vec<ExchangeAction> {
    std::iter::from_fn(|| exchange.poll_action()).collect()
}

fn digest(xor: u64, count: u64) -> Digest {
    Digest { xor, count }
}

fn digests(local: &[Digest], remote: &[Digest]) -> ExchangeEvent<u8> {
    ExchangeEvent::Digests { local: local.to_vec(), remote: remote.to_vec() }
}

fn listed(local: &[(u64, u8)], remote: &[(u64, u8)]) -> ExchangeEvent<u8> {
    let listing = |items: &[(u64, u8)]| Listing { items: items.to_vec(), complete: true };
    ExchangeEvent::Listed { local: listing(local), remote: listing(remote) }
}

fn list(span: RangeInclusive<u64>) -> ExchangeAction {
    ExchangeAction::List { span, limit: 512 }
}

fn summary(outcome: ExchangeOutcome, pulled: usize, pushed: usize) -> Summary {
    Summary { outcome, pulled, pushed, ..Summary::default() }
}

#[test]
fn equal_replicas_cost_one_digest() {
    let mut exchange = exchange(200, 77);
    assert_eq!(actions(&mut exchange), [ExchangeAction::Digests { spans: vec![ALL] }]);
    exchange.handle(digests(&[digest(5, 1_000_000)], &[digest(5, 1_000_000)]));
    let done =
        Summary { compared: 1_000_000, resume_at: 77, ..summary(ExchangeOutcome::Complete, 0, 0) };
    assert_eq!(actions(&mut exchange), [ExchangeAction::Done(done)]);
}

#[test]
fn an_exchange_without_ranges_ends_at_once() {
    let mut exchange = Exchange::<u8>::start(Ranges::default(), Limits::default(), 0);
    let done = ExchangeAction::Done(summary(ExchangeOutcome::Complete, 0, 0));
    assert_eq!(actions(&mut exchange), [done]);
}

#[test]
fn the_first_request_has_one_span_for_any_number_of_ranges() {
    let ranges = Ranges::new((1..1000).map(|i| i * 1000..=i * 1000 + 9));
    let mut exchange = Exchange::<u8>::start(ranges, Limits::default(), 0);
    assert_eq!(actions(&mut exchange), [ExchangeAction::Digests { spans: vec![1000..=999_009] }]);
}

#[test]
fn a_small_difference_is_listed_at_once_and_moves_in_both_directions() {
    let mut exchange = exchange(200, 0);
    actions(&mut exchange);
    exchange.handle(digests(&[digest(1, 2)], &[digest(2, 256)]));
    assert_eq!(actions(&mut exchange), [list(ALL)]);
    exchange.handle(listed(&[(1, 1), (2, 2)], &[(2, 1), (3, 3)]));
    assert_eq!(actions(&mut exchange), [ExchangeAction::Pull { tokens: vec![3] }]);
    exchange.handle(ExchangeEvent::Pulled { records: 1, left: 0 });
    assert_eq!(actions(&mut exchange), [ExchangeAction::Push { tokens: vec![1, 2] }]);
    exchange.handle(ExchangeEvent::Pushed { records: 2, left: 0 });
    let done = Summary { compared: 2, ..summary(ExchangeOutcome::Complete, 1, 2) };
    assert_eq!(actions(&mut exchange), [ExchangeAction::Done(done)]);
}

#[test]
fn a_large_difference_is_divided_by_sixteen() {
    let mut exchange = exchange(200, 0);
    actions(&mut exchange);
    exchange.handle(digests(&[digest(1, 257)], &[digest(2, 200)]));
    let spans: Vec<_> = (0..16).map(|i| i << 60..=(i << 60) + (u64::MAX >> 4)).collect();
    assert_eq!(actions(&mut exchange), [ExchangeAction::Digests { spans }]);
}

#[test]
fn an_exchange_starts_where_the_last_one_ended() {
    let at = (9 << 60) + 5;
    let mut exchange = exchange(200, at);
    actions(&mut exchange);
    exchange.handle(digests(&[digest(1, 257)], &[digest(2, 200)]));
    let actions = actions(&mut exchange);
    let [ExchangeAction::Digests { spans }] = &actions[..] else { panic!("{actions:?}") };
    assert_eq!(spans.len(), 17);
    assert_eq!(*spans[0].start(), at);
    assert_eq!(*spans[16].end(), at - 1);
}

#[test]
fn an_exchange_at_its_limit_of_records_returns_the_next_token() {
    let mut exchange = exchange(2, 3);
    actions(&mut exchange);
    exchange.handle(digests(&[digest(1, 4)], &[digest(2, 0)]));
    actions(&mut exchange);
    exchange.handle(listed(&[(1, 1), (2, 1), (3, 1), (4, 1)], &[]));
    assert_eq!(actions(&mut exchange), [ExchangeAction::Push { tokens: vec![3, 4] }]);
    exchange.handle(ExchangeEvent::Pushed { records: 2, left: 0 });
    let done = Summary { compared: 4, resume_at: 1, ..summary(ExchangeOutcome::Truncated, 0, 2) };
    assert_eq!(actions(&mut exchange), [ExchangeAction::Done(done)]);
}

#[test]
fn keys_that_share_a_token_may_exceed_the_limit() {
    let mut exchange = exchange(1, 0);
    actions(&mut exchange);
    exchange.handle(digests(&[digest(1, 3)], &[digest(2, 0)]));
    actions(&mut exchange);
    exchange.handle(listed(&[(1, 1), (1, 2), (5, 1)], &[]));
    assert_eq!(actions(&mut exchange), [ExchangeAction::Push { tokens: vec![1] }]);
}

#[test]
fn an_aborted_exchange_moves_no_more_and_the_next_one_skips_the_span() {
    let mut exchange = exchange(200, 0);
    actions(&mut exchange);
    exchange.handle(digests(&[digest(1, 300)], &[digest(2, 300)]));
    actions(&mut exchange);
    let mut remote = [digest(0, 0); 16];
    remote[2] = digest(7, 1);
    exchange.handle(digests(&[digest(0, 0); 16], &remote));
    let span = 2 << 60..=(3 << 60) - 1;
    assert_eq!(actions(&mut exchange), [list(span)]);
    exchange.handle(listed(&[], &[(2 << 60, 1)]));
    assert_eq!(actions(&mut exchange), [ExchangeAction::Pull { tokens: vec![2 << 60] }]);
    exchange.handle(ExchangeEvent::Aborted);
    let done =
        Summary { compared: 1, resume_at: 3 << 60, ..summary(ExchangeOutcome::Aborted, 0, 0) };
    assert_eq!(actions(&mut exchange), [ExchangeAction::Done(done)]);
    exchange.handle(ExchangeEvent::Pulled { records: 1, left: 0 });
    exchange.handle(ExchangeEvent::Aborted);
    assert_eq!(actions(&mut exchange), []);
}

#[test]
fn a_listing_with_records_outside_of_the_request_aborts_the_exchange() {
    let mut exchange = Exchange::<u8>::start(Ranges::new([10..=19, 30..=39]), Limits::default(), 0);
    actions(&mut exchange);
    exchange.handle(digests(&[digest(1, 1)], &[digest(2, 1)]));
    actions(&mut exchange);
    exchange.handle(listed(&[(10, 1)], &[(25, 1)]));
    let done = Summary { resume_at: 40, ..summary(ExchangeOutcome::Aborted, 0, 0) };
    assert_eq!(actions(&mut exchange), [ExchangeAction::Done(done)]);
}

#[test]
fn an_answer_with_too_few_digests_aborts_the_exchange() {
    let mut exchange = exchange(200, 0);
    actions(&mut exchange);
    exchange.handle(digests(&[digest(1, 1)], &[]));
    let done = ExchangeAction::Done(summary(ExchangeOutcome::Aborted, 0, 0));
    assert_eq!(actions(&mut exchange), [done]);
}

#[test]
fn a_span_with_an_incomplete_listing_is_divided() {
    let mut exchange = exchange(200, 0);
    actions(&mut exchange);
    exchange.handle(digests(&[digest(1, 1)], &[digest(2, 1)]));
    actions(&mut exchange);
    exchange.handle(ExchangeEvent::Listed {
        local: Listing { items: vec![(1, 1)], complete: true },
        remote: Listing { items: vec![], complete: false },
    });
    let actions = actions(&mut exchange);
    assert_matches!(&actions[..], [ExchangeAction::Digests { spans }] if spans.len() == 16);
}

#[test]
fn a_token_with_more_keys_than_a_listing_moves_in_both_directions() {
    let ranges = Ranges::new([7..=7]);
    let mut exchange = Exchange::<u8>::start(ranges, Limits::default(), 0);
    actions(&mut exchange);
    exchange.handle(digests(&[digest(1, 9999)], &[digest(2, 9999)]));
    assert_eq!(actions(&mut exchange), [list(7..=7)]);
    let listing = || Listing { items: vec![(7, 1); 512], complete: false };
    exchange.handle(ExchangeEvent::Listed { local: listing(), remote: listing() });
    assert_eq!(actions(&mut exchange), [ExchangeAction::Pull { tokens: vec![7] }]);
}

#[test]
fn spans_with_different_digests_and_equal_lists_are_counted() {
    let mut exchange = exchange(200, 0);
    actions(&mut exchange);
    exchange.handle(digests(&[digest(1, 1)], &[digest(2, 1)]));
    actions(&mut exchange);
    exchange.handle(listed(&[(1, 1)], &[(1, 1)]));
    let done = Summary { compared: 1, unexplained: 1, ..summary(ExchangeOutcome::Complete, 0, 0) };
    assert_eq!(actions(&mut exchange), [ExchangeAction::Done(done)]);
}

#[test]
fn answers_to_other_requests_are_ignored() {
    let mut exchange = exchange(200, 0);
    actions(&mut exchange);
    exchange.handle(listed(&[], &[(1, 1)]));
    exchange.handle(ExchangeEvent::Pulled { records: 3, left: 0 });
    exchange.handle(ExchangeEvent::Pushed { records: 3, left: 0 });
    assert_eq!(actions(&mut exchange), []);
    exchange.handle(digests(&[digest(0, 0)], &[digest(0, 0)]));
    let done = ExchangeAction::Done(summary(ExchangeOutcome::Complete, 0, 0));
    assert_eq!(actions(&mut exchange), [done]);
}
