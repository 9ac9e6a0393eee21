//! Delayed delivery, with a clock that moves only when the test says so.

use std::time::Duration;

use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, Timestamp};
use wire::ErrorCode;
use wire::messages::delete_records::{
    DeleteRecordsPartition, DeleteRecordsRequest, DeleteRecordsTopic,
};
use wire::messages::fetch::PartitionData;
use wire::messages::produce::PartitionProduceResponse;

use crate::node::{Client, Node, PRODUCE_BY_NAME, fetch_request, produce_request, values};

const FLAGS: &[&str] = &["log.retention.check.interval.ms=20"];
/// The last version of Fetch that gets nothing in place of waiting records.
const WITHOUT_MARKERS: i16 = 10;
const YEAR_MS: u64 = 365 * 24 * 3_600_000;

/// A node with the topic `t`.
struct Delayed {
    node: Node,
    client: Client,
}

impl Delayed {
    async fn start() -> Delayed {
        let node = Node::with(FLAGS).await;
        let mut client = node.connect().await;
        client
            .create_with("t", 1, &[("delivery.delay", "true")])
            .await;
        Delayed { node, client }
    }

    async fn restart(self) -> Delayed {
        let Node {
            sim,
            broker,
            server,
            ..
        } = self.node;
        drop(self.client);
        server.stop().await;
        broker.stop().await;
        let node = Node::on(sim, FLAGS).await;
        Delayed {
            client: node.connect().await,
            node,
        }
    }

    /// Sends values with their delays as one batch of an idempotent producer.
    async fn send(&mut self, sequence: i32, records: &[(&str, u64)]) -> PartitionProduceResponse {
        let mut batch =
            BatchBuilder::new(Codec::Lz4).producer(ProducerId(1), ProducerEpoch(0), sequence);
        for (value, delay) in records {
            let delay = delay.to_string();
            let header = ("walser-deliver-after", Some(delay.as_bytes()));
            batch.push(
                Timestamp(1_767_225_600_000),
                None,
                Some(value.as_bytes()),
                &[header],
            );
        }
        let request = produce_request("t", 0, batch.build().expect("a batch"));
        let mut response = self.client.call(PRODUCE_BY_NAME, &request).await;
        response.responses.remove(0).partition_responses.remove(0)
    }

    async fn fetch_until(
        &mut self,
        from: i64,
        is_done: impl Fn(&PartitionData) -> bool,
    ) -> PartitionData {
        for _ in 0..6_000 {
            let mut response = self
                .client
                .call(WITHOUT_MARKERS, &fetch_request("t", 0, from))
                .await;
            let data = response.responses.remove(0).partitions.remove(0);
            if is_done(&data) {
                return data;
            }
            env::clock::sleep(Duration::from_millis(10)).await;
        }
        panic!("the partition never gets there");
    }

    /// Moves the clock, and checks what a consumer gets from an offset on.
    async fn after(&mut self, ms: u64, from: i64, expected: &[&str]) -> PartitionData {
        self.node.sim.clock.advance(Duration::from_millis(ms));
        let has_all = |data: &PartitionData| values(data.records.as_ref()).len() >= expected.len();
        let data = self.fetch_until(from, has_all).await;
        assert_eq!(values(data.records.as_ref()), expected);
        data
    }

    async fn delete_below(&mut self, offset: i64) -> ErrorCode {
        let partitions = vec![DeleteRecordsPartition {
            partition_index: 0,
            offset,
        }];
        let topics = vec![DeleteRecordsTopic {
            name: "t".into(),
            partitions,
        }];
        let response = self
            .client
            .call(
                2,
                &DeleteRecordsRequest {
                    topics,
                    timeout_ms: 0,
                },
            )
            .await;
        ErrorCode::from_wire(response.topics[0].partitions[0].error_code)
    }
}

#[tokio::test]
async fn records_arrive_once_in_the_order_of_their_times() {
    let mut t = Delayed::start().await;
    let mixed = [
        ("far", YEAR_MS),
        ("c", 21),
        ("now", 0),
        ("a", 20),
        ("b", 20),
    ];
    for _attempt in 0..2 {
        assert_eq!(t.send(0, &mixed).await.base_offset, 0);
    }
    t.after(19, 0, &["now"]).await;
    t.after(1, 0, &["now", "a", "b"]).await;
    t.restart().await.after(1, 0, &["now", "a", "b", "c"]).await;
}

#[tokio::test]
async fn retention_and_deletion_spare_waiting_records() {
    let mut t = Delayed::start().await;
    t.send(0, &[("near", 1), ("far", YEAR_MS)]).await;
    let end = t.after(1, 0, &["near"]).await.high_watermark;
    assert_eq!(t.delete_below(2).await, ErrorCode::PolicyViolation);
    assert_eq!(t.delete_below(1).await, ErrorCode::None);
    t.node.sim.clock.advance(Duration::from_millis(YEAR_MS - 2));
    // The waiting record stays at its offset, and a snapshot frees the others.
    t.fetch_until(end, |data| {
        data.high_watermark == end + 1 && data.log_start_offset == 1
    })
    .await;
    let mut t = t.restart().await;
    t.after(0, end, &[]).await;
    t.after(1, end, &["far"]).await;
}

#[tokio::test]
async fn a_restart_continues_from_a_snapshot() {
    let mut t = Delayed::start().await;
    t.send(0, &[("a", 1), ("b", 2)]).await;
    for _ in 0..9 {
        t.client.produce("t", 0, &[&"x".repeat(1_000_000)]).await;
    }
    // The snapshot takes an offset.
    t.fetch_until(11, |data| data.high_watermark == 12).await;
    t.after(1, 11, &["a"]).await;
    t.restart().await.after(1, 11, &["a", "b"]).await;
}

#[tokio::test]
async fn a_bad_header_refuses_the_batch_and_names_the_record() {
    let mut t = Delayed::start().await;
    let refused = t.send(0, &[("fine", 0), ("too far", 2 * YEAR_MS)]).await;
    assert_eq!(refused.error_code, ErrorCode::InvalidRecord.number());
    assert_eq!(refused.record_errors[0].batch_index, 1);
    assert_eq!(t.after(0, 0, &[]).await.high_watermark, 0);
}

/// librdkafka reports an error after ten responses that have batches but no record.
#[tokio::test]
async fn a_marker_or_nothing_stands_in_for_waiting_records() {
    let mut t = Delayed::start().await;
    t.send(0, &[("now", 0), ("a", 1)]).await;
    t.send(2, &[("b", 1), ("c", 1)]).await;
    for (version, expected) in [(WITHOUT_MARKERS, vec![]), (11, vec![(3, true, 1)])] {
        let mut request = fetch_request("t", 0, 1);
        request.topics[0].partitions[0].partition_max_bytes = 1;
        let data = t
            .client
            .call(version, &request)
            .await
            .responses
            .remove(0)
            .partitions
            .remove(0);
        let bytes = data
            .records
            .and_then(|it| it.to_bytes())
            .unwrap_or_default();
        let headers = records::batches(&bytes).map(|batch| batch.unwrap().header);
        let found = headers.map(|it| {
            (
                it.base_offset.0,
                it.attributes.is_control(),
                it.record_count,
            )
        });
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }
}

#[tokio::test]
async fn other_topics_ignore_the_headers() {
    let node = Node::start().await;
    let mut t = Delayed {
        client: node.connect().await,
        node,
    };
    t.client.create("t", 1).await;
    t.send(0, &[("at once", 2 * YEAR_MS)]).await;
    t.after(0, 0, &["at once"]).await;
}
