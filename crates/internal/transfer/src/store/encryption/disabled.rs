//! Takes the place of `encryption` in a build without that feature: it rejects all keys and all encrypted files.

use std::{
    io::{self, BufRead, ErrorKind, Read, Write},
    path::PathBuf,
};

/// No public keys.
#[derive(Clone, Debug, Default)]
pub struct Recipients(());

/// No private keys.
#[derive(Clone, Debug, Default)]
pub struct Identities(());

/// A writer that passes everything through.
pub struct Encrypting<W>(W);

impl Recipients {
    /// Fails unless both lists are empty.
    pub fn load(keys: &[String], files: &[PathBuf]) -> io::Result<Self> {
        (keys.is_empty() && files.is_empty()).then(Self::default).ok_or_else(disabled)
    }

    /// Always `true`.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        true
    }

    /// Always succeeds.
    pub const fn check_for_archive(&self) -> io::Result<()> {
        Ok(())
    }

    /// Wraps `output`.
    pub fn encrypt<W: Write>(&self, output: W) -> io::Result<Encrypting<W>> {
        Ok(Encrypting(output))
    }

    pub(crate) fn hints(&self) -> Vec<String> {
        Vec::new()
    }
}

impl Identities {
    /// Fails unless the list is empty.
    pub fn load(files: &[PathBuf]) -> io::Result<Self> {
        files.is_empty().then(Self::default).ok_or_else(disabled)
    }

    /// Always `true`.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        true
    }

    /// Always fails.
    pub fn decrypt<'a>(
        &self,
        _: impl BufRead + 'a,
        _: &[String],
    ) -> io::Result<Box<dyn Read + 'a>> {
        Err(disabled())
    }
}

impl<W: Write> Encrypting<W> {
    /// Returns the output.
    pub fn finish(self) -> io::Result<W> {
        Ok(self.0)
    }
}

impl<W: Write> Write for Encrypting<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn disabled() -> io::Error {
    io::Error::new(
        ErrorKind::Unsupported,
        "this binary was built without the Cargo feature `encryption`",
    )
}
