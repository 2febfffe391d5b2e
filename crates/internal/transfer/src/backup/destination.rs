//! The destination of `quorate backup --all`: a file, a pipe or an object in a bucket, encrypted or not.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use flate2::Crc;

use super::{has_age_suffix, object::NewObject, output::Output, warn_of_misleading_name};
use crate::{
    io_context::IoContext,
    store::{Encrypting, Recipients, is_url},
};

pub(super) const ENCRYPTED_SUFFIX: &str = ".age";

/// An upload that began this long ago belongs to a backup that was killed.
pub(super) const UPLOAD_ABANDONED_AFTER: Duration = Duration::from_hours(24);

/// Dropping it without [`finish`](Self::finish) leaves no file or object.
pub struct BackupDestination {
    writer: Encrypting<Sink>,
    /// Whether the backup gets a name once it is complete. A pipe does not.
    pub is_named: bool,
    /// The directory of a regular file.
    pub directory: Option<PathBuf>,
    /// The context for a failed write.
    cannot_write: String,
    /// Covers the bytes so far, unless they are encrypted.
    crc: Option<Crc>,
}

/// A backup that is durable.
pub struct StoredBackup {
    /// This is `false` if a bucket does not permit reading the backup back.
    pub is_confirmed: bool,
    /// Its CRC-32, unless it is encrypted.
    pub checksum: Option<u32>,
}

enum Sink {
    Local(Output),
    Object(NewObject),
}

impl BackupDestination {
    /// An existing file or object is an error.
    pub fn new(path: &Path, recipients: &Recipients) -> io::Result<Self> {
        if recipients.is_empty() && has_age_suffix(path) {
            let path = path.display();
            return Err(io::Error::other(format!(
                "{path} is named like an encrypted file, so it needs --recipient"
            )));
        }
        let (sink, is_named, directory, cannot_write) = if is_url(path) {
            let cannot_write = format!("cannot write {}", path.display());
            (
                Sink::Object(NewObject::create(path).with_context(|| cannot_write.clone())?),
                true,
                None,
                cannot_write,
            )
        } else {
            let output = Output::new(path)?;
            let is_file = output.is_file();
            let directory = output.directory().map(Path::to_owned);
            let cannot_write = output.cannot_write();
            (Sink::Local(output), is_file, directory, cannot_write)
        };
        if is_named && recipients.is_empty() {
            warn_of_misleading_name(path);
        }
        let writer = recipients.encrypt(sink).with_context(|| cannot_write.clone())?;
        let crc = recipients.is_empty().then(Crc::new);
        Ok(Self { writer, is_named, directory, cannot_write, crc })
    }

    /// Makes the backup durable, and gives it its name.
    pub fn finish(self) -> io::Result<StoredBackup> {
        let is_confirmed = match self.writer.finish().with_context(|| self.cannot_write.clone())? {
            Sink::Local(output) => output.finish().map(|()| true),
            Sink::Object(object) => object.finish().with_context(|| self.cannot_write),
        }?;
        Ok(StoredBackup { is_confirmed, checksum: self.crc.map(|it| it.sum()) })
    }
}

impl Write for BackupDestination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.writer.write(bytes).with_context(|| self.cannot_write.clone())?;
        self.crc.iter_mut().for_each(|crc| crc.update(&bytes[..written]));
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.writer.flush()
    }
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Local(output) => output.write(bytes),
            Self::Object(draft) => draft.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Local(output) => output.flush(),
            Self::Object(draft) => draft.flush(),
        }
    }
}
