//! The Redis protocol, and Redis commands as pure functions over a stored value.
//!
//! The crate does no I/O. The time and a random seed are arguments. A request takes these steps:
//!
//! 1. A [`RequestParser`] turns the bytes of a connection into the arguments of a request.
//! 2. [`Command::new`] looks the request up in the [command table](CommandSpec).
//! 3. The connection's [`Session`] checks the command, and turns it or a whole [`Transaction`] into a [`Plan`].
//! 4. The connection's [`Pipeline`] merges the waiting plans into a [`Job`]: an [`Operation`] on one key, or a [`MultiOperation`].
//! 5. [`Operation::apply`] computes the [`Change`] of a key's [`Value`], and the replies. The caller makes reading and storing the
//!    values atomic.
//! 6. [`Reply::encode`] writes RESP2 or RESP3.
//!
//! ```
//! use quorate_redis::{Change, Command, Environment, Operation, Protocol, RequestLimits, RequestParser};
//!
//! let mut parser = RequestParser::new(RequestLimits::AUTHENTICATED);
//! let request = parser.parse(&mut &b"INCRBY visits 5\r\n"[..]).unwrap().unwrap();
//! let operation = Operation::of_command(Command::new(request).unwrap()).unwrap();
//!
//! let (now_ms, seed) = (1_700_000_000_000, 0);
//! let outcome = operation.apply(None, &Environment::new(now_ms, seed)).unwrap();
//! assert!(matches!(outcome.change, Change::Put(value) if value.bytes == "5"));
//!
//! let mut response = Vec::new();
//! outcome.replies[0].encode(Protocol::Resp2, &mut response);
//! assert_eq!(response, b":5\r\n");
//! ```

mod blocking;
mod built_reply;
mod collection;
mod command;
mod completion_codec;
mod database;
mod demand;
mod dump;
mod error;
mod error_reply;
mod family;
mod float;
mod glob;
mod inline;
mod integer;
mod multi_operation;
mod operation;
mod pipeline;
mod plan;
mod pubsub;

mod reply;
mod request;
mod retry;
mod script;
mod script_clock;
mod script_texts;
mod session;

mod table;
mod transaction;
mod transaction_limits;
mod unsupported;
mod value;
mod workload;

pub use self::{
    blocking::Blocking,
    built_reply::{is_large_built_reply, is_large_reply, may_build_reply},
    collection::{
        CollectionSize, ENVELOPE_BYTES, MAX_COLLECTION_BYTES, Paging, Threshold, element_count,
        is_root,
    },
    completion_codec::{decode_completion, encode_completion},
    demand::{Demand, Offer, Supply, Wait, Waited, WaitedKey},
    dump::{
        Dumped, deserialize as from_dump, deserialize_if_flat as from_dump_if_flat,
        sealed as seal_dump, serialize as to_dump,
    },
    family::script::NEEDS_TRANSACTION,
    multi_operation::{Grouping, KeyAccess, MultiOperation, MultiOutcome, Rights},
    pipeline::{
        blocked::{Interruption, WaitStep},
        job::{Job, Work},
        reads::PlainRead,
        scripts::ScriptHistory,
    },
    pubsub::{Deferred, MAX_CHANNEL_BYTES, Message, PubSubCommand, TopicKind},
    retry::{Deadline, Retry},
    script_clock::ScriptClock,
    session::admin::{AdminCommand, ClientFilter, SessionState},
    transaction_limits::TransactionLimits,
    workload::{TokenId, Workload},
};
pub use command::Command;
pub use database::{Database, KeyRange};
pub use error_reply::{ErrorKind, ErrorReply};
pub use glob::Glob;
pub use operation::{Change, Completion, Environment, MAX_REPLY_BYTES, Operation, Outcome, Watch};
pub use pipeline::Pipeline;
pub use plan::Plan;
pub use reply::{Protocol, Reply};
pub use request::{ProtocolError, RequestLimits, RequestParser};
pub use script::{Script, ScriptEngine};
pub use session::{Action, Eval, Host, KeyspaceCommand, Scan, ScriptCommand, ServerInfo, Session};
pub use table::{CommandSpec, Family};
pub use transaction::Transaction;
pub use value::{Value, ValueType};
