//! Migration from and to a running Redis or Valkey server. `docs/design/archives.md` has the design.
//!
//! [`server`] talks to the other server, and [`cluster`] to Quorate. A [`Migration`] joins the two, and each command is
//! a loop around it. Requests to the other server block the calling thread, so a migration needs a runtime of its own.

mod clock;
mod cluster;
mod copy;
mod error;
mod export;
mod follow;
mod identity;
mod migration;
mod report;
mod scope;
mod server;
mod verify;

use self::clock::ClusterClock;
#[cfg(feature = "history")]
pub(crate) use self::cluster::without_marked;
pub use self::{
    error::MigrationError,
    export::Target,
    migration::{Migration, Mode},
    report::{Event, Totals},
    scope::{RemoteKey, Scope},
    server::{PASSWORD_VARIABLE, RedisUrl, UrlError},
};
