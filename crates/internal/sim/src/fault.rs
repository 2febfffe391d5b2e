//! The faults that a run can have.

use std::fmt;

/// A group of related faults. A run enables or disables each group as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// Lost, delayed, duplicated and corrupted messages.
    Network,
    /// Network partitions.
    Partition,
    /// Crashes, power failures, pauses and restarts.
    Process,
    /// Wrong wall clocks.
    Clock,
    /// Failing, full and slow disks.
    Disk,
    /// Corruption of data that is already on disk.
    Rot,
    /// Client behavior, such as retries and disconnects.
    Client,
    /// Lost or restored disks, and processes that run on copies of disks.
    Loss,
}

macro_rules! faults {
    ($($(#[doc = $doc:literal])+ $variant:ident, $family:ident, $name:literal;)+) => {
        /// A kind of fault. A scenario gives each fault a number, such as a probability or a rate; each variant
        /// documents its meaning.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Fault {
            $($(#[doc = $doc])+ $variant,)+
        }

        impl Fault {
            /// All faults.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)+];

            /// The group that this fault belongs to.
            #[must_use]
            pub const fn family(self) -> Family {
                match self { $(Self::$variant => Family::$family,)+ }
            }

            /// A short name, under which [`Coverage`](crate::Coverage) counts this fault.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => concat!("fault: ", $name),)+ }
            }

            /// A description of what the fault's number means.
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
    /// The chance that a message is delivered twice.
    Duplication, Network, "message doubled";
    /// The chance that a message is delivered again 60 to 90 seconds later, if its connection is still open. In a run
    /// with this fault, clients pause once for about a minute.
    Replay, Network, "message replayed after a minute";
    /// The chance that a bit of a message is flipped.
    Corruption, Network, "message corrupted";
    /// The chance that a message overtakes others.
    Reordering, Network, "messages reordered";
    /// The chance that a message takes up to 10 seconds.
    Spike, Network, "message very late";
    /// The chance that a connection is reset between a request and its response.
    Reset, Network, "connection reset";

    /// How often per minute one node is cut off from all others.
    Isolate, Partition, "one node isolated";
    /// How often per minute the cluster is split in two.
    Halves, Partition, "cluster in two halves";
    /// How often per minute the cluster is split in two, except for one node that reaches both sides.
    Bridge, Partition, "bridge partition";
    /// How often per minute a link between two nodes is cut in one direction only.
    OneWay, Partition, "one-way partition";
    /// How often per minute a link starts to flap: it goes down and up ten times within seconds.
    Flapping, Partition, "flapping link";
    /// The chance that a partition lasts until all faults end.
    Lasting, Partition, "partition to the end";
    /// How often per minute all messages of one node are delayed for up to 10 seconds, and then delivered at once.
    Clog, Partition, "node clogged";
    /// How often per minute the messages of several nodes are blocked, one node after the other, and then released in a
    /// different order.
    Swizzle, Partition, "nodes clogged one by one";
    /// How often per minute one node's messages are lost to some peers, delayed for up to 10 seconds to others, and
    /// delivered normally to the rest.
    Ragged, Partition, "some messages lost, some held up";

    /// How often per minute a process is killed.
    Kill, Process, "process killed";
    /// How often per minute a machine loses power, and with it an arbitrary part of its unsynced writes.
    PowerLoss, Process, "power lost";
    /// How often per minute a process crashes between executing two outputs of its node.
    CrashInActions, Process, "process killed between two actions";
    /// How often per minute power fails between two file operations while a log writes and syncs a batch.
    CrashInTurn, Process, "power lost within a turn";
    /// The chance that power fails while a node starts. It applies to every attempt to start.
    CrashInRecovery, Process, "power lost during recovery";
    /// How often per minute all machines lose power at once.
    AllDown, Process, "all nodes down at once";
    /// How often per minute a process enters a crash loop: it crashes five times within seconds.
    CrashLoop, Process, "crash loop";
    /// The chance that a node restarts with different options: segment size, snapshot threshold, hint TTL and size
    /// limit, and anti-entropy batch size.
    OtherOptions, Process, "restart with other options";
    /// The chance that a node of a new cluster starts 1 to 30 seconds late.
    Absent, Process, "node absent from a new cluster";
    /// The chance that a node of a new cluster is killed, or loses power, within its first second.
    EarlyEnd, Process, "node ended in its first second";
    /// The chance that all nodes of a run are started, and always restarted, with `--new-cluster`.
    NewClusterFlag, Process, "cluster declared new";
    /// How often per minute a process is paused, usually for less than 10 seconds and sometimes for up to 60.
    Pause, Process, "process paused";
    /// How often per minute a machine becomes 2 to 100 times slower.
    Slow, Process, "machine slow";

    /// The maximum initial clock offset in either direction, in milliseconds.
    Offset, Clock, "clock offset";
    /// The maximum clock drift in either direction, in parts per million.
    Drift, Clock, "clock drift";
    /// How often per minute a clock jumps by up to 5 seconds in either direction. It stays within 10 seconds of true
    /// time.
    Step, Clock, "clock step";
    /// How often per minute a clock freezes for a few seconds.
    Freeze, Clock, "clock frozen";
    /// How often per minute a clock jumps by up to an hour in either direction. It is corrected a few seconds later.
    Leap, Clock, "clock an hour off";
    /// How often per minute a clock gains or loses one second over ten seconds, like a leap smear but faster.
    Smear, Clock, "clock smeared";
    /// The chance that the clock of one node is in the year 2100.
    FarFuture, Clock, "clock in the year 2100";
    /// How often per minute one clock is set off by between a minute and a year, in either direction, for a few
    /// seconds.
    FarOff, Clock, "one clock far off";
    /// How often per minute a majority of clocks is set off by between a minute and a year. They are corrected together
    /// or one by one, some during a restart.
    MostFarOff, Clock, "most clocks far off";
    /// How often per minute all clocks are set off by between a minute and a year, and later corrected.
    AllFarOff, Clock, "all clocks far off";
    /// The chance that a clock goes back by seconds while its node is down.
    BackOverRestart, Clock, "clock back over a restart";

    /// How often per minute one of a machine's next file operations fails.
    IoError, Disk, "disk error";
    /// How often per minute a disk breaks: all file operations fail until the process ends.
    BrokenDisk, Disk, "disk broken";
    /// The chance that a file operation fails while a node starts.
    StartError, Disk, "disk error at start";
    /// How often per minute a disk becomes full for a few seconds.
    DiskFull, Disk, "disk full";
    /// The chance that a write and sync takes up to 5 seconds.
    SlowDisk, Disk, "slow disk";

    /// How often per minute a byte of a node's log or snapshot is corrupted while the node is down. This can destroy
    /// acknowledged writes, so a run with this fault checks fewer guarantees.
    BitRot, Rot, "bit rot";
    /// How often per minute a byte of a node's hint log is corrupted while the node is down.
    HintRot, Rot, "bit rot among hints";
    /// How often per minute a sector of a node's logs is zeroed. The last sector is spared, because that damage would
    /// look like an unfinished write.
    ZeroedSector, Rot, "sector zeroed";
    /// How often per minute a sector of a node's logs is overwritten with a copy of another sector, as by a misdirected
    /// write.
    StraySector, Rot, "sector astray";

    /// The share of requests that are conditional writes. All other requests are atomic, and nodes are at the newest
    /// level.
    Condition, Client, "request with a condition";
    /// The share of requests that list keys, in runs with conditional writes.
    List, Client, "keys listed";
    /// The share of values that expire, in runs with conditional writes. They expire within 2 s, or within 45 s if
    /// clocks are far off.
    Expiry, Client, "value that expires";
    /// The share of requests that go to hot keys with atomic updates, in runs with conditional writes.
    Update, Client, "request for a key with updates";
    /// The chance that such a request comes from a Redis client.
    Redis, Client, "request of a Redis client";
    /// The chance that a client disconnects without waiting for the response.
    Cancel, Client, "client gone";
    /// The chance that a client retries a write through another node, if its outcome is unknown. The value is the same,
    /// unless the write is atomic.
    Retry, Client, "same value written again";

    /// How often per minute a node's disk is replaced by an empty one. This happens only while all nodes count toward
    /// quorums.
    Wipe, Loss, "disk lost";
    /// The chance that a node that lost its disk is cut off from one peer, or from all, for 1 to 10 seconds. Clients
    /// can still reach it.
    LongRecovery, Loss, "recovery held up";
    /// How often per minute a node's disk is copied, or an earlier copy is put back with the restore procedure. This
    /// happens only while all nodes count toward quorums.
    OldCopy, Loss, "old copy restored";
    /// How often per minute a second process is started with the id of a running node, on a current copy of its disk,
    /// an older copy or an empty disk. Some of the node's clients reach the second process.
    SecondProcess, Loss, "second process of a node";
    /// How often per minute a node goes down, and a node of another cluster with the same id connects to its peers.
    OtherCluster, Loss, "node of another cluster";

    /// How often per minute the messages from one node to another are delayed, usually for less than a second.
    Stall, Partition, "link stalled";
    /// The maximum round trip between zones, in milliseconds. The nodes are in two to four zones, at unequal distances.
    Distance, Network, "zones far apart";
    /// How often per minute a machine fails and stays down until all faults end. At most two do.
    Outage, Process, "node down for good";
    /// For how many days one node is down. It returns while clients are still sending requests.
    LongOutage, Process, "node down for days";
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name().trim_start_matches("fault: "))
    }
}
