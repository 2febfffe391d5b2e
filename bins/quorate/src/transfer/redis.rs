//! A Redis or Valkey server as the source of an import or the target of an export.

mod source;
mod target;

use std::{fmt::Display, process::ExitCode, time::Duration};

use anyhow::{Context, Result, ensure};
use redis::{Client, Connection};

pub(super) use self::{source::Source, target::export};
use crate::{escape, terminal::note};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Errors never quote the URL, which may have a password.
fn connect(url: &str) -> Result<Connection> {
    let mut info =
        Client::open(url).context("cannot use the Redis URL")?.get_connection_info().clone();
    ensure!(
        info.redis_settings().db() == 0,
        "all databases are copied, so remove the database from the Redis URL"
    );
    if let (None, Ok(password)) = (info.redis_settings().password(), std::env::var("REDISCLI_AUTH"))
    {
        let settings = info.redis_settings().clone().set_password(password);
        info = info.set_redis_settings(settings);
    }
    let open = || {
        let mut connection =
            Client::open(info.clone())?.get_connection_with_timeout(CONNECT_TIMEOUT)?;
        connection.set_read_timeout(Some(REPLY_TIMEOUT))?;
        connection.set_write_timeout(Some(REPLY_TIMEOUT))?;
        redis::cmd("PING").exec(&mut connection).map(|()| connection)
    };
    open().with_context(|| format!("cannot connect to Redis at {}", info.addr()))
}

/// Reports the keys that cannot be copied.
#[derive(Default)]
pub(super) struct LeftOut(u64);

impl LeftOut {
    fn add(&mut self, database: usize, key: &[u8], cause: impl Display) {
        self.0 += 1;
        let (key, cause) = (
            escape::bytes(&key[..key.len().min(1024)]),
            escape::bytes(cause.to_string().as_bytes()),
        );
        note(&format!("cannot copy {key} in database {database}: {cause}\n"));
    }

    pub(super) fn exit_code(&self) -> Result<ExitCode> {
        ensure!(self.0 == 0, "{} keys cannot be copied", self.0);
        Ok(ExitCode::SUCCESS)
    }
}

/// The message of an error reply.
fn message(error: quorate_redis::Reply) -> String {
    match error {
        quorate_redis::Reply::Error(text) => {
            String::from_utf8_lossy(&text).trim_start_matches("ERR ").to_owned()
        }
        other => format!("{other:?}"),
    }
}
