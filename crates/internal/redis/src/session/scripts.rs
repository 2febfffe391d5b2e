//! Parses the commands that use the script cache.

use bytes::Bytes;

use super::{Host, keyspace::is_flush_mode};
use crate::{
    Command, Environment, Reply,
    error::{self, CommandError},
    family::{
        KeyState, keyword,
        script::{self, OneKey},
    },
    workload::TokenId,
};

/// The maximum number of arguments of `SCRIPT EXISTS`. Each costs an atomic read.
const MAX_DIGESTS: usize = 1024;

/// A command that reads or changes the script cache.
#[derive(Debug)]
pub enum ScriptCommand {
    /// `EVAL`, `EVALSHA` or one of their read-only forms.
    Eval(Eval),
    /// `SCRIPT LOAD`, with the script's text.
    Load(Bytes),
    /// `SCRIPT EXISTS`, with the digests.
    Exists(Vec<Bytes>),
    /// `SCRIPT FLUSH`
    Flush,
}

/// A request to run a script, whose text may still have to be looked up.
#[derive(Debug)]
pub struct Eval(Command);

impl ScriptCommand {
    pub(super) fn parse(command: Command, host: &impl Host) -> Result<Self, Reply> {
        if !host.allows_scripts() {
            return Err(error::fixed(
                "NOPERM scripts are disabled by the setting redis_allow_scripts",
            ));
        }
        if command.spec().name() != "script" {
            script::check_key_count(&command)?;

            return Ok(Self::Eval(Eval(command)));
        }
        let args = &command.args()[1..];
        match (&keyword(&args[0])[..], &args[1..]) {
            (b"load", [body]) => Ok(Self::Load(body.clone())),
            (b"exists", digests) if digests.len() > MAX_DIGESTS => Err(error::formatted(format!(
                "ERR SCRIPT EXISTS can have at most {MAX_DIGESTS} digests"
            ))),
            (b"exists", digests @ [_, ..]) => Ok(Self::Exists(digests.to_vec())),
            (b"flush", _) if !host.allows(b"", true) => Err(error::no_permission("script|flush")),
            (b"flush", []) => Ok(Self::Flush),
            (b"flush", [mode]) if is_flush_mode(mode) => Ok(Self::Flush),
            (b"flush", _) => Err(error::fixed("ERR SCRIPT FLUSH only support SYNC|ASYNC option")),
            _ => Err(error::subcommand("script", &args[0], &["load", "exists", "flush"])),
        }
    }
}

impl Eval {
    /// The reply if the cache has no script with the digest.
    pub const NOT_FOUND: Reply = error::fixed("NOSCRIPT No matching script. Please use EVAL.");

    /// The reply of a node that has no interpreter.
    pub const UNSUPPORTED: Reply = error::NO_SCRIPTING;

    /// Whether [`source`](Self::source) is a digest, and not the script's text.
    #[must_use]
    pub fn has_digest(&self) -> bool {
        self.0.spec().name().starts_with("evalsha")
    }

    /// The script's text or digest.
    #[must_use]
    pub fn source(&self) -> &Bytes {
        &self.0.args()[1]
    }

    /// The equivalent `EVAL` or `EVAL_RO` with this text.
    #[must_use]
    pub fn with_body(self, body: Bytes) -> Command {
        let name = if self.0.spec().is_write() { "eval" } else { "eval_ro" };
        let args = [name.into(), body].into_iter().chain(self.0.args()[2..].iter().cloned());
        Command::new(args.collect()).expect("all forms have the same arguments")
    }

    /// Like [`with_body`](Self::with_body), and counts the run toward the token's share of the workers.
    #[must_use]
    pub fn with_body_and_token(self, body: Bytes, token: TokenId) -> Command {
        let mut command = self.with_body(body);
        command.token = Some(token);
        command
    }

    /// Runs a command from [`with_body`](Self::with_body) that has no key.
    #[must_use]
    pub fn run_without_key(command: &Command, environment: &Environment<'_>) -> Reply {
        let mut state = KeyState::new(None, environment);
        let time_factor = environment.limits.time_factor();
        script::eval(
            &mut OneKey::new(command, &mut state, false),
            command,
            time_factor,
            environment,
        )
        .unwrap_or_else(CommandError::into_reply)
    }
}
