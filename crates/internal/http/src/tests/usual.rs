//! Requests that take the short way are answered like all others.

use quorate_record::{Attributes, MediaType, Record};

use super::{
    Server,
    fake::{get_receipt, read, value_of, version, write_of},
    start, start_with,
    wire::Wire,
};

/// The lines of the next answer's head in alphabetical order, without the date.
async fn lines(wire: &mut Wire, body_bytes: usize) -> Vec<String> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(char::from(wire.bytes(1).await[0]));
    }
    wire.bytes(body_bytes).await;
    let mut lines: Vec<_> = head.trim_end().split("\r\n").map(str::to_owned).collect();
    lines.retain(|line| !line.starts_with("Date: "));
    lines.sort_unstable();
    lines
}

/// Sends the same request with a field that makes it unusual, and without.
async fn both(server: &Server, request: &str, body: &str, body_bytes: usize) -> [Vec<String>; 2] {
    let mut wire = server.connect().await;
    let mut answers = [vec![], vec![]];
    for (fields, answer) in ["X-Other: 1\r\n", ""].iter().zip(&mut answers) {
        let head = format!("{request} HTTP/1.1\r\nHost: localhost\r\nAccept: */*\r\n{fields}");
        wire.send(format!("{head}\r\n{body}")).await;
        *answer = lines(&mut wire, body_bytes).await;
    }
    answers
}

#[tokio::test]
async fn the_usual_answer_has_the_fields_of_all_others_in_the_same_letter_case() {
    let server = start().await;
    let [other, usual] = both(&server, "PUT /kv/cat", "", 0).await;
    assert_eq!(usual, other, "without a length it is not usual");
    let mut wire = server.connect().await;
    let put = "PUT /kv/cat HTTP/1.1\r\nHost: localhost\r\nContent-Length: 4\r\n\r\nmeow";
    wire.send(put).await;
    assert_eq!(lines(&mut wire, 0).await, other);
    let asked = server.node.asked.lock().unwrap().pop().unwrap();
    let write = write_of(&asked);
    assert_eq!((write.key.as_bytes(), &value_of(write)[..]), (&b"cat"[..], &b"meow"[..]));

    for (value, media_type) in [("meow", None), ("", None), ("meow", MediaType::new("text/html"))] {
        let mut attributes = Attributes::default();
        attributes.media_type = media_type;
        let record = Record::live(version(2), value).with_attributes(&attributes);
        server.node.says(read(get_receipt(Some(record))));
        let [other, usual] = both(&server, "GET /kv/cat", "", value.len()).await;
        assert_eq!(usual, other);
        assert!(usual.contains(&"Etag: \"0000000000000002-n1.5f\"".to_owned()), "{usual:?}");
    }
}

#[tokio::test]
async fn a_host_that_was_accepted_before_lets_no_other_one_in() {
    let server = start_with(|settings| settings.allowed_hosts = ["kv.example".into()].into()).await;
    let mut wire = server.connect().await;
    for (host, status) in
        [("localhost", 204), ("localhost", 204), ("evil.example", 421), ("kv.example", 204)]
    {
        let put = format!("PUT /kv/a HTTP/1.1\r\nHost: {host}\r\nContent-Length: 1\r\n\r\nx");
        wire.send(put).await;
        assert_eq!(wire.reply().await.status, status, "{host}");
    }
}

#[tokio::test]
async fn answers_to_requests_that_come_together_keep_their_bodies() {
    let server = start().await;
    let record = Record::live(version(2), "HTTP/1.1 200 OK\r\n\r\n");
    server.node.says(read(get_receipt(Some(record))));
    let mut wire = server.connect().await;
    wire.send("GET /kv/cat HTTP/1.1\r\nHost: localhost\r\n\r\n".repeat(100)).await;
    for _ in 0..100 {
        let reply = wire.reply().await;
        assert_eq!((reply.status, &reply.body[..]), (200, &b"HTTP/1.1 200 OK\r\n\r\n"[..]));
        assert_eq!(reply.header("quorate-receipt"), "r=2/3 from=n1,n3 quorum=strict");
    }
}
