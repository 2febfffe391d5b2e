//! Scripted schedules that random seeds produce too rarely. Each passes with the real code, and exposes a planted bug.

pub(crate) mod backups;
pub(crate) mod busy;
pub(crate) mod changes;
#[cfg(test)]
mod distance;
pub(crate) mod floors;
pub(crate) mod history;
#[cfg(test)]
mod hosts;
#[cfg(test)]
mod idempotency;
#[cfg(test)]
mod large_transactions;
pub(crate) mod lost_records;
pub(crate) mod machines;
pub(crate) mod modes;
pub(crate) mod outcomes;
pub(crate) mod overload;
pub(crate) mod plain_writes;
pub(crate) mod pops;
pub(crate) mod promises;
pub(crate) mod purges;
pub(crate) mod regions;
pub(crate) mod retries;
pub(crate) mod rounds;
pub(crate) mod siblings;
#[cfg(test)]
mod sick_nodes;
pub(crate) mod space;
#[cfg(test)]
mod subscribers;
pub(crate) mod suspensions;
pub(crate) mod transactions;
#[cfg(test)]
mod transcripts;
pub(crate) mod trees;
pub(crate) mod votes;

use std::time::Duration;

use quorate_layout::{Layout, Question};
use quorate_node::{Command, NodeOptions, Operation, PeerRequest, Reply};
use quorate_record::Key;

use crate::{
    ElasticMix, Scenario, World, WorldOptions,
    actors::{audit::Audit, plain::Acks},
    name,
    profile::layouts::MACHINES,
    run::Run,
    world::HoldsBack,
};

pub(crate) type Script = fn(&mut Scripted);

/// A run whose only requests and faults are those of a script.
pub(crate) type Scripted = Run;

/// Runs a script, lets the cluster settle, and returns the violations. The seed decides the delays.
pub(crate) fn run(script: Script, seed: u64) -> Vec<String> {
    let mut world =
        World::before_start(WorldOptions { seed, nodes: MACHINES, ..WorldOptions::default() });
    // A schedule depends on the messages of its requests, so each one that is to be atomic says so.
    world.config.requests.is_plain_by_default = true;
    let profile = ElasticMix::Disks.profile();
    let mut scenario =
        Scenario { timeout: Duration::from_secs(20), ..Scenario::draw(seed, &profile) };
    // The checkers must know that disks may be lost.
    scenario.faults.retain(|fault, _| *fault == crate::Fault::Wipe);
    let audit = Audit::new(&scenario, profile.settings());
    let mut cluster = Run::in_world(world, scenario, profile.settings());
    cluster.actors.all().for_each(|actor| actor.stop());
    cluster.actors.audit = audit;
    script(&mut cluster);
    cluster.world.holds_back = None;
    cluster.world.join_all();
    cluster.settle();
    cluster.judge().0.violations
}

/// Whether a request transfers records between nodes, or begins an anti-entropy exchange that may do so.
fn moves_records(request: &PeerRequest) -> bool {
    matches!(
        request,
        PeerRequest::Put { .. }
            | PeerRequest::PutAndPromise { .. }
            | PeerRequest::PutDelta(_)
            | PeerRequest::Merge { .. }
            | PeerRequest::Overview { .. }
            | PeerRequest::Fetch { .. }
    )
}

/// Whether a request may be a step in the delivery of a pending write.
fn delivers_pending_write(request: &PeerRequest) -> bool {
    matches!(
        request,
        PeerRequest::WriteBack { .. } | PeerRequest::Forward(_) | PeerRequest::Prepare(_)
    )
}

fn asks_for_progress(request: &PeerRequest) -> bool {
    matches!(request, PeerRequest::Layout(it) if matches!(it.body, Question::Progress))
}

/// Whether a request belongs to the second (accept) phase of a vote on an epoch.
fn is_accept(request: &PeerRequest) -> bool {
    matches!(request, PeerRequest::Layout(it) if matches!(it.body, Question::Accept(..)))
}

/// Options without a write grace period: tombstones are purged quickly, and write floors rise to the current time.
fn without_grace() -> NodeOptions {
    NodeOptions {
        anti_entropy_interval: Some(Duration::from_millis(300)),
        write_grace: Duration::ZERO,
        ..NodeOptions::default()
    }
}

