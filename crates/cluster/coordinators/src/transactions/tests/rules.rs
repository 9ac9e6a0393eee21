//! Each rule on its own: init, adding and verifying partitions, ending in both versions, timeouts,
//! expiry.

use super::driver::Driver;
use super::{idle, partition, producer};
use crate::transactions::TransactionError::{
    ConcurrentTransactions, InvalidProducerIdMapping, InvalidRequest, InvalidTransactionTimeout,
    InvalidTxnState, ProducerFenced,
};
use crate::transactions::{Producer, TransactionConfig};
use records::Timestamp;

/// A driver and the producer (1, 0).
fn started() -> (Driver, Producer) {
    let mut driver = Driver::default();
    let producer = driver.init(None).unwrap();
    (driver, producer)
}

/// A driver whose transactional id has been used until this epoch of producer id 500.
fn used(epoch: i16) -> Driver {
    let log = vec![idle("x", producer(500, epoch), super::driver::START)];
    Driver::new(TransactionConfig::default(), log)
}

#[test]
fn a_new_transactional_id_gets_an_unused_producer_id() {
    let mut driver = Driver::default();
    assert_eq!(driver.init(None), Ok(producer(1, 0)));
    assert_eq!(driver.init_with("y", 10_000, None), Ok(producer(2, 0)));
    // The id has expired, and its producer goes on. It may ask twice.
    let known = Some(producer(77, 5));
    assert_eq!(driver.init_with("z", 10_000, known), Ok(producer(3, 0)));
    assert_eq!(driver.init_with("z", 10_000, known), Ok(producer(3, 0)));
}

#[test]
fn a_commit_that_has_waited_does_not_end_the_next_transaction() {
    use crate::transactions::{EndRequest, TransactionReply, TransactionRequest};

    let (mut driver, producer) = started();
    driver.add(producer, &[0], 0).unwrap();
    let transactional_id = "x".to_owned();
    let checked = Some(driver.shard.transaction_token("x"));
    let late = EndRequest {
        transactional_id,
        producer,
        commit: true,
        version: 0,
        starts: Default::default(),
        checked_transaction: checked,
        unused_producer_id: Default::default(),
    };
    driver.end(producer, true, 0).unwrap();
    driver.mark();
    driver.add(producer, &[0], 0).unwrap();
    let reply = driver.handle(TransactionRequest::End(late));
    assert!(
        matches!(reply, TransactionReply::End(Err(ConcurrentTransactions))),
        "{reply:?}"
    );
}

#[test]
fn an_init_checks_the_id_and_the_timeout() {
    let mut driver = Driver::default();
    assert_eq!(driver.init_with("", 10_000, None), Err(InvalidRequest));
    assert_eq!(
        driver.init_with(&"x".repeat(5_000), 10_000, None),
        Err(InvalidRequest)
    );
    for timeout_ms in [i32::MIN, -1, 0, 900_001, i32::MAX] {
        assert_eq!(
            driver.init_with("x", timeout_ms, None),
            Err(InvalidTransactionTimeout)
        );
    }
    assert_eq!(driver.init_with("x", 900_000, None), Ok(producer(1, 0)));
}

#[test]
fn a_new_client_fences_the_older_one() {
    let (mut driver, old) = started();
    let new = driver.init(None).unwrap();
    assert_eq!(new, producer(1, 1));
    assert_eq!(driver.add(old, &[0], 2), Err(ProducerFenced));
    assert_eq!(driver.verify(old, &[0]), Err(ProducerFenced));
    assert_eq!(driver.end(old, false, 2), Err(ProducerFenced));
    assert_eq!(driver.init(Some(old)), Err(ProducerFenced));
    assert_eq!(driver.add(new, &[0], 2), Ok(()));
}

#[test]
fn a_new_client_aborts_the_transaction_of_the_older_one_first() {
    for version in [0, 2] {
        let (mut driver, old) = started();
        driver.add(old, &[0, 1], version).unwrap();
        assert_eq!(driver.init(None), Err(ConcurrentTransactions));
        assert_eq!(driver.state(), "PrepareAbort");
        assert_eq!(driver.init(None), Err(ConcurrentTransactions));

        // The older one is fenced at once, not only when the new one has its producer.
        assert_eq!(driver.end(old, false, version), Err(ProducerFenced));
        assert_eq!(driver.init(Some(old)), Err(ProducerFenced));
        assert_eq!(driver.mark(), (producer(1, 1), false, 2));
        assert_eq!(driver.state(), "CompleteAbort");
        assert_eq!(driver.end(old, false, version), Err(ProducerFenced));
        assert_eq!(driver.init(None), Ok(producer(1, 2)));
    }
}

