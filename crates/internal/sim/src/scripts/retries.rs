//! Operations that must succeed exactly once although they race, or lose their coordinator.

use std::time::Duration;

use quorate_node::{
    Command, Condition, PeerRequest, ReadCommand, Reply, UpdateCommand, WriteCommand,
};
use quorate_record::{Key, Version, parse_integer};

use super::Scripted;
use crate::{Random, World, cost::atomic};

pub(super) const NODES: usize = 5;
const MS: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
enum Call {
    Set,
    Add,
    Delete,
    DeleteIfPresent,
}

/// Three clients write a key that has had no round, at different nodes and within a few round trips.
pub(crate) fn writes_race_on_new_keys(cluster: &mut Scripted) {
    let mut random = begin(cluster);
    for number in 0..200 {
        let key = key(number);
        cluster.execute(0, write(&key, Some("1")));
        let requests = [(); 3].map(|()| {
            let call = *random.pick(&[Call::Set, Call::Add, Call::Delete, Call::DeleteIfPresent]);
            cluster.world.run_for(random.between(Duration::ZERO, 4 * MS));
            (call, cluster.world.submit(random.index(NODES), call.command(&key)))
        });
        let calls = requests.map(|(call, request)| (call, cluster.reply_to(request)));
        let end = value(cluster, &key);
        let explains = |order: [usize; 3]| {
            order
                .iter()
                .try_fold(Some(1), |value, &it| calls[it].0.after(value, calls[it].1.as_ref()?))
                == Some(end)
        };
        let orders = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
        if !orders.into_iter().any(explains) {
            return cluster.world.breaks(format!("[updates] {key:?} is {end:?} after {calls:?}"));
        }
    }
}

/// The preferred coordinator of a counter hangs at some point of a round, and resumes after its operations were taken back.
pub(crate) fn coordinator_hangs(cluster: &mut Scripted) {
    let mut random = begin(cluster);
    for number in 0..12 {
        let key = key(number);
        let preferred = cluster.world.owners_of(&key)[0];
        if number == 0 {
            // An earlier hang raises the round trips that its peers measure.
            cluster.world.pause(preferred, 2_400 * MS);
            cluster.wait_ms(3_400);
        }
        cluster.execute(preferred, Call::Add.command(&key));
        let began = cluster.world.now();
        let others = (0..NODES).filter(|it| *it != preferred);
        let requests: Vec<_> =
            others.map(|it| cluster.world.submit(it, Call::Add.command(&key))).collect();
        cluster.world.run_for(random.between(Duration::ZERO, 8 * MS));
        cluster.world.pause(preferred, 400 * MS);
        let replies: Vec<_> = requests.into_iter().map(|it| cluster.reply_to(it)).collect();
        let took = cluster.world.now() - began;
        cluster.wait_ms(1_000);
        let sum = value(cluster, &key);
        let all_succeeded = replies.iter().all(|it| matches!(it, Some(Reply::Updated(_))));
        if !all_succeeded || sum != Some(5) || took > 250 * MS {
            return cluster
                .world
                .breaks(format!("[available] {sum:?} after {took:?} and {replies:?}"));
        }
    }
}

/// A create is forwarded to a node that hangs, and its retry fails because the key exists. The node resumes after a delete.
pub(crate) fn lost_copy_wakes_up(cluster: &mut Scripted) {
    begin(cluster);
    let key = key(0);
    let owners = cluster.world.owners_of(&key);
    cluster.execute(owners[0], Call::Add.command(&key));
    cluster.world.run_for(20 * MS);
    cluster.world.pause(owners[0], 400 * MS);
    let mut create = WriteCommand::new(key.clone(), Some("7".into()));
    create.condition = Some(Condition::Absent);
    let reply = cluster.execute(owners[1], Command::Write(create));
    cluster.execute(owners[1], Call::DeleteIfPresent.command(&key));
    cluster.wait_ms(1_000);
    if value(cluster, &key).is_some() || !matches!(reply, Some(Reply::ConditionFailed { .. })) {
        cluster.world.breaks(format!("[updates] a create takes effect after {reply:?}"));
    }
}

/// The first copy of an increment is delayed. The second takes effect without a response, and a plain write erases its result.
/// Then the first copy is returned.
pub(crate) fn one_of_two_copies_has_no_effect(cluster: &mut Scripted) {
    let key = begin_with_known_owners(cluster);
    cluster.execute(0, Call::Add.command(&key));
    cluster.world.run_for(20 * MS);
    cluster.holds_back().tagged =
        |_, to, it| to == 0 && matches!(it, PeerRequest::ForwardWithTicket(..));
    cluster.holds_back().responses = |_, to| to == 2;
    let request = cluster.world.submit(2, Call::Add.command(&key));
    overwrite_once_stored(cluster, &key, 2);
    cluster.world.run_for(200 * MS);
    cluster.world.holds_back = None;
    cluster.holds_back().responses = |from, to| (from, to) == (1, 2);
    cluster.world.run_for(200 * MS);
    cluster.world.holds_back = None;
    let reply = cluster.reply_to(request);
    let end = value(cluster, &key);
    if end != Some(100) || !matches!(reply, Some(Reply::Updated(_))) {
        cluster
            .world
            .breaks(format!("[updates] an overwritten counter is {end:?} after {reply:?}"));
    }
}

