//! TLS that trusts the certificates that `redis-cli` does.

use std::{net::TcpStream, path::Path};

use rustls::{CertificateError, ClientConnection, Error, StreamOwned, pki_types::ServerName};

use crate::{redis::error::MigrationError, trust::client_config};

pub(super) fn connect(
    host: &str,
    ca_file: Option<&Path>,
    mut socket: TcpStream,
) -> Result<StreamOwned<ClientConnection, TcpStream>, MigrationError> {
    let refused = |cause: &dyn std::fmt::Display| {
        MigrationError::Refused(format!("cannot use TLS with Redis: {cause}"))
    };
    let (trusted, setting) = match ca_file {
        Some(_) => (rustls_native_certs::load_certs_from_paths(ca_file, None), "ssl_ca_certs"),
        None => (rustls_native_certs::load_native_certs(), "SSL_CERT_FILE"),
    };
    let config = client_config(trusted.certs).ok_or_else(|| {
        refused(&format_args!("found no certificates to trust; set {setting} to a PEM file"))
    })?;
    let name = ServerName::try_from(host.to_owned()).map_err(|error| refused(&error))?;
    let mut session = ClientConnection::new(config, name).map_err(|error| refused(&error))?;
    let Err(error) = session.complete_io(&mut socket) else {
        return Ok(StreamOwned::new(session, socket));
    };
    Err(match error.get_ref().and_then(|it| it.downcast_ref()) {
        Some(Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::Other(_),
        )) => refused(&format_args!(
            "{error}; set {setting} to the server's certificate, or to that of its CA"
        )),
        Some(error) => refused(error),
        None => MigrationError::Interrupted(format!(
            "the TLS handshake with Redis has failed: {error}; for a server without TLS, write redis://"
        )),
    })
}
