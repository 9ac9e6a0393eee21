//! How far readers of committed records may go.

use super::*;
use records::ProducerId;

fn began(first: i64) -> TransactionChange {
    TransactionChange::Began(Offset(first), ProducerId(1))
}

fn ended(first: i64, last: i64) -> TransactionChange {
    let first = Offset(first);
    let last = Offset(last);
    TransactionChange::Ended(CompletedTransaction {
        producer_id: ProducerId(1),
        first_offset: first,
        marker_offset: last,
        is_aborted: true,
    })
}

#[test]
fn a_transaction_holds_readers_back_until_its_marker_is_committed() {
    let mut ongoing = UnstableTransactions::default();
    for change in [began(3), began(5), ended(3, 7), began(8)] {
        ongoing.apply(change);
    }

    assert_eq!(ongoing.first_open(), Some(Offset(5)));
    ongoing.advance_high_watermark(Offset(7));
    assert_eq!(
        ongoing.first_unstable(),
        Some(Offset(3)),
        "the marker is not committed"
    );

    ongoing.advance_high_watermark(Offset(8));
    assert_eq!(ongoing.first_unstable(), Some(Offset(5)));
    let aborted = ongoing.apply(ended(5, 9)).unwrap();
    assert_eq!(
        aborted.last_stable_offset,
        Offset(8),
        "another transaction is open"
    );
    assert_eq!(
        ongoing.apply(ended(8, 10)).unwrap().last_stable_offset,
        Offset(11)
    );

    ongoing.advance_high_watermark(Offset(11));
    assert_eq!(ongoing.first_unstable(), None);
}

#[test]
fn memory_is_limited_and_readers_still_get_on() {
    let mut ongoing = UnstableTransactions::default();
    let marker = |n: i64| n * 10 + 5;
    let lag = 12;
    for n in 0..1000 {
        ongoing.apply(began(n * 10));
        ongoing.apply(ended(n * 10, marker(n)));
        assert!(ongoing.ended.len() <= ENDED_MAX);

        if n >= 500 {
            // From now on, the high watermark is known, and a few transactions behind.
            let high_watermark = Offset(marker(n - lag) + 1);
            ongoing.advance_high_watermark(high_watermark);
            let first = ongoing.first_unstable().unwrap();
            assert!(first <= Offset((n - lag + 1) * 10), "passed a transaction");
            let is_far_behind = n > 520 && first < Offset((n - 4 * lag) * 10);
            assert!(!is_far_behind, "{first} is far below {high_watermark}");
        }
    }
}

#[test]
fn an_open_transaction_of_a_kafka_client_is_not_the_brokers() {
    let internal = ProducerId(i64::MAX);
    let mut ongoing = UnstableTransactions::default();
    ongoing.apply(began(3));
    ongoing.apply(TransactionChange::Began(Offset(5), internal));
    assert_eq!(ongoing.first_internal(), Some(Offset(5)));

    let end = CompletedTransaction {
        producer_id: internal,
        first_offset: Offset(5),
        marker_offset: Offset(6),
        is_aborted: true,
    };
    ongoing.apply(TransactionChange::Ended(end));
    assert_eq!(
        ongoing.first_internal(),
        Some(Offset(5)),
        "the marker is not committed"
    );

    ongoing.advance_high_watermark(Offset(7));
    assert_eq!(
        (ongoing.first_internal(), ongoing.first_unstable()),
        (None, Some(Offset(3)))
    );
}
