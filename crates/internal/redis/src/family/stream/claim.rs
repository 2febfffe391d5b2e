//! `XCLAIM` and `XAUTOCLAIM`, which give pending entries to another consumer.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_tree::{Consumer, Group, Pending, Stream, StreamId};

use super::{
    group::{check_name, with_group},
    id,
    replies::{self, Room},
};
use crate::{
    Command, Reply,
    collection::End,
    error::{self, CommandError},
    family::{KeyState, keys::KeySet, keyword},
    integer,
};

/// `XAUTOCLAIM` examines this many entries for each that it may claim.
const EXAMINED_PER_CLAIM: usize = 10;
const DEFAULT_COUNT: usize = 100;
/// `XAUTOCLAIM` ends after entries of this size. It reads their pages even if its reply omits them.
const MAX_EXAMINED_BYTES: usize = 8 << 20;

/// The claims of one command. They are applied at the end, because the reply may turn out to be too large.
struct Claims<'a> {
    group: &'a Bytes,
    consumer: &'a Bytes,
    now_ms: u64,
    min_idle_ms: u64,
    delivered_ms: u64,
    /// The argument of `RETRYCOUNT`.
    deliveries: Option<u64>,
    is_forced: bool,
    wants_only_ids: bool,
    /// The new number of deliveries of each claimed entry.
    claimed: BTreeMap<StreamId, u64>,
    /// The pending entries that the stream no longer has.
    deleted: Vec<StreamId>,
    replies: Vec<Reply>,
    room: Room,
    examined_bytes: usize,
}

impl<'a> Claims<'a> {
    fn new(command: &'a Command, now_ms: u64, max_bytes: usize) -> Result<Self, CommandError> {
        check_name(&command.args()[3])?;
        let name = command.spec().name().to_uppercase();
        let min_idle_ms = integer::parse(&command.args()[4]).ok_or_else(|| {
            Reply::error("ERR", format_args!("Invalid min-idle-time argument for {name}"))
        })?;
        Ok(Self {
            group: &command.args()[2],
            consumer: &command.args()[3],
            now_ms,
            min_idle_ms: min_idle_ms.try_into().unwrap_or(0),
            delivered_ms: now_ms,
            deliveries: None,
            is_forced: false,
            wants_only_ids: false,
            claimed: BTreeMap::new(),
            deleted: Vec::new(),
            replies: Vec::new(),
            room: Room::new(max_bytes),
            examined_bytes: 0,
        })
    }

    /// Parses the options of `XCLAIM`, and returns the argument of `LASTID`.
    fn parse_options(&mut self, mut args: &[Bytes]) -> Result<StreamId, Reply> {
        let mut last_id = StreamId::MIN;
        while let Some(option) = args.split_off_first() {
            let name = keyword(option);
            let has_value = !args.is_empty();
            let mut value = || args.split_off_first().expect("there is one");
            let number = |text: &Bytes| {
                let name = name.to_ascii_uppercase().escape_ascii().to_string();
                let invalid = || {
                    Reply::error("ERR", format_args!("Invalid {name} option argument for XCLAIM"))
                };
                Ok::<_, Reply>(u64::try_from(integer::parse(text).ok_or_else(invalid)?).ok())
            };
            let now_ms = self.now_ms;
            let past = |ms: Option<u64>| ms.unwrap_or(now_ms).min(now_ms);
            match (&name[..], has_value) {
                (b"force", _) => self.is_forced = true,
                (b"justid", _) => self.wants_only_ids = true,
                (b"idle", true) => {
                    self.delivered_ms =
                        past(number(value())?.and_then(|it| now_ms.checked_sub(it)));
                }
                (b"time", true) => self.delivered_ms = past(number(value())?),
                (b"retrycount", true) => self.deliveries = number(value())?,
                (b"lastid", true) => last_id = id::strict(value())?,
                _ => return Err(error::quoting("ERR Unrecognized XCLAIM option '", option, "'")),
            }
        }
        Ok(last_id)
    }

