//! Peers of other versions of the protocol, as while a cluster is upgraded.

use quorate_transport::{Protocol, StreamOptions, encode_peer_frame};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{
    handshake::{UPGRADE, answer_to, request},
    listener::{Listener, messages_of, ping, soon},
};

/// What n1 says if it speaks these versions.
fn hello(protocols: &str) -> String {
    request(&format!(
        "{UPGRADE}Quorate-Node: n1\r\nQuorate-To: n2\r\nQuorate-Incarnation: 1\r\nQuorate-Cluster: 7\r\n\
         Quorate-Protocol: {protocols}\r\n"
    ))
}

#[tokio::test]
async fn the_program_before_and_the_next_one_talk_in_the_newest_common_version() {
    let newest = Protocol::NEWEST.number();
    for protocols in ["2-5".to_owned(), format!("{newest}-{}", newest + 1)] {
        let mut listener = Listener::of_n2(StreamOptions::default()).await;
        let (mut socket, answer) = answer_to(listener.addr, &hello(&protocols)).await;
        assert!(answer.starts_with("HTTP/1.1 101 Switching Protocols"), "{answer}");
        assert!(answer.to_lowercase().contains("quorate-protocol: 5-5"), "{answer}");
        let stream = listener.stream().await;
        assert_eq!(stream.peer().protocol, Protocol::V5);
        let mut frame = Vec::new();
        encode_peer_frame(&ping(1), &mut frame).unwrap();
        socket.write_all(&frame).await.unwrap();
        drop(socket);
        let mut got = Vec::new();
        soon(stream.serve(|incoming| got.extend(messages_of(incoming)))).await;
        assert_eq!(got, [ping(1)]);
    }
}

#[tokio::test]
async fn a_program_without_a_common_version_is_refused_and_the_answer_names_both() {
    let listener = Listener::of_n2(StreamOptions::default()).await;
    for (protocols, says) in [("4-4", "4 to 4"), ("8-9", "8 to 9")] {
        let (mut socket, answer) = answer_to(listener.addr, &hello(protocols)).await;
        assert!(answer.starts_with("HTTP/1.1 421"), "{answer}");
        let mut problem = Vec::new();
        while !problem.ends_with(b"}") {
            problem.push(soon(socket.read_u8()).await.unwrap());
        }
        let problem = String::from_utf8(problem).unwrap();
        let says = format!("node n1 speaks protocols {says}, node n2 speaks 5 to 5");
        assert!(problem.contains(&says), "{problem}");
    }
}
