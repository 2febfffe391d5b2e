//! Searches for planted bugs, to prove that the checkers find them.
//!
//! A search makes plain requests the default outside the `mixed` profiles. For a bug in the fast path or in long polls, it
//! enables the fast path on all nodes. A test also requires the profiles `suspensions` and `local` to find five bugs of their
//! features that have scripts.

use std::{
    collections::BTreeSet,
    panic::{AssertUnwindSafe, catch_unwind},
};

use quorate_planted::{Bug, plant};

use crate::{
    FastPath, Profile, RECORDED_COSTS, Scenario, Settings, cost_table, run_steady_traffic,
    run_with,
    scripts::{
        self, Script, backups, changes, floors, history, lost_records, machines, modes,
        plain_writes, promises, purges, retries, rounds, siblings, suspensions, transactions,
        trees, votes,
    },
};

/// A planted bug that was found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundBug {
    /// The seed that exposed the bug.
    pub seed: u64,
    /// The number of seeds that were tried, including this one.
    pub tried: u64,
    /// The checks that failed: names of [checkers](crate::check), or of invariants of the world such as `answers`, `held`,
    /// `hints`, `polls` and `settled`. `panic` is an assertion in the code under test.
    pub by: BTreeSet<String>,
    /// The first violation.
    pub what: String,
}

/// A seed that finds each bug, as lines with a name and a number. `just seeds` updates the file.
const SEEDS: &str = include_str!("../bug-seeds.txt");

