//! Reads a set, a hash or a sorted set with a scan.
//!
//! `COUNT` is only a hint. A scan returns whole buckets of a hash table, and all of a collection that has a compact encoding.

use quorate_tree::{Item, Kind};
use redis::{Cmd, Value};

use super::{Failure, Reader, Step, stride::reply_bytes, strings, unexpected};
use crate::{
    collection::Assembler,
    redis::server::{command, error_code, number},
};

/// The most that a string of a compact collection grows in a reply. An integer of 8 bytes becomes 20 digits and 7 bytes of framing.
const MAX_GROWTH_BYTES: u64 = 19;
/// The items in a full bucket. One of Valkey has 7 on average before the table grows.
const BUCKET_ITEMS: u64 = 24;
/// The `COUNT` of a scan that looks for one field.
const SEARCHED_ITEMS: u64 = 64;

/// A reply to a scan.
struct Page {
    /// The cursor of the next page; 0 after the last.
    next: u64,
    found: Vec<Vec<u8>>,
    reply_bytes: u64,
}

/// The command that returns the times to live of a collection's items.
#[derive(Clone, Copy)]
pub(super) struct ItemExpiry {
    pub(super) command: &'static str,
    /// The argument before the number of items.
    keyword: &'static str,
    /// A collection with such items, for errors.
    description: &'static str,
}

impl ItemExpiry {
    /// Fields can expire from Redis 7.4 on, and the members of a set from 8.12 on.
    pub(super) const fn of(kind: Kind) -> Option<Self> {
        match kind {
            Kind::Hash => Some(Self {
                command: "HPTTL",
                keyword: "FIELDS",
                description: "a hash with expiring fields",
            }),
            Kind::Set => Some(Self {
                command: "SPTTL",
                keyword: "MEMBERS",
                description: "a set with expiring members",
            }),
            Kind::List | Kind::SortedSet | Kind::Stream => None,
        }
    }
}

