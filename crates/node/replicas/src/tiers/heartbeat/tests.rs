//! What a process makes of the heartbeats that it reads.

use super::Verdict::{Claim, Wait, Write, Yield};
use super::*;

/// Process 7 has a period of one second. At each of these seconds, it reads a content and has to reach a verdict.
#[track_caller]
fn check(looks: &[(u64, &str, Verdict)]) {
    let own = Beat { period: Duration::from_secs(1), process: 7, count: 0 };
    let mut watch = Watch::default();
    for &(second, content, wanted) in looks {
        let found = watch.see(Beat::parse(content.as_bytes()), own, Duration::from_secs(second));
        assert_eq!(found, wanted, "at second {second} of {looks:?}");
    }
}

#[test]
fn a_process_yields_to_a_heartbeat_that_keeps_changing() {
    check(&[(0, "1000 1 5", Wait), (3, "1000 1 6", Wait), (6, "1000 1 7", Yield)]);
}

#[test]
fn late_writes_of_the_last_process_only_prolong_the_wait() {
    check(&[
        (0, "1000 1 5", Wait),
        (1, "1000 1 6", Wait),
        (2, "1000 1 3", Wait),
        (3, "1000 1 4", Wait),
        (4, "1000 1 6", Claim),
        (5, "1000 1 5", Write),
    ]);
}

#[test]
fn the_last_writer_wins_if_two_processes_start_together() {
    let start = [(0, "1000 1 5", Wait), (3, "1000 1 5", Claim)];
    check(&[&start[..], &[(4, "1000 7 0", Write)]].concat());
    check(&[&start[..], &[(4, "1000 2 0", Wait), (5, "1000 2 1", Yield)]].concat());
}

#[test]
fn a_writer_stops_at_the_beat_of_another_process() {
    let start = [(0, "", Wait), (3, "", Claim), (4, "", Write), (5, "1000 2 0", Wait)];
    check(&[&start[..], &[(6, "1000 2 1", Yield)]].concat());
    check(&[&start[..], &[(8, "1000 2 0", Claim), (9, "1000 2 1", Wait)]].concat());
}

#[test]
fn the_longer_of_both_periods_counts_up_to_a_limit() {
    for (content, seconds) in [("?", 3), ("1 1 1", 3), ("5000 1 1", 15), ("9999999 1 1", 45)] {
        check(&[(0, content, Wait), (seconds - 1, content, Wait), (seconds, content, Claim)]);
    }
}
