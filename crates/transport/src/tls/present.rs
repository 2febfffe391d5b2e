use std::{
    fmt,
    fs::{self, File},
    io::{self, Read as _},
    path::{Path, PathBuf},
    sync::{
        Arc, PoisonError, RwLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use quorate_record::NodeId;
use quorate_text::pem;
use rustls::{
    ClientConfig, RootCertStore, ServerConfig,
    client::{Resumption, WebPkiServerVerifier, danger::ServerCertVerifier, verify_server_name},
    crypto::{CryptoProvider, aws_lc_rs},
    pki_types::{CertificateDer, DnsName, PrivateKeyDer, ServerName, UnixTime},
    server::{
        NoServerSessionStorage, ParsedCertificate, WebPkiClientVerifier, danger::ClientCertVerifier,
    },
    version::{TLS12, TLS13},
};
use tokio::{net::TcpStream, time::timeout};
use tokio_rustls::{TlsAcceptor, TlsConnector, client, server};

use super::{TlsError, TlsFile, TlsFiles, TlsProblem};
use crate::{is_private, pending::Pending};

/// How long the TLS handshake of a client may take.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of concurrent incoming TLS handshakes. At the limit, a new one evicts a
/// random one.
const MAX_HANDSHAKES: usize = 512;

/// The only application protocol offered in ALPN.
const ALPN: &[u8] = b"http/1.1";

/// The first byte of every TLS connection.
const HANDSHAKE_RECORD: u8 = 22;

/// The response to a client that connects without TLS.
const SPEAK_TLS: &str = "HTTP/1.1 400 Bad Request\r\nContent-Type: application/problem+json\r\n\
    Connection: close\r\nContent-Length: 136\r\n\r\n\
    {\"type\":\"about:blank\",\"title\":\"Bad request\",\"status\":400,\"detail\":\"this node speaks TLS only: use https://, and --ca FILE with quorate\"}";

const SPEAK_TLS_IN_RESP: &str =
    "-ERR this node speaks TLS only: use rediss://, or --tls with redis-cli\r\n";

/// A node's TLS configuration, as most recently loaded from its [`TlsFiles`].
///
/// Client certificates are optional, but one that is presented must be signed by the cluster's CA.
/// When this node dials a peer, the peer must present a certificate for its node id.
///
/// The id is a DNS name, because rustls checks neither a certificate's common name nor SPIFFE-style URIs.
///
/// Peers use TLS 1.3, and clients 1.2 or 1.3, because some proxies default to 1.2.
/// Session resumption is disabled, so certificates are verified on every
/// connection.
#[derive(Clone)]
pub struct Tls(Arc<Inner>);

struct Inner {
    files: TlsFiles,
    node: NodeId,
    current: RwLock<Arc<Ends>>,
    handshakes: Pending,
    allows_plaintext: AtomicBool,
}

/// The TLS configurations for incoming and outgoing connections.
struct Ends {
    acceptor: TlsAcceptor,
    connector: TlsConnector,
    expires_s: u64,
}

/// The certificate that the other side of a connection presented. It has been verified against the
/// cluster's CA.
#[derive(Clone, Debug)]
pub struct PeerCertificate(CertificateDer<'static>);

impl Tls {
    /// Loads the TLS files for `node`.
    ///
    /// # Errors
    /// [`TlsError`] if a file is unusable, or if other nodes would reject the certificate. The
    /// certificate must be signed by the CA, be within its validity period, contain the node id as
    /// a DNS name, and allow both server and client authentication.
    pub fn load(files: TlsFiles, node: NodeId) -> Result<Self, TlsError> {
        let current = RwLock::new(Arc::new(Ends::load(&files, node)?));
        let handshakes = Pending::new(MAX_HANDSHAKES);
        Ok(Self(Arc::new(Inner {
            files,
            node,
            current,
            handshakes,
            allows_plaintext: false.into(),
        })))
    }

    /// Whether the node's id can be used in a certificate, which requires it to be a valid DNS
    /// name.
    #[must_use]
    pub fn can_name(node: NodeId) -> bool {
        dns_name(node).is_some()
    }

    /// Reloads the TLS files. New connections use the new certificates, and existing connections
    /// are unaffected.
    ///
    /// # Errors
    /// [`TlsError`], as for [`load`](Self::load). The previous certificates then stay in use.
    pub fn reload(&self) -> Result<(), TlsError> {
        let ends = Arc::new(Ends::load(&self.0.files, self.0.node)?);
        *self.0.current.write().unwrap_or_else(PoisonError::into_inner) = ends;
        Ok(())
    }

    /// When the node's certificate or its CA expires, in seconds since the Unix epoch.
    #[doc(hidden)]
    #[must_use]
    pub fn expires_s(&self) -> u64 {
        self.ends().expires_s
    }

    /// Lets clients and peers connect without TLS, while a cluster is being moved to it.
    #[doc(hidden)]
    pub fn allow_plaintext(&self) {
        self.0.allows_plaintext.store(true, Ordering::Relaxed);
    }

    pub(crate) fn allows_plaintext(&self) -> bool {
        self.0.allows_plaintext.load(Ordering::Relaxed)
    }

    /// Whether to serve a new connection without TLS. A TLS client would begin its handshake at once.
    #[doc(hidden)]
    pub async fn is_plaintext(&self, socket: &TcpStream) -> bool {
        if !self.allows_plaintext() {
            return false;
        }
        let mut first = [0];
        let _ = timeout(ACCEPT_TIMEOUT, socket.peek(&mut first)).await; // the next read reports an error
        first != [HANDSHAKE_RECORD]
    }

    /// Whether to dial a peer without TLS after this error. A rejected certificate is no reason, so that it is noticed early.
    pub(crate) fn falls_back_after(&self, error: &io::Error) -> bool {
        let cause = error.get_ref().and_then(|it| it.downcast_ref::<rustls::Error>());
        self.allows_plaintext() && matches!(cause, None | Some(rustls::Error::InvalidMessage(_)))
    }

    /// The socket of a stream from [`accept`](Self::accept).
    #[doc(hidden)]
    pub fn socket_of(stream: &mut server::TlsStream<TcpStream>) -> &mut TcpStream {
        stream.get_mut().0
    }

    /// Performs the TLS handshake with a client, with a timeout of five seconds. Returns the
    /// encrypted stream and the client's certificate, if it presented one.
    ///
    /// # Errors
    /// If the client does not use TLS, presents a certificate from another CA, or times out, or if
    /// the handshake is evicted because too many are in progress.
    pub async fn accept(
        &self,
        socket: TcpStream,
    ) -> io::Result<(server::TlsStream<TcpStream>, Option<PeerCertificate>)> {
        let mut place = self.0.handshakes.enter();
        let handshake = async {
            let mut first = [0];
            if socket.peek(&mut first).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if first != [HANDSHAKE_RECORD] {
                return Err(speak_tls(&socket));
            }
            self.ends().acceptor.accept(socket).await
        };
        let stream = tokio::select! {
            done = timeout(ACCEPT_TIMEOUT, handshake) => done??,
            () = place.taken_away() => return Err(io::Error::other("too many concurrent handshakes")),
        };
        let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first).cloned();
        Ok((stream, shown.map(PeerCertificate)))
    }

    /// Performs the TLS handshake with the node `to`, and verifies that its certificate is valid
    /// for that id.
    pub(crate) async fn connect(
        &self,
        socket: TcpStream,
        to: NodeId,
    ) -> io::Result<client::TlsStream<TcpStream>> {
        let name =
            dns_name(to).ok_or_else(|| io::Error::other("the node id is not a valid DNS name"))?;
        self.ends().connector.connect(ServerName::DnsName(name), socket).await
    }

    fn ends(&self) -> Arc<Ends> {
        Arc::clone(&self.0.current.read().unwrap_or_else(PoisonError::into_inner))
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Tls").field(&self.0.files).finish()
    }
}

impl PeerCertificate {
    /// Whether the certificate is valid for the given node id.
    #[must_use]
    pub fn names(&self, node: NodeId) -> bool {
        let Some(name) = dns_name(node) else { return false };
        ParsedCertificate::try_from(&self.0)
            .is_ok_and(|cert| verify_server_name(&cert, &ServerName::DnsName(name)).is_ok())
    }
}

impl Ends {
    fn load(files: &TlsFiles, node: NodeId) -> Result<Self, TlsError> {
        let TlsFiles { cert, key, ca } = files;
        let at = |file, path: &PathBuf| {
            let path = path.clone();
            move |problem| TlsError { file, path, problem }
        };
        let provider = Arc::new(aws_lc_rs::default_provider());
        let authorities = certificates(ca).map_err(at(TlsFile::Ca, ca))?;
        let roots = Arc::new(roots(&authorities).map_err(at(TlsFile::Ca, ca))?);
        let chain = certificates(cert).map_err(at(TlsFile::Cert, cert))?;
        let key_der = private_key(key).map_err(at(TlsFile::Key, key))?;

        let bad_ca = |error: &dyn fmt::Display| {
            let problem = malformed("certificate of a CA", error);
            TlsError { file: TlsFile::Ca, path: ca.clone(), problem }
        };
        let servers =
            WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(|error| bad_ca(&error))?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider))
            .allow_unauthenticated()
            .build()
            .map_err(|error| bad_ca(&error))?;
        check_own(&chain, node, &*servers, &*clients).map_err(at(TlsFile::Cert, cert))?;

        // While a CA is being replaced, the file also has the old one.
        let ca_expires_s = authorities.iter().filter_map(expiry_s).max();
        let expires_s =
            chain.iter().filter_map(expiry_s).chain(ca_expires_s).min().unwrap_or(u64::MAX);
        let acceptor = server_config(&provider, clients, chain.clone(), key_der.clone_key());
        let connector = client_config(&provider, servers, chain, key_der);
        let (acceptor, connector) = acceptor
            .and_then(|acceptor| Ok((acceptor, connector?)))
            .map_err(|error| match error {
                rustls::Error::InconsistentKeys(_) => TlsProblem::OtherKey,
                error => malformed("key of a supported type", &error),
            })
            .map_err(at(TlsFile::Key, key))?;
        Ok(Self {
            acceptor: Arc::new(acceptor).into(),
            connector: Arc::new(connector).into(),
            expires_s,
        })
    }
}

