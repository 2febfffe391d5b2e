//! The destination of an export or a cluster backup.

use std::{
    fs::{self, File, OpenOptions},
    io::{self, ErrorKind, Write},
    os::fd::AsFd,
    path::{Path, PathBuf},
};

use tempfile::TempPath;

use crate::{
    io_context::IoContext,
    store::{is_url, sync_directory_if_supported},
};

/// The maximum length of a chain of symbolic links, as on Linux.
const MAX_LINKS: usize = 40;

/// A stream, or a regular file that appears under its name only when it is complete.
///
/// Dropping it without [`finish`](Self::finish) leaves an existing file as it was.
pub struct Output {
    file: File,
    name: String,
    rename: Option<Rename>,
}

struct Rename {
    from: TempPath,
    to: PathBuf,
    may_replace: bool,
}

impl Output {
    /// Opens `path`, or stdout for `-`. An existing regular file is replaced.
    pub fn replacing(path: &Path) -> io::Result<Self> {
        Self::open(path, true)
    }

    /// Opens `path`, or stdout for `-`. An existing regular file is an error.
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        Self::open(path, false)
    }

    fn open(path: &Path, may_replace: bool) -> io::Result<Self> {
        let name = path.display().to_string();
        let cannot_write = || format!("cannot write {name}");
        if is_url(path) {
            let error =
                io::Error::other("expected a file; only `quorate backup` writes to a bucket");
            return Err(error).with_context(cannot_write);
        }
        let target = match name.as_str() {
            "-" => Target::Stdout,
            _ => Target::of(path).with_context(cannot_write)?,
        };
        match target {
            Target::Stdout => {
                let file = io::stdout().as_fd().try_clone_to_owned().with_context(cannot_write)?;
                Ok(Self { file: file.into(), name: "to stdout".into(), rename: None })
            }
            Target::Stream => {
                let file = OpenOptions::new().append(true).open(path).with_context(cannot_write)?;
                Ok(Self { file, name, rename: None })
            }
            Target::File(to) => {
                if may_replace && to.exists() {
                    // A rename would also replace a file that is write-protected.
                    OpenOptions::new().write(true).open(&to).with_context(cannot_write)?;
                }
                Self::create(to, name, may_replace)
            }
        }
    }

    /// Creates a regular file at exactly this path, even if it is `-` or a link.
    pub fn regular_file(path: &Path, may_replace: bool) -> io::Result<Self> {
        Self::create(path.to_owned(), path.display().to_string(), may_replace)
    }

    fn create(to: PathBuf, name: String, may_replace: bool) -> io::Result<Self> {
        if !may_replace && to.exists() {
            let what = format!("{name} is there already; choose another name");
            return Err(io::Error::new(ErrorKind::AlreadyExists, what));
        }
        // The file is created with mode 0600.
        let mut builder = tempfile::Builder::new();
        let file = builder.prefix(".quorate-").suffix(".unfinished").tempfile_in(parent(&to));
        let (file, from) = file.with_context(|| format!("cannot write {name}"))?.into_parts();
        // `backup --keep` removes unfinished files without a lock. It also copes if locks are unsupported.
        let _ = file.try_lock();
        Ok(Self { file, name, rename: Some(Rename { from, to, may_replace }) })
    }

    /// Whether this is a regular file, which is written under a temporary name.
    pub const fn is_file(&self) -> bool {
        self.rename.is_some()
    }

    /// The directory of a regular file.
    pub fn directory(&self) -> Option<&Path> {
        self.rename.as_ref().map(|rename| parent(&rename.to))
    }

    /// The context for a failed write.
    pub(super) fn cannot_write(&self) -> String {
        format!("cannot write {}", self.name)
    }

    /// Makes the output durable if it is a file, and gives it its name.
    pub fn finish(self) -> io::Result<()> {
        let cannot_write = self.cannot_write();
        let finish = || {
            if self.file.metadata()?.is_file() {
                self.file.sync_all()?;
            }
            self.rename.map_or(Ok(()), Rename::run)
        };
        finish().with_context(|| cannot_write)
    }
}

impl Write for Output {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

impl Rename {
    fn run(self) -> io::Result<()> {
        let Self { from, to, may_replace } = self;
        let renamed = if may_replace {
            from.persist(&to)
        } else {
            from.persist_noclobber(&to).or_else(|failed| {
                if to.exists() {
                    Err(failed)
                } else {
                    // Some network file systems have neither exclusive renames nor hard links.
                    failed.path.persist(&to)
                }
            })
        };
        renamed?;
        sync_directory_if_supported(parent(&to))
    }
}

enum Target {
    Stdout,
    /// A FIFO, a device or an inherited file descriptor, which must be written in place.
    Stream,
    /// A regular file, which may not exist yet.
    File(PathBuf),
}

impl Target {
    /// Follows symbolic links one at a time. Resolving them at once would mistake `/dev/stdout` for
    /// the file that it is redirected to.
    fn of(path: &Path) -> io::Result<Self> {
        let mut path = path.to_owned();
        for _ in 0..MAX_LINKS {
            let directory = fs::canonicalize(parent(&path))?;
            if directory.ends_with("fd")
                && ["/dev", "/proc"].iter().any(|it| directory.starts_with(it))
            {
                return Ok(if path.ends_with("1") { Self::Stdout } else { Self::Stream });
            }
            match fs::symlink_metadata(&path) {
                Ok(metadata) if metadata.is_symlink() => {
                    path = directory.join(fs::read_link(path)?)
                }
                Ok(metadata) if !metadata.is_file() => return Ok(Self::Stream),
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => return Ok(Self::File(path)),
            }
        }
        Err(io::Error::other("too many levels of symbolic links"))
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use super::*;

    #[test]
    fn a_file_is_replaced_through_its_link_only_when_the_output_is_finished() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file");
        let link = directory.path().join("link");
        fs::write(&file, "old").unwrap();
        symlink("file", &link).unwrap();
        for (is_finished, expected) in [(false, "old"), (true, "new")] {
            let mut output = Output::replacing(&link).unwrap();
            output.write_all(b"new").unwrap();
            is_finished.then(|| output.finish().unwrap());
            assert_eq!(fs::read_to_string(&file).unwrap(), expected);
            assert_eq!(fs::read_dir(&directory).unwrap().count(), 2);
        }
        assert!(link.is_symlink());
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_new_output_does_not_replace_a_file_that_appears_in_the_meantime() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("file");
        let output = Output::new(&file).unwrap();
        fs::write(&file, "other").unwrap();
        assert!(output.finish().is_err());
        assert_eq!(fs::read_to_string(&file).unwrap(), "other");
    }
}
