//! Reads the tree of a key from a cluster, while clients keep changing it.

mod hold;

use std::sync::Arc;

use bytes::Bytes;
use quorate_client::{Client, ClientError, Consistency};
use quorate_protocol::{TreeKey, root_of};
use quorate_record::{Key, Sibling};
use quorate_redis::Value;
use quorate_tree::{Checker, Cursor, CursorAction, NeededPage, PageAddress, Part, Root};

use self::hold::Hold;
use super::{summarized_items, summary};
use crate::{
    TransferError,
    error::failed,
    patience::{at_most, batch_read, read_stored, read_values},
};

/// A smaller tree is first read without a hold, because unused pages stay for some seconds anyway.
const QUICK_BYTES: u64 = 4 << 20;
const MAX_ATTEMPTS: usize = 5;
const BATCH_PAGES: usize = 64;
const BATCH_BYTES: usize = 1 << 20;
const BATCHES_AT_ONCE: usize = 4;

/// How to read a collection that is stored as a root.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// In its flat form if it has one.
    Elements,
    /// Always as its root.
    Stored,
}

/// The progress of a [`TreeRead`].
pub(crate) enum Event {
    Page(PageAddress, Bytes),
    Part(Part),
    /// The parts so far do not count.
    Restart,
}

pub(crate) struct TreeRead<'a> {
    pub(crate) client: &'a Arc<Client>,
    pub(crate) key: &'a Key,
    pub(crate) form: Form,
    pub(crate) consistency: Consistency,
}

impl TreeRead<'_> {
    /// Reads the tree whose root is in `values`, which may be replaced by later ones. Returns the number of elements whose pages are
    /// lost, or `None` if the values are not a root.
    pub(crate) async fn run(
        &self,
        values: &mut Vec<Sibling>,
        mut each: impl FnMut(Event) -> Result<(), TransferError>,
    ) -> Result<Option<usize>, TransferError> {
        let mut reason = "a flush has replaced its pages".to_owned();
        for attempt in 0..MAX_ATTEMPTS {
            let Some(root) = values.first().and_then(root_of) else { return Ok(None) };
            let mut hold = None;
            if let Some(tree) =
                root.tree().filter(|_| attempt > 0 || root.tree_bytes() > QUICK_BYTES)
            {
                // The read goes on after a failure, because a tree that changes slowly needs no hold.
                let taken = Hold::take(self.client, tree).await;
                hold =
                    taken.inspect_err(|error| reason = format!("it cannot be held: {error}")).ok();
            }
            // The hold covers only the roots that are read after it.
            if hold.is_some() || attempt > 0 {
                *values = self.read_again().await?;
            }
            let Some(root) = values.first().and_then(root_of) else { return Ok(None) };
            match self.read(root, hold, &mut each).await? {
                Some(lost_elements) => return Ok(Some(lost_elements)),
                None => each(Event::Restart)?,
            }
        }
        let detail = format!("the collection keeps changing, and {reason}");
        Err(failed("read", self.key, ClientError::Unavailable { detail, acks: None }))
    }

    async fn read_again(&self) -> Result<Vec<Sibling>, TransferError> {
        match self.form {
            Form::Elements => read_values(self.client, self.key, None, self.consistency).await,
            Form::Stored => read_stored(self.client, self.key, self.consistency).await,
        }
    }

    /// Returns the number of lost elements, or `None` if a sweep may have deleted a page.
    async fn read(
        &self,
        root: Root,
        hold: Option<Hold>,
        each: &mut impl FnMut(Event) -> Result<(), TransferError>,
    ) -> Result<Option<usize>, TransferError> {
        let tree = root.tree();
        let top = root.top();
        let mut cursor = Cursor::new(root);
        while let Some(action) = cursor.poll() {
            let needed = match action {
                CursorAction::Fetch(needed) => needed,
                CursorAction::Part(part) => {
                    each(Event::Part(part))?;
                    continue;
                }
            };
            let pages = read_pages(self.client, needed).await?;
            let is_held = hold.as_ref().is_some_and(|it| it.covers(tree));
            if !is_held && pages.iter().any(|(_, page)| page.is_none()) {
                let now = read_stored(self.client, self.key, Consistency::Atomic).await?;
                if now
                    .first()
                    .and_then(root_of)
                    .is_none_or(|it| (it.tree(), it.top()) != (tree, top))
                {
                    return Ok(None);
                }
            }
            for (address, page) in pages {
                cursor.provide(address, page.clone());
                page.map(|page| each(Event::Page(address, page))).transpose()?;
            }
        }
        Ok(Some(cursor.lost_elements()))
    }
}

/// Reads pages. The result is in no particular order, and has `None` for those that do not exist.
pub(crate) async fn read_pages(
    client: &Arc<Client>,
    needed: Vec<NeededPage>,
) -> Result<Vec<(PageAddress, Option<Bytes>)>, TransferError> {
    let mut batches = Vec::<Vec<PageAddress>>::new();
    let mut bytes = 0;
    for page in needed {
        bytes += page.bytes;
        match batches.last_mut().filter(|it| it.len() < BATCH_PAGES && bytes <= BATCH_BYTES) {
            Some(batch) => batch.push(page.address),
            None => (_, bytes) = (batches.push(vec![page.address]), page.bytes),
        }
    }
    let read = at_most(BATCHES_AT_ONCE, batches, |it| read_batch(Arc::clone(client), it));
    Ok(read.await?.into_iter().flatten().collect())
}

async fn read_batch(
    client: Arc<Client>,
    addresses: Vec<PageAddress>,
) -> Result<Vec<(PageAddress, Option<Bytes>)>, TransferError> {
    let keys = Vec::from_iter(addresses.iter().map(|it| TreeKey::Page(*it).key()));
    let reads = batch_read(&client, &keys).await;
    let mut pages = Vec::new();
    for ((address, key), read) in addresses.into_iter().zip(keys).zip(reads) {
        let values = read_values(&client, &key, read, Consistency::Quorum).await?;
        pages.push((address, values.into_iter().next().map(|it| it.value)));
    }
    Ok(pages)
}

/// Whether `values` are a root that may have the elements of the collection with the summary `wanted`. This reads no page.
pub(crate) fn may_equal(values: &[Sibling], wanted: Option<&Bytes>) -> bool {
    let Some((held, items)) = values.first().zip(wanted.and_then(|it| summarized_items(it))) else {
        return false;
    };
    let held = Value::new(held.value.clone(), held.media_type.clone(), None);
    held.is_root() && held.collection_size().is_some_and(|it| it.elements == items)
}

/// Replaces a root in `values` with the summary of its collection, for which it reads all pages. A root equals no other value, so a
/// damaged one stays.
pub(crate) async fn summarize(
    client: &Arc<Client>,
    key: &Key,
    values: &mut Vec<Sibling>,
    consistency: Consistency,
) -> Result<(), TransferError> {
    let mut checker = None;
    let mut is_valid = true;
    let each = |event| {
        match event {
            Event::Page(..) => {}
            Event::Restart => (checker, is_valid) = (None, true),
            Event::Part(part) => {
                is_valid &=
                    checker.get_or_insert_with(|| Checker::new(part.kind())).add(&part).is_ok();
            }
        }
        Ok(())
    };
    let lost =
        TreeRead { client, key, form: Form::Elements, consistency }.run(values, each).await?;
    if let Some(Ok(fingerprint)) =
        checker.filter(|_| is_valid && lost == Some(0)).map(Checker::finish)
    {
        values[0].value = summary(fingerprint);
    }
    Ok(())
}
