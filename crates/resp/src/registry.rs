//! The open connections, for `CLIENT LIST` and `CLIENT KILL`.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed},
    },
};

use futures_util::task::AtomicWaker;
use quorate_client::internal::TopClient;
use quorate_listener::internal::describe_peer;
use quorate_redis::{
    CommandSpec, Protocol,
    internal::{ClientFilter, SessionState},
};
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
    pub(super) task: AtomicWaker,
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
        let (Self { id, addr, local_addr, .. }, (session, token)) = (self, &*lock(&self.state));
        let age = self.opened.elapsed().as_secs();
        format!(
            "id={id} addr={addr} laddr={local_addr} name={} age={age} idle={} flags={} db={} cmd={} user={} resp={}\n",
            String::from_utf8_lossy(session.name.as_deref().unwrap_or_default()),
            age.saturating_sub(self.last_active_s.load(Relaxed)),
            if session.is_subscribed { 'P' } else { 'N' },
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
