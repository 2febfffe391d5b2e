//! The pub/sub commands. The node executes them (`docs/design/redis.md`).

use bytes::Bytes;

use crate::{Command, Glob, Host, Protocol, Reply, error, family::keyword, reply::write_header};

/// The maximum length of a channel or a pattern.
pub const MAX_CHANNEL_BYTES: usize = 1024;
/// The maximum length of a message.
pub(crate) const MAX_MESSAGE_BYTES: usize = quorate_record::MAX_VALUE_BYTES;
/// The maximum number of channels that one command names.
const MAX_NAMES: usize = 100_000;

const NOT_ALLOWED: Reply = error::fixed(
    "NOPERM this user has no permissions to access one of the channels used as arguments",
);

/// The three separate namespaces of subscriptions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TopicKind {
    /// A channel of `SUBSCRIBE`.
    Channel,
    /// A pattern of `PSUBSCRIBE`.
    Pattern,
    /// A channel of `SSUBSCRIBE`.
    ShardChannel,
}

/// A published message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Whether it was sent with `SPUBLISH`.
    pub is_sharded: bool,
    /// The name of the channel.
    pub channel: Bytes,
    /// What subscribers receive.
    pub payload: Bytes,
}

/// A pub/sub command that the node executes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PubSubCommand {
    /// Sends a message to the subscribers of its channel.
    Publish(Message),
    /// Subscribes to these topics.
    Subscribe(TopicKind, Vec<Bytes>),
    /// Without names, this ends all subscriptions of the kind.
    Unsubscribe(TopicKind, Vec<Bytes>),
    /// Ends all subscriptions.
    Reset,
    /// Lists the channels that have subscribers and match a pattern.
    Channels(TopicKind, Option<Bytes>),
    /// Counts the subscribers of each of these channels.
    CountSubscribers(TopicKind, Vec<Bytes>),
    /// Counts the patterns that have subscribers.
    CountPatterns,
    /// Reports that the client has read this many more bytes of its messages.
    Progress(usize),
}

/// Pub/sub work that stands in for a reply.
///
/// A connection does the work when the reply is due. A message is therefore published once, after the earlier commands, and only
/// if its transaction or script has been applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Deferred {
    /// A command of the client.
    Command(PubSubCommand),
    /// The messages of a script, and its result.
    Script(Vec<Message>, Reply),
    /// The prefixes that a script's `KEYS` needs. This is only the error of a transaction, which then runs again.
    Listings(Vec<Bytes>),
}

impl TopicKind {
    /// Every kind.
    pub const ALL: [Self; 3] = [Self::Channel, Self::Pattern, Self::ShardChannel];

    /// The push that confirms one name of a command. `count` is the number of subscriptions afterward.
    #[must_use]
    pub fn confirmation(self, subscribes: bool, name: Option<Bytes>, count: usize) -> Vec<Reply> {
        let (on, off) = match self {
            Self::Channel => ("subscribe", "unsubscribe"),
            Self::Pattern => ("psubscribe", "punsubscribe"),
            Self::ShardChannel => ("ssubscribe", "sunsubscribe"),
        };
        let verb = Reply::text(if subscribes { on } else { off });
        vec![verb, Reply::bulk_or_null(name), Reply::count(count)]
    }
}

impl Message {
    /// Parses `PUBLISH` or `SPUBLISH`.
    pub(crate) fn parse(command: &Command) -> Result<Self, Reply> {
        let channel = checked(&command.args()[1])?;
        let payload = command.args()[2].clone();
        if payload.len() > MAX_MESSAGE_BYTES {
            return Err(error::of_store("ERR message exceeds 8 MiB"));
        }
        Ok(Self { is_sharded: command.spec().name() == "spublish", channel, payload })
    }

    /// The approximate size in memory.
    #[must_use]
    pub const fn size_bytes(&self) -> usize {
        size_of::<Self>() + self.channel.len() + self.payload.len()
    }

    /// Appends the push for a subscriber of the channel or of `pattern`, except for the payload and the CRLF after it.
    pub fn encode_head(&self, pattern: Option<Bytes>, protocol: Protocol, out: &mut Vec<u8>) {
        let (kind, items) = match &pattern {
            Some(_) => ("pmessage", 4),
            None => (if self.is_sharded { "smessage" } else { "message" }, 3),
        };
        write_header(if protocol == Protocol::Resp3 { b'>' } else { b'*' }, items, &mut |it| {
            out.extend(it)
        });
        for item in [Some(kind.into()), pattern, Some(self.channel.clone())].into_iter().flatten() {
            Reply::Bulk(item).encode(protocol, out);
        }
        write_header(b'$', self.payload.len(), &mut |it| out.extend(it));
    }
}

