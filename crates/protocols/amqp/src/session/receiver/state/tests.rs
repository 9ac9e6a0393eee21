//! What a subscription tells its dispatcher, also a new one.

use super::*;
use crate::driver::rpc::{ConsumerUpdate, DeliveredRange, SubscriptionOptions};
use crate::limits::DELIVERY_WINDOW;
use crate::session::receiver::subscription::PartitionState;

fn subscribed(allowance: FlowControl) -> (ChannelState, SubscribedPartition) {
    let mut state = ChannelState::default();
    let mut subscription = SubscriptionState::new(None, SubscriptionOptions::default(), allowance);
    subscription.partitions.push(PartitionState::default());
    let place = SubscribedPartition {
        subscription: state.add(subscription),
        partition: 0,
    };
    state.on_attached(place);
    assert!(matches!(
        state.attach_result(place.subscription),
        Some(Ok(()))
    ));
    (state, place)
}

fn arrive(state: &mut ChannelState, place: SubscribedPartition, offsets: std::ops::Range<i64>) {
    let record = |offset| DispatchedRecord {
        offset,
        timestamp: 0,
        priority_level: 0,
        failed_deliveries: 0,
        is_from_earlier_leader: false,
        is_first_delivery: true,
        record: Bytes::new(),
    };
    state.buffer_messages(place, 7, offsets.map(record).collect());
}

fn update(state: &mut ChannelState, place: SubscribedPartition) -> Option<Arc<ConsumerUpdate>> {
    let shared = state.shared_prefetch_for(place.subscription);
    state
        .subscription(place.subscription)
        .unwrap()
        .next_update(0, shared)
}

fn range(offsets: std::ops::Range<i64>) -> DeliveredRange {
    DeliveredRange {
        offsets,
        priority_level: 0,
        epoch: 7,
    }
}

fn handed_out(state: &mut ChannelState, max: usize) -> usize {
    std::iter::from_fn(|| state.next_event(Duration::ZERO))
        .take(max)
        .count()
}

#[test]
fn settlements_are_joined_and_raise_the_limit() {
    let (mut state, place) = subscribed(FlowControl::Prefetch(3));
    assert_eq!(update(&mut state, place).unwrap().send_limit, 3);
    state.on_update_confirmed(place, 0, 0);
    arrive(&mut state, place, 10..13);
    assert_eq!(handed_out(&mut state, 9), 3);
    assert!(update(&mut state, place).is_none());

    state.settle(0..=2, Outcome::Accept, None);
    let sent = update(&mut state, place).unwrap();
    assert_eq!(
        (sent.send_limit, &sent.settlements),
        (5, &vec![(range(10..12), Outcome::Accept)])
    );
    assert!(!state.is_flushed());

    state.on_update_confirmed(place, 3, 0);
    assert!(state.is_flushed());
}

#[test]
fn a_new_dispatcher_gets_the_claims_and_the_unanswered_settlements() {
    let (mut state, place) = subscribed(FlowControl::Prefetch(4));
    arrive(&mut state, place, 10..14);
    assert_eq!(handed_out(&mut state, 3), 3);

    state.settle(1..=1, Outcome::Accept, None);
    update(&mut state, place).unwrap();
    state.settle(3..=3, Outcome::Reject, None);
    assert_eq!(
        state.prepare_attach(place).unwrap().1,
        [range(11..12), range(10..11), range(12..13)]
    );

    let sent = update(&mut state, place).unwrap();
    assert_eq!(
        (sent.send_limit, &sent.settlements),
        (
            3,
            &vec![
                (range(10..11), Outcome::Accept),
                (range(12..13), Outcome::Reject)
            ]
        )
    );
    assert_eq!(
        handed_out(&mut state, 9),
        0,
        "the new dispatcher delivers the fourth again"
    );
}

#[test]
fn a_close_counts_only_the_deliveries_that_the_client_has_seen() {
    let (mut state, place) = subscribed(FlowControl::Prefetch(0));
    arrive(&mut state, place, 10..13);
    assert_eq!(handed_out(&mut state, 1), 1);
    state.close();
    let sent = update(&mut state, place).unwrap();
    assert_eq!(
        (sent.is_leaving, &sent.settlements),
        (
            true,
            &vec![
                (range(10..11), Outcome::Requeue),
                (range(11..13), Outcome::Release)
            ]
        )
    );
}

#[test]
fn a_stalled_subscription_gives_all_back_before_it_asks_again() {
    let (mut state, place) = subscribed(FlowControl::Prefetch(0));
    arrive(&mut state, place, 10..12);
    (0..2).for_each(|_| state.pause_stalled_subscriptions());
    let sent = update(&mut state, place).unwrap();
    assert_eq!(
        (sent.send_limit, sent.is_drain, &sent.settlements),
        (2, true, &vec![(range(10..12), Outcome::Release)])
    );

    state.on_update_confirmed(place, 3, 0);
    assert_eq!(
        (
            handed_out(&mut state, 9),
            update(&mut state, place).is_none()
        ),
        (0, true),
        "a third is on its way"
    );

    arrive(&mut state, place, 12..13);
    assert_eq!(handed_out(&mut state, 9), 0);
    let sent = update(&mut state, place).unwrap();
    assert_eq!(
        (sent.send_limit, &sent.settlements),
        (
            3 + u64::from(DELIVERY_WINDOW),
            &vec![(range(12..13), Outcome::Release)]
        )
    );
}

