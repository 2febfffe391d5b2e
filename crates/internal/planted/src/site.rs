//! The list of injection sites.

use std::fmt;

macro_rules! sites {
    ($($variant:ident, $name:literal, $chance:literal, $about:literal;)+) => {
        /// An injection site: a place where the code can be forced to behave in a way that is legal but rare.
        ///
        /// FoundationDB calls these places BUGGIFY (Zhou et al. 2021, "FoundationDB: A Distributed Unbundled
        /// Transactional Key Value Store", §4).
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Site {
            $(#[doc = $about] $variant,)+
        }

        impl Site {
            /// All sites.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// A short name, used in coverage reports.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => concat!("site: ", $name),)+ }
            }

            /// What the site does, in one sentence.
            #[must_use]
            pub const fn about(self) -> &'static str {
                match self { $(Self::$variant => $about,)+ }
            }

            /// The probability that the site fires each time the code reaches it while it is [armed](crate::arm).
            #[must_use]
            pub const fn chance(self) -> f64 {
                match self { $(Self::$variant => $chance,)+ }
            }
        }
    };
}

sites! {
    RefuseClient, "client refused as if overloaded", 0.02,
        "A coordinator rejects a request as if it were overloaded.";
    RefusePeer, "peer refused as if too late", 0.02,
        "A node rejects a peer's request as if its deadline had passed.";
    LooksDown, "healthy replica taken for down", 0.1,
        "A coordinator treats a replica as down, regardless of its actual state.";
    NoPatience, "stand-ins asked at once", 0.1,
        "A coordinator sends a request to fallback nodes if a replica has not responded within a millisecond.";
    HedgeAtOnce, "read hedged at once", 0.25,
        "A read is sent to an additional replica immediately, without waiting for the first ones to respond.";
    CallTimesOut, "call given up at once", 0.05,
        "A request for a ping, hint delivery, repair or anti-entropy times out after a millisecond.";
    SmallAllowance, "clock allowance of a millisecond", 0.25,
        "A node reserves only one millisecond of timestamps on disk, so its next write must wait for another reservation.";
    LargeAllowance, "clock allowance of three seconds", 0.1,
        "A node reserves three seconds of timestamps on disk, so a restart moves its clock forward by that much.";
    OneRecordFetched, "one record a fetch", 0.25,
        "When a peer fetches several records, a replica returns only those for one key hash.";
    OneRecordListed, "one record a listing", 0.1,
        "When anti-entropy lists a key range, a replica returns only one key hash and reports that there are more.";
    SkipRepair, "repair after the reply left out", 0.25,
        "A read skips the read repair that follows its reply, and leaves stale replicas to anti-entropy.";
    RefuseHint, "hint refused as if there were no room", 0.1,
        "A node rejects a hint although it has space for it.";
    OneHintABatch, "one hint a batch", 0.25,
        "Hints are delivered in batches of one.";
    HintTwice, "hint delivered again", 0.2,
        "A hint is kept after it has been delivered, and is delivered again.";
    SmallLeaf, "comparison down to single records", 0.25,
        "Anti-entropy keeps splitting key ranges that differ until each holds a single record.";
    SketchFails, "sketch that tells too little", 0.1,
        "Anti-entropy treats a sketch (a summary of a set of records) as undecodable although it could decode it.";
    AbortExchange, "comparison aborted", 0.05,
        "An anti-entropy run is aborted as if a response had been lost.";
    LogBusy, "log busy", 0.01,
        "A log rejects a write as if its queue were full.";
    SegmentLeft, "segment left early", 0.05,
        "A log starts a new segment although the current one still has space.";
    SnapshotEarly, "snapshot made early", 0.1,
        "A snapshot is written although the log has grown little since the last one.";
    OneRecordSnapshotted, "snapshot one record at a time", 0.25,
        "A snapshot copies the index one entry at a time.";
    CompactEarly, "segment compacted early", 0.25,
        "A store compacts a segment that has little garbage.";
    HintsRewritten, "hints written again early", 0.25,
        "The hint log rewrites its oldest segment although it has little garbage.";
    PeersRest, "peers pinged seldom", 0.25,
        "A node pings its peers as rarely as it would in a cluster of a hundred nodes.";
    QueueClient, "client made to wait its turn", 0.75,
        "A coordinator briefly queues a request although it could start it immediately.";
    CoordinateLocally, "preferred coordinator ignored", 0.5,
        "A node coordinates a request for a contended key itself, and competes with the key's preferred coordinator.";
    ForgetRounds, "recent rounds forgotten", 0.9,
        "A node overlooks the recent rounds of a key, as after a restart, so that atomic writes race with them.";
    SmallDeltas, "delta for a small value", 0.9,
        "A coordinator sends the record of a round as a delta, although that saves nothing.";
    StepIsLate, "step of a transaction is late", 0.1,
        "A step of a transaction times out at once, and takes effect up to half a second later.";
    HolderSuspected, "holder of a lock suspected", 0.2,
        "A node takes the holder of a lock for down, so that it aborts attempts that are still running.";
    LooksContended, "transaction delegated without contention", 0.5,
        "A node sends a transaction to the delegate, although none of its keys is contended.";
}

impl fmt::Display for Site {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name().trim_start_matches("site: "))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn sites_have_unique_names_and_probabilities_between_0_and_1() {
        let names: BTreeSet<_> = Site::ALL.iter().map(|site| site.name()).collect();
        assert_eq!(names.len(), Site::ALL.len());
        assert!(Site::ALL.iter().all(|site| site.chance() > 0.0 && site.chance() < 1.0));
    }
}
