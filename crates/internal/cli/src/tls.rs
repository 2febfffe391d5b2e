use std::path::Path;
#[cfg(feature = "tls")]
use std::{fs, path::PathBuf};

#[cfg(feature = "tls")]
use anyhow::Context;
use anyhow::Result;
use quorate_client::ClientOptions;
#[cfg(feature = "tls")]
use quorate_client::{ClientTls, ClientTlsError};
use quorate_server::config::ClusterConfig;

use crate::Usage;

/// The TLS settings that a command uses to connect to nodes.
#[derive(Clone, Copy)]
pub(crate) struct Speaking<'a> {
    /// The node's address or URL.
    pub(crate) node: &'a str,
    /// The certificate authority from `--ca`.
    pub(crate) ca: Option<&'a Path>,
    /// The client certificate and key to present. `None` presents none, and `Some(None)` uses those of a configured
    /// node.
    pub(crate) own: Option<Option<(&'a Path, &'a Path)>>,
}

/// Whether TLS may be used with this node: true unless it is given as an `http://` URL.
pub(crate) fn is_wanted(node: &str) -> bool {
    !node.starts_with("http://")
}

/// Returns the one of `nodes` whose scheme applies to all: the first URL, or an empty string if there is none.
///
/// # Errors
/// If `http://` and `https://` are mixed, because one client cannot use both.
pub(crate) fn deciding<'a>(nodes: impl Iterator<Item = &'a str> + Clone) -> Result<&'a str> {
    match ["http://", "https://"].map(|scheme| nodes.clone().find(|it| it.starts_with(scheme))) {
        [Some(plain), Some(secure)] => {
            Err(Usage(format!("{plain} and {secure}: all nodes must use the same scheme")).into())
        }
        [plain, secure] => Ok(plain.or(secure).unwrap_or_default()),
    }
}

/// Returns `options` unchanged, because this binary has no TLS.
#[cfg(not(feature = "tls"))]
pub(crate) const fn expecting(options: ClientOptions, _addr: &str, _id: &str) -> ClientOptions {
    options
}

/// Makes a client expect the certificate of node `id` at `addr`, if it uses TLS.
#[cfg(feature = "tls")]
pub(crate) fn expecting(mut options: ClientOptions, addr: &str, id: &str) -> ClientOptions {
    // An id that is not a valid name cannot be in a certificate, so the address is verified instead.
    options.tls = options.tls.map(|tls| tls.clone().name(addr, id).unwrap_or(tls));
    options
}

#[cfg(not(feature = "tls"))]
impl Speaking<'_> {
    /// Returns the default client options, or an error if TLS was requested.
    pub(crate) fn options(&self, _config: Option<&ClusterConfig>) -> Result<ClientOptions> {
        if self.ca.is_some() || self.own.flatten().is_some() || self.node.starts_with("https://") {
            return Err(Usage("this binary was built without TLS".into()).into());
        }
        Ok(ClientOptions::default())
    }
}

#[cfg(feature = "tls")]
impl Speaking<'_> {
    /// Builds the client options, with TLS if a certificate authority is known. The certificate of a configured node
    /// must match its id, and that of any other node must match its address.
    pub(crate) fn options(&self, config: Option<&ClusterConfig>) -> Result<ClientOptions> {
        let files = config.and_then(|config| {
            if self.node.starts_with("https://") {
                config.tls.as_ref()
            } else {
                config.required_tls()
            }
        });
        let ca = self.ca.or(files.map(|files| files.ca.as_path()));
        let Some(ca) = ca.filter(|_| is_wanted(self.node)) else {
            if self.node.starts_with("https://") {
                let what = format!(
                    "{}: HTTPS needs a certificate authority; pass --ca, or --config with a nodes.json that has one",
                    self.node
                );
                return Err(Usage(what).into());
            }
            return Ok(ClientOptions::default());
        };
        let roots = read(ca)?;
        let own = self.own.and_then(|named| own(named, config));
        let tls = match &own {
            None => ClientTls::new(&roots),
            Some((cert, key)) => ClientTls::with_certificate(&roots, &read(cert)?, &read(key)?),
        };
        let mut tls = tls.map_err(|error| {
            let file = match (&error, &own) {
                (ClientTlsError::BadCertificate { .. }, Some((cert, key))) => {
                    format!("{} and {}", cert.display(), key.display())
                }
                _ => ca.display().to_string(),
            };
            Usage(format!("{file}: {error}"))
        })?;
        let mut nodes: Vec<_> = config.into_iter().flat_map(|config| &config.nodes).collect();
        // Nodes may share a loopback `admin_addr`. The last name applies, so put the node of this machine last.
        nodes.sort_by_cached_key(|node| files.is_some_and(|it| it.of(node.id).key.exists()));
        for node in nodes {
            for addr in [&node.addr, node.dialled(), node.operated_at()] {
                tls = tls.name(&addr.to_string(), node.id.as_str())?;
            }
        }
        Ok(ClientOptions { tls: Some(tls), ..ClientOptions::default() })
    }
}

/// Returns the client certificate and key from the command line, or else those of the first configured node whose
/// files are readable.
#[cfg(feature = "tls")]
fn own(
    named: Option<(&Path, &Path)>,
    config: Option<&ClusterConfig>,
) -> Option<(PathBuf, PathBuf)> {
    if let Some((cert, key)) = named {
        return Some((cert.to_owned(), key.to_owned()));
    }
    let config = config?;
    let files = config.tls.as_ref()?;
    let of_nodes = config.nodes.iter().map(|node| files.of(node.id));
    let mut pairs = of_nodes.map(|files| (files.cert, files.key));
    pairs.find(|(cert, key)| fs::File::open(cert).and_then(|_| fs::File::open(key)).is_ok())
}

#[cfg(feature = "tls")]
fn read(path: &Path) -> Result<Vec<u8>> {
    fs::read(path).with_context(|| path.display().to_string())
}
