//! Small readers for each way that keeps a position: a queue over STOMP, a share group, and a
//! stream over HTTP.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::time::Duration;

use client::{ClientOptions, Connection};
use tokio::runtime::Runtime;
use uuid::Uuid;
use wire::Request;
use wire::messages::incremental_alter_configs::{
    AlterConfigsResource, AlterableConfig, IncrementalAlterConfigsRequest,
};
use wire::messages::metadata::MetadataRequest;
use wire::messages::share_acknowledge::{
    AcknowledgePartition, AcknowledgeTopic, AcknowledgementBatch, ShareAcknowledgeRequest,
};
use wire::messages::share_fetch::{FetchTopic, ShareFetchRequest};

use crate::operator::fleet::{Fleet, until};

const STOMP_PORT: u16 = 19_613;
const HTTP_PORT: u16 = 19_644;

/// A reader that gets nothing for so long never will.
const PATIENCE: Duration = Duration::from_secs(45);

/// Few partitions for the internal topics.
const SMALL: [&str; 3] = [
    "offsets.topic.num.partitions=1",
    "share.coordinator.state.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
];

/// Nodes that serve STOMP.
pub fn cluster(count: i32, settings: &[&'static str]) -> Fleet {
    let nodes = Vec::from_iter(1..=count);
    let mut fleet = Fleet::joining(&nodes);
    fleet.settings = [&[""], &SMALL[..], settings].concat();
    start(&mut fleet, &nodes);
    until("all vote", || fleet.voters(1) == nodes);
    fleet
}

/// Starts nodes of such a cluster.
pub fn start(fleet: &mut Fleet, nodes: &[i32]) {
    for &node in nodes {
        fleet.settings[0] = format!("stomp.listeners={}", address(fleet, node, STOMP_PORT)).leak();
        fleet.launch(&[node]);
    }
    fleet.start(&[]);
}

fn address(fleet: &Fleet, node: i32, port: u16) -> String {
    format!("{}:{port}", fleet.address(node).split_once(':').unwrap().0)
}

fn connect(address: &str, text: &str) -> BufReader<TcpStream> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(text.as_bytes()).unwrap();
    BufReader::new(stream)
}

/// The node that leads a topic's first partition.
pub fn leader(fleet: &Fleet, node: i32, topic: &str) -> i32 {
    let mut leader = None;
    until("the topic has a leader", || {
        leader = fleet.partition(node, topic)["leader"]
            .as_i64()
            .filter(|it| *it > 0);
        leader.is_some()
    });
    leader.unwrap().try_into().unwrap()
}

/// The sum of a series over some nodes.
pub fn metric(fleet: &Fleet, nodes: &[i32], series: &str) -> u64 {
    let of = |node: &i32| {
        let text = fleet.get(*node, "/metrics");
        text.lines()
            .find_map(|it| it.strip_prefix(series)?.trim().parse().ok())
            .unwrap_or(0)
    };
    nodes.iter().map(of).sum()
}

/// A consumer of a queue. It acknowledges what it takes.
pub struct Stomp(BufReader<TcpStream>);

impl Stomp {
    pub fn subscribe(fleet: &Fleet, node: i32, queue: &str) -> Stomp {
        let frames = format!(
            "CONNECT\naccept-version:1.2\nhost:/\n\n\0SUBSCRIBE\nid:1\ndestination:/amq/queue/{queue}\nack:client-individual\n\n\0"
        );
        Stomp(connect(&address(fleet, node, STOMP_PORT), &frames))
    }

    fn frame(&mut self, command: &str) -> String {
        loop {
            let mut frame = Vec::new();
            let read = self.0.read_until(0, &mut frame);
            let frame = String::from_utf8(frame).unwrap();
            assert!(
                read.is_ok_and(|it| it > 0) && !frame.contains("ERROR"),
                "no {command}: {frame}"
            );
            if frame.trim_start().starts_with(command) {
                return frame;
            }
        }
    }

    /// The next messages have to be these numbers.
    #[track_caller]
    pub fn takes(&mut self, numbers: Range<u32>) {
        for number in numbers {
            let frame = self.frame("MESSAGE");
            assert!(
                frame.ends_with(&format!("\n\n{number}\0")),
                "not {number}: {frame}"
            );
            let id = frame
                .lines()
                .find_map(|it| it.strip_prefix("ack:"))
                .unwrap();
            write!(self.0.get_mut(), "ACK\nid:{id}\n\n\0").unwrap();
        }
    }

    /// Returns once the acknowledgements are stored.
    pub fn leave(mut self) {
        write!(self.0.get_mut(), "UNSUBSCRIBE\nid:1\nreceipt:1\n\n\0").unwrap();
        self.frame("RECEIPT");
    }
}

/// The events of a topic from an id on.
pub fn stream(fleet: &Fleet, node: i32, topic: &str, id: &str) -> BufReader<TcpStream> {
    let request = format!(
        "GET /api/v1/topics/{topic}/follow HTTP/1.0\r\nhost: localhost\r\nlast-event-id: {id}\r\n\r\n"
    );
    connect(&address(fleet, node, HTTP_PORT), &request)
}

/// Follows a topic from an id on. The first records have to be these numbers. Returns the last id.
#[track_caller]
pub fn follows(fleet: &Fleet, node: i32, topic: &str, id: &str, numbers: Range<u32>) -> String {
    let mut lines = stream(fleet, node, topic, id).lines();
    let mut last = String::new();
    for number in numbers {
        let mut idle = 0;
        let record = lines.by_ref().map(Result::unwrap).find(|line| {
            line.strip_prefix("id: ")
                .into_iter()
                .for_each(|it| it.clone_into(&mut last));
            idle += usize::from(line == "event: idle");
            idle > 2 || line.starts_with("data: {\"partition\"")
        });
        assert!(
            record
                .as_ref()
                .is_some_and(|it| it.contains(&format!("\"value\":\"{number}\""))),
            "not {number}: {record:?}"
        );
    }
    last
}