/// The first copy of an increment is stored, but its coordinator gets no acknowledgements, and a plain write erases its result.
/// The copy fails after it was taken back. Only then do the retries arrive.
pub(crate) fn stored_copy_fails_late(cluster: &mut Scripted) {
    let key = begin_with_known_owners(cluster);
    cluster.execute(0, Call::Add.command(&key));
    cluster.world.run_for(20 * MS);
    cluster.holds_back().tagged = |from, to, it| match it {
        PeerRequest::ForwardWithTicket(..) => to != 0,
        PeerRequest::Prepare(_) => from == 2,
        _ => false,
    };
    let request = cluster.world.submit(2, Call::Add.command(&key));
    // A forwarded operation has seven eighths of its time.
    let copy_ends = cluster.world.now() + cluster.world.config.requests.timeout * 7 / 8;
    cluster.wait_until("the coordinator has the sum", |it| version_of(it, 0, &key, 2).is_some());
    cluster.holds_back().responses = |from, to| to == 0 || (from, to) == (0, 2);
    overwrite_once_stored(cluster, &key, 2);
    cluster.world.run_for(200 * MS);
    cluster.holds_back().responses = |_, to| to == 0;
    cluster.world.run_for(copy_ends + 20 * MS - cluster.world.now());
    cluster.world.holds_back = None;
    let reply = cluster.reply_to(request);
    let end = value(cluster, &key);
    if end != Some(100) {
        cluster
            .world
            .breaks(format!("[updates] an overwritten counter is {end:?} after {reply:?}"));
    }
}

/// An atomic write meets a promise, and gets another version in a round. The response is lost, and a plain write erases the result.
pub(crate) fn version_of_a_write_is_erased(cluster: &mut Scripted) {
    let key = begin_with_known_owners(cluster);
    // A write that has to wait for the clock ceiling would begin in a round.
    cluster.execute(3, Call::Set.command(&Key::new("other").expect("a short key")));
    cluster.holds_back().base = |from, _, it| from == 3 && matches!(it, PeerRequest::Put { .. });
    let request = cluster.world.submit(3, Call::Set.command(&key));
    cluster.world.run_for(20 * MS);
    cluster.execute(0, Call::Add.command(&key));
    cluster.world.holds_back = None;
    cluster.holds_back().responses = |from, to| (from, to) == (0, 3);
    let stored = overwrite_once_stored(cluster, &key, 50);
    if let Some(Reply::Written(reply)) = cluster.reply_to(request)
        && reply.receipt.version != stored
    {
        cluster
            .world
            .breaks(format!("[updates] a write that was stored as {stored} ends with {reply:?}"));
    }
}

/// Waits until the second node has this value, and replaces it with 100 outside a round. Returns the replaced version.
fn overwrite_once_stored(cluster: &mut Scripted, key: &Key, value: i64) -> Version {
    let version = |world: &World| version_of(world, 1, key, value);
    cluster.wait_until("the value is stored", |world| version(world).is_some());
    let replaced = version(&cluster.world).expect("it is stored");
    cluster.world.run_for(10 * MS);
    cluster.execute(1, Command::Write(WriteCommand::new(key.clone(), Some("100".into()))));
    replaced
}

/// The version of a node's record, if it has this value.
fn version_of(world: &World, node: usize, key: &Key, value: i64) -> Option<Version> {
    let (record, _) = world.record(node, key)?.into_written();
    (parse_integer(&record.value?) == Some(value)).then_some(record.version)
}

impl Call {
    fn command(self, key: &Key) -> Command {
        match self {
            Self::Set => write(key, Some("50")),
            Self::Add => Command::Update(UpdateCommand::add(key.clone(), 1)),
            Self::Delete => write(key, None),
            Self::DeleteIfPresent => {
                let mut delete = WriteCommand::new(key.clone(), None);
                delete.condition = Some(Condition::Present);
                Command::Write(delete)
            }
        }
    }

