use std::collections::BTreeMap;

use quorate_record::{MAX_NODE_ID_BYTES, NodeId, Timestamp, Writer};

/// The version of the format that [`Notes::encode`] writes.
const FORMAT: u8 = 1;

/// The state that a node persists in addition to records, hints and the clock ceiling.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// The incarnation in which the node counts toward quorums. In any other incarnation it has lost data and is recovering.
    pub counted: u64,
    /// The write floor: the node accepts no new version below it, neither as a replica nor as a hint holder.
    pub floor: Timestamp,
    /// The purge horizon: the node has every acknowledged write below it, so an older record that it lacks was deleted.
    pub horizon: Timestamp,
    /// The latest known incarnation of each peer.
    ///
    /// It includes the node's own incarnation while the [cluster is new](Self::is_new_cluster).
    pub lives: BTreeMap<NodeId, u64>,
}

/// The error of [`Notes::decode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the notes of a node cannot be read: they are damaged, or another version of this program wrote them"
)]
pub struct NotesError;

impl Notes {
    /// The initial notes of a node in a cluster that an operator has declared new.
    #[must_use]
    pub fn for_new_cluster(node: Writer) -> Self {
        Self { lives: [(node.node, node.incarnation)].into(), ..Self::default() }
    }

    /// Whether this incarnation started in a cluster that an operator has declared new, and has seen no evidence to the contrary.
    #[must_use]
    pub fn is_new_cluster(&self, node: Writer) -> bool {
        self.lives.get(&node.node) == Some(&node.incarnation)
    }

    /// Encodes the notes, in at most about 42 bytes per peer.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![FORMAT];
        for field in [self.counted, self.floor.bits(), self.horizon.bits()] {
            bytes.extend(field.to_le_bytes());
        }
        for (node, incarnation) in &self.lives {
            let name: &[u8] = node.as_ref();
            bytes.push(u8::try_from(name.len()).expect("node ids are short"));
            bytes.extend(name);
            bytes.extend(incarnation.to_le_bytes());
        }
        bytes
    }

    /// Decodes the output of [`encode`](Self::encode).
    ///
    /// # Errors
    /// [`NotesError`] if `bytes` are anything else.
    pub fn decode(bytes: &[u8]) -> Result<Self, NotesError> {
        let parse = || {
            let (&format, mut rest) = bytes.split_first()?;
            let counted = long(&mut rest)?;
            let [floor, horizon] = [long(&mut rest)?, long(&mut rest)?].map(Timestamp::from_bits);
            let mut lives = BTreeMap::new();
            while let Some((&len, more)) = rest.split_first() {
                let (name, more) = more.split_at_checked(usize::from(len))?;
                rest = more;
                let node = NodeId::new(std::str::from_utf8(name).ok()?).ok()?;
                lives.insert(node, long(&mut rest)?);
            }
            (format == FORMAT).then_some(Self { counted, floor, horizon, lives })
        };
        parse().ok_or(NotesError)
    }
}

const _: () = assert!(MAX_NODE_ID_BYTES <= u8::MAX as usize);

fn long(rest: &mut &[u8]) -> Option<u64> {
    let (bytes, more) = rest.split_first_chunk()?;
    *rest = more;
    Some(u64::from_le_bytes(*bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn notes() -> Notes {
        let lives = ["n2", "n10"].map(|name| (NodeId::new(name).unwrap(), 0x0102));
        Notes {
            counted: 7,
            floor: Timestamp::from_bits(9),
            horizon: Timestamp::from_bits(8),
            lives: lives.into(),
        }
    }

    #[test]
    fn the_bytes_are_frozen_and_read_back() {
        let bytes = notes().encode();
        let numbers = [7, 9, 8_u64].map(u64::to_le_bytes).concat();
        let life = 0x0102_u64.to_le_bytes();
        assert_eq!(bytes, [&[1], &numbers[..], b"\x03n10", &life, b"\x02n2", &life].concat());
        assert_eq!(Notes::decode(&bytes), Ok(notes()));
        let none = Notes::default();
        assert_eq!(Notes::decode(&none.encode()), Ok(none));
    }

    #[test]
    fn a_new_cluster_is_noted_for_one_incarnation() {
        let node = Writer { node: NodeId::new("n1").unwrap(), incarnation: 7 };
        let noted = Notes::decode(&Notes::for_new_cluster(node).encode()).unwrap();
        assert!(noted.is_new_cluster(node));
        assert!(!noted.is_new_cluster(Writer { incarnation: 8, ..node }));
        assert!(!notes().is_new_cluster(node));
    }

    #[test]
    fn bytes_that_end_within_a_field_or_have_another_format_are_refused() {
        let bytes = notes().encode();
        for len in (0..bytes.len()).filter(|len| ![25, 37].contains(len)) {
            assert_eq!(Notes::decode(&bytes[..len]), Err(NotesError), "{len} bytes");
        }
        assert_eq!(Notes::decode(&[&[2], &bytes[1..]].concat()), Err(NotesError));
    }
}
