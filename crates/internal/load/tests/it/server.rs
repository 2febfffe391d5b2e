//! A mock of a node, with an optional fault.

use std::{
    collections::BTreeMap,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use tokio::{net::TcpListener, task::JoinHandle, time::sleep};

/// The fault of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    None,
    /// The request after this many takes this long, and all others wait for it.
    StallsAfter(usize, Duration),
    /// It rejects every request.
    Refuses,
    /// It stores the values of this many writes, and answers that their outcome is indeterminate.
    Indeterminate(usize),
}

#[derive(Default)]
struct Recorded {
    requests: usize,
    writes: usize,
    values: BTreeMap<String, Bytes>,
    connections: usize,
}

pub(crate) struct Server {
    pub(crate) addr: SocketAddr,
    recorded: Arc<Mutex<Recorded>>,
    task: JoinHandle<()>,
}

impl Server {
    pub(crate) async fn start(fault: Fault) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr().unwrap();
        let recorded = Arc::<Mutex<Recorded>>::default();
        let shared = Arc::clone(&recorded);
        let one_at_a_time = Arc::new(tokio::sync::Mutex::new(()));
        let task = tokio::spawn(async move {
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                shared.lock().unwrap().connections += 1;
                let recorded = Arc::clone(&shared);
                let turn = Arc::clone(&one_at_a_time);
                let service = service_fn(move |request| {
                    answer(Arc::clone(&recorded), Arc::clone(&turn), fault, request)
                });
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(socket), service));
            }
        });
        Self { addr, recorded, task }
    }

    pub(crate) fn connections(&self) -> usize {
        self.recorded.lock().unwrap().connections
    }

    pub(crate) fn keys(&self) -> usize {
        self.recorded.lock().unwrap().values.len()
    }

    pub(crate) fn writes(&self) -> usize {
        self.recorded.lock().unwrap().writes
    }

    pub(crate) fn requests(&self) -> usize {
        self.recorded.lock().unwrap().requests
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn answer(
    recorded: Arc<Mutex<Recorded>>,
    turn: Arc<tokio::sync::Mutex<()>>,
    fault: Fault,
    request: Request<Incoming>,
) -> io::Result<Response<Full<Bytes>>> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let _turn = turn.lock().await;
    let earlier = {
        let mut recorded = recorded.lock().unwrap();
        recorded.requests += 1;
        recorded.requests - 1
    };
    match fault {
        Fault::StallsAfter(requests, stall) if requests == earlier => sleep(stall).await,
        Fault::Refuses => {
            let body = Full::from(r#"{"outcome":"rejected","detail":"the disk is full"}"#);
            return Ok(Response::builder().status(503).body(body).unwrap());
        }
        Fault::None | Fault::StallsAfter(..) | Fault::Indeterminate(_) => {}
    }
    let mut recorded = recorded.lock().unwrap();
    let (status, body) = if head.method == "GET" {
        match recorded.values.get(head.uri.path()) {
            Some(value) => (200, value.clone()),
            None => (404, Bytes::new()),
        }
    } else if head.method == "POST" {
        (501, Bytes::new()) // like a node of 4f40c55, which knows no batches
    } else {
        recorded.values.insert(head.uri.path().to_owned(), body);
        recorded.writes += 1;
        if let Fault::Indeterminate(writes) = fault
            && recorded.writes <= writes
        {
            let body = Full::from(r#"{"outcome":"indeterminate","detail":"too late"}"#);
            return Ok(Response::builder().status(504).body(body).unwrap());
        }
        (204, Bytes::new())
    };
    let response = Response::builder()
        .status(status)
        .header("Quorate-Version", "0191f3c2a4b70003-n1.5f0c21aa")
        .header("Quorate-Receipt", "w=2/3 acks=n1,n3 quorum=strict");
    Ok(response.body(Full::from(body)).unwrap())
}
