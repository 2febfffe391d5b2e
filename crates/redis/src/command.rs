//! Requests that name a supported command.

use bytes::Bytes;

use crate::{
    CommandSpec, Reply, error,
    family::{script, string},
    integer,
    table::Keys,
    unsupported,
    workload::TokenId,
};

/// Each repetition of a key can cost a pass over its value.
const MAX_REPEATED_KEYS: usize = 64;

/// A request with a known name and an acceptable number of arguments.
///
/// The arguments themselves are checked when the command runs. As in Redis, a bad argument therefore
/// fails one command of a transaction, and not the others.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command {
    spec: &'static CommandSpec,
    args: Vec<Bytes>,
    /// The sender of a script.
    pub(crate) token: Option<TokenId>,
}

impl Command {
    /// Looks up a request, whose first argument is the command's name in any case.
    ///
    /// # Errors
    /// The reply for an unknown command, one that is left out on purpose, or a wrong number of
    /// arguments. The connection stays usable.
    pub fn new(args: Vec<Bytes>) -> Result<Self, Reply> {
        let Some((name, rest)) = args.split_first() else {
            return Err(error::unknown_command(b"", &[]));
        };
        let Some(spec) = CommandSpec::find(name) else {
            let reply = unsupported::reply(name);
            return Err(reply.unwrap_or_else(|| error::unknown_command(name, rest)));
        };
        let expected = integer::magnitude(spec.arity());
        if args.len() < expected || (spec.arity() > 0 && args.len() > expected) {
            return Err(error::wrong_arity(spec.name()));
        }
        if spec.keys == Keys::AfterUsage
            && !(rest[0].eq_ignore_ascii_case(b"usage") && rest.len() > 1)
        {
            return Err(error::subcommand(spec.name(), &rest[0], &["usage"]));
        }
        let command = Self { spec, args, token: None };
        if spec.needs_one_key {
            command.check_one_key()?;
        }
        Ok(command)
    }

    /// A command whose only argument is a key.
    pub(crate) fn with_key(spec: &'static CommandSpec, key: Bytes) -> Self {
        Self { spec, args: vec![Bytes::from_static(spec.name().as_bytes()), key], token: None }
    }

    fn check_one_key(&self) -> Result<(), Reply> {
        let (name, first) = (self.spec.name(), self.keys().next());
        if self.named_keys().any(|key| Some(key) != first) {
            return Err(error::formatted(format!(
                "CROSSSLOT '{name}' would not be atomic, and works only if all its keys are the same"
            )));
        }
        match self.named_keys().nth(MAX_REPEATED_KEYS) {
            Some(_) => Err(error::formatted(format!(
                "ERR '{name}' can name its key at most {MAX_REPEATED_KEYS} times"
            ))),
            None => Ok(()),
        }
    }

    /// The command's entry in the command table.
    #[must_use]
    pub const fn spec(&self) -> &'static CommandSpec {
        self.spec
    }

    /// The arguments, starting with the name. [`Command::new`] turns them into an equal command.
    #[must_use]
    pub fn args(&self) -> &[Bytes] {
        &self.args
    }

    /// The keys, in order and with repetitions. A script with an invalid number of keys has none.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.named_keys().take(if self.spec.needs_one_key { 1 } else { usize::MAX })
    }

    fn named_keys(&self) -> impl Iterator<Item = &Bytes> {
        let counted = |at: usize| {
            let count = usize::try_from(integer::parse(&self.args[at])?).ok()?;
            self.args[at + 1..].get(..count).filter(|keys| !keys.is_empty())
        };
        let (keys, step) = match self.spec.keys {
            Keys::None | Keys::ShardChannels => (&[][..], 1),
            Keys::First => (&self.args[1..2], 1),
            Keys::AfterUsage => (&self.args[2..3], 1),
            Keys::All => (&self.args[1..], 1),
            Keys::Pairs => (&self.args[1..], 2),
            Keys::FirstTwo => (&self.args[1..3], 1),
            Keys::AfterOperator => (&self.args[2..], 1),
            Keys::Counted | Keys::FirstAndCounted => (counted(2).unwrap_or_default(), 1),
            // The handler reports an invalid count.
            Keys::CountedFirst => (counted(1).unwrap_or(&self.args[2..3]), 1),
        };
        let destination = (self.spec.keys == Keys::FirstAndCounted).then(|| &self.args[1]);
        destination.into_iter().chain(keys.iter().step_by(step))
    }

    /// The approximate size in memory.
    #[must_use]
    pub fn size_bytes(&self) -> usize {
        size_of::<Self>()
            + self.args.iter().map(|arg| size_of::<Bytes>() + arg.len()).sum::<usize>()
    }

    /// Whether an [`Operation`](crate::Operation) executes this command.
    pub(crate) fn is_for_keys(&self) -> bool {
        self.spec.handler.is_some()
            || matches!(self.spec.name(), "eval" | "eval_ro")
                && matches!(script::key_of(self), Ok(Some(_)))
    }

    /// Whether the command has the same outcome for every value, as a plain `SET` has.
    pub(crate) fn is_blind_write(&self) -> bool {
        match self.spec.name() {
            "set" => string::is_blind_set(&self.args[2..]),
            name => matches!(name, "setex" | "psetex" | "mset"),
        }
    }

    /// Divides a command into equivalent commands with one key each.
    pub(crate) fn split_by_key(self) -> Result<Vec<Self>, Reply> {
        let args_per_key = match self.spec.keys {
            _ if self.spec.needs_one_key || self.args.len() == 2 => return Ok(vec![self]),
            Keys::All => 1,
            Keys::Pairs => 2,
            _ => return Ok(vec![self]),
        };
        let (name, groups) = (&self.args[..1], self.args[1..].chunks_exact(args_per_key));
        if !groups.remainder().is_empty() {
            return Err(error::wrong_arity(self.spec.name()));
        }
        Ok(groups.map(|group| Self { args: [name, group].concat(), ..self }).collect())
    }
}
