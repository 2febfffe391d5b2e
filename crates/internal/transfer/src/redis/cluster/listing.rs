//! Lists the cluster's keys, a page at a time.

use bytes::Bytes;
use quorate_client::Client;
use quorate_record::Key;

use crate::{
    TransferError,
    error::failed,
    export::{LISTED_AT_ONCE, Listed, list_some},
    patience::patiently,
    redis::scope::Selection,
};

pub(in crate::redis) struct Listing {
    /// The prefixes that remain. The last one is being listed.
    prefixes: Vec<Bytes>,
    after: Option<Key>,
}

impl Listing {
    /// Lists the last selection first.
    pub(in crate::redis) fn of<'a>(selections: impl IntoIterator<Item = &'a Selection>) -> Self {
        let ranges = selections.into_iter().flat_map(|it| it.local.ranges(&it.prefix));
        Self { prefixes: ranges.map(|range| range.prefix().clone()).collect(), after: None }
    }

    pub(super) fn of_prefix(prefix: Vec<u8>) -> Self {
        Self { prefixes: vec![prefix.into()], after: None }
    }

    /// Returns the next keys, or `None` after the last.
    pub(in crate::redis) async fn next(
        &mut self,
        client: &Client,
    ) -> Result<Option<Vec<Key>>, TransferError> {
        while let Some(prefix) = self.prefixes.last() {
            let listed = patiently(|| list_some(client, prefix, self.after.clone())).await;
            let Listed { keys, unreached, is_complete, .. } =
                listed.map_err(|source| failed("list", &"the keys", source))?;
            if !is_complete {
                let detail =
                    format!("too few replicas have responded; unreached: {}", unreached.join(", "));
                return Err(failed(
                    "list",
                    &"the keys",
                    quorate_client::ClientError::Unavailable { detail, acks: None },
                ));
            }
            self.after = keys.last().filter(|_| keys.len() == LISTED_AT_ONCE).cloned();
            if self.after.is_none() {
                self.prefixes.pop();
            }
            if !keys.is_empty() {
                return Ok(Some(keys));
            }
        }
        Ok(None)
    }
}