fn server_config(
    provider: &Arc<CryptoProvider>,
    clients: Arc<dyn ClientCertVerifier>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ServerConfig, rustls::Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13, &TLS12])?
        .with_client_cert_verifier(clients)
        .with_single_cert(chain, key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    Ok(config)
}

fn client_config(
    provider: &Arc<CryptoProvider>,
    servers: Arc<WebPkiServerVerifier>,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
) -> Result<ClientConfig, rustls::Error> {
    let mut config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])?
        .with_webpki_verifier(servers)
        .with_client_auth_cert(chain, key)?;
    config.alpn_protocols = vec![ALPN.to_vec()];
    config.resumption = Resumption::disabled();
    Ok(config)
}

/// Verifies the node's own certificate the way its peers will, so that problems are reported at
/// startup.
fn check_own(
    chain: &[CertificateDer<'static>],
    node: NodeId,
    servers: &dyn ServerCertVerifier,
    clients: &dyn ClientCertVerifier,
) -> Result<(), TlsProblem> {
    let refused = |detail| TlsProblem::Refused { node, detail };
    let name =
        dns_name(node).ok_or_else(|| refused("its id is not a valid DNS name".to_owned()))?;
    let (own, between) = chain.split_first().expect("an empty chain is malformed");
    let now = UnixTime::now();
    servers
        .verify_server_cert(own, between, &ServerName::DnsName(name), &[], now)
        .map(drop)
        .and_then(|()| clients.verify_client_cert(own, between, now).map(drop))
        .map_err(|error| refused(explained(&error)))
}

/// Describes a certificate error in terms that help the operator fix the certificate.
fn explained(error: &rustls::Error) -> String {
    use rustls::CertificateError as Why;
    let rustls::Error::InvalidCertificate(why) = error else { return error.to_string() };
    let other = if let Why::Other(other) = why { format!("{other:?}") } else { String::new() };
    match why {
        Why::UnknownIssuer | Why::BadSignature => {
            "the authority in tls.ca has not signed it, or intermediate certificates are missing from the file"
        }
        Why::Expired | Why::ExpiredContext { .. } => {
            "it has expired (`openssl x509 -enddate` shows when), or the clock of this machine is wrong"
        }
        Why::NotValidYet | Why::NotValidYetContext { .. } => {
            "it is not valid yet (`openssl x509 -startdate` shows from when), or the clock of this machine is wrong"
        }
        _ if other.contains("CaUsedAsEndEntity") => {
            "it is a CA certificate; the node's own certificate must come first in the file"
        }
        _ if other.contains("UnsupportedCertVersion") => {
            "it has no extensions; it must name the node's id as a DNS name (subjectAltName)"
        }
        _ => return error.to_string(),
    }
    .to_owned()
}

/// Converts a node id to the DNS name in its certificate. An id that ends in a dot is rejected,
/// because it would also match the id without the dot.
fn dns_name(node: NodeId) -> Option<DnsName<'static>> {
    let name = DnsName::try_from(node.as_str().to_owned()).ok();
    name.filter(|name| !name.as_ref().ends_with('.'))
}

