//! The latest slow commands, for `SLOWLOG`. It keeps their names and keys, and no other arguments.

use std::{collections::VecDeque, time::Duration};

use bytes::Bytes;
use quorate_listener::Request;
use quorate_redis::{Database, Reply};
use quorate_runtime::now;

use super::registry::Entry;

/// The defaults of Redis.
pub(super) const SLOW: Duration = Duration::from_millis(10);
const MAX_ENTRIES: usize = 128;

#[derive(Default)]
pub(super) struct SlowLog {
    /// Newest first.
    pub(super) entries: VecDeque<Reply>,
    next_id: i64,
    /// The current second, and the commands that have been logged in it.
    unix_s: u64,
    logged: Vec<usize>,
}

impl SlowLog {
    /// Logs each command at most four times per second. One slow sync would otherwise replace the whole log.
    pub(super) fn add(&mut self, request: &Request<'_>, connection: &Entry) {
        let unix_s = now().wall_ms / 1000;
        if std::mem::replace(&mut self.unix_s, unix_s) != unix_s {
            self.logged.clear();
        }
        if self.logged.iter().filter(|it| **it == request.command_number).count() == 4 {
            return;
        }
        self.logged.push(request.command_number);
        let key =
            request.key.and_then(Database::of_stored).map(|(_, name)| Bytes::copy_from_slice(name));
        let client = connection.describe();
        self.entries.push_front(Reply::Array(vec![
            Reply::Integer(self.next_id),
            Reply::Integer(unix_s.cast_signed()),
            Reply::Integer(request.took.as_micros().try_into().unwrap_or(i64::MAX)),
            Reply::bulk_array([request.command.to_uppercase().into()].into_iter().chain(key)),
            Reply::Bulk(client.addr.into()),
            Reply::Bulk(client.name.unwrap_or_default().into()),
        ]));
        self.entries.truncate(MAX_ENTRIES);
        self.next_id += 1;
    }
}
