//! A recovery may give up a transaction. It never commits an aborted one, and leaves none open.

use records::{BatchBuilder, Codec, ProducerEpoch, ProducerId, Timestamp};
use wire::ErrorCode;
use wire::messages::add_partitions_to_txn::{AddPartitionsToTxnRequest, AddPartitionsToTxnTopic};
use wire::messages::describe_producers::{DescribeProducersRequest, TopicRequest};
use wire::messages::end_txn::EndTxnRequest;
use wire::messages::find_coordinator::FindCoordinatorRequest;
use wire::messages::init_producer_id::InitProducerIdRequest;
use wire::messages::produce::{PartitionProduceData, ProduceRequest, TopicProduceData};

use super::positions::{lose, single_out};
use super::readers::{Kafka, Stomp, cluster, leader, start};
use crate::operator::devices::{Device, PROTOCOLS};
use crate::operator::fleet::{Fleet, until};

fn now() -> Timestamp {
    Timestamp(env::Env::system().clock.wall_ms())
}

/// Becomes the producer of a transactional id.
fn init(fleet: &Fleet, node: i32) -> (ProducerId, ProducerEpoch) {
    let find = FindCoordinatorRequest {
        key_type: 1,
        coordinator_keys: vec!["x".into()],
        ..Default::default()
    };
    until("a coordinator", || {
        Kafka::to(fleet, node).call(4, &find).coordinators[0].error_code == 0
    });

    let init = InitProducerIdRequest {
        transactional_id: Some("x".into()),
        transaction_timeout_ms: 600_000,
        ..Default::default()
    };
    let mut producer = (ProducerId(0), ProducerEpoch(0));
    until("a producer", || {
        let given = Kafka::to(fleet, leader(fleet, node, "__transaction_state")).call(4, &init);
        producer = (
            ProducerId(given.producer_id),
            ProducerEpoch(given.producer_epoch),
        );
        given.error_code == 0
    });
    producer
}

/// Writes one record in a transaction that stays open.
fn begin_transaction(fleet: &Fleet, node: i32) -> (ProducerId, ProducerEpoch) {
    let producer = init(fleet, node);
    until("an open transaction", || {
        produce(fleet, node, producer, 0) == 0
    });
    producer
}

/// Writes one record of a transaction. Returns the error code.
fn produce(fleet: &Fleet, node: i32, producer: (ProducerId, ProducerEpoch), sequence: i32) -> i16 {
    produce_in(12, fleet, node, producer, sequence, "open", now())
}

fn produce_in(
    version: i16,
    fleet: &Fleet,
    node: i32,
    (id, epoch): (ProducerId, ProducerEpoch),
    sequence: i32,
    value: &str,
    time: Timestamp,
) -> i16 {
    let mut batch = BatchBuilder::new(Codec::None)
        .producer(id, epoch, sequence)
        .transactional();
    batch.push(time, None, Some(value.as_bytes()), &[]);
    let partition_data = vec![PartitionProduceData {
        index: 0,
        records: Some(batch.build().unwrap()),
    }];
    let request = ProduceRequest {
        transactional_id: Some("x".into()),
        acks: -1,
        timeout_ms: 10_000,
        topic_data: vec![TopicProduceData {
            name: "t".into(),
            partition_data,
            ..Default::default()
        }],
    };
    let answer = Kafka::to(fleet, leader(fleet, node, "t")).call(version, &request);
    answer.responses[0].partition_responses[0].error_code
}

#[test]
fn a_new_mqtt_subscription_gets_only_the_retained_ones_of_older_messages_behind_a_transaction() {
    let fleet = Fleet::of(1, &[PROTOCOLS, "mqtt.topic=t"]);
    let mut sender = Device::connect(&fleet, 1, "clean-sender");
    sender.publish(1, "a", "first");
    begin_transaction(&fleet, 1);
    sender.publish(1, "a", "older");
    sender.retain("a", "retained");

    let mut reader = Device::connect(&fleet, 1, "clean-reader").subscribe("a");
    sender.publish(1, "a", "newer");
    // A new producer of the same id aborts the transaction.
    init(&fleet, 1);
    assert_eq!(reader.take("newer"), "retained newer");
}

