//! The command table.

use std::{fmt, sync::LazyLock};

use crate::{
    blocking,
    family::{
        Handler, bitmap, combine, hash, hyperloglog, key, keys::KeysHandler, list, moves, random,
        set, stream, string, zset,
    },
};

/// A group of related commands.
///
/// This crate executes the commands of the six families from [`String`](Self::String) to
/// [`SortedSet`](Self::SortedSet), those of streams, and scripts, as [operations](crate::Operation). The others need a
/// [connection](crate::Session) or the whole store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Family {
    /// Commands about the connection or the server, such as `HELLO` and `INFO`.
    Connection,
    /// Commands that list keys, such as `SCAN` and `FLUSHDB`.
    Keyspace,
    /// `MULTI` and the related commands.
    Transaction,
    /// Lua scripts.
    Script,
    /// Strings, counters, bitmaps and HyperLogLogs.
    String,
    /// Commands for a value of any type, such as `DEL` and `EXPIRE`.
    Key,
    /// Hashes.
    Hash,
    /// Sets.
    Set,
    /// Lists.
    List,
    /// Sorted sets.
    SortedSet,
    /// Publishing and subscribing.
    PubSub,
    /// Streams and their consumer groups.
    Stream,
}

impl Family {
    /// The name in lower case, for metric labels.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Connection => "connection",
            Self::Keyspace => "keyspace",
            Self::Transaction => "transaction",
            Self::Script => "script",
            Self::String => "string",
            Self::Key => "key",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::List => "list",
            Self::SortedSet => "sorted_set",
            Self::PubSub => "pubsub",
            Self::Stream => "stream",
        }
    }
}

/// Which arguments of a command are keys.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Keys {
    None,
    First,
    All,
    /// Keys and values alternate.
    Pairs,
    /// The second argument is the number of keys that follow it.
    Counted,
    /// The key follows one of these subcommands, each with its arity.
    AfterSubcommand(&'static [(&'static str, i64)]),
    /// The first half of the arguments after the option `STREAMS`.
    AfterStreams,
    FirstTwo,
    /// All arguments but the first.
    AfterOperator,
    /// The first argument is the number of keys that follow it.
    CountedFirst,
    /// The first argument, and those that the second one counts.
    FirstAndCounted,
    /// All arguments but the last.
    BeforeTimeout,
    /// The first argument is a timeout, and the second is the number of keys that follow it.
    CountedAfterTimeout,
    /// None, but `COMMAND` reports shard channels as keys.
    ShardChannels,
}

/// An entry of the command table.
pub struct CommandSpec {
    name: &'static str,
    arity: i64,
    family: Family,
    is_write: bool,
    is_blocking: bool,
    /// Whether the command may write a key that is absent.
    pub(crate) may_create: bool,
    pub(crate) keys: Keys,
    /// Executes the command for one key.
    pub(crate) handler: Option<Handler>,
    /// Executes a command that cannot be divided by key. The caller executes one that has neither handler.
    pub(crate) keys_handler: Option<KeysHandler>,
}

