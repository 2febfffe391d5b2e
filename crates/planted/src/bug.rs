//! The list of planted bugs.

use std::fmt;

macro_rules! bugs {
    ($($variant:ident, $name:literal, $about:literal;)+) => {
        /// A deliberate bug that can be compiled into a crate and enabled, to verify that the simulator finds it.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Bug {
            $(#[doc = $about] $variant,)+
        }

        impl Bug {
            /// All bugs.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// A short name, which the command line accepts.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            /// What the bug does, in one sentence.
            #[must_use]
            pub const fn about(self) -> &'static str {
                match self { $(Self::$variant => $about,)+ }
            }
        }
    };
}

bugs! {
    NoSecondRound, "no-second-round",
        "A write that found a greater version is acknowledged under its own, smaller one.";
    OldRoundCounts, "old-round-counts",
        "An ack for the first version of a write counts for its second version.";
    AckCountedTwice, "ack-counted-twice",
        "The ack of the first replica counts twice.";
    HintDroppedWithFallback, "hint-dropped-with-fallback",
        "When a fallback fails, its hint is not sent to another node.";
    NoHintOnceAcked, "no-hint-once-acked",
        "After the reply to the client, a replica that has not answered gets no hint.";
    NoAckIsRejected, "no-ack-is-rejected",
        "A write without an ack is reported as rejected, although a replica may have stored it.";
    AbsentFromFallback, "absent-from-fallback",
        "The answer of a fallback without a hint counts as that of a replica without the key.";
    RepairNotAwaited, "repair-not-awaited",
        "A blocking read does not wait for the acks of its repairs.";
    HintAckedEarly, "hint-acked-early",
        "A hint is acknowledged before it is durable.";
    TimerLost, "timer-lost",
        "Of two timers for the same instant, one never fires.";
    CallIdReused, "call-id-reused",
        "Ids of requests to peers are reused after 64 requests, so a late answer is matched with a later request.";
    PushToNonOwner, "push-to-non-owner",
        "Anti-entropy compares all records with all nodes, and nodes store records that they do not own.";
    NoFirstPhase, "no-first-phase",
        "An atomic write does not query the versions of a majority first.";
    AtomicHasManyVersions, "atomic-has-many-versions",
        "An atomic write that a replica has stored is sent again under a greater version.";
    NoWriteBack, "no-write-back",
        "An atomic read replies before a majority has the newest version.";
    ClockForgetsCeiling, "clock-forgets-ceiling",
        "After a restart the clock ignores its persisted ceiling.";
    VersionReused, "version-reused",
        "The clock advances past versions that it received, but not past those that it issued.";
    SkewNotRefused, "skew-not-refused",
        "Versions from the far future are accepted.";
    OneClockFollowed, "one-clock-followed",
        "A node goes by the latest clock of all nodes, not by one that a majority has reached.";
    CorrectedClockFollowed, "corrected-clock-followed",
        "When wall clocks go back, nodes forget the time that their versions have reached.";
    HintForgottenEarly, "hint-forgotten-early",
        "A hint is dropped when it is sent, not when it is acknowledged.";
    OwedHintDropped, "owed-hint-dropped",
        "A required hint expires, or is evicted, like a best-effort hint.";
    AbsentIsEqual, "absent-is-equal",
        "Anti-entropy treats a key that one replica lacks as equal on both.";
    StoreOverwritesNewer, "store-overwrites-newer",
        "A replica overwrites its record without comparing versions.";
    TombstoneDroppedByAge, "tombstone-dropped-by-age",
        "A snapshot leaves out tombstones that are a few seconds old.";
    TornTailKept, "torn-tail-kept",
        "Recovery appends after a torn tail instead of truncating it.";
    RecycledFrameAccepted, "recycled-frame-accepted",
        "Recovery accepts frames that an earlier segment left in a recycled file.";
    SyncRetried, "sync-retried",
        "A failed fsync is retried, and the retry counts as a success.";
    SharedOpenFile, "shared-open-file",
        "The log writer and preallocation sync through one open file, so one of them misses write errors.";
    RenameNotSynced, "rename-not-synced",
        "The directory is not synced after a rename.";
    MovesNotAwaited, "moves-not-awaited",
        "Compaction releases a segment before the records that it moved are durable.";
    MovedThoughOverwritten, "moved-though-overwritten",
        "Compaction points the index to a moved record although a newer one was written meanwhile.";
    PlaceNotUpdated, "place-not-updated",
        "Compaction does not update the index for a moved record.";
    TombstonesNotMoved, "tombstones-not-moved",
        "Compaction does not move tombstones.";
    CachedThoughOverwritten, "cached-though-overwritten",
        "A record that was read enters the cache although a newer one was written meanwhile.";
    SnapshotMissesWrites, "snapshot-misses-writes",
        "A snapshot covers, by its header, writes that completed while it was written, but lacks them.";
    TailNotReplayed, "tail-not-replayed",
        "A store that starts from a snapshot does not replay the log after it.";
    DamagedIsAbsent, "damaged-is-absent",
        "A read of a damaged record returns that the key is absent.";
    ScrubTrustsIndex, "scrub-trusts-index",
        "A scrub checks the index and does not read the disk.";
    CorruptFrameServed, "corrupt-frame-served",
        "Recovery does not verify the checksum of a frame's payload.";
    CorruptFrameSkipped, "corrupt-frame-skipped",
        "Recovery skips a damaged frame without reporting it.";
    TiesByArrival, "ties-by-arrival",
        "Of two records with the same timestamp, each replica keeps the one that arrived first.";
    AnswersByUndurable, "answers-by-undurable",
        "The store answers reads from writes that are not durable yet.";
    DigestNotUpdated, "digest-not-updated",
        "Replacing a record does not update the digest of its range.";
    SketchNotUpdated, "sketch-not-updated",
        "Replacing a record does not update the sketch of its range.";
    StreamSkipsRange, "stream-skips-range",
        "An exchange skips the differences in its last group of ranges.";
    FrameNotChecked, "frame-not-checked",
        "The checksum of a message is not verified.";
    FailedWriteAcked, "failed-write-acked",
        "A write that the log refused or lost is acknowledged.";
    BelowIsAnAck, "below-is-an-ack",
        "In a later phase, a replica that refuses a version below its write floor counts as an ack.";
    DeadHintRestamped, "dead-hint-restamped",
        "A hint below the purge horizon is written under a new version instead of refused.";
    DeadIsKept, "dead-is-kept",
        "A live record is kept although a co-owner's purge horizon implies that it was deleted.";
    FloorIgnored, "floor-ignored",
        "A replica accepts versions below the write floor that it has reported.";
    OldExchangeCounts, "old-exchange-counts",
        "The purge horizon rises after exchanges that began before all nodes had reported their write floors.";
    OneExchangeIsEnough, "one-exchange-is-enough",
        "A recovering replica votes after an exchange with a single other owner.";
    CountsAtOnce, "counts-at-once",
        "A node that lost its data votes at once.";
    NoFence, "no-fence",
        "An answer from a past incarnation of a node counts.";
    FloorNotAwaited, "floor-not-awaited",
        "A recovering replica accepts new versions before it knows the write floors of others.";
    HorizonOfAnyPeer, "horizon-of-any-peer",
        "Purge horizons rise while a replica is recovering, and it adopts the greatest whatever its exchanges cover.";
    SecondInstanceAccepted, "second-instance-accepted",
        "A second process of a node is accepted although the first one answers.";
    PromiseForgotten, "promise-forgotten",
        "A promise does not survive a restart.";
    PromiseIgnoredByWrites, "promise-ignored-by-writes",
        "Atomic writes are accepted below a promise.";
    PromiseIgnoredByMerges, "promise-ignored-by-merges",
        "Hints, repairs and exchanges bring records below a promise.";
    SupersededBelowPromise, "superseded-below-promise",
        "A write below a promise counts as superseded where a greater record is held.";
    PromiseEndsEarly, "promise-ends-early",
        "A promise is forgotten as soon as something as great is held.";
    RefusedWithoutSettling, "refused-without-settling",
        "A condition fails on a value that no majority holds, and the value is left as it is.";
    WrittenAgainBlindly, "written-again-blindly",
        "A conditional write that may be stored is sent again without a look at what is there.";
    PromiseInTheWay, "promise-in-the-way",
        "A promise that keeps a replica from taking a record is never settled.";
    ExpiryFromArrival, "expiry-from-arrival",
        "A replica counts the time to live of a value from its arrival.";
    DroppedAtExpiry, "dropped-at-expiry",
        "A replica drops a value that has expired although older ones may still arrive.";
    ExpiredLeftAsItIs, "expired-left-as-it-is",
        "An atomic read that finds an expired value writes no tombstone.";
    ExpiryByOwnClock, "expiry-by-own-clock",
        "A coordinator counts TTLs and expires values by its wall clock, although a majority contradicts it.";
    PurgedByVersionTime, "purged-by-version-time",
        "A value is purged when the purge horizon passes its expiry, although versions are ahead of Unix time.";
    PageEndIgnored, "page-end-ignored",
        "A list of keys goes on behind the last key that a node has told, although it has more.";
    OtherClusterAccepted, "other-cluster-accepted",
        "A node of another cluster is accepted if its id is also one of this cluster.";
    OneQuorumForBoth, "one-quorum-for-both",
        "While the layout changes, one quorum is counted over the owners of both layouts.";
    ReadsOfEarlierOwners, "reads-of-earlier-owners",
        "While the layout changes, reads need a quorum of the earlier owners only.";
    WritesOfEarlierOwners, "writes-of-earlier-owners",
        "While the layout changes, writes need a quorum of the earlier owners only.";
    FilledAfterOneExchange, "filled-after-one-exchange",
        "A new owner counts as filled after an exchange with one of the earlier owners.";
    WritesOfLaterOwners, "writes-of-later-owners",
        "While the layout changes, writes need a quorum of the later owners only.";
    AnswersOfAnyEpoch, "answers-of-any-epoch",
        "Requests of clients are served, and their answers count, whichever epoch they belong to.";
    EarlierAnswersKept, "earlier-answers-kept",
        "A read that meets another epoch keeps the answers of the earlier one.";
    FilledByAQuorum, "filled-by-a-quorum",
        "A new owner counts as filled after exchanges with N−W+1 of the earlier owners.";
    DroppedDuringChange, "dropped-during-change",
        "An earlier owner drops what it gives up as soon as one new owner was compared with it.";
    JoiningHoldsHints, "joining-holds-hints",
        "A node that is about to join holds hints.";
    LeavesWithHints, "leaves-with-hints",
        "A node that is about to leave holds hints, and the change does not wait for them.";
    HorizonWhileReceiving, "horizon-while-receiving",
        "The purge horizon of a node applies at once to what it receives.";
    ResizedWithoutExchanges, "resized-without-exchanges",
        "N, R or W change, and owners that stay are not compared.";
    EpochWithoutFloor, "epoch-without-floor",
        "The document of an epoch has no write floor from the voters.";
    ReportsAfterPromise, "reports-after-promise",
        "A voter that has promised something on the next epoch still reports write floors.";
    VotesAtOnce, "votes-at-once",
        "A voter that lost its disk votes on epochs at once.";
    VotesAfterOneAnswer, "votes-after-one-answer",
        "A voter that lost its disk votes on epochs when one other voter has answered it.";
    PastFillingCounts, "past-filling-counts",
        "A new owner counts as filled although it has lost its disk since.";
    StopsAtOnce, "stops-at-once",
        "A removed node may stop as soon as it knows that the change has ended.";
    LostNodesVote, "lost-nodes-vote",
        "Nodes that were declared lost count among the voters.";
    PastVotesCount, "past-votes-count",
        "A vote counts although the voter has lost its disk since.";
    RelocatedBlindly, "relocated-blindly",
        "A conditional write that meets another epoch begins again without a look at what has become of it.";
    ConditionNamedAgain, "condition-named-again",
        "A conditional write that meets another epoch names its condition again, although it may be stored.";
    PromisedByLaterOwners, "promised-by-later-owners",
        "While the layout changes, a promise needs a majority of the later owners only.";
    PromisedByEarlierOwners, "promised-by-earlier-owners",
        "While the layout changes, a promise needs a majority of the earlier owners only.";
    PromisedByUnion, "promised-by-union",
        "While the layout changes, a promise needs one majority of the owners of both layouts.";
    SwappedByLaterOwners, "swapped-by-later-owners",
        "While the layout changes, the write under a promise needs a majority of the later owners only.";
    SwappedByEarlierOwners, "swapped-by-earlier-owners",
        "While the layout changes, the write under a promise needs a majority of the earlier owners only.";
    PromisesNotHandedOver, "promises-not-handed-over",
        "A node that is being filled does not take over the promises of other owners.";
    RefusalCompletesExchange, "refusal-completes-exchange",
        "An exchange counts as complete although a promise has refused a record.";
    SettledByVotersOnly, "settled-by-voters-only",
        "A promise that is in the way is settled only by a majority of voting replicas.";
    ReadGivesUpAtPromise, "read-gives-up-at-promise",
        "An atomic read fails if a promise keeps it from writing back.";
    RecoveringCountsForHorizon, "recovering-counts-for-horizon",
        "A recovering replica counts in rounds for the purge horizon, and accepts versions before it knows write floors.";
    SupersededBelowFloor, "superseded-below-floor",
        "What an atomic read writes back below the write floor counts as superseded where a greater record is held.";
    FilledWithHints, "filled-with-hints",
        "A new owner counts as filled while it holds hints for what it receives.";
    EpochFloorIgnored, "epoch-floor-ignored",
        "A node takes over neither the write floor of an epoch nor those of the earlier owners.";
    HeldBelowFloorStored, "held-below-floor-stored",
        "A write below the floor is acknowledged where its record is held, and new owners take over no floors.";
    LostNodeCountsEmpty, "lost-node-counts-empty",
        "A node that was declared lost ends its recovery without an exchange, and counts after an abort.";
    EpochWithoutIncarnations, "epoch-without-incarnations",
        "An epoch holds for every incarnation of its nodes.";
    FastWriteAckedEarly, "fast-write-acked-early",
        "The fast path acknowledges a write when one replica fewer than W has stored it.";
    FastReadIgnoresPeer, "fast-read-ignores-peer",
        "A read on the fast path returns the coordinator's record although the peer has responded with another one.";
    FastSupersededIsAck, "fast-superseded-is-ack",
        "On the fast path, a replica that holds a greater version counts as an ack, so the write gets no second round.";
    FastRefusalIsAck, "fast-refusal-is-ack",
        "On the fast path, a peer that rejects a write counts as an ack.";
    HandOverAssumesAcks, "hand-over-assumes-acks",
        "When the fast path hands a write over to the coordinator, peers that have not responded count as acks.";
    WriteWakesNoWatch, "write-wakes-no-watch",
        "A replica does not end the watches of a key when it stores a record.";
    PendingWriteWakesNoWatch, "pending-write-wakes-no-watch",
        "A write that is being synced when a watch begins does not end that watch.";
    WatchIgnoresNewer, "watch-ignores-newer",
        "A watch waits although the replica already holds a newer record.";
    PollEndsEarly, "poll-ends-early",
        "A long poll returns the result of its second read, even if the key is unchanged and the wait is not over.";
    PollIgnoresExpiry, "poll-ignores-expiry",
        "A long poll does not read its key again when the value expires.";
}

impl Bug {
    /// Looks up a bug by its [name](Self::name).
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|bug| bug.name() == name)
    }
}

impl fmt::Display for Bug {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_bug_is_found_by_its_unique_name() {
        for &bug in Bug::ALL {
            assert_eq!(Bug::from_name(bug.name()), Some(bug));
        }
        let names: BTreeSet<_> = Bug::ALL.iter().map(|bug| bug.name()).collect();
        assert_eq!(names.len(), Bug::ALL.len());
        assert_eq!(Bug::from_name("nonsense"), None);
    }
}
