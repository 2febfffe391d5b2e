//! The place of an archive or of backups: a directory, or a prefix in an S3-compatible bucket.
//!
//! It stores and encrypts named objects, and does not interpret their contents.
//!
//! | module | job |
//! |---|---|
//! | `directory`, `bucket` | the two implementations of [`Store`] |
//! | `encryption` | encrypts an object for public keys, and decrypts it |
//! | `reader` | reads a large object piece by piece |
//! | `rejection` | the failures that callers work around |

#[cfg(feature = "s3")]
mod bucket;
mod directory;
#[cfg_attr(not(feature = "encryption"), path = "store/encryption/disabled.rs")]
mod encryption;
mod reader;
mod rejection;

use std::{
    env,
    fmt::Debug,
    io::{self, ErrorKind, Write},
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;

#[cfg(all(test, feature = "encryption"))]
pub(crate) use self::encryption::generate;
pub(crate) use self::rejection::Rejection;
pub use self::{
    directory::sync_directory_if_supported,
    encryption::{Encrypting, Identities, Recipients},
    reader::ObjectReader,
    rejection::UploadConflict,
};

/// The file that a follower locks in a directory. In a bucket, readers recognize a new archive by it.
pub(crate) const LOCK_FILE: &str = "lock";

/// Why a bucket may not list an object that exists.
pub(crate) const UNLISTED_CAUSES: &str = "listings may lag or be cached by a proxy, and on MinIO, any version of an object with the name of the prefix hides it";

/// Looks up an environment variable.
pub type Variables<'a> = &'a dyn Fn(&str) -> Option<String>;

/// A flat set of named objects, which never change once they are visible.
///
/// All methods block. A bucket retries them for a while, and then fails with [`ErrorKind::TimedOut`]. A failed request
/// never has an [`ErrorKind`] that stands for a missing or damaged object.
pub trait Store: Debug + Send + Sync {
    /// The path or the URL, for messages.
    fn location(&self) -> &Path;

    /// Whether each call is a request that takes time and costs money.
    fn is_remote(&self) -> bool;

    /// Creates a directory, or tests a bucket. Returns warnings, such as what could not be tested.
    fn prepare(&self, purpose: Purpose) -> io::Result<Vec<String>>;

    /// Tests whether a bucket accepts the parts of a base. This can leave megabytes in one with versioning, so call it only once nothing
    /// else can keep the follower from starting.
    fn check_large_write(&self) -> io::Result<()> {
        Ok(())
    }

    /// Fails if writing `name` would give an object and a prefix the same name, as far as the credentials can see. Some stores
    /// then list nothing below that prefix. A file system prevents this itself.
    fn check_name(&self, _name: &str) -> io::Result<()> {
        Ok(())
    }

    /// All objects, in any order. Those that are created or deleted during the call may be listed or not.
    fn list(&self) -> io::Result<Vec<Object>>;

    /// The size of an object; `None` if it does not exist.
    fn size(&self, name: &str) -> io::Result<Option<u64>>;

    /// Reads a part of an object. Fails with [`ErrorKind::NotFound`], or with [`ErrorKind::UnexpectedEof`] if it is shorter.
    fn read(&self, name: &str, range: Range<u64>) -> io::Result<Bytes>;

    /// Adds an object durably. Fails with [`ErrorKind::AlreadyExists`] if the name has other contents, so it can be repeated.
    fn put(&self, name: &str, bytes: &Bytes) -> io::Result<()>;

    /// Begins an object that may not fit in memory.
    fn create(&self, name: &str) -> io::Result<Box<dyn Draft>>;

    /// Deletes an object, if it exists.
    fn delete(&self, name: &str) -> io::Result<()>;

    /// Removes the drafts of killed processes. In a bucket, `is_own` selects them by name, because other programs have uploads too.
    fn discard_drafts(&self, is_own: &dyn Fn(&str) -> bool, min_age: Duration) -> io::Result<()>;

    /// The path or the URL of an object, for messages.
    fn path(&self, name: &str) -> PathBuf {
        self.location().join(name)
    }
}

/// The use for which a store is [prepared](Store::prepare).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// A follower, which must also read and list.
    Archive,
    /// One backup file, for which write-only credentials are enough.
    Backup,
}

/// An object that is being written, and is not visible yet. Dropping it discards it.
pub trait Draft: Write + Send {
    /// Ends the contents. After a failure of this or of a write, the draft is useless.
    fn finish(&mut self) -> io::Result<()>;

    /// Changes the name. Returns `false` if that is too late, because a bucket has parts of the object under the first name.
    fn rename(&mut self, name: &str) -> bool;

    /// Makes the finished object visible and durable. It can be repeated, unless it has failed with
    /// [`ErrorKind::AlreadyExists`], or with [`ErrorKind::NotFound`] because the draft was removed.
    fn commit(&mut self) -> io::Result<()>;
}

/// An entry of a [listing](Store::list).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// Its name.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// The time since it was written.
    pub age: Option<Duration>,
}

/// Whether an argument is a URL of any kind, or a mistyped one of a bucket. It must then not be used as a path.
#[must_use]
pub fn is_url(argument: &Path) -> bool {
    let text = argument.to_string_lossy();
    text.trim_start().split_once(':').is_some_and(|(scheme, rest)| {
        let is_scheme = scheme.starts_with(|it: char| it.is_ascii_alphabetic())
            && scheme.chars().all(|it| it.is_ascii_alphanumeric() || "+-.".contains(it));
        is_scheme && (rest.starts_with("//") || scheme.eq_ignore_ascii_case("s3"))
    })
}

