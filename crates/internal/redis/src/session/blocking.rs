//! The blocking commands outside `MULTI`.

use super::{Host, Session};
use crate::{Command, Plan, Reply, blocking::Blocking};

impl Session {
    /// Accepts a command for [`Pipeline::push_blocking`](crate::Pipeline::push_blocking), or returns its error. The caller passes
    /// any other command to [`handle`](Self::handle).
    pub fn blocking(&self, command: &Command, host: &impl Host) -> Option<Result<Blocking, Reply>> {
        (command.may_block() && self.transaction.is_none()).then(|| {
            self.check(command, host)?;
            Blocking::new(command.clone(), self.database)
        })
    }

    /// Plans an attempt of a blocking command, unless the client has lost its rights since that arrived.
    ///
    /// # Errors
    /// The reply for the client.
    pub fn plan_attempt(
        &self,
        blocking: &Blocking,
        attempt: Command,
        host: &impl Host,
    ) -> Result<Plan, Reply> {
        self.check(&blocking.command, host)?;
        Ok(self.plan(attempt, host))
    }
}
