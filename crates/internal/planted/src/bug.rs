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
        "A write that finds a higher version on a replica is acknowledged without a retry above that version.";
    OldRoundCounts, "old-round-counts",
        "After a write is retried with a higher version, an ack for the first attempt counts toward the retry.";
    AckCountedTwice, "ack-counted-twice",
        "The first replica's acknowledgement counts twice toward the write quorum.";
    HintDroppedWithFallback, "hint-dropped-with-fallback",
        "When a fallback node fails, the hint that it should have stored is not sent to another node.";
    NoHintOnceAcked, "no-hint-once-acked",
        "Once the client has its reply, no hint is stored for a replica that has not responded.";
    NoAckIsRejected, "no-ack-is-rejected",
        "A write that no replica has acknowledged is reported as rejected, although one may have stored it.";
    AbsentFromFallback, "absent-from-fallback",
        "A fallback node that has no hint for a key counts toward the read quorum as if the key did not exist.";
    RepairNotAwaited, "repair-not-awaited",
        "A read that must repair stale replicas before it replies does not wait for their acknowledgements.";
    HintAckedEarly, "hint-acked-early",
        "A hint is acknowledged before it is durable.";
    TimerLost, "timer-lost",
        "If two timers are set for the same instant, one of them never fires.";
    CallIdReused, "call-id-reused",
        "Peer request ids are reused after 64 requests, so a late response is matched with the wrong request.";
    PushToNonOwner, "push-to-non-owner",
        "Anti-entropy compares all records with all nodes, and nodes store records that they do not own.";
    NoFirstPhase, "no-first-phase",
        "An atomic write does not query the versions of a majority first.";
    NoWriteBack, "no-write-back",
        "An atomic read replies before a majority of the replicas has stored the newest version.";
    ClockForgetsCeiling, "clock-forgets-ceiling",
        "After a restart, a node's clock ignores the persisted upper bound on the versions that it has issued.";
    VersionReused, "version-reused",
        "A node's clock advances past versions that it received, but not past those that it issued itself.";
    SkewNotRefused, "skew-not-refused",
        "A replica accepts versions whose timestamps are far in the future.";
    OneClockFollowed, "one-clock-followed",
        "A node adopts the time of the fastest clock in the cluster, instead of a time that a majority has reached.";
    CorrectedClockFollowed, "corrected-clock-followed",
        "When wall clocks are set back, nodes follow them instead of continuing from their latest versions.";
    HintForgottenEarly, "hint-forgotten-early",
        "A hint is deleted as soon as it is sent, without waiting for the acknowledgement.";
    OwedHintDropped, "owed-hint-dropped",
        "A hint that may have counted toward a write quorum is allowed to expire or be evicted.";
    AbsentIsEqual, "absent-is-equal",
        "Anti-entropy sees no difference when one replica has a key and the other lacks it.";
    StoreOverwritesNewer, "store-overwrites-newer",
        "A replica overwrites its record without comparing versions.";
    TombstoneDroppedByAge, "tombstone-dropped-by-age",
        "A snapshot leaves out tombstones that are a few seconds old.";
    TornTailKept, "torn-tail-kept",
        "Recovery leaves an incomplete write at the end of the log and appends after it, instead of truncating it.";
    RecycledFrameAccepted, "recycled-frame-accepted",
        "Recovery accepts stale log entries that are left over in a reused segment file.";
    SyncRetried, "sync-retried",
        "A failed fsync is retried, and the retry counts as a success.";
    SharedOpenFile, "shared-open-file",
        "The log's writer and preallocator sync through the same open file, so one of them misses write errors.";
    RenameNotSynced, "rename-not-synced",
        "The directory is not synced after a rename.";
    MovesNotAwaited, "moves-not-awaited",
        "Compaction deletes a log segment before the records that it copied from that segment are durable.";
    MovedThoughOverwritten, "moved-though-overwritten",
        "Compaction points the index at its copy of a record, although the key was overwritten in the meantime.";
    PlaceNotUpdated, "place-not-updated",
        "Compaction does not update the index for a moved record.";
    TombstonesNotMoved, "tombstones-not-moved",
        "Compaction does not move tombstones.";
    CachedThoughOverwritten, "cached-though-overwritten",
        "A read adds a record to the cache although the key was overwritten in the meantime.";
    SnapshotMissesWrites, "snapshot-misses-writes",
        "A snapshot claims to include writes that completed while it was being written, but does not contain them.";
    TailNotReplayed, "tail-not-replayed",
        "After loading a snapshot, the store does not replay the log entries that were written after it.";
    DamagedIsAbsent, "damaged-is-absent",
        "A read of a corrupt record reports that the key does not exist.";
    ScrubTrustsIndex, "scrub-trusts-index",
        "The background scrub checks only the in-memory index, and does not read the records from disk.";
    CorruptFrameServed, "corrupt-frame-served",
        "Recovery does not verify the checksum of a log entry's payload.";
    CorruptFrameSkipped, "corrupt-frame-skipped",
        "Recovery skips a corrupt log entry without reporting it.";
    TiesByArrival, "ties-by-arrival",
        "If two records of a key have the same timestamp, each replica keeps whichever arrived first.";
    AnswersByUndurable, "answers-by-undurable",
        "The store lets reads see writes that are not yet durable.";
    DigestNotUpdated, "digest-not-updated",
        "Replacing a record does not update the digest that anti-entropy uses to compare its key range.";
    SketchNotUpdated, "sketch-not-updated",
        "Replacing a record does not update the sketch that anti-entropy uses to find differences in its key range.";
    StreamSkipsRange, "stream-skips-range",
        "Anti-entropy skips the differences in the last group of key ranges that it compares.";
    FrameNotChecked, "frame-not-checked",
        "A node does not verify the checksum of a message from a peer.";
    FailedWriteAcked, "failed-write-acked",
        "A write is acknowledged although the log rejected or lost it.";
    BelowIsAnAck, "below-is-an-ack",
        "When a write is retried, a replica that rejects its version as too old (below the write floor) counts as an ack.";
    DeadHintRestamped, "dead-hint-restamped",
        "A hint from before the last tombstone purge is written with a new version instead of being rejected.";
    DeadIsKept, "dead-is-kept",
        "A replica keeps a record although another replica has deleted it and already purged the tombstone.";
    FloorIgnored, "floor-ignored",
        "A replica accepts writes below the minimum version (the write floor) that it has reported to its peers.";
    OldExchangeCounts, "old-exchange-counts",
        "Tombstones are purged based on anti-entropy runs that began before all nodes had stopped accepting older writes.";
    OneExchangeIsEnough, "one-exchange-is-enough",
        "A replica that is being rebuilt counts toward quorums after synchronizing with only one other replica.";
    CountsAtOnce, "counts-at-once",
        "A node that lost its data counts toward quorums immediately, without being rebuilt.";
    NoFence, "no-fence",
        "A response that a node sent before it lost its data still counts toward a quorum.";
    FloorNotAwaited, "floor-not-awaited",
        "A replica that is being rebuilt accepts writes before it has learned the minimum version that its peers accept.";
    HorizonOfAnyPeer, "horizon-of-any-peer",
        "Tombstones are purged during a rebuild, and the rebuilt node treats records that it has not yet copied as purged.";
    SecondInstanceAccepted, "second-instance-accepted",
        "A second process with the same node id is accepted although the first one still responds.";
    PromiseForgotten, "promise-forgotten",
        "After a restart, a replica forgets its Paxos promises to reject older versions of a key.";
    PromiseIgnoredByWrites, "promise-ignored-by-writes",
        "A replica accepts an atomic write with a version that it has promised to reject.";
    PromiseIgnoredByMerges, "promise-ignored-by-merges",
        "Hints, repairs and anti-entropy store records with versions that the replica has promised to reject.";
    SupersededBelowPromise, "superseded-below-promise",
        "A replica with a newer record reports a write as superseded, although it has promised to reject that version.";
    PromiseEndsEarly, "promise-ends-early",
        "A replica forgets a Paxos promise as soon as it stores that version, without waiting for its write floor to pass it.";
    RefusedWithoutSettling, "refused-without-settling",
        "A conditional write fails because of a value that only a minority holds, without writing it back to a majority.";
    WrittenAgainBlindly, "written-again-blindly",
        "A conditional write that may already be stored is resent without checking whether it took effect.";
    PromiseInTheWay, "promise-in-the-way",
        "A replica never clears a leftover Paxos promise that prevents it from storing a key's current value.";
    ExpiryFromArrival, "expiry-from-arrival",
        "A replica counts a value's TTL from the time that it receives the value.";
    DroppedAtExpiry, "dropped-at-expiry",
        "A replica drops an expired value although older values of the key may still arrive.";
    ExpiredLeftAsItIs, "expired-left-as-it-is",
        "An atomic read that finds an expired value does not replace it with a tombstone.";
    ExpiryByOwnClock, "expiry-by-own-clock",
        "A coordinator uses its own wall clock for TTLs and expiry, although a majority of clocks disagrees with it.";
    PurgedByVersionTime, "purged-by-version-time",
        "A value is purged as expired based on version timestamps, even when those are ahead of the real time.";
    PageEndIgnored, "page-end-ignored",
        "A key listing continues past the last key in one node's page, although that node has more keys to return.";
    OtherClusterAccepted, "other-cluster-accepted",
        "A node from another cluster is accepted if this cluster has a node with the same id.";
    OneQuorumForBoth, "one-quorum-for-both",
        "During a layout change, a request needs one quorum of the old and new owners combined, instead of one of each.";
    ReadsOfEarlierOwners, "reads-of-earlier-owners",
        "During a layout change, reads need a quorum of only the old owners.";
    WritesOfEarlierOwners, "writes-of-earlier-owners",
        "During a layout change, writes need a quorum of only the old owners.";
    FilledAfterOneExchange, "filled-after-one-exchange",
        "A new owner is considered to have all its data after synchronizing with only one of the old owners.";
    WritesOfLaterOwners, "writes-of-later-owners",
        "During a layout change, writes need a quorum of only the new owners.";
    AnswersOfAnyEpoch, "answers-of-any-epoch",
        "Replicas serve requests, and coordinators count responses, even if they were sent under a different layout.";
    EarlierAnswersKept, "earlier-answers-kept",
        "When the layout changes during a read, the read keeps the responses that it received under the old layout.";
    FilledByAQuorum, "filled-by-a-quorum",
        "A new owner is considered to have all its data after synchronizing with N−W+1 old owners instead of all.";
    DroppedDuringChange, "dropped-during-change",
        "During a layout change, an old owner deletes its data as soon as one new owner has synchronized with it.";
    JoiningHoldsHints, "joining-holds-hints",
        "A node that is joining the cluster stores hints for other nodes.";
    LeavesWithHints, "leaves-with-hints",
        "A node that is leaving the cluster stores hints, and the layout change does not wait for their delivery.";
    HorizonWhileReceiving, "horizon-while-receiving",
        "A new owner rejects old records as already purged, even in key ranges that it is still receiving.";
    ResizedWithoutExchanges, "resized-without-exchanges",
        "When N, R or W changes, the nodes that remain owners of a key do not synchronize with each other.";
    EpochWithoutFloor, "epoch-without-floor",
        "A new layout omits the write floor (the minimum version for new writes) of the nodes that voted for it.";
    ReportsAfterPromise, "reports-after-promise",
        "A node keeps raising its write floor for tombstone purges after it has reported that floor in a layout vote.";
    VotesAtOnce, "votes-at-once",
        "A node that lost its disk votes on layout changes immediately, without recovering its earlier votes.";
    RestoredVotesAtOnce, "restored-votes-at-once",
        "A node that was restored from a backup votes on epochs without waiting for the other members.";
    OutdatedBackupsAccepted, "outdated-backups-accepted",
        "A restored cluster serves clients although too few of its backups have some ranges.";
    VotesAfterOneAnswer, "votes-after-one-answer",
        "A node that lost its disk votes on layout changes after asking only one other node about earlier votes.";
    PastFillingCounts, "past-filling-counts",
        "A new owner is still considered to have all its data after it has lost its disk.";
    StopsAtOnce, "stops-at-once",
        "A removed node is allowed to stop before a majority of the remaining nodes has recorded the new layout.";
    LostNodesVote, "lost-nodes-vote",
        "Nodes that were declared lost still count as voters on layout changes.";
    PastVotesCount, "past-votes-count",
        "A vote on a layout change still counts after the node that cast it has lost its disk.";
    RelocatedBlindly, "relocated-blindly",
        "When the layout changes during a conditional write, the write restarts without checking whether it took effect.";
    ConditionNamedAgain, "condition-named-again",
        "After a layout change, replicas recheck the condition of a conditional write that may already have taken effect.";
    PromisedByLaterOwners, "promised-by-later-owners",
        "During a layout change, the first phase of a conditional write needs a majority of only the new owners.";
    PromisedByEarlierOwners, "promised-by-earlier-owners",
        "During a layout change, the first phase of a conditional write needs a majority of only the old owners.";
    PromisedByUnion, "promised-by-union",
        "During a layout change, the first phase of a conditional write needs one majority of old and new owners combined.";
    SwappedByLaterOwners, "swapped-by-later-owners",
        "During a layout change, the second phase of a conditional write needs a majority of only the new owners.";
    SwappedByEarlierOwners, "swapped-by-earlier-owners",
        "During a layout change, the second phase of a conditional write needs a majority of only the old owners.";
    PromisesNotHandedOver, "promises-not-handed-over",
        "A node that receives a key range does not copy the other owners' Paxos promises to reject older versions.";
    RefusalCompletesExchange, "refusal-completes-exchange",
        "An anti-entropy run counts as complete although a record was rejected because of a Paxos promise.";
    SettledByVotersOnly, "settled-by-voters-only",
        "Clearing a leftover Paxos promise never counts replicas that are being rebuilt, even if all replicas respond.";
    ReadGivesUpAtPromise, "read-gives-up-at-promise",
        "An atomic read fails if replicas reject its write-back because of a Paxos promise.";
    RecoveringCountsForHorizon, "recovering-counts-for-horizon",
        "A replica that is being rebuilt takes part in tombstone purges, and accepts writes that its peers reject as too old.";
    SupersededBelowFloor, "superseded-below-floor",
        "A replica with a newer record reports an atomic read's write-back as superseded, instead of rejecting it as too old.";
    FilledWithHints, "filled-with-hints",
        "A new owner is considered to have all its data while it still holds hints for the key ranges that it receives.";
    EpochFloorIgnored, "epoch-floor-ignored",
        "After a layout change, a node ignores the minimum write versions (write floors) of the layout and the old owners.";
    HeldBelowFloorStored, "held-below-floor-stored",
        "A replica that already has a record acknowledges it even below the write floor, and new owners inherit no floor.";
    LostNodeCountsEmpty, "lost-node-counts-empty",
        "A node that was declared lost skips its rebuild, and counts toward quorums if the layout change is aborted.";
    EpochWithoutIncarnations, "epoch-without-incarnations",
        "A layout decision still applies to a node that has lost its data since the decision was made.";
    FastWriteAckedEarly, "fast-write-acked-early",
        "The fast path acknowledges a write after only W−1 replicas have stored it.";
    FastReadIgnoresPeer, "fast-read-ignores-peer",
        "A read on the fast path returns the coordinator's record although the peer has responded with another one.";
    FastSupersededIsAck, "fast-superseded-is-ack",
        "On the fast path, a replica that holds a higher version counts as an ack, so the write is not retried.";
    FastRefusalIsAck, "fast-refusal-is-ack",
        "On the fast path, a peer that rejects a write counts as an ack.";
    HandOverAssumesAcks, "hand-over-assumes-acks",
        "When the fast path hands a write over to the coordinator, peers that have not responded count as acks.";
    WriteWakesNoWatch, "write-wakes-no-watch",
        "A replica does not wake the long polls that are waiting on a key when it stores a record for that key.";
    PendingWriteWakesNoWatch, "pending-write-wakes-no-watch",
        "A write that is being synced when a long poll starts to wait does not wake that poll.";
    WatchIgnoresNewer, "watch-ignores-newer",
        "A replica keeps a long poll waiting although it already holds a newer record.";
    WatchResumesAtEnd, "watch-resumes-at-end",
        "A prefix watch that resumes on another node starts at the ends of the logs instead of at its position.";
    WatchReportsKeyOnce, "watch-reports-key-once",
        "A prefix watch suppresses every change of a key that it has recently reported, even a newer one.";
    WatchIgnoresGaps, "watch-ignores-gaps",
        "A prefix watch continues although compaction has removed purged tombstones that it has not reported.";
    IssuerIgnoresItsSet, "issuer-ignores-its-set",
        "A node issues a dot without the sibling set that has its earlier dots, as a coordinator that is no owner would.";
    DotsOutliveDisk, "dots-outlive-disk",
        "A node's dots from before and after the loss of its disk count as those of one writer.";
    DotBeforeMerge, "dot-before-merge",
        "A new dot is added to the client's context before that context is merged into the sibling set.";
    PlainVersionsAreDots, "plain-versions-are-dots",
        "A node's dot covers the ordinary writes that the node has coordinated.";
    IssuerForgetsHorizon, "issuer-forgets-horizon",
        "The owner that issues a dot does not raise the base of the sibling set to its purge horizon.";
    CoveredByBaseIsAck, "covered-by-base-is-ack",
        "A replica acknowledges a dot below its write floor if the base of its sibling set covers that dot.";
    BelowNamesFloorAlone, "below-names-floor-alone",
        "A replica that rejects a write below its floor reports only the floor, and not the greater version that it holds.";
    StoreKeepsGreaterSet, "store-keeps-greater-set",
        "The store keeps the greater of two sibling sets instead of merging them.";
    HintKeepsGreaterSet, "hint-keeps-greater-set",
        "The hint queue keeps the greater of two sibling sets instead of merging them.";
    ReadKeepsGreaterSet, "read-keeps-greater-set",
        "A read returns the greatest of the replicas' sibling sets instead of merging them.";
    SetsMoveOneWay, "sets-move-one-way",
        "Anti-entropy sends the greater of two sibling sets to the other replica, and does not send the merged set back.";
    PollEndsEarly, "poll-ends-early",
        "A long poll returns the result of its second read, even if the key is unchanged and the wait is not over.";
    PollIgnoresExpiry, "poll-ignores-expiry",
        "A long poll does not read its key again when the value expires.";
    ForwardedTwice, "forwarded-twice",
        "A node sends a forwarded write again when it loses the connection to the preferred coordinator.";
    RepliedBeforeDurable, "replied-before-durable",
        "A coordinator replies to the writes of a round before a majority has stored their record.";
    ReadOnlyRoundUnsettled, "read-only-round-unsettled",
        "A round that changes nothing replies without making sure that a majority holds the record that it found.";
    TimedOutOperationStored, "timed-out-operation-stored",
        "A round stores the write of an operation that was rejected while another thread was evaluating it.";
    FastReadIgnoresExpiry, "fast-read-ignores-expiry",
        "On the fast path, a read returns a value that has expired.";
    NewerRecordAcksWriteBack, "newer-record-acks-write-back",
        "An atomic read that writes back the record of a round counts a replica that has a newer record.";
    StoredResultIgnored, "stored-result-ignored",
        "A round applies an operation again although the record lists its result.";
    IncompleteResultsTrusted, "incomplete-results-trusted",
        "A round applies an operation again although the results in the record do not reach back to its first attempt.";
    TrimmedResultsLookComplete, "trimmed-results-look-complete",
        "A round drops old results from the record, which still claims to list all of them.";
    TombstoneWithoutResults, "tombstone-without-results",
        "A round that deletes a key drops the results of its recent operations.";
    RetryWithoutWrite, "retry-without-write",
        "A round replies to a retried operation without a write, so an earlier attempt can still take effect.";
    LostCopyConfirmed, "lost-copy-confirmed",
        "A node lets rounds drop the result of an operation that another coordinator may still apply.";
    AtomicWriteRepeated, "atomic-write-repeated",
        "An atomic write that continues as part of a round is applied again although it was stored.";
    AtomicWriteIgnoresRounds, "atomic-write-ignores-rounds",
        "An owner lets an atomic write overwrite the record of a recent round.";
    HeldPromiseReads, "held-promise-reads",
        "A round with a promise from the previous round replies without contacting the owners.";
    SilentCoordinatorAwaited, "silent-coordinator-awaited",
        "A node keeps waiting for a coordinator that does not respond.";
    CopiesShareRound, "copies-share-round",
        "A round applies two copies of an operation that was forwarded again.";
    LostCopyNotShutOut, "lost-copy-not-shut-out",
        "A retry that changes nothing leaves no result in the record, so the first copy can still be applied.";
    UsedPromiseReleased, "used-promise-released",
        "A coordinator releases a promise under which it has sent a write.";
    ReadyOnlyForAllKeys, "ready-only-for-all-keys",
        "A node is not ready while any key lacks a quorum.";
    ReadKeepsItsReplicas, "read-keeps-its-replicas",
        "A read does not try another replica after one has failed.";
    PurgesOnlyOnce, "purges-only-once",
        "A node starts no further purge round after its first.";
    PurgeFallsBehind, "purge-falls-behind",
        "Each purge round leaves the horizon further behind the clock.";
    SealedWithoutExchanges, "sealed-without-exchanges",
        "A suspension is sealed before the remaining owners have exchanged their records.";
    HintsForSuspendedDropped, "hints-for-suspended-dropped",
        "The required hints for a suspended node are dropped instead of being sent to the remaining owners.";
    ResumedWithOldRecords, "resumed-with-old-records",
        "A node keeps its records when its suspension ends.";
    ResumedWithoutRebuild, "resumed-without-rebuild",
        "A node counts toward quorums as soon as its suspension ends.";
    RebuiltWithoutFenced, "rebuilt-without-fenced",
        "A rebuild does not wait for a member whose suspension is not sealed yet.";
    PurgeTimeForgotten, "purge-time-forgotten",
        "A restart loads the expired values that were purged before it.";
    LocalQuorumOfOne, "local-quorum-of-one",
        "A request with a local quorum waits for one owner of its zone.";
    RebuiltFromOtherZones, "rebuilt-from-other-zones",
        "A rebuild does not wait for the owners in the node's own zone.";
    FastReadTrustsOneOwner, "fast-read-trusts-one-owner",
        "A coordinator that does not own a key returns one owner's record although the other has another version.";
    KnownValueFetched, "known-value-fetched",
        "A read does not name the version that its coordinator holds, so replicas always send the value.";
    BatchConfirmedByFirstKey, "batch-confirmed-by-first-key",
        "A batch of reads returns all of the coordinator's records if the peer has confirmed the first one.";
    DroppedMessagesUnreported, "dropped-messages-unreported",
        "A node drops the pub/sub messages for a peer without reporting the loss.";
    UnannouncedSubscriberStays, "unannounced-subscriber-stays",
        "A subscriber stays connected although a peer has published without knowing of it.";
    RestartDisconnectsSubscribers, "restart-disconnects-subscribers",
        "A node disconnects its subscribers when a peer has restarted.";
    OneLostLogEndsWatch, "one-lost-log-ends-watch",
        "A watch fails when one node has lost its log, although the other owners have the changes.";
    IssuerDropsExpiringValue, "issuer-drops-expiring-value",
        "A write with a context removes a sibling with a TTL that has not expired yet.";
    OutbidWriteNotRetried, "outbid-write-not-retried",
        "An operation whose record has lost a race ends as indeterminate, although the stored results show its outcome.";
    OnlyOneFallback, "only-one-fallback",
        "A sloppy write tries only the first node after the key's owners.";
    ListNeedsAllNodes, "list-needs-all-nodes",
        "A list is incomplete if any node is down, although a quorum of every key has responded.";
    RelayPausesBetweenBatches, "relay-pauses-between-batches",
        "A node pauses after each batch of published messages, so publishers give up on a healthy peer.";
    RelayedTwice, "relayed-twice",
        "A node delivers the messages of a batch again when it is sent again.";
    LateFailureClearsDoubt, "late-failure-clears-doubt",
        "Any late response to a forwarded operation counts as proof that it has had no effect.";
    OneCopyClearsAllDoubts, "one-copy-clears-all-doubts",
        "If one copy of an operation has had no effect, its node assumes that no attempt has taken effect.";
    OverwrittenKeepsFirstVersion, "overwritten-keeps-first-version",
        "An overwritten atomic write reports its first version, although a round may have stored it under another.";
    RebuildIgnoresRejectedPush, "rebuild-ignores-rejected-push",
        "A rebuilt node votes with a record that the promise of another owner rejects.";
    ResumedNodeCannotSettle, "resumed-node-cannot-settle",
        "The promise of a member that has just been resumed does not count when a leftover Paxos promise is cleared.";
    ReachableMemberSuspended, "reachable-member-suspended",
        "A node suspends a member that it cannot reach, although another node reaches it.";
    IssuerNotPinged, "issuer-not-pinged",
        "A write with a context is sent to an owner that has not responded since the write arrived.";
    RoundsLeftAfterUpdate, "rounds-left-after-update",
        "Atomic writes may overwrite a key although an update may still need its stored result.";
    DeltaOnWrongBase, "delta-on-wrong-base",
        "A replica applies a delta to whichever record it holds.";
    LockPurged, "lock-purged",
        "The store takes a locked record without a value for a tombstone.";
    LockExpires, "lock-expires",
        "A round deletes a locked record whose value has expired.";
    RewriteDropsLock, "rewrite-drops-lock",
        "A record loses its lock when it is stored again under a newer version.";
    ReadIgnoresLock, "read-ignores-lock",
        "An atomic read returns the value of a locked record.";
    UpdateIgnoresLock, "update-ignores-lock",
        "A round applies a client's write to a locked record.";
    ConditionIgnoresLock, "condition-ignores-lock",
        "A replica rejects a condition on a locked record.";
    UnlockTakesAnyLock, "unlock-takes-any-lock",
        "An unlock releases whichever lock the key has.";
    WriteForAnyLock, "write-for-any-lock",
        "Closing a journal returns its write for the key, even if that belongs to another lock.";
    JournalDeleted, "journal-deleted",
        "Clearing a journal deletes it.";
    TakeLeavesJournalOpen, "take-leaves-journal-open",
        "Taking a journal does not close it to the attempts of earlier processes.";
    TakeDropsWrites, "take-drops-writes",
        "A process uses a journal without finishing the writes that it has found there.";
    PassTrustsLock, "pass-trusts-lock",
        "A pass confirms a key whose lock was erased.";
    PassAcceptsAnyLock, "pass-accepts-any-lock",
        "A pass confirms a locked key if it has any lock.";
    PassIgnoresChange, "pass-ignores-change",
        "A pass confirms a key without a lock although it has changed.";
    PassIgnoresLock, "pass-ignores-lock",
        "A pass confirms a key that another attempt has locked.";
    PassIgnoresHorizon, "pass-ignores-horizon",
        "A pass confirms a key without a record although its purge horizon has risen.";
    ExpiredLeftByCommit, "expired-left-by-commit",
        "A transaction treats a locked value as expired, and leaves it as it is.";
    LateCommitRejected, "late-commit-rejected",
        "A transaction that times out during its commit is reported to have no effect.";
    MarkerIgnored, "marker-ignored",
        "A write runs again although the marker of its idempotency key exists.";
    FailureNotMarked, "failure-not-marked",
        "A write whose condition fails stores no marker, so a delayed copy can take effect.";
    VersionIgnoresReads, "version-ignores-reads",
        "The version of a transaction is not above those that it has read.";
    LateLockOutbidsUnlocks, "late-lock-outbids-unlocks",
        "A later lock of a transaction gets a new version, so the unlocks of its other keys must prepare again.";
    UnlockBelowVersion, "unlock-below-version",
        "An unlock may get a lower version than the transaction whose write it stores.";
    CommitNotRepeated, "commit-not-repeated",
        "A commit whose outcome is unknown counts as aborted.";
    JournalReusedEarly, "journal-reused-early",
        "A journal is used again although an unlock with a write has failed.";
    JournalNotClosed, "journal-not-closed",
        "A lock is released without closing its journal.";
    YieldAfterPass, "yield-after-pass",
        "An attempt yields a lock although its pass has begun.";
    YieldNotAwaited, "yield-not-awaited",
        "An attempt asks for a lock again although yielding it has failed.";
    LocksNotSwept, "locks-not-swept",
        "Nobody releases a lock for which no operation waits.";
    JournalsNotSwept, "journals-not-swept",
        "Nobody finishes the journal of a process that has ended.";
    TransactionIgnoresWatch, "transaction-ignores-watch",
        "A transaction runs although a key that its Redis client has watched has changed";
    FoundKeyNotRead, "found-key-not-read",
        "A script's run counts although it has taken a key that was never read for absent";
    TimedOutTransactionCommitted, "timed-out-transaction-committed",
        "A transaction is committed although it timed out while its script was running";
    SnapshotIgnoresChange, "snapshot-ignores-change",
        "A transaction that only reads does not notice that a key has changed since its first read";
    SnapshotIgnoresLock, "snapshot-ignores-lock",
        "A transaction that only reads returns the value under a lock";
    FollowerRaisesNoFloor, "follower-raises-no-floor",
        "A node reports a write floor to a follower, but still accepts older versions.";
    FollowerIgnoresHints, "follower-ignores-hints",
        "A follower takes a log for complete although another node holds hints for it.";
    FollowerSkipsSecondPass, "follower-skips-second-pass",
        "A follower counts a node's bound before it has read that node's log again.";
    FollowerSparesTooMany, "follower-spares-too-many",
        "A follower counts a time as complete although as many nodes as a write needs have not reached it.";
    FollowerIgnoresGaps, "follower-ignores-gaps",
        "A follower counts a log that has skipped or lost frames.";
    FollowerIgnoresLocks, "follower-ignores-locks",
        "A follower counts a time as complete although a lock from before it is still held.";
    BaseTakenAtOnce, "base-taken-at-once",
        "A base is exported before the writes that precede its changes are complete.";
    BaseServesItsStart, "base-serves-its-start",
        "A base serves the times during its own export.";
    CutIgnoresJournals, "cut-ignores-journals",
        "A restored state lacks the committed writes of the keys that were still locked.";
    CutTrustsAnyCommit, "cut-trusts-any-commit",
        "A restored state has the writes of a commit that only a minority has stored.";
    CutDatesWritesSingly, "cut-dates-writes-singly",
        "A restored state has a write by its own version, instead of the greatest of its attempt.";
    CommitBelowReads, "commit-below-reads",
        "The version of a transaction exceeds only the records of the keys that it has locked.";
    RoundBeforeItsSecond, "round-before-its-second",
        "A round uses a held promise from an earlier second than its operations arrived in.";
    CompactionIgnoresFollowers, "compaction-ignores-followers",
        "Compaction removes segments that a follower has not read yet.";
    DefaultWriteIsPlain, "default-write-is-plain",
        "A write with default options is sent at once, and gets a second version if a replica has a newer one.";
    DefaultReadIsPlain, "default-read-is-plain",
        "A read with default options neither writes its result back nor waits for a lock.";
    PipelineOvertakesTransaction, "pipeline-overtakes-transaction",
        "A command of an unordered Redis pipeline starts before an earlier transaction of its connection.";
    PushOvertakesData, "push-overtakes-data",
        "A push to a Redis list starts while its connection is still writing an earlier string.";
    PipelineSkipsCommand, "pipeline-skips-command",
        "An ordered Redis pipeline runs a later command before one on another key.";
    ReadBatchIgnoresChange, "read-batch-ignores-change",
        "A batch of pipelined reads returns the value of a key that has changed between its two reads.";
    CommandFollowsFailure, "command-follows-failure",
        "A Redis command runs although the store has failed an earlier one of its pipeline.";
    SiblingsNotLocked, "siblings-not-locked",
        "A transaction that has committed leaves a key with siblings as it is.";
    WriteGivesUpEarly, "write-gives-up-early",
        "A write whose outcome is unknown stops asking before its deadline.";
    OpenOperationsUnbounded, "open-operations-unbounded",
        "A node sends more operations for a key than its record can list.";
    OpenCommandsIgnored, "open-commands-ignored",
        "A stored result is dropped after a fixed time, although a node still asks for it.";
    AbandonedRequestCommits, "abandoned-request-commits",
        "A request starts to commit after its client has given up.";
    ReservationKept, "reservation-kept",
        "A transaction that turns out to need locks keeps the memory that it had reserved for reading.";
    RejectionKeepsMemory, "rejection-keeps-memory",
        "A request that is rejected for lack of memory keeps its place in the ledger.";
    NoPendingWrite, "no-pending-write",
        "A write is acknowledged without a majority, and its coordinator does not keep it.";
    DeliveryComparesBallot, "delivery-compares-ballot",
        "A pending write is dropped if the key's record is newer, although that record only repeats an older value.";
    DeliveryAlwaysStores, "delivery-always-stores",
        "The round that delivers a pending write stores it over a later write.";
    RewriteRenamesAbsent, "rewrite-renames-absent",
        "A tombstone that a round stores again looks like a new delete.";
    ExpiryRenames, "expiry-renames",
        "The tombstone that a round stores for an expired value looks like a new delete.";
    CommitExpiryRenames, "commit-expiry-renames",
        "The tombstone that a transaction commits for an expired value looks like a new delete.";
    CommitWithoutPermission, "commit-without-permission",
        "The delegate commits a transaction although its sender has not allowed that.";
    AllowedCommitRepeated, "allowed-commit-repeated",
        "A node runs a transaction again after its delegate has failed, although it has allowed the commit.";
    AnnouncementIgnoresStore, "announcement-ignores-store",
        "An owner lets an atomic write bypass a lock, or a round from before its restart.";
    RewriteErasesSiblings, "rewrite-erases-siblings",
        "A round that stores a value again replaces the later siblings that its majority lacks.";
    IncompleteRunCounts, "incomplete-run-counts",
        "The result of commands counts although they have lacked a page.";
    ReadTrustsMissingPage, "read-trusts-missing-page",
        "A read reports a deleted page as lost, without reading the root again.";
    RoundTrustsMissingPage, "round-trusts-missing-page",
        "A round reports a deleted page as lost, without checking that its root is still current.";
    AttemptTrustsMissingPage, "attempt-trusts-missing-page",
        "A transaction reports a deleted page as lost, without reading its keys again.";
    PublishedBeforePages, "published-before-pages",
        "A flush is published while its pages are still being written.";
    PagesNotSynced, "pages-not-synced",
        "A flush is published although its pages may not be on disk yet.";
    PublishIgnoresSeal, "publish-ignores-seal",
        "A flush is published although another one has replaced its seal.";
    FlushChangesVersion, "flush-changes-version",
        "The steps of a flush change the version that clients see.";
    SweepTakesOpenFlush, "sweep-takes-open-flush",
        "A sweep deletes the pages of a flush that can still be published.";
    SweepReadsOneCopy, "sweep-reads-one-copy",
        "A sweep takes the root from one replica, so it can be older than the list of pages.";
    SweepIgnoresChangedHome, "sweep-ignores-changed-home",
        "A sweep deletes all pages of a tree although its home has changed since it was read.";
    SweepIgnoresHold, "sweep-ignores-hold",
        "A sweep deletes pages of a tree that has a hold.";
    HomeOfEarlierEraTrusted, "home-of-earlier-era-trusted",
        "A sweep relies on a home from before a recovery.";
    EraIgnoresEpoch, "era-ignores-epoch",
        "A forced change that the remaining nodes have voted on starts no era, so a flush frees the pages of a revived root.";
    EraIgnoresIncarnations, "era-ignores-incarnations",
        "Lost disks start no era, so a flush frees the pages of a revived root.";
    EraIgnoresStarts, "era-ignores-starts",
        "A loss that no peer can notice starts no era, so a flush frees the pages of a revived root.";
    SurveyTrustsHome, "survey-trusts-home",
        "A survey deletes pages because of a stale home, although another key has the root.";
    MissingHomeTrusted, "missing-home-trusted",
        "A round that removes a root takes a missing home for proof that no other key has it.";
    SearchSkipsUnreachableKeys, "search-skips-unreachable-keys",
        "A search for roots counts as complete although the owners of some keys have not responded.";
    SearchKeepsOneKey, "search-keeps-one-key",
        "A home names only one of the keys under which a restore has left its root.";
    FlushIgnoresOtherRoots, "flush-ignores-other-roots",
        "After a restore, the pages that a flush replaces are deleted although another key may reach them.";
    FlushIgnoresPowerFailure, "flush-ignores-power-failure",
        "The pages that a flush replaces are deleted although a power failure may have undone its publication.";
    SweepIgnoresPowerFailure, "sweep-ignores-power-failure",
        "A sweep relies on a record that a power failure may have undone.";
    RenameLeavesHome, "rename-leaves-home",
        "A transaction moves a root to another key, and its home keeps naming the old one.";
    UnstoredReplyNotSent, "unstored-reply-not-sent",
        "A reply that does not fit in the key's record stays at the coordinator, and is lost if that hangs.";
    WriteDatedByPromise, "write-dated-by-promise",
        "A put or a delete gets a version from before it began, because its round uses an older promise.";
    TransactionDatedByLocks, "transaction-dated-by-locks",
        "A transaction gets a version from before it began, because its locks have used older promises.";
    PermitsIgnoreTokens, "permits-ignore-tokens",
        "Queued requests start in the order of their arrival, however many slots their token holds.";
    TimeoutDropsElement, "timeout-drops-element",
        "A blocking pop times out although its last attempt has taken an element.";
    UnknownOutcomeRetried, "unknown-outcome-retried",
        "A Redis command gets another attempt although the previous one may have taken effect.";
    TurnKeepsElements, "turn-keeps-elements",
        "A line of waiters keeps elements for a released waiter that has left.";
    LineWatchesLate, "line-watches-late",
        "A line of waiters misses a write between its read and the start of its watch.";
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