#[test]
fn an_older_client_cannot_abort_a_transaction_by_recovering() {
    let (mut driver, old) = started();
    let new = driver.init(None).unwrap();
    driver.add(new, &[0], 2).unwrap();
    assert_eq!(driver.init(Some(old)), Err(ProducerFenced));
    assert_eq!(driver.state(), "Ongoing");
}

#[test]
fn a_client_recovers_with_the_next_epoch_and_may_repeat_itself() {
    let (mut driver, first) = started();
    let second = driver.init(Some(first)).unwrap();
    assert_eq!(second, producer(1, 1));
    for _ in 0..3 {
        assert_eq!(driver.init(Some(first)), Ok(second), "the answer was lost");
        driver.restart(1);
    }
    assert_eq!(driver.init(Some(second)), Ok(producer(1, 2)));
    assert_eq!(driver.init(Some(first)), Err(ProducerFenced));
    assert_eq!(driver.init(Some(producer(2, 2))), Err(ProducerFenced));
}

#[test]
fn a_client_recovers_from_its_own_open_transaction() {
    let (mut driver, first) = started();
    driver.add(first, &[0], 2).unwrap();
    assert_eq!(driver.init(Some(first)), Err(ConcurrentTransactions));
    assert_eq!(driver.mark(), (producer(1, 1), false, 2));
    assert_eq!(driver.init(Some(first)), Ok(producer(1, 1)));
}

#[test]
fn no_client_gets_the_last_epoch() {
    let mut driver = used(32_765);
    assert_eq!(driver.init(None), Ok(producer(500, 32_766)));
    assert_eq!(driver.init(None), Ok(producer(1, 0)));

    let mut driver = used(32_765);
    let last = driver.init(None).unwrap();
    assert_eq!(driver.init(Some(last)), Ok(producer(1, 0)));
    assert_eq!(
        driver.init(Some(last)),
        Ok(producer(1, 0)),
        "the answer was lost"
    );

    // Nobody has it, so nobody may use it.
    let mut driver = used(32_767);
    assert_eq!(
        driver.add(producer(500, 32_767), &[0], 2),
        Err(ProducerFenced)
    );
    assert_eq!(
        driver.end(producer(500, 32_767), false, 2),
        Err(ProducerFenced)
    );
    assert_eq!(driver.init(None), Ok(producer(1, 0)));
}

#[test]
fn partitions_are_added_once() {
    let (mut driver, producer) = started();
    driver.add(producer, &[0], 2).unwrap();
    let records = driver.log.len();
    driver.add(producer, &[0], 2).unwrap();
    driver.add(producer, &[], 2).unwrap();
    assert_eq!(driver.log.len(), records);
    driver.add(producer, &[0, 2], 2).unwrap();
    assert_eq!(driver.log.len(), records + 1);
    assert_eq!(
        driver.describe().unwrap().partitions,
        [partition(0), partition(2)]
    );
}

#[test]
fn only_the_producer_adds_partitions() {
    let (mut driver, it) = started();
    assert_eq!(
        driver.add(producer(9, 0), &[0], 2),
        Err(InvalidProducerIdMapping)
    );
    assert_eq!(driver.add(producer(1, 1), &[0], 2), Err(ProducerFenced));
    driver.add(it, &[0], 0).unwrap();
    driver.end(it, true, 0).unwrap();
    assert_eq!(driver.add(it, &[0], 0), Err(ConcurrentTransactions));
    driver.mark();
    assert_eq!(driver.add(it, &[0], 0), Ok(()));
}

#[test]
fn leaders_verify_the_partitions_of_older_clients() {
    let (mut driver, it) = started();
    assert_eq!(driver.verify(it, &[0]), Ok(vec![0]));
    driver.add(it, &[0, 1], 0).unwrap();
    let records = driver.log.len();
    assert_eq!(driver.verify(it, &[0, 1]), Ok(vec![]));
    assert_eq!(driver.verify(it, &[1, 2, 3]), Ok(vec![2, 3]));
    assert_eq!(
        driver.verify(producer(9, 0), &[0]),
        Err(InvalidProducerIdMapping)
    );
    assert_eq!(driver.log.len(), records, "nothing is added");

    driver.end(it, true, 0).unwrap();
    assert_eq!(driver.verify(it, &[0]), Err(ConcurrentTransactions));
    driver.mark();
    assert_eq!(driver.verify(it, &[0]), Ok(vec![0]));
}

