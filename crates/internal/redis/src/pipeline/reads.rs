//! `GET`, `MGET` and `EXISTS` of one key without an operation, which would cost more than the read (`docs/design/ring-and-quorums.md`).

use crate::{CommandSpec, Completion, Operation, Reply, Value, ValueType, error};

/// A command whose reply follows from the value of its key alone.
#[derive(Clone, Copy, Debug)]
pub struct PlainRead {
    kind: Kind,
    spec: &'static CommandSpec,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Get,
    MultiGet,
    Exists,
}

impl PlainRead {
    pub(super) fn of(operation: &Operation) -> Option<Self> {
        let ([command], None) = (operation.commands(), operation.watch) else { return None };
        let spec = command.spec();
        let kind = match spec.name() {
            "get" => Kind::Get,
            "mget" => Kind::MultiGet,
            "exists" => Kind::Exists,
            _ => return None,
        };
        Some(Self { kind, spec })
    }

    /// The client's command.
    #[must_use]
    pub const fn spec(self) -> &'static CommandSpec {
        self.spec
    }

    /// The completion of its job, given the value of the key, or the error with which its read has failed.
    #[must_use]
    pub fn completion(self, value: Result<Option<Value>, Reply>) -> Completion {
        value.map_or_else(Completion::Rejected, |it| Completion::Applied(vec![self.reply(it)]))
    }

    fn reply(self, value: Option<Value>) -> Reply {
        let reply = match (self.kind, value) {
            (Kind::Exists, value) => Reply::flag(value.is_some()),
            (_, Some(value)) if value.value_type() == ValueType::String => Reply::Bulk(value.bytes),
            (Kind::Get, Some(_)) => error::WRONG_TYPE,
            _ => Reply::Null,
        };
        if self.kind == Kind::MultiGet { Reply::Array(vec![reply]) } else { reply }
    }
}
