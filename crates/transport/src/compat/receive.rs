//! Receives messages as the legacy types.

use std::mem;

use quorate_node::{ExtensionMessage, Facts, Message};

use crate::{Incoming, Stream, StreamEnd, incoming::epoch_facts};

/// An item received from a peer, in terms of the legacy message types. New code should use
/// [`Incoming`].
#[non_exhaustive]
#[derive(Clone, Debug, PartialEq, Eq)]
#[deprecated = "use `Incoming`"]
pub enum Received {
    /// Messages that arrived together, in order.
    Messages(Vec<Message>),
    /// Cluster metadata that the peer sent between messages.
    Facts(Facts),
    /// An extension message.
    Extension(ExtensionMessage),
}

/// Converts `incoming` to legacy [`Received`] items and passes each to `pass_on`. `announced` is
/// the last epoch that was reported for this stream.
pub(super) fn split(incoming: Incoming, announced: &mut u64, mut pass_on: impl FnMut(Received)) {
    let (epoch, trace, messages) = match incoming {
        Incoming::Messages { epoch, trace, messages } => (epoch, trace, messages),
        Incoming::Facts(facts) => {
            *announced = facts.epoch.unwrap_or(*announced);
            return pass_on(Received::Facts(facts));
        }
    };
    if let Some(trace) = trace {
        pass_on(Received::Facts(Facts::of_trace(trace)));
    }
    if mem::replace(announced, epoch) != epoch {
        pass_on(Received::Facts(epoch_facts(epoch)));
    }
    let mut batch = Vec::new();
    for message in messages {
        match Message::try_from(message) {
            Ok(message) => batch.push(message),
            Err(tagged) => {
                if !batch.is_empty() {
                    pass_on(Received::Messages(mem::take(&mut batch)));
                }
                pass_on(Received::Extension(tagged.try_into().expect("it has the tagged format")));
            }
        }
    }
    if !batch.is_empty() {
        pass_on(Received::Messages(batch));
    }
}

impl Stream {
    /// Sends and receives until the connection ends, like [`serve`](Self::serve), but delivers only
    /// the messages that the legacy [`Message`] type can represent.
    #[deprecated = "use `serve`"]
    pub async fn run(self, on_messages: impl FnMut(Vec<Message>)) -> StreamEnd {
        self.run_with(on_messages, |_| {}).await
    }

    /// Sends and receives until the connection ends, like [`run`](Self::run), and also passes the
    /// peer's cluster metadata to `on_facts`, in order with the messages.
    #[deprecated = "use `serve`"]
    pub async fn run_with(
        self,
        mut on_messages: impl FnMut(Vec<Message>),
        mut on_facts: impl FnMut(Facts),
    ) -> StreamEnd {
        self.run_receiving(|received| match received {
            Received::Messages(messages) => on_messages(messages),
            Received::Facts(facts) => on_facts(facts),
            Received::Extension(_) => {}
        })
        .await
    }

    /// Sends and receives until the connection ends, like [`serve`](Self::serve), but delivers
    /// everything as legacy [`Received`] items.
    #[deprecated = "use `serve`"]
    pub async fn run_receiving(self, mut on_received: impl FnMut(Received)) -> StreamEnd {
        let mut epoch = 0;
        self.serve(|incoming| split(incoming, &mut epoch, &mut on_received)).await
    }
}
