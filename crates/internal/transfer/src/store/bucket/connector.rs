//! Opens a connection to a server, directly or through a proxy, with or without TLS.

use std::{error::Error, io, iter::successors, sync::Arc, time::Duration};

use hyper::Uri;
use hyper_util::client::{
    legacy::connect::{HttpConnector, proxy::Tunnel},
    proxy::matcher::Intercept,
};
use rustls::{ClientConfig, pki_types::ServerName};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tower_service::Service;

use super::http::permanent;

/// The TCP keepalive interval. Probes keep NAT mappings open during slow responses, and detect dead servers.
const KEEPALIVE: Duration = Duration::from_secs(5);
const MAX_CONNECT: Duration = Duration::from_secs(20);

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

pub(super) fn is_secure(uri: &Uri) -> bool {
    uri.scheme_str() == Some("https")
}

/// The addresses of a host share `limit`, and IPv4 and IPv6 are tried in parallel.
pub(super) async fn connect(
    uri: &Uri,
    proxy: Option<Intercept>,
    tls: Option<Arc<ClientConfig>>,
    limit: Duration,
) -> io::Result<Box<dyn Stream>> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_keepalive(Some(KEEPALIVE));
    tcp.set_keepalive_interval(Some(KEEPALIVE));
    tcp.set_connect_timeout(Some(limit.min(MAX_CONNECT)));
    let socket = match proxy {
        None => tcp.call(uri.clone()).await.map_err(with_causes)?,
        Some(proxy) if proxy.uri().scheme_str() != Some("http") => {
            return Err(permanent(
                "the URL of a proxy must begin with http://; to bypass it, set NO_PROXY",
            ));
        }
        Some(proxy) if is_secure(uri) => {
            let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
            if let Some(password) = proxy.basic_auth() {
                tunnel = tunnel.with_auth(password.clone());
            }
            tunnel.call(uri.clone()).await.map_err(with_causes)?
        }
        Some(proxy) => tcp.call(proxy.uri().clone()).await.map_err(with_causes)?,
    };
    if !is_secure(uri) {
        return Ok(Box::new(socket.into_inner()));
    }
    let tls = tls.ok_or_else(|| {
        permanent("found no certificates to trust; set AWS_CA_BUNDLE to a PEM file")
    })?;
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let name = ServerName::try_from(host.to_owned()).map_err(permanent)?;
    match TlsConnector::from(tls).connect(name, socket.into_inner()).await {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => Err(match error.get_ref().and_then(|it| it.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => {
                permanent(format!("{error}; for a private CA, set AWS_CA_BUNDLE"))
            }
            _ => io::Error::other(format!("the TLS handshake has failed: {error}")),
        }),
    }
}

pub(super) fn with_causes(error: impl Error + 'static) -> io::Error {
    let causes = successors(Some(&error as &dyn Error), |it| (*it).source());
    io::Error::other(causes.map(ToString::to_string).collect::<Vec<_>>().join(": "))
}