impl CommandSpec {
    /// All supported commands.
    #[must_use]
    pub fn all() -> &'static [Self] {
        TABLE
    }

    /// Looks up a command by its name, in any case.
    #[must_use]
    pub fn find(name: &[u8]) -> Option<&'static Self> {
        static BUCKETS: LazyLock<Vec<Vec<&CommandSpec>>> = LazyLock::new(|| {
            let mut buckets = vec![Vec::new(); NAME_BUCKETS];
            for spec in CommandSpec::all() {
                buckets[bucket_of(spec.name.as_bytes())].push(spec);
            }
            buckets
        });
        let mut candidates = BUCKETS[bucket_of(name)].iter().copied();
        candidates.find(|spec| spec.name.as_bytes().eq_ignore_ascii_case(name))
    }

    /// Whether a command is supported, given its name in `INFO commandstats`, such as `get` or `client|id`.
    #[must_use]
    pub fn supports(name: &str) -> bool {
        const SUBCOMMANDS: &str = "client|id client|getname client|setname client|setinfo command|count command|list command|info \
            config|get function|flush script|load script|exists script|flush \
            pubsub|channels pubsub|numsub pubsub|numpat pubsub|shardchannels pubsub|shardnumsub \
            client|list client|info client|kill client|unblock slowlog|get slowlog|len slowlog|reset";
        let is_for_key = |(command, subcommand): (&str, &str)| {
            let keys = Self::find(command.as_bytes()).map(|it| it.keys);
            matches!(keys, Some(Keys::AfterSubcommand(all)) if all.iter().any(|it| it.0 == subcommand))
        };
        Self::find(name.as_bytes()).is_some()
            || SUBCOMMANDS.split(' ').any(|it| it == name)
            || name.split_once('|').is_some_and(is_for_key)
    }

    /// The position in [`all`](Self::all).
    #[must_use]
    pub fn index(&'static self) -> usize {
        (std::ptr::from_ref(self).addr() - TABLE.as_ptr().addr()) / size_of::<Self>()
    }

    /// The name, in lower case.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// The number of arguments, including the name. A negative number `-n` means at least `n`.
    #[must_use]
    pub const fn arity(&self) -> i64 {
        self.arity
    }

    /// The family.
    #[must_use]
    pub const fn family(&self) -> Family {
        self.family
    }

    /// Whether the command may change a key.
    #[must_use]
    pub const fn is_write(&self) -> bool {
        self.is_write
    }

    /// Whether the command may change a key, or publishes a message.
    #[must_use]
    pub fn has_effect(&self) -> bool {
        self.is_write || matches!(self.name, "publish" | "spublish")
    }

    /// Whether the command may wait for another client, if its options allow that, and unless it is in a transaction or a script.
    #[must_use]
    pub const fn is_blocking(&self) -> bool {
        self.is_blocking
    }

    /// Whether the command subscribes or unsubscribes.
    #[must_use]
    pub fn changes_subscriptions(&self) -> bool {
        self.family == Family::PubSub && self.name.ends_with("subscribe")
    }

    /// The position of the first key, that of the last key, and the step between keys, as `COMMAND`
    /// reports them. A negative last position counts from the end. All three are 0 if the command has
    /// no keys at fixed positions.
    #[must_use]
    pub const fn key_positions(&self) -> [i64; 3] {
        match self.keys {
            Keys::None
            | Keys::Counted
            | Keys::AfterSubcommand(_)
            | Keys::AfterStreams
            | Keys::CountedFirst
            | Keys::CountedAfterTimeout => [0, 0, 0],
            Keys::BeforeTimeout => [1, -2, 1],
            Keys::First | Keys::FirstAndCounted => [1, 1, 1],
            Keys::FirstTwo => [1, 2, 1],
            Keys::AfterOperator => [2, -1, 1],
            Keys::All if self.arity > 0 => [1, self.arity - 1, 1],
            Keys::ShardChannels if self.arity > 0 => [1, 1, 1],
            Keys::All | Keys::ShardChannels => [1, -1, 1],
            Keys::Pairs => [1, -1, 2],
        }
    }

    const fn keys(self, keys: Keys) -> Self {
        Self { keys, ..self }
    }

    pub(crate) const fn has_handler(&self) -> bool {
        self.handler.is_some() || self.keys_handler.is_some()
    }

    /// Makes it a write that does nothing if all its keys are absent.
    const fn edits(self) -> Self {
        Self { is_write: true, ..self }
    }

    const fn writes(self) -> Self {
        Self { is_write: true, may_create: true, ..self }
    }
}

const NAME_BUCKETS: usize = 1024;

/// A hash of a name in any case. Its length and its ends tell most commands apart.
fn bucket_of(name: &[u8]) -> usize {
    let letter = |byte: Option<&u8>| byte.map_or(0, |it| usize::from(it.to_ascii_lowercase()));
    (letter(name.first()) * 131 + letter(name.last()) * 17 + name.len()) % NAME_BUCKETS
}

impl fmt::Debug for CommandSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name)
    }
}

