//! Single rules of the engine.

use std::ops::Range;
use std::time::Duration;

use records::Offset;

use super::RULES;
use crate::queue::limits::{OPEN_RECORDS_MAX, RANGES_MAX};
use crate::queue::{AcknowledgeType, FetchBudget, LastAttempt, Lease, QueueConfig, SharePartition};

struct Bench {
    queue: SharePartition,
    rules: QueueConfig,
    now: Duration,
}

impl Bench {
    fn new(rules: QueueConfig) -> Bench {
        Bench {
            queue: SharePartition::restore(Offset::ZERO, &[], Duration::ZERO, &rules),
            rules,
            now: Duration::ZERO,
        }
    }

    /// Acquires from a log that is one batch.
    fn acquire(&mut self, log_end: i64) -> Vec<(Range<i64>, i16)> {
        let batch = Offset::ZERO..Offset(log_end);
        let mut got = Vec::new();
        let allowance = &mut FetchBudget::whole_batches(1);
        self.queue.acquire(
            &"a".into(),
            batch,
            allowance,
            &mut got,
            (self.now, &self.rules),
        );
        got.iter()
            .map(|it| (it.offsets.start.0..it.offsets.end.0, it.count))
            .collect()
    }

    fn settle(&mut self, offsets: Range<i64>, verdict: AcknowledgeType) {
        let settlement = (Offset(offsets.start)..Offset(offsets.end), verdict);
        self.queue
            .acknowledge(&"a".into(), &[settlement], (self.now, &self.rules))
            .unwrap();
    }

    /// Goes to the next deadline, and returns how many seconds that took.
    fn wait(&mut self) -> u64 {
        let before = std::mem::replace(&mut self.now, self.queue.deadline().unwrap());
        self.queue.tick(self.now, &self.rules);
        (self.now - before).as_secs()
    }
}

#[test]
fn the_backoff_doubles_up_to_its_limit() {
    let mut bench = Bench::new(QueueConfig {
        backoff: Duration::from_secs(20),
        deliveries_max: 9,
        ..RULES
    });
    for (count, wait) in [(1, 20), (2, 40), (3, 60), (4, 60)] {
        assert_eq!(bench.acquire(1), [(0..1, count)]);
        bench.settle(0..1, AcknowledgeType::Release);
        assert_eq!(bench.acquire(1), []);
        assert_eq!(bench.wait(), wait);
    }
}

#[test]
fn a_million_records_pass_one_that_is_stuck_and_take_one_range() {
    let mut bench = Bench::new(RULES);
    bench.acquire(1);
    while let Some((offsets, _)) = bench.acquire(1_000_000).pop() {
        bench.settle(offsets, AcknowledgeType::Accept);
    }
    let (start, ranges) = bench.queue.take_changes();
    assert_eq!(
        (start, ranges.len(), ranges[0].to_fields()),
        (Offset(0), 1, (1, 999_999, 2, 1, (0, 0)))
    );
}

#[test]
fn a_record_that_crashes_its_consumer_takes_no_other_with_it() {
    let mut bench = Bench::new(RULES);
    while let Some((offsets, _)) = bench.acquire(10).pop() {
        match offsets.contains(&4) {
            true => assert_eq!(bench.wait(), 30),
            false => bench.settle(offsets, AcknowledgeType::Accept),
        }
    }
    let dead: Vec<_> = bench
        .queue
        .dead_ranges()
        .map(|it| (it.offsets, it.deliveries))
        .collect();
    assert_eq!(dead, [(Offset(4)..Offset(5), 3)]);
}

#[test]
fn the_limit_on_open_records_bounds_the_stored_ranges() {
    let mut bench = Bench::new(RULES);
    while let Some((offsets, _)) = bench.acquire(1_000_000).pop() {
        for at in offsets {
            bench.settle(
                at..at + 1,
                if at % 2 == 0 {
                    AcknowledgeType::Reject
                } else {
                    AcknowledgeType::Accept
                },
            );
        }
    }
    assert_eq!(
        i64::try_from(bench.queue.dead_ranges().count()),
        Ok(OPEN_RECORDS_MAX)
    );
    assert!(bench.queue.take_changes().1.len() <= RANGES_MAX);
    bench.queue.mark_dead_lettered(&(Offset(0)..Offset(1)));
    assert_eq!(bench.acquire(1_000_000).len(), 1);
}

#[test]
fn an_answer_that_has_records_already_passes_a_last_retry() {
    let mut bench = Bench::new(QueueConfig {
        deliveries_max: 2,
        ..RULES
    });
    bench.acquire(1);
    bench.settle(0..1, AcknowledgeType::Release);
    let allowance = FetchBudget {
        is_unused: false,
        ..FetchBudget::whole_batches(5)
    };
    assert_eq!(
        bench
            .queue
            .next_acquirable_offset(Offset::ZERO, &allowance, &bench.rules),
        Some(Offset(1))
    );
}

#[test]
fn a_consumer_that_is_denied_the_dead_letter_topic_uses_up_no_record() {
    let mut bench = Bench::new(QueueConfig {
        backoff: Duration::ZERO,
        deliveries_max: 2,
        has_dead_letter_topic: true,
        ..RULES
    });
    for _ in 0..3 {
        let allowance = &mut FetchBudget::whole_batches(1).with_last_attempt(LastAttempt::Repeats);
        let when = (bench.now, &bench.rules);
        let batch = Offset::ZERO..Offset(1);
        assert!(
            bench
                .queue
                .acquire(&"a".into(), batch, allowance, &mut Vec::new(), when)
        );
        bench.settle(0..1, AcknowledgeType::Release);
    }

    // The next leader knows only the stored lease, and not its consumer.
    let lease = Lease::new(7, Duration::from_secs(1)).with_last_attempt(LastAttempt::Repeats);
    assert_eq!(bench.queue.lease(None, &lease, &bench.rules), Some(2));
    let (start, stored) = bench.queue.take_changes();
    bench.queue = SharePartition::restore(start, &stored, bench.now, &bench.rules);
    bench.wait();
    assert_eq!(bench.queue.dead_ranges().count(), 0);

    assert_eq!(bench.acquire(1), [(0..1, 2)]);
    bench.settle(0..1, AcknowledgeType::Release);
    assert_eq!(
        bench.queue.dead_ranges().count(),
        1,
        "another consumer's last attempt counts"
    );
}
