//! Bearer tokens, and the rights that each grants.

use std::{collections::BTreeMap, fmt, path::PathBuf, sync::Arc};

use bytes::Bytes;
use quorate_node::{
    Rejection,
    internal::{Holder, IdempotencyKey, Lane, Sender, TokenId, token_id},
};
use subtle::ConstantTimeEq;

use crate::Principal;

/// The tokens that a node accepts, by role.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Access {
    /// Clients must send one of these tokens. With `None`, they need no token.
    pub clients: Option<Vec<ClientToken>>,
    /// Tokens that may read metrics and status, and nothing else.
    pub monitors: Vec<String>,
    /// Tokens with the operator role. If there are any, operators need a token even in a cluster without a secret.
    pub operators: Vec<String>,
    /// The secrets of the cluster, which grant the peer and operator roles.
    pub cluster_secrets: Vec<String>,
    /// Keeps the operator endpoints closed although `operators` is empty.
    has_revoked_operators: bool,
    /// The token of the application that embeds the node. It has the client and operator roles, and makes no caller need a token.
    #[doc(hidden)]
    pub own_token: Option<String>,
    /// The credentials that were read from each file. A reload keeps those of a file that it cannot use.
    #[doc(hidden)]
    pub files: BTreeMap<PathBuf, Vec<String>>,
}

/// A client's bearer token, which may be read-only or restricted to a key prefix.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientToken {
    text: String,
    id: TokenId,
    read_only: bool,
    key_prefix: Bytes,
    name: Option<Arc<str>>,
}

/// The roles of one bearer token.
#[non_exhaustive]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rights<'a> {
    /// The matching client token, if there is one.
    pub client: Option<&'a ClientToken>,
    /// Whether the token is a monitoring token.
    pub is_monitor: bool,
    /// Whether the token is an operator token.
    pub is_operator: bool,
    /// Whether the token is a cluster secret.
    pub is_peer: bool,
}

impl Rights<'_> {
    /// Whether the token has any role.
    #[must_use]
    pub const fn is_known(&self) -> bool {
        self.client.is_some() || self.is_monitor || self.is_operator || self.is_peer
    }
}

impl ClientToken {
    /// A token that may read and write all keys.
    pub fn new(text: impl Into<String>) -> Self {
        let text = text.into();
        Self {
            id: token_id(text.as_bytes()),
            text,
            read_only: false,
            key_prefix: Bytes::new(),
            name: None,
        }
    }

    /// Limits the token to reading.
    #[must_use]
    pub fn read_only(self) -> Self {
        Self { read_only: true, ..self }
    }

    /// Limits the token to keys that start with `prefix`.
    #[must_use]
    pub fn with_key_prefix(self, prefix: impl Into<Vec<u8>>) -> Self {
        Self { key_prefix: prefix.into().into(), ..self }
    }

    /// Sets the name by which `quorate top` and the log refer to the token.
    #[must_use]
    pub fn with_name(self, name: &str) -> Self {
        Self { name: Some(name.into()), ..self }
    }

    /// Whether the token is read-only, and its key prefix.
    #[doc(hidden)]
    #[must_use]
    pub fn limits(&self) -> (bool, &[u8]) {
        (self.read_only, &self.key_prefix)
    }

    /// The secret text of the token.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl Access {
    /// Returns the rights of a client, given the bearer token that it sent, or `None` if it sent
    /// none.
    #[must_use]
    pub fn client(&self, token: Option<&[u8]>) -> Principal {
        let Some(clients) = &self.clients else { return Principal::client() };
        match token.and_then(|token| find(token, clients, |it| &it.text)) {
            Some(known) => Principal::limited_client(known.read_only, known.key_prefix.clone())
                .with_token(
                    known.id,
                    Sender::among(known.id, clients.iter().map(|it| it.id)),
                    known.name.clone(),
                ),
            None if token.is_some_and(|token| self.is_own(token)) => Principal::client(),
            None => Principal::nobody(),
        }
    }

    /// The idempotency key with this name of the client that has sent `token`. It belongs to that token even if this node requires
    /// none, because the retry may reach a node that already does.
    ///
    /// # Errors
    /// [`Rejection::Invalid`] if `name` is empty or too long.
    #[doc(hidden)]
    pub fn idempotency_key(
        &self,
        token: Option<&[u8]>,
        name: &[u8],
    ) -> Result<IdempotencyKey, Rejection> {
        match token {
            Some(token) if self.clients.is_none() && !self.is_own(token) => {
                IdempotencyKey::new(token_id(token).into(), name)
            }
            _ => self.client(token).idempotency_key(name),
        }
    }

