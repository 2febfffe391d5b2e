use std::io;

use quorate_record::NodeId;
use tokio::net::TcpStream;

use super::{TlsError, TlsFile, TlsFiles, TlsProblem};

/// A placeholder for a node's TLS configuration. Without the `tls` feature, this type has no
/// values.
#[derive(Clone, Debug)]
pub enum Tls {}

/// A placeholder for a peer's certificate. Without the `tls` feature, this type has no values.
#[derive(Clone, Debug)]
pub enum PeerCertificate {}

#[expect(clippy::unused_async, reason = "matches the signatures with the tls feature")]
impl Tls {
    /// Fails, because this build does not support TLS.
    ///
    /// # Errors
    /// Always returns [`TlsProblem::NotBuilt`].
    pub fn load(files: TlsFiles, _node: NodeId) -> Result<Self, TlsError> {
        let problem = TlsProblem::NotBuilt;
        Err(TlsError { file: TlsFile::Cert, path: files.cert, problem })
    }

    /// Whether the node's id can be used in a certificate. Always true without the `tls` feature.
    #[must_use]
    pub fn can_name(_node: NodeId) -> bool {
        true
    }

    /// Reloads the TLS files. This cannot be called without the `tls` feature.
    ///
    /// # Errors
    /// Never.
    pub fn reload(&self) -> Result<(), TlsError> {
        match *self {}
    }

    /// Performs the TLS handshake with a client. This cannot be called without the `tls` feature.
    ///
    /// # Errors
    /// Never.
    pub async fn accept(
        &self,
        _socket: TcpStream,
    ) -> io::Result<(TcpStream, Option<PeerCertificate>)> {
        match *self {}
    }

    #[doc(hidden)]
    #[must_use]
    pub fn expires_s(&self) -> u64 {
        match *self {}
    }

    #[doc(hidden)]
    pub fn allow_plaintext(&self) {
        match *self {}
    }

    #[doc(hidden)]
    pub fn socket_of(stream: &mut TcpStream) -> &mut TcpStream {
        stream
    }

    pub(crate) fn allows_plaintext(&self) -> bool {
        match *self {}
    }

    #[doc(hidden)]
    pub async fn is_plaintext(&self, _socket: &TcpStream) -> bool {
        match *self {}
    }

    pub(crate) fn falls_back_after(&self, _error: &io::Error) -> bool {
        match *self {}
    }

    pub(crate) async fn connect(&self, _socket: TcpStream, _to: NodeId) -> io::Result<TcpStream> {
        match *self {}
    }
}

impl PeerCertificate {
    /// Whether the certificate is valid for the given node id.
    #[must_use]
    pub fn names(&self, _node: NodeId) -> bool {
        match *self {}
    }
}
