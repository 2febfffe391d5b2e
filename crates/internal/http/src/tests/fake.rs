use std::{
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http_body_util::Full;
use hyper::{Method, Request, Response, StatusCode, body::Incoming, header::UPGRADE};
use prometheus_client::{metrics::counter::ConstCounter, registry::Registry};
use quorate_node::{
    Command, Level, PeerRequest, PeerResponse, PutOutcome, ReadReply, Refusal, Rejection, Reply,
    RequestFailure, RequestRules, RequestSettings, WriteCommand, WriteReply, internal::ReadyFor,
};
use quorate_quorum::{GetReceipt, PutError, PutReceipt, Quorum, Round};
use quorate_record::{Key, NodeId, Record, Timestamp, Version, Writer};
use quorate_runtime::{ClientToken, PendingReply, Principal, now};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    sync::{oneshot, watch},
};

use super::{
    super::{
        Access, Answer, DebugPage, Elsewhere, KeysPage, NoBackup, NodeApi, NodeChanges,
        connection::bare_socket,
    },
    HttpSettings, id,
};

/// A node that validates and records commands, and returns prepared replies.
pub(crate) struct Fake {
    settings: HttpSettings,
    /// The answer to every client; `None` leaves them waiting.
    pub(super) client_reply: Mutex<Option<Reply>>,
    /// The reply to writes with a condition, if it differs from `client_reply`.
    pub(super) conditional_reply: Mutex<Option<Reply>>,
    pub(super) local_reply: Mutex<PeerResponse>,
    pub(super) keys: Mutex<Vec<(Key, Record)>>,
    pub(super) not_ready: Mutex<Option<String>>,
    pub(super) access: Mutex<Arc<Access>>,
    pub(super) is_stopping: AtomicBool,
    pub(super) asked: Mutex<Vec<Command>>,
    pub(super) asked_locally: Mutex<Vec<PeerRequest>>,
    waiting: Mutex<Vec<oneshot::Sender<Box<Reply>>>>,
    count: watch::Sender<usize>,
}

pub(super) fn version(timestamp: u64) -> Version {
    let writer = Writer { node: id("n1"), incarnation: 0x5f };
    Version { timestamp: Timestamp::from_bits(timestamp), writer }
}

pub(super) fn put_receipt() -> PutReceipt<NodeId, Version> {
    PutReceipt {
        version: version(1),
        w: 2,
        n: 3,
        acks: vec![id("n1"), id("n3")],
        hinted: Vec::new(),
        sloppy: false,
        lacking: vec![id("n2")],
        round: Round::First,
    }
}

pub(super) fn get_receipt(found: Option<Record>) -> GetReceipt<NodeId, Record> {
    GetReceipt {
        found,
        r: 2,
        n: 3,
        from: vec![id("n1"), id("n3")],
        repaired: Vec::new(),
        sloppy: false,
    }
}

impl Fake {
    pub(crate) fn new(settings: HttpSettings) -> Self {
        let mut access = Access::default();
        access.clients = settings
            .client_tokens
            .as_ref()
            .map(|tokens| tokens.iter().map(ClientToken::new).collect());
        access.cluster_secrets.clone_from(&settings.cluster_secrets);
        Self {
            settings,
            client_reply: Mutex::new(Some(written(put_receipt()))),
            conditional_reply: Mutex::default(),
            local_reply: Mutex::new(PeerResponse::Put(PutOutcome::Stored)),
            keys: Mutex::default(),
            not_ready: Mutex::default(),
            access: Mutex::new(Arc::new(access)),
            is_stopping: AtomicBool::new(false),
            asked: Mutex::default(),
            asked_locally: Mutex::default(),
            waiting: Mutex::default(),
            count: watch::Sender::new(0),
        }
    }

    pub(super) fn says(&self, reply: Reply) {
        *self.client_reply.lock().unwrap() = Some(reply);
    }

    pub(super) fn says_nothing(&self) {
        *self.client_reply.lock().unwrap() = None;
    }

    /// Waits until that many requests of clients have come in all.
    pub(super) async fn asked_for(&self, count: usize) {
        self.count.subscribe().wait_for(|asked| *asked >= count).await.unwrap();
    }