#[test]
fn version_1_keeps_the_epoch() {
    let (mut driver, it) = started();
    assert_eq!(driver.end(it, true, 0), Err(InvalidTxnState));
    assert_eq!(driver.end(it, false, 0), Err(InvalidTxnState));

    for commit in [true, false] {
        driver.add(it, &[0], 0).unwrap();
        assert_eq!(driver.end(it, commit, 0), Ok(it));
        assert_eq!(driver.end(it, commit, 0), Ok(it), "the answer was lost");
        assert_eq!(driver.end(it, !commit, 0), Err(InvalidTxnState));
        assert_eq!(driver.mark(), (it, commit, 0));
        assert_eq!(driver.end(it, commit, 0), Ok(it), "the answer was lost");
        assert_eq!(driver.end(it, !commit, 0), Err(InvalidTxnState));
    }
}

#[test]
fn version_2_raises_the_epoch_with_each_end() {
    let (mut driver, first) = started();
    driver.add(first, &[0], 2).unwrap();
    let second = producer(1, 1);
    assert_eq!(driver.end(first, true, 2), Ok(second));
    assert_eq!(
        driver.end(first, true, 2),
        Ok(second),
        "the answer was lost"
    );
    assert_eq!(driver.end(first, false, 2), Err(InvalidTxnState));
    assert_eq!(
        driver.add(first, &[0], 2),
        Err(ProducerFenced),
        "a late batch"
    );
    assert_eq!(
        driver.add(second, &[0], 2),
        Err(ConcurrentTransactions),
        "the next transaction"
    );
    assert_eq!(driver.end(second, false, 2), Err(ConcurrentTransactions));
    assert_eq!(driver.mark(), (second, true, 2));
    assert_eq!(
        driver.end(first, true, 2),
        Ok(second),
        "the answer was lost"
    );

    driver.add(second, &[0], 2).unwrap();
    assert_eq!(
        driver.end(first, true, 2),
        Err(ProducerFenced),
        "a late repetition"
    );
    assert_eq!(driver.end(second, false, 2), Ok(producer(1, 2)));
    assert_eq!(driver.end(second, true, 2), Err(ProducerFenced));
    assert_eq!(driver.mark(), (producer(1, 2), false, 2));
}

#[test]
fn version_2_gets_a_new_producer_id_after_the_last_epoch() {
    let mut driver = used(32_765);
    let last = driver.init(None).unwrap();
    driver.add(last, &[0], 2).unwrap();
    let next = producer(1, 0);
    assert_eq!(driver.end(last, true, 2), Ok(next));
    assert_eq!(driver.end(last, true, 2), Ok(next), "the answer was lost");

    driver.restart(1);
    assert_eq!(
        driver.add(next, &[0], 2),
        Err(ConcurrentTransactions),
        "not a wrong producer id"
    );
    assert_eq!(driver.end(last, true, 2), Ok(next), "the answer was lost");
    assert_eq!(driver.mark(), (producer(500, 32_767), true, 2));

    driver.restart(1);
    assert_eq!(driver.end(last, true, 2), Ok(next), "the answer was lost");
    assert_eq!(driver.add(next, &[0], 2), Ok(()));
}

#[test]
fn version_2_aborts_without_partitions_to_fence_late_batches() {
    let (mut driver, first) = started();
    assert_eq!(driver.end(first, true, 2), Err(InvalidTxnState));
    let second = producer(1, 1);
    assert_eq!(driver.end(first, false, 2), Ok(second));
    assert_eq!(
        driver.end(first, false, 2),
        Ok(second),
        "the answer was lost"
    );
    assert_eq!(driver.end(first, true, 2), Err(ProducerFenced));
    assert_eq!((driver.endings.len(), driver.state()), (0, "CompleteAbort"));
    assert_eq!(driver.add(first, &[0], 2), Err(ProducerFenced));

    driver.add(second, &[0], 2).unwrap();
    assert_eq!(driver.end(second, true, 2), Ok(producer(1, 2)));
    driver.mark();
    assert_eq!(driver.end(producer(1, 2), false, 2), Ok(producer(1, 3)));
}

#[test]
fn a_transaction_is_complete_when_every_partition_has_its_marker() {
    let (mut driver, it) = started();
    driver.add(it, &[0, 1, 2], 0).unwrap();
    driver.end(it, true, 0).unwrap();
    let first = driver.endings.remove(0);
    assert_eq!(first.partitions, [partition(0), partition(1), partition(2)]);

    driver.report(&first, vec![partition(1), partition(9)]);
    driver.report(&first, vec![partition(1)]);
    assert_eq!(
        driver.describe().unwrap().partitions,
        [partition(0), partition(2)]
    );

    assert!(driver.shard.awaits_markers(&first));
    driver.report(&first, vec![partition(0), partition(2)]);
    assert_eq!(driver.state(), "CompleteCommit");
    assert!(!driver.shard.awaits_markers(&first));
    // Late reports do not count for the next transaction, which has the same producer.
    driver.add(it, &[0], 0).unwrap();
    driver.report(&first, vec![partition(0)]);
    assert_eq!(driver.state(), "Ongoing");

    driver.end(it, false, 0).unwrap();
    assert!(!driver.shard.awaits_markers(&first));
    driver.report(&first, vec![partition(0)]);
    assert_eq!(driver.state(), "PrepareAbort");

    driver.mark();
    assert_eq!(driver.state(), "CompleteAbort");
}

