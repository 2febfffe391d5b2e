//! The file that `--keep` writes beside each backup.

use std::{io, path::Path};

use flate2::CrcWriter;
use serde::{Deserialize, Serialize};

use crate::{
    import::input::{InputFile, Integrity},
    io_context::IoContext,
};

/// The label of the backup `NAME` is the hidden file `.NAME.label`.
const SUFFIX: &str = ".label";
pub(super) const MAX_LABEL_BYTES: u64 = 4_096;

/// The facts about a backup that its format has no place for.
#[derive(Serialize, Deserialize)]
pub(super) struct Label {
    pub(super) cluster_id: String,
    /// Greater than that of all backups of the cluster that were complete when this one began.
    pub(super) sequence: u64,
    /// A file of another size was replaced or damaged, so it neither counts as a backup nor is deleted.
    pub(super) bytes: u64,
    /// The CRC-32 of the file. An encrypted one has checksums of its own, and 0.1.4 wrote none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) checksum: Option<u32>,
}

pub(super) fn label_name(backup: &str) -> String {
    format!(".{backup}{SUFFIX}")
}

/// The name of the labeled file, if `name` is that of a label.
pub(super) fn labeled_name(name: &str) -> Option<&str> {
    name.strip_prefix('.')?.strip_suffix(SUFFIX)
}

/// Compares the file or object at `path` with the checksum in its label, if it has one.
pub fn verify_checksum(path: &Path) -> io::Result<Integrity> {
    let Some(name) = path.file_name().and_then(|it| it.to_str()) else {
        return Ok(Integrity::Unchecked);
    };
    let label_path = path.with_file_name(label_name(name));
    let Some(Label { bytes, checksum: Some(checksum), .. }) = read(&label_path) else {
        return Ok(Integrity::Unchecked);
    };
    let shown = path.display();
    let mut content = CrcWriter::new(io::sink());
    let found_bytes = io::copy(&mut InputFile::open(path)?.reader()?, &mut content)
        .with_context(|| format!("cannot read {shown}"))?;
    let is_intact = found_bytes == bytes && content.crc().sum() == checksum;
    Ok(if is_intact { Integrity::Intact } else { Integrity::Edited })
}

fn read(path: &Path) -> Option<Label> {
    let reader = InputFile::open(path).ok()?.reader().ok()?;
    serde_json::from_reader(io::BufReader::new(io::Read::take(reader, MAX_LABEL_BYTES))).ok()
}