    /// The value after this call; `None` if it cannot have had this reply.
    fn after(self, value: Option<i64>, reply: &Reply) -> Option<Option<i64>> {
        match (self, reply, value) {
            (Self::Set, Reply::Written(_), _) => Some(Some(50)),
            (Self::Add, Reply::Updated(reply), _) => {
                let sum = parse_integer(reply.value.as_ref()?);
                (sum == Some(value.unwrap_or(0) + 1)).then_some(sum)
            }
            (Self::Delete, Reply::Written(_), _)
            | (Self::DeleteIfPresent, Reply::Written(_), Some(_))
            | (Self::DeleteIfPresent, Reply::ConditionFailed { .. }, None) => Some(None),
            _ => None,
        }
    }
}

pub(super) fn begin(cluster: &mut Scripted) -> Random {
    cluster.begin(NODES, 0);
    Random::stream(cluster.scenario.seed, "script")
}

/// Returns a key whose owners are the first three nodes, in order.
pub(super) fn begin_with_known_owners(cluster: &mut Scripted) -> Key {
    begin(cluster);
    (0..10_000)
        .map(key)
        .find(|it| cluster.world.owners_of(it) == [0, 1, 2])
        .expect("the ring has all orders")
}

fn key(number: usize) -> Key {
    Key::new(format!("retried{number}")).expect("a short key")
}

fn write(key: &Key, value: Option<&'static str>) -> Command {
    atomic(Command::Write(WriteCommand::new(key.clone(), value.map(Into::into))))
}

fn value(cluster: &mut Scripted, key: &Key) -> Option<i64> {
    match cluster.execute(0, atomic(Command::Read(ReadCommand::new(key.clone())))) {
        Some(Reply::Read(read)) => parse_integer(&read.receipt.found?.value?),
        other => panic!("the read fails: {other:?}"),
    }
}