fn expiry_s(certificate: &CertificateDer<'_>) -> Option<u64> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    parsed.validity().not_after.timestamp().try_into().ok()
}

fn roots(authorities: &[CertificateDer<'_>]) -> Result<RootCertStore, TlsProblem> {
    let mut roots = RootCertStore::empty();
    for cert in authorities {
        roots.add(cert.clone()).map_err(|error| malformed("certificate of a CA", &error))?;
    }
    Ok(roots)
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsProblem> {
    let file = fs::read(path).map_err(TlsProblem::Unreadable)?;
    pem::certificates(&file).map_err(|error| malformed("certificate", &error))
}

fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsProblem> {
    let mut file = File::open(path).map_err(TlsProblem::Unreadable)?;
    if !is_private(&file).map_err(TlsProblem::Unreadable)? {
        return Err(TlsProblem::NotPrivate);
    }
    let mut bytes = Vec::new();
    file.read_to_end(&mut bytes).map_err(TlsProblem::Unreadable)?;
    pem::private_key(&bytes).map_err(|error| malformed("private key", &error))
}

fn malformed(what: &'static str, error: &dyn fmt::Display) -> TlsProblem {
    TlsProblem::Malformed { what, detail: error.to_string() }
}

/// Tells a plaintext client to use TLS, if that is possible without blocking, and returns the error
/// to report.
fn speak_tls(socket: &TcpStream) -> io::Error {
    // Read the request first: closing a socket with unread data sends a reset, which can discard
    // the response.
    let mut request = [0; 4096];
    let _ = socket.try_read(&mut request);
    let line = request.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let is_resp = line.starts_with(b"*")
        || line.ends_with(b"\r") && !line.windows(6).any(|it| it == b" HTTP/");
    let _ = socket.try_write(if is_resp { SPEAK_TLS_IN_RESP } else { SPEAK_TLS }.as_bytes());
    io::Error::new(io::ErrorKind::InvalidData, "it does not speak TLS")
}