impl PubSubCommand {
    pub(crate) fn parse(command: &Command) -> Result<Self, Reply> {
        use TopicKind::{Channel, Pattern, ShardChannel};
        let args = &command.args()[1..];
        Ok(match command.spec().name() {
            "publish" | "spublish" => Self::Publish(Message::parse(command)?),
            "subscribe" => Self::Subscribe(Channel, names(args)?),
            "psubscribe" => Self::Subscribe(Pattern, names(args)?),
            "ssubscribe" => Self::Subscribe(ShardChannel, names(args)?),
            "unsubscribe" => Self::Unsubscribe(Channel, names(args)?),
            "punsubscribe" => Self::Unsubscribe(Pattern, names(args)?),
            "sunsubscribe" => Self::Unsubscribe(ShardChannel, names(args)?),
            _ => match (&keyword(&args[0])[..], &args[1..]) {
                (b"channels", []) => Self::Channels(Channel, None),
                (b"channels", [pattern]) => Self::Channels(Channel, Some(checked(pattern)?)),
                (b"shardchannels", []) => Self::Channels(ShardChannel, None),
                (b"shardchannels", [pattern]) => {
                    Self::Channels(ShardChannel, Some(checked(pattern)?))
                }
                (b"numsub", rest) => Self::CountSubscribers(Channel, names(rest)?),
                (b"shardnumsub", rest) => Self::CountSubscribers(ShardChannel, names(rest)?),
                (b"numpat", []) => Self::CountPatterns,
                _ => {
                    let known = ["channels", "numsub", "numpat", "shardchannels", "shardnumsub"];
                    return Err(error::subcommand("pubsub", &args[0], &known));
                }
            },
        })
    }

    /// Checks the client's rights. The caller filters the reply to [`Channels`](Self::Channels).
    ///
    /// # Errors
    /// `NOPERM`.
    pub fn check(&self, host: &impl Host) -> Result<(), Reply> {
        let is_allowed = match self {
            Self::Publish(message) => host.allows(&message.channel, true),
            Self::Subscribe(TopicKind::Pattern, patterns) => {
                let is_allowed = |it: Glob| host.allows(it.literal_prefix(), false);
                host.allows(b"", false)
                    || patterns.iter().all(|it| Glob::new(it).is_ok_and(is_allowed))
            }
            Self::Subscribe(_, names) | Self::CountSubscribers(_, names) => {
                names.iter().all(|name| host.allows(name, false))
            }
            Self::CountPatterns => host.allows(b"", false),
            Self::Unsubscribe(..) | Self::Reset | Self::Channels(..) | Self::Progress(_) => true,
        };
        if is_allowed { Ok(()) } else { Err(NOT_ALLOWED) }
    }

    /// Whether the command starts or ends a subscription.
    #[must_use]
    pub const fn changes_subscriptions(&self) -> bool {
        matches!(self, Self::Subscribe(..) | Self::Unsubscribe(..) | Self::Reset)
    }
}

impl Deferred {
    pub(crate) fn size_bytes(&self) -> usize {
        use PubSubCommand::{CountSubscribers, Publish, Subscribe, Unsubscribe};
        match self {
            Self::Script(messages, reply) => {
                messages.iter().map(Message::size_bytes).sum::<usize>() + reply.size_bytes()
            }
            Self::Command(Publish(message)) => message.size_bytes(),
            Self::Listings(names)
            | Self::Command(
                Subscribe(_, names) | Unsubscribe(_, names) | CountSubscribers(_, names),
            ) => names.iter().map(|name| size_of::<Bytes>() + name.len()).sum(),
            Self::Command(_) => MAX_CHANNEL_BYTES,
        }
    }
}

impl Reply {
    /// Converts the reply to a `PUBLISH` that a client can retry only together with commands that may have been applied.
    #[must_use]
    pub fn forbid_retry(self) -> Self {
        match &self {
            Self::Error(text) if self.is_retryable() => {
                let text = String::from_utf8_lossy(text);
                let cause = text.split_once(' ').map_or("", |(_code, cause)| cause);
                let effect =
                    "the message was not published, but the other commands may have taken effect";
                Self::error("INDETERMINATE", format_args!("{effect}: {cause}"))
            }
            _ => self,
        }
    }

    /// Whether this stands for a `PUBLISH`, or for a script that has called it.
    pub(crate) fn publishes(&self) -> bool {
        let Self::Deferred(work) = self else { return false };
        matches!(**work, Deferred::Script(..) | Deferred::Command(PubSubCommand::Publish(_)))
    }
}

fn names(args: &[Bytes]) -> Result<Vec<Bytes>, Reply> {
    if args.len() > MAX_NAMES {
        return Err(Reply::store_error(format_args!(
            "a command can have at most {MAX_NAMES} channels"
        )));
    }
    args.iter().map(checked).collect()
}

/// Returns a copy, so that a subscription does not keep the buffer of its request.
fn checked(name: &Bytes) -> Result<Bytes, Reply> {
    if name.len() > MAX_CHANNEL_BYTES {
        return Err(error::formatted(format!(
            "ERR channel is longer than {MAX_CHANNEL_BYTES} bytes"
        )));
    }
    Ok(Bytes::copy_from_slice(name))
}
