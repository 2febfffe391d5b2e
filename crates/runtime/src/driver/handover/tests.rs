use std::{assert_matches, path::Path};

use quorate_layout::{Layout, LayoutNode};
use quorate_local::{LocalOptions, StartConfig};
use quorate_node::{RequestOptions, WriteCommand, internal::Sender};
use quorate_record::NodeId;
use quorate_ring::RingNode;
use tokio::sync::oneshot;

use super::*;
use crate::{Principal, Runtime, RuntimeConfig, this_process};

/// Starts a node that is a cluster of its own. The test acts as its neighbor.
fn start(dir: &Path) -> (Runtime, ProcessMember) {
    let ids = ["a", "b"].map(|it| NodeId::new(it).unwrap());
    let members = ProcessMember::for_nodes(&ids);
    let layout = Layout::new(vec![LayoutNode::new(RingNode::new(ids[0]))], 8, 1, 1, 1).unwrap();
    let node = StartConfig::new(ids[0], layout, this_process(None), LocalOptions::default());
    let mut config = RuntimeConfig::new(dir, node);
    config.process = Some(members[0].clone());
    members[1].open();
    (Runtime::start(config).unwrap(), members[1].clone())
}

#[tokio::test]
async fn a_node_learns_the_size_of_a_value_from_the_owner_that_declines_its_read() {
    let dirs = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [(owner, to_owner), (other, to_other)] = dirs.each_ref().map(|it| start(it.path()));
    let key = Key::new("cat").unwrap();
    let write = Command::Write(WriteCommand::new(key.clone(), Some(vec![7; 1 << 20].into())));
    let written = owner.handle().execute(&Principal::client(), write).await;
    assert_matches!(written, Ok(Reply::Written(_)));

    let (client, reply) = oneshot::channel();
    let work = Work::Read(key.clone(), RequestOptions::default());
    let read = Request { sender: Sender::ANONYMOUS, work, reply_to: ReplyTo::Channel(client) };
    assert!(to_owner.send(0, Parcel { requests: vec![read], ..Parcel::default() }).is_ok());
    let mut received = Vec::new();
    to_owner.receive(&mut received).await;
    let (_, parcel) = received.remove(0);
    assert_eq!(parcel.declined.len(), 1);

    assert!(to_other.send(0, parcel).is_ok());
    assert!(reply.await.is_ok());
    assert!(other.handle().inspect(|node| node.large_bytes(&key)) >= 1 << 20);
}
