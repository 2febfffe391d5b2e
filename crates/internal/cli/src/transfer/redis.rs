//! A Redis or Valkey server as the source of an import or the target of an export.

mod export;
mod import;
mod screen;

use std::{ffi::OsStr, os::unix::ffi::OsStrExt};

use anyhow::Result;
use quorate_server::config::Secret;
use quorate_transfer::{PASSWORD_VARIABLE, RedisUrl, Scope, Selection, UrlError};

pub(super) use self::{
    export::export,
    import::{copy, follow, verify},
};
use crate::{Usage, args::NodeArgs, database::Database, nodes::is_credential, terminal::variable};

/// A server, and the keys that a command covers.
#[derive(Clone)]
pub(super) struct Remote {
    url: RedisUrl,
    scope: Scope,
}

impl Remote {
    /// `credentials` are the cluster's from the command line. They are never used as the server's password.
    pub(super) fn new(
        url: &str,
        db: Option<Database>,
        prefix: &OsStr,
        node: &NodeArgs,
        credentials: &[&Option<Secret>],
    ) -> Result<Self> {
        // The profile of `quorate init` sets `REDISCLI_AUTH` to the cluster's token.
        let ambient = || {
            variable("REDISCLI_AUTH").filter(|it| !is_credential(it.as_bytes(), node, credentials))
        };
        let password = variable(PASSWORD_VARIABLE).or_else(ambient);
        let usage = |error: UrlError| Usage(error.to_string());
        let url = RedisUrl::parse(url, password.as_deref().map(OsStr::as_bytes)).map_err(usage)?;
        let scope = Scope::new(&url, db.map(Database::number), prefix.as_bytes()).map_err(usage)?;
        Ok(Self { url, scope })
    }

    /// The cluster's keys that the command covers.
    pub(super) fn selections(&self) -> Vec<Selection> {
        self.scope.stored_selections()
    }
}
