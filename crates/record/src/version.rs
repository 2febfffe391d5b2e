use std::{fmt, str::FromStr};

use crate::{MAX_NODE_ID_BYTES, NodeId};

/// A hybrid logical timestamp. The upper 48 bits are milliseconds since the Unix epoch, and the
/// lower 16 bits are a logical counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(u64);

/// Identifies the node that issued a version: a node id and that node's incarnation number.
///
/// A node that loses its disk takes a new incarnation number, so it cannot issue the same version
/// twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Writer {
    /// The node.
    pub node: NodeId,
    /// The node's incarnation number. Later incarnations have greater numbers.
    pub incarnation: u64,
}

/// The version of a record. Versions are ordered by timestamp, then by writer.
///
/// The text form is `<timestamp>-<node id>.<incarnation>`, with the timestamp as 16 hex digits and
/// the incarnation in hex, for example `0191f3c2a4b70003-n1.5f0c21aa`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version {
    /// The time of the write, according to the writer's hybrid clock.
    pub timestamp: Timestamp,
    /// The node that issued this version.
    pub writer: Writer,
}

/// The error for a string that is not a valid [`Version`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a version must look like 0191f3c2a4b70003-n1.5f0c21aa")]
pub struct VersionError;

impl Timestamp {
    /// The smallest timestamp. Every timestamp issued by a clock is greater.
    pub const ZERO: Self = Self(0);

    /// Creates a timestamp for `wall_ms` with a counter of zero. Times that do not fit in 48 bits
    /// (after the year 10889) saturate.
    #[must_use]
    pub const fn from_wall_ms(wall_ms: u64) -> Self {
        const LAST_MS: u64 = (1 << 48) - 1;
        Self(if wall_ms > LAST_MS { LAST_MS } else { wall_ms } << 16)
    }

    /// Creates a timestamp from its raw 64-bit representation.
    #[must_use]
    pub const fn from_bits(bits: u64) -> Self {
        Self(bits)
    }

    /// The raw 64-bit representation.
    #[must_use]
    pub const fn bits(self) -> u64 {
        self.0
    }

    /// The wall-clock part of the timestamp, in milliseconds since the Unix epoch.
    #[must_use]
    pub const fn wall_ms(self) -> u64 {
        self.0 >> 16
    }

    /// The next timestamp after this one. If the counter overflows, it carries into the
    /// milliseconds.
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut text = Vec::with_capacity(MAX_TEXT_BYTES);
        self.append_to(&mut text);
        f.write_str(std::str::from_utf8(&text).expect("digits and node ids are ASCII"))
    }
}

impl Version {
    /// Appends the version's text form to `text`. The output is the same as that of `Display`, but
    /// this is several times faster, which matters because every client response includes a
    /// version.
    pub fn append_to(&self, text: &mut Vec<u8>) {
        let Writer { node, incarnation } = self.writer;
        text.extend_from_slice(&hex_digits(self.timestamp.0));
        text.push(b'-');
        text.extend_from_slice(node.as_ref());
        text.push(b'.');
        let digits = hex_digits(incarnation);
        let zeros = (incarnation | 1).leading_zeros() as usize / 4;
        text.extend_from_slice(&digits[zeros..]);
    }

    /// Returns the smallest possible version with the timestamp `horizon`. It is greater than every
    /// version with an earlier timestamp, and less than every version that a node issues at or
    /// after `horizon`. Replicas report this synthetic version for keys whose tombstones may have
    /// been purged.
    ///
    /// # Panics
    /// Never: the placeholder node id that it uses is valid.
    #[must_use]
    pub fn buried(horizon: Timestamp) -> Self {
        let node = NodeId::new(LEAST_NAME).expect("a valid node id");
        Self { timestamp: horizon, writer: Writer { node, incarnation: NO_LIFE } }
    }

    /// Returns the version with which this one's writer adds a value to a
    /// [`SiblingSet`](crate::SiblingSet): its *dot*.
    ///
    /// Dots have the top bit of the incarnation set, so they count as those of another writer. A
    /// node has seen all of its earlier dots of a key, but not all ordinary writes that it has
    /// coordinated.
    #[must_use]
    pub const fn to_dot(mut self) -> Self {
        self.writer.incarnation |= DOT;
        self
    }

    /// Whether this is a [dot](Self::to_dot). The version of every sibling set is one, and that of
    /// an ordinary record is not, unless its writer has chosen an incarnation of 2^63 or more.
    #[must_use]
    pub const fn is_dot(&self) -> bool {
        self.writer.incarnation & DOT != 0
    }

    /// Whether this is a synthetic version from [`Version::buried`], which stands in for a purged
    /// tombstone, as opposed to a version issued by a node.
    #[must_use]
    pub fn is_buried(&self) -> bool {
        self.writer.incarnation == NO_LIFE && self.writer.node.as_ref() == LEAST_NAME.as_bytes()
    }
}