/// The configuration in which a bug is easiest to find.
#[derive(Clone, Copy)]
enum Setting {
    /// In this profile.
    Profile(&'static str),
    /// In this profile, with the fast path on all nodes.
    FastPath(&'static str),
    /// Under steady traffic.
    SteadyTraffic,
    /// In the table of costs.
    Costs,
    /// In a scripted schedule, because random seeds produce it too rarely.
    Script(Script),
}

/// The profile in which a bug is easiest to find, and a seed that finds it. For a bug that needs a script or a fixed workload,
/// this is the default profile, which [`hunt`] then ignores.
#[must_use]
pub fn known(bug: Bug) -> (Profile, u64) {
    let profile = match setting(bug) {
        Setting::Profile(name) | Setting::FastPath(name) => {
            Profile::named(name).expect("the profile exists")
        }
        _ => Profile::default(),
    };
    let seed = SEEDS
        .lines()
        .find_map(|line| line.strip_prefix(bug.name())?.strip_prefix(' ')?.parse().ok());
    (profile, seed.unwrap_or(0))
}

fn setting(bug: Bug) -> Setting {
    match bug {
        Bug::DroppedMessagesUnreported | Bug::UnannouncedSubscriberStays | Bug::RelayedTwice => {
            Setting::Profile("pubsub")
        }
        Bug::RestartDisconnectsSubscribers => Setting::Profile("pubsub"),
        Bug::OneLostLogEndsWatch => Setting::Profile("positions"),
        Bug::IssuerDropsExpiringValue => Setting::Profile("carts"),
        Bug::OutbidWriteNotRetried => Setting::Profile("updates"),
        Bug::OnlyOneFallback => Setting::Profile("sloppy"),
        Bug::ListNeedsAllNodes => Setting::Profile("migration"),
        Bug::RelayPausesBetweenBatches => Setting::Profile("pubsub"),
        Bug::WatchResumesAtEnd => Setting::Profile("watches"),
        Bug::WatchReportsKeyOnce => Setting::Profile("positions"),
        Bug::WatchIgnoresGaps => Setting::Profile("positions"),
        Bug::IssuerIgnoresItsSet => Setting::Profile("siblings"),
        Bug::DotsOutliveDisk => Setting::Script(siblings::issuer_forgets_a_dot),
        Bug::IssuerNotPinged => Setting::Script(siblings::each_owner_hangs),
        Bug::DotBeforeMerge => Setting::Profile("siblings"),
        Bug::PlainVersionsAreDots => Setting::Script(siblings::dots_follow_plain_writes),
        Bug::IssuerForgetsHorizon => Setting::Script(siblings::old_copy_meets_a_new_set),
        Bug::CoveredByBaseIsAck => Setting::Script(siblings::base_passes_a_lost_dot),
        Bug::BelowNamesFloorAlone => Setting::Script(siblings::slow_write_follows_a_dot),
        Bug::StoreKeepsGreaterSet => Setting::Profile("siblings"),
        Bug::HintKeepsGreaterSet => Setting::Profile("siblings"),
        Bug::ReadKeepsGreaterSet => Setting::Profile("siblings"),
        Bug::SetsMoveOneWay => Setting::Script(siblings::greater_set_lacks_a_value),
        Bug::NoSecondRound => Setting::Profile("clock"),
        Bug::OldRoundCounts => Setting::Profile("clock"),
        Bug::AckCountedTwice => Setting::Profile("default"),
        Bug::HintDroppedWithFallback => Setting::Profile("handoff"),
        Bug::NoHintOnceAcked => Setting::Profile("handoff"),
        Bug::NoAckIsRejected => Setting::Profile("default"),
        Bug::AbsentFromFallback => Setting::Profile("sloppy"),
        Bug::RepairNotAwaited => Setting::Profile("default"),
        Bug::HintAckedEarly => Setting::Profile("sloppy"),
        Bug::TimerLost => Setting::Profile("default"),
        Bug::CallIdReused => Setting::Profile("default"),
        Bug::PushToNonOwner => Setting::Profile("default"),
        Bug::NoFirstPhase => Setting::Profile("atomic"),
        Bug::NoWriteBack => Setting::Profile("atomic"),
        Bug::ClockForgetsCeiling => Setting::Profile("clock"),
        Bug::VersionReused => Setting::Profile("default"),
        Bug::SkewNotRefused => Setting::Profile("clock"),
        Bug::OneClockFollowed => Setting::Profile("clocks"),
        Bug::CorrectedClockFollowed => Setting::Profile("clocks"),
        Bug::HintForgottenEarly => Setting::Profile("sloppy"),
        Bug::OwedHintDropped => Setting::Profile("sloppy"),
        Bug::AbsentIsEqual => Setting::Profile("default"),
        Bug::StoreOverwritesNewer => Setting::Profile("default"),
        Bug::TombstoneDroppedByAge => Setting::Profile("crash"),
        Bug::TornTailKept => Setting::Profile("disk"),
        Bug::RecycledFrameAccepted => Setting::Profile("crash"),
        Bug::SyncRetried => Setting::Profile("disk"),
        Bug::SharedOpenFile => Setting::Script(machines::error_precedes_a_power_failure),
        Bug::RenameNotSynced => Setting::Profile("crash"),
        Bug::MovesNotAwaited => Setting::Profile("crash"),
        Bug::MovedThoughOverwritten => Setting::Profile("disk"),
        Bug::PlaceNotUpdated => Setting::Profile("default"),
        Bug::TombstonesNotMoved => Setting::Profile("default"),
        Bug::CachedThoughOverwritten => Setting::Profile("default"),
        Bug::SnapshotMissesWrites => Setting::Profile("default"),
        Bug::TailNotReplayed => Setting::Profile("crash"),
        Bug::DamagedIsAbsent => Setting::Profile("rot"),
        Bug::ScrubTrustsIndex => Setting::Profile("rot"),
        Bug::CorruptFrameServed => Setting::Profile("rot"),
        Bug::CorruptFrameSkipped => Setting::Profile("rot"),
        Bug::TiesByArrival => Setting::Profile("default"),
        Bug::AnswersByUndurable => Setting::Profile("disk"),
        Bug::DigestNotUpdated => Setting::Profile("default"),
        Bug::SketchNotUpdated => Setting::Profile("default"),
        Bug::StreamSkipsRange => Setting::Profile("default"),
        Bug::FrameNotChecked => Setting::Profile("network"),
        Bug::FailedWriteAcked => Setting::Profile("disk"),
        Bug::BelowIsAnAck => Setting::Profile("graves"),
        Bug::DeadHintRestamped => Setting::Profile("graves"),
        Bug::DeadIsKept => Setting::Script(purges::old_copy_has_a_deleted_value),
        Bug::FloorIgnored => Setting::Script(purges::writes_arrive_after_a_purge_round),
        Bug::OldExchangeCounts => Setting::Profile("graves"),
        Bug::OneExchangeIsEnough => Setting::Profile("thin"),
        Bug::CountsAtOnce => Setting::Profile("lives"),
        Bug::NoFence => Setting::Script(votes::owner_forgets_an_ack),
        Bug::FloorNotAwaited => Setting::Profile("rebuilt"),
        Bug::HorizonOfAnyPeer => Setting::Script(purges::horizon_rises_during_a_recovery),
        Bug::RecoveringCountsForHorizon => Setting::Profile("rebuilt"),
        Bug::PromiseForgotten => Setting::Profile("conditions"),
        Bug::PromiseIgnoredByWrites => Setting::Profile("conditions"),
        Bug::PromiseIgnoredByMerges => Setting::Profile("conditions"),
        Bug::SupersededBelowPromise => Setting::Profile("conditions"),
        Bug::PromiseEndsEarly => Setting::Profile("conditions"),
        Bug::RefusedWithoutSettling => Setting::Profile("conditions"),
        Bug::WrittenAgainBlindly => Setting::Profile("conditions"),
        Bug::PromiseInTheWay => Setting::Profile("conditions"),
        Bug::ExpiryFromArrival => Setting::Profile("expiry"),
        Bug::DroppedAtExpiry => Setting::Profile("expiry"),
        Bug::ExpiredLeftAsItIs => Setting::Profile("expiry"),
        Bug::ExpiryByOwnClock => Setting::Profile("lifetimes"),
        Bug::PurgedByVersionTime => Setting::Profile("lifetimes"),
        Bug::PageEndIgnored => Setting::Profile("conditions"),
        Bug::SecondInstanceAccepted => Setting::Script(machines::second_process_starts),
        Bug::OtherClusterAccepted => Setting::Profile("processes"),
        Bug::OneQuorumForBoth => Setting::Profile("layout-disks"),
        Bug::ReadsOfEarlierOwners => Setting::Script(changes::earlier_owners_miss_the_end),
        Bug::WritesOfEarlierOwners => Setting::Profile("layout-disks"),
        Bug::FilledAfterOneExchange => Setting::Script(changes::one_owner_has_the_writes),
        Bug::WritesOfLaterOwners => Setting::Profile("layout-disks"),
        Bug::AnswersOfAnyEpoch => Setting::Script(changes::lost_node_reads),
        Bug::EarlierAnswersKept => Setting::Script(changes::read_outlasts_a_change),
        Bug::FilledByAQuorum => Setting::Script(changes::one_owner_has_the_writes),
        Bug::DroppedDuringChange => Setting::Profile("layout-disks"),
        Bug::JoiningHoldsHints => Setting::Script(changes::only_joining_nodes_are_reached),
        Bug::LeavesWithHints => Setting::Script(changes::leaving_node_has_the_hints),
        Bug::HorizonWhileReceiving => Setting::Profile("layout-horizons"),
        Bug::ResizedWithoutExchanges => Setting::Script(changes::reads_shrink),
        Bug::EpochWithoutFloor => Setting::Profile("layout-horizons"),
        Bug::ReportsAfterPromise => Setting::Script(votes::purge_during_a_vote),
        Bug::VotesAtOnce => Setting::Script(votes::voter_forgets_a_decision),
        Bug::RestoredVotesAtOnce => Setting::Profile("restores"),
        Bug::OutdatedBackupsAccepted => Setting::Script(backups::owners_have_outdated_backups),
        Bug::VotesAfterOneAnswer => Setting::Script(votes::voter_forgets_a_decision),
        Bug::PastFillingCounts => Setting::Script(changes::filled_owner_loses_its_disk),
        Bug::StopsAtOnce => Setting::Profile("layout-votes"),
        Bug::LostNodesVote => Setting::Script(votes::second_disk_is_lost),
        Bug::PastVotesCount => Setting::Script(votes::voter_forgets_an_open_vote),
        Bug::FilledWithHints => Setting::Script(changes::new_owner_has_the_hints),
        Bug::EpochFloorIgnored => Setting::Script(floors::slow_write_meets_new_owners),
        Bug::HeldBelowFloorStored => Setting::Script(floors::slow_write_is_repeated_below_a_floor),
        Bug::LostNodeCountsEmpty => Setting::Script(changes::lost_node_is_empty_at_an_abort),
        Bug::EpochWithoutIncarnations => Setting::Profile("restores"),
        Bug::RelocatedBlindly => Setting::Profile("layout-conditions"),
        Bug::ConditionNamedAgain => Setting::Profile("layout-conditions"),
        Bug::PromisedByLaterOwners => Setting::Profile("layout-conditions"),
        Bug::PromisedByEarlierOwners => Setting::Profile("layout-conditions"),
        Bug::PromisedByUnion => Setting::Profile("layout-conditions"),
        Bug::SwappedByLaterOwners => Setting::Script(promises::earlier_owners_miss_the_write),
        Bug::SwappedByEarlierOwners => Setting::Script(promises::later_owners_miss_the_write),
        Bug::PromisesNotHandedOver => Setting::Script(promises::promise_is_lost_with_a_disk),
        Bug::RebuildIgnoresRejectedPush => {
            Setting::Script(promises::record_is_copied_before_the_promise)
        }
        Bug::RefusalCompletesExchange => Setting::Profile("layout-conditions"),
        Bug::SettledByVotersOnly => Setting::Script(promises::promise_outlasts_two_owners),
        Bug::ResumedNodeCannotSettle => {
            Setting::Script(suspensions::second_node_fails_while_counting)
        }
        Bug::ReachableMemberSuspended => Setting::Script(suspensions::one_link_is_cut),
        Bug::ReadGivesUpAtPromise => Setting::Script(promises::read_meets_an_open_promise),
        Bug::SupersededBelowFloor => Setting::Script(promises::write_back_is_late),
        Bug::FastWriteAckedEarly => Setting::FastPath("default"),
        Bug::FastReadIgnoresPeer => Setting::FastPath("default"),
        Bug::FastSupersededIsAck => Setting::FastPath("clock"),
        Bug::FastRefusalIsAck => Setting::FastPath("default"),
        Bug::HandOverAssumesAcks => Setting::FastPath("default"),
        Bug::WriteWakesNoWatch => Setting::FastPath("polls"),
        Bug::PendingWriteWakesNoWatch => Setting::FastPath("polls"),
        Bug::WatchIgnoresNewer => Setting::FastPath("polls"),
        Bug::PollEndsEarly => Setting::FastPath("polls"),
        Bug::PollIgnoresExpiry => Setting::FastPath("leases"),
        Bug::ForwardedTwice => Setting::Profile("updates"),
        Bug::DeltaOnWrongBase => Setting::Profile("updates"),
        Bug::RepliedBeforeDurable => Setting::Profile("updates"),
        Bug::ReadOnlyRoundUnsettled => Setting::Profile("updates"),
        Bug::TimedOutOperationStored => Setting::Profile("redis"),
        Bug::NewerRecordAcksWriteBack => Setting::Script(rounds::add_joins_after_a_write),
        Bug::ReadyOnlyForAllKeys | Bug::ReadKeepsItsReplicas => Setting::Profile("outages"),
        Bug::CopiesShareRound
        | Bug::UsedPromiseReleased
        | Bug::StoredResultIgnored
        | Bug::IncompleteResultsTrusted
        | Bug::LostCopyConfirmed
        | Bug::AtomicWriteRepeated
        | Bug::HeldPromiseReads => Setting::Profile("updates"),
        Bug::AtomicWriteIgnoresRounds | Bug::TombstoneWithoutResults => {
            Setting::Script(retries::writes_race_on_new_keys)
        }
        Bug::RoundsLeftAfterUpdate => Setting::Script(plain_writes::result_outlasts_plain_writes),
        Bug::LateFailureClearsDoubt => Setting::Script(retries::stored_copy_fails_late),
        Bug::OneCopyClearsAllDoubts => Setting::Script(retries::one_of_two_copies_has_no_effect),
        Bug::OverwrittenKeepsFirstVersion => Setting::Script(retries::version_of_a_write_is_erased),
        Bug::SilentCoordinatorAwaited => Setting::Script(retries::coordinator_hangs),
        Bug::LostCopyNotShutOut | Bug::RetryWithoutWrite => {
            Setting::Script(retries::lost_copy_wakes_up)
        }
        Bug::TrimmedResultsLookComplete => Setting::Profile("counters"),
        Bug::SealedWithoutExchanges => {
            Setting::Script(suspensions::last_holder_is_lost_after_the_seal)
        }
        Bug::RebuiltWithoutFenced => {
            Setting::Script(suspensions::last_holder_is_lost_before_the_seal)
        }
        Bug::HintsForSuspendedDropped => Setting::Script(suspensions::hints_are_the_only_copies),
        Bug::ResumedWithOldRecords => {
            Setting::Script(suspensions::deleted_key_meets_an_empty_owner)
        }
        Bug::ResumedWithoutRebuild => Setting::Script(suspensions::second_node_fails),
        Bug::PurgeTimeForgotten => Setting::Script(scripts::space::restart_follows_a_purge),
        Bug::LocalQuorumOfOne | Bug::RebuiltFromOtherZones => {
            Setting::Script(scripts::regions::local_writes_outlast_a_disk)
        }
        Bug::LockExpires
        | Bug::RewriteDropsLock
        | Bug::UpdateIgnoresLock
        | Bug::UnlockTakesAnyLock
        | Bug::WriteForAnyLock
        | Bug::JournalDeleted
        | Bug::TakeLeavesJournalOpen
        | Bug::PassTrustsLock
        | Bug::PassIgnoresLock
        | Bug::LateCommitRejected
        | Bug::VersionIgnoresReads
        | Bug::UnlockBelowVersion
        | Bug::YieldAfterPass
        | Bug::CommitWithoutPermission
        | Bug::AllowedCommitRepeated
        | Bug::LocksNotSwept
        | Bug::TransactionIgnoresWatch
        | Bug::FoundKeyNotRead
        | Bug::SnapshotIgnoresLock
        | Bug::JournalsNotSwept => Setting::Profile("transactions"),
        Bug::MarkerIgnored | Bug::FailureNotMarked => Setting::Profile("retries"),
        Bug::TimedOutTransactionCommitted => {
            Setting::Script(transactions::script_outlasts_its_request)
        }
        Bug::ConditionIgnoresLock => {
            Setting::Script(transactions::condition_meets_a_committed_write)
        }
        Bug::CommitNotRepeated => Setting::Script(transactions::commit_arrives_after_its_timeout),
        Bug::SnapshotIgnoresChange => Setting::Script(transactions::keys_change_between_reads),
        Bug::JournalNotClosed => Setting::Script(transactions::commit_arrives_after_a_release),
        Bug::ExpiredLeftByCommit => Setting::Script(transactions::clocks_go_back_after_an_expiry),
        Bug::PassAcceptsAnyLock => Setting::Script(transactions::erased_lock_is_replaced),
        Bug::YieldNotAwaited => Setting::Script(transactions::yield_is_late),
        Bug::ReadIgnoresLock => Setting::Script(transactions::read_meets_a_committed_write),
        Bug::TakeDropsWrites => Setting::Script(transactions::holder_restarts_between_unlocks),
        Bug::LockPurged => Setting::Script(transactions::horizon_passes_a_lock),
        Bug::JournalReusedEarly => {
            Setting::Script(transactions::unlock_fails_before_the_next_commit)
        }
        Bug::PassIgnoresChange => {
            Setting::Script(transactions::values_come_and_go_during_an_attempt)
        }
        Bug::PassIgnoresHorizon => Setting::Script(transactions::values_come_and_go_between_reads),
        Bug::FastReadTrustsOneOwner => Setting::FastPath("atomic"),
        Bug::PurgesOnlyOnce | Bug::PurgeFallsBehind => Setting::SteadyTraffic,
        Bug::BatchConfirmedByFirstKey => Setting::FastPath("default"),
        Bug::FollowerIgnoresHints | Bug::FollowerSkipsSecondPass => {
            Setting::Script(history::hint_moves_during_a_pass)
        }
        Bug::FollowerRaisesNoFloor => Setting::Script(history::write_arrives_after_the_floor),
        Bug::FollowerSparesTooMany | Bug::FollowerIgnoresGaps => {
            Setting::Script(history::unread_node_has_the_last_copy)
        }
        Bug::FollowerIgnoresLocks | Bug::BaseTakenAtOnce => {
            Setting::Script(history::lock_precedes_the_follower)
        }
        Bug::CutTrustsAnyCommit => Setting::Script(history::commit_is_stored_in_vain),
        Bug::CompactionIgnoresFollowers => Setting::Script(history::logs_are_due_for_compaction),
        Bug::BaseServesItsStart
        | Bug::CutIgnoresJournals
        | Bug::CutDatesWritesSingly
        | Bug::CommitBelowReads
        | Bug::RoundBeforeItsSecond => Setting::Profile("history-failover"),
        Bug::KnownValueFetched | Bug::LateLockOutbidsUnlocks => Setting::Costs,
        Bug::FastReadIgnoresExpiry => Setting::FastPath("updates"),
        Bug::NoPendingWrite | Bug::DeliveryComparesBallot => {
            Setting::Script(modes::lock_hides_a_write)
        }
        Bug::DeliveryAlwaysStores => Setting::Script(modes::write_overtakes_a_delivery),
        Bug::RewriteRenamesAbsent => Setting::Script(modes::failed_update_repeats_a_delete),
        Bug::ExpiryRenames => Setting::Script(modes::read_meets_an_expired_value),
        Bug::CommitExpiryRenames => Setting::Script(modes::locked_value_expires),
        Bug::DefaultWriteIsPlain => Setting::Script(modes::write_is_slow),
        Bug::DefaultReadIsPlain => Setting::Script(modes::reads_meet_a_slow_write),
        Bug::PipelineOvertakesTransaction
        | Bug::PushOvertakesData
        | Bug::PipelineSkipsCommand
        | Bug::CommandFollowsFailure
        | Bug::SiblingsNotLocked => Setting::Profile("pipelines"),
        Bug::ReadBatchIgnoresChange => {
            Setting::Script(scripts::outcomes::writes_come_between_pipelined_reads)
        }
        Bug::WriteGivesUpEarly => Setting::Script(scripts::outcomes::set_outlasts_a_lost_majority),
        Bug::OpenOperationsUnbounded => {
            Setting::Script(scripts::outcomes::pops_outnumber_the_results)
        }
        Bug::OpenCommandsIgnored => Setting::Script(scripts::outcomes::pop_outlasts_a_long_hang),
        Bug::AbandonedRequestCommits => {
            Setting::Script(scripts::outcomes::client_gives_up_before_the_commit)
        }
        Bug::LineWatchesLate => Setting::Script(scripts::pops::push_overtakes_a_watch),
        Bug::TimeoutDropsElement | Bug::TurnKeepsElements => Setting::Profile("blocking"),
        Bug::UnknownOutcomeRetried => Setting::Profile("blocking-faults"),
        Bug::TransactionDatedByLocks => Setting::Profile("mixed"),
        Bug::WriteDatedByPromise => Setting::Profile("mixed"),
        Bug::UnstoredReplyNotSent => Setting::Script(scripts::pops::node_hangs_during_pops),
        Bug::RewriteErasesSiblings => Setting::Script(modes::lock_meets_an_unseen_sibling),
        Bug::AnnouncementIgnoresStore => Setting::Script(modes::write_follows_a_forgotten_round),
        Bug::PermitsIgnoreTokens => Setting::Script(scripts::overload::one_token_floods_a_node),
        Bug::RejectionKeepsMemory => Setting::Profile("pipelines-limits"),
        Bug::IncompleteRunCounts
        | Bug::PublishedBeforePages
        | Bug::FlushChangesVersion
        | Bug::SweepIgnoresHold
        | Bug::RenameLeavesHome => Setting::Profile("collections"),
        Bug::RoundTrustsMissingPage => Setting::Profile("collection-failover"),
        Bug::PagesNotSynced => Setting::Profile("collection-power"),
        Bug::ReadTrustsMissingPage | Bug::AttemptTrustsMissingPage => {
            Setting::Script(trees::pages_are_swept_during_requests)
        }
        Bug::PublishIgnoresSeal => Setting::Script(trees::flush_is_replaced),
        Bug::SweepTakesOpenFlush => Setting::Script(trees::survey_meets_an_open_flush),
        Bug::SweepReadsOneCopy => Setting::Script(trees::surveyor_lacks_the_root),
        Bug::SweepIgnoresChangedHome => Setting::Script(trees::rename_overtakes_a_review),
        Bug::EraIgnoresEpoch => Setting::Script(lost_records::forced_change_revives_an_old_name),
        Bug::EraIgnoresStarts => Setting::Script(lost_records::power_failure_revives_an_old_name),
        Bug::EraIgnoresIncarnations | Bug::HomeOfEarlierEraTrusted => {
            Setting::Script(lost_records::rebuild_revives_an_old_name)
        }
        Bug::SurveyTrustsHome => Setting::Script(lost_records::home_goes_back),
        Bug::MissingHomeTrusted => Setting::Script(lost_records::home_is_lost_after_a_rename),
        Bug::SearchSkipsUnreachableKeys => {
            Setting::Script(lost_records::homes_are_lost_while_roots_are_unreachable)
        }
        Bug::FlushIgnoresPowerFailure => Setting::Script(trees::power_failure_undoes_a_flush),
        Bug::SweepIgnoresPowerFailure => Setting::Script(trees::power_failure_undoes_a_delete),
        Bug::SearchKeepsOneKey | Bug::FlushIgnoresOtherRoots => {
            Setting::Script(trees::restore_leaves_a_root_under_two_keys)
        }
        Bug::ReservationKept => Setting::Profile("transactions"),
    }
}

/// Runs `seeds` of a profile until it finds one that fails with the bug planted and passes without it.
///
/// A panic counts as a failure. Replace the panic hook to hide its message.
pub fn hunt(bug: Bug, profile: &Profile, seeds: impl IntoIterator<Item = u64>) -> Option<FoundBug> {
    hunt_in(setting(bug), bug, profile, seeds)
}

/// Like [`hunt`], but runs the profile even if the bug has a script or a fixed workload.
pub fn hunt_in_profile(
    bug: Bug,
    profile: &Profile,
    seeds: impl IntoIterator<Item = u64>,
) -> Option<FoundBug> {
    let setting = match setting(bug) {
        Setting::SteadyTraffic | Setting::Costs | Setting::Script(_) => {
            Setting::Profile(profile.name)
        }
        random => random,
    };
    hunt_in(setting, bug, profile, seeds)
}

fn hunt_in(
    setting: Setting,
    bug: Bug,
    profile: &Profile,
    seeds: impl IntoIterator<Item = u64>,
) -> Option<FoundBug> {
    // Atomic defaults would hide the bugs of plain requests in half of the seeds.
    let usual = profile.settings();
    let usual = Settings { is_plain_by_default: !usual.mixes_modes, ..usual };
    let mut tried = 0;
    seeds.into_iter().find_map(|seed| {
        tried += 1;
        let run = |settings| run_with(&Scenario::draw(seed, profile), settings, false).violations;
        let violations = || match setting {
            Setting::Profile(..) => run(usual),
            Setting::FastPath(_) => run(Settings { fast_path: FastPath::AllNodes, ..usual }),
            Setting::SteadyTraffic => run_steady_traffic(seed).broken().to_vec(),
            Setting::Costs if cost_table() == RECORDED_COSTS => Vec::new(),
            Setting::Costs => vec!["[cost] the table has changed".to_owned()],
            Setting::Script(script) => scripts::run(script, seed),
        };
        let with_bug = || {
            let _planted = plant(Some(bug));
            violations()
        };
        let (by, what) = match catch_unwind(AssertUnwindSafe(with_bug)) {
            Ok(violations) => finders(&violations)?,
            Err(_) => (BTreeSet::from(["panic".to_owned()]), "the code under test panics".into()),
        };
        let passes = catch_unwind(AssertUnwindSafe(violations)).is_ok_and(|it| it.is_empty());
        passes.then_some(FoundBug { seed, tried, by, what })
    })
}

/// The checkers that reported these violations, and the first violation; `None` if there is none.
fn finders(violations: &[String]) -> Option<(BTreeSet<String>, String)> {
    let first = violations.first()?.clone();
    let checker = |violation: &String| match violation.strip_prefix('[') {
        Some(rest) => rest.split(']').next().unwrap_or_default().to_owned(),
        None => "world".to_owned(),
    };
    Some((violations.iter().map(checker).collect(), first))
}
