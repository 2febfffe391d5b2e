//! Reads the cluster's values.

use std::sync::Arc;

use quorate_client::{BatchItem, Client, Consistency};
use quorate_record::{Key, Sibling};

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
    Ok(groups.into_iter().flat_map(|(_, currents)| currents).collect())
}

/// Reads the values of a group of keys.
pub(super) async fn currents(
    client: &Client,
    keys: &[Key],
    consistency: Consistency,
) -> Result<Vec<Option<Current>>, TransferError> {
    read(client, keys, consistency, |_, values| Ok(Current::of(values))).await
}

/// Reads in one batch, and individually where that fails.
pub(super) async fn read<T>(
    client: &Client,
    keys: &[Key],
    consistency: Consistency,
    convert: impl Fn(&Key, &[Sibling]) -> Result<T, TransferError>,
) -> Result<Vec<T>, TransferError> {
    let items = keys.iter().map(|key| BatchItem::get(key.as_bytes())).collect();
    let mut all = Vec::new();
    for (key, batched) in keys.iter().zip(batch(client, items, consistency).await) {
        all.push(convert(key, &read_values(client, key, batched, consistency).await?)?);
    }
    Ok(all)
}
