//! The state of one connection: authentication, the database, and the open transaction.

pub(crate) mod admin;
mod blocking;
pub(crate) mod connection;
mod keyspace;
mod pubsub;
mod scripts;
mod server;
mod transactions;

use bytes::Bytes;
use quorate_record::Key;

use self::transactions::Watches;
pub use self::{
    keyspace::{KeyspaceCommand, Scan},
    scripts::{Eval, ScriptCommand},
    server::ServerInfo,
};
use crate::{
    Command, Database, Family, Plan, Protocol, Reply, Transaction, error, multi_operation::Rights,
    transaction_limits::TransactionLimits,
};

/// The maximum number of keys of one command.
const MAX_KEYS: usize = 100_000;

const NOT_AUTHENTICATED: Reply = error::fixed("NOAUTH Authentication required.");
const CANNOT_BLOCK: Reply =
    error::fixed("ERR this server runs blocking commands only in MULTI and in scripts");

/// The server, as one connection sees it.
pub trait Host {
    /// Whether clients must send a password.
    fn requires_password(&self) -> bool;

    /// Whether the client has sent a valid password, or needs none.
    fn is_authenticated(&self) -> bool;

    /// Gives the client the rights of `password`, or those of a new connection with `None`. Returns
    /// `false`, and changes nothing, if the password is wrong.
    fn authenticate(&mut self, password: Option<&Bytes>) -> bool;

    /// Whether the client may read or write the keys that begin with `prefix`, in any database.
    fn allows(&self, prefix: &[u8], is_write: bool) -> bool;

    /// Whether clients may delete all keys of database 0.
    fn allows_flush(&self) -> bool;

    /// Whether clients may load and run scripts.
    fn allows_scripts(&self) -> bool {
        true
    }

    /// Whether the caller executes [`Reply::Deferred`].
    fn has_pubsub(&self) -> bool {
        false
    }

    /// Executes a command about the server's connections or its slow commands.
    fn administer(&mut self, _command: admin::AdminCommand) -> Reply {
        error::fixed("ERR unknown subcommand: this server does not keep track of its clients")
    }

    /// The keys that the client may use, which also applies to its scripts.
    fn rights(&self) -> Rights;

    /// The limits that derive from `max_transaction_bytes`.
    fn transaction_limits(&self) -> TransactionLimits {
        TransactionLimits::MIN
    }

    /// The facts that `INFO`, `TIME` and similar commands report.
    fn info(&self) -> ServerInfo;

    /// The fields that only `INFO` reports, separated by spaces, after the name of their section.
    fn statistics(&self) -> Vec<(&'static str, String)> {
        Vec::new()
    }
}

/// Interprets the requests of one connection.
#[derive(Debug)]
pub struct Session {
    id: i64,
    protocol: Protocol,
    name: Option<Bytes>,
    database: Database,
    transaction: Option<Transaction>,
    watches: Watches,
    is_subscribed: bool,
}

/// What the caller does for a request.
#[derive(Debug)]
pub enum Action {
    /// Send this reply.
    Reply(Reply),
    /// Send this reply, and close the connection.
    Close(Reply),
    /// Add a plan to the [`Pipeline`](crate::Pipeline).
    Run(Plan),
    /// Read the [unread keys](Session::unread_watches) atomically, and pass their states to [`Session::watch_all`].
    Watch(Key),
    /// Execute a command that lists keys.
    Keyspace(KeyspaceCommand),
    /// Execute a command that uses the script cache, and pass its reply to [`Session::reply_or_queue`].
    Script(ScriptCommand),
}

impl Session {
    /// A new connection, with the number that `CLIENT ID` returns.
    #[must_use]
    pub fn new(id: i64) -> Self {
        let (protocol, database) = Default::default();
        Self {
            id,
            protocol,
            name: None,
            database,
            transaction: None,
            watches: Watches::default(),
            is_subscribed: false,
        }
    }

