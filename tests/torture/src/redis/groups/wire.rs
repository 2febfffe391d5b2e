//! Sends the commands of a group as one Redis request.

use std::{array, net::SocketAddr};

use quorate_tests::resp::{Connection, Frame};

use super::model::{Command, KEYS, Reply, Values};
use crate::redis::CLIENT_TIMEOUT;

/// Runs each argument as a command.
const SCRIPT: &str = "local replies = {} for i, line in ipairs(ARGV) do local words = {} \
    for word in string.gmatch(line, '%S+') do words[#words + 1] = word end \
    replies[i] = redis.pcall(unpack(words)) end return replies";

/// The way in which commands are made one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Form {
    /// There is only one command.
    Plain,
    Multi,
    /// `MULTI` after [`Session::watch`].
    Watched,
    /// A script that declares all keys of the group.
    Script,
    /// A script that declares only the first key.
    UndeclaredScript,
}

impl Form {
    pub(super) const ALL: [Self; 5] =
        [Self::Plain, Self::Multi, Self::Watched, Self::Script, Self::UndeclaredScript];
}

/// Why a request has no replies.
#[derive(Debug)]
pub(super) enum Failure {
    /// It has had no effect, and will have none.
    Rejected,
    /// It may have taken effect, or may still do so.
    Unknown,
    /// No correct server sends this reply.
    Unexpected(Frame),
}

/// A connection to one node. After a failure it may be inside a transaction, and must be dropped.
pub(super) struct Session(Connection);

impl Session {
    pub(super) fn open(addr: SocketAddr) -> Result<Self, Failure> {
        Connection::open(addr, CLIENT_TIMEOUT).map(Self).map_err(|_| Failure::Rejected)
    }

    /// Watches all keys of a group of strings, and reads them.
    pub(super) fn watch(&mut self, group: &str) -> Result<Values, Failure> {
        self.prepare(&format!("WATCH {}", keys(group).join(" ")))?;
        let frame = self.prepare(&line(Command::MGet, group))?;
        let values = frame.items.iter().map(|item| match reply(item) {
            Reply::Null => Some(Vec::new()),
            Reply::Number(value) => Some(vec![value]),
            _ => None,
        });
        let values = values.collect::<Option<Vec<_>>>().and_then(|it| it.try_into().ok());
        values.ok_or(Failure::Unexpected(frame))
    }

    /// Returns one reply for each command, or `None` if a watched key has changed.
    pub(super) fn send(
        &mut self,
        group: &str,
        form: Form,
        commands: &[Command],
    ) -> Result<Option<Vec<Reply>>, Failure> {
        let lines: Vec<_> = commands.iter().map(|&command| line(command, group)).collect();
        let frame = match form {
            Form::Plain => self.call(&lines[0].split(' ').collect::<Vec<_>>())?,
            Form::Multi | Form::Watched => {
                self.prepare("MULTI")?;
                lines.iter().try_for_each(|line| self.prepare(line).map(drop))?;
                self.call(&["EXEC"])?
            }
            Form::Script | Form::UndeclaredScript => {
                let declared = if form == Form::Script { KEYS } else { 1 };
                // A node remembers which scripts use undeclared keys, so each group has a new one.
                let head =
                    ["EVAL".to_owned(), format!("{SCRIPT} -- {group}"), declared.to_string()];
                self.call(&[&head, &keys(group)[..declared], &lines].concat())?
            }
        };
        let frames = match form {
            Form::Plain => vec![frame],
            Form::Watched if frame.to_string() == "*-1" => return Ok(None),
            _ if frame.items.len() == commands.len() => frame.items,
            _ => return Err(Failure::Unexpected(frame)),
        };
        let sorted_if_set = |(command, frame): (&Command, &Frame)| match (command, reply(frame)) {
            (Command::SMembers(_) | Command::SUnion, Reply::Array(mut members)) => {
                members.sort();
                Reply::Array(members)
            }
            (_, reply) => reply,
        };
        Ok(Some(commands.iter().zip(&frames).map(sorted_if_set).collect()))
    }

    /// Sends a command that comes before `EXEC`. If it fails, `EXEC` is never sent.
    fn prepare(&mut self, line: &str) -> Result<Frame, Failure> {
        let frame = self.call(&line.split(' ').collect::<Vec<_>>()).or(Err(Failure::Rejected))?;
        if frame.kind == b'-' { Err(Failure::Unexpected(frame)) } else { Ok(frame) }
    }

    fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Frame, Failure> {
        match self.0.try_call(args) {
            Ok(frame) if frame.is_retryable() => Err(Failure::Rejected),
            Ok(frame) if frame.code() != "INDETERMINATE" => Ok(frame),
            _ => Err(Failure::Unknown),
        }
    }
}

fn keys(group: &str) -> [String; KEYS] {
    array::from_fn(|index| format!("{group}:{index}"))
}

/// The words of a command, separated by spaces.
fn line(command: Command, group: &str) -> String {
    let keys = keys(group);
    let all = keys.join(" ");
    match command {
        Command::Get(key) => format!("GET {}", keys[key]),
        Command::Set(key, value) => format!("SET {} {value}", keys[key]),
        Command::IncrBy(key, amount) => format!("INCRBY {} {amount}", keys[key]),
        Command::MGet => format!("MGET {all}"),
        Command::MSet(value) => format!("MSET {} {value}", keys.join(&format!(" {value} "))),
        Command::Del => format!("DEL {all}"),
        Command::Exists => format!("EXISTS {all}"),
        Command::Rename(from, to) => format!("RENAME {} {}", keys[from], keys[to]),
        Command::RenameNx(from, to) => format!("RENAMENX {} {}", keys[from], keys[to]),
        Command::RPush(key, element) => format!("RPUSH {} {element}", keys[key]),
        Command::LPop(key) => format!("LPOP {}", keys[key]),
        Command::LMove(from, to) => format!("LMOVE {} {} LEFT RIGHT", keys[from], keys[to]),
        Command::LRange(key) => format!("LRANGE {} 0 -1", keys[key]),
        Command::SAdd(key, member) => format!("SADD {} {member}", keys[key]),
        Command::SRem(key, member) => format!("SREM {} {member}", keys[key]),
        Command::SMove(from, to, member) => format!("SMOVE {} {} {member}", keys[from], keys[to]),
        Command::SMembers(key) => format!("SMEMBERS {}", keys[key]),
        Command::SUnion => format!("SUNION {all}"),
    }
}

fn reply(frame: &Frame) -> Reply {
    match (frame.kind, &*String::from_utf8_lossy(&frame.text)) {
        (b'+', "OK") => Reply::Ok,
        (b'N', _) => Reply::Null,
        (b'*', _) => Reply::Array(frame.items.iter().map(reply).collect()),
        (b'-', "ERR no such key") => Reply::NoSuchKey,
        (_, text) => {
            text.parse().map_or_else(|_| Reply::Unexpected(text.to_owned()), Reply::Number)
        }
    }
}
