//! Records whether a cluster requires clients and operators to authenticate, so that a joining node
//! is never less strict than the members.

use std::{fs, io, path::Path};

use quorate_runtime::Access;
use quorate_storage::{RealFs, fs::write_anew};
use serde_json::{Value, json};

use crate::ValueError;

/// The name of the file in the data directory that stores the [`RequiredAuth`].
const FILE: &str = "required-auth";

/// Whether a cluster requires authentication from clients, and whether it requires it from
/// operators. This holds only the two flags, not the credentials.
///
/// A node that joins a cluster checks its own configuration against these flags, so that a
/// forgotten setting cannot expose the cluster's data without authentication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RequiredAuth {
    /// Whether reads and writes require a client token.
    pub clients: bool,
    /// Whether the operator and monitoring endpoints require a credential. Depending on the
    /// configuration, that is a token, the cluster secret or a TLS client certificate.
    pub operators: bool,
}

impl RequiredAuth {
    /// Derives the authentication that a node requires from its tokens, secrets and TLS setting.
    pub fn of(access: &Access, has_tls: bool) -> Self {
        let operators =
            has_tls || !access.cluster_secrets.is_empty() || access.requires_operator_token();
        Self { clients: access.clients.is_some(), operators }
    }

    /// Loads the authentication requirements that a node saved in its data directory when it joined
    /// a cluster. Returns `None` if the node never joined one.
    ///
    /// If the file exists but is unreadable, the result errs on the safe side: both clients and
    /// operators must authenticate.
    #[must_use]
    pub fn stored(data_dir: &Path) -> Option<Self> {
        let path = data_dir.join(FILE);
        // If the directory itself is unusable, opening it fails with an error that names the cause.
        fs::symlink_metadata(&path).ok()?;
        let json = fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let stored = json.as_ref().and_then(Self::from_json);
        Some(stored.unwrap_or(Self { clients: true, operators: true }))
    }

    /// Checks that a node's configuration meets these requirements: if the cluster requires clients
    /// or operators to authenticate, the node must too. `access` holds the node's tokens and
    /// secrets. Monitoring tokens always require that operators authenticate.
    ///
    /// # Errors
    /// [`ValueError`] names the missing setting.
    pub fn check(self, access: &Access, has_tls: bool) -> Result<(), ValueError> {
        let own = Self::of(access, has_tls);
        let (callers, settings) = if self.clients && !own.clients {
            ("clients", "client_tokens")
        } else if self.operators && !own.operators {
            ("operators and monitoring", "operator_tokens, the cluster secret or tls")
        } else if !access.monitors.is_empty() && !own.operators {
            return Err(ValueError::new(
                "monitoring_tokens would protect nothing, because operators need no credentials; also \
                 configure operator_tokens, the cluster secret or tls"
                    .to_owned(),
            ));
        } else {
            return Ok(());
        };
        Err(ValueError::new(format!(
            "the cluster requires a token from {callers}, but this node would serve them without one; configure \
             {settings} as on the other nodes. If the cluster no longer requires it, restart this node while a \
             member is up, or delete the file `{FILE}` in its data directory"
        )))
    }

    /// Records the requirements in a data directory, unless it already has them.
    pub fn store(self, data_dir: &Path) -> io::Result<()> {
        if Self::stored(data_dir) == Some(self) {
            return Ok(());
        }
        write_anew(&RealFs, &data_dir.join(FILE), &self.to_json().to_string())
    }

    /// Parses the result of [`to_json`](Self::to_json).
    pub fn from_json(json: &Value) -> Option<Self> {
        Some(Self { clients: json["clients"].as_bool()?, operators: json["operators"].as_bool()? })
    }

    /// The form in which the requirements are stored and reported.
    pub fn to_json(self) -> Value {
        json!({ "clients": self.clients, "operators": self.operators })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_runtime::ClientToken;

    const ALL: RequiredAuth = RequiredAuth { clients: true, operators: true };

    #[test]
    fn a_node_may_require_more_than_its_cluster_but_not_less() {
        let error = |access: &Access| ALL.check(access, false).unwrap_err().to_string();
        let mut access = Access::default();
        assert!(error(&access).contains("client_tokens"));
        access.clients = Some(vec![ClientToken::new("a")]);
        // Monitoring tokens alone do not enable authentication.
        access.monitors = vec!["b".to_owned()];
        assert!(error(&access).contains("operator_tokens"));
        assert!(RequiredAuth::default().check(&access, false).is_err());
        assert_eq!(ALL.check(&access, true), Ok(()));
        access.operators = vec!["c".to_owned()];
        assert_eq!(ALL.check(&access, false), Ok(()));
        assert_eq!(RequiredAuth::default().check(&access, false), Ok(()));
    }

    #[test]
    fn requirements_are_stored_and_a_damaged_file_requires_everything() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(RequiredAuth::stored(dir.path()), None);
        RequiredAuth::default().store(dir.path()).unwrap();
        assert_eq!(RequiredAuth::stored(dir.path()), Some(RequiredAuth::default()));
        fs::write(dir.path().join(FILE), "{").unwrap();
        assert_eq!(RequiredAuth::stored(dir.path()), Some(ALL));
    }
}
