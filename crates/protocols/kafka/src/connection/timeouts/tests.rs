//! Which connections are ended, and when.

use std::time::Duration;

use broker::limits::{
    FRAME_PROGRESS_BYTES, FRAME_PROGRESS_PERIOD as PERIOD, READER_CHECK_PERIOD,
    READER_STALL_CROWDED_MAX, READER_STALL_MAX,
};

use super::{ConnectionStatus, TimeoutMonitor, WaitingFor};
use crate::connection::close_cause::CloseCause;

const IDLE_MAX: Duration = Duration::from_secs(600);

fn at(seconds: u64) -> ConnectionStatus {
    ConnectionStatus {
        now: Duration::from_secs(seconds),
        idle_max: IDLE_MAX,
        has_parked_request: false,
        unsent_bytes: 0,
        is_memory_tight: false,
    }
}

/// Starts to wait at `seconds`. Returns the time until the next check, if the timer has to be set.
fn sleep(watch: &mut TimeoutMonitor, seconds: u64, frame: bool, reader: bool) -> Option<Duration> {
    let waits = WaitingFor {
        rest_of_request: frame,
        peer_to_read: reader,
        holds_memory: false,
    };
    watch.on_sleep(|| Duration::from_secs(seconds), waits)
}

#[test]
fn at_rest_it_is_looked_at_once_in_the_idle_time() {
    let mut watch = TimeoutMonitor::new(Duration::ZERO);
    assert_eq!(watch.check(&at(0)).unwrap(), IDLE_MAX);
    assert_eq!(sleep(&mut watch, 1, false, false), None);
    watch.record_activity();
    assert_eq!(watch.check(&at(600)).unwrap(), IDLE_MAX);
    assert!(matches!(watch.check(&at(1200)), Err(CloseCause::Idle)));
}

#[test]
fn who_waits_for_an_answer_is_not_idle() {
    let mut watch = TimeoutMonitor::new(Duration::ZERO);
    let waits = |seconds| ConnectionStatus {
        has_parked_request: true,
        ..at(seconds)
    };
    assert!(watch.check(&waits(600)).is_ok());
    assert!(watch.check(&waits(1200)).is_ok());
    assert!(watch.check(&at(1800)).is_err());
}

#[test]
fn half_a_frame_that_stops_is_cut_after_one_period() {
    let mut watch = TimeoutMonitor::new(Duration::ZERO);
    watch.check(&at(0)).unwrap();
    assert_eq!(
        sleep(&mut watch, 95, true, false),
        Some(PERIOD),
        "the timer is too far away"
    );
    assert_eq!(
        sleep(&mut watch, 96, true, false),
        None,
        "the timer is set already"
    );
    watch.record_received(FRAME_PROGRESS_BYTES - 1);
    assert!(matches!(watch.check(&at(105)), Err(CloseCause::Stalled)));
}

#[test]
fn a_frame_that_begins_just_before_a_look_has_its_whole_period() {
    let mut watch = TimeoutMonitor::new(Duration::ZERO);
    watch.check(&at(0)).unwrap();
    sleep(&mut watch, 0, true, false);
    watch.record_activity();
    watch.record_frame_end();
    sleep(&mut watch, 9, true, false);
    assert_eq!(watch.check(&at(10)).unwrap(), Duration::from_secs(9));
    assert!(watch.check(&at(19)).is_err());
}

#[test]
fn a_frame_that_goes_on_is_left_alone() {
    let mut watch = TimeoutMonitor::new(Duration::ZERO);
    watch.check(&at(0)).unwrap();
    sleep(&mut watch, 0, true, false);
    for period in 1..100 {
        watch.record_received(FRAME_PROGRESS_BYTES);
        assert_eq!(
            watch.check(&at(10 * period)).unwrap(),
            PERIOD,
            "slow is not idle"
        );
    }
}

#[test]
fn a_frame_that_nobody_listens_to_is_not_slow() {
    let mut watch = TimeoutMonitor::new(Duration::ZERO);
    watch.check(&at(0)).unwrap();
    sleep(&mut watch, 0, true, false);
    // Until just before the check, the connection does not read: it waits for memory or a parked
    // request.
    sleep(&mut watch, 1, false, false);
    sleep(&mut watch, 9, true, false);
    assert!(watch.check(&at(10)).is_ok());
}

#[test]
fn a_reader_that_takes_nothing_is_cut() {
    for (crowded, reply_bytes, period, max) in [
        (false, 0, PERIOD, READER_STALL_MAX),
        (true, 100, PERIOD, READER_STALL_MAX),
        (false, 1 << 20, READER_CHECK_PERIOD, READER_STALL_MAX),
        (true, 1 << 20, READER_CHECK_PERIOD, READER_STALL_CROWDED_MAX),
    ] {
        let mut watch = TimeoutMonitor::new(Duration::ZERO);
        watch.check(&at(0)).unwrap();
        let waits = WaitingFor {
            rest_of_request: false,
            peer_to_read: true,
            holds_memory: reply_bytes > 1000,
        };
        assert_eq!(watch.on_sleep(|| Duration::ZERO, waits), Some(period));

        let mut now = Duration::ZERO;
        let ended = loop {
            now += period;
            match watch.check(&ConnectionStatus {
                now,
                is_memory_tight: crowded,
                unsent_bytes: reply_bytes,
                ..at(0)
            }) {
                Ok(next) => assert_eq!(next, period),
                Err(ended) => break ended,
            }
        };
        assert!(matches!(ended, CloseCause::SlowReader), "{ended:?}");
        assert_eq!(now, max, "crowded {crowded}, {reply_bytes} bytes");
    }
}

#[test]
fn a_reader_that_takes_something_is_left_alone() {
    let mut watch = TimeoutMonitor::new(Duration::ZERO);
    watch.check(&at(0)).unwrap();
    sleep(&mut watch, 0, false, true);
    for period in 1..100 {
        if period % 2 == 0 {
            watch.record_sent(1);
        }
        assert!(
            watch.check(&at(10 * period)).is_ok(),
            "after {period} periods"
        );
    }

    sleep(&mut watch, 1000, false, false);
    assert!(watch.check(&at(1050)).is_ok(), "nothing waits any more");
}
