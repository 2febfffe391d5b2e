use std::{io, net::SocketAddr, time::Duration};

use bytes::Bytes;
use http_body_util::Full;
use hyper::{
    Method, Request,
    client::conn::http1::{self, SendRequest},
    header::{AUTHORIZATION, HOST, HeaderValue},
};
use hyper_util::rt::TokioIo;
use tokio::{io::DuplexStream, net::TcpStream, time::timeout};

use crate::{
    AddressError, ClientOptions, Token, pool::ConnectionError, resolver::Resolver, socket::Socket,
    stagger::first_success,
};

/// The time limit for opening a TCP connection. It does not include the name lookup.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
#[cfg(feature = "tls")]
const TLS_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum size of a response body. Some endpoints return more than the maximum size of a
/// value. The largest is a journal or a root in base64.
pub(crate) const MAX_ANSWER_BYTES: usize = 96 * 1024 * 1024;
const _: () = assert!(quorate_record::internal::MAX_LARGE_ENCODED_BYTES / 3 * 4 < MAX_ANSWER_BYTES);

/// The sender of a new connection, and the future that drives it.
pub(crate) type Http1Connection =
    (SendRequest<Full<Bytes>>, http1::Connection<TokioIo<Socket>, Full<Bytes>>);

/// Opens a connection to a node in this process.
pub(crate) type OpenPipe = Box<dyn Fn() -> io::Result<DuplexStream> + Send + Sync>;

/// The address of a node, and how to connect to it.
pub(crate) struct Endpoint {
    authority: String,
    host: HeaderValue,
    resolver: Resolver,
    /// Replaces the network, for a node in this process.
    open_pipe: Option<OpenPipe>,
    /// The TLS configuration, and the name that the node's certificate must have.
    #[cfg(feature = "tls")]
    tls: Option<(crate::ClientTls, rustls::pki_types::ServerName<'static>)>,
}

impl Endpoint {
    pub(crate) fn new(address: &str, options: &ClientOptions) -> Result<Self, AddressError> {
        let malformed = || AddressError::Malformed { text: address.to_owned() };
        #[cfg(feature = "tls")]
        let scheme = if options.tls.is_some() { "https://" } else { "http://" };
        #[cfg(not(feature = "tls"))]
        let scheme = "http://";
        // Reject a scheme that does not match the TLS option: `https://` must never result in an
        // unencrypted connection.
        let address = address.strip_prefix(scheme).map_or(address, |it| it.trim_end_matches('/'));
        let authority: hyper::http::uri::Authority = address.parse().map_err(|_| malformed())?;
        if authority.port_u16().is_none() || address.contains('@') {
            return Err(malformed());
        }
        let host = address.try_into().map_err(|_| malformed())?;
        #[cfg(feature = "tls")]
        let tls = match &options.tls {
            None => None,
            Some(tls) => {
                let name = tls.name_of(address, authority.host()).map_err(|_| malformed())?;
                Some((tls.clone(), name))
            }
        };
        #[cfg(not(feature = "tls"))]
        let ClientOptions { .. } = options;
        Ok(Self {
            authority: address.to_owned(),
            host,
            resolver: Resolver::new(address),
            open_pipe: None,
            #[cfg(feature = "tls")]
            tls,
        })
    }

    /// Creates the endpoint of a node in this process. Its address is only a name.
    pub(crate) fn in_process(open_pipe: OpenPipe) -> Self {
        let node = Self::new("127.0.0.1:0", &ClientOptions::default());
        Self { open_pipe: Some(open_pipe), ..node.expect("the address is valid") }
    }

    pub(crate) fn authority(&self) -> &str {
        &self.authority
    }

    pub(crate) fn host_name(&self) -> &str {
        self.authority.rsplit_once(':').map_or(&self.authority, |(host, _)| host)
    }

    pub(crate) const fn resolver(&self) -> &Resolver {
        &self.resolver
    }

    pub(crate) fn request(
        &self,
        method: Method,
        target: &str,
        body: Bytes,
        token: Option<&Token>,
    ) -> Result<Request<Full<Bytes>>, ConnectionError> {
        let mut request = Request::builder()
            .method(method)
            .uri(target)
            .body(Full::new(body))
            .map_err(|error| ConnectionError(format!("invalid path {target:?}: {error}")))?;
        let headers = request.headers_mut();
        headers.insert(HOST, self.host.clone());
        if let Some(token) = token {
            headers.insert(AUTHORIZATION, token.header().clone());
        }
        Ok(request)
    }

    /// Opens a connection. The caller must limit the time of the name lookup.
    pub(crate) async fn connect(&self) -> Result<Http1Connection, ConnectionError> {
        self.connect_over(None).await
    }

