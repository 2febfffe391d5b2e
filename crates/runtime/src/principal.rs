//! Authorization: which commands the sender of a request may execute.

use std::sync::Arc;

use bytes::Bytes;
use quorate_node::{
    Rejection, Scope,
    internal::{IdempotencyKey, SKIPPED_DELETES_KEY, Sender},
};
use quorate_redis::TokenId;

/// The permissions of the authenticated sender of a command.
#[derive(Clone, Debug, Eq)]
pub struct Principal {
    role: Role,
    /// The sender may access only keys with this prefix.
    key_prefix: Bytes,
    token_name: Option<Arc<str>>,
    token_id: TokenId,
    /// Whose turn it is when its commands wait for memory.
    #[doc(hidden)]
    pub sender: Sender,
}

/// Compares the permissions and the name, and not the secret of the token.
impl PartialEq for Principal {
    fn eq(&self, other: &Self) -> bool {
        (self.role, &self.key_prefix, &self.token_name)
            == (other.role, &other.key_prefix, &other.token_name)
    }
}

/// The role of a sender. Each role includes the rights of those listed before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Role {
    Nobody,
    Reader,
    Writer,
    Operator,
}

impl Principal {
    /// A sender without any rights.
    #[must_use]
    pub const fn nobody() -> Self {
        Self::new(Role::Nobody, Bytes::new())
    }

    /// A client that may read and write all keys.
    #[must_use]
    pub const fn client() -> Self {
        Self::new(Role::Writer, Bytes::new())
    }

    /// A sender that may execute every command.
    #[must_use]
    pub const fn operator() -> Self {
        Self::new(Role::Operator, Bytes::new())
    }

    pub(crate) const fn limited_client(read_only: bool, key_prefix: Bytes) -> Self {
        Self::new(if read_only { Role::Reader } else { Role::Writer }, key_prefix)
    }

    const fn new(role: Role, key_prefix: Bytes) -> Self {
        Self { role, key_prefix, token_name: None, token_id: 0, sender: Sender::ANONYMOUS }
    }

    pub(crate) fn with_token(
        self,
        token_id: TokenId,
        sender: Sender,
        token_name: Option<Arc<str>>,
    ) -> Self {
        Self { token_name, token_id, sender, ..self }
    }

    /// The identity of its token in all limits; 0 without a token.
    #[doc(hidden)]
    #[must_use]
    pub const fn token_id(&self) -> TokenId {
        self.token_id
    }

    #[doc(hidden)]
    #[must_use]
    pub const fn token_name(&self) -> Option<&Arc<str>> {
        self.token_name.as_ref()
    }

    /// This sender's idempotency key with this name. Tokens with the same name share their keys, so that a retry stays safe while
    /// a token is rotated.
    ///
    /// # Errors
    /// [`Rejection::Invalid`] if `name` is empty or too long.
    #[doc(hidden)]
    pub fn idempotency_key(&self, name: &[u8]) -> Result<IdempotencyKey, Rejection> {
        let owner = match &self.token_name {
            Some(shown) => {
                // Tokens that share a name are numbered, as in `shop (1 of 2)`.
                let token_name = shown.split_once(" (").map_or(&**shown, |(name, _)| name);
                // The highest bit keeps names apart from ids.
                quorate_ring::token(token_name.as_bytes()) | (1 << 63)
            }
            None => self.token_id.into(),
        };
        IdempotencyKey::new(owner, name)
    }

    /// The start of the keys that this sender may access.
    #[doc(hidden)]
    #[must_use]
    pub const fn key_prefix(&self) -> &Bytes {
        &self.key_prefix
    }

    /// Whether this sender has no rights at all.
    #[doc(hidden)]
    #[must_use]
    pub const fn is_nobody(&self) -> bool {
        matches!(self.role, Role::Nobody)
    }

    /// Whether this sender may execute a command with this [scope](quorate_node::Command::scope).
    #[must_use]
    pub fn allows(&self, scope: Scope<'_>) -> bool {
        match scope {
            // An undo with a prefix token must read this key too. Its value is empty.
            Scope::ReadKey(key) if key.as_bytes() == SKIPPED_DELETES_KEY => {
                self.role >= Role::Reader
            }
            Scope::ReadKey(key) => self.allows_key(key.as_bytes(), false),
            Scope::ReadPrefix(prefix) => self.allows_key(prefix, false),
            Scope::WriteKey(key) => self.allows_key(key.as_bytes(), true),
            Scope::Items(items) => {
                items.iter().all(|item| self.allows_key(item.key.as_bytes(), item.is_write()))
            }
            Scope::AnyKey => self.allows_key(b"", true),
            _ => self.role == Role::Operator,
        }
    }

    /// Whether this sender may read or write a key. A front end can ask this before it has parsed the whole request.
    #[must_use]
    pub fn allows_key(&self, key: &[u8], is_write: bool) -> bool {
        let needed = if is_write { Role::Writer } else { Role::Reader };
        self.role >= needed && key.starts_with(&self.key_prefix)
    }
}

#[cfg(test)]
mod tests {
    use quorate_record::Key;

    use super::*;

    #[test]
    fn a_principal_is_limited_by_its_role_and_its_prefix() {
        let inside = Key::new("app/cat").unwrap();
        let outside = Key::new("app").unwrap();
        let scopes = [
            Scope::ReadKey(&inside),
            Scope::ReadPrefix(b"app/"),
            Scope::WriteKey(&inside),
            Scope::ReadKey(&outside),
            Scope::ReadPrefix(b""),
            Scope::WriteKey(&outside),
            Scope::Cluster,
        ];
        for (principal, allowed) in [
            (Principal::nobody(), 0),
            (Principal::limited_client(true, "app/".into()), 2),
            (Principal::limited_client(false, "app/".into()), 3),
            (Principal::client(), 6),
            (Principal::operator(), 7),
        ] {
            let expected: Vec<bool> = (0..scopes.len()).map(|place| place < allowed).collect();
            assert_eq!(scopes.map(|scope| principal.allows(scope))[..], expected, "{principal:?}");
        }
    }
}
