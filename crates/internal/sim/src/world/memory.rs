//! Clients that take time to read their large replies, which stay in the node's ledger until then.

use quorate_node::{
    Input,
    internal::{Buffer, BufferChange},
};

use super::{World, agenda::Happening};
use crate::Random;

impl World {
    pub(super) fn plan_reply_read(&mut self, node: usize, request: u64) {
        let mut random = Random::stream(self.options.seed ^ request, "reply read");
        let longest_us = if random.chance(0.05) { 50_000 } else { 1_000 };
        let life = self.machines[node].life;
        self.plan(
            self.now_us + random.below(longest_us),
            Happening::ReplyRead { node, life, request },
        );
    }

    pub(super) fn reply_read(&mut self, node: usize, life: u64, request: u64) {
        if self.machines[node].life == life {
            let change = BufferChange::Set(0);
            self.input(node, Input::Memory { buffer: Buffer::Replies, id: request, change });
        }
    }
}
