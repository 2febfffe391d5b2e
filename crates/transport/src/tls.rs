//! TLS for node connections: encryption, and authentication with certificates.
//!
//! Without the `tls` feature, [`Tls`] is an uninhabited type, so the code that uses it still
//! compiles and is optimized away.

use std::{fmt, io, path::PathBuf};

use quorate_record::NodeId;

#[cfg(not(feature = "tls"))]
mod absent;
#[cfg(feature = "tls")]
mod present;

#[cfg(not(feature = "tls"))]
pub use absent::{PeerCertificate, Tls};
#[cfg(feature = "tls")]
pub use present::{PeerCertificate, Tls};

/// The paths of a node's TLS files, all in PEM format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The node's certificate, followed by any intermediate certificates.
    pub cert: PathBuf,
    /// The certificate's private key. Other users must not be able to read this file.
    pub key: PathBuf,
    /// The certificate of the cluster's CA. The CA must sign the certificates of all nodes in the
    /// cluster, and no others.
    pub ca: PathBuf,
}

/// Identifies one of the [`TlsFiles`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TlsFile {
    /// The node's certificate.
    Cert,
    /// The node's private key.
    Key,
    /// The CA certificate.
    Ca,
}

/// An error from loading a node's TLS files.
#[derive(Debug, thiserror::Error)]
#[error("{} {problem}", path.display())]
pub struct TlsError {
    /// Which file has the problem.
    pub file: TlsFile,
    /// The path of that file.
    pub path: PathBuf,
    /// The problem with the file.
    pub problem: TlsProblem,
}

/// The problem with one of the [`TlsFiles`].
#[derive(Debug, thiserror::Error)]
pub enum TlsProblem {
    /// The file cannot be read.
    #[error("cannot be read: {0}")]
    Unreadable(io::Error),
    /// The private key is readable by other users.
    #[error(
        "can be read by others; run chmod 600 on it, and chown it to the user that runs the node"
    )]
    NotPrivate,
    /// The file does not contain the expected PEM data.
    #[error("is invalid: there is no {what} in PEM format ({detail})")]
    Malformed {
        /// What the file should contain.
        what: &'static str,
        /// A description of the problem.
        detail: String,
    },
    /// The private key does not match the certificate.
    #[error("is not the key of the certificate")]
    OtherKey,
    /// Other nodes would reject the certificate.
    #[error("is not valid for node {node}: {detail}")]
    Refused {
        /// The node that the certificate should be valid for.
        node: NodeId,
        /// The reason why the certificate would be rejected.
        detail: String,
    },
    /// The binary was built without the `tls` feature.
    #[error("cannot be used: this binary was built without TLS")]
    NotBuilt,
}

impl fmt::Display for TlsFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cert => "cert",
            Self::Key => "key",
            Self::Ca => "ca",
        })
    }
}

impl TlsFiles {
    /// Returns the paths of the TLS files for `node`, by replacing `{id}` in each path with the
    /// node's id.
    #[must_use]
    pub fn of(&self, node: NodeId) -> Self {
        let of_node = |path: &PathBuf| match path.to_str() {
            Some(path) => path.replace("{id}", node.as_str()).into(),
            None => path.clone(),
        };
        let Self { cert, key, ca } = self;
        Self { cert: of_node(cert), key: of_node(key), ca: of_node(ca) }
    }
}
