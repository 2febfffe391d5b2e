//! A single node, driven through its handle.

#![expect(clippy::unwrap_used, reason = "a test that fails panics")]

use std::assert_matches;

use std::{
    future::poll_fn,
    path::Path,
    sync::{Arc, mpsc},
    time::Duration,
};

use quorate_layout::{Layout, LayoutNode};
use quorate_local::{LocalOptions, StartConfig};
use quorate_node::{
    Command, Condition, Node, PollCommand, ReadCommand, Rejection, Reply, StoreOp, WriteCommand,
};
use quorate_record::{Key, NodeId, Record, Timestamp, Version};
use quorate_ring::RingNode;
use quorate_runtime::{
    Handle, PendingReply, Principal, Runtime, RuntimeConfig, RuntimeError, Stopped,
    internal::Mailbox, now, this_process,
};
use quorate_storage::fault::FaultFs;

fn config(dir: &Path) -> RuntimeConfig {
    let id = NodeId::new("n1").unwrap();
    let layout = Layout::new(vec![LayoutNode::new(RingNode::new(id))], 8, 1, 1, 1).unwrap();
    let node = StartConfig::new(id, layout, this_process(None), LocalOptions::default());
    RuntimeConfig::new(dir, node)
}

fn start(dir: &Path) -> Result<Runtime, RuntimeError> {
    Runtime::start(config(dir))
}

fn read() -> ReadCommand {
    ReadCommand::new(Key::new("cat").unwrap())
}

fn write() -> Command {
    Command::Write(WriteCommand::new(read().key, Some("meow".into())))
}

async fn is_stored(handle: &Handle) -> bool {
    let reply = handle.execute(&Principal::client(), Command::Read(read())).await.unwrap();
    let Reply::Read(read) = reply else { panic!("{reply:?}") };
    read.receipt.found.is_some()
}

/// Starts a long poll for the absent key, and waits until the node has opened it.
async fn open_poll(handle: &Handle) -> PendingReply {
    let poll = PollCommand::new(read(), Condition::Absent, Duration::from_secs(60));
    let pending = handle.execute(&Principal::client(), Command::Poll(poll));
    assert!(!is_stored(handle).await, "commands start in order");
    assert_eq!(handle.inspect(Node::open_polls), 1);
    pending
}

#[tokio::test]
async fn a_command_without_the_right_has_no_effect() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = start(dir.path()).unwrap();
    let handle = runtime.handle();
    let forbidden = Ok(Rejection::Forbidden.into());
    assert_eq!(handle.execute(&Principal::nobody(), write()).await, forbidden);
    assert!(!is_stored(handle).await);
    assert_eq!(handle.execute(&Principal::client(), Command::CompareReplicas).await, forbidden);
    let allowed = handle.execute(&Principal::operator(), Command::CompareReplicas).await;
    assert_eq!(allowed, Ok(Reply::Comparing(0)));
}

#[tokio::test]
async fn a_long_poll_ends_when_it_is_dropped_or_the_node_stops() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = start(dir.path()).unwrap();
    let handle = runtime.handle().clone();
    drop(open_poll(&handle).await);
    assert_eq!(handle.inspect(Node::open_polls), 0);

    let poll = open_poll(&handle).await;
    handle.announce_stop();
    assert_eq!(poll.await, Ok(Rejection::Stopping.into()));
    assert_matches!(handle.execute(&Principal::client(), write()).await, Ok(Reply::Written(_)));

    runtime.stop().await.unwrap();
    assert_eq!(handle.execute(&Principal::client(), write()).await, Err(Stopped));
}

