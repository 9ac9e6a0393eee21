//! What is taken comes back, nobody takes what is not there, and nobody waits for ever.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use super::{Budget, QuotaOwner, RequestReservation};

/// Counts how often it was woken.
#[derive(Default)]
struct Bell(AtomicUsize);

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        self.0.fetch_add(1, Ordering::Relaxed);
    }
}

impl Bell {
    fn rung(&self) -> usize {
        self.0.swap(0, Ordering::Relaxed)
    }
}

fn bell() -> (Arc<Bell>, Waker) {
    let bell = Arc::new(Bell::default());
    (bell.clone(), Waker::from(bell))
}

/// Asks for `bytes` of a frame of `whole` bytes; says whether they were given.
fn hold(grant: &mut RequestReservation, waker: &Waker, bytes: usize, whole: usize) -> bool {
    grant.poll_reserve(&mut Context::from_waker(waker), bytes, whole) == Poll::Ready(())
}

#[test]
fn a_grant_takes_what_there_is_and_gives_it_back() {
    let budget = Budget::new(100, 0);
    let mut first = budget.request_reservation();
    assert!(hold(&mut first, Waker::noop(), 80, 80));

    let mut second = budget.request_reservation();
    assert!(hold(&mut second, Waker::noop(), 20, 20));
    assert_eq!(budget.free_bytes(), 0);

    first.shrink(10);
    assert_eq!(budget.free_bytes(), 70);
    drop(second);
    assert_eq!(budget.free_bytes(), 90);

    drop(first);
    assert_eq!(budget.free_bytes(), 100);
}

#[test]
fn frames_that_hold_everything_between_them_finish_one_after_the_other() {
    // 60 open, a reserve of 40. Four frames of 40 hold 15 each and all want on.
    let budget = Budget::new(100, 40);
    let mut frames: Vec<_> = (0..4)
        .map(|_| (budget.request_reservation(), bell()))
        .collect();
    for (frame, (_, waker)) in &mut frames {
        assert!(hold(frame, waker, 15, 40));
    }

    // The first is lent the rest of its frame, 25 of 40; then 15 are no room for another 25.
    for (at, (frame, (_, waker))) in frames.iter_mut().enumerate() {
        assert_eq!(hold(frame, waker, 20, 40), at == 0, "frame {at}");
        assert_eq!(frame.is_waiting(), at != 0, "frame {at}");
    }

    assert!(budget.has_waiting_requests());
    for at in 0..4 {
        let (frame, (_, waker)) = &mut frames[at];
        // What was lent is the whole: it does not ask again.
        assert!(
            hold(frame, waker, 40, 40),
            "frame {at} waits for its own room"
        );
        frame.shrink(0);
        if let Some((next, (bell, waker))) = frames.get_mut(at + 1) {
            assert_ne!(bell.rung(), 0, "frame {} was not told of room", at + 1);
            assert!(hold(next, waker, 20, 40), "frame {}", at + 1);
        }
    }

    assert!(!budget.has_waiting_requests());
    assert_eq!(budget.free_bytes(), 100);
}

#[test]
fn the_line_keeps_its_order() {
    let budget = Budget::new(100, 10);
    let mut all = budget.request_reservation();
    assert!(hold(&mut all, Waker::noop(), 90, 90));

    let mut lent = budget.request_reservation();
    assert!(hold(&mut lent, Waker::noop(), 10, 10));
    assert!(lent.has_loan());

    let (large_bell, large_waker) = bell();
    let (small_bell, small_waker) = bell();
    let mut large = budget.request_reservation();
    let mut small = budget.request_reservation();
    assert!(!hold(&mut large, &large_waker, 50, 50));
    assert!(!hold(&mut small, &small_waker, 1, 1));

    all.shrink(60);
    assert_eq!(
        (large_bell.rung(), small_bell.rung()),
        (0, 0),
        "30 are no room for the first"
    );
    assert!(
        !hold(&mut small, &small_waker, 1, 1),
        "the second overtook the first"
    );

    all.shrink(40);
    assert_eq!((large_bell.rung(), small_bell.rung()), (1, 0));
    assert!(hold(&mut large, &large_waker, 50, 50));

    drop(large);
    assert_eq!(small_bell.rung(), 1);
    assert!(hold(&mut small, &small_waker, 1, 1));
}

