//! The other server: a session that selects databases, and survives an idle timeout.

pub(super) mod advice;
mod connection;
mod info;
mod size;
pub(super) mod source;
#[cfg(feature = "tls")]
mod tls;
pub(super) mod tracker;
mod url;

use std::{thread::sleep, time::Duration};

use quorate_redis::ValueType;
use quorate_tree::Kind;
use redis::{Cmd, Value, cmd};

use self::connection::Connection;
pub(super) use self::info::Info;
pub use self::url::{PASSWORD_VARIABLE, RedisUrl, UrlError};
use super::{
    error::{MigrationError, Result},
    report::{Event, Report},
};
use crate::retry::Retry;

/// How long to wait for a script to end, or for a replica to reach its primary.
const PATIENCE: Duration = Duration::from_secs(20);
const PAUSE: Duration = Duration::from_millis(200);
/// How many connections to try, if a load balancer sends them to several servers.
const CONNECTIONS: usize = 16;

pub(super) struct Server {
    url: RedisUrl,
    connection: Connection,
    /// How often the connection has been replaced.
    reconnects: u64,
    /// The selected database, if it is known.
    database: Option<u32>,
    /// Identifies the process.
    run_id: Option<String>,
    /// Whether `INFO` is allowed.
    has_info: bool,
    pub(super) is_quorate: bool,
}

impl Server {
    /// Connects, and waits while the server loads its data.
    pub(super) fn open(url: &RedisUrl, report: &mut Report<'_>) -> Result<Self> {
        let mut connection = Connection::open(url)?;
        let mut has_waited = false;
        while error_code(&connection.call(&cmd("PING"))?) == Some("LOADING") {
            if !std::mem::replace(&mut has_waited, true) {
                report.emit(Event::Notice("waiting until Redis has loaded its data"));
            }
            sleep(PAUSE);
        }
        let mut server = Self {
            url: url.clone(),
            connection,
            reconnects: 0,
            database: Some(0),
            run_id: None,
            has_info: true,
            is_quorate: false,
        };
        let info = server.info(&["server"])?;
        server.has_info = info.is_some();
        server.is_quorate =
            info.as_ref().is_some_and(|info| info.text("server_name") == Some("quorate"));
        server.run_id = info.and_then(|info| info.text("run_id").map(str::to_owned));
        Ok(server)
    }

    /// Opens another session with the same process. Changes that one server reports may not have reached another yet.
    fn beside(&self) -> Result<Self> {
        for _ in 0..CONNECTIONS {
            let mut connection = Connection::open(&self.url)?;
            let is_same = match self.run_id {
                Some(_) => connection.run_id()? == self.run_id,
                // Without `INFO`, only a primary is accepted as the source.
                None => {
                    self.has_info || !says_replica(&connection.call(&command("HELLO", &[b"2"]))?)
                }
            };
            if is_same {
                return Ok(Self {
                    url: self.url.clone(),
                    connection,
                    reconnects: 0,
                    database: Some(0),
                    run_id: self.run_id.clone(),
                    has_info: self.has_info,
                    is_quorate: self.is_quorate,
                });
            }
        }
        Err(MigrationError::Interrupted(
            "connections to this address reach different servers; use the address of the primary"
                .into(),
        ))
    }

    pub(super) const fn has_info(&self) -> bool {
        self.has_info
    }

    /// The given sections of `INFO`; `None` if the server does not allow that.
    pub(super) fn info(&mut self, sections: &[&str]) -> Result<Option<Info>> {
        if !self.has_info {
            return Ok(None);
        }
        // Before Redis 7, `INFO` takes one section.
        let commands: Vec<_> =
            sections.iter().map(|section| command("INFO", &[section.as_bytes()])).collect();
        Ok(Info::from_replies(&self.request(None, &commands)?))
    }

    /// Sends a command that does not depend on the database.
    pub(super) fn call(&mut self, name: &str, args: &[&[u8]]) -> Result<Value> {
        Ok(self.request(None, &[command(name, args)])?.remove(0))
    }

    /// Sends a pipeline of idempotent commands, in `database` if they need one. Error replies are returned, unless they
    /// mean that the server has no data to serve.
    pub(super) fn request(
        &mut self,
        database: Option<u32>,
        commands: &[Cmd],
    ) -> Result<Vec<Value>> {
        let retry = Retry::start(PATIENCE, PAUSE);
        loop {
            let replies = match self.try_request(database, commands) {
                Err(lost @ MigrationError::Interrupted(_)) => {
                    self.resume().ok_or(lost)?;
                    self.try_request(database, commands)?
                }
                replies => replies?,
            };
            let is_outage = |reply: &&Value| {
                matches!(
                    error_code(reply),
                    Some("BUSY" | "LOADING" | "MASTERDOWN" | "CLUSTERDOWN" | "TRYAGAIN")
                )
            };
            match replies.iter().find(is_outage) {
                None => return Ok(replies),
                Some(reply) if error_code(reply) != Some("LOADING") && !retry.is_over() => {
                    retry.pause_blocking()
                }
                Some(reply) => {
                    return Err(MigrationError::Interrupted(format!(
                        "Redis is not ready: {}",
                        error_text(reply)
                    )));
                }
            }
        }
    }

