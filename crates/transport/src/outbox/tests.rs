use std::assert_matches;

use bytes::{Bytes, BytesMut};
use quorate_protocol::{PeerRequest, PeerResponse};
use quorate_record::{NodeId, Record, Timestamp, Version, Writer};

use super::*;
use crate::{decode_peer_message, next_frame};

const PONG_BYTES: usize = 8 + 21;

fn pong(id: u64) -> PeerMessage {
    PeerMessage::Response {
        id,
        fence: 0,
        format: WireFormat::Base,
        body: PeerResponse::Pong { wall_ms: 0 },
    }
}

fn large(value_bytes: usize) -> PeerMessage {
    let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
    let version = Version { timestamp: Timestamp::ZERO, writer };
    let record = Record::live(version, Bytes::from(vec![0; value_bytes]));
    PeerMessage::Response {
        id: 0,
        fence: 0,
        format: WireFormat::Base,
        body: PeerResponse::Found(Some(record)),
    }
}

async fn taken(outbox: &Outbox) -> Vec<u64> {
    let batch = outbox.take().await.unwrap();
    let mut buffer = BytesMut::from(&batch[..]);
    outbox.written(batch);
    let mut ids = Vec::new();
    while let Some(body) = next_frame(&mut buffer).unwrap() {
        let (PeerMessage::Request { id, .. } | PeerMessage::Response { id, .. }) =
            decode_peer_message(&body).unwrap();
        ids.push(id);
    }
    ids
}

#[tokio::test]
async fn extension_messages_go_only_to_peers_that_know_them_and_age_like_others() {
    use quorate_protocol::{ClusterId, Instance, Level, PeerMessage, PeerRequest, Process};
    let process = Process::new(Instance::new(1), None);
    let introduction = Introduction::new(process, ClusterId::confirmed(1));
    let request = |id, ms| PeerMessage::Request {
        id,
        time_left: Duration::from_millis(ms),
        body: PeerRequest::RaiseLevel { level: Level::NEWEST },
    };
    let outbox = Outbox::new(1000, Protocol::NEWEST, false, Some(&introduction));
    assert_eq!(outbox.queue_message(&request(1, 100)), Err(SendError::Unspoken));
    let introduction = introduction.with_extensions();
    let outbox = Outbox::new(1000, Protocol::NEWEST, false, Some(&introduction));
    outbox.queue_message(&request(1, 100)).unwrap();
    let mut buffer = BytesMut::from(&outbox.take().await.unwrap()[..]);
    let body = next_frame(&mut buffer).unwrap().unwrap();
    assert_eq!(crate::tagged::decode(&body), Some(Ok(request(1, 100))));
}

#[tokio::test]
async fn all_that_gathered_goes_out_at_once_and_in_order() {
    let outbox = Outbox::new(1000, Protocol::NEWEST, false, None);
    (1..=3).for_each(|id| outbox.queue_message(&pong(id)).unwrap());
    assert_eq!(outbox.queued_bytes(), 3 * PONG_BYTES);
    assert_eq!(taken(&outbox).await, [1, 2, 3]);
    assert_eq!(outbox.queued_bytes(), 0);
}

#[tokio::test]
async fn what_is_being_written_counts_as_queued() {
    let outbox = Outbox::new(2 * PONG_BYTES, Protocol::NEWEST, false, None);
    outbox.queue_message(&pong(1)).unwrap();
    let batch = outbox.take().await.unwrap();
    outbox.queue_message(&pong(2)).unwrap();
    let full = Err(SendError::Full { queued_bytes: 2 * PONG_BYTES });
    assert_eq!(outbox.queue_message(&pong(3)), full);
    outbox.progressed(PONG_BYTES - 1);
    let full = Err(SendError::Full { queued_bytes: PONG_BYTES + 1 });
    assert_eq!(outbox.queue_message(&pong(3)), full);
    outbox.written(batch);
    assert_eq!(outbox.queue_message(&pong(3)), Ok(()));
    assert_eq!(taken(&outbox).await, [2, 3]);
}

#[tokio::test]
async fn a_message_above_the_limit_needs_the_queue_for_itself() {
    let outbox = Outbox::new(100, Protocol::NEWEST, false, None);
    outbox.queue_message(&pong(1)).unwrap();
    let full = Err(SendError::Full { queued_bytes: PONG_BYTES });
    assert_eq!(outbox.queue_message(&large(1000)), full);
    assert_eq!(taken(&outbox).await, [1]);
    assert_eq!(outbox.queue_message(&large(1000)), Ok(()));
    assert_matches!(outbox.queue_message(&pong(2)), Err(SendError::Full { .. }));
}

