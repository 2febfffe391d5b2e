//! Finds out whether the cluster's level allows Redis requests on several keys.

use quorate_client::{Client, ClientError, PutOptions, TransactionError, internal::needs_upgrade};

/// Sends an empty transaction, which any client token may do.
pub(in crate::redis) async fn has_transactions(client: &Client) -> Result<bool, TransactionError> {
    match client.transaction([], &PutOptions::default()).await {
        Ok(_) => Ok(true),
        Err(TransactionError::Failed(error)) if needs_upgrade(&error) => Ok(false),
        // A release without transactions.
        Err(TransactionError::Failed(ClientError::BadRequest { status: 404, .. })) => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use quorate_client::ClientOptions;
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::{TcpListener, TcpStream},
    };

    use super::*;

    /// Probes a node that gives this response to every transaction.
    async fn probe(status: &'static str, body: &'static str) -> Result<bool, TransactionError> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = Client::new([listener.local_addr().unwrap()], ClientOptions::default());
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(respond(stream, status, body));
            }
        });
        has_transactions(&client.unwrap()).await
    }

    async fn respond(mut stream: TcpStream, status: &str, body: &str) -> std::io::Result<()> {
        let mut request = Vec::new();
        while !request.ends_with(b"[]}") {
            request.push(stream.read_u8().await?);
        }
        let response = format!(
            "HTTP/1.1 {status}\r\ncontent-type: application/problem+json\r\nconnection: close\r\n\
             content-length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(response.as_bytes()).await
    }

    #[tokio::test]
    async fn an_unfinished_upgrade_and_an_earlier_release_have_no_transactions() {
        assert_eq!(probe("200 OK", r#"{"results":[]}"#).await, Ok(true));
        let unfinished = r#"{"detail":"run `quorate upgrade finish`","outcome":"rejected"}"#;
        assert_eq!(probe("503 Service Unavailable", unfinished).await, Ok(false));
        assert_eq!(probe("404 Not Found", r#"{"detail":"no such path"}"#).await, Ok(false));
    }

    #[tokio::test]
    async fn another_failure_does_not_count_as_a_lower_level() {
        let result = probe("403 Forbidden", r#"{"detail":"not a client token"}"#).await;
        assert!(
            matches!(
                result,
                Err(TransactionError::Failed(ClientError::BadRequest { status: 403, .. }))
            ),
            "{result:?}"
        );
    }
}
