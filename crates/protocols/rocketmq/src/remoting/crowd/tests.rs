//! When the sends of a connection wait for each other.

use super::{CROWD_MIN, Crowd};

/// A connection that has had answers to so many sends at once, and whether it gathers now.
fn after(count: usize) -> (Crowd, bool) {
    let mut crowd = Crowd::default();
    (0..count).for_each(|_| crowd.arrive());
    let gathers = crowd.start(count);
    crowd.leave(count);
    (crowd, gathers)
}

#[test]
fn only_many_senders_gather() {
    assert_eq!([1, CROWD_MIN - 1, CROWD_MIN].map(|it| after(it).1), [false, false, true]);
}

#[test]
fn three_quarters_of_the_senders_are_enough() {
    let (mut crowd, _) = after(64);
    (0..47).for_each(|_| crowd.arrive());
    assert!(!crowd.is_gathered());
    crowd.arrive();
    assert!(crowd.is_gathered());
}

#[test]
fn a_full_batch_does_not_wait() {
    let (mut crowd, _) = after(64);
    crowd.arrive();
    crowd.note_full_batch();
    assert!(crowd.is_gathered());
}

#[test]
fn a_sender_that_is_left_alone_waits_once() {
    let (mut crowd, _) = after(64);
    let waits = [(); 3].map(|()| {
        crowd.arrive();
        let waits = !crowd.is_gathered();
        crowd.start(1);
        crowd.leave(1);
        waits
    });
    assert_eq!(waits, [true, false, false]);
}
