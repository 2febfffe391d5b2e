/// A version of the peer protocol, which defines how messages are encoded. The handshake chooses
/// one for each connection.
///
/// Each build supports the versions from [`OLDEST`](Self::OLDEST) to [`NEWEST`](Self::NEWEST),
/// which allows rolling upgrades.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Protocol {
    /// The version of release 0.2. All releases of 0.1 speak version 4.
    V5,
}

impl Protocol {
    /// The oldest version that this build supports.
    pub const OLDEST: Self = Self::V5;
    /// The newest version that this build supports.
    pub const NEWEST: Self = Self::V5;

    /// The version number that is sent in the handshake.
    #[must_use]
    pub const fn number(self) -> u16 {
        match self {
            Self::V5 => 5,
        }
    }

    /// Returns the version with this number, or `None` if this build does not support it.
    #[must_use]
    pub const fn from_number(number: u16) -> Option<Self> {
        match number {
            5 => Some(Self::V5),
            _ => None,
        }
    }
}