    /// Like [`Self::connect`], but uses a socket from [`Self::dial`] if there is one.
    pub(crate) async fn connect_over(
        &self,
        dialed: Option<TcpStream>,
    ) -> Result<Http1Connection, ConnectionError> {
        let socket = match (&self.open_pipe, dialed) {
            (Some(open), _) => {
                Socket::InProcess(open().map_err(|error| self.broken("is unreachable", &error))?)
            }
            (None, Some(socket)) => self.handshake_tls(socket).await?,
            (None, None) => self.handshake_tls(self.dial().await?).await?,
        };
        http1::handshake(TokioIo::new(socket))
            .await
            .map_err(|error| self.broken("closed the connection", &error))
    }

    /// Opens a TCP connection, and sends nothing.
    pub(crate) async fn dial(&self) -> Result<TcpStream, ConnectionError> {
        let addrs = self.resolver.resolve().await;
        let addrs = addrs.map_err(|error| self.broken("is unreachable", &error))?;
        timeout(CONNECT_TIMEOUT, connect_to_any(addrs.into_iter()))
            .await
            .map_err(|error| self.broken("is unreachable", &error))?
            .and_then(|socket| socket.set_nodelay(true).map(|()| socket))
            .map_err(|error| self.broken("is unreachable", &error))
    }

    #[cfg(feature = "tls")]
    async fn handshake_tls(&self, socket: TcpStream) -> Result<Socket, ConnectionError> {
        let Some((tls, name)) = &self.tls else { return Ok(Socket::Plain(socket)) };
        let agreed = timeout(TLS_TIMEOUT, tls.connect(name.clone(), socket)).await;
        match agreed.map_err(std::io::Error::from) {
            Ok(Ok(stream)) => Ok(Socket::Tls(Box::new(stream))),
            Ok(Err(error)) | Err(error) => Err(self.broken("failed the TLS handshake", &error)),
        }
    }

    #[cfg(not(feature = "tls"))]
    #[expect(clippy::unused_async, reason = "matches the signature with the tls feature")]
    async fn handshake_tls(&self, socket: TcpStream) -> Result<Socket, ConnectionError> {
        Ok(Socket::Plain(socket))
    }

    pub(crate) fn broken(&self, what: &str, error: &dyn std::error::Error) -> ConnectionError {
        let mut text = format!("{} {what}: {error}", self.authority);
        let mut cause = error.source();
        while let Some(error) = cause {
            text.push_str(&format!(": {error}"));
            cause = error.source();
        }
        ConnectionError(text)
    }
}

/// Connects to the first of `addrs` that accepts.
async fn connect_to_any(addrs: impl Iterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let attempts: Vec<_> = addrs.map(TcpStream::connect).collect();
    if attempts.is_empty() {
        return Err(io::ErrorKind::NotFound.into());
    }
    Ok(first_success(attempts).await?.1)
}

#[cfg(test)]
mod tests {
    use tokio::{
        net::{TcpListener, TcpSocket},
        task::JoinSet,
    };

    use super::*;

    #[tokio::test]
    async fn the_second_address_of_a_host_is_used_if_the_first_one_does_not_answer() {
        let silent = TcpSocket::new_v4().unwrap();
        silent.bind("127.0.0.1:0".parse().unwrap()).unwrap();
        let silent = silent.listen(0).unwrap();
        let silent_addr = silent.local_addr().unwrap();
        // Fill the accept queue, so that the kernel ignores further connection attempts.
        let mut queued = JoinSet::new();
        for _ in 0..3 {
            queued.spawn(TcpStream::connect(silent_addr));
        }
        queued.join_next().await.unwrap().unwrap().unwrap();

        let refusing = TcpListener::bind("127.0.0.1:0").await.unwrap().local_addr().unwrap();
        let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let addr = server.local_addr().unwrap();
        for addrs in [vec![addr], vec![refusing, addr], vec![silent_addr, addr]] {
            let socket = connect_to_any(addrs.into_iter()).await.unwrap();
            assert_eq!(socket.peer_addr().unwrap(), addr);
        }
        assert!(connect_to_any([refusing, refusing].into_iter()).await.is_err());
    }

    #[test]
    fn an_address_is_a_host_and_a_port() {
        for good in ["127.0.0.1:9001", "[::1]:9001", "localhost:1"] {
            assert!(Endpoint::new(good, &ClientOptions::default()).is_ok(), "{good}");
        }
        let url = Endpoint::new("http://127.0.0.1:9001/", &ClientOptions::default()).unwrap();
        assert_eq!(url.authority(), "127.0.0.1:9001");
        for bad in ["", "127.0.0.1", "https://a:1", "http://a:1/kv", "a:b@c:1", "a:99999", "a b:1"]
        {
            assert!(Endpoint::new(bad, &ClientOptions::default()).is_err(), "{bad}");
        }
    }

    #[test]
    fn a_token_is_sent_but_not_printed() {
        let node = Endpoint::new("a:1", &ClientOptions::default()).unwrap();
        let token = Token::new("sesame").unwrap();
        let request = node.request(Method::GET, "/kv/k", Bytes::new(), Some(&token)).unwrap();
        assert_eq!(request.headers()["authorization"], "Bearer sesame");
        assert!(!format!("{request:?}{token:?}").contains("sesame"));
        assert_eq!(Token::new("a\nb"), None);
    }
}
