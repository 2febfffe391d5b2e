//! The faults that a run can have.

use std::fmt;

/// A part of the world that can fail. A run switches each of them on or off as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// Messages.
    Network,
    /// Who can reach whom.
    Partition,
    /// Processes and machines.
    Process,
    /// Wall clocks.
    Clock,
    /// Files.
    Disk,
    /// What is on a disk already.
    Rot,
    /// Clients.
    Client,
    /// Whole disks, and processes that run on copies of them.
    Loss,
}

macro_rules! faults {
    ($($(#[doc = $doc:literal])+ $variant:ident, $family:ident, $name:literal;)+) => {
        /// A kind of fault. Its doc says what its number means.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Fault {
            $($(#[doc = $doc])+ $variant,)+
        }

        impl Fault {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// The part of the world that fails.
            #[must_use]
            pub const fn family(self) -> Family {
                match self { $(Self::$variant => Family::$family,)+ }
            }

            /// A short name; the one that coverage is counted by.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => concat!("fault: ", $name),)+ }
            }

            /// What its number means.
            #[must_use]
            pub const fn about(self) -> &'static str {
                match self { $(Self::$variant => concat!($($doc),+).trim_ascii(),)+ }
            }
        }
    };
}

faults! {
    /// The mean time that a message takes, in milliseconds.
    Delay, Network, "messages slow";
    /// The chance that a message is lost.
    Loss, Network, "message lost";
    /// The chance that a message comes twice.
    Duplication, Network, "message doubled";
    /// The chance that a message comes again 60 to 90 seconds later, if its connection is still there. Clients of a run
    /// with this rest for so long once.
    Replay, Network, "message replayed after a minute";
    /// The chance that a bit of a message is flipped.
    Corruption, Network, "message corrupted";
    /// The chance that a message overtakes others.
    Reordering, Network, "messages reordered";
    /// The chance that a message takes up to 10 seconds.
    Spike, Network, "message very late";
    /// The chance that a connection is reset between a request and its answer.
    Reset, Network, "connection reset";

    /// Times a minute that one node is cut off from all others.
    Isolate, Partition, "one node isolated";
    /// Times a minute that the cluster falls in two.
    Halves, Partition, "cluster in two halves";
    /// Times a minute that two halves only have one node in common.
    Bridge, Partition, "bridge partition";
    /// Times a minute that some node cannot reach some other, which can reach it.
    OneWay, Partition, "one-way partition";
    /// Times a minute that some link comes and goes, ten times within seconds.
    Flapping, Partition, "flapping link";
    /// The chance that a partition lasts until all faults end.
    Lasting, Partition, "partition to the end";
    /// Times a minute that all messages of one node are held up for up to 10 seconds, and then come at once.
    Clog, Partition, "node clogged";
    /// Times a minute that some nodes are clogged one after the other and set free in another order.
    Swizzle, Partition, "nodes clogged one by one";
    /// Times a minute that what one node sends is lost on its way to some, held up for up to 10 seconds on its way to
    /// others, and comes to the rest.
    Ragged, Partition, "some messages lost, some held up";

    /// Times a minute that a process is killed.
    Kill, Process, "process killed";
    /// Times a minute that a machine loses power, and with it any part of what was not synced.
    PowerLoss, Process, "power lost";
    /// Times a minute that a process ends between two actions of its node.
    CrashInActions, Process, "process killed between two actions";
    /// Times a minute that power fails between two operations of a log's turn.
    CrashInTurn, Process, "power lost within a turn";
    /// The chance that power fails while a node starts; it may again when it is tried again.
    CrashInRecovery, Process, "power lost during recovery";
    /// Times a minute that power fails everywhere at once.
    AllDown, Process, "all nodes down at once";
    /// Times a minute that a process ends five times within seconds, as soon as it has started or before.
    CrashLoop, Process, "crash loop";
    /// The chance that a node starts with other options than before: sizes of segments and snapshots, how long and how
    /// much it keeps as hints, how much it compares at once.
    OtherOptions, Process, "restart with other options";
    /// The chance that a node of a new cluster is started only 1 to 30 seconds after the first.
    Absent, Process, "node absent from a new cluster";
    /// The chance that a node of a new cluster is killed, or loses power, within its first second.
    EarlyEnd, Process, "node ended in its first second";
    /// The chance that all nodes are started with the flag that says that the cluster is new, each time.
    NewClusterFlag, Process, "cluster declared new";
    /// Times a minute that a process stands still, mostly for less than 10 seconds, sometimes for up to 60.
    Pause, Process, "process paused";
    /// Times a minute that a machine becomes 2 to 100 times slower.
    Slow, Process, "machine slow";

    /// How far clocks are off at the start, at most, in milliseconds either way.
    Offset, Clock, "clock offset";
    /// How much too fast or slow clocks run, at most, in parts per million.
    Drift, Clock, "clock drift";
    /// Times a minute that a clock steps by up to 5 seconds either way, but never out of ±10 seconds.
    Step, Clock, "clock step";
    /// Times a minute that a clock stands still for some seconds.
    Freeze, Clock, "clock frozen";
    /// Times a minute that a clock steps by up to an hour either way, and is set right after some seconds.
    Leap, Clock, "clock an hour off";
    /// Times a minute that a clock gains or loses a second within ten, as a smeared leap second makes it, but faster.
    Smear, Clock, "clock smeared";
    /// The chance that the clock of one node is in the year 2100.
    FarFuture, Clock, "clock in the year 2100";
    /// Times a minute that the clock of one node is off by a minute to a year, either way, for some seconds.
    FarOff, Clock, "one clock far off";
    /// The same of more than half of the clocks, which are set right at once or one by one, some over a restart.
    MostFarOff, Clock, "most clocks far off";
    /// The same of all clocks.
    AllFarOff, Clock, "all clocks far off";
    /// The chance that a clock goes back by seconds while its node is down.
    BackOverRestart, Clock, "clock back over a restart";

    /// Times a minute that one of the next operations of a machine's files fails.
    IoError, Disk, "disk error";
    /// Times a minute that all operations of a machine's files fail from some point on, until its process ends.
    BrokenDisk, Disk, "disk broken";
    /// The chance that one of the operations of a node's start fails.
    StartError, Disk, "disk error at start";
    /// Times a minute that a disk is full, for some seconds.
    DiskFull, Disk, "disk full";
    /// The chance that a write and sync takes up to 5 seconds.
    SlowDisk, Disk, "slow disk";

    /// Times a minute that a byte of a victim's log or snapshot changes on disk, while it is down. What it had
    /// acknowledged may be lost with it: a run with this claims less.
    BitRot, Rot, "bit rot";
    /// The same of a victim's hints.
    HintRot, Rot, "bit rot among hints";
    /// Times a minute that a sector of a victim's logs becomes zeroes, but not the last one: it could not be told from an unfinished write.
    ZeroedSector, Rot, "sector zeroed";
    /// Times a minute that a sector of a victim's logs is found in another's place too, as after a write that went
    /// astray.
    StraySector, Rot, "sector astray";

    /// The share of requests that are writes with a condition. All others are atomic, and nodes are at the newest level.
    Condition, Client, "request with a condition";
    /// The share of requests that list keys, in runs with conditions.
    List, Client, "keys listed";
    /// The share of values that expire, in runs with conditions: within 2 s, or within 45 s if clocks are far off.
    Expiry, Client, "value that expires";
    /// The chance that a client goes away without waiting for the answer.
    Cancel, Client, "client gone";
    /// The chance that a client writes the very same value again, by another node, when it does not know what came of
    /// the write.
    Retry, Client, "same value written again";

    /// Times a minute that a node's disk is replaced by an empty one, while all others count.
    Wipe, Loss, "disk lost";
    /// The chance that a node that lost its disk is cut off from one of the others, or from all, for 1 to 10 seconds, while
    /// clients reach it.
    LongRecovery, Loss, "recovery held up";
    /// Times a minute that a node's disk is copied, or an earlier copy restored with the command for it, while all others
    /// count.
    OldCopy, Loss, "old copy restored";
    /// Times a minute that a second process is started as a node that runs: on a copy of its disk, as it is or was once, or
    /// on an empty one. Some clients of the node reach it.
    SecondProcess, Loss, "second process of a node";
    /// Times a minute that a node is down and a node of another cluster that has the same id reaches its peers.
    OtherCluster, Loss, "node of another cluster";
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name().trim_start_matches("fault: "))
    }
}
