//! The destination of `quorate backup --all`: a file, a pipe or an object in a bucket, encrypted or not.

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use quorate_transfer::internal::{Draft, Encrypting, Recipients, is_url, open_parent};

use crate::transfer::Output;

pub(super) const ENCRYPTED_SUFFIX: &str = ".age";

/// An upload that began this long ago belongs to a backup that was killed.
pub(super) const UPLOAD_ABANDONED_AFTER: Duration = Duration::from_secs(24 * 3_600);

/// Dropping it without [`finish`](Self::finish) leaves no file or object.
pub(super) struct Destination {
    writer: Encrypting<Sink>,
    /// Whether the backup gets a name once it is complete. A pipe does not.
    pub(super) is_named: bool,
    /// The directory of a regular file.
    pub(super) directory: Option<PathBuf>,
    /// The context for a failed write.
    pub(super) cannot_write: String,
}

enum Sink {
    Local(Output),
    Object(Box<dyn Draft>),
}

impl Destination {
    /// An existing file or object is an error.
    pub(super) fn new(path: &Path, recipients: &Recipients) -> Result<Self> {
        ensure!(
            !recipients.is_empty() || !path.to_string_lossy().ends_with(ENCRYPTED_SUFFIX),
            "{} is named like an encrypted file, so it needs --recipient",
            path.display()
        );
        let (sink, is_named, directory, cannot_write) = if is_url(path) {
            let cannot_write = format!("cannot write {}", path.display());
            (
                Sink::Object(new_object(path).context(cannot_write.clone())?),
                true,
                None,
                cannot_write,
            )
        } else {
            let output = Output::new(path)?;
            let (is_file, directory) = (output.is_file(), output.directory().map(Path::to_owned));
            let cannot_write = output.cannot_write();
            (Sink::Local(output), is_file, directory, cannot_write)
        };
        let writer = recipients.encrypt(sink).context(cannot_write.clone())?;
        Ok(Self { writer, is_named, directory, cannot_write })
    }

    /// Makes the backup durable, and gives it its name.
    pub(super) fn finish(self) -> Result<()> {
        match self.writer.finish().context(self.cannot_write.clone())? {
            Sink::Local(output) => output.finish(),
            Sink::Object(mut draft) => {
                draft.finish().and_then(|()| draft.commit()).context(self.cannot_write)
            }
        }
    }
}

fn new_object(url: &Path) -> Result<Box<dyn Draft>> {
    let (store, name) = open_parent(url)?;
    match store.size(&name) {
        // Credentials that may only write cannot look. The conditional write still protects an existing object.
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {}
        size => ensure!(size?.is_none(), "it is there already; choose another name"),
    }
    store.check_name(&name)?;
    drop(store.discard_drafts(&|it| it == name, UPLOAD_ABANDONED_AFTER));
    Ok(store.create(&name)?)
}

impl Write for Destination {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.writer.write(bytes)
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
