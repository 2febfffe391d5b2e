//! Two nodes in one process: n1 opens a link to n2, sends a ping, and receives the response.

use std::{convert::Infallible, error::Error, sync::Arc, time::Duration};

use hyper::{server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use quorate_protocol::{Envelope, PeerMessage, PeerRequest, PeerResponse};
use quorate_record::NodeId;
use quorate_transport::{
    Acceptor, Dialer, Identity, Incoming, PeerHandler, Protocol, Stream, StreamEnd, StreamOptions,
    Trust,
};
use tokio::{
    net::TcpListener,
    sync::mpsc::{self, UnboundedSender},
};

/// Prints the events on n1's link, and notifies `main` of them.
struct Print {
    connected: UnboundedSender<()>,
    answered: UnboundedSender<()>,
}

impl PeerHandler for Print {
    fn connected(&self, peer: NodeId, incarnation: u64) {
        println!("n1: connected to {peer}, incarnation {incarnation:x}");
        let _ = self.connected.send(());
    }

    fn lost(&self, peer: NodeId, reason: &StreamEnd) {
        println!("n1: lost {peer}: {reason}");
    }

    fn received(&self, peer: NodeId, incoming: Incoming) {
        let Incoming::Messages { messages, .. } = incoming else { return };
        println!("n1: received from {peer}: {messages:?}");
        let _ = self.answered.send(());
    }
}

/// Serves a stream that a peer has opened to n2, and responds to its pings.
async fn answer(stream: Stream) {
    let peer = stream.peer().node;
    let outbox = stream.outbox();
    let end = stream
        .serve(|incoming| {
            let Incoming::Messages { messages, .. } = incoming else { return };
            for message in messages {
                println!("n2: received from {peer}: {message:?}");
                let format = message.format(); // a response uses the format of its request
                if let PeerMessage::Request { id, body: PeerRequest::Ping { wall_ms }, .. } =
                    message
                {
                    let body = PeerResponse::Pong { wall_ms: wall_ms + 1 };
                    let pong = PeerMessage::Response { id, fence: 0, format, body };
                    if let Err(error) = outbox.send(&Envelope::from(pong)) {
                        println!("n2: cannot respond: {error}");
                    }
                }
            }
        })
        .await;
    println!("n2: the stream from {peer} has ended: {end}");
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let n1 = NodeId::new("n1")?;
    let n2 = NodeId::new("n2")?;
    let identity = |node| Identity {
        node,
        incarnation: 0x5f0c_21aa,
        fingerprint: 7,
        newest: Protocol::NEWEST,
    };

    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let addr = listener.local_addr()?;
    let acceptor =
        Arc::new(Acceptor::new(identity(n2), [n1], Trust::default(), StreamOptions::default()));
    tokio::spawn(async move {
        while let Ok((socket, _)) = listener.accept().await {
            let acceptor = Arc::clone(&acceptor);
            let service = service_fn(move |mut request| {
                let (response, accepting) = acceptor.accept(&mut request);
                tokio::spawn(async move {
                    let Some(accepting) = accepting else { return };
                    match accepting.stream().await {
                        Ok(stream) => answer(stream).await,
                        Err(error) => println!("n2: the handshake failed: {error}"),
                    }
                });
                async move { Ok::<_, Infallible>(response) }
            });
            let connection = http1::Builder::new().serve_connection(TokioIo::new(socket), service);
            tokio::spawn(connection.with_upgrades());
        }
    });

    let (connected, mut is_connected) = mpsc::unbounded_channel();
    let (answered, mut is_answered) = mpsc::unbounded_channel();
    let handler = Arc::new(Print { connected, answered });
    let link = Dialer::new(identity(n1), Trust::default(), handler).link(n2, addr.into());
    is_connected.recv().await;
    let time_left = Duration::from_millis(800);
    let ping = PeerMessage::Request { id: 1, time_left, body: PeerRequest::Ping { wall_ms: 41 } };
    link.send(&Envelope::from(ping))?;
    is_answered.recv().await;
    link.stop().await;
    Ok(())
}
