//! Turns the TTL of a write into an expiry, and reports that expiry to the client.

use super::Coordinator;
use crate::{
    Action, ClientReply, ConditionalReply, ExtensionAction, Refusal, WriteDetails, context::Context,
};

/// Records have 48 bits for the expiry.
const MAX_EXPIRY_MS: u64 = (1 << 48) - 1;

impl Coordinator {
    /// Sets `expires_ms` from `ttl_ms`, if a write to `replicas` nodes has one.
    ///
    /// # Errors
    /// [`Refusal::ClockAhead`] if this node cannot tell the Unix time.
    pub(super) fn resolve_ttl(
        &mut self,
        request: u64,
        details: &mut WriteDetails,
        replicas: usize,
        cx: &Context<'_>,
    ) -> Result<(), Refusal> {
        let Some(ttl_ms) = details.ttl_ms else { return Ok(()) };
        let now_ms = cx.unix_time(replicas).agreed_ms().ok_or(Refusal::ClockAhead)?;
        let expires_ms = now_ms.saturating_add(ttl_ms).min(MAX_EXPIRY_MS);
        details.expires_ms = Some(expires_ms);
        self.expiries_ms.insert(request, expires_ms);
        Ok(())
    }

    /// Sends the reply to a client, with the expiry if a write with a TTL has succeeded.
    pub(super) fn send_reply(&mut self, request: u64, reply: ClientReply, cx: &mut Context<'_>) {
        match (self.expiries_ms.remove(&request), reply) {
            (Some(expires_ms), ClientReply::Written(Ok(receipt))) => {
                let reply = ConditionalReply::Expiring { receipt: Box::new(receipt), expires_ms };
                cx.act_extension(ExtensionAction::Reply { request, reply });
            }
            (_, reply) => cx.act(Action::Reply { request, reply: Box::new(reply) }),
        }
    }
}
