//! Reads frames from the log: a single frame by address, or the frames of a segment in order.

use std::{io, ops::Range, sync::Arc};

use quorate_planted::planted;

use crate::{
    fs::File,
    log::{
        Log,
        frame::{FrameHeader, HEADER_BYTES, checksum, frame_bytes},
        page_cache::ReadMode,
        queue::LogAddress,
        recovery::{Damage, Frame},
        segment::{DATA_OFFSET, Window, epoch, index},
    },
};

/// An error from reading a frame.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// There is no valid frame of the expected size at this address. If one was written, the device has corrupted it.
    #[error("the frame is damaged")]
    Damaged,
    /// The segment file that held the frame has been deleted or recycled. If the frame was still
    /// needed, compaction has copied it elsewhere.
    #[error("the segment has been released")]
    Gone,
    /// The read failed. It may succeed later.
    #[error("the frame cannot be read")]
    Io(#[from] io::Error),
}

/// The result of [`Log::walk`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Walked {
    /// The offset at which to continue, or `None` at the end of the segment.
    pub next_offset: Option<u64>,
    /// The unreadable regions. A region may extend beyond the part that was requested.
    pub damages: Vec<Damage>,
}

impl Log {
    /// Reads the frame at `place`, whose total size is `bytes`, replacing the contents of `buf`. Returns the frame's
    /// kind and the range of its payload in `buf`.
    ///
    /// This does one file read, and never waits for a write or sync. The frame must have been reported as written, or
    /// found during recovery.
    ///
    /// # Errors
    /// See [`ReadError`].
    pub fn read(
        &self,
        place: LogAddress,
        bytes: u32,
        buf: &mut Vec<u8>,
    ) -> Result<(u8, Range<usize>), ReadError> {
        self.read_with(ReadMode::Blocking, place, bytes, buf)
    }

    /// Like [`Self::read`], but waits for the device only if `mode` allows it.
    pub(crate) fn read_with(
        &self,
        mode: ReadMode,
        place: LogAddress,
        bytes: u32,
        buf: &mut Vec<u8>,
    ) -> Result<(u8, Range<usize>), ReadError> {
        let read = self.file_of(place, bytes, mode).and_then(|file| {
            let read_at =
                |buf: &mut [u8], offset| self.segments.page_cache.read(&*file, buf, offset, mode);
            read_frame(read_at, place, bytes, buf)
        });
        read.map_err(|error| self.explain(error, place))
    }

    /// Like [`Self::read`], but reads at most the first `most` bytes of the frame. The payload checksum is verified
    /// only if that covers the whole frame.
    pub(crate) fn read_head(
        &self,
        place: LogAddress,
        bytes: u32,
        most: u32,
        buf: &mut Vec<u8>,
    ) -> Result<(u8, Range<usize>), ReadError> {
        if bytes <= most {
            return self.read(place, bytes, buf);
        }
        let read = self.file_of(place, bytes, ReadMode::Blocking).and_then(|file| {
            buf.resize(index(most.into()), 0);
            if file.read_at(buf, place.offset)? < buf.len() {
                return Err(ReadError::Damaged);
            }
            let header = buf.first_chunk().ok_or(ReadError::Damaged)?;
            let header = FrameHeader::decode(header, epoch(place.segment));
            let header = header.filter(|it| frame_bytes(it.len.into()) == u64::from(bytes));
            Ok((header.ok_or(ReadError::Damaged)?.kind, HEADER_BYTES..buf.len()))
        });
        read.map_err(|error| self.explain(error, place))
    }

    /// Replaces the error of a read if its file may have been recycled for another segment in the meantime.
    fn explain(&self, error: ReadError, place: LogAddress) -> ReadError {
        if self.segments.has(place.segment) { error } else { ReadError::Gone }
    }

    fn file_of(
        &self,
        place: LogAddress,
        bytes: u32,
        mode: ReadMode,
    ) -> Result<Arc<dyn File>, ReadError> {
        if u64::from(bytes) > frame_bytes(self.max_payload_bytes()) {
            return Err(ReadError::Damaged);
        }
        self.segments.file_for(place.segment, mode)?.ok_or(ReadError::Gone)
    }

