//! Leases and lines, through random schedules with failovers.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use records::Offset;
use records::delivery::{QueueState, StateOperation};

use super::{ID, RULES, Store};
use crate::queue::{
    AcknowledgeType, Lease, LeaseExtension, NotAcquired, QueueConfig, SharePartition,
};

const PATIENT: QueueConfig = QueueConfig {
    deliveries_max: i16::MAX,
    ..RULES
};
const MINUTE: Duration = Duration::from_secs(60);

/// Leases at most `max` records from a log with these keys. Key 0 has no line.
fn answer(queue: &mut SharePartition, keys: &[u64], lease: &Lease, max: usize) -> Vec<usize> {
    let mut got = Vec::new();
    while got.len() < max
        && let Some(at) = queue
            .next_lease_candidate(&PATIENT)
            .map(|at| usize::try_from(at.0).unwrap())
        && let Some(&key) = keys.get(at)
    {
        got.extend(
            queue
                .lease((key > 0).then_some(key), lease, &PATIENT)
                .map(|_| at),
        );
    }
    got
}

fn accept(queue: &mut SharePartition, token: i64, at: usize) -> Result<(), NotAcquired> {
    let at = Offset(at.try_into().unwrap());
    queue.acknowledge(
        &Lease::holder_of(token),
        &[(at..at.next(), AcknowledgeType::Accept)],
        (Duration::ZERO, &PATIENT),
    )
}

/// Stores the queue's changes, and returns the queue of the next leader.
fn fail_over(queue: &mut SharePartition, store: &mut Store, rules: &QueueConfig) -> SharePartition {
    let (start, ranges) = queue.take_changes();
    store.open(0).unwrap();
    store
        .ask(
            StateOperation::Write,
            QueueState {
                start: Some(start),
                ranges,
                ..QueueState::empty(ID)
            },
        )
        .unwrap();
    store.crash();
    SharePartition::restore(start, &store.open(0).unwrap().ranges, Duration::ZERO, rules)
}

fn empty() -> (SharePartition, Store) {
    (
        SharePartition::restore(Offset::ZERO, &[], Duration::ZERO, &PATIENT),
        Store::new(),
    )
}

proptest! {
    #[test]
    fn a_record_waits_for_its_own_line_and_for_nothing_else(
        keys in prop::collection::vec(0..4_u64, 0..40),
        events in prop::collection::vec((0..10, 1..9_usize), 0..120),
        is_sequential: bool,
    ) {
        let (mut queue, mut store) = empty();
        let mut now = Duration::ZERO;
        let mut open: BTreeSet<usize> = (0..keys.len()).collect();
        let mut held: Vec<(usize, i64)> = Vec::new();
        for (token, (kind, number)) in (1..).zip(events) {
            match kind {
                0 => {
                    queue = fail_over(&mut queue, &mut store, &PATIENT);
                    queue.tick(now, &PATIENT);
                }
                1 => {
                    now += MINUTE;
                    queue.tick(now, &PATIENT);
                    held.clear();
                }
                2..=6 if !held.is_empty() => {
                    let (at, token) = held.remove(number % held.len());
                    accept(&mut queue, token, at).unwrap();
                    open.remove(&at);
                }
                _ => {
                    let lease = if is_sequential { Lease::sequential(token, now + MINUTE) } else { Lease::new(token, now + MINUTE) };
                    let got = answer(&mut queue, &keys, &lease, number);
                    prop_assert!(got.iter().all(|at| open.contains(at)));
                    for &at in &open {
                        let mut ahead = open.range(..at).filter(|it| keys[at] > 0 && keys[**it] == keys[at]);
                        let is_held = held.iter().any(|it| it.0 == at);
                        if got.contains(&at) {
                            prop_assert!(!is_held && ahead.all(|it| is_sequential && got.contains(it)));
                        } else {
                            prop_assert!(is_held || got.len() == number || ahead.next().is_some());
                        }
                    }
                    held.extend(got.into_iter().map(|at| (at, token)));
                }
            }
        }
    }
}

#[test]
fn an_extension_outlives_its_leader_and_keeps_its_line_waiting() {
    let (mut queue, mut store) = empty();
    assert_eq!(
        answer(&mut queue, &[1, 1], &Lease::sequential(10, MINUTE), 9),
        [0, 1]
    );
    let extend = |queue: &mut SharePartition, why| {
        queue.extend_lease((Offset::ZERO, 10), (why, 9 * MINUTE), &PATIENT)
    };
    extend(&mut queue, LeaseExtension::Replace).unwrap();

    // The clock of the next leader began two minutes later.
    let later = QueueConfig {
        clock_origin: PATIENT.clock_origin.plus_ms(120_000),
        ..PATIENT
    };
    let mut queue = fail_over(&mut queue, &mut store, &later);
    queue.tick(Duration::ZERO, &later);
    assert_eq!(extend(&mut queue, LeaseExtension::Replace), Ok(()));
    assert_eq!(
        extend(&mut queue, LeaseExtension::Renew),
        Err(NotAcquired(Offset::ZERO))
    );
    assert_eq!(accept(&mut queue, 10, 0), Err(NotAcquired(Offset::ZERO)));

    let next = Lease::sequential(20, 60 * MINUTE);
    assert_eq!(answer(&mut queue, &[1, 1, 2], &next, 9), [2]);
    assert_eq!(queue.deadline(), Some(7 * MINUTE));
    assert_eq!(accept(&mut queue.clone(), 11, 0), Ok(()));

    queue.tick(7 * MINUTE, &later);
    assert_eq!(queue.lease(Some(1), &next, &later), Some(2));
}

#[test]
fn a_suspended_delivery_does_not_count() {
    let (mut queue, _) = empty();
    for token in 1..9 {
        assert_eq!(queue.next_lease_candidate(&RULES), Some(Offset::ZERO));
        assert_eq!(
            queue.lease(None, &Lease::new(token, MINUTE), &RULES),
            Some(1)
        );
        queue
            .extend_lease(
                (Offset::ZERO, token),
                (LeaseExtension::Suspend, MINUTE),
                &RULES,
            )
            .unwrap();
        queue.tick(MINUTE, &RULES);
    }
}