    /// Like [`request`](Self::request), for a pipeline that has its own `SELECT` commands.
    pub(super) fn request_across_databases(&mut self, commands: &[Cmd]) -> Result<Vec<Value>> {
        let replies = self.request(None, commands)?;
        // A user who may not select any database has to stay in database 0.
        if replies.contains(&Value::Okay) {
            self.database = None;
        }
        Ok(replies)
    }

    /// Whether the server accepts every `SELECT`, as those with a single key space do.
    pub(super) fn ignores_select(&mut self) -> Result<bool> {
        Ok(self.request(None, &[select(i32::MAX.unsigned_abs())])? == [Value::Okay])
    }

    fn try_request(&mut self, database: Option<u32>, commands: &[Cmd]) -> Result<Vec<Value>> {
        if let Some(database) = database.filter(|it| Some(*it) != self.database) {
            // In the same pipeline, a failed `SELECT` would send the commands to another database.
            match self.connection.call(&select(database))? {
                Value::Okay => self.database = Some(database),
                reply if error_code(&reply) == Some("BUSY") => return Ok(vec![reply]),
                reply => return Err(refused(&format!("SELECT {database}"), &reply)),
            }
        }
        self.connection.pipeline(commands)
    }

    /// Whether the server has closed the connection, but is still running. The session can continue then.
    fn has_disconnected(&mut self) -> bool {
        self.connection.call(&cmd("PING")).is_err() && self.resume().is_some()
    }

    /// Connects again, provided that it is the same process. Another one has other data, and other `SCAN` cursors.
    fn resume(&mut self) -> Option<()> {
        let run_id = self.run_id.as_deref()?;
        let mut connection = Connection::open(&self.url).ok()?;
        (connection.run_id().ok()?? == run_id).then(|| {
            self.connection = connection;
            self.database = Some(0);
            self.reconnects += 1;
        })
    }
}

pub(super) fn command(name: &str, args: &[&[u8]]) -> Cmd {
    let mut command = cmd(name);
    for arg in args {
        command.arg(*arg);
    }
    command
}

/// The kind of collection that a reply to `TYPE` names.
fn collection_kind(reply: &Value) -> Option<Kind> {
    let Value::SimpleString(name) = reply else { return None };
    let kinds = [Kind::List, Kind::Hash, Kind::Set, Kind::SortedSet, Kind::Stream];
    kinds.into_iter().find(|kind| ValueType::of_kind(*kind).name() == name)
}

pub(super) const fn length_command(kind: Kind) -> &'static str {
    match kind {
        Kind::List => "LLEN",
        Kind::Hash => "HLEN",
        Kind::Set => "SCARD",
        Kind::SortedSet => "ZCARD",
        Kind::Stream => "XLEN",
    }
}

fn select(database: u32) -> Cmd {
    command("SELECT", &[database.to_string().as_bytes()])
}

/// The first word of an error reply.
pub(super) fn error_code(reply: &Value) -> Option<&str> {
    match reply {
        Value::ServerError(error) => Some(error.code()),
        _ => None,
    }
}

pub(super) fn error_text(reply: &Value) -> String {
    match reply {
        Value::ServerError(error) => {
            format!("{} {}", error.code(), error.details().unwrap_or_default())
        }
        _ => "an unexpected reply".to_owned(),
    }
}

/// Whether an error means that the command is disabled or not allowed, whatever its key.
pub(super) fn is_unavailable(reply: &Value) -> bool {
    match error_code(reply) {
        Some("NOPERM") => error_text(reply).contains(" to run "),
        Some("ERR") => {
            let text = error_text(reply).to_lowercase();
            ["unknown", "unsupported", "not supported", "not allowed", "disabled"]
                .iter()
                .any(|it| text.contains(it))
        }
        _ => false,
    }
}

pub(super) fn refused(command: &str, reply: &Value) -> MigrationError {
    MigrationError::Refused(format!("Redis has rejected {command}: {}", error_text(reply)))
}

/// A reply that is a number, and not negative.
fn number(reply: &Value) -> Option<u64> {
    match reply {
        Value::Int(number) => u64::try_from(*number).ok(),
        Value::BulkString(text) => str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}

/// Whether a reply to `HELLO 2` is that of a replica.
fn says_replica(hello: &Value) -> bool {
    let role = ["role", "replica"].map(|word| Value::BulkString(word.into()));
    hello.as_sequence().is_some_and(|fields| fields.chunks(2).any(|field| field == role))
}

/// The reply to `TIME`, in milliseconds.
pub(super) fn time_ms(reply: &Value) -> Option<u64> {
    let [seconds, micros] = reply.as_sequence()? else { return None };
    number(seconds)?.checked_mul(1000)?.checked_add(number(micros)? / 1000)
}

/// The message of one of Quorate's own error replies.
pub(super) fn message(error: quorate_redis::Reply) -> String {
    match error {
        quorate_redis::Reply::Error(text) => {
            String::from_utf8_lossy(&text).trim_start_matches("ERR ").to_owned()
        }
        other => format!("{other:?}"),
    }
}
