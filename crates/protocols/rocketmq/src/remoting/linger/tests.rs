//! When the sends of a connection wait for each other.

use super::{CROWD_MIN, Linger};

/// A connection that has had answers to so many sends at once, and whether it gathers now.
fn after(count: usize) -> (Linger, bool) {
    let mut linger = Linger::default();
    (0..count).for_each(|_| linger.record_send());
    let gathers = linger.record_started(count);
    linger.record_completed(count);
    (linger, gathers)
}

#[test]
fn only_many_senders_gather() {
    assert_eq!(
        [1, CROWD_MIN - 1, CROWD_MIN].map(|it| after(it).1),
        [false, false, true]
    );
}

#[test]
fn three_quarters_of_the_senders_are_enough() {
    let (mut linger, _) = after(64);
    (0..47).for_each(|_| linger.record_send());
    assert!(!linger.has_enough_sends());
    linger.record_send();
    assert!(linger.has_enough_sends());
}

#[test]
fn a_full_batch_does_not_wait() {
    let (mut linger, _) = after(64);
    linger.record_send();
    linger.record_full_batch();
    assert!(linger.has_enough_sends());
}

#[test]
fn a_sender_that_is_left_alone_waits_once() {
    let (mut linger, _) = after(64);
    let waits = [(); 3].map(|()| {
        linger.record_send();
        let waits = !linger.has_enough_sends();
        linger.record_started(1);
        linger.record_completed(1);
        waits
    });
    assert_eq!(waits, [true, false, false]);
}
