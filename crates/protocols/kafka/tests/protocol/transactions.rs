//! Transactions, as clients of both versions carry them out.

use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, Timestamp};
use wire::ErrorCode;
use wire::messages::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use wire::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use wire::messages::fetch::PartitionData;
use wire::messages::find_coordinator::FindCoordinatorRequest;
use wire::messages::init_producer_id::InitProducerIdRequest;
use wire::messages::list_offsets::{ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic};
use wire::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchRequestGroup, OffsetFetchRequestTopics,
};
use wire::messages::produce::ProduceRequest;
use wire::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitRequestPartition, TxnOffsetCommitRequestTopic,
};

use crate::node::{Client, Node, fetch_request, produce_request};

const ID: &str = "tx";

/// How often a request is repeated while the last transaction is being ended.
const ATTEMPTS_MAX: usize = 1_000;

/// The versions of requests by which the broker tells old clients from new ones.
#[derive(Clone, Copy, PartialEq)]
struct Versions {
    produce: i16,
    end: i16,
}

const OLD: Versions = Versions { produce: 9, end: 3 };
const NEW: Versions = Versions {
    produce: 12,
    end: 5,
};

#[derive(Clone, Copy, Debug, PartialEq)]
struct Producer {
    id: i64,
    epoch: i16,
    /// The next sequence number of each partition.
    sequences: [i32; 2],
}

/// Becomes the only producer with the transactional id.
async fn init(client: &mut Client) -> Producer {
    let find = FindCoordinatorRequest {
        key_type: 1,
        coordinator_keys: vec![ID.into()],
        ..FindCoordinatorRequest::default()
    };
    assert_eq!(client.call(4, &find).await.coordinators[0].error_code, 0);

    let request = InitProducerIdRequest {
        transactional_id: Some(ID.into()),
        transaction_timeout_ms: 60_000,
        ..InitProducerIdRequest::default()
    };

    for _ in 0..ATTEMPTS_MAX {
        let answer = client.call(4, &request).await;
        if answer.error_code == 0 {
            return Producer {
                id: answer.producer_id,
                epoch: answer.producer_epoch,
                sequences: [0; 2],
            };
        }
        assert_retriable(answer.error_code);
        env::clock::sleep(std::time::Duration::from_millis(5)).await;
    }
    panic!("the producer is never admitted");
}

fn assert_retriable(code: i16) {
    let code = ErrorCode::from_wire(code);
    let expected = [
        ErrorCode::ConcurrentTransactions,
        ErrorCode::CoordinatorLoadInProgress,
    ];
    assert!(expected.contains(&code), "{code:?}");
}

fn sequence(producer: &mut Producer, partition: i32) -> &mut i32 {
    &mut producer.sequences[usize::try_from(partition).expect("a partition")]
}

fn request(mut producer: Producer, partition: i32, value: &str) -> ProduceRequest {
    let next = *sequence(&mut producer, partition);
    let mut batch = BatchBuilder::new(Codec::None)
        .producer(ProducerId(producer.id), ProducerEpoch(producer.epoch), next)
        .transactional();
    batch.push(
        Timestamp(1_767_225_600_000),
        None,
        Some(value.as_bytes()),
        &[],
    );
    let request = produce_request("t", partition, batch.build().expect("a batch"));
    ProduceRequest {
        transactional_id: Some(ID.into()),
        ..request
    }
}

/// Produces one record. Returns the error code.
async fn produce(
    client: &mut Client,
    versions: Versions,
    producer: &mut Producer,
    partition: i32,
    value: &str,
) -> i16 {
    if versions == OLD {
        let add = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: ID.into(),
            v3_and_below_producer_id: producer.id,
            v3_and_below_producer_epoch: producer.epoch,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: "t".into(),
                partitions: vec![partition],
            }],
            ..AddPartitionsToTxnRequest::default()
        };

        let mut code = ErrorCode::ConcurrentTransactions.number();
        while code == ErrorCode::ConcurrentTransactions.number() {
            let answer = client.call(3, &add).await;
            code = answer.results_by_topic_v3_and_below[0].results_by_partition[0]
                .partition_error_code;
        }

        if code != 0 {
            return code;
        }
    }

    let answer = client
        .call(versions.produce, &request(*producer, partition, value))
        .await;
    let code = answer.responses[0].partition_responses[0].error_code;
    *sequence(producer, partition) += i32::from(code == 0);
    code
}

async fn end(
    client: &mut Client,
    versions: Versions,
    producer: &mut Producer,
    committed: bool,
) -> EndTxnResponse {
    let request = EndTxnRequest {
        transactional_id: ID.into(),
        producer_id: producer.id,
        producer_epoch: producer.epoch,
        committed,
    };

    let answer = client.call(versions.end, &request).await;
    if answer.error_code == 0 && versions == NEW {
        assert!(
            answer.producer_epoch > producer.epoch,
            "each transaction has its own epoch"
        );
        *producer = Producer {
            id: answer.producer_id,
            epoch: answer.producer_epoch,
            sequences: [0; 2],
        };
    }
    answer
}

