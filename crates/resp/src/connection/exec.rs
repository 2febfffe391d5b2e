//! An `EXEC` with arguments. Unlike other invalid commands, it ends the transaction, as in Redis.

use bytes::Bytes;
use quorate_redis::{Command, Host, Reply, Session};

const WRONG_ARITY: &str = "wrong number of arguments for 'exec' command";

/// Whether [`Command::new`] has returned this error for an `EXEC` with arguments.
pub(super) fn has_arguments(error: &Reply) -> bool {
    *error == Reply::error("ERR", WRONG_ARITY)
}

/// Discards the transaction and the watches, if there are any, and returns the reply to the `EXEC`.
pub(super) fn abort(session: &mut Session, host: &mut impl Host) -> Reply {
    for name in ["discard", "unwatch"] {
        session.handle(Command::new(vec![Bytes::from(name)]), host);
    }
    Reply::error("EXECABORT", format_args!("Transaction discarded because of: {WRONG_ARITY}"))
}

#[cfg(test)]
mod tests {
    use quorate_redis::{Action, ServerInfo};

    use super::*;

    struct OpenHost;

    impl Host for OpenHost {
        fn requires_password(&self) -> bool {
            false
        }

        fn is_authenticated(&self) -> bool {
            true
        }

        fn authenticate(&mut self, _: Option<&Bytes>) -> bool {
            true
        }

        fn allows(&self, _: &[u8], _: bool) -> bool {
            true
        }

        fn allows_flush(&self) -> bool {
            false
        }

        fn splits_transactions(&self) -> bool {
            false
        }

        fn info(&self) -> ServerInfo {
            ServerInfo::default()
        }
    }

    fn command(line: &'static str) -> Result<Command, Reply> {
        Command::new(line.split(' ').map(Bytes::from).collect())
    }

    #[test]
    fn an_exec_with_arguments_ends_the_transaction() {
        assert!(has_arguments(&command("EXEC x").unwrap_err()));
        assert!(!has_arguments(&command("DISCARD x").unwrap_err()));

        let mut session = Session::new(1);
        for line in ["MULTI", "SET a 1"] {
            session.handle(command(line), &mut OpenHost);
        }
        assert!(abort(&mut session, &mut OpenHost).has_code("EXECABORT"));
        assert!(matches!(session.handle(command("GET a"), &mut OpenHost), Action::Run(..)));
    }
}
