//! Reads a list: in parts, or with one command if its positions keep shifting.

use quorate_tree::Item;
use redis::Cmd;

use super::{Failure, Reader, Step, stride::string_bytes, strings};
use crate::{
    collection::Assembler,
    redis::server::{command, number},
};

/// A list of up to this size that keeps changing is read with one command.
const MAX_WHOLE_BYTES: u64 = 32 << 20;

impl Reader<'_> {
    /// Reads the elements that the list had at the start. Each part begins with the last element of the previous one.
    pub(super) fn read_list(&mut self, assembler: &mut Assembler) -> Step<()> {
        let mut stride = self.first_stride();
        let mut start = 0;
        let mut last = None;
        loop {
            let repeated = usize::from(last.is_some());
            let count = stride.items().max(repeated as u64 + 1);
            let end = (start + count).min(self.len.max(1)) - 1;
            let mut elements = strings(self.ask_part(self.range(start, end), &mut stride)?)?;
            let is_whole = elements.len() as u64 == end - start + 1;
            if !is_whole || (last.is_some() && last.as_ref() != elements.first()) {
                return Err(Failure::Shifted);
            }
            for element in &elements[repeated..] {
                self.add(Item::Element(element), assembler)?;
            }
            if end + 1 >= self.len {
                return Ok(());
            }
            start = end;
            last = elements.pop();
        }
    }

    pub(super) fn read_whole_list(&mut self, assembler: &mut Assembler) -> Step<()> {
        if !self.fits_one_reply()? {
            return Err(Failure::Shifted);
        }
        let all = command("LRANGE", &[&self.key.name, b"0", b"-1"]);
        let elements = strings(self.source.ask(self.key, all)?)?;
        elements.iter().try_for_each(|element| self.add(Item::Element(element), assembler))
    }

    /// Measures the list by reading it in parts, for which shifts do not matter. Its memory does not show the size of a reply.
    fn fits_one_reply(&mut self) -> Step<bool> {
        if self.estimated_usage() > MAX_WHOLE_BYTES {
            return Ok(false);
        }
        let mut stride = self.first_stride();
        let mut count = 0;
        let mut data_bytes = 0;
        let mut reply_bytes = 0;
        while count < self.len {
            let range = self.range(count, count + stride.items() - 1);
            let elements = strings(self.ask_part(range, &mut stride)?)?;
            if elements.is_empty() {
                break;
            }
            for element in elements {
                count += 1;
                data_bytes += element.len() as u64;
                reply_bytes += string_bytes(element.len());
            }
            let at_least = reply_bytes + self.len.saturating_sub(count) * string_bytes(0);
            if data_bytes > MAX_WHOLE_BYTES || self.source.health.would_evict(at_least) {
                return Ok(false);
            }
        }
        // Elements that were added meanwhile are assumed to be like the others.
        let len = number(&self.source.ask(self.key, command("LLEN", &[&self.key.name]))?);
        let added = len.unwrap_or(0).saturating_sub(count);
        Ok(!self
            .source
            .health
            .would_evict(reply_bytes + added * reply_bytes.div_ceil(count.max(1))))
    }

    fn range(&self, start: u64, end: u64) -> Cmd {
        let mut range = command("LRANGE", &[&self.key.name]);
        range.arg(start).arg(end);
        range
    }
}
