//! Looks for deleted objects in a bucket on a thread of its own, because a listing can take minutes.

use std::{
    collections::BTreeSet,
    io,
    sync::Arc,
    thread::{self, JoinHandle},
};

use crate::{
    archive::files::Name,
    store::{LOCK_FILE, Store},
};

/// A running search for a missing file.
pub(super) struct PresenceCheck(JoinHandle<io::Result<Presence>>);

pub(super) enum Presence {
    Complete,
    Lacks(Name),
    /// The files exist, but no reader can find them.
    Unlisted,
}

impl PresenceCheck {
    pub(super) fn start(store: &Arc<dyn Store>, names: BTreeSet<Name>) -> io::Result<Self> {
        let store = Arc::clone(store);
        let search = move || {
            let objects = store.list()?;
            if objects.is_empty() && store.size(LOCK_FILE)?.is_some() {
                return Ok(Presence::Unlisted);
            }
            let listed: BTreeSet<_> =
                objects.iter().filter_map(|it| Name::parse(&it.name)).collect();
            // Old files are the ones that the follower itself may have deleted since.
            let unlisted = names.into_iter().rev().filter(|it| !listed.contains(it));
            Ok(first_missing(&*store, unlisted)?.map_or(Presence::Complete, Presence::Lacks))
        };
        thread::Builder::new().spawn(search).map(Self)
    }

    pub(super) fn is_finished(&self) -> bool {
        self.0.is_finished()
    }

    pub(super) fn result(self) -> io::Result<Presence> {
        self.0.join().expect("the search does not panic")
    }
}

pub(super) fn first_missing(
    store: &dyn Store,
    names: impl IntoIterator<Item = Name>,
) -> io::Result<Option<Name>> {
    for name in names {
        if store.size(&name.to_string())?.is_none() {
            return Ok(Some(name));
        }
    }
    Ok(None)
}
