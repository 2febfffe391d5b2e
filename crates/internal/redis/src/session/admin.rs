//! Parses `SLOWLOG`, `CLIENT LIST`, `CLIENT INFO`, `CLIENT KILL` and `CLIENT UNBLOCK`.

use bytes::Bytes;

use super::{Host, Session};
use crate::{
    Database, Protocol, Reply, error, family::keyword, integer, pipeline::blocked::Interruption,
};

/// A command about the server's connections or its slow log.
#[derive(Debug)]
pub enum AdminCommand {
    /// Lists the connections that pass all filters.
    List(Vec<ClientFilter>),
    /// Closes them, and replies with their number.
    Kill(Vec<ClientFilter>),
    /// The old form of `CLIENT KILL`, which replies with `OK` or an error.
    KillAddr(Bytes),
    /// Ends the blocking command of the connection with this id, and replies whether there was one.
    Unblock(i64, Interruption),
    /// Returns at most this many slow commands.
    GetSlow(usize),
    /// `SLOWLOG LEN`.
    CountSlow,
    /// `SLOWLOG RESET`.
    ResetSlow,
}

/// A condition that selects connections.
#[derive(Debug)]
pub enum ClientFilter {
    /// It has one of these ids.
    Ids(Vec<i64>),
    /// It has any id but this one.
    OtherThan(i64),
    /// The client's address.
    Addr(Bytes),
    /// The server's address.
    LocalAddr(Bytes),
    /// The name of a token.
    User(Bytes),
    /// Whether it has subscriptions.
    IsSubscribed(bool),
}

/// The part of a session that `CLIENT LIST` shows.
#[derive(Clone, Debug, Default)]
pub struct SessionState {
    /// The name from `CLIENT SETNAME`.
    pub name: Option<Bytes>,
    /// The selected database.
    pub database: Database,
    /// The version of RESP.
    pub protocol: Protocol,
    /// Whether it has subscriptions.
    pub is_subscribed: bool,
    /// Whether it is queueing the commands of a transaction.
    pub is_in_multi: bool,
}

impl Session {
    /// What `CLIENT LIST` shows about the session.
    #[must_use]
    pub fn state(&self) -> SessionState {
        SessionState {
            name: self.name.clone(),
            database: self.database,
            protocol: self.protocol,
            is_subscribed: self.is_subscribed,
            is_in_multi: self.is_in_multi(),
        }
    }
}

pub(super) fn client(args: &[Bytes], own_id: i64, host: &impl Host) -> Result<AdminCommand, Reply> {
    Ok(match (&keyword(&args[0])[..], &args[1..]) {
        (b"info", []) => AdminCommand::List(vec![ClientFilter::Ids(vec![own_id])]),
        (b"list", _) if !host.allows(b"", false) => {
            return Err(error::no_permission("client|list"));
        }
        (b"kill", _) if !host.allows(b"", true) => return Err(error::no_permission("client|kill")),
        (b"unblock", []) => return Err(error::wrong_arity("client|unblock")),
        (b"unblock", _) if !host.allows(b"", true) => {
            return Err(error::no_permission("client|unblock"));
        }
        (b"unblock", [id, options @ ..]) => {
            let reason = unblock_reason(&args[0], options)?;
            AdminCommand::Unblock(integer::argument(id)?, reason)
        }
        (b"list", []) => AdminCommand::List(Vec::new()),
        (b"list", [option, ids @ ..])
            if keyword(option) == b"id" && (1..=1024).contains(&ids.len()) =>
        {
            AdminCommand::List(vec![ClientFilter::Ids(
                ids.iter().map(|it| integer::argument(it)).collect::<Result<_, _>>()?,
            )])
        }
        (b"list", [option, value]) => AdminCommand::List(vec![filter(option, value)?]),
        (b"kill", [addr]) => AdminCommand::KillAddr(addr.clone()),
        (b"kill", options)
            if (2..=12).contains(&options.len()) && options.len().is_multiple_of(2) =>
        {
            let mut filters = Vec::new();
            let mut skips_own = true;
            for [option, value] in options.as_chunks().0 {
                match (&keyword(option)[..], &keyword(value)[..]) {
                    (b"skipme", answer @ (b"yes" | b"no")) => skips_own = answer == b"yes",
                    _ => filters.push(filter(option, value)?),
                }
            }
            filters.extend(skips_own.then_some(ClientFilter::OtherThan(own_id)));
            AdminCommand::Kill(filters)
        }
        _ => return Err(error::SYNTAX),
    })
}

fn unblock_reason(subcommand: &Bytes, options: &[Bytes]) -> Result<Interruption, Reply> {
    match options {
        [] => Ok(Interruption::Timeout),
        [reason] if keyword(reason) == b"timeout" => Ok(Interruption::Timeout),
        [reason] if keyword(reason) == b"error" => Ok(Interruption::Error),
        [_] => Err(error::fixed("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")),
        _ => Err(error::subcommand_syntax("client", subcommand)),
    }
}

fn filter(option: &Bytes, value: &Bytes) -> Result<ClientFilter, Reply> {
    Ok(match (&keyword(option)[..], &keyword(value)[..]) {
        (b"id", _) => ClientFilter::Ids(vec![integer::argument(value)?]),
        (b"addr", _) => ClientFilter::Addr(value.clone()),
        (b"laddr", _) => ClientFilter::LocalAddr(value.clone()),
        (b"user", _) => ClientFilter::User(value.clone()),
        (b"type", kind @ (b"normal" | b"pubsub")) => ClientFilter::IsSubscribed(kind == b"pubsub"),
        (b"type", b"master" | b"replica" | b"slave") => ClientFilter::Ids(Vec::new()),
        (b"type", _) => return Err(error::quoting("ERR Unknown client type '", value, "'")),
        _ => return Err(error::SYNTAX),
    })
}

pub(super) fn slowlog(args: &[Bytes], host: &impl Host) -> Result<AdminCommand, Reply> {
    let command = match (&keyword(&args[0])[..], &args[1..]) {
        (b"get", []) => AdminCommand::GetSlow(10),
        (b"get", [count]) => match integer::parse(count) {
            Some(count @ -1..) => AdminCommand::GetSlow(count.try_into().unwrap_or(usize::MAX)),
            _ => return Err(error::fixed("ERR count should be greater than or equal to -1")),
        },
        (b"len", []) => AdminCommand::CountSlow,
        (b"reset", []) => AdminCommand::ResetSlow,
        _ => return Err(error::subcommand("slowlog", &args[0], &["get", "len", "reset"])),
    };
    let is_allowed = host.allows(b"", matches!(command, AdminCommand::ResetSlow));
    if is_allowed { Ok(command) } else { Err(error::no_permission("slowlog")) }
}
