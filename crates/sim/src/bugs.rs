//! Searches for planted bugs, to prove that the checkers find them.

use std::{
    collections::BTreeSet,
    panic::{AssertUnwindSafe, catch_unwind},
};

use quorate_planted::{Bug, plant};

use crate::{
    ElasticMix, FastPath, Profile, Scenario, Settings, run_elastic, run_restore, run_with,
    scripts::{
        self, Script, backups, changes, floors, machines, promises, purges, rounds, siblings, votes,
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

/// The former name of [`FoundBug`].
#[deprecated(note = "use `FoundBug`")]
pub type Found = FoundBug;

/// The configuration and seed in which a bug is easiest to find.
#[derive(Clone, Copy)]
enum Setting {
    /// In this profile, with this seed.
    Profile(&'static str, u64),
    /// In this profile and with this seed, with the fast path on all nodes or on none.
    Path(FastPath, &'static str, u64),
    /// While the layout changes, with this seed of the mix.
    Layouts(ElasticMix, u64),
    /// While a whole cluster is restored from backups, with this seed.
    Restores(u64),
    /// In a scripted schedule, because random seeds produce it too rarely.
    Script(Script),
}

/// The profile in which a bug is easiest to find, and a seed that finds it. For a bug that needs a layout change or a script,
/// this is the default profile, which [`hunt`] then ignores.
#[must_use]
pub fn known(bug: Bug) -> (Profile, u64) {
    match setting(bug) {
        Setting::Profile(name, seed) | Setting::Path(_, name, seed) => {
            (Profile::named(name).expect("the table names profiles that there are"), seed)
        }
        Setting::Layouts(_, seed) | Setting::Restores(seed) => (Profile::default(), seed),
        Setting::Script(_) => (Profile::default(), 0),
    }
}

fn setting(bug: Bug) -> Setting {
    match bug {
        Bug::WatchResumesAtEnd => Setting::Profile("watches", 0),
        Bug::WatchReportsKeyOnce => Setting::Profile("positions", 0),
        Bug::WatchIgnoresGaps => Setting::Profile("positions", 198),
        Bug::IssuerIgnoresItsSet => Setting::Profile("siblings", 1),
        Bug::DotsOutliveDisk => Setting::Script(siblings::issuer_forgets_a_dot),
        Bug::DotBeforeMerge => Setting::Profile("siblings", 1),
        Bug::PlainVersionsAreDots => Setting::Script(siblings::dots_follow_plain_writes),
        Bug::IssuerForgetsHorizon => Setting::Script(siblings::old_copy_meets_a_new_set),
        Bug::CoveredByBaseIsAck => Setting::Script(siblings::base_passes_a_lost_dot),
        Bug::BelowNamesFloorAlone => Setting::Script(siblings::slow_write_follows_a_dot),
        Bug::StoreKeepsGreaterSet => Setting::Profile("siblings", 3),
        Bug::HintKeepsGreaterSet => Setting::Profile("siblings", 115),
        Bug::ReadKeepsGreaterSet => Setting::Profile("siblings", 54),
        Bug::SetsMoveOneWay => Setting::Script(siblings::greater_set_lacks_a_value),
        Bug::NoSecondRound => Setting::Profile("clock", 4),
        Bug::OldRoundCounts => Setting::Profile("clock", 115),
        Bug::AckCountedTwice => Setting::Profile("default", 0),
        Bug::HintDroppedWithFallback => Setting::Profile("handoff", 142),
        Bug::NoHintOnceAcked => Setting::Profile("handoff", 20),
        Bug::NoAckIsRejected => Setting::Profile("default", 4),
        Bug::AbsentFromFallback => Setting::Profile("sloppy", 2),
        Bug::RepairNotAwaited => Setting::Profile("default", 220),
        Bug::HintAckedEarly => Setting::Profile("sloppy", 10),
        Bug::TimerLost => Setting::Profile("default", 2),
        Bug::CallIdReused => Setting::Profile("default", 2),
        Bug::PushToNonOwner => Setting::Profile("default", 0),
        Bug::NoFirstPhase => Setting::Profile("atomic", 11),
        Bug::AtomicHasManyVersions => Setting::Profile("atomic", 307),
        Bug::NoWriteBack => Setting::Profile("atomic", 21),
        Bug::ClockForgetsCeiling => Setting::Profile("clock", 78),
        Bug::VersionReused => Setting::Profile("default", 0),
        Bug::SkewNotRefused => Setting::Profile("clock", 84),
        Bug::OneClockFollowed => Setting::Profile("clocks", 14),
        Bug::CorrectedClockFollowed => Setting::Profile("clocks", 5),
        Bug::HintForgottenEarly => Setting::Profile("sloppy", 0),
        Bug::OwedHintDropped => Setting::Profile("sloppy", 0),
        Bug::AbsentIsEqual => Setting::Profile("default", 10),
        Bug::StoreOverwritesNewer => Setting::Profile("default", 0),
        Bug::TombstoneDroppedByAge => Setting::Profile("crash", 8),
        Bug::TornTailKept => Setting::Profile("disk", 14),
        Bug::RecycledFrameAccepted => Setting::Profile("crash", 48),
        Bug::SyncRetried => Setting::Profile("disk", 315),
        Bug::SharedOpenFile => Setting::Script(machines::error_precedes_a_power_failure),
        Bug::RenameNotSynced => Setting::Profile("crash", 2),
        Bug::MovesNotAwaited => Setting::Profile("crash", 1),
        Bug::MovedThoughOverwritten => Setting::Profile("disk", 328),
        Bug::PlaceNotUpdated => Setting::Profile("default", 5),
        Bug::TombstonesNotMoved => Setting::Profile("default", 5),
        Bug::CachedThoughOverwritten => Setting::Profile("default", 0),
        Bug::SnapshotMissesWrites => Setting::Profile("default", 17),
        Bug::TailNotReplayed => Setting::Profile("crash", 0),
        Bug::DamagedIsAbsent => Setting::Profile("rot", 24),
        Bug::ScrubTrustsIndex => Setting::Profile("rot", 7),
        Bug::CorruptFrameServed => Setting::Profile("rot", 6),
        Bug::CorruptFrameSkipped => Setting::Profile("rot", 8),
        Bug::TiesByArrival => Setting::Profile("default", 0),
        Bug::AnswersByUndurable => Setting::Profile("disk", 2),
        Bug::DigestNotUpdated => Setting::Profile("default", 28),
        Bug::SketchNotUpdated => Setting::Profile("default", 0),
        Bug::StreamSkipsRange => Setting::Profile("default", 7),
        Bug::FrameNotChecked => Setting::Profile("network", 0),
        Bug::FailedWriteAcked => Setting::Profile("disk", 8),
        Bug::BelowIsAnAck => Setting::Profile("graves", 365),
        Bug::DeadHintRestamped => Setting::Profile("graves", 11),
        Bug::DeadIsKept => Setting::Script(purges::old_copy_has_a_deleted_value),
        Bug::FloorIgnored => Setting::Script(purges::writes_arrive_after_a_purge_round),
        Bug::OldExchangeCounts => Setting::Profile("graves", 8),
        Bug::OneExchangeIsEnough => Setting::Profile("thin", 100),
        Bug::CountsAtOnce => Setting::Profile("lives", 28),
        Bug::NoFence => Setting::Script(votes::owner_forgets_an_ack),
        Bug::FloorNotAwaited => Setting::Profile("rebuilt", 340),
        Bug::HorizonOfAnyPeer => Setting::Script(purges::horizon_rises_during_a_recovery),
        Bug::RecoveringCountsForHorizon => Setting::Profile("rebuilt", 370),
        Bug::PromiseForgotten => Setting::Profile("conditions", 1),
        Bug::PromiseIgnoredByWrites => Setting::Profile("conditions", 0),
        Bug::PromiseIgnoredByMerges => Setting::Profile("conditions", 0),
        Bug::SupersededBelowPromise => Setting::Profile("conditions", 13),
        Bug::PromiseEndsEarly => Setting::Profile("conditions", 48),
        Bug::RefusedWithoutSettling => Setting::Profile("conditions", 23),
        Bug::WrittenAgainBlindly => Setting::Profile("conditions", 0),
        Bug::PromiseInTheWay => Setting::Profile("conditions", 1),
        Bug::ExpiryFromArrival => Setting::Profile("expiry", 0),
        Bug::DroppedAtExpiry => Setting::Profile("expiry", 3),
        Bug::ExpiredLeftAsItIs => Setting::Profile("expiry", 0),
        Bug::ExpiryByOwnClock => Setting::Profile("lifetimes", 1),
        Bug::PurgedByVersionTime => Setting::Profile("lifetimes", 0),
        Bug::PageEndIgnored => Setting::Profile("conditions", 0),
        Bug::SecondInstanceAccepted => Setting::Script(machines::second_process_starts),
        Bug::OtherClusterAccepted => Setting::Profile("processes", 0),
        Bug::OneQuorumForBoth => Setting::Layouts(ElasticMix::Disks, 6),
        Bug::ReadsOfEarlierOwners => Setting::Script(changes::earlier_owners_miss_the_end),
        Bug::WritesOfEarlierOwners => Setting::Layouts(ElasticMix::Disks, 0),
        Bug::FilledAfterOneExchange => Setting::Script(changes::one_owner_has_the_writes),
        Bug::WritesOfLaterOwners => Setting::Layouts(ElasticMix::Disks, 0),
        Bug::AnswersOfAnyEpoch => Setting::Script(changes::lost_node_reads),
        Bug::EarlierAnswersKept => Setting::Script(changes::read_outlasts_a_change),
        Bug::FilledByAQuorum => Setting::Script(changes::one_owner_has_the_writes),
        Bug::DroppedDuringChange => Setting::Layouts(ElasticMix::Disks, 12),
        Bug::JoiningHoldsHints => Setting::Script(changes::only_joining_nodes_are_reached),
        Bug::LeavesWithHints => Setting::Script(changes::leaving_node_has_the_hints),
        Bug::HorizonWhileReceiving => Setting::Layouts(ElasticMix::Horizons, 0),
        Bug::ResizedWithoutExchanges => Setting::Script(changes::reads_shrink),
        Bug::EpochWithoutFloor => Setting::Layouts(ElasticMix::Horizons, 0),
        Bug::ReportsAfterPromise => Setting::Script(votes::purge_during_a_vote),
        Bug::VotesAtOnce => Setting::Script(votes::voter_forgets_a_decision),
        Bug::RestoredVotesAtOnce => Setting::Restores(27),
        Bug::OutdatedBackupsAccepted => Setting::Script(backups::owners_have_outdated_backups),
        Bug::VotesAfterOneAnswer => Setting::Script(votes::voter_forgets_a_decision),
        Bug::PastFillingCounts => Setting::Layouts(ElasticMix::Votes, 15),
        Bug::StopsAtOnce => Setting::Layouts(ElasticMix::Votes, 60),
        Bug::LostNodesVote => Setting::Script(votes::second_disk_is_lost),
        Bug::PastVotesCount => Setting::Script(votes::voter_forgets_an_open_vote),
        Bug::FilledWithHints => Setting::Script(changes::new_owner_has_the_hints),
        Bug::EpochFloorIgnored => Setting::Script(floors::slow_write_meets_new_owners),
        Bug::HeldBelowFloorStored => Setting::Script(floors::slow_write_is_repeated_below_a_floor),
        Bug::LostNodeCountsEmpty => Setting::Script(changes::lost_node_is_empty_at_an_abort),
        Bug::EpochWithoutIncarnations => Setting::Layouts(ElasticMix::Votes, 247),
        Bug::RelocatedBlindly => Setting::Layouts(ElasticMix::Conditions, 1),
        Bug::ConditionNamedAgain => Setting::Layouts(ElasticMix::Conditions, 2),
        Bug::PromisedByLaterOwners => Setting::Layouts(ElasticMix::Conditions, 0),
        Bug::PromisedByEarlierOwners => Setting::Layouts(ElasticMix::Conditions, 0),
        Bug::PromisedByUnion => Setting::Layouts(ElasticMix::Conditions, 0),
        Bug::SwappedByLaterOwners => Setting::Script(promises::earlier_owners_miss_the_write),
        Bug::SwappedByEarlierOwners => Setting::Script(promises::later_owners_miss_the_write),
        Bug::PromisesNotHandedOver => Setting::Script(promises::promise_is_lost_with_a_disk),
        Bug::RefusalCompletesExchange => Setting::Layouts(ElasticMix::Conditions, 35),
        Bug::SettledByVotersOnly => Setting::Script(promises::promise_outlasts_two_owners),
        Bug::ReadGivesUpAtPromise => Setting::Script(promises::read_meets_an_open_promise),
        Bug::SupersededBelowFloor => Setting::Script(promises::write_back_is_late),
        Bug::FastWriteAckedEarly => Setting::Path(FastPath::AllNodes, "default", 0),
        Bug::FastReadIgnoresPeer => Setting::Path(FastPath::AllNodes, "default", 1),
        Bug::FastSupersededIsAck => Setting::Path(FastPath::AllNodes, "clock", 85),
        Bug::FastRefusalIsAck => Setting::Path(FastPath::AllNodes, "default", 22),
        Bug::HandOverAssumesAcks => Setting::Path(FastPath::AllNodes, "default", 4),
        Bug::WriteWakesNoWatch => Setting::Path(FastPath::AllNodes, "polls", 1),
        Bug::PendingWriteWakesNoWatch => Setting::Path(FastPath::AllNodes, "polls", 72),
        Bug::WatchIgnoresNewer => Setting::Path(FastPath::AllNodes, "polls", 6),
        Bug::PollEndsEarly => Setting::Path(FastPath::AllNodes, "polls", 0),
        Bug::PollIgnoresExpiry => Setting::Path(FastPath::AllNodes, "leases", 0),
        Bug::UpdateAppliedTwice => Setting::Profile("updates", 0),
        Bug::ForwardedTwice => Setting::Profile("updates", 15),
        Bug::RepliedBeforeDurable => Setting::Profile("updates", 0),
        Bug::ReadOnlyRoundUnsettled => Setting::Profile("updates", 135),
        Bug::TimedOutOperationStored => Setting::Profile("redis", 65),
        Bug::NewerRecordAcksWriteBack => Setting::Script(rounds::add_joins_after_a_write),
        Bug::FastReadIgnoresExpiry => Setting::Path(FastPath::AllNodes, "updates", 1),
    }
}

/// Runs `seeds` of a profile until it finds one that fails with the bug planted and passes without it.
///
/// A panic counts as a failure. Replace the panic hook to hide its message.
pub fn hunt(bug: Bug, profile: &Profile, seeds: impl IntoIterator<Item = u64>) -> Option<FoundBug> {
    let mut tried = 0;
    seeds.into_iter().find_map(|seed| {
        tried += 1;
        let run = |settings| run_with(&Scenario::draw(seed, profile), settings, false).violations;
        let violations = || match setting(bug) {
            Setting::Profile(..) => run(profile.settings()),
            Setting::Path(fast_path, ..) => run(Settings { fast_path, ..profile.settings() }),
            Setting::Layouts(mix, _) => run_elastic(mix.seed(seed), false).0.violations,
            Setting::Restores(_) => run_restore(seed, false).0.violations,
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
