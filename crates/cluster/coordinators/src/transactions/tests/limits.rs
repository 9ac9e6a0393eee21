//! Descriptions, lists, limits, and what a shard does when it cannot answer.

use super::driver::{Driver, START};
use super::{idle, partition, producer};
use crate::transactions::{
    GATEWAY_PREFIX, IdPattern, ListRequest, TransactionConfig, TransactionError, TransactionReply,
    TransactionRequest, TransactionShard,
};
use crate::{CoordinatorRecord, RequestToken};
use records::{ProducerId, Timestamp};
use std::sync::Arc;
use std::time::Duration;

fn ids(driver: &mut Driver, request: ListRequest) -> Vec<String> {
    let list = driver.list(request);
    list.transactions
        .iter()
        .map(|t| t.transactional_id.to_string())
        .collect()
}

#[test]
fn a_transactional_id_is_described() {
    let mut driver = Driver::default();
    assert_eq!(
        driver.describe(),
        Err(TransactionError::TransactionalIdNotFound)
    );
    let it = driver.init(None).unwrap();
    let empty = driver.describe().unwrap();
    assert_eq!(
        (empty.state.as_str(), empty.producer, empty.timeout_ms),
        ("Empty", it, 10_000)
    );
    assert_eq!((empty.started, empty.partitions), (Timestamp::NONE, vec![]));

    driver.wait(2);
    driver.add(it, &[3], 2).unwrap();
    let open = driver.describe().unwrap();
    assert_eq!(
        (open.state.as_str(), open.started),
        ("Ongoing", START.plus_ms(2_000))
    );
    assert_eq!(open.partitions, [partition(3)]);

    let reply = driver.handle(TransactionRequest::Describe {
        transactional_id: String::new(),
    });
    assert_eq!(
        reply,
        TransactionReply::Describe(Err(TransactionError::InvalidRequest))
    );
}

#[test]
fn a_list_is_filtered() {
    let log = ["a-1", "a-2", "b-1"];
    let log = log
        .iter()
        .zip(10..)
        .map(|(id, number)| idle(id, producer(number, 0), START));
    let mut driver = Driver::new(TransactionConfig::default(), log.collect());
    let it = driver.init(None).unwrap();
    driver.add(it, &[0], 2).unwrap();
    driver.wait(5);
    assert_eq!(
        ids(
            &mut driver,
            ListRequest {
                duration_ms: -1,
                ..<_>::default()
            }
        )
        .len(),
        4
    );

    let open = |duration_ms| ListRequest {
        duration_ms,
        ..ListRequest::default()
    };
    assert_eq!(ids(&mut driver, open(4_999)), ["x"]);
    assert_eq!(ids(&mut driver, open(5_000)), [""; 0]);

    let any = ListRequest {
        duration_ms: -1,
        ..ListRequest::default()
    };
    let states = ["Empty", "empty", "Dead"].map(ToOwned::to_owned).to_vec();
    let list = driver.list(ListRequest {
        states,
        ..any.clone()
    });
    assert_eq!((list.transactions.len(), list.unknown_states.len()), (3, 2));

    let producer_ids = vec![ProducerId(11), it.id];
    assert_eq!(
        ids(
            &mut driver,
            ListRequest {
                producer_ids,
                ..any.clone()
            }
        ),
        ["a-2", "x"]
    );
    let pattern = IdPattern(Arc::new(|id: &str| id.ends_with("-1")));
    let states = vec!["Empty".to_owned()];
    let both = ListRequest {
        states,
        pattern: Some(pattern),
        ..any
    };
    assert_eq!(ids(&mut driver, both), ["a-1", "b-1"]);
}

#[test]
fn a_transaction_that_fills_a_record_takes_no_more_partitions_and_ends() {
    let config = TransactionConfig {
        records_bytes_max: 1_000,
        ..TransactionConfig::default()
    };
    let mut driver = Driver::new(config, Vec::new());
    let it = driver.init(None).unwrap();
    let many: Vec<i32> = (0..1_000).collect();
    assert_eq!(
        driver.add(it, &many, 2),
        Err(TransactionError::UnknownServerError)
    );
    assert_eq!(driver.state(), "Empty");

    let fit = many
        .iter()
        .take_while(|number| driver.add(it, &[**number], 2).is_ok())
        .count();
    assert!((200..250).contains(&fit), "{fit}");
    driver.end(it, true, 2).unwrap();
    assert_eq!(driver.endings[0].partitions.len(), fit);

    driver.mark();
    let longest = driver
        .log
        .iter()
        .map(|r| r.value.as_ref().unwrap().len())
        .max();
    assert!(longest < Some(1_000), "{longest:?}");
}