#[tokio::test]
async fn a_mailbox_gets_one_reply_for_each_tag_also_when_the_node_stops() {
    let dir = tempfile::tempdir().unwrap();
    let runtime = start(dir.path()).unwrap();
    let mailbox = Mailbox::new(runtime.handle().clone(), Principal::client());
    let receive = async |count| {
        let mut all = Vec::new();
        let mut replies = Vec::new();
        while all.len() < count {
            poll_fn(|cx| mailbox.poll_replies(cx, &mut replies)).await;
            all.append(&mut replies);
        }
        all.sort_by_key(|(tag, _)| *tag);
        all
    };
    mailbox.execute(0, Box::new(write()), now().instant);
    mailbox.execute(1, Box::new(Command::CompareReplicas), now().instant);
    let replies = receive(2).await;
    assert_matches!(replies[0].1.as_deref(), Ok(Reply::Written(_)));
    assert_eq!(replies[1], (1, Ok(Box::new(Rejection::Forbidden.into()))));

    // More reads than fit in one batch.
    let key = |tag| Key::new(if tag % 3 == 0 { "cat" } else { "dog" }).unwrap();
    mailbox.read_all((0..600).map(|tag| (tag, key(tag))), &read().options);
    for (expected, (tag, reply)) in receive(600).await.into_iter().enumerate() {
        let Ok(Reply::Read(read)) = reply.as_deref() else { panic!("{reply:?}") };
        assert_eq!((tag, read.receipt.found.is_some()), (expected, tag % 3 == 0));
    }

    mailbox.read_all([(0, key(0))].into_iter(), &read().options);
    drop(runtime);
    mailbox.execute(1, Box::new(write()), now().instant);
    assert_eq!(receive(2).await, [(0, Err(Stopped)), (1, Err(Stopped))]);
}

/// A client that takes its replies in order keeps the later values while it waits for the first.
#[tokio::test]
async fn large_reads_get_memory_in_the_order_in_which_they_arrived() {
    let dir = tempfile::tempdir().unwrap();
    let mut config = config(dir.path());
    config.max_read_bytes = 1 << 20;
    let runtime = Runtime::start(config).unwrap();
    let execute = |command| runtime.handle().execute(&Principal::client(), command);
    execute(Command::Write(WriteCommand::new(read().key, Some(vec![7; 200 << 10].into()))))
        .await
        .unwrap();
    let queued_for = |millis| {
        let mut read = read();
        read.options.elapsed = Duration::from_millis(millis);
        read
    };
    let mut with_siblings = read();
    with_siblings.siblings = true;
    // Both could overtake the second read: one joins the group of the first, and the other belongs to no group.
    for later in [queued_for(1), with_siblings] {
        let reads = [queued_for(1), queued_for(0)].into_iter().chain(vec![later; 8]);
        let pending: Vec<_> = reads.map(|read| execute(Command::Read(read))).collect();
        for reply in pending {
            let reply = reply.await.unwrap();
            assert_matches!(reply, Reply::Read(_));
        }
    }
}

#[test]
fn the_data_directory_is_locked_while_a_node_runs_and_keeps_its_data() {
    let dir = tempfile::tempdir().unwrap();
    let tokio = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio().block_on(async {
        let runtime = start(dir.path()).unwrap();
        runtime.handle().execute(&Principal::client(), write()).await.unwrap();
        assert!(start(dir.path()).is_err());
        runtime.stop().await.unwrap();
    });
    tokio().block_on(async { assert!(is_stored(start(dir.path()).unwrap().handle()).await) });
}

#[test]
fn writes_can_leave_measuring_the_disk_to_the_driver() {
    let fs = Arc::new(FaultFs::new());
    let dir = Path::new("/data");
    fs.report_free_bytes(Some(1 << 30));
    let mut settings = config(dir).node;
    settings.max_key_memory_bytes = Some(1_024); // so that each write is due for a measurement
    let started = quorate_local::start(fs.clone(), dir, settings, now, || {}).unwrap();
    let data_dir = started.data_dir;
    let (request, requests) = mpsc::channel();
    data_dir.measure_in_background(move || request.send(()).unwrap());

    let version = Version { timestamp: Timestamp::from_wall_ms(1), writer: started.node.writer() };
    let record = Record::tombstone(version);
    let merge = StoreOp::Merge { key: read().key, record, horizon: Timestamp::ZERO };
    assert!(data_dir.execute(1, merge).is_none());
    assert_eq!((requests.try_recv(), data_dir.disk_space()), (Ok(()), None));
    data_dir.measure_unlocked();
    assert!(data_dir.disk_space().is_some());
}