    /// Answers all who wait.
    pub(super) fn answer_all(&self, reply: &Reply) {
        for client in self.waiting.lock().unwrap().drain(..) {
            let _ = client.send(Box::new(reply.clone()));
        }
    }

    /// Drops all who wait, as a node that stops does.
    pub(super) fn forget_all(&self) {
        self.waiting.lock().unwrap().clear();
    }

    /// Takes the only recorded command, which must be a write.
    #[track_caller]
    pub(super) fn only_request(&self) -> WriteCommand {
        let mut asked = std::mem::take(&mut *self.asked.lock().unwrap());
        assert_eq!(asked.len(), 1, "{asked:?}");
        write_of(&asked.remove(0)).clone()
    }

    /// The quorum that a node would use for a write.
    pub(super) fn quorum_of(&self, write: &WriteCommand) -> Quorum {
        self.rules().quorum(&write.options, write.condition.is_some()).unwrap()
    }

    fn reply_to_client(&self, command: Command) -> PendingReply {
        let has_condition = matches!(&command, Command::Write(write) if write.condition.is_some());
        let conditional = self.conditional_reply.lock().unwrap().clone().filter(|_| has_condition);
        let (sender, receiver) = oneshot::channel();
        match conditional.or_else(|| self.client_reply.lock().unwrap().clone()) {
            Some(reply) => drop(sender.send(Box::new(reply))),
            None => self.waiting.lock().unwrap().push(sender),
        }
        self.asked.lock().unwrap().push(command);
        self.count.send_modify(|count| *count += 1);
        receiver.into()
    }

    #[track_caller]
    pub(super) fn assert_not_asked(&self) {
        assert!(self.asked.lock().unwrap().is_empty());
        assert!(self.asked_locally.lock().unwrap().is_empty());
    }
}

impl NodeApi for Fake {
    fn unfinished_records(&self) -> usize {
        0
    }

    fn clients(&self) -> Option<&quorate_listener::ClientContext> {
        None
    }

    fn handle(&self) -> Option<&quorate_runtime::Handle> {
        None
    }