/// The maximum length of a version's text form.
const MAX_TEXT_BYTES: usize = 16 + 1 + MAX_NODE_ID_BYTES + 1 + 16;
/// The node id that sorts before all others.
const LEAST_NAME: &str = "-";
/// The bit of an incarnation that marks a dot.
const DOT: u64 = 1 << 63;
/// A reserved incarnation number that no real node uses.
const NO_LIFE: u64 = 0;

impl FromStr for Version {
    type Err = VersionError;

    fn from_str(text: &str) -> Result<Self, VersionError> {
        let parse = || {
            let (timestamp, writer) = text.split_at_checked(16)?;
            let (node, incarnation) = writer.strip_prefix('-')?.rsplit_once('.')?;
            Some(Self {
                timestamp: Timestamp(hex(timestamp)?),
                writer: Writer { node: NodeId::new(node).ok()?, incarnation: hex(incarnation)? },
            })
        };
        parse().ok_or(VersionError)
    }
}

/// Formats a number as 16 lowercase hex digits, computing eight digits at a time in one `u64`.
fn hex_digits(number: u64) -> [u8; 16] {
    const EACH: u64 = 0x0101_0101_0101_0101;
    let half = |number: u64| {
        let pairs = (number | number << 16) & 0x0000_ffff_0000_ffff;
        let bytes = (pairs | pairs << 8) & 0x00ff_00ff_00ff_00ff;
        let digits = (bytes | bytes << 4) & (0x0f * EACH);
        // Each byte is 1 if its digit is above 9 and needs a letter, and 0 otherwise.
        let letters = (digits + 0x06 * EACH) >> 4 & EACH;
        (digits + u64::from(b'0') * EACH + letters * u64::from(b'a' - b'0' - 10)).to_be_bytes()
    };
    let mut digits = [0; 16];
    digits[..8].copy_from_slice(&half(number >> 32));
    digits[8..].copy_from_slice(&half(number & 0xffff_ffff));
    digits
}

/// Parses lowercase hex digits. The extra check is needed because `from_str_radix` also accepts a
/// sign.
fn hex(digits: &str) -> Option<u64> {
    let plain = digits.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f'));
    u64::from_str_radix(digits, 16).ok().filter(|_| plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version(timestamp: u64, node: &str, incarnation: u64) -> Version {
        let writer = Writer { node: NodeId::new(node).unwrap(), incarnation };
        Version { timestamp: Timestamp(timestamp), writer }
    }

    #[test]
    fn text_is_parsed_back() {
        let version = version(0x0191_f3c2_a4b7_0003, "n-1.x", 0x5f0c_21aa);
        assert_eq!(version.to_string(), "0191f3c2a4b70003-n-1.x.5f0c21aa");
        assert_eq!(version.to_string().parse(), Ok(version));
        for (version, text) in [
            (self::version(0, "a", 0), "0000000000000000-a.0".to_owned()),
            (
                self::version(u64::MAX, &"z".repeat(32), u64::MAX),
                format!("{0}-{1}.{0}", "f".repeat(16), "z".repeat(32)),
            ),
        ] {
            assert_eq!(version.to_string(), text);
            assert_eq!(text.parse(), Ok(version));
        }
    }

    #[test]
    fn other_text_is_refused() {
        for bad in
            ["", "1-n1.2", "0191f3c2a4b70003n1.2", "0191f3c2a4b70003-n1", "0191f3c2a4b7000é-n1.2"]
        {
            assert_eq!(bad.parse::<Version>(), Err(VersionError), "{bad:?}");
        }
        assert_eq!("+191f3c2a4b70003-n1.2".parse::<Version>(), Err(VersionError));
        assert_eq!("0191f3c2a4b70003-n1.".parse::<Version>(), Err(VersionError));
    }

    #[test]
    fn the_timestamp_counts_before_the_node_and_the_node_before_its_incarnation() {
        let ordered =
            [version(1, "b", 9), version(2, "a", 9), version(2, "b", 1), version(2, "b", 2)];
        assert!(ordered.is_sorted());
    }

    #[test]
    fn what_is_buried_is_above_all_that_is_below_the_horizon_and_nothing_else() {
        let buried = Version::buried(Timestamp(5));
        assert!(version(4, "z", u64::MAX) < buried && buried < version(5, "-", 1));
        assert!(buried < version(5, ".", 0) && buried.is_buried());
        assert!(!version(5, "-", 1).is_buried() && !version(5, "a", 0).is_buried());
    }

    #[test]
    fn far_wall_clocks_saturate() {
        assert_eq!(Timestamp::from_wall_ms(u64::MAX).wall_ms(), (1 << 48) - 1);
        assert_eq!(Timestamp::from_wall_ms(5).next().wall_ms(), 5);
    }
}
