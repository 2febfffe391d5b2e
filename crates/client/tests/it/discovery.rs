use quorate_client::{Client, ClientOptions, GetOptions};

use crate::server::{Reply, Server};

#[tokio::test]
async fn members_in_an_error_are_used_unless_it_came_through_a_proxy() {
    let member = Server::start([]).await;
    let body: &str = format!(r#"{{"members": ["{}"]}}"#, member.addr).leak();
    for (reply, nodes) in [(Reply::Problem(503, body), 2), (Reply::Proxied(503, body), 1)] {
        let server = Server::start([reply]).await;
        let options = ClientOptions { retries: 0, ..ClientOptions::default() };
        let client = Client::new([server.addr], options).unwrap();
        client.get(b"k", &GetOptions::default()).await.unwrap_err();
        assert_eq!(client.nodes().len(), nodes);
    }
}

#[tokio::test]
async fn discover_finds_members_unless_the_page_came_through_a_proxy() {
    let member = Server::start([Reply::Problem(200, "")]).await;
    let listed = format!(r#"[{{"id": "n2", "addr": "{}"}}]"#, member.addr);
    let page: &str =
        format!(r#"{{"nodes": {listed}, "vnodes": 1, "n": 1, "fingerprint": "0"}}"#).leak();
    for (reply, nodes) in [(Reply::Proxied(200, page), 1), (Reply::Problem(200, page), 2)] {
        let server = Server::start([reply]).await;
        let client = Client::new([server.addr], ClientOptions::default()).unwrap();
        client.discover(&server.addr.to_string()).await;
        assert_eq!((client.nodes().len(), member.asked().len()), (nodes, nodes - 1));
    }
}
