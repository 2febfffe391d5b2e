use std::time::Duration;

use quorate_record::Record;
use serde_json::json;

use tokio::net::TcpListener;

use super::{
    super::HttpLimits,
    Listeners, Server, Wire,
    fake::{get_receipt, put_receipt, read, version, written},
    settings, start, start_on, start_with,
};

/// A client that has had an answer, and keeps its connection.
async fn answered(server: &Server) -> Wire {
    let mut wire = server.connect().await;
    assert_eq!(wire.call("GET /health", "", "").await.status, 200);
    wire
}

/// A client whose request the node has, and does not answer yet.
async fn waiting(server: &Server) -> Wire {
    server.node.says_nothing();
    let mut wire = server.connect().await;
    wire.send("DELETE /kv/a HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    server.node.asked_for(1).await;
    wire
}

#[tokio::test]
async fn requests_beyond_the_limit_are_told_to_come_back() {
    let server = start_with(|settings| settings.max_in_flight = 1).await;
    let mut first = waiting(&server).await;
    let reply = server.call("GET /kv/b", "", "").await;
    let no_acks = [("needed", json!(2)), ("acked", json!(0))];
    reply.assert_problem(503, &no_acks);
    assert_eq!(reply.header("retry-after"), "1");
    let reply = server.call("DELETE /kv/b", "", "").await;
    reply.assert_problem(503, &[&no_acks[..], &[("outcome", json!("rejected"))]].concat());
    assert_eq!(server.call("GET /admin/status", "", "").await.status, 200);

    server.node.answer_all(&written(put_receipt()));
    assert_eq!(first.reply().await.status, 204);
    server.node.says(written(put_receipt()));
    assert_eq!(server.call("DELETE /kv/b", "", "").await.status, 204);
}

#[tokio::test]
async fn a_connection_beyond_the_limit_takes_the_place_of_the_one_idle_longest() {
    let server = start_with(|settings| settings.max_connections = 3).await;
    let mut silent = server.connect().await;
    let mut between = server.connect().await;
    assert_eq!(between.call("GET /health", "", "").await.status, 200);
    let mut working = waiting(&server).await;

    let mut newer = server.connect().await;
    assert_eq!(newer.call("GET /health", "", "").await.status, 200);
    assert!(silent.ends().await);
    let mut newest = server.connect().await;
    assert_eq!(newest.call("GET /health", "", "").await.status, 200);
    assert!(between.ends().await);
    server.node.answer_all(&written(put_receipt()));
    assert_eq!(working.reply().await.status, 204);
    assert_eq!(newer.call("GET /health", "", "").await.status, 200);
}

#[tokio::test]
async fn many_more_idle_connections_than_there_may_be_keep_no_client_out() {
    let server = start_with(|settings| settings.max_connections = 8).await;
    let mut idle = Vec::new();
    for _ in 0..100 {
        idle.push(server.connect().await);
        let mut wire = server.connect().await;
        assert_eq!(wire.call("GET /health", "", "").await.status, 200);
        idle.push(wire);
    }
    assert_eq!(server.call("GET /health", "", "").await.status, 200);
}

#[tokio::test]
async fn a_client_that_has_only_begun_a_request_gives_way() {
    let server = start_with(|settings| settings.max_connections = 2).await;
    let mut begun = server.connect().await;
    begun.send("GET /hea").await;
    let mut again = server.connect().await;
    assert_eq!(again.call("GET /health", "", "").await.status, 200);
    again.send("GET /hea").await;
    let mut stay = Vec::new();
    for leaves in [&mut begun, &mut again] {
        let mut wire = server.connect().await;
        assert_eq!(wire.call("GET /health", "", "").await.status, 200);
        assert!(leaves.ends().await);
        stay.push(wire);
    }
}

#[tokio::test]
async fn long_answers_share_a_limit_until_they_are_taken() {
    const LEN: usize = 16 << 20; // more than the system takes of it
    let server =
        start_with(|settings| settings.limits.max_answer_bytes_in_flight = LEN + 100).await;
    let record = Record::live(version(1), vec![b'x'; LEN]);
    server.node.says(read(get_receipt(Some(record))));
    let mut slow = server.connect().await;
    slow.send("GET /kv/a HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    server.node.asked_for(1).await;
    let refused = server.call("GET /kv/b", "", "").await;
    refused.assert_problem(503, &[]);
    assert_eq!(slow.reply().await.body.len(), LEN);
    // What was written last may not have been noticed yet.
    let taken = async {
        while server.call("GET /kv/c", "", "").await.status != 200 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), taken).await.unwrap();
}

#[tokio::test]
async fn while_all_connections_are_busy_clients_are_rejected_and_probes_and_peers_are_served() {
    let server = start_with(|settings| settings.max_connections = 2).await;
    let mut first = waiting(&server).await;
    let mut other = server.connect().await;
    other.send("DELETE /kv/b HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    server.node.asked_for(2).await;
    for (line, body) in [("GET /kv/c", ""), ("PUT /kv/c", "meow"), ("POST /batch", "{}")] {
        let mut third = server.connect().await;
        let reply = third.call(line, "", body).await;
        reply.assert_problem(503, &[("outcome", json!("rejected"))]);
        assert_eq!(reply.header("retry-after"), "1");
        assert!(third.ends().await);
    }
    assert_eq!(server.node.asked.lock().unwrap().len(), 2);
    for line in ["GET /health", "GET /ready", "GET /metrics", "GET /admin/status"] {
        assert_eq!(server.call(line, "", "").await.status, 200, "{line}");
    }
    let mut peer = server.connect().await;
    let upgrade = "Connection: upgrade\r\nUpgrade: quorate/1\r\n";
    assert_eq!(peer.call("POST /internal/stream", upgrade, "").await.status, 101);
    peer.send("ping").await;
    assert_eq!(peer.bytes(4).await, b"ping");
    server.node.answer_all(&written(put_receipt()));
    assert_eq!(first.reply().await.status, 204);
    assert_eq!(other.reply().await.status, 204);
}

#[tokio::test]
async fn slow_clients_beyond_the_limit_are_cut_off_for_a_probe() {
    let upload = "HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000\r\n\r\nx";
    for beginning in [String::new(), format!("PUT /kv/a {upload}"), format!("GET /health {upload}")]
    {
        let hour = Duration::from_hours(1);
        let server = start_with(|settings| {
            settings.max_connections = 1;
            let HttpLimits { max_refusals, linger, head_timeout, body_grace, body_timeout, .. } =
                &mut settings.limits;
            *max_refusals = 2;
            *linger = hour;
            *head_timeout = hour;
            *body_grace = hour;
            *body_timeout = hour;
        })
        .await;
        let mut busy = waiting(&server).await;
        let mut slow = Vec::new();
        for _ in 0..5 {
            let mut wire = server.connect().await;
            wire.send(&beginning).await;
            slow.push(wire);
        }
        assert_eq!(server.call("GET /health", "", "").await.status, 200, "{beginning}");
        server.node.answer_all(&written(put_receipt()));
        assert_eq!(busy.reply().await.status, 204);
    }
}

#[tokio::test]
async fn an_operator_beyond_the_limit_is_not_cut_off_until_its_response() {
    let server = start_with(|settings| {
        settings.max_connections = 1;
        settings.limits.max_refusals = 4;
        settings.limits.linger = Duration::ZERO;
    })
    .await;
    let _busy = waiting(&server).await;
    let mut operator = server.connect().await;
    // The request lasts until its body is complete.
    let head = "POST /admin/snapshot HTTP/1.1\r\nHost: localhost\r\nContent-Length: 2\r\n\r\n{";
    operator.send(head).await;
    assert_eq!(server.call("GET /health", "", "").await.status, 200);
    let mut beyond_reserve = server.connect().await;
    beyond_reserve.send(head).await;
    assert!(beyond_reserve.ends().await);
    operator.send("}").await;
    assert_eq!(operator.reply().await.status, 200);
    let _later = answered(&server).await;
    assert!(operator.ends().await);
}

#[tokio::test]
async fn a_new_connection_outlives_a_burst_of_later_ones() {
    let server = start_with(|settings| {
        settings.max_connections = 1;
        settings.limits.linger = Duration::from_hours(1);
    })
    .await;
    let mut first = server.connect().await;
    let _later = [answered(&server).await, answered(&server).await];
    assert_eq!(first.call("DELETE /kv/a", "", "").await.status, 204);
}

#[tokio::test]
async fn a_slow_reader_keeps_its_slot_and_its_response() {
    const LEN: usize = 16 << 20; // more than the socket buffers hold
    let server = start_with(|settings| settings.max_connections = 1).await;
    let record = Record::live(version(1), vec![b'x'; LEN]);
    server.node.says(read(get_receipt(Some(record))));
    let mut slow = server.connect().await;
    slow.send("GET /kv/a HTTP/1.1\r\nHost: localhost\r\n\r\n").await;
    server.node.asked_for(1).await;
    assert_eq!(server.call("GET /kv/b", "", "").await.status, 503);
    assert_eq!(server.call("GET /health", "", "").await.status, 200);
    assert_eq!(slow.reply().await.body.len(), LEN);
}

#[tokio::test]
async fn a_waiting_long_poll_leaves_a_connection_to_others() {
    let server = start_with(|settings| settings.max_connections = 2).await;
    server.node.says_nothing();
    let mut poll = server.connect().await;
    poll.send("GET /kv/a?wait_ms=60000 HTTP/1.1\r\nHost: localhost\r\nIf-None-Match: *\r\n\r\n")
        .await;
    server.node.asked_for(1).await;

    server.node.says(written(put_receipt()));
    server.call("GET /kv/b?wait_ms=60000", "", "").await.assert_problem(503, &[]);
    assert_eq!(server.call("DELETE /kv/b", "", "").await.status, 204);
}

#[tokio::test]
async fn a_client_that_goes_away_harms_no_other() {
    let server = start_with(|settings| settings.max_in_flight = 1).await;
    drop(waiting(&server).await);
    server.node.answer_all(&written(put_receipt()));
    server.node.says(written(put_receipt()));
    // After a time slice, a new connection can run before the closed one has released the only slot.
    let served = async {
        while server.call("DELETE /kv/a", "", "").await.status != 204 {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), served).await.unwrap();
}

#[tokio::test]
async fn a_node_that_stops_says_that_it_does_not_know_the_outcome() {
    let server = start().await;
    let mut wire = waiting(&server).await;
    server.node.forget_all();
    let reply = wire.reply().await;
    reply.assert_problem(503, &[("outcome", json!("indeterminate"))]);
    assert!(!reply.headers.contains_key("retry-after"), "{reply:?}");
}

#[tokio::test]
async fn stopping_waits_for_open_requests_and_not_for_idle_connections() {
    let server = start().await;
    let mut idle = answered(&server).await;
    let mut open = waiting(&server).await;

    server.stop.send(()).unwrap();
    assert!(idle.ends().await);
    assert!(!server.stopped.is_finished());
    server.node.answer_all(&written(put_receipt()));
    let reply = open.reply().await;
    assert_eq!((reply.status, reply.header("connection")), (204, "close"));
    server.stopped.await.unwrap();
}

#[tokio::test]
async fn paths_of_peers_and_operators_can_have_listeners_of_their_own() {
    let bind = async || TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut listeners = Listeners::from(bind().await);
    listeners.peers = Some(bind().await);
    listeners.operators = Some(bind().await);
    let server = start_on(listeners, settings());
    for (line, main, peers, operators) in [
        ("GET /ready", 200, 200, 200),
        ("DELETE /kv/a", 204, 404, 204),
        ("POST /internal/keys", 404, 200, 404),
        ("POST /internal/stream", 404, 426, 404),
        ("GET /metrics", 404, 404, 200),
        ("POST /admin/snapshot", 404, 404, 200),
    ] {
        let ports = [server.port, server.peer_port, server.operator_port];
        for (port, expected) in ports.into_iter().zip([main, peers, operators]) {
            let reply = Wire::connect(port).await.call(line, "", "").await;
            assert_eq!(reply.status, expected, "{line}");
        }
    }
    server.stop.send(()).unwrap();
    server.stopped.await.unwrap();
}

#[tokio::test]
async fn what_a_client_has_sent_when_the_listener_stops_is_answered() {
    let server = start().await;
    let mut idle = answered(&server).await;
    let mut waits_to_be_accepted = server.connect().await;
    let delete = "DELETE /kv/a HTTP/1.1\r\nHost: localhost\r\n\r\n";
    server.stop.send(()).unwrap();
    for wire in [&mut idle, &mut waits_to_be_accepted] {
        wire.send(delete).await;
        let reply = wire.reply().await;
        assert_eq!((reply.status, reply.header("connection")), (204, "close"));
    }
    server.stopped.await.unwrap();
}

#[tokio::test]
async fn a_new_connection_has_more_time_for_its_request_than_an_idle_one() {
    let server = start().await;
    let mut idle = answered(&server).await;
    let mut new = server.connect().await;
    server.stop.send(()).unwrap();
    assert!(idle.ends().await);
    let reply = new.call("DELETE /kv/a", "", "").await;
    assert_eq!((reply.status, reply.header("connection")), (204, "close"));
    server.stopped.await.unwrap();
}

#[tokio::test]
async fn stopping_at_the_limit_of_connections_serves_those_that_wait_to_be_accepted() {
    let server = start_with(|settings| settings.max_connections = 1).await;
    let _idle = answered(&server).await;
    server.stop.send(()).unwrap();
    // The server runs on this thread, so it sees the stop before the connection.
    let mut new = Wire::connect(server.port).await;
    assert_eq!(new.call("DELETE /kv/a", "", "").await.status, 204);
    server.stopped.await.unwrap();
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_socket_of_the_node_refuses_connections_from_the_stop_on() {
    let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    socket.set_nonblocking(true).unwrap();
    // `socket` stays open, so closing the listener refuses nothing.
    let listener = TcpListener::from_std(socket.try_clone().unwrap()).unwrap();
    let server = start_on(Listeners { is_exclusive: true, ..listener.into() }, settings());
    server.stop.send(()).unwrap();
    server.stopped.await.unwrap();
    let error = std::net::TcpStream::connect(socket.local_addr().unwrap()).unwrap_err();
    assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
}

#[tokio::test]
async fn a_socket_that_the_caller_has_kept_can_be_served_again() {
    let kept = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    kept.set_nonblocking(true).unwrap();
    for _ in 0..2 {
        let listener = TcpListener::from_std(kept.try_clone().unwrap()).unwrap();
        let server = start_on(listener.into(), settings());
        assert_eq!(server.call("GET /health", "", "").await.status, 200);
        server.stop.send(()).unwrap();
        server.stopped.await.unwrap();
    }
}

#[tokio::test]
async fn stopping_closes_a_connection_that_never_brings_a_request() {
    let server = start_with(|settings| settings.limits.drain = Duration::from_hours(1)).await;
    let mut silent = server.connect().await;
    server.stop.send(()).unwrap();
    assert!(silent.ends().await);
    server.stopped.await.unwrap();
}

#[tokio::test]
async fn who_waits_for_an_answer_is_not_idle() {
    let brief = Duration::from_millis(50);
    let server = start_with(|settings| settings.limits.idle_timeout = brief).await;
    let mut wire = waiting(&server).await;
    tokio::time::sleep(8 * brief).await;
    server.node.answer_all(&written(put_receipt()));
    assert_eq!(wire.reply().await.status, 204);
    assert!(wire.ends().await);
}

#[tokio::test]
async fn stopping_does_not_wait_for_ever() {
    let brief = Duration::from_millis(50);
    let server = start_with(|settings| settings.limits.drain = brief).await;
    let mut open = waiting(&server).await;
    server.stop.send(()).unwrap();
    server.stopped.await.unwrap();
    assert!(open.ends().await);
}
