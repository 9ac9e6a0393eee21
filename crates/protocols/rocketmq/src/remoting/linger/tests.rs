//! When the sends of a connection wait for each other.

use super::{CROWD_MIN, Linger};

/// A connection that has had answers to so many sends at once, and whether it gathers now.
fn after(count: usize) -> (Linger, bool) {
    let mut linger = Linger::default();
    (0..count).for_each(|_| linger.arrive());
    let gathers = linger.start(count);
    linger.leave(count);
    (linger, gathers)
}

#[test]
fn only_many_senders_gather() {
    assert_eq!([1, CROWD_MIN - 1, CROWD_MIN].map(|it| after(it).1), [false, false, true]);
}

#[test]
fn three_quarters_of_the_senders_are_enough() {
    let (mut linger, _) = after(64);
    (0..47).for_each(|_| linger.arrive());
    assert!(!linger.is_gathered());
    linger.arrive();
    assert!(linger.is_gathered());
}

#[test]
fn a_full_batch_does_not_wait() {
    let (mut linger, _) = after(64);
    linger.arrive();
    linger.note_full_batch();
    assert!(linger.is_gathered());
}

#[test]
fn a_sender_that_is_left_alone_waits_once() {
    let (mut linger, _) = after(64);
    let waits = [(); 3].map(|()| {
        linger.arrive();
        let waits = !linger.is_gathered();
        linger.start(1);
        linger.leave(1);
        waits
    });
    assert_eq!(waits, [true, false, false]);
}
