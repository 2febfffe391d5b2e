//! A directory as a [`Store`].

use std::{
    fs::{self, DirBuilder, File},
    io::{self, BufWriter, ErrorKind, Write},
    ops::Range,
    os::unix::fs::{DirBuilderExt, FileExt},
    path::{Path, PathBuf},
    time::Duration,
};

use bytes::Bytes;
use rustix::io::Errno;
use tempfile::TempPath;

use super::{Draft, Object, Purpose, Store, has_contents};

/// The start of the name of a file that is being written.
const UNFINISHED_PREFIX: &str = ".quorate-archive-";

#[derive(Debug)]
pub(super) struct Directory(pub(super) PathBuf);

/// A file that only its owner can read. It has a temporary name until it is committed.
struct NewFile {
    file: BufWriter<File>,
    temporary: Option<TempPath>,
    directory: PathBuf,
    name: String,
}

impl Store for Directory {
    fn location(&self) -> &Path {
        &self.0
    }

    fn is_remote(&self) -> bool {
        false
    }

    fn prepare(&self, _: Purpose) -> io::Result<Vec<String>> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.0)?;
        // The parent may not be readable. File systems then usually sync the new entry with the first file.
        let _ = File::open(self.0.join("..")).and_then(|parent| parent.sync_all());
        Ok(Vec::new())
    }

    fn list(&self) -> io::Result<Vec<Object>> {
        let mut objects = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            // If this fails, reading the file reports why.
            let metadata = match fs::metadata(entry.path()) {
                Err(error) if error.kind() == ErrorKind::NotFound => continue,
                Ok(metadata) if metadata.is_dir() => continue,
                metadata => metadata.ok(),
            };
            let age = metadata.as_ref().and_then(|it| it.modified().ok()?.elapsed().ok());
            objects.push(Object { name, bytes: metadata.map_or(0, |it| it.len()), age });
        }
        Ok(objects)
    }

    fn size(&self, name: &str) -> io::Result<Option<u64>> {
        match fs::metadata(self.path(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            metadata => Ok(Some(metadata?.len())),
        }
    }

    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes> {
        let file = File::open(self.path(name))?;
        let mut bytes =
            vec![0; usize::try_from(range.end - range.start).map_err(io::Error::other)?];
        file.read_exact_at(&mut bytes, range.start)?;
        Ok(bytes.into())
    }

    fn put(&self, name: &str, bytes: &Bytes) -> io::Result<()> {
        if has_contents(self, name, bytes)? {
            return sync_directory_if_supported(&self.0);
        }
        let mut draft = self.create(name)?;
        draft.write_all(bytes)?;
        draft.finish()?;
        draft.commit()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn Draft>> {
        let mut builder = tempfile::Builder::new();
        let file = builder.prefix(UNFINISHED_PREFIX).suffix(".unfinished").tempfile_in(&self.0)?;
        let (file, temporary) = file.into_parts();
        let file = BufWriter::new(file);
        let directory = self.0.clone();
        Ok(Box::new(NewFile { file, temporary: Some(temporary), directory, name: name.into() }))
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.path(name)) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn discard_drafts(&self, _: &dyn Fn(&str) -> bool, min_age: Duration) -> io::Result<()> {
        let is_abandoned = |it: &Object| {
            it.name.starts_with(UNFINISHED_PREFIX) && it.age.unwrap_or_default() >= min_age
        };
        self.list()?.into_iter().filter(is_abandoned).try_for_each(|it| self.delete(&it.name))
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Draft for NewFile {
    fn finish(&mut self) -> io::Result<()> {
        self.file.flush()?;
        self.file.get_ref().sync_all()
    }

    fn rename(&mut self, name: &str) -> bool {
        if self.temporary.is_some() {
            name.clone_into(&mut self.name);
        }
        self.name == name
    }

    fn commit(&mut self) -> io::Result<()> {
        if let Some(temporary) = self.temporary.take() {
            let to = self.directory.join(&self.name);
            let renamed = temporary.persist_noclobber(&to).or_else(|failed| {
                if to.exists() {
                    Err(failed)
                } else {
                    // Some network file systems have neither exclusive renames nor hard links.
                    failed.path.persist(&to)
                }
            });
            if let Err(failed) = renamed {
                self.temporary = Some(failed.path);
                return Err(if to.exists() {
                    ErrorKind::AlreadyExists.into()
                } else {
                    failed.error
                });
            }
        }
        sync_directory_if_supported(&self.directory)
    }
}

/// Makes the names in a directory durable, if its file system supports that. Some network and FUSE file systems do not.
///
/// This is for archives and exports. A node's data needs a sync that cannot be skipped.
///
/// # Errors
/// If the directory cannot be opened, or the sync fails for any other reason.
pub fn sync_directory_if_supported(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all().or_else(ignore_unsupported)
}

fn ignore_unsupported(error: io::Error) -> io::Result<()> {
    // The last two differ on macOS.
    let unsupported = [Errno::INVAL, Errno::NOTSUP, Errno::OPNOTSUPP];
    match Errno::from_io_error(&error) {
        Some(errno) if unsupported.contains(&errno) => Ok(()),
        _ => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_errors_of_an_unsupported_sync_are_ignored() {
        let is_ignored = |errno: Errno| {
            ignore_unsupported(io::Error::from_raw_os_error(errno.raw_os_error())).is_ok()
        };
        assert_eq!([Errno::INVAL, Errno::NOTSUP].map(is_ignored), [true; 2]);
        assert_eq!([Errno::IO, Errno::NOSPC, Errno::ROFS].map(is_ignored), [false; 3]);
    }
}
