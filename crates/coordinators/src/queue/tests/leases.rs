//! Leases and lines, through random schedules with failovers.

use std::collections::BTreeSet;
use std::time::Duration;

use proptest::prelude::*;
use records::Offset;

use super::RULES;
use crate::queue::ledger::Ledger;
use crate::queue::{Holder, Lease, NotHeld, Queue, Rules, Verdict};

const PATIENT: Rules = Rules { deliveries_max: i16::MAX, ..RULES };
const MINUTE: Duration = Duration::from_secs(60);

/// Leases at most `max` records from a log with these keys. Key 0 has no line.
fn answer(queue: &mut Queue, keys: &[u64], lease: &Lease, max: usize) -> Vec<usize> {
    let mut got = Vec::new();
    while got.len() < max
        && let Some(at) = queue.candidate(&PATIENT).map(|at| usize::try_from(at.0).unwrap())
        && let Some(&key) = keys.get(at)
    {
        got.extend(queue.lease((key > 0).then_some(key), lease, &PATIENT).map(|_| at));
    }
    got
}

fn accept(queue: &mut Queue, holder: &Holder, at: usize) -> Result<(), NotHeld> {
    let at = Offset(at.try_into().unwrap());
    queue.settle(holder, &[(at..at.next(), Verdict::Accept)], (Duration::ZERO, &PATIENT))
}

proptest! {
    #[test]
    fn a_record_waits_for_its_own_line_and_for_nothing_else(
        keys in prop::collection::vec(0..4_u64, 0..40),
        events in prop::collection::vec((0..10, 1..9_usize), 0..120),
        is_sequential: bool,
    ) {
        let (mut queue, mut stored) = (Queue::restore(Offset::ZERO, &[], &PATIENT), Ledger::default());
        let mut open: BTreeSet<usize> = (0..keys.len()).collect();
        let mut held: Vec<(usize, Holder)> = Vec::new();
        for (turn, (kind, number)) in events.into_iter().enumerate() {
            match kind {
                0 => {
                    let (start, ranges) = queue.take_changes();
                    stored.merge(Some(start), &ranges);
                    queue = Queue::restore(start, &stored.ranges(), &PATIENT);
                    held.clear();
                }
                1 => {
                    queue.tick((MINUTE, &PATIENT));
                    held.clear();
                }
                2..=6 if !held.is_empty() => {
                    let (at, holder) = held.remove(number % held.len());
                    accept(&mut queue, &holder, at).unwrap();
                    open.remove(&at);
                }
                _ => {
                    let lease = Lease { holder: turn.to_string().into(), until: MINUTE, is_sequential };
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
                    held.extend(got.into_iter().map(|at| (at, lease.holder.clone())));
                }
            }
        }
    }
}

#[test]
fn an_extension_replaces_the_holder_and_counts_after_a_failover() {
    let mut queue = Queue::restore(Offset::ZERO, &[], &PATIENT);
    let lease = Lease { holder: "a".into(), until: MINUTE, is_sequential: true };
    assert_eq!(answer(&mut queue, &[1, 1], &lease, 9), [0, 1]);
    queue.extend(Offset::ZERO, (&lease.holder, "b".into()), 9 * MINUTE).unwrap();
    assert_eq!(accept(&mut queue, &lease.holder, 0), Err(NotHeld(Offset::ZERO)));
    queue.tick((MINUTE, &PATIENT));
    assert_eq!(queue.leased_to(&"b".into()), [(Offset::ZERO, 1)]);
    let (start, ranges) = queue.take_changes();
    assert_eq!(Queue::restore(start, &ranges, &PATIENT).lease(None, &lease, &PATIENT), Some(2));
}
