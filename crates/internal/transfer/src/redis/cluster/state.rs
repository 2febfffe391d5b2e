//! Reads the cluster's values.

use std::sync::Arc;

use bytes::Bytes;
use quorate_client::{BatchItem, Client, Consistency};
use quorate_record::{Key, Sibling, Timestamp};

use super::decision::Current;
use crate::{
    TransferError,
    collection::live::{may_equal, summarize},
    patience::{at_once, batch, groups, read_values},
};

/// A key, and the value that it will be compared with.
pub(in crate::redis) type Comparison = (Key, Option<Bytes>);

/// Reads the values of any number of keys, in their order.
pub(in crate::redis) async fn read_currents(
    client: &Arc<Client>,
    keys: Vec<Comparison>,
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
    client: &Arc<Client>,
    wanted: &[Comparison],
    consistency: Consistency,
) -> Result<Vec<(Option<Current>, Option<Timestamp>)>, TransferError> {
    let keys = Vec::from_iter(wanted.iter().map(|(key, _)| key.clone()));
    let convert = |key: &Key, values: &[Sibling], tombstone| {
        let may_equal =
            wanted.iter().any(|(it, value)| it == key && may_equal(values, value.as_ref()));
        Ok((Current::of(values), tombstone, may_equal))
    };
    let mut all = Vec::new();
    for (key, (current, tombstone, may_equal)) in
        keys.iter().zip(read(client, &keys, consistency, convert).await?)
    {
        all.push((
            if may_equal { summarized(client, key, consistency).await? } else { current },
            tombstone,
        ));
    }
    Ok(all)
}

/// Reads the value of a key, and all pages of its collection.
pub(super) async fn summarized(
    client: &Arc<Client>,
    key: &Key,
    consistency: Consistency,
) -> Result<Option<Current>, TransferError> {
    let mut values = read_values(client, key, None, consistency).await?;
    summarize(client, key, &mut values, consistency).await?;
    Ok(Current::of(&values))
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
