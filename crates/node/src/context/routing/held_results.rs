//! Holds back the results of Redis writes while the node reports a [skipped delete](crate::context::absent_deletes).

use super::{Origin, Routing};
use crate::{PeerResponse, Reply};

#[derive(Debug, Default)]
pub(super) struct HeldResults {
    pub(super) replies: Vec<(u64, Reply)>,
    /// The results of the requests that peers have forwarded or delegated.
    pub(super) responses: Vec<(Origin, PeerResponse)>,
}

impl Routing {
    pub(in crate::context) fn hold_results(&mut self) {
        self.held_results.get_or_insert_default();
    }

    pub(crate) fn release_results(&mut self) {
        let HeldResults { replies, responses } = self.held_results.take().unwrap_or_default();
        for (request, reply) in replies {
            self.reply(request, reply);
        }
        for (origin, response) in responses {
            self.respond(origin, response);
        }
    }
}
