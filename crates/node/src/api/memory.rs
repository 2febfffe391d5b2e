//! The interface between the node's memory ledger and its driver (`docs/design/memory.md`).

use std::ops::RangeInclusive;

use quorate_redis::TokenId;

/// The identity of a token in all limits. It is a part of its hash, which is the same on every node and too short to log in with.
#[must_use]
pub fn token_id(token: &[u8]) -> TokenId {
    (quorate_ring::token(token) >> 32) as TokenId
}

/// The token and the connection from which a request comes.
///
/// It is the upper half of the id of a request or a buffer. It therefore follows a request along every path, and costs small
/// requests nothing. Two senders that get the same number only share their turns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Sender(u32);

const CONNECTION_MASK: u32 = (1 << 19) - 1;
const PIPELINE_FLAG: u32 = 1 << 19;
const TOKEN_SHIFT: u32 = 20;

impl Sender {
    /// A client without a token, whose requests are independent.
    pub const ANONYMOUS: Self = Self(0);

    /// The node itself, for requests of its own.
    pub(crate) const NODE: Self = Self::inside_node(0);

    /// A client with this token, whose requests are independent.
    #[must_use]
    pub fn with_token(token: &[u8]) -> Self {
        Self::with_token_id(token_id(token))
    }

    /// Like [`with_token`](Self::with_token). A sender has room for only the low bits of the id.
    #[must_use]
    pub const fn with_token_id(token: TokenId) -> Self {
        Self(token << TOKEN_SHIFT)
    }

    /// Like [`with_token_id`](Self::with_token_id), but with other bits if the low ones equal those of a lesser id among `all`.
    #[must_use]
    pub fn among(token: TokenId, mut all: impl Iterator<Item = TokenId>) -> Self {
        let own = Self::with_token_id(token);
        let is_taken = all.any(|it| it < token && Self::with_token_id(it) == own);
        if is_taken { Self::with_token_id(token >> TOKEN_SHIFT) } else { own }
    }

    /// The same token on a connection that keeps some replies until it has others: a batch, unless it is made a pipeline.
    #[must_use]
    pub const fn on_connection(self, number: u32) -> Self {
        Self(self.token() << TOKEN_SHIFT | (1 + number % CONNECTION_MASK))
    }

    /// Makes the connection a pipeline, in which the timeout of a large request does not run while it waits for earlier ones.
    #[must_use]
    pub const fn pipelined(self) -> Self {
        Self(self.0 | PIPELINE_FLAG)
    }

    /// The id of a request or a buffer of this sender. The lower half of `serial` must be unique among the open ones.
    #[must_use]
    pub const fn id(self, serial: u64) -> u64 {
        (self.0 as u64) << 32 | (serial & u32::MAX as u64)
    }

    /// Stands for the clients with this token in the requests that the node starts itself, such as those that peers delegate. No
    /// sender of a driver is a pipeline without a connection.
    pub(crate) const fn inside_node(token: u32) -> Self {
        Self(token << TOKEN_SHIFT).pipelined()
    }

    /// All ids of this sender.
    pub(crate) const fn ids(self) -> RangeInclusive<u64> {
        self.id(0)..=self.id(u64::MAX)
    }

    pub(crate) const fn of(id: u64) -> Self {
        Self((id >> 32) as u32)
    }

    pub(crate) const fn token(self) -> u32 {
        self.0 >> TOKEN_SHIFT
    }

    pub(crate) const fn has_connection(self) -> bool {
        self.0 & CONNECTION_MASK != 0
    }

    /// Whether its requests are the items of a batch, which has been [admitted](crate::Node::admits_batch) as a whole.
    pub(crate) const fn is_batch(self) -> bool {
        self.has_connection() && !self.is_pipeline()
    }

    pub(crate) const fn is_pipeline(self) -> bool {
        self.0 & PIPELINE_FLAG != 0
    }
}

/// The part of a memory plan that the node enforces besides its [`Limits`](crate::Limits) (`docs/design/memory.md`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NodeMemory {
    /// The ledger's own memory, to which it adds what the keys leave unused. With `None`, it has a fixed size and lends nothing.
    pub ledger_bytes: Option<usize>,
    /// The send queues' own memory, beyond which they borrow from the ledger. With `None`, they have no common limit.
    pub send_queue_bytes: Option<usize>,
    /// For the subscriptions of this node. Each peer needs at most as much for its copy.
    pub subscription_bytes: usize,
    /// For the messages that are kept for one unresponsive peer.
    pub relay_bytes: usize,
    /// For the records of held promises.
    pub held_promise_bytes: usize,
    /// For the scripts of the transactions that peers have delegated.
    pub remote_script_bytes: usize,
}

impl NodeMemory {
    /// The sizes on a node without a memory limit.
    pub const FULL: Self = Self {
        ledger_bytes: None,
        send_queue_bytes: None,
        subscription_bytes: 32 << 20,
        relay_bytes: 32 << 20,
        held_promise_bytes: 16 << 20,
        remote_script_bytes: 16 << 20,
    };
}

/// A kind of memory that a front end holds for a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Buffer {
    /// Requests, from their first byte to their reply.
    Requests,
    /// Replies that the client has not read.
    Replies,
    /// Published messages that a subscriber has not read.
    Messages,
}

/// A change in the size of a [`Buffer`]. It cancels an earlier claim of the same buffer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BufferChange {
    /// The buffer has this size now. With 0, it is gone.
    Set(usize),
    /// The buffer waits for [`Output::MemoryGranted`](crate::Output::MemoryGranted).
    Claim {
        /// The size that it needs next.
        bytes: usize,
        /// A size with which it can finish without another claim.
        final_bytes: usize,
    },
}

/// How much of the memory for a kind of [`Buffer`] is in use.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Pressure {
    /// There is room.
    #[default]
    Low,
    /// Others wait, or soon will.
    High,
    /// Buffers must not grow without a claim.
    Full,
    /// Growth that nobody could reserve has gone too far, and this buffer is among the larger ones.
    Exceeded,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_names_its_sender() {
        let token = Sender::with_token(b"secret");
        for number in [0, CONNECTION_MASK, u32::MAX] {
            let sender = token.on_connection(number);
            assert!(sender.has_connection() && !sender.is_pipeline());
            assert_eq!(Sender::of(sender.pipelined().id(u64::MAX)), sender.pipelined());
            assert_eq!(sender.pipelined().token(), token.token());
        }
        assert!(!token.has_connection() && token != Sender::with_token(b"other"));
    }

    #[test]
    fn tokens_with_equal_low_bits_get_different_senders() {
        let all = [0x1230_0007, 0x4560_0007, 0x7890_0008];
        assert_eq!(all.map(|it| Sender::among(it, all.into_iter()).token()), [7, 0x456, 8]);
    }
}