/// Keys for ordinary requests.
fn plain_keys() -> impl Iterator<Item = Key> {
    (0..).map(|number| Key::new(format!("plain{number}")).expect("a short key"))
}

impl Scripted {
    /// Starts a cluster of `members` nodes, and `joining` further nodes that are ready to join it.
    fn begin(&mut self, members: usize, joining: usize) {
        self.world.change_layouts(members, 3);
        self.world.start_all(members..members + joining);
        self.wait_ms(2_000);
    }

    /// Sets the options of the nodes that start from now on.
    fn configure(&mut self, options: &NodeOptions) {
        for machine in 0..MACHINES {
            self.world.reconfigure(machine, WorldOptions::default().files, options.clone());
        }
    }

    /// Deletes the key that [`Self::submit`] uses, and waits until the first three nodes have purged the tombstone.
    fn delete_and_purge(&mut self) {
        self.submit(0, Operation::Delete);
        self.wait_ms(50);
        self.wait_until("the tombstone is purged", |world| {
            (0..3).all(|node| world.tombstones(node) == 0)
        });
    }

    /// Runs until a command that was submitted to the world has ended, and returns its reply.
    fn reply_to(&mut self, request: u64) -> Option<Reply> {
        loop {
            match self.world.take_result(request) {
                Some(result) => return result.reply.ok(),
                None => self.world.step(),
            }
        }
    }

    /// Submits a command, and runs until it has ended.
    fn execute(&mut self, node: usize, command: Command) -> Option<Reply> {
        let request = self.world.submit(node, command);
        self.reply_to(request)
    }

    fn wait_ms(&mut self, ms: u64) {
        self.run_for(Duration::from_millis(ms));
    }

    /// Runs until `holds` returns `true`. Panics after 20 s of virtual time.
    fn wait_until(&mut self, what: &str, holds: impl Fn(&World) -> bool) {
        let until = self.world.now() + Duration::from_secs(20);
        while !holds(&self.world) {
            assert!(self.world.now() < until, "not in time: {what}");
            self.world.step();
        }
    }

    fn wait_for_epoch(&mut self, node: usize, epoch: u64) {
        self.wait_until(&format!("{} adopts epoch {epoch}", name(node)), |world| {
            world.node(node).is_none_or(|node| node.epoch() >= epoch)
        });
    }

    /// Cuts all links between two groups of nodes.
    fn part(&mut self, these: &[usize], those: &[usize]) {
        for &one in these {
            for &other in those {
                self.world.cut(one, other);
                self.world.cut(other, one);
            }
        }
    }

    fn holds_back(&mut self) -> &mut HoldsBack {
        self.world.holds_back.get_or_insert_default()
    }

    /// Writes keys with different owners, each of which a single owner or fallback may acknowledge.
    fn write_with_one_ack(&mut self, node: usize) {
        for key in plain_keys().take(24) {
            self.actors.plain.submit(
                &mut self.world,
                node,
                key,
                Operation::Put("value".into()),
                Acks::One,
            );
        }
    }

    fn lose_disk(&mut self, node: usize) {
        self.world.lose_disk(node);
        self.world.start_all([node]);
    }

    fn change(&mut self, node: usize, after: Layout, lost: Option<usize>) {
        self.world.change_layout(node, after, lost.map(name)).expect("the node proposes it");
    }

    /// Proposes, on a node in epoch 0, to double that node's weight.
    fn change_weight(&mut self, node: usize) {
        self.change(node, self.with_double_weight(node), None);
    }

    fn with_double_weight(&self, node: usize) -> Layout {
        let before = &self.world.epoch(0).before;
        let mut nodes = before.nodes().to_vec();
        nodes[node].place.weight = 2.0;
        let after = Layout::new(nodes, before.vnodes(), before.n(), before.r(), before.w());
        after.expect("the sizes are as before")
    }

    fn submit(&mut self, node: usize, operation: Operation) {
        let key = Key::new("plain").expect("a short key");
        self.actors.plain.submit(&mut self.world, node, key, operation, Acks::Strict);
    }
}

