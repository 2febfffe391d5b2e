//! The open connections, for `CLIENT LIST`, `CLIENT KILL` and `CLIENT UNBLOCK`.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
    task::Waker,
};

use futures_util::task::AtomicWaker;
use quorate_client::internal::TopClient;
use quorate_listener::describe_peer;
use quorate_redis::{ClientFilter, CommandSpec, Interruption, Protocol, SessionState};
use tokio::time::Instant;

use super::lock;

#[derive(Default)]
pub(super) struct Registry(Mutex<BTreeMap<i64, Arc<Entry>>>);

/// The part of a connection that others can see.
pub(super) struct Entry {
    pub(super) id: i64,
    pub(super) port: u16,
    addr: String,
    local_addr: String,
    opened: Instant,
    /// The session, and the name of its token.
    state: Mutex<(SessionState, Option<Arc<str>>)>,
    /// The number of the latest command, and the connection's age then.
    last_command: AtomicUsize,
    last_active_s: AtomicU64,
    is_killed: AtomicBool,
    blocking: Mutex<Blocking>,
    blocked_task: AtomicWaker,
    pub(super) task: AtomicWaker,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Blocking {
    No,
    Blocked,
    /// Another client has ended the wait. It is `None` once the connection knows.
    Unblocked(Option<Interruption>),
}

impl Registry {
    pub(super) fn add(&self, entry: &Arc<Entry>) {
        lock(&self.0).insert(entry.id, Arc::clone(entry));
    }

    pub(super) fn remove(&self, id: i64) {
        lock(&self.0).remove(&id);
    }

    pub(super) fn list(&self, filters: &[ClientFilter]) -> String {
        self.select(filters).iter().map(|entry| entry.line()).collect()
    }

    /// Returns the number of connections. Each closes once the commands that it has started have ended.
    pub(super) fn kill(&self, filters: &[ClientFilter]) -> usize {
        let entries = self.select(filters);
        for entry in &entries {
            self.remove(entry.id);
            entry.is_killed.store(true, Relaxed);
            entry.task.wake();
        }
        entries.len()
    }

    /// Returns whether the connection was blocked.
    pub(super) fn unblock(&self, id: i64, how: Interruption) -> bool {
        let Some(entry) = lock(&self.0).get(&id).cloned() else { return false };
        let mut blocking = lock(&entry.blocking);
        let is_blocked = *blocking == Blocking::Blocked;
        if is_blocked {
            *blocking = Blocking::Unblocked(Some(how));
            entry.blocked_task.wake();
        }
        is_blocked
    }

    fn select(&self, filters: &[ClientFilter]) -> Vec<Arc<Entry>> {
        lock(&self.0)
            .values()
            .filter(|entry| filters.iter().all(|it| entry.passes(it)))
            .cloned()
            .collect()
    }
}

impl Entry {
    pub(super) fn new(id: i64, client: Option<SocketAddr>, local_addr: SocketAddr) -> Self {
        Self {
            id,
            port: local_addr.port(),
            addr: describe_peer(client),
            local_addr: describe_peer(Some(local_addr)),
            opened: Instant::now(),
            state: Mutex::default(),
            last_command: usize::MAX.into(),
            last_active_s: 0.into(),
            is_killed: false.into(),
            blocking: Mutex::new(Blocking::No),
            blocked_task: AtomicWaker::new(),
            task: AtomicWaker::new(),
        }
    }

    pub(super) fn set_state(&self, session: SessionState, token: Option<Arc<str>>) {
        *lock(&self.state) = (session, token);
    }

    pub(super) fn set_token(&self, token: Option<Arc<str>>) {
        lock(&self.state).1 = token;
    }

    pub(super) fn note_command(&self, spec: &'static CommandSpec, now: Instant) {
        self.last_command.store(spec.index(), Relaxed);
        self.last_active_s.store((now - self.opened).as_secs(), Relaxed);
    }

    /// Returns `true` once.
    pub(super) fn take_kill(&self) -> bool {
        self.is_killed.load(Relaxed) && self.is_killed.swap(false, Relaxed)
    }

    /// Returns whether the connection was blocked before.
    pub(super) fn set_blocked(&self, is_blocked: bool) -> bool {
        let mut blocking = lock(&self.blocking);
        let was_blocked = *blocking != Blocking::No;
        if was_blocked != is_blocked {
            *blocking = if is_blocked { Blocking::Blocked } else { Blocking::No };
        }
        was_blocked
    }

    /// Returns the request of a `CLIENT UNBLOCK` once. `waker` is woken by the next one.
    pub(super) fn take_unblock(&self, waker: &Waker) -> Option<Interruption> {
        self.blocked_task.register(waker);
        match &mut *lock(&self.blocking) {
            Blocking::Unblocked(how) => how.take(),
            _ => None,
        }
    }

    pub(super) fn describe(&self) -> TopClient {
        let (session, token) = &*lock(&self.state);
        let name = session.name.as_deref().map(|it| String::from_utf8_lossy(it).into_owned());
        TopClient { addr: self.addr.clone(), name, token: token.as_deref().map(str::to_owned) }
    }

    fn passes(&self, filter: &ClientFilter) -> bool {
        match filter {
            ClientFilter::Ids(ids) => ids.contains(&self.id),
            ClientFilter::OtherThan(id) => *id != self.id,
            ClientFilter::Addr(addr) => *addr == self.addr,
            ClientFilter::LocalAddr(addr) => *addr == self.local_addr,
            ClientFilter::User(user) => user == user_name(lock(&self.state).1.as_deref()),
            ClientFilter::IsSubscribed(wanted) => *wanted == lock(&self.state).0.is_subscribed,
        }
    }

    fn line(&self) -> String {
        let Self { id, addr, local_addr, .. } = self;
        let (session, token) = &*lock(&self.state);
        let age = self.opened.elapsed().as_secs();
        let is_blocked = *lock(&self.blocking) != Blocking::No;
        let flags = [(session.is_subscribed, 'P'), (session.is_in_multi, 'x'), (is_blocked, 'b')];
        let flags: String = flags.into_iter().filter(|it| it.0).map(|it| it.1).collect();
        format!(
            "id={id} addr={addr} laddr={local_addr} name={} age={age} idle={} flags={} db={} cmd={} user={} resp={}\n",
            String::from_utf8_lossy(session.name.as_deref().unwrap_or_default()),
            age.saturating_sub(self.last_active_s.load(Relaxed)),
            if flags.is_empty() { "N" } else { &flags },
            session.database.index(),
            CommandSpec::all()
                .get(self.last_command.load(Relaxed))
                .map_or("NULL", CommandSpec::name),
            user_name(token.as_deref()),
            if session.protocol == Protocol::Resp3 { 3 } else { 2 },
        )
    }
}

/// The tokens that share a name are one user, as a Redis user can have several passwords. Their numbers follow a space.
fn user_name(token: Option<&str>) -> &str {
    token.and_then(|token| token.split(' ').next()).unwrap_or("default")
}