    /// Calls `each` with every frame of a sealed segment (one that is no longer written to), in
    /// order. The file is read in large chunks.
    ///
    /// Starts at `from_offset`, which must be 0 or the `next_offset` of a previous call. Stops
    /// after about `max_bytes`, but always reads at least one frame.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the segment no longer exists, [`io::ErrorKind::InvalidInput`] if it is still
    /// being written, or an error from opening it. Unreadable data is reported as damage, not as an error.
    pub fn walk(
        &self,
        segment: u64,
        from_offset: u64,
        max_bytes: u64,
        each: &mut dyn FnMut(Frame<'_>),
    ) -> io::Result<Walked> {
        let bounds = self.segments.with(|slots| {
            let (_newest, sealed) = slots.split_last()?;
            let slot = sealed.iter().find(|slot| slot.number == segment)?;
            Some((slot.first_seq, slot.end_seq))
        });
        let Some((first_seq, end_seq)) = bounds else {
            let is_newest = self.segments.has(segment);
            return Err(if is_newest {
                io::ErrorKind::InvalidInput.into()
            } else {
                io::ErrorKind::NotFound.into()
            });
        };
        let file = self.segments.file(segment)?.ok_or(io::ErrorKind::NotFound)?;
        let mut walk = Walk::open(file, segment, self.max_payload_bytes(), first_seq..end_seq)?;
        let walked = walk.run(from_offset, max_bytes, each);
        // Apparent damage may just mean that the file was recycled for another segment during the walk.
        if !walked.damages.is_empty() && !self.segments.has(segment) {
            return Err(io::ErrorKind::NotFound.into());
        }
        Ok(walked)
    }
}

/// Reads and verifies the frame at `place`, whose total size is `bytes`, into `buf`. `read_at` reads its segment
/// file like [`File::read_at`].
pub(crate) fn read_frame(
    read_at: impl FnOnce(&mut [u8], u64) -> io::Result<usize>,
    place: LogAddress,
    bytes: u32,
    buf: &mut Vec<u8>,
) -> Result<(u8, Range<usize>), ReadError> {
    let len = index(bytes.into());
    if len < HEADER_BYTES {
        return Err(ReadError::Damaged);
    }
    buf.resize(len, 0);
    if read_at(buf, place.offset)? < len {
        return Err(ReadError::Damaged);
    }
    let epoch = epoch(place.segment);
    let (header, rest) = buf.split_first_chunk().ok_or(ReadError::Damaged)?;
    let header = FrameHeader::decode(header, epoch).ok_or(ReadError::Damaged)?;
    if frame_bytes(u64::from(header.len)) != u64::from(bytes) {
        return Err(ReadError::Damaged);
    }
    let payload = &rest[..index(header.len.into())];
    let mut is_intact = checksum(epoch, payload) == header.payload_crc;
    planted!(CorruptFrameServed, is_intact = true);
    if !is_intact {
        return Err(ReadError::Damaged);
    }
    Ok((header.kind, HEADER_BYTES..HEADER_BYTES + payload.len()))
}

struct Walk {
    segment: u64,
    /// The range of sequence numbers in the segment.
    seqs: Range<u64>,
    window: Window,
    damages: Vec<Damage>,
}

impl Walk {
    fn open(
        file: Arc<dyn File>,
        segment: u64,
        max_payload_bytes: u64,
        seqs: Range<u64>,
    ) -> io::Result<Self> {
        let window = Window::open(file, segment, max_payload_bytes)?;
        Ok(Self { segment, seqs, window, damages: Vec::new() })
    }

    fn run(&mut self, from_offset: u64, max_bytes: u64, each: &mut dyn FnMut(Frame<'_>)) -> Walked {
        self.window.limit_reads(max_bytes);
        let mut offset = from_offset.max(DATA_OFFSET);
        let until = offset.saturating_add(max_bytes.max(1));
        // When resuming mid-segment, take the sequence number from the first frame. A walk always resumes at a valid
        // frame.
        let mut expected = (offset == DATA_OFFSET).then_some(self.seqs.start);
        let mut next_offset = None;
        while expected.is_none_or(|seq| seq < self.seqs.end) {
            let found = self.good_frame(offset, expected);
            let Some((at, header)) = found.or_else(|| self.good_frame_behind(offset, expected))
            else {
                self.damage(offset, self.window.size(), expected, self.seqs.end);
                break;
            };
            if at > offset {
                self.damage(offset, at, expected, header.seq);
            } else if at >= until {
                next_offset = Some(at);
                break;
            }
            let place = LogAddress { segment: self.segment, offset: at };
            let payload = self.window.bytes(at + HEADER_BYTES as u64, u64::from(header.len));
            let payload = payload.expect("the payload was just verified");
            let bytes = header.frame_bytes();
            each(Frame { seq: header.seq, kind: header.kind, payload, place, bytes });
            offset = at + u64::from(bytes);
            expected = Some(header.seq + 1);
        }
        Walked { next_offset, damages: std::mem::take(&mut self.damages) }
    }

    fn good_frame(&mut self, offset: u64, expected: Option<u64>) -> Option<(u64, FrameHeader)> {
        let header = self.window.header(offset)?;
        let fits = match expected {
            Some(expected) => header.seq == expected,
            None => self.seqs.contains(&header.seq),
        };
        (fits && self.window.payload(offset, &header).is_some()).then_some((offset, header))
    }

    /// Finds the first valid frame after the bad one at offset `bad` whose sequence number is plausible there.
    fn good_frame_behind(&mut self, bad: u64, expected: Option<u64>) -> Option<(u64, FrameHeader)> {
        let (least, from) = match expected {
            Some(expected) => (expected + 1, bad),
            None => (self.seqs.start, DATA_OFFSET),
        };
        let mut offset = bad;
        let mut step = match self.window.header(bad) {
            Some(header) => u64::from(header.frame_bytes()),
            None => 8,
        };
        loop {
            offset += step;
            if offset + HEADER_BYTES as u64 > self.window.size() {
                return None;
            }
            step = 8;
            let Some(header) = self.window.header(offset) else { continue };
            // If the gap is too small to hold the skipped frames, these bytes are part of a payload that only looks
            // like a frame.
            let room = (offset - from) / HEADER_BYTES as u64;
            let fits = (least..self.seqs.end).contains(&header.seq) && header.seq - least <= room;
            if self.window.payload(offset, &header).is_some() {
                if fits {
                    return Some((offset, header));
                }
                step = u64::from(header.frame_bytes());
            }
        }
    }

    fn damage(&mut self, from: u64, to: u64, expected: Option<u64>, next_seq: u64) {
        self.damages.push(Damage {
            segment: self.segment,
            offset: from,
            len: to.saturating_sub(from),
            first_seq: expected.unwrap_or(self.seqs.start),
            last_seq: next_seq - 1,
        });
    }
}