#[tokio::test]
async fn a_sleeping_writer_is_woken() {
    let outbox = Outbox::new(1000, Protocol::NEWEST, false, None);
    let writer = tokio::spawn({
        let outbox = outbox.clone();
        async move { (taken(&outbox).await, outbox.take().await) }
    });
    while !outbox.lock().writer_sleeps {
        tokio::task::yield_now().await;
    }
    outbox.queue_message(&pong(1)).unwrap();
    outbox.close();
    assert_eq!(writer.await.unwrap(), (vec![1], None));
}

#[tokio::test]
async fn closing_lets_out_what_waits_and_abandoning_does_not() {
    let outbox = Outbox::new(1000, Protocol::NEWEST, false, None);
    outbox.queue_message(&pong(1)).unwrap();
    outbox.close();
    assert_eq!(outbox.queue_message(&pong(2)), Err(SendError::Closed));
    assert_eq!(taken(&outbox).await, [1]);
    assert_eq!(outbox.take().await, None);

    let outbox = Outbox::new(1000, Protocol::NEWEST, false, None);
    outbox.queue_message(&pong(1)).unwrap();
    outbox.abandon();
    assert_eq!(outbox.queue_message(&pong(2)), Err(SendError::Closed));
    assert_eq!(outbox.take().await, None);
}

fn request(id: u64, ms_left: u64) -> PeerMessage {
    let body = PeerRequest::Ping { wall_ms: 0 };
    PeerMessage::Request { id, time_left: Duration::from_millis(ms_left), body }
}

