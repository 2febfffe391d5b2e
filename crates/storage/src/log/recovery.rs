//! Log recovery: replays all valid frames, and reports the ones that were lost.
//!
//! An invalid frame has one of two causes. If power failed before its sync finished, it was never acknowledged, and
//! the tail of the log is truncated. If the device corrupted it after it was synced, it is damage, which is skipped
//! and reported.
//!
//! Later frames tell the two cases apart. Each frame records the last sequence number that was synced before it was
//! written. A valid frame after an invalid one therefore either proves that the invalid one was synced, or is itself
//! a remnant of the same torn batch. A segment is fully synced before the next one is started, so every invalid frame
//! in an older segment is damage. So is one that a snapshot covers.

mod files;
mod look_ahead;
mod walk;

use std::{io, path::Path, sync::Arc};

use quorate_planted::planted;

use self::{
    files::{Files, Item, Segment},
    walk::{Start, Walk},
};
use crate::{
    fs::{File, Fs},
    log::{
        newest::{Newest, NewestFile},
        queue::LogAddress,
        released::{Released, ReleasedFile, Run},
        segment::{DATA_OFFSET, index, segment_path},
        segments::Slot,
    },
};

/// A frame read from the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The frame's sequence number, starting at 1.
    pub seq: u64,
    /// The frame type that was passed when it was submitted.
    pub kind: u8,
    /// The payload.
    pub payload: &'a [u8],
    /// The frame's address.
    pub place: LogAddress,
    /// The frame's size, including header and padding.
    pub bytes: u32,
}

/// The result of recovering a log when it is opened.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovery {
    /// The number of frames replayed.
    pub frames: u64,
    /// The last sequence number in use, or 0 in a new log.
    pub last_seq: u64,
    /// The number of bytes discarded from the end of the log. The cause was either an interrupted
    /// write or damage in the last synced batch. Recovery cannot tell which, because only a later
    /// frame would record what had been synced.
    pub truncated_bytes: u64,
    /// Regions that were synced but cannot be read. They stay in the log until their segment is recycled.
    pub damages: Vec<Damage>,
}

/// A region of a log that was synced but can no longer be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The segment number. The file is named after it, in hexadecimal.
    pub segment: u64,
    /// The byte offset in the file. Recovery saves a copy of the region in the log's directory as
    /// `damaged-<segment>-<offset>`.
    pub offset: u64,
    /// The length in bytes, or 0 if the file ends at `offset` or is missing.
    pub len: u64,
    /// The first sequence number that was lost.
    pub first_seq: u64,
    /// The last sequence number that was lost, or less than `first_seq` if no frame is known to be lost. At the end
    /// of the log the extent is unknown: any number of frames from `first_seq` on may be lost.
    pub last_seq: u64,
}

impl Damage {
    /// Whether this region extends to the end of `segment`.
    fn reaches(&self, segment: &Segment) -> bool {
        self.segment == segment.number && self.offset + self.len >= segment.window.size()
    }
}

/// An error from opening a log.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// A file system operation failed.
    #[error("cannot {doing} {path}")]
    Io {
        /// The operation that failed, such as `read`.
        doing: &'static str,
        /// The file or directory.
        path: String,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A file has an unsupported format version.
    #[error("{path} has format version {found}, this program reads and writes version {supported}")]
    Version {
        /// The file.
        path: String,
        /// The version in the file.
        found: u32,
        /// The only version that this code supports.
        supported: u32,
    },
}

impl OpenError {
    pub(crate) fn io(doing: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.display().to_string();
        move |source| OpenError::Io { doing, path, source }
    }
}

/// The state of a log after recovery. Every replayed frame is durable, and no stale frame follows the last one.
pub(crate) struct Recovered {
    pub(crate) report: Recovery,
    /// The segments, oldest first.
    pub(crate) segments: Vec<Slot>,
    pub(crate) active: Option<Active>,
    /// The newest segment that is known to have existed.
    pub(crate) newest: Newest,
    pub(crate) newest_file: NewestFile,
    /// The released segments, if a valid record of them exists.
    pub(crate) released: Option<Released>,
    pub(crate) released_file: ReleasedFile,
    /// Released segments whose files still exist.
    pub(crate) leftovers: Vec<u64>,
    pub(crate) spares: Vec<u64>,
}

