//! A backup in a bucket. It counts as written once it has been read back.

use std::{
    io::{self, ErrorKind, Write},
    path::Path,
    sync::Arc,
};

use flate2::CrcWriter;

use super::destination::UPLOAD_ABANDONED_AFTER;
use crate::store::{Draft, ObjectReader, Purpose, Rejection, Store, open_parent};

pub(super) struct NewObject {
    store: Arc<dyn Store>,
    name: String,
    draft: CrcWriter<Box<dyn Draft>>,
    bytes: u64,
}

impl NewObject {
    /// Tests the store. An existing object is an error.
    pub(super) fn create(url: &Path) -> io::Result<Self> {
        let (store, name) = open_parent(url)?;
        match store.size(&name) {
            // Write-only credentials cannot check whether the object exists. The conditional write still protects an existing object.
            Err(error) if Rejection::Forbidden.matches(&error) => {}
            Err(error) => return Err(error),
            Ok(Some(_)) => {
                return Err(io::Error::other("it is there already; choose another name"));
            }
            Ok(None) => {}
        }
        store.check_name(&name)?;
        drop(store.discard_drafts(&|it| it == name, UPLOAD_ABANDONED_AFTER));
        store.prepare(Purpose::Backup)?.iter().for_each(|it| tracing::warn!("{it}"));
        Ok(Self { draft: CrcWriter::new(store.create(&name)?), store, name, bytes: 0 })
    }

    /// Returns `false` after a warning if the credentials or the storage class do not allow reading the object back.
    pub(super) fn finish(mut self) -> io::Result<bool> {
        self.draft.get_mut().finish()?;
        self.draft.get_mut().commit()?;
        match self.read_back() {
            Ok(()) => Ok(true),
            Err(error) if Rejection::prevents_check(&error) => {
                tracing::warn!(
                    "could not check that the backup can be read back ({error}); run `quorate backup --verify` with access to it"
                );
                Ok(false)
            }
            Err(error) => {
                Err(io::Error::new(error.kind(), format!("it cannot be read back: {error}")))
            }
        }
    }

    fn read_back(&self) -> io::Result<()> {
        let bytes = self.store.size(&self.name)?.ok_or(ErrorKind::NotFound)?;
        if bytes != self.bytes {
            return Err(io::Error::other(format!(
                "it has {bytes} bytes instead of {}",
                self.bytes
            )));
        }
        let mut stored = CrcWriter::new(io::sink());
        io::copy(&mut ObjectReader::new(&self.store, &self.name, bytes), &mut stored)?;
        if stored.crc().sum() == self.draft.crc().sum() {
            Ok(())
        } else {
            Err(io::Error::other("the store returns other bytes than were written"))
        }
    }
}

impl Write for NewObject {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.draft.write(bytes).inspect(|length| self.bytes += *length as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.draft.flush()
    }
}