    /// The protocol version in which the reply to the last request is encoded.
    #[must_use]
    pub const fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// The approximate size of the commands that are queued since `MULTI`.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.transaction.as_ref().map_or(0, Transaction::size_bytes)
    }

    /// Whether commands are being queued for `EXEC`.
    #[must_use]
    pub const fn is_in_multi(&self) -> bool {
        self.transaction.is_some()
    }

    /// Drops the commands that are queued since `MULTI`, if there is one. Its `EXEC` then replies with `error`.
    pub fn fail_transaction(&mut self, error: Reply) {
        if let Some(transaction) = &mut self.transaction {
            transaction.fail_with(error);
        }
    }

    /// Whether a command that is queued since `MULTI` may write.
    #[must_use]
    pub fn has_queued_writes(&self) -> bool {
        self.transaction.as_ref().is_some_and(Transaction::has_writes)
    }

    /// Whether all earlier commands must have completed before `command` is [handled](Self::handle).
    #[must_use]
    pub fn must_wait(&self, command: &Command) -> bool {
        match command.spec().name() {
            "reset" | "quit" => true,
            _ if self.transaction.is_some() => false,
            "auth" | "select" | "watch" | "wait" | "script" | "info" | "slowlog" | "pubsub"
            | "time" => true,
            // A transaction sets the client's name only when it has its reply.
            "client" | "hello" => true,
            _ => {
                command.spec().family() == Family::Keyspace
                    || command.spec().changes_subscriptions()
                    || command.may_block()
            }
        }
    }

    /// Accepts a `RANDOMKEY`, for which [`KeyspaceCommand`] has no variant. Instead of calling [`handle`](Self::handle), the
    /// caller then chooses a key of this database that the client may read.
    pub fn random_key(&self, command: &Command, host: &impl Host) -> Option<Database> {
        let is_accepted = command.spec().name() == "randomkey"
            && self.transaction.is_none()
            && self.check(command, host).is_ok();
        is_accepted.then_some(self.database)
    }

    /// Handles the result of [`Command::new`].
    pub fn handle(&mut self, command: Result<Command, Reply>, host: &mut impl Host) -> Action {
        let ends_transaction = |it: &Command| matches!(it.spec().name(), "exec" | "discard");
        if command.as_ref().is_ok_and(ends_transaction) && !host.is_authenticated() {
            // The token may have been revoked since `MULTI`, and a client cannot send another one inside a transaction.
            self.transaction = None;
            self.watches = Watches::default();
        }
        let command = command.and_then(|command| self.check(&command, host).map(|()| command));
        let name = command.as_ref().map_or("", |command| command.spec().name());
        let queues_itself = command
            .as_ref()
            .is_ok_and(|it| matches!(it.spec().family(), Family::Script | Family::PubSub));
        if let Some(transaction) = &mut self.transaction
            && !matches!(name, "exec" | "discard" | "quit" | "reset")
            && !queues_itself
        {
            return Action::Reply(transaction.queue(command));
        }
        let action = command.and_then(|command| self.execute(command, host));
        action.unwrap_or_else(Action::Reply)
    }

    /// Completes an [`Action::Script`]. In a transaction, its reply is kept for `EXEC`, unless the script cache was
    /// unavailable. Then `EXEC` fails, because it would otherwise run the other commands without the script.
    pub fn reply_or_queue(&mut self, reply: Reply) -> Reply {
        match &mut self.transaction {
            Some(transaction) if reply.is_retryable() => transaction.queue(Err(reply)),
            Some(transaction) => transaction.queue_reply(reply),
            None => reply,
        }
    }

    /// Continues a [`ScriptCommand::Eval`] with the command from [`Eval::with_body`].
    pub fn run_script(&mut self, command: Command, host: &impl Host) -> Action {
        match &mut self.transaction {
            Some(transaction) => Action::Reply(transaction.queue(Ok(command))),
            None => Action::Run(self.plan(command, host)),
        }
    }

    /// Checks the client's rights, and the keys.
    fn check(&self, command: &Command, host: &impl Host) -> Result<(), Reply> {
        let spec = command.spec();
        if !host.is_authenticated() && !matches!(spec.name(), "auth" | "hello" | "quit" | "reset") {
            return Err(NOT_AUTHENTICATED);
        }
        self.check_while_subscribed(command)?;
        for (index, key) in command.keys().enumerate() {
            if index == MAX_KEYS {
                return Err(Reply::store_error(format_args!(
                    "a command can have at most {MAX_KEYS} keys"
                )));
            }
            if !host.allows(key, false) {
                return Err(error::KEY_NOT_ALLOWED);
            }
            // The writes of a script are checked when it makes them.
            if spec.is_write() && spec.family() != Family::Script && !host.allows(key, true) {
                return Err(error::no_permission(spec.name()));
            }
            self.database.check_key(key)?;
        }
        Ok(())
    }

    fn execute(&mut self, command: Command, host: &mut impl Host) -> Result<Action, Reply> {
        let reply = match (command.spec().family(), command.spec().name()) {
            (_, "quit") => return Ok(Action::Close(Reply::OK)),
            (_, "exec") => return self.exec(host),
            (_, "watch") => return self.start_watch(&command, host),
            (_, "multi") => {
                self.transaction = Some(Transaction::with_limits(host.transaction_limits()));
                Reply::OK
            }
            (_, "discard") => {
                self.transaction.take().ok_or(error::fixed("ERR DISCARD without MULTI"))?;
                self.watches = Watches::default();
                Reply::OK
            }
            (Family::Connection | Family::Transaction, _) => self.execute_local(&command, host),
            (Family::PubSub, _) => self.pubsub(command, host),
            (Family::Keyspace, _) => {
                return KeyspaceCommand::parse(&command, self.database, host).map(Action::Keyspace);
            }
            (Family::Script, _) => match ScriptCommand::parse(command, host) {
                Ok(command) => return Ok(Action::Script(command)),
                Err(error) => self.fail_script(error),
            },
            _ if command.may_block() => return Err(CANNOT_BLOCK),
            _ => return Ok(Action::Run(self.plan(command, host))),
        };
        Ok(Action::Reply(reply))
    }

    /// In a transaction, a bad argument fails only its command, but a missing right fails all.
    fn fail_script(&mut self, error: Reply) -> Reply {
        match &mut self.transaction {
            Some(transaction) if !error.has_code("ERR") => transaction.queue(Err(error)),
            _ => self.reply_or_queue(error),
        }
    }
}
