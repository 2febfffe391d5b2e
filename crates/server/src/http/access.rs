use std::fmt;

use subtle::ConstantTimeEq;

use super::HttpSettings;

/// The tokens that open the paths of a node, and what each of them opens.
///
/// An empty field, or `None` in `clients`, means that no token is needed.
#[derive(Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Access {
    /// The tokens of which a client must show one; `None` lets every client in.
    pub clients: Option<Vec<ClientToken>>,
    /// Tokens that open `/metrics` and `/admin/status`, and nothing else.
    pub monitors: Vec<String>,
    /// Tokens that open the paths of operators. If there are any, these paths ask for one also where
    /// the cluster has no secret.
    pub operators: Vec<String>,
    /// The secrets of the cluster, which open the paths of peers and operators.
    pub cluster_secrets: Vec<String>,
}

/// A bearer token of clients, with its limits.
#[derive(Clone, PartialEq, Eq)]
pub struct ClientToken {
    text: String,
    read_only: bool,
    key_prefix: Vec<u8>,
}

/// What a bearer token opens.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Rights<'a> {
    pub(super) client: Option<&'a ClientToken>,
    pub(super) is_monitor: bool,
    pub(super) is_operator: bool,
    pub(super) is_peer: bool,
}

impl Rights<'_> {
    /// Whether the token opens anything.
    pub(super) fn is_known(&self) -> bool {
        self.client.is_some() || self.is_monitor || self.is_operator || self.is_peer
    }
}

impl ClientToken {
    /// A token that opens all keys for reading and writing.
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), read_only: false, key_prefix: Vec::new() }
    }

    /// The same for `GET` and `HEAD` alone.
    #[must_use]
    pub fn read_only(self) -> Self {
        Self { read_only: true, ..self }
    }

    /// The same for keys that begin with `prefix` alone.
    #[must_use]
    pub fn with_key_prefix(self, prefix: impl Into<Vec<u8>>) -> Self {
        Self { key_prefix: prefix.into(), ..self }
    }

    /// The token itself.
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Whether it opens this key for writing, or else for reading.
    pub(super) fn opens(&self, key: &[u8], to_write: bool) -> bool {
        !(to_write && self.read_only) && key.starts_with(&self.key_prefix)
    }
}

impl Access {
    /// What the settings alone say.
    pub(super) fn of(settings: &HttpSettings) -> Self {
        let tokens = |texts: &Vec<String>| texts.iter().map(ClientToken::new).collect();
        Self {
            clients: settings.client_tokens.as_ref().map(tokens),
            cluster_secrets: settings.cluster_secrets.clone(),
            ..Self::default()
        }
    }

    /// What a token opens.
    pub(super) fn rights_of(&self, token: &[u8]) -> Rights<'_> {
        // All lists are searched to their ends: how long it takes must not tell how much of a token
        // was right.
        let list = |texts: &[String]| find(token, texts, |text| text).is_some();
        Rights {
            client: find(token, self.clients.as_deref().unwrap_or_default(), |it| &it.text),
            is_monitor: list(&self.monitors),
            is_operator: list(&self.operators),
            is_peer: list(&self.cluster_secrets),
        }
    }
}

fn find<'a, T>(token: &[u8], known: &'a [T], text: impl Fn(&T) -> &String) -> Option<&'a T> {
    let mut found = None;
    for candidate in known {
        if are_equal(text(candidate).as_bytes(), token) && !token.is_empty() {
            found = Some(candidate);
        }
    }
    found
}

/// Compares in a time that depends on the lengths alone. Each step of `subtle` costs a call, so it gets eight bytes at a time.
fn are_equal(one: &[u8], other: &[u8]) -> bool {
    if one.len() != other.len() {
        return false;
    }
    let ((words, rest), (other_words, other_rest)) = (one.as_chunks(), other.as_chunks());
    let pairs = words.iter().zip(other_words);
    let equal = pairs.map(|(a, b)| u64::from_ne_bytes(*a).ct_eq(&u64::from_ne_bytes(*b)));
    equal.fold(rest.ct_eq(other_rest), |all, it| all & it).into()
}

/// Leaves the token out.
impl fmt::Debug for ClientToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientToken")
            .field("read_only", &self.read_only)
            .field("key_prefix", &self.key_prefix.escape_ascii().to_string())
            .finish_non_exhaustive()
    }
}

/// Says how many tokens there are, and none of them.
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
    fn a_limited_token_opens_reads_or_a_prefix_of_keys() {
        let token = ClientToken::new("t").with_key_prefix("app/");
        assert!(token.opens(b"app/cat", true) && token.opens(b"app/", false));
        assert!(!token.opens(b"app", false) && !token.opens(b"cat", true));
        let token = token.read_only();
        assert!(token.opens(b"app/cat", false) && !token.opens(b"app/cat", true));
    }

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
    fn tokens_are_compared_whole_and_not_shown() {
        let tokens = |texts: &[&str]| texts.iter().map(|&text| text.to_owned()).collect::<Vec<_>>();
        let access = Access {
            clients: Some(vec![ClientToken::new("sesame-1"), ClientToken::new("")]),
            monitors: tokens(&["sesame-2"]),
            operators: tokens(&["sesame-3", "sesame-1"]),
            cluster_secrets: tokens(&["sesame-4"]),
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