/// The last segment, and how far it has been written.
pub(crate) struct Active {
    pub(crate) file: Arc<dyn File>,
    pub(crate) head: u64,
    pub(crate) end: u64,
    /// Whether appending to this segment is forbidden. That is the case if the frames after the
    /// write position prove that the damaged ones had been synced, because appending would
    /// overwrite that evidence.
    pub(crate) sealed: bool,
}

/// The callback that receives recovered frames.
pub(crate) enum Replay<'a> {
    /// Receives all frames in order.
    InOrder(&'a mut dyn FnMut(Frame<'_>)),
    /// Receives frames from this many threads in parallel, in order within each segment.
    BySegment(usize, &'a (dyn Fn(Frame<'_>) + Sync)),
}

/// The subset of the log's options that recovery uses.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RecoverOptions {
    pub(crate) max_payload_bytes: u64,
    /// Frames up to this sequence number are not replayed.
    pub(crate) replay_after: u64,
    /// The caller knows that the frames up to this sequence number were synced, even if no later frame shows it.
    pub(crate) known_synced: u64,
    /// The maximum number of files to keep open, in addition to the newest.
    pub(crate) max_open_files: usize,
}

/// A callback that runs before recovery destroys evidence of damage that a later recovery would otherwise find. It
/// may be called more than once. If it fails, opening the log fails.
pub(crate) type BeforeLoss<'a> = &'a mut dyn FnMut() -> io::Result<()>;

/// Reads the log in `dir`, passes each valid frame after `replay_after` to `replay`, and repairs the tail.
pub(crate) fn recover(
    fs: &dyn Fs,
    dir: &Path,
    options: RecoverOptions,
    replay: &mut Replay<'_>,
    before_cut: BeforeLoss<'_>,
) -> Result<Recovered, OpenError> {
    let (newest_file, recorded) = NewestFile::open(fs, dir)?;
    let (released_file, released) = ReleasedFile::open(fs, dir)?;
    let files = Files::list(fs, dir, options, released.as_ref(), recorded)?;
    let walks = match replay {
        Replay::BySegment(threads, each) if *threads > 1 => files.walk_many(*threads, *each)?,
        _ => Vec::new(),
    };
    let mut walks = walks.into_iter().peekable();
    let mut in_order = |frame: Frame<'_>| match replay {
        Replay::InOrder(each) => each(frame),
        Replay::BySegment(_, each) => each(frame),
    };

    let mut reader = Reader {
        report: Recovery::default(),
        recorded,
        expected: released.as_ref().map(|released| released.first_seq),
        proven: 0,
        last: released.as_ref().map(|released| released.oldest - 1),
    };
    let mut segments = Vec::new();
    let mut active = None;
    for at in 0..files.items.len() {
        let limit = files.limit(at);
        let is_last = at + 1 == files.items.len();
        if let Item::Released(run) = &files.items[at] {
            reader.pass(run);
            continue;
        }
        let is_known = files.is_known(at);
        let mut segment = files.open(at)?;
        let start = reader.enter(&mut segment);
        let first_seq = reader.expected.unwrap_or(1);
        let known = reader.report.damages.len();
        let mut walk = match walks.next_if(|(number, _)| *number == segment.number) {
            Some((_, walk)) => walk,
            None if is_known => Walk::over(&segment, reader.expected, limit),
            None => Walk::run(&mut segment, start, reader.expected, limit, options, &mut in_order),
        };
        reader.take(&mut walk);
        if segment.is_cut() {
            walk.damaged = true;
            // Report the truncation unless the missing frames have already been reported.
            if reader.report.damages[known..].iter().all(|damage| !damage.reaches(&segment)) {
                reader.cut(&segment, walk.head);
            }
        }
        segments.push(Slot {
            used_bytes: walk.head,
            end_seq: reader.expected.unwrap_or(first_seq).max(first_seq),
            file: files.kept(at),
            is_filled: false,
            ..Slot::new(segment.number, first_seq, segment.file.clone())
        });
        if is_last {
            active = Some(reader.mend(dir, segment, &walk, before_cut)?);
        }
    }
    let last = reader.last.unwrap_or(0);
    let mut newest = recorded;
    if last > recorded.number {
        let its = segments.last().filter(|slot: &&Slot| slot.number == last);
        let first_seq = its.map_or(reader.expected, |slot| Some(slot.first_seq)).unwrap_or(1);
        newest = Newest { number: last, first_seq };
        if last > recorded.number + 1 {
            // A segment is recorded in `newest` before it gets frames. So that record was lost, and later segments
            // may be lost too.
            reader.lost(last + 1, first_seq);
        }
    } else if last < recorded.number {
        // If nothing is known about older segments, they may have been released, so do not report them.
        reader.lost(reader.last.map_or(recorded.number, |last| last + 1), recorded.first_seq);
        active = None;
    }
    let mut report = reader.report;
    report.last_seq = reader.expected.map_or(0, |expected| expected - 1);
    for damage in &report.damages {
        keep_copy(fs, dir, damage);
    }
    let Files { leftovers, spares, .. } = files;
    Ok(Recovered {
        report,
        segments,
        active,
        newest,
        newest_file,
        released,
        released_file,
        leftovers,
        spares,
    })
}