    /// A client as the holder of permits. It leaves a reserve only if there are other client tokens.
    #[doc(hidden)]
    #[must_use]
    pub fn holder(&self, client: &Principal) -> Holder {
        match self.clients.as_deref() {
            Some([_, _, ..]) => Holder::new(client.token_id(), Lane::Ordinary),
            _ => Holder::SOLE,
        }
    }

    /// Removes all operator tokens, without opening the endpoints that they protect.
    #[doc(hidden)]
    pub fn revoke_operator_tokens(&mut self) {
        self.operators.clear();
        self.has_revoked_operators = true;
    }

    /// Whether operators need a token even in a cluster without a secret or TLS.
    #[doc(hidden)]
    #[must_use]
    pub fn requires_operator_token(&self) -> bool {
        self.has_revoked_operators || !self.operators.is_empty()
    }

    /// The roles of a token.
    #[must_use]
    pub fn rights_of(&self, token: &[u8]) -> Rights<'_> {
        let is_in = |texts: &[String]| find(token, texts, |text| text).is_some();
        Rights {
            client: find(token, self.clients.as_deref().unwrap_or_default(), |it| &it.text),
            is_monitor: is_in(&self.monitors),
            is_operator: is_in(&self.operators) || self.is_own(token),
            is_peer: is_in(&self.cluster_secrets),
        }
    }

    fn is_own(&self, token: &[u8]) -> bool {
        find(token, self.own_token.as_slice(), |text| text).is_some()
    }
}

/// Finds `token` in `known`. This always searches the whole list, so that timing does not reveal
/// which token matched.
fn find<'a, T>(token: &[u8], known: &'a [T], text: impl Fn(&T) -> &String) -> Option<&'a T> {
    let mut found = None;
    for candidate in known {
        if are_equal(text(candidate).as_bytes(), token) && !token.is_empty() {
            found = Some(candidate);
        }
    }
    found
}

/// Compares two byte strings, in a time that depends only on their length. It works on eight bytes
/// at a time, because each `subtle` comparison is a function call.
fn are_equal(one: &[u8], other: &[u8]) -> bool {
    if one.len() != other.len() {
        return false;
    }
    let (words, rest) = one.as_chunks();
    let (other_words, other_rest) = other.as_chunks();
    let pairs = words.iter().zip(other_words);
    let equal = pairs.map(|(a, b)| u64::from_ne_bytes(*a).ct_eq(&u64::from_ne_bytes(*b)));
    equal.fold(rest.ct_eq(other_rest), |all, it| all & it).into()
}

/// Omits the secret text of the token.
impl fmt::Debug for ClientToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientToken")
            .field("read_only", &self.read_only)
            .field("key_prefix", &self.key_prefix.escape_ascii().to_string())
            .finish_non_exhaustive()
    }
}

/// Shows only how many tokens there are.
impl fmt::Debug for Access {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Access")
            .field("clients", &self.clients)
            .field("monitors", &self.monitors.len())
            .field("operators", &self.operators.len())
            .field("cluster_secrets", &self.cluster_secrets.len())
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_of_a_token_counts() {
        for len in 1..=25 {
            let token = vec![b'a'; len];
            assert!(are_equal(&token, &token) && !are_equal(&token, &token[1..]));
            for at in 0..len {
                let mut other = token.clone();
                other[at] = b'b';
                assert!(!are_equal(&token, &other), "byte {at} of {len}");
            }
        }
    }

    #[test]
    fn the_own_token_has_the_client_and_operator_roles() {
        let clients = Some(Vec::new());
        let own_token = Some("sesame".to_owned());
        let access = Access { clients, own_token, ..Access::default() };
        assert!(access.client(Some(b"sesame")) == Principal::client());
        assert!(access.rights_of(b"sesame").is_operator && !access.requires_operator_token());
        assert!(access.client(Some(b"other")) == Principal::nobody());
        assert!(access.client(None) == Principal::nobody());
        assert!(!format!("{access:?}").contains("sesame"));
    }

    #[test]
    fn tokens_are_compared_whole_and_not_shown() {
        let tokens = |texts: &[&str]| texts.iter().map(|&text| text.to_owned()).collect::<Vec<_>>();
        let access = Access {
            clients: Some(vec![ClientToken::new("sesame-1"), ClientToken::new("")]),
            monitors: tokens(&["sesame-2"]),
            operators: tokens(&["sesame-3", "sesame-1"]),
            cluster_secrets: tokens(&["sesame-4"]),
            ..Access::default()
        };
        let both = access.rights_of(b"sesame-1");
        assert!(both.client.is_some() && both.is_operator && !both.is_monitor && !both.is_peer);
        assert!(access.rights_of(b"sesame-2").is_monitor && access.rights_of(b"sesame-4").is_peer);
        for wrong in [&b""[..], b"sesame", b"sesame-11"] {
            assert!(!access.rights_of(wrong).is_known());
        }
        assert!(!format!("{access:?}").contains("sesame"));
    }
}
