//! The keys from `age-keygen`, which are X25519 or with `-pq` its hybrid with ML-KEM-768, and the public keys of hardware tokens.

#![expect(deprecated, reason = "`age-keygen` makes X25519 keys by default")]

use age::{pq, tag, tagpq, x25519};

#[derive(Clone, Debug, PartialEq)]
pub(super) enum PublicKey {
    Classic(x25519::Recipient),
    PostQuantum(Box<pq::Recipient>),
    Hardware(Box<tag::Recipient>),
    PostQuantumHardware(Box<tagpq::Recipient>),
}

#[derive(Clone)]
pub(super) enum PrivateKey {
    Classic(x25519::Identity),
    PostQuantum(Box<pq::Identity>),
}

impl PublicKey {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let classic = text.parse().ok().map(Self::Classic);
        classic
            .or_else(|| Some(Self::PostQuantum(Box::new(text.parse().ok()?))))
            .or_else(|| Some(Self::Hardware(Box::new(text.parse().ok()?))))
            .or_else(|| Some(Self::PostQuantumHardware(Box::new(text.parse().ok()?))))
    }

    pub(super) const fn is_post_quantum(&self) -> bool {
        matches!(self, Self::PostQuantum(_) | Self::PostQuantumHardware(_))
    }

    pub(super) const fn is_hardware(&self) -> bool {
        matches!(self, Self::Hardware(_) | Self::PostQuantumHardware(_))
    }

    pub(super) fn text(&self) -> String {
        match self {
            Self::Classic(key) => key.to_string(),
            Self::PostQuantum(key) => key.to_string(),
            Self::Hardware(key) => key.to_string(),
            Self::PostQuantumHardware(key) => key.to_string(),
        }
    }

    pub(super) fn as_recipient(&self) -> &dyn age::Recipient {
        match self {
            Self::Classic(key) => key,
            Self::PostQuantum(key) => &**key,
            Self::Hardware(key) => &**key,
            Self::PostQuantumHardware(key) => &**key,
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