async fn fetch(client: &mut Client, partition: i32, isolation_level: i8) -> PartitionData {
    let mut request = fetch_request("t", partition, 0);
    request.isolation_level = isolation_level;
    client
        .call(12, &request)
        .await
        .responses
        .remove(0)
        .partitions
        .remove(0)
}

/// The values that a reader of committed records sees.
async fn committed(client: &mut Client, partition: i32) -> Vec<String> {
    let data = fetch(client, partition, 1).await;
    let aborted = data.aborted_transactions.unwrap_or_default();
    let bytes = data
        .records
        .as_ref()
        .and_then(wire::Records::to_bytes)
        .unwrap_or_default();
    let mut values = Vec::new();

    // As clients do: an aborted transaction ends at the next marker of its producer.
    let mut ended = Vec::new();
    for batch in records::batches(&bytes) {
        let batch = batch.expect("a batch");
        let id = batch.header.producer_id;
        let first = batch.header.base_offset.0;
        if batch.header.attributes.is_control() {
            ended.push((id, first));
            continue;
        }

        let is_aborted = aborted.iter().any(|aborted| {
            let is_own = id == Some(ProducerId(aborted.producer_id));
            let from = aborted.first_offset;
            is_own && from <= first && !ended.iter().any(|(by, at)| *by == id && *at > from)
        });
        for record in batch
            .records(batch.record_section())
            .filter(|_| !is_aborted)
        {
            let value = record.expect("a record").value.unwrap_or_default();
            values.push(String::from_utf8_lossy(value).into_owned());
        }
    }
    values
}

/// Waits until readers of committed records get to the end of a partition.
async fn settled(client: &mut Client, partition: i32) {
    for _ in 0..ATTEMPTS_MAX {
        let data = fetch(client, partition, 1).await;
        if data.last_stable_offset == data.high_watermark {
            return;
        }
        env::clock::sleep(std::time::Duration::from_millis(5)).await;
    }
    panic!("a transaction is never ended");
}

#[tokio::test]
async fn a_transaction_is_seen_as_a_whole_or_not_at_all() {
    for versions in [OLD, NEW] {
        let node = Node::start().await;
        let mut client = node.connect().await;
        client.create("t", 2).await;
        let mut producer = init(&mut client).await;
        for (number, commits) in [(0, true), (1, false), (2, true)] {
            for partition in 0..2 {
                let value = format!("{number}");
                let code = produce(&mut client, versions, &mut producer, partition, &value).await;
                assert_eq!(
                    code, 0,
                    "transaction {number}, produce {}",
                    versions.produce
                );
            }

            let open = fetch(&mut client, 0, 0).await;
            assert!(
                open.last_stable_offset < open.high_watermark,
                "transaction {number}"
            );
            assert_eq!(
                end(&mut client, versions, &mut producer, commits)
                    .await
                    .error_code,
                0
            );

            for partition in 0..2 {
                settled(&mut client, partition).await;
            }
        }

        for partition in 0..2 {
            let seen = committed(&mut client, partition).await;
            assert_eq!(
                seen,
                ["0", "2"],
                "partition {partition}, produce {}",
                versions.produce
            );
        }

        // An open transaction hides what comes after it, too.
        assert_eq!(
            produce(&mut client, versions, &mut producer, 0, "open").await,
            0
        );
        client.produce("t", 0, &["after"]).await;
        assert_eq!(committed(&mut client, 0).await, ["0", "2"]);

        let data = fetch(&mut client, 0, 0).await;
        let latest = |isolation_level| ListOffsetsRequest {
            isolation_level,
            topics: vec![ListOffsetsTopic {
                name: "t".into(),
                partitions: vec![ListOffsetsPartition {
                    current_leader_epoch: -1,
                    timestamp: -1,
                    ..ListOffsetsPartition::default()
                }],
            }],
            ..ListOffsetsRequest::default()
        };

        for (isolation, offset) in [(0, data.high_watermark), (1, data.last_stable_offset)] {
            let answer = client.call(6, &latest(isolation)).await;
            assert_eq!(
                answer.topics[0].partitions[0].offset, offset,
                "isolation {isolation}"
            );
        }
    }
}