struct Reader {
    report: Recovery,
    recorded: Newest,
    /// The next expected sequence number, once it is known.
    expected: Option<u64>,
    /// The highest sequence number that the data read so far proves was synced.
    proven: u64,
    /// The number of the last segment processed, if any.
    last: Option<u64>,
}

impl Reader {
    /// Skips a run of released segments.
    fn pass(&mut self, run: &Run) {
        self.missing(*run.numbers.start(), run.first_seq);
        self.expected = self.expected.max(Some(run.end_seq));
        // A segment is fully synced before it is released.
        self.proven = self.proven.max(run.end_seq - 1);
        self.last = Some(*run.numbers.end());
    }

    /// Reports any frames or files that are missing before segment `number`, which starts at `first_seq`.
    fn missing(&mut self, number: u64, first_seq: u64) {
        let expected = self.expected.unwrap_or(first_seq);
        let file_missing = self.last.is_some_and(|last| number > last + 1);
        if expected < first_seq || (expected == first_seq && file_missing) {
            let segment = self.last.map_or(number, |last| (last + 1).min(number));
            let last_seq = first_seq - 1;
            self.damage(Damage { segment, offset: 0, len: 0, first_seq: expected, last_seq });
        }
    }

    /// Adds the results of reading one segment to the report.
    fn take(&mut self, walk: &mut Walk) {
        self.report.frames += walk.frames;
        self.expected = walk.expected;
        self.proven = self.proven.max(walk.proven);
        for damage in std::mem::take(&mut walk.damages) {
            self.damage(damage);
        }
    }

    /// Reports anything that is missing before the first frame of `segment`, and returns where to start reading.
    fn enter(&mut self, segment: &mut Segment) -> Start {
        let start = self.start(segment);
        self.last = Some(segment.number);
        start
    }

    fn start(&mut self, segment: &mut Segment) -> Start {
        let Some(header) = segment.header else {
            // Damage to the header alone loses no frames.
            let len = segment.window.size().min(DATA_OFFSET);
            if segment.number == 1 {
                self.expected = self.expected.or(Some(1));
            } else if segment.number == self.recorded.number {
                self.expected = self.expected.or(Some(self.recorded.first_seq));
            }
            let next = self.expected.unwrap_or(1);
            self.damage(Damage {
                segment: segment.number,
                offset: 0,
                len,
                first_seq: next,
                last_seq: next - 1,
            });
            let found = if self.expected.is_none() { segment.first_frame() } else { None };
            if let Some((offset, seq)) = found {
                self.expected = Some(seq);
                if offset > DATA_OFFSET {
                    let len = offset - DATA_OFFSET;
                    let number = segment.number;
                    self.damage(Damage {
                        segment: number,
                        offset: DATA_OFFSET,
                        len,
                        first_seq: seq,
                        last_seq: seq - 1,
                    });
                }
                return Start { offset, damaged: true };
            }
            return Start { offset: DATA_OFFSET, damaged: true };
        };
        self.missing(segment.number, header.first_seq);
        let expected = self.expected.unwrap_or(header.first_seq);
        let mut damaged = false;
        if expected > header.first_seq {
            // This segment's sequence numbers overlap those of the previous one.
            let len = segment.window.size();
            let number = segment.number;
            self.damage(Damage {
                segment: number,
                offset: 0,
                len,
                first_seq: expected,
                last_seq: expected - 1,
            });
            damaged = true;
        }
        self.expected = Some(expected.max(header.first_seq));
        self.proven = self.proven.max(header.first_seq - 1);
        Start { offset: DATA_OFFSET, damaged }
    }

    /// Reports that the log's last segments, from number `segment` on, are missing. The newest one is known to have
    /// started at `first_seq`.
    fn lost(&mut self, segment: u64, first_seq: u64) {
        let next = self.expected.unwrap_or(first_seq);
        let after = next.max(first_seq);
        self.damage(Damage { segment, offset: 0, len: 0, first_seq: next, last_seq: after - 1 });
        self.expected = Some(after);
    }