#[test]
fn a_stopped_subscription_stays_until_its_output_is_sent_or_cut() {
    let (mut state, place) = subscribed(FlowControl::Prefetch(0));
    state
        .subscription(place.subscription)
        .unwrap()
        .options
        .no_ack = true;
    arrive(&mut state, place, 10..14);
    for end in [100, 200, 300] {
        assert_eq!(handed_out(&mut state, 1), 1);
        state.mark_delivery_written(|| end);
    }
    state.stop_subscription(place.subscription);
    state.settle_sent_deliveries(listeners::SendProgress {
        end: 199,
        is_aborted: false,
    });
    let sent = update(&mut state, place).unwrap();
    assert_eq!(
        (sent.is_leaving, &sent.settlements),
        (
            false,
            &vec![
                (range(13..14), Outcome::Release),
                (range(10..11), Outcome::Accept)
            ]
        )
    );
    state.on_update_confirmed(place, 4, 0);
    assert!(state.is_flushed(), "a cancel does not wait for the socket");

    state.settle_sent_deliveries(listeners::SendProgress {
        end: 200,
        is_aborted: true,
    });
    let sent = update(&mut state, place).unwrap();
    assert_eq!(
        (sent.is_leaving, &sent.settlements),
        (
            true,
            &vec![
                (range(11..12), Outcome::Accept),
                (range(12..13), Outcome::Release)
            ]
        )
    );
}

#[test]
fn an_acknowledgement_that_no_dispatcher_takes_is_reported() {
    for (kind, settles_first, outcome, is_lost) in [
        (Kind::Unavailable, true, Outcome::Accept, true),
        (Kind::Denied, false, Outcome::Reject, true),
        (Kind::Unavailable, true, Outcome::Requeue, false),
        (Kind::NotFound, true, Outcome::Accept, false),
        (Kind::NotFound, false, Outcome::Accept, false),
    ] {
        let (mut state, place) = subscribed(FlowControl::Prefetch(1));
        arrive(&mut state, place, 0..1);
        assert_eq!(handed_out(&mut state, 1), 1);

        if settles_first {
            state.settle(1..=1, outcome, None);
        }

        state.on_dispatcher_lost(place, kind.error("planted"));
        state.remove(place.subscription);
        assert_eq!(
            state.has_disconnected_delivery(&(0..=1), None),
            is_lost && !settles_first
        );

        state.settle(1..=1, outcome, None);
        assert_eq!(
            state.require_no_lost_settlements(0).is_err(),
            is_lost,
            "{kind:?}, {outcome:?}"
        );
    }
}

#[test]
fn consumers_that_hold_many_messages_share_their_entries() {
    let (mut state, one) = subscribed(FlowControl::Prefetch(0));
    let mut subscription = SubscriptionState::new(
        None,
        SubscriptionOptions::default(),
        FlowControl::Prefetch(0),
    );
    subscription.partitions.push(PartitionState::default());
    let other = SubscribedPartition {
        subscription: state.add(subscription),
        partition: 0,
    };
    state.on_attached(other);
    assert!(state.attach_result(other.subscription).is_some());
    arrive(&mut state, one, 0..50_000);
    arrive(&mut state, other, 50_000..100_000);
    assert_eq!(handed_out(&mut state, 100_000), 100_000);
    assert!(state.unsettled.values().count() < 12_000);
}

fn another_consumer(state: &mut ChannelState) -> SubscribedPartition {
    let mut subscription = SubscriptionState::new(
        None,
        SubscriptionOptions::default(),
        FlowControl::Prefetch(0),
    );
    subscription.partitions.push(PartitionState::default());
    let place = SubscribedPartition {
        subscription: state.add(subscription),
        partition: 0,
    };
    state.on_attached(place);
    assert!(state.attach_result(place.subscription).is_some());
    place
}

#[test]
fn a_full_shared_prefetch_asks_for_no_message() {
    let (mut state, one) = subscribed(FlowControl::Prefetch(0));
    state.set_shared_prefetch(1);
    let other = another_consumer(&mut state);
    assert_eq!(update(&mut state, other).unwrap().send_limit, 1);
    state.on_update_confirmed(other, 0, 0);

    arrive(&mut state, one, 0..1);
    assert_eq!(handed_out(&mut state, 9), 1);
    assert_eq!(update(&mut state, other).unwrap().send_limit, 0);
    state.on_update_confirmed(other, 0, 0);

    let _ = state
        .subscription(other.subscription)
        .unwrap()
        .register_waker::<()>(0, &Context::from_waker(Waker::noop()));
    state.settle(1..=1, Outcome::Accept, None);
    assert_eq!(handed_out(&mut state, 9), 0);
    assert!(
        state.subscription(other.subscription).unwrap().partitions[0]
            .task_waker
            .is_none(),
        "the partition was not woken"
    );
    assert_eq!(update(&mut state, other).unwrap().send_limit, 1);
}

