//! The rights of one client, and the server as its session sees it.

use std::sync::{Arc, atomic::Ordering};

use bytes::Bytes;
use quorate_quorum::Quorum;
use quorate_redis::{Host, ServerInfo};
use quorate_runtime::{Access, Principal, now};

use super::{Service, scripts::Caller};

/// An open connection, which the metrics count.
pub(super) struct Client<'a> {
    service: &'a Service,
    port: u16,
    /// The tokens from which `principal` was derived.
    access: Arc<Access>,
    password: Option<Bytes>,
    principal: Principal,
}

impl<'a> Client<'a> {
    pub(super) fn new(service: &'a Service, port: u16) -> Self {
        service.status.connections.inc();
        service.statistics.connections.fetch_add(1, Ordering::Relaxed);
        let access = service.access.current();
        Self { service, port, principal: access.client(None), access, password: None }
    }

    pub(super) const fn principal(&self) -> &Principal {
        &self.principal
    }

    /// This client as a user of the script cache.
    pub(super) fn caller(&self) -> Caller {
        self.service.scripts.caller(self.password.as_deref(), self.allows(b"", true))
    }

    /// Applies a change of the tokens, so that a revoked one stops working on open connections too.
    pub(super) fn refresh(&mut self) {
        let access = self.service.access.current();
        if !Arc::ptr_eq(&access, &self.access) {
            (self.principal, self.access) = (access.client(self.password.as_deref()), access);
        }
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        self.service.status.connections.dec();
    }
}

impl Host for Client<'_> {
    fn requires_password(&self) -> bool {
        self.access.clients.is_some()
    }

    fn is_authenticated(&self) -> bool {
        self.principal != Principal::nobody()
    }

    fn authenticate(&mut self, password: Option<&Bytes>) -> bool {
        let principal = self.access.client(password.map(|it| &it[..]));
        let is_accepted = password.is_none() || principal != Principal::nobody();
        if is_accepted {
            let password = password.filter(|_| self.requires_password());
            (self.principal, self.password) = (principal, password.cloned());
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

    fn has_pubsub(&self) -> bool {
        true
    }

    fn splits_transactions(&self) -> bool {
        self.service.splits_transactions
    }

    fn statistics(&self) -> Vec<(&'static str, String)> {
        self.service.info_fields(self.allows(b"", false))
    }

    fn info(&self) -> ServerInfo {
        let (service, now) = (self.service, now());
        let rules = service.store.handle.inspect(|node| node.rules());
        let mut info = ServerInfo::default();
        (info.version, info.node, info.port) =
            (env!("CARGO_PKG_VERSION"), service.node.to_string(), self.port);
        info.uptime_s = (now.instant - service.started).as_secs();
        info.now_us = service.store.handle.redis_time_us();
        info.connections = usize::try_from(service.status.connections.get()).unwrap_or(0);
        info.max_connections = service.max_connections;
        info.max_value_bytes = rules.settings().max_value_bytes;
        info.majority = Quorum::majority(rules.settings().quorum.n());
        info
    }
}
