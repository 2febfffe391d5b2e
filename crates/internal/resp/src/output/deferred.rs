//! Replies that are encoded only as the socket takes them.
//!
//! Their strings share the memory of the values that were read. Encoding them at once would double that, or multiply it if a
//! pipeline or an `HMGET` names one value many times.

use std::{collections::VecDeque, mem};

use bytes::Bytes;
use quorate_redis::{Protocol, Reply};

/// About this much is encoded at a time. A larger string is sent without a copy.
const CHUNK_BYTES: usize = 64 << 10;
/// Smaller replies take less memory once they are encoded.
const MIN_REPLY_BYTES: usize = 256;

pub(super) struct Deferred {
    /// A large string whose length has been encoded.
    string: Option<Bytes>,
    /// Whether the line end after that string is still to come.
    is_line_open: bool,
    /// A large array is replaced by its items once its length has been encoded.
    replies: VecDeque<Reply>,
    size_bytes: usize,
    protocol: Protocol,
}

impl Deferred {
    /// Whether a reply of this size should be deferred, if it would follow `encoded_bytes`.
    pub(super) const fn is_worthwhile(bytes: usize, encoded_bytes: usize) -> bool {
        bytes >= MIN_REPLY_BYTES && encoded_bytes + bytes > CHUNK_BYTES
    }

    /// Whether a reply of this size is a long array of items that are shorter than their slots in it.
    pub(super) fn is_smaller_encoded(reply: &Reply, bytes: usize) -> bool {
        bytes > CHUNK_BYTES
            && matches!(reply, Reply::Array(items) if bytes <= size_of_val(&items[..]))
    }

    pub(super) fn new(reply: Reply, protocol: Protocol) -> Self {
        let size_bytes = reply.size_bytes();
        Self { string: None, is_line_open: false, replies: [reply].into(), size_bytes, protocol }
    }

    /// Whether a reply of this size should be added.
    pub(super) fn accepts(&self, bytes: usize, protocol: Protocol) -> bool {
        protocol == self.protocol && self.size_bytes + bytes > MIN_REPLY_BYTES * self.replies.len()
    }

    pub(super) fn push(&mut self, reply: Reply) {
        self.size_bytes += reply.size_bytes();
        self.replies.push_back(reply);
    }

    /// The approximate size of the rest.
    pub(super) const fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.replies.is_empty() && !self.is_line_open
    }

    /// The next bytes to send.
    pub(super) fn next_chunk(&mut self) -> Bytes {
        if let Some(string) = self.string.take() {
            self.size_bytes -= string.len();
            return string;
        }
        let mut chunk = Vec::new();
        if mem::take(&mut self.is_line_open) {
            chunk.extend(b"\r\n");
        }
        while chunk.len() < CHUNK_BYTES
            && !self.is_line_open
            && let Some(reply) = self.replies.pop_front()
        {
            let bytes = reply.size_bytes();
            self.size_bytes -= bytes;
            match reply {
                Reply::Bulk(string) if bytes > CHUNK_BYTES => {
                    chunk.extend(format!("${}\r\n", string.len()).as_bytes());
                    self.size_bytes += string.len();
                    self.string = Some(string);
                    self.is_line_open = true;
                }
                Reply::Array(items) if bytes > CHUNK_BYTES => {
                    chunk.extend(format!("*{}\r\n", items.len()).as_bytes());
                    self.size_bytes += items.iter().map(Reply::size_bytes).sum::<usize>();
                    items.into_iter().rev().for_each(|item| self.replies.push_front(item));
                }
                _ => reply.encode(self.protocol, &mut chunk),
            }
        }
        chunk.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_that_is_repeated_is_encoded_in_small_chunks_and_a_large_one_is_not_copied() {
        let [small, large] = [10_000, 1 << 20].map(|len| Bytes::from(vec![b'x'; len]));
        let repeated = Reply::Array(vec![Reply::Bulk(small); 750]);
        let replies = [Reply::Array(vec![repeated, Reply::Null]), Reply::Bulk(large.clone())];
        let mut expected = Vec::new();
        let mut sent = Vec::new();
        replies.iter().for_each(|it| it.encode(Protocol::Resp3, &mut expected));
        let [first, second] = replies;
        let mut deferred = Deferred::new(first, Protocol::Resp3);
        deferred.push(second);
        while !deferred.is_empty() {
            let chunk = deferred.next_chunk();
            assert!(chunk.len() < 2 * CHUNK_BYTES || chunk.as_ptr() == large.as_ptr());
            sent.extend_from_slice(&chunk);
        }
        assert!(sent == expected && deferred.size_bytes() == 0);
    }
}
