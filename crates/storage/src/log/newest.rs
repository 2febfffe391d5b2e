//! The `newest` file, which records the number of the newest segment. Without it, a log that has lost its last
//! segments would look like a shorter, intact one.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

use crate::{
    fs::{File, Fs},
    log::{
        frame::checksum,
        recovery::OpenError,
        segment::FORMAT_VERSION,
        space::{SpaceError, sync_log_dir},
    },
};

/// The newest segment that frames have been, or were about to be, written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Newest {
    /// The segment number, or 0 if there is no segment yet.
    pub(crate) number: u64,
    /// The sequence number of its first frame.
    pub(crate) first_seq: u64,
}

const MAGIC: [u8; 8] = *b"QUORNEW\n";
const RECORD_LEN: usize = 36;
const CRC_OFFSET: usize = RECORD_LEN - 4;

/// The spacing of the file's two records. Each has its own sector, so that writing one cannot tear
/// the other.
const SECTOR_BYTES: u64 = 512;

impl Newest {
    const NONE: Newest = Newest { number: 0, first_seq: 1 };

    fn encode(&self) -> [u8; RECORD_LEN] {
        let mut bytes = [0; RECORD_LEN];
        bytes[0..8].copy_from_slice(&MAGIC);
        bytes[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.number.to_le_bytes());
        bytes[24..CRC_OFFSET].copy_from_slice(&self.first_seq.to_le_bytes());
        let crc = checksum(0, &bytes[..CRC_OFFSET]);
        bytes[CRC_OFFSET..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }

    /// Parses a record. Returns `None` if it is missing or damaged, and `Err` with its format version if that is
    /// unsupported.
    fn decode(bytes: &[u8; RECORD_LEN]) -> Option<Result<Self, u32>> {
        let word = |at: usize| {
            u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
        };
        let long = |at: usize| u64::from(word(at)) | u64::from(word(at + 4)) << 32;
        if bytes[..8] != MAGIC || checksum(0, &bytes[..CRC_OFFSET]) != word(CRC_OFFSET) {
            return None;
        }
        match word(8) {
            FORMAT_VERSION => Some(Ok(Self { number: long(16), first_seq: long(24).max(1) })),
            version => Some(Err(version)),
        }
    }

    /// Returns the record's file offset. Records alternate between two sectors, so a failed or torn write leaves the
    /// previous one intact.
    fn offset(&self) -> u64 {
        self.number % 2 * SECTOR_BYTES
    }
}

/// The file `newest` of a log.
pub(crate) struct NewestFile {
    path: PathBuf,
    file: Option<Arc<dyn File>>,
    /// The segment number of the last record that this process synced. Records written by an earlier process may not
    /// be synced.
    synced: u64,
}

impl NewestFile {
    /// Opens the file in `dir`, if it exists, and reads the newer of its two records.
    pub(crate) fn open(fs: &dyn Fs, dir: &Path) -> Result<(Self, Newest), OpenError> {
        let path = dir.join("newest");
        let mut newest = Newest::NONE;
        let file = match fs.open(&path) {
            Ok(file) => Some(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => return Err(OpenError::io("open", &path)(error)),
        };
        for offset in [0, SECTOR_BYTES] {
            let Some(file) = &file else { break };
            let mut bytes = [0; RECORD_LEN];
            file.read_at(&mut bytes, offset).map_err(OpenError::io("read", &path))?;
            match Newest::decode(&bytes) {
                Some(Ok(found)) if found.number > newest.number => newest = found,
                Some(Err(found)) => {
                    let path = path.display().to_string();
                    return Err(OpenError::Version { path, found, supported: FORMAT_VERSION });
                }
                _ => {}
            }
        }
        Ok((Self { path, file, synced: 0 }, newest))
    }

    /// Returns the offsets of damaged or missing records. `last` is the newest segment that has frames.
    pub(crate) fn bad_records(fs: &dyn Fs, dir: &Path, last: u64) -> Result<Vec<u64>, OpenError> {
        let (opened, newest) = Self::open(fs, dir)?;
        let mut bad = Vec::new();
        let last = last.max(newest.number);
        let other = if last == 0 { 1 } else { last - 1 };
        for (number, must_be_there) in [(last, last > 0), (other, last > 1)] {
            let offset = Newest { number, first_seq: 1 }.offset();
            let mut bytes = [0; RECORD_LEN];
            if let Some(file) = &opened.file {
                file.read_at(&mut bytes, offset).map_err(OpenError::io("read", &opened.path))?;
            }
            let is_written = must_be_there || bytes != [0; RECORD_LEN];
            if is_written && Newest::decode(&bytes).is_none() {
                bad.push(offset);
            }
        }
        Ok(bad)
    }

    /// Writes and syncs a record, unless it is already synced.
    pub(crate) fn record(
        &mut self,
        fs: &dyn Fs,
        dir: &Path,
        newest: Newest,
    ) -> Result<(), SpaceError> {
        if newest.number <= self.synced {
            return Ok(());
        }
        let file = match &self.file {
            Some(file) => file.clone(),
            None => {
                let file = fs.create(&self.path)?;
                file.avoid_copy_on_write();
                file
            }
        };
        file.write_at(&newest.encode(), newest.offset())?;
        // If this fails on a full disk, a retry rewrites the record before syncing again.
        file.sync_data().map_err(SpaceError::of_sync)?;
        if self.file.is_none() {
            sync_log_dir(fs, dir)?;
            self.file = Some(file);
        }
        self.synced = newest.number;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fault::{Fault, FaultFs, FaultKind};

    const DIR: &str = "/";

    fn found(fs: &FaultFs) -> Newest {
        NewestFile::open(fs, DIR.as_ref()).unwrap().1
    }

    fn recorded(numbers: std::ops::RangeInclusive<u64>) -> (FaultFs, NewestFile) {
        let fs = FaultFs::new();
        let (mut file, _) = NewestFile::open(&fs, DIR.as_ref()).unwrap();
        for number in numbers {
            file.record(&fs, DIR.as_ref(), newest(number)).unwrap();
        }
        (fs, file)
    }

    fn newest(number: u64) -> Newest {
        Newest { number, first_seq: number * 10 }
    }

    #[test]
    fn the_last_record_counts() {
        assert_eq!(found(&FaultFs::new()), Newest::NONE);
        for last in 1..5 {
            assert_eq!(found(&recorded(1..=last).0), newest(last));
        }
    }

    #[test]
    fn a_failed_or_damaged_record_leaves_the_one_before() {
        for kind in [FaultKind::Io, FaultKind::ShortWrite, FaultKind::NoSpace] {
            let (fs, mut file) = recorded(1..=6);
            let at = fs.operations();
            fs.set_fault(Some(Fault { at, kind, sticky: false, seed: 0 }));
            file.record(&fs, DIR.as_ref(), newest(7)).unwrap_err();
            assert_eq!(found(&fs), newest(6));
            file.record(&fs, DIR.as_ref(), newest(7)).unwrap();
            assert_eq!(found(&fs), newest(7));
        }
        let (fs, _) = recorded(1..=7);
        for bit in 0..RECORD_LEN * 8 {
            let fs = fs.fork();
            fs.tamper("/newest".as_ref(), |bytes| bytes[512 + bit / 8] ^= 1 << (bit % 8)).unwrap();
            assert_eq!(found(&fs), newest(6), "bit {bit}");
        }
    }

    #[test]
    fn the_format_is_frozen() {
        let bytes = Newest { number: 3, first_seq: 258 }.encode();
        assert_eq!(bytes[..16], *b"QUORNEW\n\x02\0\0\0\0\0\0\0");
        assert_eq!(bytes[16..32], [3, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(bytes[32..], [179, 199, 148, 33]);
        assert_eq!(Newest::decode(&bytes), Some(Ok(Newest { number: 3, first_seq: 258 })));
    }
}