#[test]
fn a_transaction_that_its_coordinator_has_lost_holds_no_reader_back() {
    let mut fleet = cluster(3, &[]);
    fleet.out(1, "topic create t --partitions 1");
    fleet.out(1, "amqp queue declare t");
    begin_transaction(&fleet, 1);
    let lost = single_out(&fleet, "__transaction_state");
    let node = lose(&mut fleet, lost);
    fleet.write(node, "t", 0..3);
    let mut queue = Stomp::subscribe(&fleet, node, "t");
    queue.takes(0..3);

    // One that the coordinator knows stays open.
    begin_transaction(&fleet, node);
    env::thread::pause(std::time::Duration::from_secs(12));
    let topics = vec![TopicRequest {
        name: "t".into(),
        partition_indexes: vec![0],
    }];
    let described =
        Kafka::to(&fleet, leader(&fleet, node, "t")).call(0, &DescribeProducersRequest { topics });
    let producers = &described.topics[0].partitions[0].active_producers;
    assert_eq!(
        producers
            .iter()
            .filter(|it| it.current_txn_start_offset >= 0)
            .count(),
        1
    );
}

#[test]
fn a_transaction_that_may_have_lost_its_marker_takes_no_further_record_and_no_commit() {
    let mut fleet = cluster(3, &[]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 1");
    let producer = begin_transaction(&fleet, 1);
    let only = leader(&fleet, 1, "t");
    fleet.stop(only);
    fleet.back_up(only);
    start(&mut fleet, &[only]);
    fleet.until_whole(only, 3);
    fleet.stop(only);
    fleet.restore(only);
    start(&mut fleet, &[only]);
    until("a recovery", || {
        fleet
            .run(only, "topic recover --yes")
            .out
            .contains("partitions recovered")
    });
    fleet.until_whole(1, 3);

    let commit = |producer| end_transaction(&fleet, 1, producer, true);
    until("the commit is refused", || {
        commit(producer) == ErrorCode::TransactionAbortable.number()
    });
    until("a refusal", || {
        produce(&fleet, 1, producer, 1) == ErrorCode::TransactionAbortable.number()
    });
    let next = begin_transaction(&fleet, 1);
    assert_eq!(
        produce(&fleet, 1, next, 1),
        0,
        "a transaction from after the loss"
    );
    until("its commit", || commit(next) == 0);
}

/// Returns the error code.
#[test]
fn a_transaction_whose_records_a_recovery_has_lost_takes_no_commit() {
    let mut fleet = cluster(3, &[]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 1");
    // The second time, the partition has had a recovery before the transaction.
    for _ in 0..2 {
        let mut client = OldClient::new(&fleet);
        let only = leader(&fleet, 1, "t");
        client.write(&fleet, "lost", now());
        lose(&mut fleet, only);
        until("the commit is refused", || {
            let code = end_in(3, &fleet, 1, client.producer, true);
            assert_ne!(code, 0, "the commit has passed without its record");
            code == ErrorCode::InvalidProducerIdMapping.number()
        });
    }

    let mut client = OldClient::new(&fleet);
    client.write(&fleet, "next", now());
    client.end(&fleet, true);
}

fn end_transaction(
    fleet: &Fleet,
    node: i32,
    producer: (ProducerId, ProducerEpoch),
    committed: bool,
) -> i16 {
    end_in(5, fleet, node, producer, committed)
}

fn end_in(
    version: i16,
    fleet: &Fleet,
    node: i32,
    (id, epoch): (ProducerId, ProducerEpoch),
    committed: bool,
) -> i16 {
    let request = EndTxnRequest {
        transactional_id: "x".into(),
        producer_id: id.0,
        producer_epoch: epoch.0,
        committed,
    };
    Kafka::to(fleet, leader(fleet, node, "__transaction_state"))
        .call(version, &request)
        .error_code
}

#[test]
fn a_commit_from_before_a_recovery_covers_no_aborted_record() {
    let mut fleet = cluster(3, &[]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 1");
    fleet.out(1, "amqp queue declare t");
    let aborted = begin_transaction(&fleet, 1);
    let only = leader(&fleet, 1, "t");
    let other = only % 3 + 1;
    fleet.stop(only);
    fleet.back_up(only);
    start(&mut fleet, &[only]);
    fleet.until_whole(only, 3);
    until("the abort", || {
        end_transaction(&fleet, other, aborted, false) == 0
    });
    let committed = begin_transaction(&fleet, other);
    fleet.stop(only);
    until("the commit", || {
        end_transaction(&fleet, other, committed, true) == 0
    });

    fleet.restore(only);
    start(&mut fleet, &[only]);
    until("a recovery", || {
        fleet
            .run(only, "topic recover --yes")
            .out
            .contains("partitions recovered")
    });
    fleet.write(other, "t", 0..1);
    Stomp::subscribe(&fleet, other, "t").takes(0..1);
}

#[test]
fn a_commit_from_before_a_recovery_holds_although_an_old_abort_marker_is_deleted() {
    let mut fleet = cluster(3, &[]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 1");
    let aborted = begin_transaction(&fleet, 1);
    let only = leader(&fleet, 1, "t");
    let other = only % 3 + 1;
    until("the abort", || {
        end_transaction(&fleet, other, aborted, false) == 0
    });
    let committed = begin_transaction(&fleet, other);
    fleet.out(other, "topic trim t --before 2 --yes");
    fleet.stop(only);
    fleet.back_up(only);
    start(&mut fleet, &[only]);
    fleet.until_whole(only, 3);
    fleet.write(other, "t", 0..1);
    fleet.stop(only);
    until("the commit", || {
        end_transaction(&fleet, other, committed, true) == 0
    });

    fleet.restore(only);
    start(&mut fleet, &[only]);
    until("a recovery", || {
        fleet
            .run(only, "topic recover --yes")
            .out
            .contains("partitions recovered")
    });
    until("the record", || {
        fleet
            .run(
                other,
                "topic consume t --from start --isolation-level read_committed",
            )
            .out
            .contains("open")
    });
}

#[test]
fn a_transaction_with_a_lost_marker_ends_although_nobody_uses_its_log() {
    let mut fleet = cluster(3, &["log.retention.check.interval.ms=200"]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 1");
    let aborted = begin_transaction(&fleet, 1);
    let only = leader(&fleet, 1, "t");
    fleet.stop(only);
    fleet.back_up(only);
    start(&mut fleet, &[only]);
    fleet.until_whole(only, 3);
    until("the abort", || {
        end_transaction(&fleet, only, aborted, false) == 0
    });
    until("its marker", || fleet.partition(only, "t")["end"] == 2);
    fleet.stop(only);
    fleet.restore(only);
    start(&mut fleet, &[only]);
    until("a recovery", || {
        fleet
            .run(only, "topic recover --yes")
            .err
            .contains("A transaction")
    });
    fleet.write(only, "t", 0..1);
    until("a new marker", || fleet.partition(only, "t")["end"] == 3);
}

/// A client before transaction version 2: it keeps its epoch, and stamps its records with the times
/// of their events.
struct OldClient {
    producer: (ProducerId, ProducerEpoch),
    sequence: i32,
}

impl OldClient {
    fn new(fleet: &Fleet) -> OldClient {
        OldClient {
            producer: init(fleet, 1),
            sequence: 0,
        }
    }

    fn write(&mut self, fleet: &Fleet, value: &str, time: Timestamp) {
        let add = AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: "x".into(),
            v3_and_below_producer_id: self.producer.0.0,
            v3_and_below_producer_epoch: self.producer.1.0,
            v3_and_below_topics: vec![AddPartitionsToTxnTopic {
                name: "t".into(),
                partitions: vec![0],
            }],
            ..Default::default()
        };
        until("a record in a transaction", || {
            Kafka::to(fleet, leader(fleet, 1, "__transaction_state")).call(3, &add);
            produce_in(11, fleet, 1, self.producer, self.sequence, value, time) == 0
        });
        self.sequence += 1;
    }

    fn end(&self, fleet: &Fleet, committed: bool) {
        until("the end", || {
            end_in(3, fleet, 1, self.producer, committed) == 0
        });
    }
}

fn back_up_and_go_on(fleet: &mut Fleet, node: i32) {
    fleet.stop(node);
    fleet.back_up(node);
    start(fleet, &[node]);
    fleet.until_whole(node, 3);
}

/// An old client aborts one record and commits another. The marker of the commit is still missing
/// when the partition goes back to a backup, which ends with one of the two records. Returns what a
/// reader of committed records gets then.
fn committed_after_a_backup_with(kept: &str) -> String {
    let mut fleet = cluster(3, &[]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 1");
    let mut client = OldClient::new(&fleet);
    let only = leader(&fleet, 1, "t");
    client.write(&fleet, "aborted", Timestamp(1_000));
    let during_the_first = now();
    if kept == "aborted" {
        back_up_and_go_on(&mut fleet, only);
    }
    client.end(&fleet, false);
    client.write(&fleet, "committed", during_the_first);
    if kept == "committed" {
        fleet.out(1, "topic trim t --before 2 --yes");
        back_up_and_go_on(&mut fleet, only);
    }
    // The partition has a leader, and takes no marker.
    fleet.out(only, "topic alter t --config min.insync.replicas=2");
    until("the leader has the setting", || {
        fleet
            .get(only, "/metrics")
            .contains("walser_partitions_under_min_in_sync 1")
    });
    client.end(&fleet, true);
    assert_eq!(
        fleet.partition(only, "t")["end"],
        3,
        "the marker is written"
    );

    fleet.stop(only);
    fleet.restore(only);
    start(&mut fleet, &[only]);
    until("a recovery", || {
        fleet
            .run(only, "topic recover --yes")
            .out
            .contains("partitions recovered")
    });
    fleet.out(only, "topic alter t --config min.insync.replicas=1");
    fleet.write(only, "t", 0..1);
    let mut read = String::new();
    until("the record after the transaction", || {
        read = fleet
            .run(
                only,
                "topic consume t --from start --isolation-level read_committed",
            )
            .out;
        read.ends_with("0\n")
    });
    read
}

#[test]
fn the_commit_of_an_old_client_covers_no_aborted_record_whatever_its_timestamps_say() {
    assert_eq!(committed_after_a_backup_with("aborted"), "0\n");
}

#[test]
fn the_commit_of_an_old_client_outlasts_a_recovery_whatever_its_timestamps_say() {
    assert_eq!(committed_after_a_backup_with("committed"), "committed\n0\n");
}

#[test]
fn the_commit_of_an_old_client_waits_for_the_leaders_of_its_partitions() {
    let mut fleet = cluster(3, &[]);
    fleet.out(1, "topic create t --partitions 1 --replication-factor 1");
    let mut client = OldClient::new(&fleet);
    let only = leader(&fleet, 1, "t");
    client.write(&fleet, "committed", now());
    fleet.stop(only);
    until("the commit has to wait", || {
        let code = end_in(3, &fleet, only % 3 + 1, client.producer, true);
        assert_ne!(code, 0, "a recovery could split this commit");
        code == ErrorCode::ConcurrentTransactions.number()
    });
    start(&mut fleet, &[only]);
    client.end(&fleet, true);
    until("the record", || {
        let read = fleet.run(
            only,
            "topic consume t --from start --isolation-level read_committed",
        );
        read.out == "committed\n"
    });
}
