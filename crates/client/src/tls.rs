use std::{collections::BTreeMap, fmt, sync::Arc};

use quorate_text::pem;
use rustls::{
    ClientConfig, RootCertStore, client::Resumption, crypto::aws_lc_rs, pki_types::ServerName,
    version::TLS13,
};
use tokio::net::TcpStream;
use tokio_rustls::{TlsConnector, client::TlsStream};

/// The TLS 1.3 configuration of a client: the trusted certificate authorities, the names to expect
/// in node certificates, and an optional client certificate.
#[derive(Clone)]
pub struct ClientTls {
    config: Arc<ClientConfig>,
    names: BTreeMap<String, ServerName<'static>>,
}

/// Why a TLS configuration is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientTlsError {
    /// The CA certificates are missing or malformed.
    #[error("no valid CA certificate in PEM format: {detail}")]
    BadAuthority {
        /// A description of the problem.
        detail: String,
    },
    /// The client's own certificate or key is missing or malformed, or they do not match.
    #[error("no valid certificate and key in PEM format: {detail}")]
    BadCertificate {
        /// A description of the problem.
        detail: String,
    },
    /// The expected name of a node is neither a DNS name nor an IP address.
    #[error("{name:?} is neither a DNS name nor an address")]
    BadName {
        /// The invalid name.
        name: String,
    },
}

impl ClientTls {
    /// Creates a configuration that trusts the CA certificates in `authorities` (PEM). By default,
    /// a node's certificate must be valid for the host in the node's address.
    ///
    /// # Errors
    /// [`ClientTlsError::BadAuthority`] if `authorities` is empty or malformed.
    pub fn new(authorities: &[u8]) -> Result<Self, ClientTlsError> {
        Self::with(authorities, None)
    }

    /// Creates a configuration that trusts the CA certificates in `authorities` and presents a
    /// client certificate. All arguments are PEM, and `certificate` may be followed by intermediate
    /// certificates.
    ///
    /// Nodes that have no cluster secret require a client certificate for operator endpoints.
    ///
    /// # Errors
    /// [`ClientTlsError`] if a certificate or key is malformed, or the key does not match.
    pub fn with_certificate(
        authorities: &[u8],
        certificate: &[u8],
        key: &[u8],
    ) -> Result<Self, ClientTlsError> {
        Self::with(authorities, Some((certificate, key)))
    }

    /// Expects the certificate of the node at `addr` to be valid for `name`, such as the node's id,
    /// instead of the host in `addr`.
    ///
    /// # Errors
    /// [`ClientTlsError::BadName`] if `name` is neither a DNS name nor an IP address.
    pub fn name(mut self, addr: &str, name: &str) -> Result<Self, ClientTlsError> {
        self.names.insert(addr.to_owned(), server_name(name)?);
        Ok(self)
    }

    fn with(authorities: &[u8], own: Option<(&[u8], &[u8])>) -> Result<Self, ClientTlsError> {
        let bad_authority = |error: &dyn fmt::Display| {
            let detail = error.to_string();
            ClientTlsError::BadAuthority { detail }
        };
        let bad_certificate = |error: &dyn fmt::Display| {
            let detail = error.to_string();
            ClientTlsError::BadCertificate { detail }
        };
        let mut roots = RootCertStore::empty();
        for cert in pem::certificates(authorities).map_err(|error| bad_authority(&error))? {
            roots.add(cert).map_err(|error| bad_authority(&error))?;
        }
        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])
            .expect("the provider supports TLS 1.3")
            .with_root_certificates(roots);
        let mut config = match own {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let chain = pem::certificates(certificate);
                let chain = chain.map_err(|error| bad_certificate(&error))?;
                let key = pem::private_key(key).map_err(|error| bad_certificate(&error))?;
                let config = builder.with_client_auth_cert(chain, key);
                config.map_err(|error| bad_certificate(&error))?
            }
        };
        config.alpn_protocols = vec![b"http/1.1".to_vec()];
        config.resumption = Resumption::disabled(); // nodes do not support it
        Ok(Self { config: Arc::new(config), names: BTreeMap::new() })
    }

    /// The name to verify in the certificate of the node at `addr`: the configured name if there is
    /// one, and otherwise `host`.
    pub(crate) fn name_of(
        &self,
        addr: &str,
        host: &str,
    ) -> Result<ServerName<'static>, ClientTlsError> {
        let name = self.names.get(addr).cloned();
        name.map_or_else(|| server_name(host.trim_matches(['[', ']'])), Ok)
    }

    pub(crate) async fn connect(
        &self,
        name: ServerName<'static>,
        socket: TcpStream,
    ) -> std::io::Result<TlsStream<TcpStream>> {
        TlsConnector::from(Arc::clone(&self.config)).connect(name, socket).await
    }
}

fn server_name(name: &str) -> Result<ServerName<'static>, ClientTlsError> {
    let bad = |_| ClientTlsError::BadName { name: name.to_owned() };
    ServerName::try_from(name.to_owned()).map_err(bad)
}

impl fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientTls").field("names", &self.names).finish_non_exhaustive()
    }
}

/// Two values are equal if one is a clone of the other.
impl PartialEq for ClientTls {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.config, &other.config) && self.names == other.names
    }
}

impl Eq for ClientTls {}
