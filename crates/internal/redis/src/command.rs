//! Requests that name a supported command.

use std::collections::BTreeSet;

use bytes::Bytes;
use quorate_record::Key;

use crate::{
    CommandSpec, Database, Family, Reply, error,
    family::{moves, script, stream::read::Read, string},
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

/// The part of a request that keeps it from being a [`Command`].
#[derive(Clone, Copy, Debug)]
pub(crate) enum Invalid {
    Name,
    Arity,
    ExecArity,
    RepeatedKeys,
}

impl Command {
    /// Looks up a request, whose first argument is the command's name in any case.
    ///
    /// # Errors
    /// The reply for an unknown command, one that is left out on purpose, or a wrong number of
    /// arguments. The connection stays usable.
    pub fn new(args: Vec<Bytes>) -> Result<Self, Reply> {
        Self::parse(args).map_err(|(_, reply)| reply)
    }

    /// Like [`new`](Self::new), but the error for an `EXEC` with arguments has the code `EXECABORT`. The caller must then discard
    /// the transaction.
    pub fn from_client(args: Vec<Bytes>) -> Result<Self, Reply> {
        Self::parse(args).map_err(|(why, reply)| match why {
            Invalid::ExecArity => error::fixed(
                "EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command",
            ),
            _ => reply,
        })
    }

    /// Like [`new`](Self::new), and also returns why a request is invalid.
    #[inline]
    pub(crate) fn parse(args: Vec<Bytes>) -> Result<Self, (Invalid, Reply)> {
        let Some((name, rest)) = args.split_first() else {
            return Err((Invalid::Name, error::unknown_command(b"", &[])));
        };
        let Some(spec) = CommandSpec::find(name) else {
            let reply = unsupported::reply(name);
            let reply = reply.unwrap_or_else(|| error::unknown_command(name, rest));
            return Err((Invalid::Name, reply));
        };
        if !has_arity(&args, spec.arity()) {
            let why = if spec.name() == "exec" { Invalid::ExecArity } else { Invalid::Arity };
            return Err((why, error::wrong_arity(spec.name())));
        }
        if let Keys::AfterSubcommand(all) = spec.keys {
            let known = all.iter().find(|(name, _)| rest[0].eq_ignore_ascii_case(name.as_bytes()));
            if !known.is_some_and(|(_, arity)| has_arity(&args, *arity)) {
                let why = if known.is_some() { Invalid::Arity } else { Invalid::Name };
                let names = Vec::from_iter(all.iter().map(|(name, _)| *name));
                return Err((why, error::subcommand(spec.name(), &rest[0], &names)));
            }
        }
        let command = Self { spec, args, token: None };
        if spec.keys_handler.is_some() && command.repeats_keys_too_often() {
            let text = format!("a command can repeat its keys at most {MAX_REPEATED_KEYS} times");
            return Err((Invalid::RepeatedKeys, Reply::store_error(text)));
        }
        Ok(command)
    }

    /// A command with valid arguments, which follow its name.
    pub(crate) fn with_args<const N: usize>(spec: &'static CommandSpec, args: [Bytes; N]) -> Self {
        let name = Bytes::from_static(spec.name().as_bytes());
        Self { spec, args: [name].into_iter().chain(args).collect(), token: None }
    }

    fn repeats_keys_too_often(&self) -> bool {
        let count = self.named_keys().count();
        count > MAX_REPEATED_KEYS
            && count - self.named_keys().collect::<BTreeSet<_>>().len() > MAX_REPEATED_KEYS
    }

    /// Whether the store executes the command. This is true for commands with keys, and for scripts whose text is known.
    pub(crate) fn runs_in_store(&self) -> bool {
        self.spec.has_handler() || self.is_script()
    }

    /// The key of a command that the store executes, if it needs no transaction.
    #[inline]
    pub(crate) fn only_key(&self) -> Option<&Bytes> {
        let mut keys = self.keys();
        let first = keys.next().filter(|_| !self.needs_transaction());
        first.filter(|_| keys.next().is_none() || self.is_script())
    }

    /// Whether it takes an element that its client may otherwise never see, such as a job.
    #[must_use]
    pub fn is_pop(&self) -> bool {
        let is_pop = matches!(
            self.spec.name(),
            "lpop"
                | "rpop"
                | "lmpop"
                | "lmove"
                | "rpoplpush"
                | "spop"
                | "zpopmin"
                | "zpopmax"
                | "zmpop"
        );
        is_pop || (self.spec.is_blocking() && self.spec.is_write())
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
        let is_one = self.spec.keys_handler.is_some() && !self.has_different_keys();
        self.named_keys().take(if is_one { 1 } else { usize::MAX })
    }

    /// The stored keys for a client of `database`, including the destination in another database.
    pub(crate) fn stored_keys(
        &self,
        database: Database,
    ) -> impl Iterator<Item = Result<Key, Reply>> {
        let other = self.spec.keys_handler.and_then(|_| moves::key_in_database(self));
        let named = self.keys().take(if other.is_some() { 1 } else { usize::MAX });
        let named = named.map(move |name| (database, name)).chain(other);
        named.map(|(database, name)| database.stored_key(name))
    }

    fn named_keys(&self) -> impl Iterator<Item = &Bytes> {
        let counted = |at: usize| {
            let count = usize::try_from(integer::parse(&self.args[at])?).ok()?;
            self.args[at + 1..].get(..count).filter(|keys| !keys.is_empty())
        };
        let (keys, step) = match self.spec.keys {
            Keys::None | Keys::ShardChannels => (&[][..], 1),
            Keys::First => (&self.args[1..2], 1),
            Keys::AfterSubcommand(_) => (&self.args[2..3], 1),
            Keys::All => (&self.args[1..], 1),
            Keys::Pairs => (&self.args[1..], 2),
            Keys::FirstTwo => (&self.args[1..3], 1),
            Keys::AfterOperator => (&self.args[2..], 1),
            Keys::Counted | Keys::FirstAndCounted => (counted(2).unwrap_or_default(), 1),
            // The handler reports an invalid count or option.
            Keys::CountedFirst => (counted(1).unwrap_or(&self.args[2..3]), 1),
            Keys::AfterStreams => (Read::parse(self).map_or(&self.args[2..3], |it| it.keys), 1),
            Keys::CountedAfterTimeout => (counted(2).unwrap_or(&self.args[3..4]), 1),
            Keys::BeforeTimeout => (&self.args[1..self.args.len() - 1], 1),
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

    /// The length to which a valid `SETBIT` or `SETRANGE` extends its string.
    pub(crate) fn padded_bytes(&self) -> Option<usize> {
        let units_per_byte = match self.spec.name() {
            "setbit" => 8,
            "setrange" => 1,
            _ => return None,
        };
        let bytes = usize::try_from(integer::parse(self.args.get(2)?)? / units_per_byte).ok()?;
        (bytes <= quorate_record::MAX_VALUE_BYTES).then_some(bytes)
    }

    /// Whether an [`Operation`](crate::Operation) executes this command.
    pub(crate) fn is_for_keys(&self) -> bool {
        self.spec.has_handler()
            || matches!(self.spec.name(), "eval" | "eval_ro")
                && matches!(script::key_of(self), Ok(Some(_)))
    }

    /// Whether only a [`MultiOperation`](crate::MultiOperation) can execute this command.
    pub(crate) fn needs_transaction(&self) -> bool {
        match self.spec.keys_handler {
            Some(_) => self.has_different_keys() || moves::key_in_database(self).is_some(),
            None => self.is_script() && !self.is_for_keys(),
        }
    }

    /// Whether it is a script with its text.
    #[must_use]
    pub fn is_script(&self) -> bool {
        self.spec.family() == Family::Script && matches!(self.spec.name(), "eval" | "eval_ro")
    }

    /// Whether it repeats a command for each of several keys, as `DEL` and `MSET` do.
    pub(crate) fn is_divisible(&self) -> bool {
        matches!(self.spec.keys, Keys::All | Keys::Pairs)
            && self.spec.keys_handler.is_none()
            && self.args.len() > 2
    }

    pub(crate) fn has_different_keys(&self) -> bool {
        let mut keys = self.named_keys();
        keys.next().is_some_and(|first| keys.any(|key| key != first))
    }

    /// Whether it has more than `limit` different keys.
    pub(crate) fn has_more_keys_than(&self, limit: usize) -> bool {
        let mut keys = BTreeSet::new();
        self.args.len() > limit
            && self.named_keys().any(|key| keys.insert(key) && keys.len() > limit)
    }

    /// Whether it waits if it finds nothing, unless it is in a transaction or a script.
    pub(crate) fn may_block(&self) -> bool {
        self.spec.is_blocking()
            && (self.spec.keys != Keys::AfterStreams
                || Read::parse(self).is_ok_and(|it| it.waits()))
    }

    /// Whether it may make the value of its key larger. What a consumer group notes does not count.
    pub(crate) fn may_grow(&self) -> bool {
        match self.spec.name() {
            "lset" | "linsert" | "lpushx" | "rpushx" => true,
            "xgroup" => false,
            _ => self.spec.may_create,
        }
    }

    /// Whether the outcome may depend on the time, apart from whether a value has expired.
    pub(crate) fn uses_time(&self) -> bool {
        match self.spec.name() {
            "set" => string::has_expiry(&self.args[2..]),
            "xadd" | "xgroup" | "xreadgroup" | "xclaim" | "xautoclaim" | "xpending" | "xinfo" => {
                true
            }
            "setex" | "psetex" | "getex" | "ttl" | "pttl" | "restore" => true,
            "expire" | "pexpire" | "expireat" | "pexpireat" => true,
            _ => self.spec.family() == Family::Script,
        }
    }

    /// The number of values whose size adds to the running time of the command. `None` if the sizes of its values and its arguments
    /// do not bound the time.
    pub(crate) fn passes_over_value(&self) -> Option<usize> {
        match (self.spec.family(), self.spec.name()) {
            (Family::Script, _) | (_, "setrange" | "hscan" | "sscan" | "zscan") => None,
            (_, "setbit" | "bitfield" | "restore") => None,
            (_, "srandmember" | "hrandfield" | "zrandmember") if self.args.len() > 2 => None,
            (_, "append" | "bitcount" | "bitpos" | "bitfield_ro" | "dump" | "pfadd") => Some(1),
            (_, "bitop" | "pfcount" | "pfmerge") => Some(self.named_keys().count()),
            (Family::String | Family::Key, _) => Some(0),
            _ => Some(self.named_keys().count()),
        }
    }

    /// Whether its time depends only on its arguments, if its collections are roots.
    pub(crate) fn is_independent_of_size(&self) -> bool {
        match self.spec.name() {
            "llen" | "lindex" | "lset" | "ltrim" | "lpush" | "rpush" | "lpushx" | "rpushx" => true,
            "lmove" | "rpoplpush" | "hget" | "hmget" | "hexists" | "hlen" | "hstrlen" => true,
            "hset" | "hmset" | "hsetnx" | "hdel" | "hincrby" | "hincrbyfloat" => true,
            "scard" | "sismember" | "smismember" | "sadd" | "srem" | "smove" => true,
            "zcard" | "zscore" | "zmscore" | "zrank" | "zrevrank" | "zcount" => true,
            "zadd" | "zincrby" | "zrem" => true,
            "lpop" | "rpop" | "spop" | "zpopmin" | "zpopmax" => self.args.len() == 2,
            "lmpop" | "zmpop" => self.args.len() == 3 + self.named_keys().count(),
            "xadd" | "xlen" | "xack" | "xdel" | "xtrim" | "xsetid" => true,
            "xread" | "xreadgroup" => Read::parse(self).is_ok_and(|it| it.is_quick()),
            "copy" => false,
            _ => self.passes_over_value() == Some(0),
        }
    }

    /// Whether the command has the same outcome for every value, as a plain `SET` has.
    pub(crate) fn is_blind_write(&self) -> bool {
        match self.spec.name() {
            "set" => string::is_blind_set(&self.args[2..]),
            name => matches!(name, "setex" | "psetex" | "mset"),
        }
    }

    /// Whether it is a form of `SET` or of `DEL`.
    pub(crate) fn replaces_value(&self) -> bool {
        matches!(
            self.spec.name(),
            "set"
                | "setex"
                | "psetex"
                | "setnx"
                | "getset"
                | "mset"
                | "msetnx"
                | "restore"
                | "del"
                | "unlink"
                | "getdel"
        )
    }

    /// Divides a command into equivalent commands with one key each.
    pub(crate) fn split_by_key(self) -> Result<Vec<Self>, Reply> {
        if !self.is_divisible() {
            return Ok(vec![self]);
        }
        let args_per_key = if self.spec.keys == Keys::Pairs { 2 } else { 1 };
        let name = &self.args[..1];
        let groups = self.args[1..].chunks_exact(args_per_key);
        if !groups.remainder().is_empty() {
            return Err(error::wrong_arity(self.spec.name()));
        }
        Ok(groups.map(|group| Self { args: [name, group].concat(), ..self }).collect())
    }
}

fn has_arity(args: &[Bytes], arity: i64) -> bool {
    let expected = integer::magnitude(arity);
    args.len() == expected || (arity < 0 && args.len() > expected)
}
