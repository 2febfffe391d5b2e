//! Reads the cluster's values.

use std::sync::Arc;

use quorate_client::{BatchItem, Client, Consistency};
use quorate_record::{Key, Sibling, Timestamp};

use super::decision::Current;
use crate::{
    TransferError,
    patience::{at_once, batch, groups, read_values},
};

/// Reads the values of any number of keys, in their order.
pub(in crate::redis) async fn read_currents(
    client: &Arc<Client>,
    keys: Vec<Key>,
) -> Result<Vec<Option<Current>>, TransferError> {
    let read = at_once(groups(keys).into_iter().enumerate(), |(index, keys)| {
        let client = Arc::clone(client);
        async move { Ok((index, currents(&client, &keys, Consistency::Quorum).await?)) }
    });
    let mut groups = read.await?;
    groups.sort_unstable_by_key(|(index, _)| *index);
    Ok(groups.into_iter().flat_map(|(_, currents)| currents).map(|(current, _)| current).collect())
}

/// Reads the values of a group of keys, and the versions of their tombstones.
pub(super) async fn currents(
    client: &Client,
    keys: &[Key],
    consistency: Consistency,
) -> Result<Vec<(Option<Current>, Option<Timestamp>)>, TransferError> {
    read(client, keys, consistency, |_, values, tombstone| Ok((Current::of(values), tombstone)))
        .await
}

/// Reads in one batch, and individually where that fails. Only a batch shows tombstones.
pub(super) async fn read<T>(
    client: &Client,
    keys: &[Key],
    consistency: Consistency,
    convert: impl Fn(&Key, &[Sibling], Option<Timestamp>) -> Result<T, TransferError>,
) -> Result<Vec<T>, TransferError> {
    let items = keys.iter().map(|key| BatchItem::get(key.as_bytes())).collect();
    let mut all = Vec::new();
    for (key, batched) in keys.iter().zip(batch(client, items, consistency).await) {
        let tombstone = batched
            .as_ref()
            .filter(|it| it.status == 404)
            .and_then(|it| Some(it.version?.timestamp));
        all.push(convert(key, &read_values(client, key, batched, consistency).await?, tombstone)?);
    }
    Ok(all)
}
