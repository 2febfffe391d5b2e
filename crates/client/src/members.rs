//! Node discovery: the client's list of nodes, made up of its seed nodes and the nodes that it has
//! discovered.
//!
//! Every node lists the cluster's members, their client addresses and their ring placement at
//! `GET /cluster`. The client may not be able to reach those addresses from its network, so it uses
//! a discovered node only after a successful health check.

mod places;

use std::{
    sync::{
        Arc, Mutex, MutexGuard, PoisonError, RwLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use hyper::{Method, StatusCode};
use quorate_record::NodeId;

use tokio::{
    net::TcpStream,
    task::JoinSet,
    time::{Instant, timeout},
};

use crate::{
    AddressError, ClientOptions,
    node::Endpoint,
    pool::{ConnectionError, HttpAnswer, HttpCall, Pool, SendState},
    stagger::{alternate_hosts, first_success},
};
use places::{Page, Places, PreferredZone};

/// The delay before the first discovery, which spares short-lived clients the extra requests. A
/// node failure also triggers a discovery after this delay.
const ASK_SOON: Duration = Duration::from_secs(1);
const ASK_EVERY: Duration = Duration::from_secs(30);
const PAGE_TIMEOUT: Duration = Duration::from_secs(2);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
/// The time limit for the name lookup that precedes a discovery request or a health check.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of concurrent health checks.
const TRIED_AT_ONCE: usize = 16;
/// The maximum number of member addresses to accept from an error response.
const MAX_TOLD: usize = 16;

/// The nodes that a client can send requests to, and the state of discovery.
pub(crate) struct Members {
    /// The nodes that the client was created with. They are never removed, even if the cluster no
    /// longer lists them.
    seeds: Vec<Arc<Member>>,
    options: ClientOptions,
    known: RwLock<Arc<Known>>,
    zone: Mutex<PreferredZone>,
    since: Instant,
    /// The time of the next discovery, in milliseconds after `since`. `u64::MAX` disables
    /// discovery.
    due_ms: AtomicU64,
}

/// A node, and the connections to it.
pub(crate) struct Member {
    pub(crate) pool: Pool,
    /// Whether the last request to this node succeeded.
    is_up: AtomicBool,
    /// Whether this node was preferred, and another one has accepted a connection sooner.
    is_overtaken: AtomicBool,
}

/// A snapshot of the known nodes.
pub(crate) struct Known {
    members: Vec<Arc<Member>>,
    /// The index of the preferred node: the one that responded last, or the next one if it has
    /// failed since.
    current: AtomicUsize,
    places: Option<Places>,
}

impl Members {
    /// Creates the list from the seed addresses `addrs`. `is_learning` enables discovery of further
    /// nodes.
    pub(crate) fn new(
        addrs: impl IntoIterator<Item = impl ToString>,
        options: &ClientOptions,
        is_learning: bool,
    ) -> Result<Self, AddressError> {
        let member = |addr: String| Member::new(&addr, options);
        let seeds = addrs.into_iter().map(|addr| member(addr.to_string()));
        let seeds: Vec<_> = seeds.collect::<Result<_, _>>()?;
        if seeds.is_empty() {
            return Err(AddressError::None);
        }
        Ok(Self::of_seeds(seeds, options, is_learning))
    }

    /// Creates a list of one node, without discovery.
    pub(crate) fn only(node: Endpoint, options: &ClientOptions) -> Self {
        Self::of_seeds(vec![Member::at(node, options)], options, false)
    }

    fn of_seeds(seeds: Vec<Arc<Member>>, options: &ClientOptions, is_learning: bool) -> Self {
        let due_ms = if is_learning { millis(ASK_SOON) } else { u64::MAX };
        Self {
            known: RwLock::new(Arc::new(Known::new(seeds.clone(), 0, None))),
            seeds,
            options: options.clone(),
            zone: Mutex::new(PreferredZone::None),
            since: Instant::now(),
            due_ms: AtomicU64::new(due_ms),
        }
    }

    pub(crate) fn prefer_zone(&self, zone: String) {
        *self.zone() = PreferredZone::Named(zone);
        self.ask_within(Duration::ZERO);
    }

    /// Prefers the zone of the first node that responds, unless a zone is preferred already.
    pub(crate) fn prefer_first_zone(&self) {
        if let zone @ PreferredZone::None = &mut *self.zone() {
            *zone = PreferredZone::OfFirstNode;
        }
        self.ask_within(Duration::ZERO);
    }

    fn zone(&self) -> MutexGuard<'_, PreferredZone> {
        self.zone.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn known(&self) -> Arc<Known> {
        Arc::clone(&self.known.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn replace(&self, members: Vec<Arc<Member>>, first: Option<&str>, places: Option<Places>) {
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        let current = known.member(known.current.load(Ordering::Relaxed));
        let first = first.unwrap_or_else(|| current.pool.authority());
        let current = members.iter().position(|member| member.pool.authority() == first);
        *known = Arc::new(Known::new(members, current.unwrap_or(0), places));
    }

    /// Adds the member addresses returned by a node that is not in the cluster, unless discovery is
    /// disabled. Returns the updated list of nodes.
    pub(crate) fn told(&self, addrs: &[String]) -> Arc<Known> {
        if self.due_ms.load(Ordering::Relaxed) == u64::MAX {
            return self.known();
        }
        let mut members = self.known().members.clone();
        for addr in addrs.iter().take(MAX_TOLD) {
            if !members.iter().any(|member| member.pool.authority() == addr) {
                members.extend(Member::new(addr, &self.options).ok());
            }
        }
        self.replace(members, addrs.first().map(String::as_str), None);
        self.ask_soon();
        self.known()
    }

    /// Schedules the next discovery for at most a second from now. It runs after the first
    /// successful call from then on.
    pub(crate) fn ask_soon(&self) {
        self.ask_within(ASK_SOON);
    }

    /// Starts a discovery in the background, unless discovery is disabled.
    pub(crate) fn learn_now(self: &Arc<Self>) {
        self.ask_within(Duration::ZERO);
        self.learn_if_due();
    }

    fn ask_within(&self, delay: Duration) {
        let soon = millis(self.since.elapsed() + delay);
        let sooner = |due: u64| (due != u64::MAX && due > soon).then_some(soon);
        let _ = self.due_ms.try_update(Ordering::Relaxed, Ordering::Relaxed, sooner);
    }

    /// Starts a discovery in the background if one is due.
    pub(crate) fn learn_if_due(self: &Arc<Self>) {
        let due = self.due_ms.load(Ordering::Relaxed);
        if due == u64::MAX {
            return;
        }
        let now = self.since.elapsed();
        let next = millis(now + ASK_EVERY);
        let is_due = millis(now) >= due
            && self
                .due_ms
                .compare_exchange(due, next, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok();
        if is_due {
            tokio::spawn(Arc::clone(self).learn());
        }
    }

    /// Makes `addr` the preferred node and runs a discovery, unless discovery is disabled.
    pub(crate) async fn learn_from(self: &Arc<Self>, addr: &str) {
        if self.due_ms.load(Ordering::Relaxed) == u64::MAX {
            return;
        }
        let known = self.known();
        if let Some(at) = known.members.iter().position(|it| it.pool.authority() == addr) {
            known.current.store(at, Ordering::Relaxed);
        }
        Arc::clone(self).learn().await;
    }

    async fn learn(self: Arc<Self>) {
        let known = self.known();
        let mut page = None;
        for at in self.discovery_order(&known) {
            let answer = self.get(known.member(at), "/cluster", PAGE_TIMEOUT).await;
            let answer = answer.filter(|answer| !answer.is_proxied());
            page = answer.and_then(|answer| Page::read(&answer.body));
            if page.is_some() {
                break;
            }
        }
        let Some(page) = page else { return };
        let mut members = self.seeds.clone();
        let mut untried = Vec::new();
        for (id, addr) in &page.nodes {
            let is_here = |member: &&Arc<Member>| member.pool.authority() == addr;
            if members.iter().any(|member| is_here(&member)) {
                continue;
            }
            match known.members.iter().find(is_here) {
                Some(member) => members.push(Arc::clone(member)),
                None => untried.extend(Member::of(*id, addr, &self.options).ok()),
            }
        }
        untried.extend(members.iter().filter(|member| !member.is_up()).cloned());
        for member in self.reachable(untried).await {
            if !members.iter().any(|it| Arc::ptr_eq(it, &member)) {
                members.push(member);
            }
        }
        let places = page.places(&members, known.places.as_ref(), &mut self.zone());
        self.replace(members, None, places);
    }

    /// The indices of the nodes to ask. The first response can fix the client's zone, which one slow connection must not decide.
    fn discovery_order(&self, known: &Known) -> Vec<usize> {
        let len = known.len();
        let first = known.current.load(Ordering::Relaxed);
        let decides_zone = matches!(*self.zone(), PreferredZone::OfFirstNode);
        let overtaken = (0..len).find(|&at| {
            decides_zone && known.member(at).is_overtaken.swap(false, Ordering::Relaxed)
        });
        overtaken.into_iter().chain((0..len).map(|i| (first + i) % len)).collect()
    }

    /// Health-checks `members`, and returns those that respond.
    async fn reachable(self: &Arc<Self>, members: Vec<Arc<Member>>) -> Vec<Arc<Member>> {
        let mut reached = Vec::new();
        let mut tries = JoinSet::new();
        let mut members = members.into_iter();
        loop {
            while tries.len() < TRIED_AT_ONCE
                && let Some(member) = members.next()
            {
                let this = Arc::clone(self);
                tries.spawn(async move {
                    let answer = this.get(&member, "/health", HEALTH_TIMEOUT).await;
                    member.is_up.store(answer.is_some(), Ordering::Relaxed);
                    answer.map(|_| member)
                });
            }
            match tries.join_next().await {
                Some(tried) => reached.extend(tried.ok().flatten()),
                None => return reached,
            }
        }
    }

    async fn get(&self, member: &Member, path: &str, after: Duration) -> Option<HttpAnswer> {
        let resolver = member.pool.endpoint().resolver();
        if !resolver.is_literal() && member.pool.needs_connection() {
            timeout(LOOKUP_TIMEOUT, resolver.resolve()).await.ok()?.ok()?;
        }
        let token = self.options.token.clone();
        let target = path.to_owned();
        let call = HttpCall { token, ..HttpCall::new(Method::GET, target, Bytes::new()) };
        let answer = timeout(after, member.pool.call(&call, None, &mut SendState::NotSent)).await;
        answer.ok()?.ok().filter(|answer| answer.status == StatusCode::OK)
    }
}

impl Member {
    fn new(addr: &str, options: &ClientOptions) -> Result<Arc<Self>, AddressError> {
        Ok(Self::at(Endpoint::new(addr, options)?, options))
    }

    fn at(node: Endpoint, options: &ClientOptions) -> Arc<Self> {
        let pool = Pool::new(node, options.idle_connections);
        Arc::new(Self { pool, is_up: AtomicBool::new(true), is_overtaken: AtomicBool::new(false) })
    }

    /// Creates a discovered node. With TLS, its certificate must be issued for its node id.
    fn of(id: NodeId, addr: &str, options: &ClientOptions) -> Result<Arc<Self>, AddressError> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &options.tls {
            let malformed = |_| AddressError::Malformed { text: addr.to_owned() };
            let tls = tls.clone().name(addr, id.as_str()).map_err(malformed)?;
            return Self::new(addr, &ClientOptions { tls: Some(tls), ..options.clone() });
        }
        let _ = id; // only needed for TLS
        Self::new(addr, options)
    }

    fn is_up(&self) -> bool {
        self.is_up.load(Ordering::Relaxed)
    }
}

impl Known {
    fn new(members: Vec<Arc<Member>>, current: usize, places: Option<Places>) -> Self {
        Self { members, current: AtomicUsize::new(current), places }
    }

    pub(crate) fn len(&self) -> usize {
        self.members.len()
    }

    pub(crate) fn member(&self, at: usize) -> &Member {
        &self.members[at]
    }

    pub(crate) fn at(&self, addr: &str) -> Option<&Member> {
        let member = self.members.iter().find(|member| member.pool.authority() == addr);
        member.map(|member| &**member)
    }

    pub(crate) fn addrs(&self) -> Vec<String> {
        self.members.iter().map(|member| member.pool.authority().to_owned()).collect()
    }

    /// Chooses the node to try first for the key with this `token`.
    pub(crate) fn first(&self, token: Option<u64>) -> usize {
        let current = self.current.load(Ordering::Relaxed);
        self.places
            .as_ref()
            .map_or(current, |it| it.best(token, current, |at| self.members[at].is_up()))
    }

    /// The next node of the preferred zone that is up, which may be the one at index `at` again. `None` if that is in another zone.
    pub(crate) fn next_in_zone(&self, at: usize) -> Option<usize> {
        let near = &self.places.as_ref()?.near;
        let (earlier, later) = near.split_at(near.iter().position(|it| *it == at)? + 1);
        later.iter().chain(earlier).copied().find(|it| self.members[*it].is_up())
    }

    /// Chooses the node to try after the one at index `at` has failed.
    pub(crate) fn next(&self, at: usize, tried: &[usize]) -> usize {
        let near = self
            .places
            .iter()
            .flat_map(|it| &it.near)
            .copied()
            .filter(|it| self.members[*it].is_up());
        let following = (1..self.len()).map(|step| (at + step) % self.len());
        near.chain(following).find(|it| !tried.contains(it)).unwrap_or((at + 1) % self.len())
    }

    /// Opens a socket to the node at index `at`, or to another one if that fails or is slow. Nodes in `tried` come last. Returns the
    /// index of the node that has accepted, or else the error of the one at `at`.
    pub(crate) async fn dial(
        &self,
        at: usize,
        tried: &[usize],
    ) -> Result<(usize, TcpStream), ConnectionError> {
        let nodes = (0..self.len()).map(|step| (at + step) % self.len());
        let mut nodes = alternate_hosts(nodes, |it| self.host_of(it));
        let is_near = |at| self.places.as_ref().is_some_and(|it| it.near.contains(&at));
        nodes[1..].sort_by_cached_key(|&it| {
            (tried.contains(&it), !self.members[it].is_up(), !is_near(it))
        });
        let is_pending = &AtomicBool::new(true);
        let attempt = |it: usize| async move {
            let outcome = self.members[it].pool.endpoint().dial().await;
            is_pending.fetch_and(it != at, Ordering::Relaxed);
            outcome
        };
        let attempts = nodes.iter().copied().map(attempt).collect();
        let (rank, socket) = first_success(attempts).await?;
        // A refusal concerns one node, whereas no response suggests a dead host.
        let accepted = nodes[rank];
        let is_overtaken = is_pending.load(Ordering::Relaxed);
        self.members[at].is_overtaken.fetch_or(is_overtaken, Ordering::Relaxed);
        if is_overtaken && self.host_of(accepted) != self.host_of(at) {
            // Otherwise each node of a dead host would delay a call. The next discovery finds those that are up.
            self.on_host_of(at).for_each(|it| it.is_up.store(false, Ordering::Relaxed));
        }
        if accepted != at {
            self.members[at].is_up.store(false, Ordering::Relaxed);
            self.current.store(accepted, Ordering::Relaxed);
        }
        Ok((accepted, socket))
    }

    /// Records that the node at index `at` has not responded in time. If its host is dead, the idle connections to the other
    /// nodes there still look open, and a write on one would be indeterminate.
    pub(crate) fn timed_out(&self, at: usize) {
        self.on_host_of(at).for_each(|it| it.pool.close_idle());
    }

    fn host_of(&self, at: usize) -> &str {
        self.members[at].pool.endpoint().host_name()
    }

    fn on_host_of(&self, at: usize) -> impl Iterator<Item = &Arc<Member>> {
        self.members.iter().filter(move |it| it.pool.endpoint().host_name() == self.host_of(at))
    }

    /// Records a successful response from the node at index `at`. `is_other` is set if earlier
    /// attempts of the call failed, and makes this the preferred node.
    pub(crate) fn answered(&self, at: usize, is_other: bool) {
        if is_other {
            self.current.store(at, Ordering::Relaxed);
        }
        if !self.members[at].is_up() {
            self.members[at].is_up.store(true, Ordering::Relaxed);
        }
    }

    /// Records a failure of the node at index `at`, so that later calls prefer the next node.
    pub(crate) fn failed(&self, at: usize) {
        self.members[at].is_up.store(false, Ordering::Relaxed);
        // A concurrent call may have changed the node already.
        let next = (at + 1) % self.len();
        let _ = self.current.compare_exchange(at, next, Ordering::Relaxed, Ordering::Relaxed);
    }
}

fn millis(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX - 1)
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    #[tokio::test]
    async fn a_refusal_spares_the_host_and_a_slow_connection_does_not_decide_the_zone() {
        let first = TcpSocket::new_v4().unwrap();
        first.bind(([127, 0, 0, 2], 0).into()).unwrap();
        let beside = TcpListener::bind("127.0.0.2:0").await.unwrap();
        let remote = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addrs =
            [first.local_addr(), beside.local_addr(), remote.local_addr()].map(Result::unwrap);
        let dial = async || {
            let members = Members::new(addrs, &ClientOptions::default(), true).unwrap();
            members.prefer_first_zone();
            let known = members.known();
            assert_eq!(known.dial(0, &[]).await.unwrap().0, 2);
            (known.member(1).is_up(), members.discovery_order(&known)[0])
        };
        assert_eq!(dial().await, (true, 2));
        // With a full accept queue, the kernel ignores further attempts.
        let _full = (first.listen(0).unwrap(), TcpStream::connect(addrs[0]).await.unwrap());
        assert_eq!(dial().await, (false, 0));
    }
}
