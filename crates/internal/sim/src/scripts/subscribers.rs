//! Schedules with pub/sub.

use quorate_node::Command;
use quorate_redis::{Message, PubSubCommand, TopicKind};

use super::Scripted;

/// Two clients subscribe during a partition. The other side publishes between them, so only the first has missed a message.
pub(crate) fn only_the_earlier_subscriber_has_a_gap(cluster: &mut Scripted) {
    let subscribe = || PubSubCommand::Subscribe(TopicKind::Channel, vec!["news".into()]);
    let publish = || {
        let channel = "news".into();
        let payload = "text".into();
        PubSubCommand::Publish(Message { is_sharded: false, channel, payload })
    };
    let send = |cluster: &mut Scripted, node, subscriber, command| {
        cluster.execute(node, Command::PubSub { subscriber, token: None, command });
        cluster.wait_ms(500);
    };
    cluster.begin(3, 0);
    send(cluster, 1, 0, publish());
    cluster.part(&[0], &[1]);
    send(cluster, 0, 1, subscribe());
    send(cluster, 1, 0, publish());
    send(cluster, 0, 2, subscribe());
    cluster.world.join_all();
    cluster.wait_ms(8_000);
    assert_eq!(Vec::from_iter(cluster.world.subscribers.disconnects.keys()), [&1]);
}
