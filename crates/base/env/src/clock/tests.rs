//! Timers are due at their deadline, however often they are reset.

use std::future::poll_fn;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::{Deadline, Timer};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn reset_timer_is_due_again() {
    let mut timer = Timer::at(Deadline::after(SECOND));
    for _ in 0..3 {
        let deadline = timer.deadline();
        assert!(!deadline.has_passed());
        poll_fn(|context| timer.poll(context)).await;
        assert!(deadline.has_passed());
        assert!(
            poll_fn(|context| Poll::Ready(timer.poll(context)))
                .await
                .is_ready(),
            "a due timer stays due"
        );
        timer.set(Deadline::after(SECOND));
        assert!(
            poll_fn(|context| Poll::Ready(timer.poll(context)))
                .await
                .is_pending()
        );
    }
}

#[tokio::test(start_paused = true)]
async fn timer_can_be_reset_to_an_earlier_deadline() {
    let mut timer = Timer::at(Deadline::after(1000 * SECOND));
    let began = Deadline::after(Duration::ZERO);
    let mut set = false;
    poll_fn(|context| {
        if timer.poll(context).is_pending() && !set {
            set = true;
            timer.set(Deadline::after(SECOND));
            return timer.poll(context);
        }
        if set && !timer.deadline().has_passed() {
            Poll::Pending
        } else {
            Poll::Ready(())
        }
    })
    .await;
    assert!(
        Deadline::after(Duration::ZERO) < Deadline(began.0 + 2 * SECOND),
        "the task slept until the old deadline"
    );
}

#[tokio::test(start_paused = true)]
async fn timer_wakes_the_last_task_that_polled_it() {
    let mut timer = Timer::at(Deadline::after(SECOND));
    assert!(
        timer
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
    );
    poll_fn(|context| timer.poll(context)).await;
    assert!(timer.deadline().has_passed());
}

#[tokio::test(start_paused = true)]
async fn longest_duration_does_not_overflow() {
    let mut timer = Timer::at(Deadline::after(Duration::MAX));
    assert!(
        timer
            .poll(&mut Context::from_waker(Waker::noop()))
            .is_pending()
    );
    assert!(!timer.deadline().has_passed());
}
