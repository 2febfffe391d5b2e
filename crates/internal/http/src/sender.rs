//! Attributes requests to their senders, for `quorate top` and the log.

use std::{net::SocketAddr, sync::Arc};

use quorate_client::internal::TopClient;
use quorate_listener::{LAST_COMMAND, Request};
use quorate_node::{Command, Reply, TransactionCommand, WriteCommand};
use quorate_record::Key;
use quorate_runtime::Principal;
use tokio::time::Instant;

use super::service::Service;

const COMMANDS: [&str; 5] = ["HTTP GET", "HTTP PUT", "HTTP DELETE", "HTTP UPDATE", "HTTP TXN"];

tokio::task_local! {
    /// The client of the connection that the task serves, which may be behind a proxy.
    pub(super) static ADDR: Option<SocketAddr>;
}

/// A running request. A transaction counts for the first key that it writes, or else reads.
pub(super) struct Observed {
    kind: usize,
    key: Key,
    bytes: usize,
    token: Option<Arc<str>>,
    began: Instant,
}

impl Observed {
    /// `None` for a long poll, and for the pages that an export reads.
    pub(super) fn start(command: &Command, principal: &Principal) -> Option<Self> {
        let (kind, key, bytes) = match command.without_idempotency_key() {
            Command::Read(read) => (0, &read.key, 0),
            Command::Write(WriteCommand { key, value: Some(value), .. }) => (1, key, value.len()),
            Command::Write(delete) => (2, &delete.key, 0),
            Command::Update(update) => (3, &update.key, 0),
            Command::Transaction(TransactionCommand { items, .. }) => {
                (4, &items.iter().find(|it| it.is_write()).or(items.first())?.key, 0)
            }
            _ => return None,
        };
        if quorate_node::internal::serves_trees(key) {
            return None;
        }
        Some(Self {
            kind,
            key: key.clone(),
            bytes,
            token: principal.token_name().cloned(),
            began: Instant::now(),
        })
    }

    pub(super) fn end(&self, reply: &Reply, service: &Service) {
        self.end_with_bytes(quorate_listener::value_bytes(reply, self.bytes), service);
    }

    /// Ends a request that has read or written this many bytes of values.
    pub(super) fn end_with_bytes(&self, bytes: usize, service: &Service) {
        let Some(clients) = service.node().clients() else { return };
        let request = Request {
            command_number: LAST_COMMAND - self.kind,
            command: COMMANDS[self.kind],
            key: Some(&self.key),
            count: 1,
            bytes,
            took: self.began.elapsed(),
        };
        clients.traffic.record(&request, || client(self.token.as_deref()));
    }
}

pub(super) fn note_failed_login(service: &Service) {
    if let Some(clients) = service.node().clients() {
        clients.events.failed_logins.note("an HTTP request has an unknown token", &client(None));
    }
}

/// Logs that the client of this task holds too much of a shared limit.
pub(super) fn note_limited(service: &Service, token: Option<&[u8]>, message: &str) {
    if let Some(clients) = service.node().clients() {
        let principal = service.node().access().client(token);
        let name = principal.token_name().map(|it| &**it);
        clients.events.limited_clients.note(message, &client(name));
    }
}

fn client(token: Option<&str>) -> TopClient {
    let addr = ADDR.try_with(|addr| *addr).ok().flatten();
    TopClient {
        addr: quorate_listener::describe_peer(addr),
        name: None,
        token: token.map(str::to_owned),
    }
}