    /// Reports a truncated segment file whose valid frames end at `head`.
    fn cut(&mut self, segment: &Segment, head: u64) {
        let size = segment.window.size();
        let next = self.expected.unwrap_or(1);
        let offset = head.min(size);
        self.damage(Damage {
            segment: segment.number,
            offset,
            len: size - offset,
            first_seq: next,
            last_seq: next - 1,
        });
    }

    fn damage(&mut self, damage: Damage) {
        planted!(CorruptFrameSkipped, return);
        self.report.damages.push(damage);
    }

    /// Prepares the last segment for appending: makes its frames durable, and erases any torn write after them.
    fn mend(
        &mut self,
        dir: &Path,
        segment: Segment,
        tail: &Walk,
        before_cut: BeforeLoss<'_>,
    ) -> Result<Active, OpenError> {
        let path = segment_path(dir, segment.number);
        let io = || OpenError::io("repair", &path);
        let mut dirty = false;
        // An earlier process may have exited after a failed sync. These frames may then exist only in the page cache,
        // marked clean, where no sync would write them. Rewriting them marks them dirty again.
        let last = self.expected.map_or(0, |expected| expected - 1);
        if last > self.proven {
            let from = tail.checkpoints.iter().rev().find(|(seq, _)| *seq <= self.proven + 1);
            let mut offset = from.map_or(DATA_OFFSET, |(_, offset)| *offset);
            let mut buf = vec![0; index((tail.head - offset).min(1 << 20))];
            while offset < tail.head {
                let len = index((tail.head - offset).min(buf.len() as u64));
                let count = segment.file.read_at(&mut buf[..len], offset).map_err(io())?;
                if count < len {
                    return Err(io()(io::ErrorKind::UnexpectedEof.into()));
                }
                segment.file.write_at(&buf[..len], offset).map_err(io())?;
                offset += len as u64;
            }
            dirty = true;
        }
        self.report.truncated_bytes = tail.remains_end - tail.head;
        // A read error may be temporary, and acknowledged frames may follow the head. So do not truncate or overwrite
        // anything, unless the end of the file is readable, which indicates an isolated bad spot.
        if segment.window.unreadable_bytes() > 0 && (!tail.damaged || !segment.ends_readable()) {
            return Err(io()(io::Error::other(
                "the end of the log cannot be read, so it was not truncated; check the disk",
            )));
        }
        if tail.remains_end > tail.head {
            before_cut().map_err(io())?;
        }
        let mut is_torn = tail.remains_end > tail.head && !tail.damaged;
        planted!(TornTailKept, is_torn = false);
        if is_torn {
            let zeros = vec![0; index((tail.remains_end - tail.head).min(1 << 20))];
            let mut offset = tail.head;
            while offset < tail.remains_end {
                let len = index((tail.remains_end - offset).min(zeros.len() as u64));
                segment.file.write_at(&zeros[..len], offset).map_err(io())?;
                offset += len as u64;
            }
            dirty = true;
        }
        if dirty {
            segment.file.sync_data().map_err(io())?;
        }
        let mut head = tail.head;
        planted!(TornTailKept, {
            if !tail.damaged {
                head = tail.remains_end.next_multiple_of(8);
            }
        });
        Ok(Active { file: segment.file, head, end: segment.window.size(), sealed: tail.damaged })
    }
}

/// Saves a copy of the damaged bytes for the operator. This is only a convenience, so errors are ignored.
fn keep_copy(fs: &dyn Fs, dir: &Path, damage: &Damage) {
    let path = dir.join(format!("damaged-{:016x}-{}", damage.segment, damage.offset));
    if damage.len == 0 || fs.open(&path).is_ok() {
        return;
    }
    let copy = || -> io::Result<()> {
        let from = fs.open(&segment_path(dir, damage.segment))?;
        let to = fs.create(&path)?;
        let mut buf = vec![0; index(damage.len.min(1 << 20))];
        let mut done = 0;
        while done < damage.len {
            let len = index((damage.len - done).min(buf.len() as u64));
            let count = from.read_at(&mut buf[..len], damage.offset + done)?;
            to.write_at(&buf[..count], done)?;
            if count < len {
                break;
            }
            done += count as u64;
        }
        to.sync_data()?;
        fs.sync_dir(dir)
    };
    let _ = copy();
}
