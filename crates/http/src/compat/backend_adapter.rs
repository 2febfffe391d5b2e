//! Lets the HTTP service execute commands on a [`Backend`].

use std::{sync::Arc, time::Duration};

use futures_util::future::{BoxFuture, ready};
use hyper::{Method, Request, StatusCode, body::Incoming};
use quorate_node::{
    ChangingOwners, ClientRequest, Command, Consistency, Expiry, Feature, Level, Operation,
    ReadCommand, Refusal, Rejection, Reply, RequestRules, RequestSettings, WriteCommand,
    WriteDetails, internal::ReadyFor,
};
use quorate_record::{Key, NodeId};
use quorate_runtime::{Access, ClientToken, PendingReply, Principal, now};
use serde_json::Value;
use tokio::{
    sync::{oneshot, watch},
    time::Instant,
};

use super::{backend::Backend, polls::Poll};
use crate::{Answer, DebugPage, Elsewhere, HttpSettings, KeysPage, NoBackup, NodeApi, NodeChanges};

pub(crate) struct BackendAdapter {
    backend: Arc<dyn Backend>,
    /// The tokens from the settings, used when [`Backend::access`] returns `None`.
    access: Arc<Access>,
    is_stopping: watch::Sender<bool>,
}

impl BackendAdapter {
    pub(crate) fn new(backend: Arc<dyn Backend>) -> Self {
        let (settings, mut access) = (backend.settings(), Access::default());
        let tokens = |texts: &Vec<String>| texts.iter().map(ClientToken::new).collect();
        access.clients = settings.client_tokens.as_ref().map(tokens);
        access.cluster_secrets = settings.cluster_secrets.clone();
        Self { backend, access: Arc::new(access), is_stopping: watch::Sender::new(false) }
    }

    fn try_execute(&self, command: Command) -> Result<PendingReply, Rejection> {
        self.check(&command)?;
        let backend = &self.backend;
        Ok(match command {
            Command::Read(read) => {
                let (key, trace) = (read.key.clone(), read.options.trace);
                let reply = backend.read(self.read_request(read)?, trace);
                self.forward_for_key(&key, None, async { reply.await.ok().map(Reply::from) })
            }
            Command::Write(write) => self.write(write)?,
            Command::Poll(poll) => {
                let (key, trace) = (poll.read.key.clone(), poll.read.options.trace);
                let poll = Poll {
                    backend: Arc::clone(backend),
                    read: self.read_request(poll.read)?,
                    trace,
                    known: poll.known,
                    until: Instant::now() + poll.wait,
                    is_stopping: self.is_stopping.subscribe(),
                };
                self.forward_for_key(&key, None, poll.run())
            }
            Command::List(list) => map(backend.list_keys(self.rules().list(list)?), Reply::Listed),
            Command::Replica(body) => {
                let request = body.try_into().map_err(|_| Refusal::Malformed)?;
                map(backend.local(request), |response| Reply::Replica(response.into()))
            }
            Command::FinishUpgrade => map(backend.finish_upgrade(), Reply::Upgrade),
            Command::CollectUsage => map(backend.ask_usage(), |()| Reply::Done),
            Command::CompareReplicas => Reply::Comparing(backend.compare_replicas()).into(),
            Command::DeclareGone(node) => {
                backend.declare_gone(node);
                Reply::Done.into()
            }
            Command::DeclareTime { time_ms } => {
                backend.declare_time(time_ms);
                Reply::Done.into()
            }
            _ => return Err(Refusal::Malformed.into()),
        })
    }

    fn read_request(&self, read: ReadCommand) -> Result<ClientRequest, Rejection> {
        if read.siblings {
            // A backend returns one record, and no context.
            return Err(Rejection::NeedsUpgrade(Feature::Siblings));
        }
        let rules = self.rules();
        Ok(ClientRequest {
            key: read.key,
            operation: Operation::Get,
            quorum: rules.quorum(&read.options, false)?,
            atomic: read.options.consistency == Some(Consistency::Atomic),
            wait_for_owners: false,
            timeout: rules.time_left(&read.options)?,
        })
    }

    fn write(&self, write: WriteCommand) -> Result<PendingReply, Rejection> {
        let (rules, options, key) = (self.rules(), write.options, write.key);
        let has_condition = write.condition.is_some();
        let request = ClientRequest {
            key: key.clone(),
            operation: write.value.map_or(Operation::Delete, Operation::Put),
            quorum: rules.quorum(&options, has_condition)?,
            atomic: has_condition || options.consistency == Some(Consistency::Atomic),
            wait_for_owners: write.wait_for_owners,
            timeout: rules.time_left(&options)?,
        };
        let mut details = WriteDetails::default();
        details.condition = write.condition;
        details.media_type = write.media_type.filter(|_| self.backend.has_expiry());
        details.expires_ms = match write.expiry {
            Some(Expiry::AfterMs(ms)) => Some(now().wall_ms.saturating_add(ms)),
            Some(Expiry::AtMs(ms) | Expiry::CopiedAtMs(ms)) => Some(ms),
            _ => None,
        };
        if details != WriteDetails::default() {
            let expires_ms = details.expires_ms;
            let reply = self.backend.write_with(request, details, options.trace);
            return Ok(
                self.forward_for_key(&key, expires_ms, async { reply.await.ok().map(Reply::from) })
            );
        }
        let reply = match options.trace {
            Some(trace) => self.backend.client_in_trace(request, trace),
            None => self.backend.client(request),
        };
        Ok(self.forward_for_key(&key, None, async { reply.await.ok().map(Reply::from) }))
    }