#[cfg(test)]
mod tests {
    /// Defines a test for each script: it has no violation without a planted bug.
    macro_rules! scripts {
        ($($module:ident::$script:ident,)+) => {$(
            #[test]
            fn $script() {
                for seed in 0..3 {
                    assert_eq!(super::run(super::$module::$script, seed), [""; 0], "seed {seed}");
                }
            }
        )+};
    }

    scripts! {
        backups::owners_have_outdated_backups,
        busy::owner_is_rebuilt_beside_a_down_one,
        busy::owner_is_rebuilt_beside_a_down_and_a_suspended_one,
        changes::earlier_owners_miss_the_end,
        changes::filled_owner_loses_its_disk,
        changes::leaving_node_has_the_hints,
        changes::lost_node_is_empty_at_an_abort,
        changes::lost_node_reads,
        changes::new_owner_has_the_hints,
        changes::one_owner_has_the_writes,
        changes::only_joining_nodes_are_reached,
        changes::read_outlasts_a_change,
        changes::reads_shrink,
        distance::transfers_between_regions,
        floors::slow_write_is_repeated_below_a_floor,
        floors::slow_write_meets_new_owners,
        idempotency::concurrent_copies_run_once,
        idempotency::copy_outlasts_its_marker_in_a_paused_node,
        idempotency::marker_is_hidden_and_expires,
        idempotency::marker_meets_full_memory,
        idempotency::response_is_too_large_for_a_marker,
        idempotency::siblings_do_not_change_a_result,
        history::commit_is_stored_in_vain,
        history::hint_moves_during_a_pass,
        history::lock_precedes_the_follower,
        history::logs_are_due_for_compaction,
        history::unread_node_has_the_last_copy,
        history::write_arrives_after_the_floor,
        hosts::archive_begins_without_a_host,
        hosts::fallbacks_stand_in_on_their_hosts,
        hosts::host_has_both_copies_before_groups,
        hosts::host_is_suspended_and_returns,
        hosts::nodes_of_two_hosts_are_absent,
        large_transactions::large_attempt_is_abandoned,
        large_transactions::large_commit_is_awaited,
        large_transactions::large_commit_is_swept,
        large_transactions::large_commit_is_taken_over,
        large_transactions::lone_client_times_out,
        large_transactions::timeout_names_a_conflict,
        lost_records::forced_change_revives_an_old_name,
        lost_records::home_goes_back,
        lost_records::home_is_lost_after_a_rename,
        lost_records::homes_are_lost_while_roots_are_unreachable,
        lost_records::power_failure_revives_an_old_name,
        lost_records::rebuild_revives_an_old_name,
        machines::error_precedes_a_power_failure,
        machines::second_process_starts,
        modes::expiry_meets_an_unseen_sibling,
        modes::failed_update_repeats_a_delete,
        modes::hot_key_has_short_timeouts,
        modes::hot_key_loses_two_owners,
        modes::lock_hides_a_write,
        modes::lock_meets_an_unseen_sibling,
        modes::locked_value_expires,
        modes::read_meets_an_expired_value,
        modes::round_overtakes_a_blocking_repair,
        modes::reads_meet_a_slow_write,
        modes::sibling_replaces_a_lock,
        modes::transaction_follows_an_unseen_write,
        modes::write_lacks_a_majority,
        modes::write_to_all_counts_a_fallback,
        modes::write_follows_a_forgotten_round,
        modes::write_follows_an_unseen_one,
        modes::write_is_slow,
        modes::write_meets_an_old_lock,
        modes::write_overtakes_a_delivery,
        outcomes::client_gives_up_before_the_commit,
        outcomes::pop_outlasts_a_long_hang,
        outcomes::pops_outnumber_the_results,
        outcomes::set_outlasts_a_lost_majority,
        outcomes::writes_come_between_pipelined_reads,
        overload::one_token_floods_a_node,
        plain_writes::hot_key_leaves_its_rounds,
        plain_writes::result_outlasts_plain_writes,
        plain_writes::slow_key_leaves_its_rounds,
        pops::node_hangs_during_pops,
        pops::push_overtakes_a_watch,
        promises::earlier_owners_miss_the_write,
        promises::later_owners_miss_the_write,
        promises::promise_is_lost_with_a_disk,
        promises::promise_outlasts_two_owners,
        promises::read_meets_an_open_promise,
        promises::record_is_copied_before_the_promise,
        promises::write_back_is_late,
        purges::horizon_rises_during_a_recovery,
        purges::old_copy_has_a_deleted_value,
        purges::writes_arrive_after_a_purge_round,
        regions::local_writes_outlast_a_disk,
        regions::region_is_cut_off,
        retries::coordinator_hangs,
        retries::lost_copy_wakes_up,
        retries::one_of_two_copies_has_no_effect,
        retries::replica_hangs_without_hedge_budget,
        retries::stored_copy_fails_late,
        retries::version_of_a_write_is_erased,
        retries::writes_race_on_new_keys,
        rounds::add_joins_after_a_write,
        siblings::base_passes_a_lost_dot,
        siblings::dots_follow_plain_writes,
        siblings::each_owner_hangs,
        siblings::greater_set_lacks_a_value,
        siblings::issuer_forgets_a_dot,
        siblings::old_copy_meets_a_new_set,
        siblings::slow_write_follows_a_dot,
        space::absent_node_gets_only_stamps,
        space::hints_give_way_to_keys,
        space::memory_fills_up,
        space::purging_wins_over_a_watch,
        space::restart_follows_a_purge,
        space::transactions_meet_full_memory,
        subscribers::only_the_earlier_subscriber_has_a_gap,
        suspensions::deleted_key_meets_an_empty_owner,
        suspensions::deleted_key_outruns_the_epoch,
        suspensions::fence_fails_a_write,
        suspensions::hints_are_the_only_copies,
        suspensions::last_holder_is_lost_after_the_seal,
        suspensions::last_holder_is_lost_before_the_seal,
        suspensions::one_link_is_cut,
        suspensions::return_during_a_change,
        suspensions::returning_node_is_ready_only_once_resumed,
        suspensions::second_node_fails,
        suspensions::second_node_fails_while_counting,
        suspensions::two_nodes_are_absent,
        transactions::attempts_are_used_up,
        transactions::clocks_go_back_after_an_expiry,
        transactions::commit_arrives_after_a_release,
        transactions::commit_arrives_after_its_timeout,
        transactions::condition_meets_a_committed_write,
        transactions::erased_lock_is_replaced,
        transactions::holder_restarts_between_unlocks,
        transactions::horizon_passes_a_lock,
        transactions::journal_is_lost_for_a_while,
        transactions::keys_change_between_reads,
        transactions::list_meets_a_committed_write,
        transactions::pass_finds_a_released_lock,
        transactions::read_meets_a_committed_write,
        transactions::reader_meets_a_stream_of_ordinary_writes,
        transactions::reader_meets_a_write_with_one_copy,
        transactions::reader_waits_for_a_slow_transaction,
        transactions::reader_meets_ordinary_values_that_expire,
        transactions::unlock_fails_before_the_next_commit,
        transactions::values_come_and_go_between_reads,
        transactions::values_come_and_go_during_an_attempt,
        transactions::redis_commit_is_slow,
        transactions::script_finds_the_key_of_an_older_transaction,
        transactions::script_outlasts_its_request,
        transactions::slow_attempt_makes_progress,
        transactions::yield_is_late,
        trees::flush_is_replaced,
        trees::full_root_has_lost_a_page,
        trees::pages_are_swept_during_requests,
        trees::power_failure_undoes_a_delete,
        trees::power_failure_undoes_a_flush,
        trees::publication_is_lost,
        trees::rename_overtakes_a_review,
        trees::rename_overtakes_the_first_flush,
        trees::renames_overtake_every_search,
        trees::restore_leaves_a_root_under_two_keys,
        trees::reviews_wait_for_memory,
        trees::survey_meets_an_open_flush,
        trees::surveyor_lacks_the_root,
        votes::owner_forgets_an_ack,
        votes::purge_during_a_vote,
        votes::second_disk_is_lost,
        votes::voter_forgets_a_decision,
        votes::voter_forgets_an_open_vote,
    }
}
