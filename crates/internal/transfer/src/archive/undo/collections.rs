//! The large collections that an undo restores. Their changes have only their summaries.

use std::{collections::BTreeMap, sync::Arc};

use quorate_client::{BatchResult, Client, Consistency};
use quorate_history::KeyChange;
use quorate_protocol::root_of;
use quorate_record::{Key, Sibling};
use quorate_redis::Value;

use crate::{
    TransferError,
    archive::{
        ArchiveError,
        replay::{KeyValues, is_live},
        trees::Trees,
    },
    collection::{
        Collection,
        live::{may_equal, summarize},
    },
    patience::read_values,
};

/// The elements that keys had before the window.
pub(super) type Collections = Arc<BTreeMap<Key, Collection>>;

/// Whether an undo needs the elements of a key's value before the window, and after it. `end_ms` is the end of the window.
pub(super) fn needed(values: &KeyValues, end_ms: u64) -> [Option<&Sibling>; 2] {
    let [before, after] = [0, 1].map(|cut| values.at[cut].first().filter(|it| is_live(it, end_ms)));
    // A flush changes a root, and keeps its version.
    if before.map(|it| it.version) == after.map(|it| it.version) {
        return [None, None];
    }
    let size =
        |it: &Sibling| Value::new(it.value.clone(), it.media_type.clone(), None).collection_size();
    [before, after.filter(|after| before.map(size) == Some(size(after)))]
}

/// Makes the values of a key comparable by their bytes. Returns its large collection before the window, and whether that lacks a page.
pub(super) fn resolve(
    values: &mut KeyValues,
    end_ms: u64,
    trees: &mut Trees,
) -> Result<(Option<Collection>, bool), ArchiveError> {
    let [needs_before, needs_after] = needed(values, end_ms).map(|it| it.is_some());
    let [before, after] = &mut values.at[..] else { unreachable!("an undo has two cuts") };
    if let Some((before, after)) = before.first().zip(after.first_mut())
        && before.version == after.version
    {
        after.value = before.value.clone();
    }
    // The root of a damaged collection stays, and equals no other value.
    let mut resolve = |values: &mut Vec<Sibling>| {
        let mut resolved = values.clone();
        let elements = trees.resolve(&mut resolved)?;
        if !elements.is_partial {
            *values = resolved;
        }
        Ok::<_, ArchiveError>((
            elements.large.filter(|_| !elements.is_partial),
            elements.is_partial,
        ))
    };
    if needs_after {
        resolve(after)?;
    }
    if needs_before { resolve(before) } else { Ok((None, false)) }
}

/// Reads the values that a key has now, so that they can be compared with those before the window.
pub(super) async fn read_current(
    client: &Arc<Client>,
    change: &KeyChange,
    batched: Option<BatchResult>,
    consistency: Consistency,
) -> Result<Vec<Sibling>, TransferError> {
    let mut current = read_values(client, &change.key, batched, consistency).await?;
    let before = change.before.first();
    let after = change.after.first();
    let is_untouched = current.first().map(|it| it.version) == after.map(|it| it.version);
    if !is_untouched && may_equal(&current, before.map(|it| &it.value)) {
        summarize(client, &change.key, &mut current, consistency).await?;
    } else if let Some((current, before)) = current.first_mut().zip(before)
        && is_untouched
        && !change.differs
        && (root_of(current).is_some() || root_of(before).is_some())
    {
        current.value = before.value.clone();
    }
    Ok(current)
}
