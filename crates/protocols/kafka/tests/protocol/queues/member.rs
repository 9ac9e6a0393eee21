//! A node with the topic `t` and the group `g`, and members that speak frames.

use std::time::Duration;

use env::sim::{CrashLoss, Sim};
use uuid::Uuid;
use wire::ErrorCode;
use wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use wire::messages::read_share_group_state_summary::{
    ReadShareGroupStateSummaryRequest, ReadStateSummaryData,
};
use wire::messages::share_acknowledge::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch, ShareAcknowledgeRequest,
};
use wire::messages::share_fetch::{
    FetchTopic, PartitionData, ShareFetchRequest, ShareFetchResponse,
};

use crate::node::{Client, Node};

pub const ACCEPT: i8 = 1;
pub const RELEASE: i8 = 2;
pub const REJECT: i8 = 3;
pub const RENEW: i8 = 4;

const FLAGS: [&str; 5] = [
    "share.coordinator.state.topic.num.partitions=1",
    "share.coordinator.write.timeout.ms=15000",
    "group.share.min.record.lock.duration.ms=1000",
    "group.share.max.size=2",
    "group.share.max.share.sessions=2",
];

pub struct Bench {
    pub node: Node,
    pub client: Client,
    pub topic: Uuid,
}

pub struct Member {
    client: Client,
    name: &'static str,
    topic: Uuid,
    pub epoch: i32,
    pub version: i16,
}

/// Waits until something holds.
pub async fn eventually(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    for _ in 0..6_000 {
        if holds().await {
            return;
        }
        env::clock::sleep(Duration::from_millis(5)).await;
    }
    panic!("never: {what}");
}

impl Bench {
    /// The group starts at the beginning, unless its settings say otherwise.
    pub async fn new(settings: &[(&str, &str)]) -> Bench {
        let node = Node::with(&FLAGS).await;
        let mut client = node.connect().await;
        let mut bench = Bench {
            topic: client.create("t", 1).await,
            node,
            client,
        };
        bench
            .configure(&[("share.auto.offset.reset", "earliest")])
            .await;
        bench.configure(settings).await;
        bench
    }

    pub async fn configure(&mut self, settings: &[(&str, &str)]) {
        let set = |&(name, value): &(&str, &str)| AlterableConfig {
            name: name.into(),
            config_operation: 0,
            value: Some(value.into()),
        };
        let configs = settings.iter().map(set).collect();
        let resources = vec![AlterConfigsResource {
            resource_type: 32,
            resource_name: "g".into(),
            configs,
        }];
        let answer = self
            .client
            .call(
                1,
                &IncrementalAlterConfigsRequest {
                    resources,
                    validate_only: false,
                },
            )
            .await;
        assert_eq!(answer.responses[0].error_code, 0, "{answer:?}");
    }

    pub async fn produce(&mut self, batches: &[&[&str]]) {
        for values in batches {
            self.client.produce("t", 0, values).await;
        }
    }

    pub async fn member(&self, name: &'static str) -> Member {
        Member {
            client: self.node.connect().await,
            name,
            topic: self.topic,
            epoch: 0,
            version: 2,
        }
    }

    /// The stored start, and how many records after it are done.
    pub async fn summary(&mut self) -> (i64, i32) {
        let topics = vec![ReadStateSummaryData {
            topic_id: self.topic,
            partitions: vec![Default::default()],
        }];
        let answer = self
            .client
            .call(
                1,
                &ReadShareGroupStateSummaryRequest {
                    group_id: "g".into(),
                    topics,
                },
            )
            .await;
        let state = &answer.results[0].partitions[0];
        (state.start_offset, state.delivery_complete_count)
    }

    pub async fn reaches(&mut self, start: i64) {
        eventually("the start is stored", async || {
            self.summary().await == (start, 0)
        })
        .await;
    }

    /// Cuts the power, and starts again.
    pub async fn crash(self) -> Bench {
        let sim = Sim {
            disk: self.node.sim.disk.clone(),
            ..Sim::new(8)
        };
        sim.disk.crash(CrashLoss::Everything);
        self.node.server.stop().await;
        self.node.broker.stop().await;
        let node = Node::on(sim, &FLAGS).await;
        Bench {
            client: node.connect().await,
            node,
            topic: self.topic,
        }
    }
}

impl Member {
    /// The next fetch of the session. It waits for records.
    pub fn request(&self, max_records: i32) -> ShareFetchRequest {
        ShareFetchRequest {
            group_id: Some("g".into()),
            member_id: Some(self.name.into()),
            share_session_epoch: self.epoch,
            max_wait_ms: 60_000,
            max_records,
            topics: vec![FetchTopic {
                topic_id: self.topic,
                partitions: vec![Default::default()],
            }],
            ..ShareFetchRequest::default()
        }
    }

    pub async fn send(&mut self, request: &ShareFetchRequest) -> ShareFetchResponse {
        let answer = self.client.call(self.version, request).await;
        assert_eq!(answer.error_code, 0, "{:?}", answer.error_message);
        self.epoch += 1;
        answer
    }

    pub async fn fetch(&mut self, max_records: i32) -> PartitionData {
        self.send(&self.request(max_records))
            .await
            .responses
            .remove(0)
            .partitions
            .remove(0)
    }

    pub async fn acquire(&mut self, max_records: i32) -> Vec<(i64, i64, i16)> {
        ranges(&self.fetch(max_records).await)
    }

    pub async fn gets_nothing(&mut self) {
        let answer = self
            .send(&ShareFetchRequest {
                max_wait_ms: 20,
                ..self.request(9)
            })
            .await;
        assert_eq!(ranges(&answer.responses[0].partitions[0]), []);
    }

    pub async fn settle(&mut self, first_offset: i64, last_offset: i64, types: &[i8]) -> ErrorCode {
        let batch = AcknowledgementBatch {
            first_offset,
            last_offset,
            acknowledge_types: types.to_vec(),
        };
        let partitions = vec![AcknowledgePartition {
            partition_index: 0,
            acknowledgement_batches: vec![batch],
        }];
        let request = ShareAcknowledgeRequest {
            group_id: Some("g".into()),
            member_id: Some(self.name.into()),
            share_session_epoch: self.epoch,
            is_renew_ack: types.contains(&RENEW),
            topics: vec![AcknowledgeTopic {
                topic_id: self.topic,
                partitions,
            }],
        };
        self.epoch += 1;
        let answer = self.client.call(self.version, &request).await;
        ErrorCode::from_wire(answer.responses[0].partitions[0].error_code)
    }
}

/// The first offset, the last offset and the delivery count of what was acquired.
pub fn ranges(data: &PartitionData) -> Vec<(i64, i64, i16)> {
    assert_eq!(data.error_code, 0, "{:?}", data.error_message);
    data.acquired_records
        .iter()
        .map(|it| (it.first_offset, it.last_offset, it.delivery_count))
        .collect()
}