/// Checks the syntax of a path or a URL, without looking at the environment.
///
/// # Errors
/// [`ErrorKind::Unsupported`].
pub fn check_location(location: &Path) -> io::Result<()> {
    bucket_and_prefix(location).map(drop)
}

/// Opens a directory or `s3://BUCKET/PREFIX`, without reading or creating anything there.
///
/// # Errors
/// If the URL or an `AWS_*` variable is invalid.
pub fn open_store(location: &Path) -> io::Result<Arc<dyn Store>> {
    open_store_with(location, &|name| env::var(name).ok())
}

/// Like [`open_store`], with other variables than those of the process.
///
/// # Errors
/// If the URL or a variable is invalid.
#[cfg_attr(not(feature = "s3"), expect(unused_variables, reason = "only buckets have settings"))]
pub fn open_store_with(location: &Path, variables: Variables<'_>) -> io::Result<Arc<dyn Store>> {
    match bucket_and_prefix(location)? {
        None => Ok(Arc::new(directory::Directory(location.to_owned()))),
        #[cfg(feature = "s3")]
        Some((name, prefix)) => Ok(Arc::new(bucket::Bucket::new(name, prefix, variables)?)),
        #[cfg(not(feature = "s3"))]
        Some(_) => Err(unsupported("this binary was built without the Cargo feature `s3`")),
    }
}

/// The URL of the store that the variables or the AWS profile select. `None` for Amazon S3, and for invalid settings.
#[must_use]
pub fn bucket_endpoint() -> Option<String> {
    #[cfg(feature = "s3")]
    if let Ok(url) = bucket::Bucket::endpoint(&|name| env::var(name).ok()) {
        return url;
    }
    None
}

/// Opens the prefix that has the object `s3://BUCKET/PREFIX/NAME`, and returns it with the name.
///
/// # Errors
/// Like [`open_store`], and if the URL names no object.
pub fn open_parent(url: &Path) -> io::Result<(Arc<dyn Store>, String)> {
    let has_key = bucket_and_prefix(url)?.is_some_and(|(_, key)| !key.is_empty());
    match url.to_str().and_then(|it| it.rsplit_once('/')) {
        Some((parent, name)) if has_key && !name.is_empty() => {
            Ok((open_store(Path::new(parent))?, name.to_owned()))
        }
        _ => Err(unsupported("expected the name of an object, as in s3://BUCKET/monday.jsonl")),
    }
}

/// Splits the URL of a bucket; `None` for a path. Like the AWS CLI, this decodes nothing.
fn bucket_and_prefix(location: &Path) -> io::Result<Option<(&str, &str)>> {
    if !is_url(location) {
        return Ok(None);
    }
    let parts = location.to_str().and_then(|it| it.split_once("://"));
    let Some((_, rest)) = parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("s3")) else {
        return Err(unsupported(
            "the only supported URL is s3://BUCKET/PREFIX, with AWS_ENDPOINT_URL for other stores than Amazon S3; \
             begin a path with ./ if it looks like a URL",
        ));
    };
    let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let prefix = prefix.trim_end_matches('/');
    if !name.starts_with(|it: char| it.is_ascii_alphanumeric())
        || !name.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it))
        || prefix.contains('?')
    {
        return Err(unsupported(
            "expected s3://BUCKET/PREFIX; the endpoint, the region and the credentials belong in AWS_* variables",
        ));
    }
    if !prefix.is_empty() && prefix.split('/').any(|it| ["", ".", ".."].contains(&it)) {
        return Err(unsupported("the prefix must not have //, or . or .. between slashes"));
    }
    Ok(Some((name, prefix)))
}

/// The error for data that is damaged, or has another format than expected.
pub(crate) fn invalid(reason: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, reason.into())
}

fn unsupported(reason: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::Unsupported, reason.into())
}

/// Whether an object exists with exactly these contents, as after a write whose outcome was unknown.
fn has_contents(store: &dyn Store, name: &str, bytes: &[u8]) -> io::Result<bool> {
    let length = bytes.len() as u64;
    Ok(store.size(name)? == Some(length) && store.read(name, 0..length)? == bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_is_a_bucket_or_an_error_and_never_a_path() {
        let parse = |text| bucket_and_prefix(Path::new(text)).ok();
        for path in ["archive", "./s3://b", "/mnt/s3:/b", "backup-12:30", "-"] {
            assert_eq!(parse(path), Some(None), "{path}");
        }
        assert_eq!(parse("s3://b"), Some(Some(("b", ""))));
        assert_eq!(parse("S3://b.c/a b/%20/"), Some(Some(("b.c", "a b/%20"))));
        for url in [
            "gs://b/p",
            "https://host/b",
            "file:///p",
            "s3:/b/p",
            "s3:b",
            " s3://b",
            "s3://",
            "s3:///p",
            "s3://key:secret@b/p",
            "s3://host:9000/b",
            "s3://b/p?region=x",
            "s3://b/a//c",
            "s3://b/../c",
        ] {
            assert_eq!(parse(url), None, "{url}");
        }
    }
}