#[test]
fn the_messages_of_a_cancelled_consumer_go_back_before_the_others_leave() {
    let (mut state, cancelled) = subscribed(FlowControl::Prefetch(0));
    let active = another_consumer(&mut state);
    arrive(&mut state, cancelled, 0..1);
    arrive(&mut state, active, 1..2);
    assert_eq!(handed_out(&mut state, 9), 2);
    state.stop_subscription(cancelled.subscription);

    assert!(state.requeue_ownerless_deliveries());
    let sent = update(&mut state, cancelled).unwrap();
    assert_eq!(sent.settlements, [(range(0..1), Outcome::Requeue)]);
    assert_eq!(state.unsettled_tags(active.subscription), [2]);
}

/// A channel whose shared prefetch is used up, and a consumer on it that needs no acknowledgements
/// and has a backlog.
fn full_beside_no_ack_consumer() -> (ChannelState, SubscribedPartition) {
    let (mut state, one) = subscribed(FlowControl::Prefetch(0));
    state.set_shared_prefetch(1);
    arrive(&mut state, one, 0..1);
    assert_eq!(handed_out(&mut state, 9), 1);

    let no_ack = another_consumer(&mut state);
    state
        .subscription(no_ack.subscription)
        .unwrap()
        .options
        .no_ack = true;
    arrive(&mut state, no_ack, 10..20);
    (state, no_ack)
}

#[test]
fn a_busy_no_ack_consumer_does_not_keep_the_others_closed() {
    let (mut state, _) = full_beside_no_ack_consumer();
    let other = another_consumer(&mut state);
    let context = Context::from_waker(Waker::noop());
    let _ = state
        .subscription(other.subscription)
        .unwrap()
        .register_waker::<()>(0, &context);

    state.settle(1..=1, Outcome::Accept, None);
    assert_eq!(handed_out(&mut state, 1), 1);

    assert!(
        state.subscription(other.subscription).unwrap().partitions[0]
            .task_waker
            .is_none()
    );
}

#[test]
fn a_parked_no_ack_consumer_resumes_although_the_shared_prefetch_is_full() {
    let (mut state, no_ack) = full_beside_no_ack_consumer();
    state.pause_stalled_subscriptions();
    state.pause_stalled_subscriptions();
    assert_eq!(update(&mut state, no_ack).unwrap().send_limit, 10);
    state.on_update_confirmed(no_ack, 10, 0);

    assert_eq!(handed_out(&mut state, 9), 0);

    assert!(update(&mut state, no_ack).unwrap().send_limit > 10);
}

/// Answers the updates of a subscription as the dispatcher of an endless queue does. Returns how
/// many messages have come back.
fn dispatch(state: &mut ChannelState, place: SubscribedPartition, sent: &mut u64) -> i64 {
    let Some(update) = update(state, place) else {
        return 0;
    };
    let first = *sent;
    *sent = update.send_limit.max(first);
    state.on_update_confirmed(place, *sent, 0);
    arrive(state, place, first.cast_signed()..sent.cast_signed());
    let released = update
        .settlements
        .iter()
        .filter(|(_, outcome)| *outcome == Outcome::Release);
    released.map(|(range, _)| range.len()).sum()
}

#[test]
fn messages_beyond_the_shared_prefetch_go_back_at_once() {
    let (mut state, one) = subscribed(FlowControl::Prefetch(0));
    state.set_shared_prefetch(3);
    let other = another_consumer(&mut state);
    let mut sent = [0, 0];
    dispatch(&mut state, one, &mut sent[0]);
    dispatch(&mut state, other, &mut sent[1]);

    assert_eq!(handed_out(&mut state, 9), 3);

    let released =
        dispatch(&mut state, one, &mut sent[0]) + dispatch(&mut state, other, &mut sent[1]);
    assert_eq!(released, 3);
    assert_eq!(sent, [3, 3]);
}

#[test]
fn a_near_queue_leaves_a_far_one_its_turns_of_the_shared_prefetch() {
    let (mut state, near) = subscribed(FlowControl::Prefetch(0));
    state.set_shared_prefetch(1);
    let far = another_consumer(&mut state);
    let mut sent = [0, 0];
    let mut from_far = 0;

    for _ in 0..40 {
        for _ in 0..4 {
            // The far queue's limit leaves first, but its messages come last.
            update(&mut state, far);
            dispatch(&mut state, near, &mut sent[0]);
            handed_out(&mut state, 9);
            dispatch(&mut state, far, &mut sent[1]);
            handed_out(&mut state, 9);
        }
        assert_eq!(
            state.unsettled.len(),
            1,
            "the prefetch is neither exceeded nor left unused"
        );
        from_far += state.unsettled_tags(far.subscription).len();
        state.settle(0..=u64::MAX, Outcome::Accept, None);
        handed_out(&mut state, 9);
    }

    assert!(
        (10..=30).contains(&from_far),
        "the far queue has delivered {from_far} of 40"
    );
}