    /// Claims an entry if it has been idle for long enough.
    fn examine(&mut self, stream: &Stream, id: StreamId) -> Result<(), CommandError> {
        let stored = || stream.pending(self.group, id).map(|it| (it.delivered_ms, it.deliveries));
        let pending = self.claimed.get(&id).map(|it| (self.delivered_ms, *it)).or_else(stored);
        let earlier = match pending {
            Some((at_ms, count)) => {
                (self.now_ms.saturating_sub(at_ms) >= self.min_idle_ms).then_some(count)
            }
            None => self.is_forced.then_some(1),
        };
        let Some(entry) = stream.get(id) else {
            self.deleted.extend(pending.map(|_| id));
            return Ok(());
        };
        self.examined_bytes += entry.fields.len();
        let Some(earlier) = earlier else { return Ok(()) };
        let deliveries = earlier.saturating_add((!self.wants_only_ids).into());
        self.claimed.insert(id, self.deliveries.unwrap_or(deliveries));
        self.room.add_delivery(self.group, self.consumer);
        self.replies.push(if self.wants_only_ids {
            self.room.add(replies::id(id))?
        } else {
            self.room.entry(entry)?
        });
        Ok(())
    }

    /// Returns whether the stream has changed.
    fn apply(&self, stream: &mut Stream) -> bool {
        let Self { group, consumer, delivered_ms, .. } = *self;
        self.deleted.iter().for_each(|id| _ = stream.remove_pending(group, *id));
        if !self.claimed.is_empty() {
            stream.set_consumer(group, Consumer { name: consumer, seen_ms: self.now_ms });
        }
        for (&id, &deliveries) in &self.claimed {
            stream.set_pending(group, Pending { id, consumer, delivered_ms, deliveries });
        }
        !self.deleted.is_empty() || !self.claimed.is_empty()
    }
}

pub(crate) fn xclaim(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    keys.key(&command.args()[1]).run(command, |state| claim_ids(state, command))
}

pub(crate) fn xautoclaim(keys: &mut dyn KeySet, command: &Command) -> Result<Reply, CommandError> {
    keys.key(&command.args()[1]).run(command, |state| claim_from_cursor(state, command))
}

fn claim_ids(state: &mut KeyState, command: &Command) -> Result<Reply, CommandError> {
    let max_bytes = state.limits.reply_bytes();
    let now_ms = state.now_ms;
    let stream = with_group(state, command)?;
    let mut claims = Claims::new(command, now_ms, max_bytes)?;
    let ids = Vec::from_iter(command.args()[5..].iter().map_while(|it| id::strict(it).ok()));
    let last_id = claims.parse_options(&command.args()[5 + ids.len()..])?;
    ids.into_iter().try_for_each(|id| claims.examine(stream, id))?;
    let behind = stream.header().group(claims.group).filter(|it| it.last_id < last_id);
    let has_moved = behind
        .is_some_and(|it| stream.header_mut().set_group(claims.group, Group { last_id, ..it }));
    if claims.apply(stream) || has_moved {
        state.commit();
    }
    Ok(Reply::Array(claims.replies))
}

fn claim_from_cursor(state: &mut KeyState, command: &Command) -> Result<Reply, CommandError> {
    let mut claims = Claims::new(command, state.now_ms, state.limits.reply_bytes())?;
    let start = id::start(&command.args()[5])?;
    let mut count = DEFAULT_COUNT;
    let mut options = command.args()[6..].iter();
    while let Some(option) = options.next() {
        match (&keyword(option)[..], options.len()) {
            (b"justid", _) => claims.wants_only_ids = true,
            (b"count", 1..) => {
                let number = options.next().and_then(|it| integer::parse(it));
                let number = number.filter(|it| (1..=i64::MAX / 16).contains(it));
                count = integer::magnitude(number.ok_or(error::fixed("ERR COUNT must be > 0"))?);
            }
            _ => return Err(error::SYNTAX.into()),
        }
    }
    let stream = with_group(state, command)?;
    let cursor = {
        let owner = (&command.args()[2][..], None);
        let mut ids =
            stream.search_pending(owner, start..=StreamId::MAX, End::Front).map(|it| it.id);
        for id in ids.by_ref().take(count.saturating_mul(EXAMINED_PER_CLAIM)) {
            claims.examine(stream, id)?;
            if claims.replies.len() + claims.deleted.len() == count
                || claims.room.has_enough()
                || claims.examined_bytes >= MAX_EXAMINED_BYTES
            {
                break;
            }
        }
        ids.next().unwrap_or(StreamId::MIN)
    };
    if claims.apply(stream) {
        state.commit();
    }
    let deleted = Reply::Array(claims.deleted.into_iter().map(replies::id).collect());
    Ok(Reply::Array(vec![replies::id(cursor), Reply::Array(claims.replies), deleted]))
}
