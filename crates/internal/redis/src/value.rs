//! Stored values and their Redis types.

use bytes::Bytes;
use quorate_record::MediaType;
use quorate_tree::Kind;

/// The value of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Value {
    /// A string, or an encoded collection.
    pub bytes: Bytes,
    /// The media type, which determines the [`ValueType`].
    pub media_type: Option<MediaType>,
    /// When the value expires, in milliseconds since the Unix epoch.
    pub expires_ms: Option<u64>,
}

impl Value {
    /// A value from the fields of a record, after its attributes have been decoded.
    #[must_use]
    pub const fn new(bytes: Bytes, media_type: Option<MediaType>, expires_ms: Option<u64>) -> Self {
        Self { bytes, media_type, expires_ms }
    }

    pub(crate) fn value_type(&self) -> ValueType {
        ValueType::of(self.media_type.as_ref())
    }
}

/// The Redis type of a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueType {
    /// Any value whose media type is not reserved for a collection.
    String,
    /// `application/vnd.quorate.hash`
    Hash,
    /// `application/vnd.quorate.set`
    Set,
    /// `application/vnd.quorate.list`
    List,
    /// `application/vnd.quorate.zset`
    SortedSet,
    /// `application/vnd.quorate.stream`
    Stream,
}

const MEDIA_TYPE_PREFIX: &str = "application/vnd.quorate.";

impl ValueType {
    /// The type of a value with this media type.
    #[must_use]
    pub fn of(media_type: Option<&MediaType>) -> Self {
        let name = media_type.and_then(|it| it.as_str().strip_prefix(MEDIA_TYPE_PREFIX));
        let mut collections =
            [Self::Hash, Self::Set, Self::List, Self::SortedSet, Self::Stream].into_iter();
        collections.find(|it| name == Some(it.name())).unwrap_or(Self::String)
    }

    /// The name that `TYPE` returns, and that the `TYPE` option of `SCAN` takes.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::String => "string",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::List => "list",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
        }
    }

    /// The type of a root.
    #[must_use]
    pub const fn of_kind(kind: Kind) -> Self {
        match kind {
            Kind::List => Self::List,
            Kind::Hash => Self::Hash,
            Kind::Set => Self::Set,
            Kind::SortedSet => Self::SortedSet,
            Kind::Stream => Self::Stream,
        }
    }

    /// The inverse of [`of`](Self::of).
    #[must_use]
    pub fn media_type(self) -> Option<MediaType> {
        (self != Self::String)
            .then(|| MediaType::new(&[MEDIA_TYPE_PREFIX, self.name()].concat()))?
    }
}