#[tokio::test]
async fn a_new_producer_fences_the_one_before_and_ends_its_transaction() {
    for versions in [OLD, NEW] {
        let node = Node::start().await;
        let mut client = node.connect().await;
        client.create("t", 1).await;
        let mut first = init(&mut client).await;
        assert_eq!(
            produce(&mut client, versions, &mut first, 0, "lost").await,
            0
        );
        let mut second = init(&mut client).await;
        assert_eq!(second.id, first.id);
        assert!(second.epoch > first.epoch);
        settled(&mut client, 0).await;

        let refused = produce(&mut client, versions, &mut first, 0, "zombie").await;
        let fenced = [ErrorCode::InvalidProducerEpoch, ErrorCode::ProducerFenced];
        assert!(fenced.contains(&ErrorCode::from_wire(refused)), "{refused}");
        let ended = end(&mut client, versions, &mut first, true)
            .await
            .error_code;
        assert_eq!(ErrorCode::from_wire(ended), ErrorCode::ProducerFenced);
        assert_eq!(
            produce(&mut client, versions, &mut second, 0, "kept").await,
            0
        );
        assert_eq!(
            end(&mut client, versions, &mut second, true)
                .await
                .error_code,
            0
        );
        settled(&mut client, 0).await;
        assert_eq!(committed(&mut client, 0).await, ["kept"]);
    }
}

#[tokio::test]
async fn a_batch_that_belongs_to_no_transaction_begins_none() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    client.create("t", 1).await;
    let producer = init(&mut client).await;

    // Old clients have to add the partition first.
    for (version, error) in [
        (9, ErrorCode::InvalidTxnState),
        (11, ErrorCode::TransactionAbortable),
    ] {
        let answer = client.call(version, &request(producer, 0, "late")).await;
        let refused = &answer.responses[0].partition_responses[0];
        assert_eq!(
            ErrorCode::from_wire(refused.error_code),
            error,
            "version {version}"
        );
    }

    let data = fetch(&mut client, 0, 0).await;
    assert_eq!((data.high_watermark, data.last_stable_offset), (0, 0));
}

#[tokio::test]
async fn offsets_of_a_transaction_count_once_it_is_committed() {
    let node = Node::start().await;
    let mut client = node.connect().await;
    let topic_id = client.create("t", 1).await;
    client.find_group("g").await;

    let mut producer = init(&mut client).await;
    for (version, offset, commits, expected) in [(5, 5, true, 5), (5, 9, false, 5), (6, 7, true, 7)]
    {
        let commit = TxnOffsetCommitRequest {
            transactional_id: ID.into(),
            group_id: "g".into(),
            producer_id: producer.id,
            producer_epoch: producer.epoch,
            topics: vec![TxnOffsetCommitRequestTopic {
                topic_id,
                name: "t".into(),
                partitions: vec![TxnOffsetCommitRequestPartition {
                    committed_offset: offset,
                    ..TxnOffsetCommitRequestPartition::default()
                }],
            }],
            ..TxnOffsetCommitRequest::default()
        };

        let answer = client.call(version, &commit).await;
        assert_eq!(
            answer.topics[0].partitions[0].error_code, 0,
            "offset {offset}"
        );
        let unstable = ErrorCode::UnstableOffsetCommit.number();
        assert_eq!(committed_offset(&mut client).await, (-1, unstable));
        assert_eq!(
            end(&mut client, NEW, &mut producer, commits)
                .await
                .error_code,
            0
        );

        let mut found = committed_offset(&mut client).await;
        while found.1 == unstable {
            found = committed_offset(&mut client).await;
        }
        assert_eq!(found, (expected, 0), "after offset {offset}");
    }
}

/// The stable offset of the group `g`, and the error code.
async fn committed_offset(client: &mut Client) -> (i64, i16) {
    let request = OffsetFetchRequest {
        groups: vec![OffsetFetchRequestGroup {
            group_id: "g".into(),
            topics: Some(vec![OffsetFetchRequestTopics {
                name: "t".into(),
                partition_indexes: vec![0],
                ..OffsetFetchRequestTopics::default()
            }]),
            ..OffsetFetchRequestGroup::default()
        }],
        require_stable: true,
        ..OffsetFetchRequest::default()
    };
    let answer = client.call(8, &request).await;
    let found = &answer.groups[0].topics[0].partitions[0];
    (found.committed_offset, found.error_code)
}

#[tokio::test]
async fn a_second_batch_does_not_overtake_the_first_of_an_unknown_producer() {
    // Old clients count on across transactions, so their first number here can be any.
    for (versions, error) in [
        (OLD, ErrorCode::None),
        (NEW, ErrorCode::OutOfOrderSequenceNumber),
    ] {
        let node = Node::start().await;
        let mut client = node.connect().await;
        client.create("t", 2).await;
        let mut producer = Producer {
            sequences: [1, 0],
            ..init(&mut client).await
        };
        assert_eq!(
            produce(&mut client, versions, &mut producer, 0, "second").await,
            error.number()
        );
        assert_eq!(
            produce(&mut client, versions, &mut producer, 1, "first").await,
            0
        );
    }
}
