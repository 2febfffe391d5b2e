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
        "A coordinator refuses a request as if it were overloaded.";
    RefusePeer, "peer refused as if too late", 0.02,
        "A node refuses a peer's request as if its deadline had passed.";
    LooksDown, "healthy replica taken for down", 0.1,
        "A coordinator treats a replica as down, whatever its state is.";
    NoPatience, "stand-ins asked at once", 0.1,
        "A request turns to fallbacks after a millisecond without an answer.";
    HedgeAtOnce, "read hedged at once", 0.25,
        "A read is hedged without waiting for the replicas asked first.";
    CallTimesOut, "call given up at once", 0.05,
        "A ping, handoff, repair or step of an exchange times out after a millisecond.";
    SmallAllowance, "clock allowance of a millisecond", 0.25,
        "The persisted ceiling of the clock is one millisecond ahead, so that the next version waits for a new one.";
    LargeAllowance, "clock allowance of three seconds", 0.1,
        "The persisted ceiling of the clock is three seconds ahead, so that a restart moves the clock forward by as much.";
    OneRecordFetched, "one record a fetch", 0.25,
        "A replica answers a fetch with the records of one token.";
    OneRecordListed, "one record a listing", 0.1,
        "A replica lists one token of a span and reports that there are more.";
    SkipRepair, "repair after the reply left out", 0.25,
        "After its reply a read leaves stale replicas to anti-entropy.";
    RefuseHint, "hint refused as if there were no room", 0.1,
        "A node refuses a hint that it has space for.";
    OneHintABatch, "one hint a batch", 0.25,
        "A handoff sends one hint a batch.";
    HintTwice, "hint delivered again", 0.2,
        "A hint is kept after its delivery, and delivered again.";
    SmallLeaf, "comparison down to single records", 0.25,
        "An exchange divides spans until they have one record.";
    SketchFails, "sketch that tells too little", 0.1,
        "Decoding a sketch fails although it would succeed.";
    AbortExchange, "comparison aborted", 0.05,
        "An exchange ends as if an answer were missing.";
    LogBusy, "log busy", 0.01,
        "A log refuses a frame as if its queue were full.";
    SegmentLeft, "segment left early", 0.05,
        "A log starts a new segment although the present one has space.";
    SnapshotEarly, "snapshot made early", 0.1,
        "A snapshot is written although the log has grown little since the last one.";
    OneRecordSnapshotted, "snapshot one record at a time", 0.25,
        "A snapshot copies one record of the index at a time.";
    CompactEarly, "segment compacted early", 0.25,
        "A store compacts a segment that has little garbage.";
    HintsRewritten, "hints written again early", 0.25,
        "The hint log rewrites its oldest segment although it has little garbage.";
    PeersRest, "peers pinged seldom", 0.25,
        "A node pings its peers as seldom as if there were a hundred.";
    QueueClient, "client made to wait its turn", 0.75,
        "A coordinator queues a request for a few events although it could start it.";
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
