//! The rights of one client, and the server as its session sees it.

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use quorate_listener::{Permit, Request};
use quorate_node::internal::{Denied, Holder, Sender, TokenId};
use quorate_quorum::Quorum;
use quorate_redis::{
    AdminCommand, ClientFilter, Host, Reply, Rights, ServerInfo, TransactionLimits,
};
use quorate_runtime::{Access, Principal, now};

use super::{Service, lock, registry::Entry, scripts::Caller, slow_log::SLOW};

/// An open connection, which the metrics count.
pub(super) struct Client<'a> {
    /// The service of the node that the client has connected to, which lists, counts and limits the connection.
    addressed: &'a Service,
    /// The service of the node on whose thread the connection runs.
    pub(super) service: &'a Service,
    pub(super) entry: Arc<Entry>,
    /// The tokens from which `principal` was derived.
    access: Arc<Access>,
    password: Option<Bytes>,
    principal: Principal,
    pub(super) holder: Holder,
    /// The connection's place in the share of its token.
    slot: Option<Result<[Permit; 2], Denied>>,
}

impl<'a> Client<'a> {
    pub(super) fn new(service: &'a Service, entry: Arc<Entry>) -> Self {
        service.registry.add(&entry);
        service.status.connections.inc();
        service.statistics.connections.fetch_add(1, Ordering::Relaxed);
        let access = service.access.current();
        let principal = access.client(None);
        Self {
            addressed: service,
            service,
            entry,
            holder: access.holder(&principal),
            principal,
            access,
            password: None,
            slot: None,
        }
    }

    pub(super) const fn principal(&self) -> &Principal {
        &self.principal
    }

    /// This connection, as the memory ledger knows it.
    #[expect(clippy::cast_possible_truncation, reason = "the numbers may wrap around")]
    pub(super) fn sender(&self) -> Sender {
        self.principal.sender.on_connection(self.entry.id as u32).pipelined()
    }

    /// `None` unless the cluster has several client tokens.
    pub(super) fn token_among_several(&self) -> Option<TokenId> {
        (self.holder != Holder::SOLE).then(|| self.principal.token_id())
    }

    /// Whether the token that the client has sent has too many connections.
    pub(super) const fn lacks_slot(&self) -> bool {
        matches!(self.slot, Some(Err(_)))
    }

    /// Shows other clients and the metrics whether it waits in a blocking command.
    pub(super) fn set_blocked(&self, is_blocked: bool) {
        let change = i64::from(is_blocked) - i64::from(self.entry.set_blocked(is_blocked));
        self.addressed.status.blocked_clients.inc_by(change);
    }

    /// Logs that the client holds too much of a shared limit.
    pub(super) fn note_limited(&self, message: &str) {
        let mut client = self.entry.describe();
        client.token = self.principal.token_name().map(|it| it.to_string());
        self.service.events.limited_clients.note(message, &client);
    }

    /// Notes a request for `quorate top` and `SLOWLOG`.
    pub(super) fn record(&self, request: &Request<'_>) {
        self.service.traffic.record(request, || self.entry.describe());
        if request.took >= SLOW {
            lock(&self.addressed.slow_log).add(request, &self.entry);
        }
    }

    /// This client as a user of the script cache.
    pub(super) fn caller(&self) -> Caller {
        Caller::new(self.principal.token_id(), self.allows(b"", true))
    }

    /// Applies a change of the tokens, so that a revoked one stops working on open connections too.
    pub(super) fn refresh(&mut self) {
        let access = self.service.access.current();
        if !Arc::ptr_eq(&access, &self.access) {
            self.principal = access.client(self.password.as_deref());
            self.access = access;
            self.holder = self.access.holder(&self.principal);
            self.entry.set_token(self.principal.token_name().cloned());
        }
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        self.set_blocked(false);
        self.addressed.status.connections.dec();
        self.addressed.registry.remove(self.entry.id);
    }
}

impl Host for Client<'_> {
    fn requires_password(&self) -> bool {
        self.access.clients.is_some()
    }

    fn is_authenticated(&self) -> bool {
        !self.principal.is_nobody()
    }

    fn authenticate(&mut self, password: Option<&Bytes>) -> bool {
        let principal = self.access.client(password.map(|it| &it[..]));
        let is_accepted = password.is_none() || !principal.is_nobody();
        if is_accepted {
            let password = password.filter(|_| self.requires_password());
            self.principal = principal;
            self.password = password.cloned();
            self.holder = self.access.holder(&self.principal);
            self.slot = None; // it must not count against the new one
            self.slot =
                password.map(|_| self.addressed.connection_limit.take_token_slots(self.holder));
        } else {
            self.service
                .events
                .failed_logins
                .note("a Redis client has sent an unknown token", &self.entry.describe());
        }
        is_accepted
    }

    fn allows(&self, prefix: &[u8], is_write: bool) -> bool {
        self.principal.allows_key(prefix, is_write)
    }

    fn allows_flush(&self) -> bool {
        self.service.allows_flush
    }

    fn allows_scripts(&self) -> bool {
        self.service.allows_scripts
    }

    fn administer(&mut self, command: AdminCommand) -> Reply {
        let Service { registry, slow_log, .. } = self.addressed;
        match command {
            AdminCommand::List(filters) => Reply::Verbatim(registry.list(&filters).into()),
            AdminCommand::Kill(filters) => Reply::count(registry.kill(&filters)),
            AdminCommand::KillAddr(addr) => match registry.kill(&[ClientFilter::Addr(addr)]) {
                0 => Reply::error("ERR", "No such client"),
                _ => Reply::OK,
            },
            AdminCommand::Unblock(id, how) => Reply::Integer(registry.unblock(id, how).into()),
            AdminCommand::GetSlow(count) => {
                Reply::Array(lock(slow_log).entries.iter().take(count).cloned().collect())
            }
            AdminCommand::CountSlow => Reply::count(lock(slow_log).entries.len()),
            AdminCommand::ResetSlow => {
                lock(slow_log).entries.clear();
                Reply::OK
            }
        }
    }

    fn has_pubsub(&self) -> bool {
        true
    }

    fn rights(&self) -> Rights {
        let prefix = self.principal.key_prefix();
        Rights { prefix: prefix.clone(), may_write: self.allows(prefix, true) }
    }

    fn transaction_limits(&self) -> TransactionLimits {
        self.service.store.handle.transaction_limits()
    }

    fn statistics(&self) -> Vec<(&'static str, String)> {
        let mut fields = self.service.info_fields(self.allows(b"", false));
        let blocked = self.addressed.status.blocked_clients.get();
        fields.push(("Clients", format!("blocked_clients:{blocked}")));
        fields
    }

    fn info(&self) -> ServerInfo {
        let service = self.service;
        let now = now();
        let rules = service.store.handle.inspect(|node| node.rules());
        ServerInfo {
            version: env!("CARGO_PKG_VERSION"),
            node: service.node.to_string(),
            port: self.entry.port,
            uptime_s: (now.instant - service.started).as_secs(),
            now_us: service.store.handle.redis_time_us(),
            connections: usize::try_from(self.addressed.status.connections.get()).unwrap_or(0),
            max_connections: service.connection_limit.max,
            max_value_bytes: rules.settings().max_value_bytes,
            max_memory_bytes: service.memory.limit_bytes.unwrap_or(0),
            majority: Quorum::majority(rules.settings().quorum.n()),
            ..ServerInfo::default()
        }
    }
}