impl Reader<'_> {
    pub(super) fn scan(&mut self, assembler: &mut Assembler) -> Step<()> {
        if self.must_split_buckets()? {
            return self.scan_by_field(assembler);
        }
        self.check_compact()?;
        let mut cursor = 0;
        let mut stride = self.first_stride();
        loop {
            self.source.require_room(stride.expected_bytes())?;
            let page = self.page(self.scan_command(cursor, stride.items()))?;
            let returned = page.found.len() / self.strings_per_item();
            stride.adapt(page.reply_bytes, returned as u64, self.room());
            self.add_found(&page.found, assembler)?;
            cursor = page.next;
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    /// Whether this is a hash whose buckets may not fit in a reply, on a server that has `NOVALUES` (Redis 7.4, Valkey 8).
    fn must_split_buckets(&mut self) -> Step<bool> {
        let bucket_bytes = self.estimated_usage() / self.len.max(1) * BUCKET_ITEMS.min(self.len);
        if self.kind != Kind::Hash || !self.source.health.would_evict(bucket_bytes) {
            return Ok(false);
        }
        let mut probe = self.empty_scan();
        probe.arg("NOVALUES");
        let replies = self.source.server.request(Some(self.key.database), &[probe])?;
        Ok(error_code(&replies[0]).is_none())
    }

    /// Scans the names of a hash, and then reads one value at a time.
    fn scan_by_field(&mut self, assembler: &mut Assembler) -> Step<()> {
        let mut cursor = 0;
        let mut previous_bytes = 0;
        loop {
            let mut scan = self.scan_command(cursor, 1);
            scan.arg("NOVALUES");
            let names = self.page(scan)?;
            for name in &names.found {
                self.source.require_room(previous_bytes)?;
                let field = self.find_field(cursor, name)?;
                previous_bytes = field.reply_bytes;
                self.add_found(&field.found, assembler)?;
            }
            cursor = names.next;
            if cursor == 0 {
                return Ok(());
            }
        }
    }

    /// Reads a field that a scan from `cursor` has returned, unless it has been deleted. Unlike `HGET`, this needs no further permission.
    fn find_field(&mut self, mut cursor: u64, name: &[u8]) -> Step<Page> {
        let pattern: Vec<_> = name.iter().flat_map(|byte| [b'\\', *byte]).collect();
        loop {
            let mut scan = self.scan_command(cursor, SEARCHED_ITEMS);
            scan.arg("MATCH").arg(&pattern[..]);
            let page = self.page(scan)?;
            if !page.found.is_empty() || page.next == 0 {
                return Ok(page);
            }
            cursor = page.next;
        }
    }

    /// Fails if the first scan would return the whole collection, and that is too large for one reply.
    fn check_compact(&mut self) -> Step<()> {
        let Some(usage) = self.usage else { return Ok(()) };
        let strings = self.len * self.strings_per_item() as u64;
        match self.source.require_room(usage + strings * MAX_GROWTH_BYTES) {
            Err(no_room) if self.page(self.empty_scan())?.next == 0 => Err(no_room),
            _ => Ok(()),
        }
    }

    /// The first step of a scan, with a pattern that only an empty name matches.
    fn empty_scan(&self) -> Cmd {
        let mut scan = self.scan_command(0, 1);
        scan.arg("MATCH").arg("");
        scan
    }

    fn scan_command(&self, cursor: u64, count: u64) -> Cmd {
        let name = match self.kind {
            Kind::Hash => "HSCAN",
            Kind::SortedSet => "ZSCAN",
            _ => "SSCAN",
        };
        let mut scan = command(name, &[&self.key.name]);
        scan.arg(cursor).arg("COUNT").arg(count);
        scan
    }

    fn page(&mut self, scan: Cmd) -> Step<Page> {
        let reply = self.source.ask(self.key, scan)?;
        let reply_bytes = reply_bytes(&reply);
        let Value::Array(reply) = reply else { return Err(unexpected()) };
        let [next, found] = <[Value; 2]>::try_from(reply).map_err(|_| unexpected())?;
        Ok(Page {
            next: number(&next).ok_or_else(unexpected)?,
            found: strings(found)?,
            reply_bytes,
        })
    }

    fn strings_per_item(&self) -> usize {
        if self.kind == Kind::Set { 1 } else { 2 }
    }

    fn add_found(&mut self, found: &[Vec<u8>], assembler: &mut Assembler) -> Step<()> {
        self.check_expiry(found)?;
        for item in found.chunks(self.strings_per_item()) {
            let item = match (self.kind, item) {
                (Kind::Set, [member]) => Item::Member(member),
                (Kind::Hash, [field, value]) => Item::Field(field, value),
                (_, [member, score]) => {
                    Item::Scored(parse_score(score).ok_or_else(unexpected)?, member)
                }
                _ => return Err(unexpected()),
            };
            self.add(item, assembler)?;
        }
        Ok(())
    }

    /// Fails if one of these items expires.
    fn check_expiry(&mut self, found: &[Vec<u8>]) -> Step<()> {
        let Some(expiry) = self.item_expiry.filter(|_| !found.is_empty()) else { return Ok(()) };
        let ItemExpiry { command: name, keyword, description } = expiry;
        let mut ttls = command(name, &[&self.key.name, keyword.as_bytes()]);
        ttls.arg(found.len() / self.strings_per_item());
        found.iter().step_by(self.strings_per_item()).for_each(|item| _ = ttls.arg(&item[..]));
        let reply = self.source.server.request(Some(self.key.database), &[ttls])?.remove(0);
        if error_code(&reply) == Some("NOPERM") {
            return Err(Failure::Key(format!("it may be {description}; allow {name}")));
        }
        if reply.as_sequence().is_some_and(|ttls| ttls.iter().any(|it| number(it).is_some())) {
            Err(Failure::Key(format!("Quorate cannot store {description}")))
        } else {
            Ok(())
        }
    }
}

fn parse_score(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok().filter(|it: &f64| !it.is_nan())
}
