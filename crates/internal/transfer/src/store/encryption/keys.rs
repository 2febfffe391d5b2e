//! The two kinds of keys from `age-keygen`: X25519, and with `-pq` its hybrid with ML-KEM-768.

#![expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]

use age::{pq, x25519};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum PublicKey {
    Classic(x25519::Recipient),
    PostQuantum(Box<pq::Recipient>),
}

#[derive(Clone)]
pub(super) enum PrivateKey {
    Classic(x25519::Identity),
    PostQuantum(Box<pq::Identity>),
}

impl PublicKey {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let classic = text.parse().ok().map(Self::Classic);
        classic.or_else(|| Some(Self::PostQuantum(Box::new(text.parse().ok()?))))
    }

    pub(super) const fn is_post_quantum(&self) -> bool {
        matches!(self, Self::PostQuantum(_))
    }

    pub(super) fn text(&self) -> String {
        match self {
            Self::Classic(key) => key.to_string(),
            Self::PostQuantum(key) => key.to_string(),
        }
    }

    pub(super) fn as_recipient(&self) -> &dyn age::Recipient {
        match self {
            Self::Classic(key) => key,
            Self::PostQuantum(key) => &**key,
        }
    }
}

impl PrivateKey {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let classic = text.parse().ok().map(Self::Classic);
        classic.or_else(|| Some(Self::PostQuantum(Box::new(text.parse().ok()?))))
    }

    pub(super) fn to_public(&self) -> PublicKey {
        match self {
            Self::Classic(key) => PublicKey::Classic(key.to_public()),
            Self::PostQuantum(key) => PublicKey::PostQuantum(Box::new(key.to_public())),
        }
    }

    pub(super) fn as_identity(&self) -> &dyn age::Identity {
        match self {
            Self::Classic(key) => key,
            Self::PostQuantum(key) => &**key,
        }
    }
}
