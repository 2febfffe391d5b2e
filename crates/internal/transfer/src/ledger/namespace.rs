//! Where imports keep their records: the ledger, the lease, the probe key and the markers.
//!
//! A token with a `key_prefix` cannot write under [`PREFIX`], so it has records of its own under its prefix. That also keeps it from
//! blocking or misleading the imports of other teams, and the backups of operators.

use bytes::Bytes;
use quorate_client::{Client, ClientError};
use quorate_record::Key;

use super::{Location, PREFIX};
use crate::{
    TransferError,
    error::failed,
    patience::{patiently, strict_get},
};

/// Follows the prefix of a token. No text has its first byte.
const TEAM_INFIX: &[u8] = b"\xffquorate-import/";
/// Leaves room in a key for the name of a record.
const MAX_TEAM_PREFIX_BYTES: usize = 512;

/// The keys in which the imports of a token keep their records. The default is that of a token for all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Namespace {
    /// The `key_prefix` of the token.
    team: Bytes,
}

impl Namespace {
    /// Finds the namespace of the client's token, which must be allowed to read the keys with `prefix`.
    ///
    /// # Errors
    /// [`TransferError::Forbidden`] if it is not.
    pub async fn find(client: &Client, prefix: &[u8]) -> Result<Self, TransferError> {
        let of_length = |length: usize| Self { team: Bytes::copy_from_slice(&prefix[..length]) };
        if of_length(0).is_allowed(client).await? {
            return Ok(Self::default());
        }
        let mut denied = 0;
        let mut allowed = prefix.len().min(MAX_TEAM_PREFIX_BYTES);
        if !of_length(allowed).is_allowed(client).await? {
            return Err(TransferError::Forbidden);
        }
        // Nodes do not report the prefix of a token. All imports of a team must share one lease, whichever keys they select.
        while allowed - denied > 1 {
            let middle = denied.midpoint(allowed);
            if of_length(middle).is_allowed(client).await? {
                allowed = middle;
            } else {
                denied = middle;
            }
        }
        Ok(of_length(allowed))
    }

    /// Whether a node reports that the client's token may not read all keys. Unlike [`find`](Self::find), this needs no quorum.
    pub async fn is_limited(client: &Client) -> bool {
        Self::default().try_read(client).await == Ok(false)
    }

    /// Whether the records are among the keys of a team, where listings show them.
    #[must_use]
    pub fn is_of_team(&self) -> bool {
        !self.team.is_empty()
    }

    /// The prefix of the keys of the records.
    #[must_use]
    pub fn prefix(&self) -> Vec<u8> {
        if self.is_of_team() { [&self.team[..], TEAM_INFIX].concat() } else { PREFIX.into() }
    }

    pub(crate) fn key(&self, name: impl AsRef<[u8]>) -> Key {
        Key::new([&self.prefix()[..], name.as_ref()].concat()).expect("names are short")
    }

    async fn is_allowed(&self, client: &Client) -> Result<bool, TransferError> {
        let read = patiently(|| self.try_read(client)).await;
        read.map_err(|source| failed("read", &Location::Usual.probe_key(self), source))
    }

    /// Returns whether the token may read the records.
    async fn try_read(&self, client: &Client) -> Result<bool, ClientError> {
        match client.get(Location::Usual.probe_key(self).as_bytes(), &strict_get()).await {
            // 409 is the response for a large collection.
            Ok(_) | Err(ClientError::BadRequest { status: 409, .. }) => Ok(true),
            Err(ClientError::BadRequest { status: 403, .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Whether this key is in the namespace of any team. Unlike those under [`PREFIX`], such keys never have values of clients.
pub(crate) fn is_team_record(key: &[u8]) -> bool {
    key.windows(TEAM_INFIX.len()).skip(1).any(|it| it == TEAM_INFIX)
}

/// Whether this key is in a Redis database, and outside all namespaces.
#[cfg(any(feature = "redis", feature = "history"))]
pub(crate) fn is_user_key(key: &Key) -> bool {
    let key = key.as_bytes();
    quorate_client::internal::split_database(key).is_some()
        && !key.starts_with(PREFIX.as_bytes())
        && !is_team_record(key)
}
