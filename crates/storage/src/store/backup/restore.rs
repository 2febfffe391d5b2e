//! Verifies a backup, and creates a data directory from it.

use std::{io, path::Path};

use quorate_record::NodeId;

use super::{
    ATTACHMENT_PREFIX, Attachments, BackupError, begin_copy, copy, failed, for_pieces,
    manifest::{Listed, Manifest},
};
use crate::{data_dir::meta::Meta, fs::Fs, log::frame::checksum};

/// The result of a successful [`restore`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restored {
    /// The identity of the restored directory: its node, its cluster and its new incarnation
    /// number.
    pub meta: Meta,
    /// The number of files copied.
    pub files: u64,
    /// The number of bytes copied.
    pub bytes: u64,
    /// When the backup was made, in milliseconds since the Unix epoch.
    pub taken_ms: u64,
}

/// Restores a backup from the directory `from` on the file system `from_fs`. The destination, `to`,
/// must be a new or empty directory on `fs`. Every byte is verified before anything is copied.
///
/// The new directory belongs to `node`, which defaults to the node that was backed up. It gets a
/// new incarnation number, derived from the current time `wall_ms`, so that the node never issues
/// the same version twice. The `meta` file is written last, so a node cannot start with an
/// incomplete copy.
///
/// `each` is a progress callback, which receives the number of bytes read so far and the total. The
/// total is twice the backup's size, because all data is read twice.
///
/// This restores only the store. Use [`VerifiedBackup`] to restore the backup's attachments as well.
///
/// # Errors
/// [`BackupError`]. If verification fails, nothing is written. After any later error, the partial copy is removed.
pub fn restore(
    from_fs: &dyn Fs,
    from: &Path,
    fs: &dyn Fs,
    to: &Path,
    node: Option<NodeId>,
    wall_ms: u64,
    each: &mut dyn FnMut(u64, u64),
) -> Result<Restored, BackupError> {
    VerifiedBackup::open(from_fs, from, each)?.restore(fs, to, node, wall_ms, |_, _| Ok(()))
}

/// A backup whose files all match its manifest.
pub struct VerifiedBackup<'a> {
    fs: &'a dyn Fs,
    dir: &'a Path,
    manifest: Manifest,
    attachments: Attachments,
    on_progress: &'a mut dyn FnMut(u64, u64),
}

impl<'a> VerifiedBackup<'a> {
    /// Reads and verifies the backup in `dir`. `on_progress` is called as in [`restore`].
    ///
    /// # Errors
    /// [`BackupError`] if the backup is incomplete, damaged or unreadable.
    pub fn open(
        fs: &'a dyn Fs,
        dir: &'a Path,
        on_progress: &'a mut dyn FnMut(u64, u64),
    ) -> Result<Self, BackupError> {
        let manifest = Manifest::read(fs, dir)?;
        let mut done = 0;
        let mut attachments = Attachments::new();
        for file in &manifest.files {
            let name = file.name.strip_prefix(ATTACHMENT_PREFIX);
            let mut content = name.map(|name| attachments.entry(name.to_owned()).or_default());
            verify(fs, dir, file, |piece| content.iter_mut().for_each(|it| it.extend(piece)))?;
            done += file.used_bytes;
            on_progress(done, 2 * manifest.bytes());
        }
        Ok(Self { fs, dir, manifest, attachments, on_progress })
    }

    /// The node, cluster and incarnation that were backed up.
    #[must_use]
    pub const fn meta(&self) -> Meta {
        self.manifest.meta
    }

    /// The attachments that were passed to [`Store::backup_with`](crate::Store::backup_with).
    #[must_use]
    pub const fn attachments(&self) -> &Attachments {
        &self.attachments
    }

    /// Restores the backup into the directory `to`, as [`restore`] does. Before the directory
    /// becomes usable, `install` is called with its path and its new [`Meta`]. The callback can
    /// write the files `level`, `layout`, `restore` and `cluster`.
    ///
    /// # Errors
    /// [`BackupError`]. The partial copy is removed.
    pub fn restore(
        self,
        fs: &dyn Fs,
        to: &Path,
        node: Option<NodeId>,
        wall_ms: u64,
        install: impl FnOnce(&Path, Meta) -> io::Result<()>,
    ) -> Result<Restored, BackupError> {
        let Manifest { meta, taken_ms, ref files, .. } = self.manifest;
        let bytes = self.manifest.bytes();
        let mut done = bytes;
        let copy_to = begin_copy(fs, to)?;
        for file in files {
            let path = self.dir.join(&file.name);
            let copied = to.join(&file.name);
            if !file.name.starts_with(ATTACHMENT_PREFIX)
                && copy(self.fs, &path, fs, &copied, Some(file.used_bytes), to)?.crc != file.crc
            {
                let what = "its content changed between two reads";
                return Err(BackupError::Damaged { path, what });
            }
            done += file.used_bytes;
            (self.on_progress)(done, 2 * bytes);
        }
        for folder in [to.join("log"), to.join("snapshot")] {
            fs.sync_dir(&folder).map_err(failed(&folder))?;
        }
        let meta = Meta { node: node.unwrap_or(meta.node), ..meta };
        install(to, meta.renewed(wall_ms)).map_err(failed(to))?;
        let meta = meta.renew(fs, to, wall_ms)?;
        copy_to.finish();
        Ok(Restored { meta, files: files.len() as u64, bytes, taken_ms })
    }
}

/// Checks the length and the checksum of a file, and passes its content to `on_piece`.
fn verify(
    fs: &dyn Fs,
    dir: &Path,
    file: &Listed,
    mut on_piece: impl FnMut(&[u8]),
) -> Result<(), BackupError> {
    let path = dir.join(&file.name);
    let damaged = |what| Err(BackupError::Damaged { path: path.clone(), what });
    let opened = match fs.open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return damaged("it is missing"),
        opened => opened.map_err(failed(&path))?,
    };
    if opened.size().map_err(failed(&path))? != file.file_bytes {
        return damaged("its length does not match the manifest");
    }
    let mut crc = 0;
    for_pieces(&*opened, file.used_bytes, |piece, _| {
        crc = checksum(crc, piece);
        on_piece(piece);
        Ok(())
    })
    .map_err(failed(&path))?;
    if crc == file.crc { Ok(()) } else { damaged("its checksum does not match the manifest") }
}
