//! Corrupts data that is already on a simulated disk.

use std::{
    ops::Range,
    path::{Path, PathBuf},
};

use quorate_storage::{
    fault::{FaultFs, SECTOR_BYTES, last_frame},
    fs::Fs,
};

use crate::{Fault, Random};

/// The file name suffix of log segments.
const SEGMENT: &str = ".qlog";

/// Corrupts one of a machine's files as `fault` describes. Returns the file and the offset of the damage; `None` if
/// there was nothing to corrupt.
pub(crate) fn damage(
    files: &FaultFs,
    fault: Fault,
    random: &mut Random,
) -> Option<(PathBuf, usize)> {
    let log = ("/data/log", SEGMENT);
    let (dir, suffix) = match fault {
        Fault::HintRot => ("/data/hints", SEGMENT),
        Fault::BitRot if random.chance(0.2) => ("/data/snapshot", ".qsnap"),
        Fault::ZeroedSector | Fault::StraySector if random.chance(0.2) => ("/data/hints", SEGMENT),
        _ => log,
    };
    let (path, last) = pick_file(files, Path::new(dir), suffix, random)?;
    // Sector faults spare the last frame: if it vanished completely, recovery could not detect that it ever existed.
    let used = last.end;
    let sectors = last.start / sector_bytes();
    let at = match fault {
        Fault::BitRot | Fault::HintRot => {
            let at = random.index(used);
            files.tamper(&path, |bytes| bytes[at] ^= 0x55).ok()?;
            at
        }
        Fault::ZeroedSector | Fault::StraySector if sectors == 0 => return None,
        Fault::ZeroedSector => {
            let at = random.index(sectors) * sector_bytes();
            files.tamper(&path, |bytes| bytes[at..at + sector_bytes()].fill(0)).ok()?;
            at
        }
        Fault::StraySector => {
            let [from, to] = [(); 2].map(|()| random.index(sectors) * sector_bytes());
            files.tamper(&path, |bytes| bytes.copy_within(from..from + sector_bytes(), to)).ok()?;
            to
        }
        _ => unreachable!("{fault} leaves files as they are"),
    };
    Some((path, at))
}

/// Picks a random file in `dir` with this suffix. Returns its path and the range of its last frame or, for a snapshot,
/// its last nonzero byte; `None` if there is no file or it is empty.
fn pick_file(
    files: &FaultFs,
    dir: &Path,
    suffix: &str,
    random: &mut Random,
) -> Option<(PathBuf, Range<usize>)> {
    let names = files.list(dir).unwrap_or_default();
    let named: Vec<_> = names.iter().filter(|name| name.ends_with(suffix)).collect();
    if named.is_empty() {
        return None;
    }
    let path = dir.join(random.pick(&named));
    let bytes = files.contents(&path).ok()?;
    // Ignore stale frames that a recycled file still contains from its previous use.
    let number = path.file_stem().and_then(|stem| u64::from_str_radix(stem.to_str()?, 16).ok());
    let last = match number {
        Some(number) if suffix == SEGMENT => last_frame(&bytes, number)?,
        _ => {
            let end = bytes.iter().rposition(|byte| *byte != 0)? + 1;
            end - 1..end
        }
    };
    Some((path, last))
}

fn sector_bytes() -> usize {
    usize::try_from(SECTOR_BYTES).expect("a small number")
}
