//! Writes a large collection in parts under a temporary name, and then renames it.

mod stream;

use std::hash::{BuildHasher, RandomState};

use quorate_tree::{Item, Kind, StreamHeader, StreamItem};
use redis::{Arg, Cmd, Value, cmd};

use super::{OVERHEAD_BYTES, PIPELINE_BYTES, Target};
use crate::{
    TransferError,
    collection::Collection,
    import::decision::Outcome,
    redis::{
        RemoteKey,
        error::{MigrationError, Result},
        server::{command, length_command},
    },
};

/// The collection of an interrupted export disappears after this time.
const TEMPORARY_TTL_MS: &[u8] = b"120000";

/// The outer error ends the export, and the inner one concerns only the key.
type Written<T> = Result<std::result::Result<T, String>>;

impl Target<'_> {
    /// `expires_ms` is on the server's clock.
    pub(super) fn write_large(
        &mut self,
        key: &RemoteKey,
        collection: &Collection,
        expires_ms: Option<u64>,
    ) -> Result<()> {
        self.check_database(key.database)?;
        if !self.replaces
            && let Some(cause) = self.why_taken(key)?
        {
            self.report.differs(key, Outcome::Rejected, &cause);
            return Ok(());
        }
        let temporary = RemoteKey { name: self.temporary_name(&key.name)?.into(), ..key.clone() };
        let written = match self.fill(&temporary, collection) {
            Ok(Ok(dropped @ 1..)) if !self.accepts_loss => Ok(Err(format!(
                "Redis would drop {dropped} pending entries, which were deleted or trimmed from the stream; acknowledge them, or add --accept lossy-copy"
            ))),
            Ok(Ok(dropped)) => {
                let mut commands = vec![
                    command("RENAME", &[&temporary.name, &key.name]),
                    command("PERSIST", &[&key.name]),
                ];
                commands.extend(
                    expires_ms
                        .map(|ms| command("PEXPIREAT", &[&key.name, ms.to_string().as_bytes()])),
                );
                self.replace(&temporary, commands).map(|it| it.map(|()| dropped))
            }
            failed => failed,
        };
        if !matches!(written, Ok(Ok(_))) {
            _ = self.server.request(Some(key.database), &[command("UNLINK", &[&temporary.name])]);
        }
        if let Ok(Ok(dropped @ 1..)) = written {
            self.report.warn(&format!(
                "{} in database {} loses {dropped} pending entries, which were deleted or trimmed from the stream",
                key.name.escape_ascii(),
                key.database
            ));
        }
        match written? {
            Ok(_) => self.report.count(Outcome::Created),
            Err(cause) => self.report.differs(key, Outcome::Rejected, &cause),
        }
        Ok(())
    }

    /// Returns `None` only if the server certainly lacks the key.
    fn why_taken(&mut self, key: &RemoteKey) -> Result<Option<String>> {
        let exists = [command("EXISTS", &[&key.name])];
        let reply = self.server.request(Some(key.database), &exists)?.remove(0);
        if reply == redis::Value::Int(1) {
            return Ok(Some(super::EXISTS.to_owned()));
        }
        super::rejection("EXISTS", &reply)
    }

    /// It has the prefix of the key for ACLs, unless it needs the key's hash slot.
    fn temporary_name(&mut self, name: &[u8]) -> Result<Vec<u8>> {
        let is_cluster =
            self.server.info(&["cluster"])?.is_some_and(|it| it.number("cluster_enabled") > 0);
        let suffix = format!(":quorate-export:{:016x}", RandomState::new().hash_one(name));
        Ok(if (is_cluster || self.has_one_database) && !name.contains(&b'}') {
            [b"{", name, b"}", suffix.as_bytes()].concat()
        } else {
            [name, suffix.as_bytes()].concat()
        })
    }

    /// Returns the number of pending entries that Redis has dropped.
    fn fill(&mut self, temporary: &RemoteKey, collection: &Collection) -> Written<usize> {
        let add_command = match collection.kind {
            Kind::List => "RPUSH",
            Kind::Hash => "HSET",
            Kind::Set => "SADD",
            Kind::SortedSet => "ZADD",
            Kind::Stream => "XADD",
        };
        let name = &temporary.name[..];
        let mut header = None;
        let mut dropped = 0;
        let mut length = 0;
        let mut has_groups = false;
        for part in collection.parts() {
            let (_, part) = part.map_err(TransferError::Spool)?;
            header = StreamHeader::decode(part.header()).filter(|_| part.kind() == Kind::Stream);
            let mut commands = Vec::new();
            let items = part.elements().filter_map(|it| Item::parse(part.kind(), it));
            let mut items = items.filter(|(_, is_index)| !is_index).peekable();
            while items.peek().is_some() {
                let mut bytes = 0;
                commands.extend(header.is_none().then(|| command(add_command, &[name])));
                let free = self.check_memory()?.unwrap_or(u64::MAX);
                while bytes < PIPELINE_BYTES.min(free / 2).max(1)
                    && let Some((item, _)) = items.next()
                {
                    bytes += 3 * item.data_bytes() as u64 + OVERHEAD_BYTES;
                    if let Some(header) = &header
                        && !matches!(item, Item::Stream(StreamItem::Entry(_)))
                        && !std::mem::replace(&mut has_groups, true)
                    {
                        commands.extend(stream::end_entries(name, header, length));
                    }
                    add(item, name, &mut commands);
                    length += 1;
                }
                if bytes + table_bytes(collection.kind, length) > free {
                    return Err(MigrationError::Refused(super::WOULD_EVICT.into()));
                }
                commands.push(command("PEXPIRE", &[name, TEMPORARY_TTL_MS]));
                match self.call(temporary, &std::mem::take(&mut commands))? {
                    Ok(replies) => dropped += stream::count_dropped(&replies),
                    Err(cause) => return Ok(Err(cause)),
                }
            }
        }
        if let Some(header) = header.filter(|_| !has_groups)
            && let Err(cause) = self.call(temporary, &stream::end_entries(name, &header, length))?
        {
            return Ok(Err(cause));
        }
        // The key may have expired in between, or a command may have been repeated on a new connection.
        let length_command = length_command(collection.kind);
        let length = self.call(temporary, &[command(length_command, &[&temporary.name])])?;
        let is_whole = |it: Vec<Value>| it == [Value::Int((collection.items as u64).cast_signed())];
        Ok(length.and_then(|it| {
            is_whole(it).then_some(dropped).ok_or_else(|| "its transfer was interrupted".into())
        }))
    }

    /// Runs the commands that replace the key as a transaction, because it must not keep the temporary TTL.
    fn replace(&mut self, temporary: &RemoteKey, commands: Vec<Cmd>) -> Written<()> {
        let commands = [vec![cmd("MULTI")], commands, vec![cmd("EXEC")]].concat();
        Ok(self.call(temporary, &commands)?.and_then(|mut replies| match replies.pop() {
            Some(Value::Array(results)) if results.first() == Some(&Value::Okay) => Ok(()),
            _ => Err("its transfer was interrupted".into()),
        }))
    }

    fn call(&mut self, key: &RemoteKey, commands: &[Cmd]) -> Written<Vec<Value>> {
        let replies = self.server.request(Some(key.database), commands)?;
        for (command, reply) in commands.iter().zip(&replies) {
            let Some(Arg::Simple(name)) = command.args_iter().next() else { continue };
            if let Some(cause) = super::rejection(&String::from_utf8_lossy(name), reply)? {
                return Ok(Err(cause));
            }
        }
        Ok(Ok(replies))
    }
}

/// The size of the hash table for this many elements. Redis allocates it in one step, beside the previous one, and without looking at `maxmemory`.
const fn table_bytes(kind: Kind, length: u64) -> u64 {
    match kind {
        Kind::Hash | Kind::Set | Kind::SortedSet => 8 * length.next_power_of_two(),
        Kind::List | Kind::Stream => 0,
    }
}

/// Adds an item to the last command. One of a stream needs its own.
fn add(item: Item<'_>, key: &[u8], commands: &mut Vec<Cmd>) {
    let mut append = |args: &[&[u8]]| {
        let command = commands.last_mut().expect("a command has begun");
        args.iter().for_each(|it| _ = command.arg(*it));
    };
    match item {
        Item::Element(it) | Item::Member(it) => append(&[it]),
        Item::Field(field, value) => append(&[field, value]),
        Item::Scored(score, member) => append(&[format!("{score:?}").as_bytes(), member]),
        Item::Stream(item) => commands.push(stream::add(key, item)),
    }
}
