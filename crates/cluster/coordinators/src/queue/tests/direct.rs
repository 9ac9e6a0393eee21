//! The moves of a driver that decides by itself, against a list with one state for each record.

use std::time::Duration;

use records::Offset;

use super::RULES;
use crate::queue::limits::DIRECT_RECORDS_MAX;
use crate::queue::{ConsumerId, SharePartition};

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Ready(i16),
    Held(usize, i16),
    Done,
}

fn empty() -> SharePartition {
    SharePartition::restore(Offset::ZERO, &[], Duration::ZERO, &RULES)
}

#[test]
fn only_finished_records_are_done_also_for_the_next_leader() {
    let holders: [ConsumerId; 2] = ["a".into(), "b".into()];
    for seed in 1..300_u64 {
        let mut random = seed;
        let mut below = |limit: usize| {
            random = random
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1_442_695_040_888_963_407);
            (random >> 33) as usize % limit
        };

        let mut queue = empty();
        let mut model = [State::Ready(0); 24];
        let offset = |place: usize| Offset(place.try_into().unwrap());
        for step in 0..60 {
            let from = below(20);
            let who = below(2);
            let counts = below(2) == 0;
            let places = from..from + 1 + below(3);
            let offsets = offset(places.start)..offset(places.end);

            match (below(6), model[from]) {
                (0, _) => {
                    queue.mark_done(offsets);
                    model[places].fill(State::Done);
                }
                (1 | 2, _) => {
                    queue.release_records(&holders[who], offsets, counts);
                    for state in &mut model[places] {
                        if let State::Held(by, count) = *state
                            && by == who
                        {
                            *state = State::Ready(count - i16::from(!counts));
                        }
                    }
                }
                (_, State::Ready(count)) => {
                    assert!(
                        queue.acquire_record(offset(from), &holders[who]),
                        "seed {seed}, step {step}"
                    );
                    model[from] = State::Held(who, count + 1);
                }
                _ => assert!(
                    !queue.acquire_record(offset(from), &holders[who]),
                    "seed {seed}, step {step}"
                ),
            }

            let head = (from..).find_map(|at| {
                if let State::Ready(count) = model[at] {
                    Some((offset(at), count))
                } else {
                    None
                }
            });
            assert_eq!(
                Some(queue.first_available(offset(from))),
                head,
                "seed {seed}, step {step}"
            );
        }

        let (start, ranges) = queue.take_changes();
        let next = SharePartition::restore(start, &ranges, Duration::ZERO, &RULES);
        for (at, state) in model.iter().enumerate() {
            assert_eq!(
                next.first_available(offset(at)).0 != offset(at),
                *state == State::Done,
                "seed {seed}, record {at}"
            );
        }
    }
}

#[test]
fn no_number_of_deliveries_ends_a_record() {
    let mut queue = empty();
    let holder = "a".into();
    for _ in 0..40_000 {
        assert!(queue.acquire_record(Offset::ZERO, &holder));
        queue.release_records(&holder, Offset::ZERO..Offset::MAX, true);
    }
    assert_eq!(
        queue.first_available(Offset::ZERO),
        (Offset::ZERO, i16::MAX)
    );
}

#[test]
fn a_claim_cannot_pass_the_limit_on_open_records() {
    let mut queue = empty();
    let holder = "a".into();
    assert!(!queue.acquire_record(Offset(DIRECT_RECORDS_MAX), &holder));
    queue.mark_done(Offset(DIRECT_RECORDS_MAX)..Offset(DIRECT_RECORDS_MAX + 1));
    assert_eq!(queue.end_offset(), Offset::ZERO);
    assert!(queue.acquire_record(Offset(DIRECT_RECORDS_MAX - 1), &holder));
    assert_eq!(queue.in_flight_counts(), (DIRECT_RECORDS_MAX - 1, 1));
}