    /// Forwards the reply to a read or a write, adding the fields that a [`Backend`] does not
    /// supply: the changing owners and the expiry.
    fn forward_for_key(
        &self,
        key: &Key,
        expires_ms: Option<u64>,
        reply: impl Future<Output = Option<Reply>> + Send + 'static,
    ) -> PendingReply {
        let (change, token) = (self.backend.layout_change(), quorate_ring::token(key.as_bytes()));
        forward(async move {
            let mut reply = reply.await?;
            let owners = change.and_then(|change| ChangingOwners::of(&*change.upgrade()?, token));
            match &mut reply {
                Reply::Read(read) => read.changing_owners = owners,
                Reply::Written(it) => (it.changing_owners, it.expires_ms) = (owners, expires_ms),
                _ => {}
            }
            Some(reply)
        })
    }
}

fn map<T: Send + 'static>(receiver: oneshot::Receiver<T>, into: fn(T) -> Reply) -> PendingReply {
    forward(async move { receiver.await.ok().map(into) })
}

/// Drives `reply` for as long as the service waits for it. `None` means that the backend has stopped.
fn forward(reply: impl Future<Output = Option<Reply>> + Send + 'static) -> PendingReply {
    let (mut sender, receiver) = oneshot::channel();
    tokio::spawn(async move {
        tokio::select! {
            reply = reply => drop(reply.map(|reply| sender.send(Box::new(reply)))),
            () = sender.closed() => {}
        }
    });
    receiver.into()
}

impl NodeApi for BackendAdapter {
    fn execute(&self, principal: &Principal, command: Box<Command>) -> PendingReply {
        let allowed =
            principal.allows(command.scope()).then_some(command).ok_or(Rejection::Forbidden);
        let pending = allowed.and_then(|command| self.try_execute(*command));
        pending.unwrap_or_else(|rejection| Reply::from(rejection).into())
    }

    fn check(&self, command: &Command) -> Result<(), Rejection> {
        self.rules().check(command, || now().wall_ms)?;
        // Unlike a level, a backend may have expiry without conditions.
        match command {
            Command::Write(write)
                if write.condition.is_some() && !self.backend.has_conditions() =>
            {
                Err(Rejection::NeedsUpgrade(Feature::Conditions))
            }
            _ => Ok(()),
        }
    }

    fn rules(&self) -> RequestRules {
        let mut settings = RequestSettings::new(self.backend.quorum());
        settings.timeout = self.settings().timeout;
        settings.max_value_bytes = self.settings().max_value_bytes;
        let level = match (self.backend.has_expiry(), self.backend.has_conditions()) {
            (true, _) => Level::EXPIRY,
            (false, true) => Level::PROMISES,
            (false, false) => Level::OLDEST,
        };
        RequestRules::new(settings, level)
    }

    fn keys(&self, after: Option<Key>, limit: usize) -> Result<KeysPage, Refusal> {
        self.backend.keys(after, limit)
    }

    fn debug(&self, page: DebugPage) -> Value {
        self.backend.debug(page)
    }

    fn cluster(&self, key: Option<&Key>, max_arcs: usize) -> Value {
        self.backend.cluster(key, max_arcs > 0)
    }

    fn overview(&self) -> BoxFuture<'_, Value> {
        Box::pin(std::future::ready(self.backend.overview()))
    }

    fn layout(&self) -> Value {
        self.backend.layout()
    }

    fn metrics(&self) -> String {
        self.backend.metrics()
    }

    fn ready(&self, _: ReadyFor) -> Result<(), String> {
        self.backend.ready()
    }

    fn elsewhere(&self) -> Option<Elsewhere> {
        self.backend.elsewhere()
    }

    fn is_changing_layout(&self) -> bool {
        self.backend.layout_change().is_some()
    }

    fn has_node(&self, node: NodeId) -> bool {
        self.backend.has_node(node)
    }

    fn snapshot(&self) -> oneshot::Receiver<Result<Value, String>> {
        self.backend.snapshot()
    }

    fn backup(&self, name: String) -> oneshot::Receiver<Result<Value, NoBackup>> {
        self.backend.backup(name)
    }

    fn change_layout<'a>(
        &'a self,
        changes: &'a NodeChanges,
    ) -> BoxFuture<'a, Result<Value, String>> {
        Box::pin(ready(self.backend.change_layout(changes)))
    }

    fn abort_layout_change(&self, on_epoch: u64) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(ready(self.backend.abort_layout_change(on_epoch)))
    }

    fn accept_stream(&self, request: Request<Incoming>) -> Answer {
        self.backend.accept_stream(request)
    }

    fn answered(&self, method: &Method, status: StatusCode, took: Duration) {
        self.backend.answered(method, status, took);
    }

    fn settings(&self) -> &HttpSettings {
        self.backend.settings()
    }

    fn access(&self) -> Arc<Access> {
        self.backend.access().unwrap_or_else(|| Arc::clone(&self.access))
    }

    fn announce_stop(&self) {
        self.is_stopping.send_replace(true);
    }

    fn is_stopping(&self) -> bool {
        *self.is_stopping.borrow() || self.backend.is_stopping()
    }
}
