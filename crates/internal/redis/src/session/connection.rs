//! The commands that concern only the connection.

use bytes::Bytes;

use super::{Host, Session, Watches, admin, pubsub::deferred, server};
use crate::{
    Command, Database, Protocol, Reply, error, family::keyword, integer, pubsub::PubSubCommand,
};

const WRONG_PASSWORD: Reply =
    error::fixed("WRONGPASS invalid username-password pair or user is disabled.");
const NO_PASSWORD_SET: Reply = error::fixed(
    "ERR AUTH <password> called without any password configured for the default user. Are you \
     sure your configuration is correct?",
);
const HELLO_NEEDS_AUTH: Reply = error::fixed(
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO AUTH \
     <user> <pass> option can be used to authenticate the client and select the RESP protocol \
     version at the same time",
);

const MAX_NAME_BYTES: usize = 1024;

impl Session {
    /// Executes a command that needs no key. A [`Plan`](crate::Plan) asks for this if such a command
    /// is part of a transaction.
    pub fn execute_local(&mut self, command: &Command, host: &mut impl Host) -> Reply {
        let args = &command.args()[1..];
        let result = match command.spec().name() {
            "hello" => self.hello(args, host),
            "auth" => auth(args, host),
            "client"
                if matches!(&keyword(&args[0])[..], b"list" | b"info" | b"kill" | b"unblock") =>
            {
                admin::client(args, self.id, host).map(|it| host.administer(it))
            }
            "slowlog" => admin::slowlog(args, host).map(|it| host.administer(it)),
            "client" => self.client(args),
            "select" => Database::parse(&args[0]).map(|database| {
                self.database = database;
                Reply::OK
            }),
            "unwatch" => {
                self.watches = Watches::default();
                Ok(Reply::OK)
            }
            "reset" => {
                let was_subscribed = std::mem::replace(self, Self::new(self.id)).is_subscribed;
                host.authenticate(None);
                Ok(if was_subscribed {
                    deferred(PubSubCommand::Reset)
                } else {
                    Reply::status("RESET")
                })
            }
            "ping" if self.expects_only_pushes() && args.len() < 2 => {
                Ok(Reply::bulk_array(["pong".into(), args.first().cloned().unwrap_or_default()]))
            }
            "ping" | "echo" => Ok(stateless(command, 0).expect("they need no state")),
            "info" => server::execute(
                command,
                &super::ServerInfo { statistics: host.statistics(), ..host.info() },
            ),
            _ => server::execute(command, &host.info()),
        };
        result.unwrap_or_else(|error| error)
    }

    fn hello(&mut self, args: &[Bytes], host: &mut impl Host) -> Result<Reply, Reply> {
        let protocol = match args.first().map(|version| integer::parse(version)) {
            None => self.protocol,
            Some(Some(2)) => Protocol::Resp2,
            Some(Some(3)) => Protocol::Resp3,
            Some(Some(_)) => return Err(error::fixed("NOPROTO unsupported protocol version")),
            Some(None) => {
                return Err(error::fixed("ERR Protocol version is not an integer or out of range"));
            }
        };
        let mut options = args.get(1..).unwrap_or_default();
        let mut password = None;
        let mut name = None;
        while let Some((option, rest)) = options.split_first() {
            match (&keyword(option)[..], rest) {
                (b"auth", [_, given, rest @ ..]) => (password, options) = (Some(given), rest),
                (b"setname", [given, rest @ ..]) => (name, options) = (Some(checked(given)?), rest),
                _ => return Err(error::quoting("ERR Syntax error in HELLO option '", option, "'")),
            }
        }
        if password.is_some() && !host.authenticate(password) {
            return Err(WRONG_PASSWORD);
        }
        if !host.is_authenticated() {
            return Err(HELLO_NEEDS_AUTH);
        }
        self.protocol = protocol;
        self.name = name.unwrap_or(self.name.take());
        let fields = [
            ("server", Reply::text("redis")),
            ("version", Reply::text(server::REDIS_VERSION)),
            ("proto", Reply::Integer(if protocol == Protocol::Resp3 { 3 } else { 2 })),
            ("id", Reply::Integer(self.id)),
            ("mode", Reply::text("standalone")),
            ("role", Reply::text("master")),
            ("modules", Reply::Array(Vec::new())),
        ];
        Ok(Reply::Map(fields.map(|(name, value)| (Reply::text(name), value)).into()))
    }

    fn client(&mut self, args: &[Bytes]) -> Result<Reply, Reply> {
        match (&keyword(&args[0])[..], &args[1..]) {
            (b"id", []) => Ok(Reply::Integer(self.id)),
            (b"getname", []) => Ok(Reply::bulk_or_null(self.name.clone())),
            (b"setname", [name]) => {
                self.name = checked(name)?;
                Ok(Reply::OK)
            }
            (b"setinfo", [field, _]) => match &keyword(field)[..] {
                b"lib-name" | b"lib-ver" => Ok(Reply::OK),
                _ => Err(error::quoting("ERR Unrecognized option '", field, "'")),
            },
            _ => Err(error::subcommand(
                "client",
                &args[0],
                &["id", "getname", "setname", "setinfo", "list", "info", "kill", "unblock"],
            )),
        }
    }
}

/// Executes `PING`, `ECHO` or `TIME`, which scripts may call too.
pub(crate) fn stateless(command: &Command, now_us: u64) -> Option<Reply> {
    Some(match (command.spec().name(), &command.args()[1..]) {
        ("ping", []) => Reply::status("PONG"),
        ("ping" | "echo", [message]) => Reply::Bulk(message.clone()),
        ("ping", _) => error::wrong_arity("ping"),
        ("time", _) => Reply::bulk_array(
            [now_us / 1_000_000, now_us % 1_000_000].map(|it| it.to_string().into()),
        ),
        _ => return None,
    })
}

fn auth(args: &[Bytes], host: &mut impl Host) -> Result<Reply, Reply> {
    match args {
        [_] if !host.requires_password() => Err(NO_PASSWORD_SET),
        [password] | [_, password] if host.authenticate(Some(password)) => Ok(Reply::OK),
        [_] | [_, _] => Err(WRONG_PASSWORD),
        _ => Err(error::SYNTAX),
    }
}

/// Checks a client's name. The empty name removes it.
fn checked(name: &Bytes) -> Result<Option<Bytes>, Reply> {
    if !name.iter().all(u8::is_ascii_graphic) {
        let text = "ERR Client names cannot contain spaces, newlines or special characters.";
        return Err(error::fixed(text));
    }
    if name.len() > MAX_NAME_BYTES {
        return Err(error::formatted(format!(
            "ERR a client name can have at most {MAX_NAME_BYTES} bytes"
        )));
    }
    Ok((!name.is_empty()).then(|| name.clone()))
}
