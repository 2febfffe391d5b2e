//! An `EXEC` with arguments. Unlike other invalid commands, it ends the transaction, as in Redis.

use bytes::Bytes;
use quorate_redis::{Command, Host, Session};

/// Discards the transaction and the watches, if there are any.
pub(super) fn abort(session: &mut Session, host: &mut impl Host) {
    for name in ["discard", "unwatch"] {
        session.handle(Command::new(vec![Bytes::from(name)]), host);
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quorate_redis::{Action, Reply, Rights, ServerInfo};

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

        fn rights(&self) -> Rights {
            Rights { prefix: Bytes::new(), may_write: true }
        }

        fn info(&self) -> ServerInfo {
            ServerInfo::default()
        }
    }

    fn command(line: &'static str) -> Result<Command, Reply> {
        Command::from_client(line.split(' ').map(Bytes::from).collect())
    }

    #[test]
    fn an_exec_with_arguments_ends_the_transaction() {
        assert!(command("EXEC x").unwrap_err().has_code("EXECABORT"));
        assert!(!command("DISCARD x").unwrap_err().has_code("EXECABORT"));

        let mut session = Session::new(1);
        for line in ["MULTI", "SET a 1"] {
            session.handle(command(line), &mut OpenHost);
        }
        abort(&mut session, &mut OpenHost);
        assert_matches!(session.handle(command("GET a"), &mut OpenHost), Action::Run(..));
    }
}
