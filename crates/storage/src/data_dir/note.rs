//! Notes: small, checksummed text files in a data directory whose loss a node can tolerate.
//!
//! A note is the line `quorate NAME 1`, lines with its fields, and a line with the CRC of everything before it. Each note has
//! its own file, which older versions ignore. A missing or damaged file reads as `None`.

mod addresses;
mod cluster;
mod level;
mod scrub;

use std::{io, path::Path, str::Lines};

pub use addresses::AddressNote;
pub use cluster::ClusterNote;
pub use level::LevelNote;
pub use scrub::ScrubNote;

use crate::{
    fs::{Fs, read_text, write_anew},
    log::frame::checksum,
};

/// The part of the format that differs between notes.
trait Note: Sized {
    /// The file name, which is also in the first line.
    const NAME: &str;

    /// The lines between the first line and the checksum, each with its newline.
    fn fields(&self) -> String;

    /// Parses those lines. It may be lenient, because [`decode`] only accepts text that encodes back to itself.
    fn parse(lines: Lines<'_>) -> Option<Self>;
}

fn read<N: Note>(fs: &dyn Fs, dir: &Path) -> Option<N> {
    try_read(fs, dir).ok()?
}

fn try_read<N: Note>(fs: &dyn Fs, dir: &Path) -> io::Result<Option<N>> {
    Ok(read_text(fs, &dir.join(N::NAME))?.and_then(|text| decode(&text)))
}

fn write<N: Note>(note: &N, fs: &dyn Fs, dir: &Path) -> io::Result<()> {
    write_anew(fs, &dir.join(N::NAME), &encode(note))
}

fn encode<N: Note>(note: &N) -> String {
    let text = format!("quorate {} 1\n{}", N::NAME, note.fields());
    let crc = checksum(0, text.as_bytes());
    format!("{text}crc32 {crc:08x}\n")
}

fn decode<N: Note>(text: &str) -> Option<N> {
    let (_, rest) = text.split_once('\n')?;
    // The comparison also checks the first line and the checksum.
    N::parse(rest.lines()).filter(|note| encode(note) == text)
}

#[cfg(test)]
mod tests {
    use std::fmt::Debug;

    use super::*;
    use crate::fault::FaultFs;

    /// Checks that a note is read back, and that a missing, changed or truncated file is `None`. Returns the text of the file.
    fn round_trip<N: Note + Debug + PartialEq>(note: N, file_name: &str) -> String {
        let fs = FaultFs::new();
        let dir = Path::new("/data");
        fs.create_dir_all(dir).unwrap();
        assert_eq!(read::<N>(&fs, dir), None);
        write(&note, &fs, dir).unwrap();
        assert_eq!(read(&fs, dir), Some(note));
        let text = read_text(&fs, &dir.join(file_name)).unwrap().unwrap();
        for at in 0..text.len() {
            let mut bytes = text.clone().into_bytes();
            bytes[at] ^= 1;
            let changed = String::from_utf8(bytes).unwrap();
            assert_eq!(decode::<N>(&changed), None, "{changed}");
            assert_eq!(decode::<N>(&text[..at]), None);
        }
        text
    }

    #[test]
    fn the_cluster_note_has_its_documented_format_and_detects_damage() {
        for (is_confirmed, status) in [(false, "provisional"), (true, "confirmed")] {
            let text = round_trip(ClusterNote { id: 0x5f0c_21aa, is_confirmed }, "cluster");
            let start = format!("quorate cluster 1\nid 000000005f0c21aa\n{status}\ncrc32 ");
            assert!(text.starts_with(&start), "{text}");
        }
    }

    #[test]
    fn the_level_note_has_its_documented_format_and_detects_damage() {
        let text = round_trip(LevelNote { reached: 1, founded: 2 }, "level");
        assert_eq!(text, "quorate level 1\nreached 1\nfounded 2\ncrc32 610d45dc\n");
    }

    #[test]
    fn the_scrub_note_has_its_documented_format_and_detects_damage() {
        let text = |at| round_trip(ScrubNote { began_ms: 0x018b_cfe5_6800, at }, "scrub");
        assert_eq!(
            text(Some(1 << 63)),
            "quorate scrub 1\nbegan 0000018bcfe56800\nat 8000000000000000\ncrc32 2f02fbc7\n"
        );
        assert!(text(None).contains("\nat -\n"));
        assert!(text(Some(0)).contains("\nat 0000000000000000\n"));
        assert!(text(Some(u64::MAX)).contains("\nat ffffffffffffffff\n"));
    }
}
