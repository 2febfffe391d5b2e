//! Limits the connections of a listener, and those of each token (`docs/design/memory.md`).
//!
//! A proxy uses one address for all nodes of a process. If their default limits are lowered, the listeners therefore pool them.

use quorate_config::{ClusterConfig, DEFAULT_MAX_CONNECTIONS};
use quorate_listener::{Limit, Permit, SharedProcess};
use quorate_node::internal::{Denied, Holder, Quota};

pub(super) struct ConnectionLimit {
    /// The maximum for this listener.
    pub(super) max: usize,
    own: SharedLimits,
    pool: SharedLimits,
}

/// The connections that one or more listeners may have in total.
#[derive(Clone)]
struct SharedLimits {
    open: Limit,
    tokens: Limit,
}

impl SharedLimits {
    fn new(max: usize) -> Self {
        Self { open: Limit::new(Quota::within(max)), tokens: Limit::new(Quota::within(max)) }
    }

    fn is_reserve_in_transit(&self) -> bool {
        self.open.is_full() && !self.tokens.is_full() && self.tokens.used() > self.open.used() / 2
    }
}

impl ConnectionLimit {
    /// `per_node` is the number that the node's own memory and open files allow.
    pub(super) fn new(
        per_node: usize,
        config: &ClusterConfig,
        process: Option<&SharedProcess>,
    ) -> Self {
        let is_lowered =
            per_node < DEFAULT_MAX_CONNECTIONS && config.explicit_max_connections().is_none();
        let (max, pool) = match process.filter(|_| is_lowered) {
            Some(process) => {
                let total = per_node * listeners(config, process);
                let pool = process.shared(|| SharedLimits::new(total));
                (total.min(DEFAULT_MAX_CONNECTIONS), pool)
            }
            None => (per_node, SharedLimits::new(per_node)),
        };
        Self { max, own: SharedLimits::new(max), pool }
    }

    /// Whether there is room for another connection.
    pub(super) fn has_room(&self) -> bool {
        !self.own.open.is_full() && !self.pool.open.is_full()
    }

    /// Whether the room that the tokens leave is taken by connections that are logging in or being rejected. A new connection should
    /// wait for those, or the retries of one token would lock the others out.
    pub(super) fn is_reserve_in_transit(&self) -> bool {
        self.own.is_reserve_in_transit() || self.pool.is_reserve_in_transit()
    }

    /// Counts a new connection until the result is dropped; `None` if there is no room.
    pub(super) fn admit(&self) -> Option<[Permit; 2]> {
        Some([
            self.own.open.try_take(Holder::SOLE, 1).ok()?,
            self.pool.open.try_take(Holder::SOLE, 1).ok()?,
        ])
    }

    /// Counts a connection against its token's shares of the listener and of the pool.
    pub(super) fn take_token_slots(&self, holder: Holder) -> Result<[Permit; 2], Denied> {
        Ok([self.own.tokens.try_take(holder, 1)?, self.pool.tokens.try_take(holder, 1)?])
    }
}

/// The number of Redis listeners in a process that has any. A node without one has set no files aside for it.
fn listeners(config: &ClusterConfig, process: &SharedProcess) -> usize {
    let has_addr = |id| config.nodes.iter().any(|it| it.id == id && it.redis_addr.is_some());
    match process.member.ids().filter(|id| has_addr(*id)).count() {
        0 => process.member.ids().len(), // the command line gives the addresses
        count => count,
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use quorate_runtime::{Access, ClientToken};

    use super::*;

    fn pair(per_node: usize, fields: &str) -> [ConnectionLimit; 2] {
        let nodes = r#""nodes": [
            {"id": "n1", "addr": "127.0.0.1:9001", "redis_addr": "127.0.0.1:6379"},
            {"id": "n2", "addr": "127.0.0.1:9002", "redis_addr": "127.0.0.1:6380"}]"#;
        let config = ClusterConfig::parse(&format!("{{{nodes}{fields}}}")).unwrap();
        let process = SharedProcess::for_nodes(&[config.nodes[0].id, config.nodes[1].id]);
        [0, 1].map(|it| ConnectionLimit::new(per_node, &config, Some(&process[it])))
    }

    #[test]
    fn one_address_can_use_the_default_connections_of_its_whole_process() {
        let [first, second] = pair(8, "");
        let mut open: Vec<_> = from_fn(|| first.admit()).collect();
        assert_eq!((open.len(), second.admit().is_some()), (16, false));
        open.pop();
        assert!(second.admit().is_some());
        assert_eq!(pair(3_000, "")[0].max, DEFAULT_MAX_CONNECTIONS);
        assert_eq!(pair(8, r#", "max_connections": 8"#)[0].max, 8);
    }

    #[test]
    fn a_new_connection_waits_only_while_the_last_ones_have_not_logged_in() {
        let [limit, _] = pair(8, r#", "max_connections": 8"#);
        let _open: Vec<_> = from_fn(|| limit.admit()).collect();
        assert!(!limit.is_reserve_in_transit(), "clients without tokens never log in");
        let mut logins: Vec<_> = from_fn(|| limit.take_token_slots(Holder::SOLE).ok()).collect();
        assert!(!limit.is_reserve_in_transit());
        logins.pop();
        assert!(limit.is_reserve_in_transit());
    }

    #[test]
    fn a_token_cannot_fill_the_pool_through_several_addresses() {
        let [first, second] = pair(8, "");
        let mut access = Access::default();
        access.clients = Some(["a", "b"].map(ClientToken::new).into());
        let [a, b] = [b"a", b"b"].map(|it| access.holder(&access.client(Some(it))));
        let taken: Vec<_> = from_fn(|| first.take_token_slots(a).ok()).collect();
        assert_eq!(taken.len(), 14);
        assert_eq!(second.take_token_slots(a).err(), Some(Denied::ShareUsed));
        assert!(second.take_token_slots(b).is_ok());
    }
}