impl PartialEq for CommandSpec {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for CommandSpec {}

/// A command that the caller executes.
const fn external(name: &'static str, arity: i64, family: Family) -> CommandSpec {
    CommandSpec {
        name,
        arity,
        family,
        is_write: false,
        is_blocking: false,
        keys: Keys::None,
        handler: None,
        keys_handler: None,
        may_create: false,
    }
}

const fn pubsub(name: &'static str, arity: i64) -> CommandSpec {
    external(name, arity, Family::PubSub)
}

const fn read(name: &'static str, arity: i64, family: Family, handler: Handler) -> CommandSpec {
    CommandSpec { keys: Keys::First, handler: Some(handler), ..external(name, arity, family) }
}

const fn write(name: &'static str, arity: i64, family: Family, handler: Handler) -> CommandSpec {
    read(name, arity, family, handler).writes()
}

/// A command that writes only a key that exists.
const fn edit(name: &'static str, arity: i64, family: Family, handler: Handler) -> CommandSpec {
    CommandSpec { may_create: false, ..write(name, arity, family, handler) }
}

/// A command that cannot be divided by key.
const fn joint(
    name: &'static str,
    arity: i64,
    family: Family,
    (keys, handler): (Keys, KeysHandler),
) -> CommandSpec {
    CommandSpec { keys, keys_handler: Some(handler), ..external(name, arity, family) }
}

/// A pop that waits for an element.
const fn blocking_pop(name: &'static str, arity: i64, family: Family, keys: Keys) -> CommandSpec {
    let spec = joint(name, arity, family, (keys, blocking::execute)).edits();
    CommandSpec { is_blocking: true, ..spec }
}

/// A read of streams, which waits if it has the option `BLOCK`.
const fn stream_read(name: &'static str, arity: i64) -> CommandSpec {
    let spec = joint(name, arity, Family::Stream, (Keys::AfterStreams, stream::read::execute));
    CommandSpec { is_blocking: true, ..spec }
}

const XGROUP: Keys = Keys::AfterSubcommand(&[
    ("create", -5),
    ("setid", -5),
    ("destroy", 4),
    ("createconsumer", 5),
    ("delconsumer", 5),
]);
const XINFO: Keys = Keys::AfterSubcommand(&[("stream", -3), ("groups", 3), ("consumers", 4)]);

static TABLE: &[CommandSpec] = &[
    external("hello", -1, Family::Connection),
    external("auth", -2, Family::Connection),
    external("ping", -1, Family::Connection),
    external("echo", 2, Family::Connection),
    external("quit", -1, Family::Connection),
    external("reset", 1, Family::Connection),
    external("select", 2, Family::Connection),
    external("client", -2, Family::Connection),
    external("info", -1, Family::Connection),
    external("command", -1, Family::Connection),
    external("config", -2, Family::Connection),
    external("time", 1, Family::Connection),
    external("role", 1, Family::Connection),
    external("wait", 3, Family::Connection),
    external("function", -2, Family::Connection),
    external("slowlog", -2, Family::Connection),
    external("dbsize", 1, Family::Keyspace),
    external("scan", -2, Family::Keyspace),
    external("keys", 2, Family::Keyspace),
    external("randomkey", 1, Family::Keyspace),
    external("flushdb", -1, Family::Keyspace).writes(),
    external("flushall", -1, Family::Keyspace).writes(),
    external("multi", 1, Family::Transaction),
    external("exec", 1, Family::Transaction),
    external("discard", 1, Family::Transaction),
    external("watch", -2, Family::Transaction).keys(Keys::All),
    external("unwatch", 1, Family::Transaction),
    external("eval", -3, Family::Script).keys(Keys::Counted).writes(),
    external("evalsha", -3, Family::Script).keys(Keys::Counted).writes(),
    external("eval_ro", -3, Family::Script).keys(Keys::Counted),
    external("evalsha_ro", -3, Family::Script).keys(Keys::Counted),
    external("script", -2, Family::Script),
    pubsub("subscribe", -2),
    pubsub("unsubscribe", -1),
    pubsub("psubscribe", -2),
    pubsub("punsubscribe", -1),
    pubsub("ssubscribe", -2).keys(Keys::ShardChannels),
    pubsub("sunsubscribe", -1).keys(Keys::ShardChannels),
    pubsub("pubsub", -2),
    pubsub("publish", 3),
    pubsub("spublish", 3).keys(Keys::ShardChannels),
    read("get", 2, Family::String, string::get),
    read("mget", -2, Family::String, string::mget).keys(Keys::All),
    read("strlen", 2, Family::String, string::strlen),
    read("getrange", 4, Family::String, string::getrange),
    write("set", -3, Family::String, string::set),
    write("setnx", 3, Family::String, string::setnx),
    write("setex", 4, Family::String, string::setex),
    write("psetex", 4, Family::String, string::psetex),
    write("mset", -3, Family::String, string::set).keys(Keys::Pairs),
    write("getset", 3, Family::String, string::getset),
    edit("getdel", 2, Family::String, string::getdel),
    edit("getex", -2, Family::String, string::getex),
    write("incr", 2, Family::String, string::incr),
    write("incrby", 3, Family::String, string::incrby),
    write("decr", 2, Family::String, string::decr),
    write("decrby", 3, Family::String, string::decrby),
    write("incrbyfloat", 3, Family::String, string::incrbyfloat),
    write("append", 3, Family::String, string::append),
    write("setrange", 4, Family::String, string::setrange),
    read("substr", 4, Family::String, string::getrange),
    joint("msetnx", -3, Family::String, (Keys::Pairs, string::msetnx)).writes(),
    read("getbit", 3, Family::String, bitmap::getbit),
    read("bitcount", -2, Family::String, bitmap::bitcount),
    read("bitpos", -3, Family::String, bitmap::bitpos),
    read("bitfield_ro", -2, Family::String, bitmap::bitfield),
    write("setbit", 4, Family::String, bitmap::setbit),
    write("bitfield", -2, Family::String, bitmap::bitfield),
    joint("bitop", -4, Family::String, (Keys::AfterOperator, bitmap::bitop)).edits(),
    joint("pfcount", -2, Family::String, (Keys::All, hyperloglog::pfcount)),
    write("pfadd", -2, Family::String, hyperloglog::pfadd),
    joint("pfmerge", -2, Family::String, (Keys::All, hyperloglog::pfmerge)).writes(),
    read("exists", -2, Family::Key, key::exists).keys(Keys::All),
    read("touch", -2, Family::Key, key::exists).keys(Keys::All),
    read("type", 2, Family::Key, key::type_name),
    read("memory", -2, Family::Key, key::memory_usage)
        .keys(Keys::AfterSubcommand(&[("usage", -3)])),
    read("ttl", 2, Family::Key, key::ttl),
    read("pttl", 2, Family::Key, key::pttl),
    read("expiretime", 2, Family::Key, key::expiretime),
    read("pexpiretime", 2, Family::Key, key::pexpiretime),
    edit("del", -2, Family::Key, key::del).keys(Keys::All),
    edit("unlink", -2, Family::Key, key::del).keys(Keys::All),
    edit("expire", -3, Family::Key, key::expire),
    edit("pexpire", -3, Family::Key, key::pexpire),
    edit("expireat", -3, Family::Key, key::expireat),
    edit("pexpireat", -3, Family::Key, key::pexpireat),
    edit("persist", 2, Family::Key, key::persist),
    read("dump", 2, Family::Key, key::dump),
    write("restore", -4, Family::Key, key::restore),
    joint("rename", 3, Family::Key, (Keys::FirstTwo, moves::rename)).edits(),
    joint("renamenx", 3, Family::Key, (Keys::FirstTwo, moves::rename)).edits(),
    joint("copy", -3, Family::Key, (Keys::FirstTwo, moves::copy)).edits(),
    joint("move", 3, Family::Key, (Keys::First, moves::move_key)).edits(),
    read("hget", 3, Family::Hash, hash::hget),
    read("hmget", -3, Family::Hash, hash::hmget),
    read("hgetall", 2, Family::Hash, hash::hgetall),
    read("hexists", 3, Family::Hash, hash::hexists),
    read("hlen", 2, Family::Hash, hash::hlen),
    read("hkeys", 2, Family::Hash, hash::hkeys),
    read("hvals", 2, Family::Hash, hash::hvals),
    read("hstrlen", 3, Family::Hash, hash::hstrlen),
    read("hscan", -3, Family::Hash, hash::hscan),
    write("hset", -4, Family::Hash, hash::hset),
    write("hsetnx", 4, Family::Hash, hash::hsetnx),
    write("hmset", -4, Family::Hash, hash::hmset),
    edit("hdel", -3, Family::Hash, hash::hdel),
    write("hincrby", 4, Family::Hash, hash::hincrby),
    write("hincrbyfloat", 4, Family::Hash, hash::hincrbyfloat),
    read("hrandfield", -2, Family::Hash, random::hrandfield),
    read("smembers", 2, Family::Set, set::smembers),
    read("sismember", 3, Family::Set, set::sismember),
    read("smismember", -3, Family::Set, set::smismember),
    read("scard", 2, Family::Set, set::scard),
    read("sscan", -3, Family::Set, set::sscan),
    write("sadd", -3, Family::Set, set::sadd),
    edit("srem", -3, Family::Set, set::srem),
    edit("spop", -2, Family::Set, set::spop),
    read("srandmember", -2, Family::Set, random::srandmember),
    joint("sunion", -2, Family::Set, (Keys::All, combine::sets)),
    joint("sinter", -2, Family::Set, (Keys::All, combine::sets)),
    joint("sdiff", -2, Family::Set, (Keys::All, combine::sets)),
    joint("sintercard", -3, Family::Set, (Keys::CountedFirst, combine::sintercard)),
    joint("smove", 4, Family::Set, (Keys::FirstTwo, moves::smove)).edits(),
    joint("sunionstore", -3, Family::Set, (Keys::All, combine::sets)).edits(),
    joint("sinterstore", -3, Family::Set, (Keys::All, combine::sets)).edits(),
    joint("sdiffstore", -3, Family::Set, (Keys::All, combine::sets)).edits(),
    read("llen", 2, Family::List, list::llen),
    read("lindex", 3, Family::List, list::lindex),
    read("lrange", 4, Family::List, list::lrange),
    write("lpush", -3, Family::List, list::lpush),
    write("rpush", -3, Family::List, list::rpush),
    edit("lpop", -2, Family::List, list::lpop),
    edit("rpop", -2, Family::List, list::rpop),
    edit("ltrim", 4, Family::List, list::ltrim),
    edit("lrem", 4, Family::List, list::lrem),
    edit("lset", 4, Family::List, list::lset),
    read("lpos", -3, Family::List, list::lpos),
    edit("linsert", 5, Family::List, list::linsert),
    edit("lpushx", -3, Family::List, list::lpushx),
    edit("rpushx", -3, Family::List, list::rpushx),
    joint("rpoplpush", 3, Family::List, (Keys::FirstTwo, moves::lmove)).edits(),
    joint("lmove", 5, Family::List, (Keys::FirstTwo, moves::lmove)).edits(),
    joint("lmpop", -4, Family::List, (Keys::CountedFirst, moves::lmpop)).edits(),
    blocking_pop("blpop", -3, Family::List, Keys::BeforeTimeout),
    blocking_pop("brpop", -3, Family::List, Keys::BeforeTimeout),
    blocking_pop("brpoplpush", 4, Family::List, Keys::FirstTwo),
    blocking_pop("blmove", 6, Family::List, Keys::FirstTwo),
    blocking_pop("blmpop", -5, Family::List, Keys::CountedAfterTimeout),
    read("zscore", 3, Family::SortedSet, zset::zscore),
    read("zcard", 2, Family::SortedSet, zset::zcard),
    read("zcount", 4, Family::SortedSet, zset::zcount),
    read("zrank", 3, Family::SortedSet, zset::zrank),
    read("zrevrank", 3, Family::SortedSet, zset::zrevrank),
    read("zrange", -4, Family::SortedSet, zset::zrange),
    read("zrevrange", -4, Family::SortedSet, zset::zrevrange),
    read("zrangebyscore", -4, Family::SortedSet, zset::zrangebyscore),
    read("zrevrangebyscore", -4, Family::SortedSet, zset::zrevrangebyscore),
    read("zscan", -3, Family::SortedSet, zset::zscan),
    write("zadd", -4, Family::SortedSet, zset::zadd),
    write("zincrby", 4, Family::SortedSet, zset::zincrby),
    edit("zrem", -3, Family::SortedSet, zset::zrem),
    edit("zremrangebyscore", 4, Family::SortedSet, zset::zremrangebyscore),
    edit("zremrangebyrank", 4, Family::SortedSet, zset::zremrangebyrank),
    edit("zpopmin", -2, Family::SortedSet, zset::zpopmin),
    edit("zpopmax", -2, Family::SortedSet, zset::zpopmax),
    read("zmscore", -3, Family::SortedSet, zset::zmscore),
    read("zlexcount", 4, Family::SortedSet, zset::zlexcount),
    read("zrangebylex", -4, Family::SortedSet, zset::zrangebylex),
    read("zrevrangebylex", -4, Family::SortedSet, zset::zrevrangebylex),
    read("zrandmember", -2, Family::SortedSet, random::zrandmember),
    edit("zremrangebylex", 4, Family::SortedSet, zset::zremrangebylex),
    joint("zmpop", -4, Family::SortedSet, (Keys::CountedFirst, moves::zmpop)).edits(),
    joint("zrangestore", -5, Family::SortedSet, (Keys::FirstTwo, zset::zrangestore)).edits(),
    joint("zintercard", -3, Family::SortedSet, (Keys::CountedFirst, combine::zintercard)),
    joint("zunion", -3, Family::SortedSet, (Keys::CountedFirst, combine::sorted_sets)),
    joint("zunionstore", -4, Family::SortedSet, (Keys::FirstAndCounted, combine::sorted_sets))
        .edits(),
    joint("zinter", -3, Family::SortedSet, (Keys::CountedFirst, combine::sorted_sets)),
    joint("zinterstore", -4, Family::SortedSet, (Keys::FirstAndCounted, combine::sorted_sets))
        .edits(),
    joint("zdiff", -3, Family::SortedSet, (Keys::CountedFirst, combine::sorted_sets)),
    joint("zdiffstore", -4, Family::SortedSet, (Keys::FirstAndCounted, combine::sorted_sets))
        .edits(),
    blocking_pop("bzpopmin", -3, Family::SortedSet, Keys::BeforeTimeout),
    blocking_pop("bzpopmax", -3, Family::SortedSet, Keys::BeforeTimeout),
    blocking_pop("bzmpop", -5, Family::SortedSet, Keys::CountedAfterTimeout),
    read("xlen", 2, Family::Stream, stream::xlen),
    read("xrange", -4, Family::Stream, stream::xrange),
    read("xrevrange", -4, Family::Stream, stream::xrevrange),
    stream_read("xread", -4),
    joint("xpending", -3, Family::Stream, (Keys::First, stream::group::xpending)),
    joint("xinfo", -2, Family::Stream, (XINFO, stream::info::xinfo)),
    write("xadd", -5, Family::Stream, stream::xadd),
    edit("xdel", -3, Family::Stream, stream::xdel),
    edit("xtrim", -4, Family::Stream, stream::xtrim),
    edit("xsetid", -3, Family::Stream, stream::xsetid),
    joint("xgroup", -2, Family::Stream, (XGROUP, stream::group::xgroup)).writes(),
    stream_read("xreadgroup", -7).edits(),
    edit("xack", -4, Family::Stream, stream::group::xack),
    joint("xclaim", -6, Family::Stream, (Keys::First, stream::claim::xclaim)).edits(),
    joint("xautoclaim", -6, Family::Stream, (Keys::First, stream::claim::xautoclaim)).edits(),
];

#[cfg(test)]
mod tests;
