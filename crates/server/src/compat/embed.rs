//! The methods of [`EmbeddedNode`] that predate commands, kept for compatibility.

use quorate_node::{ClientReply, ClientRequest, Node, RequestRules, Resize};
use quorate_quorum::Quorum;
use quorate_runtime::Principal;
use tokio::sync::oneshot;

use crate::EmbeddedNode;

impl EmbeddedNode {
    /// Whether every key has at least `replicas` owners that are up and count toward quorums.
    #[must_use]
    #[deprecated = "use `RequestOptions::needs_ready_cluster`"]
    pub fn has_replicas(&self, replicas: usize) -> bool {
        self.inspect(|node| node.can_read(replicas)).unwrap_or(false)
    }

    /// Starts a request like [`execute`](Self::execute), and returns a channel for the reply, or
    /// `None` if the node is not running. If the node stops before it replies, the channel is
    /// closed without a value.
    #[must_use]
    #[deprecated = "use `execute`"]
    pub fn request(&self, mut request: ClientRequest) -> Option<oneshot::Receiver<ClientReply>> {
        let (asked_n, n) = (request.quorum.n(), self.inspect(Node::rules)?.settings().quorum.n());
        if let (Ok(from), Ok(to)) = (Quorum::new(asked_n, 1, 1, false), Quorum::new(n, 1, 1, false))
        {
            request.quorum = Resize::between(from, to).quorum(request.quorum);
        }
        request.timeout = request.timeout.min(RequestRules::MAX_DURATION);
        let tokio = self.running.borrow().as_ref()?.tokio.clone();
        let pending = self.execute(&Principal::client(), request.into())?;
        let (sender, receiver) = oneshot::channel();
        tokio.spawn(async move {
            if let Ok(Ok(reply)) = pending.await.map(ClientReply::try_from) {
                let _ = sender.send(reply); // the caller may have gone
            }
        });
        Some(receiver)
    }
}