#[test]
fn a_tick_stops_when_its_records_fill_a_batch() {
    let config = TransactionConfig {
        records_bytes_max: 2_000,
        ..TransactionConfig::default()
    };
    let log = (0..1_000).map(|n| idle(&format!("id-{n}"), producer(n, 0), Timestamp(0)));
    let log: Vec<CoordinatorRecord> = log.collect();
    let mut shard = super::load(&config, &log, Duration::ZERO);
    let mut ticks = 0;
    while shard.next_deadline() == Some(Duration::ZERO) {
        let effects = shard.tick(Duration::ZERO, START);
        let bytes: usize = effects.records.iter().map(|r| r.key.len()).sum();
        assert!((1..2_020).contains(&bytes), "{bytes} in one tick");
        ticks += 1;
    }

    assert!(ticks >= 4, "{ticks}");
    assert_eq!((shard.id_count(), shard.next_deadline()), (0, None));
}

#[test]
fn a_full_shard_takes_no_new_transactional_ids() {
    let config = TransactionConfig {
        ids_max: 2,
        ..TransactionConfig::default()
    };
    let log = vec![
        idle("1", producer(1, 0), START),
        idle("2", producer(2, 0), START),
    ];
    let mut driver = Driver::new(config, log);
    assert_eq!(driver.init(None), Err(TransactionError::UnknownServerError));
    assert_eq!(driver.init_with("2", 10_000, None), Ok(producer(2, 1)));
}

#[test]
fn the_ids_of_gateways_take_no_room_and_expire_early() {
    let config = TransactionConfig {
        ids_max: 1,
        ..TransactionConfig::default()
    };
    let mut driver = Driver::new(config, Vec::new());
    driver
        .init_with(&format!("{GATEWAY_PREFIX}1"), 5_000, None)
        .unwrap();
    assert!(driver.shard.has_capacity_for("x", None));
    driver.init(None).unwrap();
    driver.restart(0);
    assert!(
        driver
            .shard
            .has_capacity_for(&format!("{GATEWAY_PREFIX}2"), None)
    );
    driver
        .init_with(&format!("{GATEWAY_PREFIX}2"), 5_000, None)
        .unwrap();
    driver.wait(120);
    assert_eq!(
        ids(
            &mut driver,
            ListRequest {
                duration_ms: -1,
                ..ListRequest::default()
            }
        ),
        ["x"]
    );
}

#[test]
fn a_shard_that_cannot_answer_refuses_everything() {
    let requests = || {
        let transactional_id = "x".to_owned();
        [
            TransactionRequest::Describe { transactional_id },
            TransactionRequest::List(ListRequest::default()),
        ]
    };

    let mut shard = TransactionShard::new(TransactionConfig::default());
    let check = |shard: &mut TransactionShard, error| {
        for request in requests() {
            let expected = request.error_reply(error);
            let effects = shard.handle(Duration::ZERO, START, RequestToken(1), request);
            assert_eq!(effects.replies, [(RequestToken(1), expected)]);
            assert!(!effects.awaits_earlier_appends && effects.records.is_empty());
        }
        assert_eq!(shard.next_deadline(), None);
        assert!(shard.tick(Duration::MAX, START).is_empty());
    };

    check(&mut shard, TransactionError::CoordinatorLoadInProgress);
    shard.finish_loading(Duration::ZERO);
    shard.close_after_failure();
    check(&mut shard, TransactionError::CoordinatorNotAvailable);
    shard.close(TransactionError::NotCoordinator);
    check(&mut shard, TransactionError::NotCoordinator);
}

#[test]
fn replies_wait_for_earlier_records() {
    let mut driver = Driver::default();
    let it = driver.init(None).unwrap();
    driver.add(it, &[0], 2).unwrap();
    let transactional_id = "x".to_owned();
    let request = TransactionRequest::Describe { transactional_id };
    let effects = driver
        .shard
        .handle(driver.now, START, RequestToken(1), request);
    assert!(effects.awaits_earlier_appends && effects.records.is_empty());
}
