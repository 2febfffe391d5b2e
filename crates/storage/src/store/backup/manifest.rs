//! The manifest of a backup: its owner, and every file with a checksum.

use std::{io, path::Path};

use quorate_record::NodeId;

use super::{BackupError, FORMAT_VERSION, failed, for_pieces};
use crate::{
    data_dir::meta::Meta,
    fs::{Fs, write_anew},
    log::frame::checksum,
};

/// The file name of the manifest.
const MANIFEST: &str = "backup";

/// The maximum size of a manifest. Even the largest log has a smaller one.
const MAX_MANIFEST_BYTES: u64 = 256 << 20;

/// The contents of the manifest file, `backup`.
pub(super) struct Manifest {
    pub(super) meta: Meta,
    pub(super) seq: u64,
    pub(super) taken_ms: u64,
    pub(super) files: Vec<Listed>,
}

/// A file listed in the manifest.
pub(super) struct Listed {
    pub(super) name: String,
    /// The number of leading bytes that are copied. The rest of the file is a hole.
    pub(super) used_bytes: u64,
    pub(super) file_bytes: u64,
    pub(super) crc: u32,
}

impl Manifest {
    /// The number of bytes to copy.
    pub(super) fn bytes(&self) -> u64 {
        self.files.iter().map(|file| file.used_bytes).sum()
    }

    pub(super) fn encode(&self) -> String {
        let Self { meta: Meta { node, cluster, incarnation }, seq, taken_ms, files } = self;
        let mut text = format!(
            "quorate backup {FORMAT_VERSION}\nnode {node}\ncluster {cluster:016x}\n\
             incarnation {incarnation:016x}\nseq {seq:016x}\ntaken {taken_ms:016x}\n"
        );
        for Listed { name, used_bytes, file_bytes, crc } in files {
            text += &format!("file {file_bytes:016x} {used_bytes:016x} {crc:08x} {name}\n");
        }
        let crc = checksum(0, text.as_bytes());
        format!("{text}crc32 {crc:08x}\n")
    }

    pub(super) fn write(&self, fs: &dyn Fs, dir: &Path) -> Result<(), BackupError> {
        let path = dir.join(MANIFEST);
        write_anew(fs, &path, &self.encode()).map_err(failed(&path))
    }

    pub(super) fn read(fs: &dyn Fs, dir: &Path) -> Result<Self, BackupError> {
        let path = dir.join(MANIFEST);
        let file = match fs.open(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                return Err(BackupError::NoBackup(dir.to_path_buf()));
            }
            opened => opened.map_err(failed(&path))?,
        };
        let damaged = || BackupError::Damaged {
            path: path.clone(),
            what: "the manifest is invalid or fails its checksum",
        };
        let size = file.size().map_err(failed(&path))?;
        if size > MAX_MANIFEST_BYTES {
            return Err(damaged());
        }
        let mut bytes = Vec::new();
        for_pieces(&*file, size, |piece, _| {
            bytes.extend_from_slice(piece);
            Ok(())
        })
        .map_err(failed(&path))?;
        let text = String::from_utf8(bytes).map_err(|_| damaged())?;
        let body = text.len().checked_sub("crc32 00000000\n".len()).ok_or_else(damaged)?;
        let (body, last) = text.split_at_checked(body).ok_or_else(damaged)?;
        if last != format!("crc32 {:08x}\n", checksum(0, body.as_bytes())) {
            return Err(damaged());
        }
        let (first, rest) = body.split_once('\n').ok_or_else(damaged)?;
        let version = first.strip_prefix("quorate backup ").and_then(|text| text.parse().ok());
        match version.ok_or_else(damaged)? {
            FORMAT_VERSION => Self::decode(rest).ok_or_else(damaged),
            found => Err(BackupError::Version { path, found }),
        }
    }

    fn decode(text: &str) -> Option<Self> {
        let hex = |digits: &str| u64::from_str_radix(digits, 16).ok();
        let mut lines = text.lines();
        let mut field = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
        let node = NodeId::new(field("node")?).ok()?;
        let cluster = hex(field("cluster")?)?;
        let incarnation = hex(field("incarnation")?)?;
        let seq = hex(field("seq")?)?;
        let taken_ms = hex(field("taken")?)?;
        let file = |line: &str| {
            let mut parts = line.strip_prefix("file ")?.splitn(4, ' ');
            let file_bytes = hex(parts.next()?)?;
            let used_bytes = hex(parts.next()?)?;
            let crc = u32::from_str_radix(parts.next()?, 16).ok()?;
            let name = parts.next()?.to_owned();
            // A forged manifest must not be able to refer to a file outside the backup.
            let (folder, base) = name.split_once('/')?;
            let is_ours = ["log", "snapshot"].contains(&folder) && !base.contains('/');
            let fits = used_bytes <= file_bytes && base != ".." && is_ours;
            fits.then_some(Listed { name, used_bytes, file_bytes, crc })
        };
        let files = lines.map(file).collect::<Option<_>>()?;
        Some(Self { meta: Meta { node, cluster, incarnation }, seq, taken_ms, files })
    }
}
