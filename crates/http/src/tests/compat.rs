//! The HTTP service still runs on an application's own [`Backend`].

#![expect(deprecated, reason = "these tests cover the adapters in compat/")]

use std::{future::pending, sync::Arc};

use bytes::Bytes;
use hyper::body::Incoming;
use quorate_node::{
    ClientReply, ClientRequest, Operation, Refusal, Request, Response, WaitRequest,
};
use quorate_quorum::Quorum;
use quorate_record::{Key, NodeId, Record};
use serde_json::{Value, json};
use tokio::{
    net::TcpListener,
    sync::{mpsc, oneshot},
};

use super::{
    fake::{get_receipt, put_receipt, version},
    settings,
    wire::Wire,
};
use crate::{Answer, Backend, DebugPage, HttpSettings, KeysPage, NoBackup, serve};

/// A backend that passes the requests of clients to the test.
struct Relay {
    settings: HttpSettings,
    calls: mpsc::UnboundedSender<Call>,
}

enum Call {
    Client(ClientRequest, oneshot::Sender<ClientReply>),
    Wait(oneshot::Sender<()>),
}

impl Relay {
    fn relay<T>(&self, call: impl FnOnce(oneshot::Sender<T>) -> Call) -> oneshot::Receiver<T> {
        let (sender, receiver) = oneshot::channel();
        self.calls.send(call(sender)).unwrap();
        receiver
    }
}

impl Backend for Relay {
    fn client(&self, request: ClientRequest) -> oneshot::Receiver<ClientReply> {
        self.relay(|sender| Call::Client(request, sender))
    }

    fn has_expiry(&self) -> bool {
        true
    }

    fn wait_for_change(&self, _: WaitRequest) -> oneshot::Receiver<()> {
        self.relay(Call::Wait)
    }

    fn local(&self, _: Request) -> oneshot::Receiver<Response> {
        oneshot::channel().1
    }

    fn keys(&self, _: Option<Key>, _: usize) -> Result<KeysPage, Refusal> {
        Err(Refusal::Damaged)
    }

    fn debug(&self, _: DebugPage) -> Value {
        json!({"custom": true})
    }

    fn ready(&self) -> Result<(), String> {
        Ok(())
    }

    fn metrics(&self) -> String {
        String::new()
    }

    fn snapshot(&self) -> oneshot::Receiver<Result<Value, String>> {
        oneshot::channel().1
    }

    fn backup(&self, _: String) -> oneshot::Receiver<Result<Value, NoBackup>> {
        oneshot::channel().1
    }

    fn declare_gone(&self, _: NodeId) {}

    fn accept_stream(&self, _: hyper::Request<Incoming>) -> Answer {
        Answer::default()
    }

    fn settings(&self) -> &HttpSettings {
        &self.settings
    }
}

async fn start(settings: HttpSettings) -> (Wire, mpsc::UnboundedReceiver<Call>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    let (calls, receiver) = mpsc::unbounded_channel();
    tokio::spawn(serve(listener, Arc::new(Relay { settings, calls }), pending()));
    (Wire::connect(port).await, receiver)
}

async fn respond(calls: &mut mpsc::UnboundedReceiver<Call>, reply: ClientReply) -> ClientRequest {
    let Some(Call::Client(request, sender)) = calls.recv().await else { panic!("no request") };
    sender.send(reply).unwrap();
    request
}

#[tokio::test]
async fn a_backend_gets_the_requests_that_it_supports() {
    let (mut wire, mut calls) = start(settings()).await;
    let responding = respond(&mut calls, ClientReply::Written(Ok(put_receipt())));
    let (reply, request) = tokio::join!(wire.call("PUT /kv/cat?w=all", "", "meow"), responding);
    assert_eq!((reply.status, request.operation), (204, Operation::Put("meow".into())));
    assert_eq!(request.quorum, Quorum::new(3, 2, 3, true).unwrap());
    assert_eq!(wire.call("GET /admin/status", "", "").await.json(), json!({"custom": true}));
    assert_eq!(wire.call("GET /watch", "", "").await.status, 501);
    assert_eq!(wire.call("DELETE /kv/cat", "If-Match: *\r\n", "").await.status, 503);
}

#[tokio::test]
async fn the_tokens_in_the_settings_of_a_backend_apply() {
    let mut settings = settings();
    settings.client_tokens = Some(vec!["sesame".into()]);
    let (mut wire, _calls) = start(settings).await;
    assert_eq!(wire.call("GET /kv/cat", "", "").await.status, 401);
}

#[tokio::test]
async fn a_long_poll_holds_no_value_while_it_waits_and_then_reads_again() {
    let (mut wire, mut calls) = start(settings()).await;
    wire.send("GET /kv/a?wait_ms=60000 HTTP/1.1\r\nHost: localhost\r\nIf-None-Match: *\r\n\r\n")
        .await;
    let value = Bytes::from(vec![b'x'; 100]);
    let found = |record| ClientReply::Read(Ok(get_receipt(Some(record))));
    respond(&mut calls, found(Record::live(version(1), value.clone()))).await;
    let Some(Call::Wait(changed)) = calls.recv().await else { panic!("the poll does not wait") };
    assert!(value.is_unique());
    changed.send(()).unwrap();
    respond(&mut calls, found(Record::tombstone(version(2)))).await;
    assert_eq!(wire.reply().await.status, 404);
}
