//! Collects the names of the keys that change, with `CLIENT TRACKING ON BCAST`.
//!
//! A thread of its own keeps reading, so that nothing piles up in the server while the cluster is slow.

use std::{
    collections::BTreeSet,
    mem,
    sync::{Arc, Mutex, MutexGuard, PoisonError, Weak},
    thread,
    time::{Duration, Instant},
};

use bytes::Bytes;
use redis::{Cmd, PushKind, Value, cmd};

use super::{Server, command, connection::Connection, error_code, error_text};
use crate::redis::{
    clock::now,
    error::{MigrationError, Result},
};

const PING_INTERVAL: Duration = Duration::from_millis(20);
/// The maximum memory for names that wait, which is enough for half a million short ones.
const MAX_WAITING_BYTES: usize = 64 << 20;
const NAME_OVERHEAD_BYTES: usize = 96;
const TRACKING: &[&[u8]] = &[b"TRACKING", b"ON", b"BCAST"];

/// What has changed since the last [`Tracker::take`].
#[derive(Default)]
pub(in crate::redis) struct Changes {
    /// The keys that were written, deleted, expired or evicted, in any database.
    pub(in crate::redis) names: BTreeSet<Bytes>,
    /// Whether some database was emptied.
    pub(in crate::redis) has_flush: bool,
    /// All changes that Redis had acknowledged by this time have been reported.
    pub(in crate::redis) complete_until: Option<Instant>,
    bytes: usize,
}

/// The thread ends when this is dropped.
pub(in crate::redis) struct Tracker(Arc<Mutex<Result<Changes>>>);

impl Tracker {
    /// Changes are reported from the moment at which this returns.
    pub(in crate::redis) fn start(server: &Server) -> Result<Self> {
        let mut connection = server.beside()?.connection;
        enable_tracking(&mut connection)?;
        // By default, only subscribers have a limit on their output buffer. It protects Redis if this process hangs.
        connection.send(&[command("SUBSCRIBE", &[b"__redis__:invalidate"])])?;
        let shared = Arc::new(Mutex::new(Ok(Changes::default())));
        let listener = Listener { connection, shared: Arc::downgrade(&shared) };
        let spawned = thread::Builder::new().name("tracker".into()).spawn(|| listener.run());
        spawned
            .map_err(|error| MigrationError::Refused(format!("cannot start a thread: {error}")))?;
        Ok(Self(shared))
    }

    /// Fails if changes may have been missed. The tracker must be dropped then.
    pub(in crate::redis) fn take(&self) -> Result<Changes> {
        mem::replace(&mut *lock(&self.0), Ok(Changes::default()))
    }

    /// Whether the changes that have not been taken include a flush; `None` until all changes up to `time` have been reported.
    pub(in crate::redis) fn has_flush_by(&self, time: Instant) -> Result<Option<bool>> {
        if let Ok(changes) = &*lock(&self.0) {
            let is_known = changes.has_flush || changes.complete_until >= Some(time);
            return Ok(is_known.then_some(changes.has_flush));
        }
        self.take().map(|_| None)
    }
}

/// Tries what [`Tracker::start`] needs, on a connection that is closed at once. Returns a line for the user if that fails.
pub(super) fn finding(server: &Server) -> Option<String> {
    match Connection::open(&server.url).map(|mut connection| enable_tracking(&mut connection)) {
        Ok(Ok(())) => None,
        Ok(Err(MigrationError::Refused(cause))) => Some(format!(
            "warning: {cause}. Allow them, or stop the writes and import without --follow"
        )),
        Ok(Err(error)) | Err(error) => Some(format!(
            "not checked: whether Redis allows CLIENT TRACKING, which --follow needs: {error}"
        )),
    }
}

fn enable_tracking(connection: &mut Connection) -> Result<()> {
    for (name, args) in [("HELLO", &[&b"3"[..]][..]), ("CLIENT", TRACKING)] {
        let reply = connection.call(&command(name, args))?;
        let text = || format!("Redis has rejected {name}: {}", error_text(&reply));
        match error_code(&reply) {
            None => {}
            Some("BUSY" | "LOADING") => return Err(MigrationError::Interrupted(text())),
            Some(_) => {
                let needs = "--follow needs Redis 6 or later, with HELLO and CLIENT TRACKING";
                return Err(MigrationError::Refused(format!("{}; {needs}", text())));
            }
        }
    }
    Ok(())
}

struct Listener {
    connection: Connection,
    shared: Weak<Mutex<Result<Changes>>>,
}

impl Listener {
    fn run(mut self) {
        if let Err(error) = self.listen()
            && let Some(shared) = self.shared.upgrade()
        {
            *lock(&shared) = Err(error);
        }
    }

    fn listen(&mut self) -> Result<()> {
        // The reply to `SUBSCRIBE` is an error, or a push message.
        while !matches!(
            self.receive()?,
            Value::ServerError(_) | Value::Push { kind: PushKind::Subscribe, .. }
        ) {}
        let mut previous = None;
        while self.shared.strong_count() > 0 {
            let sent = now();
            if self.is_serving()? {
                // Redis sends names at the end of a turn of its event loop, so they may follow the reply to one `PING`.
                self.update(|changes| {
                    changes.complete_until = changes.complete_until.max(previous)
                })?;
                previous = Some(sent);
            } else {
                previous = None;
            }
            thread::sleep(PING_INTERVAL);
        }
        Ok(())
    }

    /// Whether the event loop is turning. During a long script, Redis rejects commands and holds names back.
    fn is_serving(&mut self) -> Result<bool> {
        let mut reply = self.call(cmd("PING"))?;
        // A failed save or a missing permission hides `BUSY`. Neither affects this command, which changes nothing.
        if error_code(&reply).is_some() {
            reply = self.call(command("CLIENT", TRACKING))?;
        }
        Ok(!matches!(error_code(&reply), Some("BUSY" | "LOADING")))
    }

    fn call(&mut self, command: Cmd) -> Result<Value> {
        self.connection.send(&[command])?;
        loop {
            match self.receive()? {
                Value::Push { .. } => {}
                reply => return Ok(reply),
            }
        }
    }

    /// Reads a message, and records the changes in it.
    fn receive(&mut self) -> Result<Value> {
        let mut message = self.connection.receive()?;
        if let Value::Push { kind: PushKind::Invalidate, data } = &mut message {
            self.update(|changes| match data.pop() {
                Some(Value::Array(names)) => names.into_iter().for_each(|name| changes.add(name)),
                _ => changes.has_flush = true,
            })?;
        }
        Ok(message)
    }

    fn update(&self, change: impl FnOnce(&mut Changes)) -> Result<()> {
        if let Some(shared) = self.shared.upgrade()
            && let Ok(changes) = &mut *lock(&shared)
        {
            change(changes);
            if changes.bytes > MAX_WAITING_BYTES {
                return Err(MigrationError::Interrupted(
                    "keys change faster than the cluster accepts them".into(),
                ));
            }
        }
        Ok(())
    }
}

impl Changes {
    fn add(&mut self, name: Value) {
        let Value::BulkString(name) = name else { return };
        let bytes = name.len() + NAME_OVERHEAD_BYTES;
        if self.names.insert(name.into()) {
            self.bytes += bytes;
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