#[test]
fn who_leaves_the_line_lets_the_next_one_try() {
    let budget = Budget::new(100, 10);
    let mut all = budget.request_reservation();
    assert!(hold(&mut all, Waker::noop(), 90, 90));

    let mut lent = budget.request_reservation();
    assert!(hold(&mut lent, Waker::noop(), 10, 10));
    all.shrink(80);
    let (bell, waker) = bell();
    let mut large = budget.request_reservation();
    let mut small = budget.request_reservation();
    assert!(!hold(&mut large, Waker::noop(), 50, 50));
    assert!(!hold(&mut small, &waker, 5, 5));

    drop(large);
    assert_eq!(bell.rung(), 1);
    assert!(hold(&mut small, &waker, 5, 5));
}

#[test]
fn a_frame_larger_than_the_reserve_is_lent_its_room_when_nobody_else_borrows() {
    let budget = Budget::new(100, 100);
    let mut frames: Vec<_> = (0..2).map(|_| budget.request_reservation()).collect();
    for frame in &mut frames {
        assert!(hold(frame, Waker::noop(), 25, 100));
    }

    assert!(hold(&mut frames[0], Waker::noop(), 50, 100));
    assert!(!hold(&mut frames[1], Waker::noop(), 50, 100));
    assert!(hold(&mut frames[0], Waker::noop(), 100, 100));

    drop(frames.remove(0));
    assert!(hold(&mut frames[0], Waker::noop(), 100, 100));
    drop(frames);
    assert_eq!(budget.free_bytes(), 100);
}

#[test]
fn replies_count_even_beyond_the_budget() {
    let budget = Budget::new(100, 20);
    let mut reply = budget.response_account();
    reply.set_bytes(250);
    assert_eq!(budget.free_bytes(), -150);

    let mut lent = budget.request_reservation();
    assert!(
        hold(&mut lent, Waker::noop(), 20, 20),
        "the reserve is not for replies"
    );
    let mut request = budget.request_reservation();
    assert!(
        !hold(&mut request, Waker::noop(), 1, 1),
        "room was given that is not there"
    );

    drop(reply);
    drop((lent, request));
    assert_eq!(budget.free_bytes(), 100);
}

#[test]
fn who_has_replies_waits_while_it_is_crowded() {
    let budget = Budget::new(100, 20);
    let mut large = budget.response_account();
    let mut small = budget.response_account();
    let noop = &mut Context::from_waker(Waker::noop());
    assert!(large.poll_start_request(noop, 0).is_ready());

    large.set_bytes(60);
    assert!(budget.has_response_pressure());
    let (bell, waker) = bell();
    let waiting = &mut Context::from_waker(&waker);
    assert!(small.poll_start_request(waiting, 5).is_pending());

    let mut other = budget.response_account();
    assert!(other.poll_start_request(noop, 5).is_pending());
    large.set_bytes(45);
    assert_eq!(bell.rung(), 0, "woken while it is crowded");

    large.set_bytes(40);
    assert_eq!(bell.rung(), 1);
    assert!(
        other.poll_start_request(noop, 5).is_pending(),
        "the second overtook the first"
    );
    assert!(small.poll_start_request(waiting, 5).is_ready());
    assert!(other.poll_start_request(noop, 5).is_ready());

    drop((large, small, other));
    assert_eq!(budget.free_bytes(), 100);
}

#[test]
fn who_has_none_goes_on_until_all_of_it_is_taken() {
    let budget = Budget::new(100, 20);
    let mut holder = budget.response_account();
    holder.set_bytes(80);
    let noop = &mut Context::from_waker(Waker::noop());
    assert!(holder.poll_start_request(noop, 80).is_pending());

    let mut good = budget.response_account();
    let mut late = budget.response_account();
    for _ in 0..3 {
        assert!(good.poll_start_request(noop, 0).is_ready());
        good.set_bytes(30);
        let (bell, waker) = bell();
        assert!(
            late.poll_start_request(&mut Context::from_waker(&waker), 0)
                .is_pending()
        );
        assert!(
            good.poll_start_request(noop, 30).is_pending(),
            "a second reply before the first left"
        );
        good.set_bytes(0);
        assert_eq!(bell.rung(), 1);
        assert!(late.poll_start_request(noop, 0).is_ready());
        assert!(good.poll_start_request(noop, 0).is_ready());
    }
}

#[test]
fn who_leaves_a_gate_lets_the_next_one_try() {
    let budget = Budget::new(100, 20);
    let mut holder = budget.response_account();
    holder.set_bytes(101);
    let (bell, waker) = bell();
    let noop = &mut Context::from_waker(Waker::noop());
    let mut first = budget.response_account();
    let mut second = budget.response_account();
    assert!(first.poll_start_request(noop, 0).is_pending());
    assert!(
        second
            .poll_start_request(&mut Context::from_waker(&waker), 0)
            .is_pending()
    );

    holder.set_bytes(90);
    assert!(
        second
            .poll_start_request(&mut Context::from_waker(&waker), 0)
            .is_pending()
    );
    drop(first);
    assert_ne!(bell.rung(), 0);
    assert!(second.poll_start_request(noop, 0).is_ready());
}

