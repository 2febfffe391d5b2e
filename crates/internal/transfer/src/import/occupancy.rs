//! Finds out whether the target of an import has keys, which the import would have to merge with its own.

use std::{collections::BTreeSet, sync::Arc};

use quorate_client::Client;
use quorate_record::Key;

use crate::{
    TransferError,
    archive::Selection,
    export::KeyPages,
    ledger::{Id, Namespace, StoredPart, is_user_key},
    patience::at_once,
};

/// The keys that the ledger has a record of. It reads each part when it is first needed.
#[derive(Default)]
struct Recorded {
    parts: BTreeSet<u64>,
    /// The [`Id::check`] of each key in those parts.
    checks: BTreeSet<u64>,
}

/// Returns a selected key that the cluster has. With `is_resumed`, the keys that an import has reached do not count.
pub(super) async fn find_other_key(
    client: &Arc<Client>,
    namespace: &Namespace,
    selections: &[Selection],
    is_resumed: bool,
) -> Result<Option<Key>, TransferError> {
    let mut recorded = Recorded::default();
    for selection in selections {
        let mut pages = KeyPages::new(&selection.prefix);
        while let Some(listed) = pages.next(client).await? {
            let mut keys = listed.keys;
            keys.retain(|key| selection.contains(key) && is_user_key(key));
            if is_resumed {
                keys = recorded.without_imported(client, namespace, keys).await?;
            }
            if let Some(key) = keys.into_iter().next() {
                return Ok(Some(key));
            }
            if !listed.is_complete {
                let nodes = client.nodes().len().max(listed.unreached.len());
                return Err(TransferError::Incomplete { silent: listed.unreached, nodes });
            }
        }
    }
    Ok(None)
}

impl Recorded {
    /// An import records a key before it writes it: in the ledger, or with a marker if it comes from Redis.
    async fn without_imported(
        &mut self,
        client: &Arc<Client>,
        namespace: &Namespace,
        mut keys: Vec<Key>,
    ) -> Result<Vec<Key>, TransferError> {
        let numbers = keys.iter().map(|key| Id::of(key).part());
        let unread: Vec<_> = numbers.filter(|it| self.parts.insert(*it)).collect();
        let read = at_once(unread, |number| {
            let client = Arc::clone(client);
            let namespace = namespace.clone();
            async move {
                let stored = StoredPart::read(&client, &namespace, number, true).await?;
                Ok(stored.part.records().map(|(id, _)| id.check).collect::<Vec<_>>())
            }
        });
        self.checks.extend(read.await?.into_iter().flatten());
        keys.retain(|key| !self.checks.contains(&Id::of(key).check));
        #[cfg(feature = "redis")]
        let keys = crate::redis::without_marked(client, namespace, keys).await?;
        Ok(keys)
    }
}
