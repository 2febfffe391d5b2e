//! A file, a pipe or an object in a bucket that is read for an import.

use std::{
    fs::File,
    io::{self, Read, Seek, SeekFrom},
    path::Path,
    sync::Arc,
};

use crate::{
    io_context::IoContext,
    store::{ObjectReader, Store, is_url, open_parent},
};

/// An open input.
pub enum InputFile {
    /// A regular file, and the offset at which it was opened.
    Regular(File, u64),
    /// A stream, which can be read only once.
    Pipe(File),
    /// An object in a bucket.
    Object {
        /// The prefix that has the object.
        store: Arc<dyn Store>,
        /// The name within `store`.
        name: String,
        /// The size of the object.
        bytes: u64,
    },
}

impl InputFile {
    /// Opens a path or the URL of an object.
    pub fn open(path: &Path) -> io::Result<Self> {
        let open = || {
            if !is_url(path) {
                return Self::of(File::open(path)?);
            }
            let (store, name) = open_parent(path)?;
            let bytes = store.size(&name)?.ok_or_else(|| {
                io::Error::other("there is no such object or bucket; for an archive, add --as-of")
            })?;
            Ok(Self::Object { store, name, bytes })
        };
        open().with_context(|| format!("cannot read {}", path.display()))
    }

    /// Takes an open file or pipe.
    pub fn of(mut file: File) -> io::Result<Self> {
        if !file.metadata()?.is_file() {
            return Ok(Self::Pipe(file));
        }
        let start = file.stream_position()?;
        Ok(Self::Regular(file, start))
    }

    /// Copies a pipe to a temporary file, so that it can be read twice.
    pub(crate) fn stored(self) -> io::Result<Self> {
        let Self::Pipe(mut pipe) = self else { return Ok(self) };
        let mut copy = || {
            let mut file = tempfile::tempfile()?;
            io::copy(&mut pipe, &mut file).map(|_| Self::Regular(file, 0))
        };
        let what = "cannot copy the input to a temporary file; set TMPDIR to a directory with enough space";
        copy().with_context(|| what.into())
    }

    /// Reads from the start, unless this is a pipe.
    pub fn reader(&self) -> io::Result<Box<dyn Read>> {
        Ok(match self {
            Self::Regular(file, start) => {
                let mut file = file.try_clone()?;
                file.seek(SeekFrom::Start(*start))?;
                Box::new(file)
            }
            Self::Pipe(file) => Box::new(file.try_clone()?),
            Self::Object { store, name, bytes } => Box::new(ObjectReader::new(store, name, *bytes)),
        })
    }
}
