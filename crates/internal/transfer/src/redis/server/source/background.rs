//! Reads a large collection on a thread and a connection of its own, because requests to the server block.

use std::{
    panic::resume_unwind,
    sync::Arc,
    thread::{self, JoinHandle},
};

use super::{Reading, Source};
use crate::{
    collection::Assembler,
    redis::{
        RemoteKey,
        clock::ClusterClock,
        error::{MigrationError, Result},
    },
};

/// A read in progress. Dropping it cancels the read before its next request.
pub(in crate::redis) struct BackgroundRead {
    thread: JoinHandle<Result<Reading>>,
    _owner: Arc<()>,
}

impl Source {
    pub(in crate::redis) fn read_in_background(
        &self,
        key: RemoteKey,
        clock: ClusterClock,
    ) -> Result<BackgroundRead> {
        let owner = Arc::new(());
        let mut source = Self {
            server: self.server.beside()?,
            databases: self.databases.clone(),
            health: self.health.clone(),
            has_absolute_expiry: self.has_absolute_expiry,
            assembler: Assembler::default(),
            owner: Some(Arc::downgrade(&owner)),
        };
        let read = move || source.read_in_parts(&key, clock);
        match thread::Builder::new().name("collection".into()).spawn(read) {
            Ok(thread) => Ok(BackgroundRead { thread, _owner: owner }),
            Err(error) => Err(MigrationError::Refused(format!("cannot start a thread: {error}"))),
        }
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.owner.as_ref().is_some_and(|it| it.strong_count() == 0)
    }
}

impl BackgroundRead {
    pub(in crate::redis) fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Blocks until the read [is finished](Self::is_finished).
    pub(in crate::redis) fn join(self) -> Result<Reading> {
        self.thread.join().unwrap_or_else(|panic| resume_unwind(panic))
    }
}
