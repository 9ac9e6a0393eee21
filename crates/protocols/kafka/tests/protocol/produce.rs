//! Produce: when it is answered, and what is refused.

use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use env::sim::SimDisk;
use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, Timestamp};
use wire::ErrorCode;
use wire::messages::produce::{PartitionProduceData, ProduceRequest};

use crate::node::{Node, PRODUCE_BY_NAME, batch, produce_request};

/// Blocks the next sync in `dir` until the other end of `held` is dropped.
fn hold_sync_under(disk: &Arc<SimDisk>, dir: &'static str, held: Receiver<()>) {
    let again = disk.clone();
    let meanwhile = move |path: &Path| {
        if path.starts_with(dir) {
            let _ = held.recv();
        } else {
            hold_sync_under(&again, dir, held);
        }
    };
    disk.stall_sync(1, Box::new(meanwhile));
}

/// After a timeout, a producer without idempotence sends stored records again, and they are
/// duplicated.
#[tokio::test]
async fn the_timeout_is_not_for_the_disk_of_the_broker() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    client.create("t", 1).await;
    for (offset, timeout_ms) in [-1, 0, 1].into_iter().enumerate() {
        let (release, held) = channel();
        hold_sync_under(&node.sim.disk, "/data/t-0", held);
        // Too large for the journal, so the broker syncs the segment.
        let large = batch(&[&"large".repeat(100_000)]);
        let request = ProduceRequest {
            timeout_ms,
            ..produce_request("t", 0, large)
        };
        let sent = client.send(PRODUCE_BY_NAME, &request).await;
        let early = env::clock::timeout(Duration::from_millis(50), client.frame()).await;
        assert!(
            early.is_none(),
            "answered before the records are on stable storage: {early:?}"
        );

        drop(release);
        let answer = client
            .receive::<ProduceRequest>(PRODUCE_BY_NAME, sent)
            .await;
        let stored = &answer.responses[0].partition_responses[0];
        assert_eq!(stored.error_code, 0, "timeout {timeout_ms} ms");
        assert_eq!(stored.base_offset, i64::try_from(offset).unwrap());
    }
}

#[tokio::test]
async fn the_producer_ids_of_gateways_are_refused() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    client.create("t", 1).await;
    for id in [
        ProducerId::for_gateway(0),
        ProducerId::for_idempotency_key([0xff; 8]),
    ] {
        let forged = records::batch::with_producer(&batch(&["x"]), id, ProducerEpoch(0), 0);
        let answer = client
            .call(3, &produce_request("t", 0, forged.unwrap()))
            .await;
        let code = answer.responses[0].partition_responses[0].error_code;
        assert_eq!(code, ErrorCode::InvalidRecord.number());
    }
}

#[tokio::test]
async fn a_transactional_batch_needs_a_transactional_id() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    client.create("t", 2).await;
    let producer = (ProducerId(5), ProducerEpoch(0));
    let mut transactional = BatchBuilder::new(Codec::None)
        .producer(producer.0, producer.1, 0)
        .transactional();
    transactional.push(Timestamp(1), None, Some(b"x"), &[]);

    let records = Some(transactional.build().expect("a batch"));
    let mut request = produce_request("t", 0, batch(&["not part of a transaction"]));
    request.topic_data[0]
        .partition_data
        .push(PartitionProduceData { index: 1, records });
    for version in [3, PRODUCE_BY_NAME] {
        let answer = client.call(version, &request).await;
        for refused in &answer.responses[0].partition_responses {
            let error = ErrorCode::TransactionalIdAuthorizationFailed.number();
            assert_eq!((refused.error_code, refused.base_offset), (error, -1));
        }
    }

    // With acks=0 there is no response: the next one belongs to the next request.
    client
        .send(PRODUCE_BY_NAME, &ProduceRequest { acks: 0, ..request })
        .await;
    assert_eq!(client.produce("t", 0, &["first"]).await, 0);
}

#[tokio::test]
async fn a_compressed_record_keeps_to_its_limit() {
    let node = Node::with(&["max.decompressed.message.bytes=1000"]).await;
    let mut client = node.connect().await;
    client.create("t", 1).await;
    for (codec, len, expected) in [
        (records::Codec::Gzip, 1000, ErrorCode::None),
        (records::Codec::Gzip, 1001, ErrorCode::InvalidRecord),
        (records::Codec::None, 1001, ErrorCode::None),
    ] {
        let mut builder = records::BatchBuilder::new(codec);
        let now = records::Timestamp(node.sim.env().clock.wall_ms());
        let batch = builder
            .push(now, None, Some(&vec![0; len]), &[])
            .push(now, None, None, &[])
            .build()
            .unwrap();
        let answer = client.call(9, &produce_request("t", 0, batch)).await;
        assert_eq!(
            answer.responses[0].partition_responses[0].error_code,
            expected.number(),
            "{codec:?} {len}"
        );
    }
}