/// Each peer hangs in turn while reads have no budget for hedging.
#[cfg(test)]
pub(crate) fn replica_hangs_without_hedge_budget(cluster: &mut Scripted) {
    cluster.world.config.limits.hedge_burst = 0;
    cluster.begin(3, 0);
    for peer in [1, 2, 1, 2] {
        cluster.submit(0, quorate_node::Operation::Put("value".into()));
        cluster.wait_ms(3_000);
        cluster.world.pause(peer, std::time::Duration::from_secs(1));
        cluster.submit(0, quorate_node::Operation::Get);
        cluster.wait_ms(100);
        assert!(cluster.actors.plain.are_answered());
    }
    assert_eq!(cluster.actors.plain.told.failed, 0);
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use bytes::Bytes;
    use quorate_redis::Completion;

    use super::*;
    use crate::{
        Loss,
        cost::redis,
        scripts::{Script, run, transactions::hold},
    };

    fn check(script: Script) {
        assert_eq!(run(script, 0), [""; 0]);
    }

    /// Stores `old` in a round at the preferred coordinator, and replaces it through another owner. The coordinator's
    /// responses are held back, and `then` runs once the operation has been retried.
    fn replace_without_response(
        cluster: &mut Scripted,
        old: &Bytes,
        then: fn(&mut Scripted),
    ) -> Key {
        let key = begin_with_known_owners(cluster);
        let other = 1;
        cluster.execute(0, redis("GETSET", key.clone(), Some(old.clone())));
        cluster.world.run_for(20 * MS);
        cluster.holds_back().responses = |from, _| from == 0;
        let request = cluster.world.submit(other, redis("GETSET", key.clone(), Some("7".into())));
        cluster.world.run_for(200 * MS);
        then(cluster);
        let Some(Reply::Redis(reply)) = cluster.reply_to(request) else { panic!("it has failed") };
        assert!(
            reply.completion == Completion::Applied(vec![quorate_redis::Reply::Bulk(old.clone())])
        );
        cluster.world.holds_back = None;
        key
    }

    #[test]
    fn a_reply_that_is_too_large_to_store_comes_from_the_slow_coordinator() {
        check(|cluster| {
            let large = vec![b'x'; 20_000].into();
            replace_without_response(cluster, &large, |it| it.world.holds_back = None);
        });
    }

    #[test]
    fn a_replaced_value_stays_in_the_record_only_while_a_retry_may_need_it() {
        check(|cluster| {
            let key = replace_without_response(cluster, &"secret".into(), |_| {});
            let has_secret = |cluster: &Scripted| {
                let mut values = (0..NODES).filter_map(|it| cluster.world.record(it, &key)?.value);
                values.any(|value| value.windows(6).any(|it| it == b"secret"))
            };
            assert!(has_secret(cluster));
            cluster.wait_ms(8_000);
            assert!(!has_secret(cluster));
            assert_eq!(value(cluster, &key), Some(7));
        });
    }

    /// A worker of the node `client` pops from a list of two jobs, while `disturb` keeps that node from learning the outcome in time.
    /// `disturb` starts once the list's preferred coordinator, node 0, has stored the record, and no other owner has.
    fn pop_through(cluster: &mut Scripted, client: usize, disturb: impl Fn(&mut Scripted, &Key)) {
        let key = begin_with_known_owners(cluster);
        for job in ["first", "second"] {
            cluster.execute(0, redis("RPUSH", key.clone(), Some(job.into())));
        }
        cluster.world.run_for(20 * MS);
        let before = cluster.world.record(0, &key);
        let request = cluster.world.submit(client, redis("LPOP", key.clone(), None));
        while cluster.world.record(0, &key) == before {
            cluster.world.step();
        }
        disturb(cluster, &key);
        let popped = cluster.reply_to(request);
        cluster.wait_ms(3_000);
        let next = cluster.execute(4, redis("LPOP", key, None));
        for (reply, job) in [(popped, "first"), (next, "second")] {
            let Some(Reply::Redis(reply)) = reply else { panic!("{job}: {reply:?}") };
            let expected = vec![quorate_redis::Reply::Bulk(job.into())];
            assert_eq!(reply.completion, Completion::Applied(expected));
        }
    }

    fn restart_other_owners(cluster: &mut Scripted, _: &Key) {
        [1, 2].into_iter().for_each(|it| cluster.world.end(it, Loss::Process));
        cluster.wait_ms(1_200);
        cluster.world.start_all([1, 2]);
    }

    #[test]
    fn a_pop_keeps_its_job_through_a_brief_loss_of_the_majority() {
        check(|cluster| pop_through(cluster, 0, restart_other_owners));
        check(|cluster| pop_through(cluster, 3, restart_other_owners));
    }

    #[test]
    fn a_pop_keeps_its_job_while_the_other_owners_hang_for_several_timeouts() {
        fn pause_other_owners(cluster: &mut Scripted, _: &Key) {
            [1, 2].into_iter().for_each(|it| cluster.world.pause(it, 2_000 * MS));
        }
        check(|cluster| pop_through(cluster, 0, pause_other_owners));
        check(|cluster| pop_through(cluster, 3, pause_other_owners));
    }

    #[test]
    fn a_pop_finds_its_result_among_later_rounds_after_its_own_node_has_hung() {
        check(|cluster| {
            pop_through(cluster, 3, |cluster, key| {
                cluster.holds_back().responses = |from, to| (from, to) == (0, 3);
                cluster.world.pause(3, 3_200 * MS);
                for _ in 0..30 {
                    cluster.execute(1, redis("RPUSH", key.clone(), Some("later".into())));
                    cluster.wait_ms(100);
                }
            });
        });
    }

    /// The last round of a key stores a write of the fourth node, and an atomic write replaces its results. The coordinator then hangs.
    fn add_after_the_last_round(cluster: &mut Scripted, sender: usize) {
        let key = begin_with_known_owners(cluster);
        cluster.execute(0, Call::Add.command(&key));
        let retention = 1_000 * MS + 2 * cluster.world.config.requests.timeout;
        for pause in [retention - 500 * MS, 700 * MS] {
            cluster.world.run_for(pause);
            cluster.execute(3, Call::Set.command(&key));
        }
        cluster.world.run_for(20 * MS);
        // A write needs to be announced only to a majority.
        hold(cluster, |_, to, it| to == 1 && matches!(it, PeerRequest::Announce { .. }));
        cluster.execute(4, Call::Set.command(&key));
        cluster.world.run_for(20 * MS);
        let record = cluster.world.record(1, &key).expect("it was written");
        assert!(record.results().is_none(), "the key has not left its rounds");
        cluster.world.pause(0, 1_000 * MS);
        let reply = cluster.execute(sender, Call::Add.command(&key));
        assert_matches!(reply, Some(Reply::Updated(_)));
        cluster.world.holds_back = None;
        cluster.wait_ms(2_000);
        assert_eq!(value(cluster, &key), Some(51));
    }

    #[test]
    fn an_owner_can_retry_an_update_of_a_key_that_has_just_left_its_rounds() {
        check(|cluster| add_after_the_last_round(cluster, 1));
    }

    #[test]
    fn another_node_can_retry_an_update_of_a_key_that_has_just_left_its_rounds() {
        check(|cluster| add_after_the_last_round(cluster, 3));
    }

    #[test]
    fn an_unused_promise_is_released_without_a_write() {
        check(|cluster| {
            begin(cluster);
            let (key, owner) = (key(0), cluster.world.owners_of(&key(0))[0]);
            for _ in 0..3 {
                cluster.execute(owner, Call::Add.command(&key));
            }
            cluster.wait_ms(100);
            let record = cluster.world.record(owner, &key);
            assert_eq!(cluster.world.open_promises(), 3);
            cluster.wait_ms(1_300);
            assert_eq!(
                (cluster.world.open_promises(), cluster.world.record(owner, &key)),
                (0, record)
            );
        });
    }
}