#[test]
fn a_transaction_times_out_and_its_producer_may_go_on() {
    let (mut driver, first) = started();
    driver.add(first, &[0], 2).unwrap();
    driver.wait(5);
    driver.add(first, &[1], 2).unwrap();
    driver.wait(4);
    assert_eq!(driver.state(), "Ongoing");

    driver.wait(1);
    assert_eq!(
        driver.state(),
        "PrepareAbort",
        "counted from the beginning of the transaction"
    );
    let second = producer(1, 1);
    assert_eq!(driver.add(first, &[0], 2), Err(ProducerFenced));
    assert_eq!(driver.end(first, true, 2), Err(ProducerFenced));
    assert_eq!(driver.end(first, false, 2), Ok(second));
    assert_eq!(driver.mark(), (second, false, 2));
    assert_eq!(driver.end(first, true, 2), Err(ProducerFenced));
    assert_eq!(driver.end(first, false, 2), Ok(second));

    // Version 1 has no field for the new epoch.
    assert_eq!(driver.end(first, false, 0), Err(ProducerFenced));
    assert_eq!(driver.init(Some(first)), Ok(second));
}

#[test]
fn a_timeout_in_the_last_epoch_leaves_the_producer_id() {
    for recovers in [true, false] {
        let mut driver = used(32_765);
        let last = driver.init(None).unwrap();
        driver.add(last, &[0], 2).unwrap();
        driver.wait(10);
        if recovers {
            assert_eq!(driver.end(last, false, 2), Ok(producer(1, 0)));
            assert_eq!(
                driver.end(last, false, 2),
                Ok(producer(1, 0)),
                "the answer was lost"
            );
            driver.restart(1);
        }

        driver.wait(1);
        assert_eq!(driver.mark(), (producer(500, 32_767), false, 2));
        assert_eq!(driver.init(Some(last)), Ok(producer(1, 0)));
    }
}

#[test]
fn a_transactional_id_expires_a_week_after_its_last_change() {
    const DAY: u64 = 24 * 3_600;
    let (mut driver, it) = started();
    driver.wait(6 * DAY);
    driver.add(it, &[0], 2).unwrap();

    let it = driver.end(it, true, 2).unwrap();
    driver.wait(8 * DAY);
    assert_eq!(
        driver.state(),
        "PrepareCommit",
        "the markers are not written"
    );

    driver.mark();
    driver.wait(7 * DAY - 1);
    assert_eq!(driver.state(), "CompleteCommit");

    driver.wait(1);
    assert_eq!((driver.state(), driver.shard.id_count()), ("none", 0));
    assert_eq!(driver.log.last().unwrap().value, None);
    assert_eq!(driver.add(it, &[0], 2), Err(InvalidProducerIdMapping));
    assert_eq!(driver.end(it, true, 2), Err(InvalidProducerIdMapping));
    assert_eq!(driver.shard.next_deadline(), None);

    driver.restart(0);
    assert_eq!(driver.state(), "none");
}

#[test]
fn a_restart_counts_from_the_times_of_day_in_the_records() {
    let (mut driver, it) = started();
    driver.add(it, &[0], 2).unwrap();
    driver.restart(6);
    driver.wait(3);
    assert_eq!(driver.state(), "Ongoing");

    driver.wait(1);
    assert_eq!(driver.state(), "PrepareAbort");
    driver.restart(0);
    driver.wait(0);
    assert_eq!(
        driver.mark().0,
        producer(1, 1),
        "the markers are ordered again"
    );

    driver.restart(8 * 24 * 3_600);
    driver.wait(0);
    assert_eq!(driver.state(), "none");
}

#[test]
fn a_clock_that_was_set_back_does_not_keep_a_transaction_open() {
    let (mut driver, it) = started();
    driver.add(it, &[0], 2).unwrap();
    let long_ago = Timestamp(1_000);
    driver.restart(0);
    assert!(driver.shard.tick(driver.now, long_ago).is_empty());
    driver.wait(9);
    assert_eq!(driver.state(), "Ongoing");
    driver.wait(1);
    assert_eq!(driver.state(), "PrepareAbort");
}