#[test]
fn everything_comes_back_under_contention() {
    let budget = Budget::new(1000, 100);
    let run = |seed: usize| {
        let budget = budget.clone();
        std::thread::spawn(move || {
            for round in 0..2000 {
                let frame = 1 + (seed * 37 + round * 101) % 100;
                let mut grant = budget.request_reservation();
                let mut reply = budget.response_account();
                // A frame in four steps, as a connection reads it; a waiter polls until it is
                // served.
                for step in 1..=4 {
                    while !hold(&mut grant, Waker::noop(), frame * step / 4, frame) {
                        std::thread::yield_now();
                    }
                }
                reply.set_bytes(frame);
            }
        })
    };

    let threads: Vec<_> = (0..24).map(run).collect();
    for thread in threads {
        thread.join().unwrap();
    }

    assert_eq!(budget.free_bytes(), 1000);
    assert!(!budget.has_waiting_requests() && !budget.has_response_pressure());
}

fn user(budget: &Budget, name: &str) -> QuotaOwner {
    budget
        .0
        .users
        .lock()
        .quota_owner(&name.into(), "budget-test")
}

/// Half requests of one user: 90 of 1,000 hold its share of the open part, one the reserve, and the
/// others wait.
fn crowd(budget: &Budget) -> Vec<RequestReservation> {
    let mut all =
        Vec::from_iter((0..200).map(|_| budget.request_reservation_for(user(budget, "greedy"))));
    let served = all
        .iter_mut()
        .map(|it| hold(it, Waker::noop(), 10, 100))
        .filter(|it| *it)
        .count();
    assert_eq!((served, budget.free_bytes()), (91, 100));
    all
}

#[test]
fn half_requests_of_one_user_hold_up_no_other() {
    let budget = Budget::new(1_100, 100);
    let greedy = crowd(&budget);
    assert!(
        crate::refusals::limit_hit_counts()
            .iter()
            .any(|it| it.0 == "budget-test")
    );
    let other = || budget.request_reservation_for(user(&budget, "other"));
    assert!(hold(&mut other(), Waker::noop(), 90, 90));
    assert!(other().try_reserve_request(80) && other().try_reserve_long_lived(50));
    assert!(!other().try_reserve_long_lived(51) && !other().try_reserve_optional(1));
    assert!(
        !budget
            .request_reservation_for(user(&budget, "greedy"))
            .try_reserve_request(1)
    );
    drop(greedy);
    assert_eq!(
        (budget.free_bytes(), budget.has_waiting_requests()),
        (1_100, false)
    );
}

#[test]
fn users_take_turns_at_the_reserve() {
    let budget = Budget::new(1_100, 100);
    let mut greedy = crowd(&budget);
    let (bell, waker) = bell();
    let mut large = budget.request_reservation_for(user(&budget, "other"));
    assert!(!hold(&mut large, &waker, 95, 95));

    drop(greedy.remove(90));
    assert!(!hold(&mut large, &waker, 95, 95) && hold(&mut greedy[90], Waker::noop(), 10, 100));
    bell.rung();
    drop(greedy.remove(90));
    assert!(bell.rung() > 0 && !hold(&mut greedy[90], Waker::noop(), 10, 100));
    assert!(hold(&mut large, &waker, 95, 95));
}

#[test]
fn a_user_behind_another_wakes_when_the_open_part_has_room() {
    let budget = Budget::new(1_100, 100);
    let _greedy = crowd(&budget);
    let (bell, waker) = bell();
    let mut replies = budget.response_account();
    replies.set_bytes(100);
    let mut small = budget.request_reservation_for(user(&budget, "other"));
    assert!(!hold(&mut small, &waker, 20, 20));
    replies.set_bytes(0);
    assert!(bell.rung() > 0 && hold(&mut small, &waker, 20, 20));
}

#[test]
fn unread_replies_of_one_user_stop_only_its_own_connections() {
    let budget = Budget::new(1_000, 0);
    let mut context = Context::from_waker(Waker::noop());
    let [mut unread, mut next, mut other] =
        ["greedy", "greedy", "other"].map(|it| budget.response_account_for(user(&budget, it)));
    unread.set_bytes(950);
    assert!(next.poll_start_request(&mut context, 0).is_pending());
    assert!(other.poll_start_request(&mut context, 0).is_ready());
    unread.set_bytes(0);
    assert!(next.poll_start_request(&mut context, 0).is_ready());
}