    fn top(&self) -> BoxFuture<'_, quorate_client::internal::Top> {
        Box::pin(async { Default::default() })
    }

    fn note_cluster_backup(&self) {}

    fn note_archive(
        &self,
        _name: Option<&str>,
        _report: Option<quorate_client::internal::FollowerReport>,
    ) -> Result<(), String> {
        Ok(())
    }

    fn join_info(&self) -> Value {
        Value::Null
    }

    fn description(&self, _caller: Option<NodeId>) -> Value {
        Value::Null
    }

    fn access_replaced(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }

    fn execute(&self, principal: &Principal, command: Box<Command>) -> PendingReply {
        if !principal.allows(command.scope()) {
            return Reply::from(Rejection::Forbidden).into();
        }
        if let Err(rejection) = self.check(&command) {
            return Reply::from(rejection).into();
        }
        match *command {
            Command::Replica(request) => {
                self.asked_locally.lock().unwrap().push(request);
                Reply::Replica(self.local_reply.lock().unwrap().clone()).into()
            }
            Command::DeclareGone(node) => {
                assert_eq!(node.as_str(), "n2", "the service has checked it");
                Reply::Done.into()
            }
            Command::CompareReplicas => Reply::Comparing(0).into(),
            Command::FinishUpgrade => Reply::Upgrade(Ok(Level::NEWEST)).into(),
            Command::CollectUsage | Command::DeclareTime { .. } => Reply::Done.into(),
            command => self.reply_to_client(command),
        }
    }

    fn check(&self, command: &Command) -> Result<(), Rejection> {
        self.rules().check(command, || now().wall_ms)
    }

    fn rules(&self) -> RequestRules {
        let mut settings = RequestSettings::new(self.settings.quorum);
        settings.timeout = self.settings.timeout;
        settings.max_value_bytes = self.settings.max_value_bytes;
        RequestRules::new(settings)
    }

    fn keys(&self, after: Option<Key>, limit: usize) -> Result<KeysPage, Refusal> {
        let keys = self.keys.lock().unwrap();
        let start =
            after.map_or(0, |after| 1 + keys.iter().position(|(key, _)| *key == after).unwrap());
        let records: Vec<_> = keys[start..].iter().take(limit).cloned().collect();
        let may_go_on = records.len() == limit;
        Ok(KeysPage { records, may_go_on })
    }

    fn debug(&self, page: DebugPage) -> Value {
        json!({"page": format!("{page:?}")})
    }

    fn ready(&self, _: ReadyFor) -> Result<(), String> {
        self.not_ready.lock().unwrap().clone().map_or(Ok(()), Err)
    }

    fn metrics(&self) -> Registry {
        let mut registry = Registry::default();
        registry.register("writes", "Writes", ConstCounter::new(3_u64));
        registry
    }

    fn snapshot(&self) -> oneshot::Receiver<Result<Value, String>> {
        let (sender, receiver) = oneshot::channel();
        sender.send(Ok(json!({"path": "snapshot/1", "bytes": 7}))).unwrap();
        receiver
    }

    fn cluster(&self, _: Option<&Key>, _: usize) -> Value {
        Value::Null
    }

    fn overview(&self) -> BoxFuture<'_, Value> {
        Box::pin(async { Value::Null })
    }

    fn layout(&self) -> Value {
        Value::Null
    }

    fn elsewhere(&self) -> Option<Elsewhere> {
        None
    }

    fn is_changing_layout(&self) -> bool {
        false
    }

    fn has_node(&self, node: NodeId) -> bool {
        self.settings.nodes.contains(&node)
    }

    fn change_layout<'a>(&'a self, _: &'a NodeChanges) -> BoxFuture<'a, Result<Value, String>> {
        Box::pin(async { Err("the layout is fixed".into()) })
    }

    fn abort_layout_change(&self, _: u64) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async { Err("the layout is fixed".into()) })
    }

    fn answered(&self, _: &Method, _: StatusCode, _: Duration) {}

    fn backup(&self, name: String) -> oneshot::Receiver<Result<Value, NoBackup>> {
        let (sender, receiver) = oneshot::channel();
        let answer = match &*name {
            "there" => Err(NoBackup::Exists("it is there".into())),
            "full" => Err(NoBackup::Failed("the disk is full".into())),
            _ => Ok(json!({"path": format!("backups/{name}"), "files": 3, "bytes": 7})),
        };
        sender.send(answer).unwrap();
        receiver
    }

    /// Echoes four bytes.
    fn accept_stream(&self, request: Request<Incoming>) -> Answer {
        let protocol = request.headers().get(UPGRADE).cloned();
        let Some(protocol) = protocol.filter(|name| name == "quorate/1") else {
            return Response::builder().status(426).body(Full::default()).unwrap();
        };
        tokio::spawn(async move {
            let upgraded = hyper::upgrade::on(request).await.unwrap();
            let (mut socket, early) = bare_socket(upgraded).expect("nothing but the socket");
            let mut bytes = [0; 4];
            early.chain(&mut socket).read_exact(&mut bytes).await.unwrap();
            socket.write_all(&bytes).await.unwrap();
        });
        let answer = Response::builder().status(101).header("connection", "upgrade");
        answer.header(UPGRADE, protocol).body(Full::new(Bytes::new())).unwrap()
    }

    fn settings(&self) -> &HttpSettings {
        &self.settings
    }

    fn announce_stop(&self) {
        self.is_stopping.store(true, Ordering::Relaxed);
    }

    fn access(&self) -> Arc<Access> {
        self.access.lock().unwrap().clone()
    }

    fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Relaxed)
    }
}

/// The value of a put.
#[track_caller]
pub(super) fn value_of(write: &WriteCommand) -> &Bytes {
    write.value.as_ref().expect("it is a put")
}

#[track_caller]
pub(super) fn write_of(command: &Command) -> &WriteCommand {
    let Command::Write(write) = command else { panic!("{command:?}") };
    write
}

pub(super) fn written(receipt: PutReceipt<NodeId, Version>) -> Reply {
    Reply::Written(WriteReply::new(receipt))
}

pub(super) fn write_failed(failure: RequestFailure<PutError>) -> Reply {
    Reply::WriteFailed { failure, version: None, is_conditional: false }
}

pub(super) fn read(receipt: GetReceipt<NodeId, Record>) -> Reply {
    let mut read = ReadReply::new(receipt);
    read.decode_attributes();
    Reply::Read(read)
}