#[tokio::test(start_paused = true)]
async fn a_request_has_less_time_for_having_waited_and_goes_when_it_has_none() {
    for (sealed, header) in [(false, crate::FRAME_HEADER_BYTES), (true, 4)] {
        let outbox = Outbox::new(1000, Protocol::NEWEST, sealed, None);
        outbox.queue_message(&request(1, 100)).unwrap();
        let batch = outbox.take().await.unwrap();
        for (id, ms_left) in [(2, 100), (3, 1_000), (4, 300)] {
            outbox.queue_message(&request(id, ms_left)).unwrap();
        }
        tokio::time::advance(Duration::from_millis(200)).await;
        outbox.queue_message(&pong(5)).unwrap();
        outbox.queue_message(&request(6, 150)).unwrap();
        tokio::time::advance(Duration::from_millis(100)).await;
        outbox.written(batch);
        let mut rest = &outbox.take().await.unwrap()[..];
        let mut got = Vec::new();
        while let Some(len) = rest.first_chunk() {
            let body_bytes = u32::from_le_bytes(*len) as usize;
            let body = &rest[header..header + body_bytes];
            if !sealed {
                assert_eq!(crc32fast::hash(body).to_le_bytes(), rest[4..8]);
            }
            got.push(decode_peer_message(&Bytes::copy_from_slice(body)).unwrap());
            rest = &rest[if sealed { 4 + 16 } else { 8 } + body_bytes..];
        }
        assert_eq!(got, [request(3, 700), pong(5), request(6, 50)]);
        assert_eq!(outbox.lock().waiting_bytes, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn what_waits_behind_a_large_message_ages_from_the_beginning() {
    let outbox = Outbox::new(1 << 20, Protocol::NEWEST, false, None);
    outbox.queue_message(&large(BATCH_BYTES)).unwrap();
    outbox.queue_message(&request(1, 100)).unwrap();
    outbox.queue_message(&request(2, 300)).unwrap();
    let batch = outbox.take().await.unwrap();
    // The whole batch has been written to the socket's wrapper, but not yet flushed.
    outbox.progressed(batch.len());
    tokio::time::advance(Duration::from_millis(200)).await;
    outbox.queue_message(&request(3, 100)).unwrap();
    tokio::time::advance(Duration::from_millis(50)).await;
    outbox.written(batch);
    assert_eq!(taken(&outbox).await, [2, 3]);
}

#[tokio::test]
async fn much_is_handed_over_in_parts() {
    let outbox = Outbox::new(1 << 20, Protocol::NEWEST, false, None);
    (0..3).for_each(|_| outbox.queue_message(&large(BATCH_BYTES)).unwrap());
    for _ in 0..3 {
        assert_eq!(taken(&outbox).await.len(), 1);
    }
    assert_eq!(outbox.queued_bytes(), 0);
}

#[test]
fn a_small_message_gets_through_where_a_large_one_does_not() {
    let outbox = Outbox::new(40 * 1024, Protocol::NEWEST, false, None);
    let found = |id| {
        let writer = Writer { node: NodeId::new("n1").unwrap(), incarnation: 1 };
        let version = Version { timestamp: Timestamp::from_bits(1), writer };
        let record = Record::live(version, vec![0; 40 * 1024]);
        PeerMessage::Response {
            id,
            fence: 0,
            format: WireFormat::Base,
            body: PeerResponse::Found(Some(record)),
        }
    };
    assert_eq!(outbox.queue_message(&found(1)), Ok(()));
    assert_matches!(outbox.queue_message(&found(2)), Err(SendError::Full { .. }));
    let refusal = PeerResponse::Refused(quorate_protocol::Refusal::Overloaded);
    assert_eq!(
        outbox.queue_message(&PeerMessage::Response {
            id: 2,
            fence: 0,
            format: WireFormat::Base,
            body: refusal
        }),
        Ok(())
    );
}

#[tokio::test]
async fn responses_to_writes_wait_in_order_beyond_the_limit() {
    use quorate_protocol::{ClusterId, Instance, OperationOutcome, OperationResult, Process};
    use quorate_redis::{Completion, Reply};
    let outcome = |id| {
        let completion = Completion::Applied(vec![Reply::Bulk(vec![0; 60_000].into())]);
        let result = OperationResult::Redis { completion, written: None };
        let outcome = OperationOutcome::Decided { result, acks: Vec::new(), needed: 2, n: 3 };
        let body = PeerResponse::Forwarded(Box::new(outcome));
        PeerMessage::Response { id, fence: 0, format: WireFormat::Tagged, body }
    };
    let process = Process::new(Instance::new(1), None);
    let introduction = Introduction::new(process, ClusterId::confirmed(1)).with_extensions();
    let outbox = Outbox::new(100_000, Protocol::NEWEST, false, Some(&introduction));
    let meter = SendMeter::default();
    outbox.count_in(meter.clone());
    let accepted = (0..100).take_while(|id| outbox.queue_message(&outcome(*id)).is_ok()).count();
    assert_eq!((accepted, outbox.is_congested()), (26, true));
    assert!(meter.bytes() >= 25 * 60_000);
    outbox.queue_message(&pong(26)).unwrap();
    for id in 0..=26 {
        assert_eq!(taken(&outbox).await, [id]);
    }
    assert_eq!((outbox.queued_bytes(), outbox.is_congested()), (0, false));
    assert_eq!(meter.bytes(), 0);
}

#[tokio::test]
async fn a_meter_counts_the_batches_of_all_queues_until_they_are_freed() {
    let meter = SendMeter::default();
    let [written, abandoned] = [(); 2].map(|()| {
        let outbox = Outbox::new(3 * BATCH_BYTES / 2, Protocol::NEWEST, false, None);
        outbox.count_in(meter.clone());
        outbox.queue_message(&large(BATCH_BYTES)).unwrap();
        outbox.queue_message(&large(BATCH_BYTES)).unwrap_err();
        outbox
    });
    meter.changed().await;
    let batch = written.take().await.unwrap();
    let batch_bytes = batch.len();
    written.progressed(batch_bytes);
    assert_eq!(meter.bytes(), 2 * batch_bytes);
    written.written(batch);
    meter.changed().await;
    assert_eq!(meter.bytes(), batch_bytes);
    abandoned.abandon();
    assert_eq!(meter.bytes(), 0);
}

#[tokio::test]
async fn one_oversized_message_enters_a_busy_queue_and_does_not_shut_out_others() {
    let outbox = Outbox::new(1000, Protocol::NEWEST, false, None);
    let oversized = large(9 << 20);
    outbox.queue_message(&pong(1)).unwrap();
    assert!(outbox.has_room(9 << 20));
    outbox.queue_message(&oversized).unwrap();
    outbox.queue_message(&pong(2)).unwrap();
    let batch = outbox.take().await.unwrap();
    assert!(!outbox.has_room(9 << 20));
    assert_matches!(outbox.queue_message(&oversized), Err(SendError::Full { .. }));
    outbox.queue_message(&pong(3)).unwrap();

    let mut buffer = BytesMut::from(&batch[PONG_BYTES..]);
    let body = crate::next_large_frame(&mut buffer).unwrap().unwrap();
    assert!(decode_peer_message(&body).unwrap() == oversized);
    outbox.written(batch);
    assert_eq!(taken(&outbox).await, [2, 3]);
    assert_eq!(outbox.queued_bytes(), 0);
}