/// A connection that sends Kafka's requests to one node.
pub struct Kafka {
    connection: Connection,
    runtime: Runtime,
}

impl Kafka {
    pub fn to(fleet: &Fleet, node: i32) -> Kafka {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let env = env::Env::system();
        let address = fleet.address(node);
        let options = ClientOptions::default();
        let connection = runtime
            .block_on(Connection::connect(&env, &address, &options))
            .unwrap();
        Kafka {
            connection,
            runtime,
        }
    }

    pub fn call<R: Request>(&self, version: i16, request: &R) -> R::Response {
        self.runtime
            .block_on(self.connection.send_version(request, version, PATIENCE))
            .unwrap()
    }
}

/// A consumer of a share group at the leader of a topic's first partition.
pub struct Sharer {
    kafka: Kafka,
    group: &'static str,
    topic: Uuid,
    epoch: i32,
}

impl Sharer {
    /// `reset` is the group's `share.auto.offset.reset`.
    pub fn join(fleet: &Fleet, node: i32, group: &'static str, reset: &str, topic: &str) -> Sharer {
        let kafka = Kafka::to(fleet, leader(fleet, node, topic));
        let configs = vec![AlterableConfig {
            name: "share.auto.offset.reset".into(),
            config_operation: 0,
            value: Some(reset.into()),
        }];
        let resources = vec![AlterConfigsResource {
            resource_type: 32,
            resource_name: group.into(),
            configs,
        }];
        let altered = kafka.call(
            1,
            &IncrementalAlterConfigsRequest {
                resources,
                validate_only: false,
            },
        );
        assert_eq!(altered.responses[0].error_code, 0, "{altered:?}");

        let topics = kafka
            .call(
                12,
                &MetadataRequest {
                    topics: None,
                    ..MetadataRequest::default()
                },
            )
            .topics;
        let topic = topics
            .iter()
            .find(|it| it.name.as_deref() == Some(topic))
            .unwrap()
            .topic_id;
        Sharer {
            kafka,
            group,
            topic,
            epoch: 0,
        }
    }

    fn next_epoch(&mut self) -> i32 {
        self.epoch += 1;
        self.epoch - 1
    }

    /// One fetch. Returns the offsets that it has acquired.
    pub fn acquire(&mut self) -> Vec<i64> {
        let request = ShareFetchRequest {
            group_id: Some(self.group.into()),
            member_id: Some("member".into()),
            share_session_epoch: self.next_epoch(),
            max_wait_ms: 500,
            max_records: 100,
            topics: vec![FetchTopic {
                topic_id: self.topic,
                partitions: vec![Default::default()],
            }],
            ..ShareFetchRequest::default()
        };

        let answer = self.kafka.call(2, &request);
        assert_eq!(answer.error_code, 0, "{answer:?}");
        let acquired = answer
            .responses
            .iter()
            .flat_map(|it| &it.partitions)
            .flat_map(|it| &it.acquired_records);
        acquired
            .flat_map(|it| it.first_offset..=it.last_offset)
            .collect()
    }

    /// Returns whether the records are stored as done.
    pub fn accept(&mut self, offsets: Range<i64>) -> bool {
        let batch = AcknowledgementBatch {
            first_offset: offsets.start,
            last_offset: offsets.end - 1,
            acknowledge_types: vec![1],
        };
        let partitions = vec![AcknowledgePartition {
            partition_index: 0,
            acknowledgement_batches: vec![batch],
        }];
        let request = ShareAcknowledgeRequest {
            group_id: Some(self.group.into()),
            member_id: Some("member".into()),
            share_session_epoch: self.next_epoch(),
            is_renew_ack: false,
            topics: vec![AcknowledgeTopic {
                topic_id: self.topic,
                partitions,
            }],
        };
        self.kafka.call(2, &request).responses[0].partitions[0].error_code == 0
    }

    /// The next records have to be at these offsets.
    #[track_caller]
    pub fn gets(&mut self, offsets: Range<i64>) {
        let expected = Vec::from_iter(offsets);
        let mut got = Vec::new();
        until(&format!("the group gets {expected:?}"), || {
            got.extend(self.acquire());
            got.len() >= expected.len()
        });
        assert_eq!(got, expected);
    }
}

/// The consumer of `walser topic consume`, without a group.
pub struct Follower(client::Consumer, Runtime);

impl Follower {
    pub fn of(fleet: &Fleet, topic: &str) -> Follower {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        let consumer = runtime.block_on(async {
            let env = env::Env::system();
            let options = ClientOptions::default();
            let cluster = client::Cluster::connect(&env, &fleet.address(1), options)
                .await
                .unwrap();
            let mut consumer = client::Consumer::new(&cluster, client::ConsumerOptions::default());
            consumer
                .assign_topic(topic, client::OffsetSpec::Earliest)
                .await
                .unwrap();
            consumer
        });
        Follower(consumer, runtime)
    }

    /// Takes the next records, and returns the offset of the first.
    pub fn next_offset(&mut self) -> i64 {
        let mut records = Vec::new();
        until("records", || {
            records = self
                .1
                .block_on(self.0.poll(Duration::from_millis(200)))
                .unwrap();
            !records.is_empty()
        });
        records[0].offset.0
    }
}
