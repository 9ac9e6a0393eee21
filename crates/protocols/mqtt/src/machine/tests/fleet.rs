//! A shard with many sessions works in short steps.

use super::*;
use crate::machine::index::FILTERS_PER_STEP_MAX;

const DEVICES: usize = 3 * FILTERS_PER_STEP_MAX;

fn name_of(device: usize) -> String {
    format!("d{device:04}")
}

/// Each device has subscribed to its own name, and has left.
fn offline_fleet() -> Lab {
    let mut lab = Lab::new();
    lab.limits.sessions = 2 * DEVICES;
    for device in 0..DEVICES {
        let client = Arc::<str>::from(name_of(device));
        let subscription = Subscription {
            filter: name_of(device).as_str().into(),
            qos: 1,
            ..Subscription::default()
        };
        let last_save = save(1, 1, Some(vec![subscription]), Progress::default());
        let release = Release {
            keeps_will: false,
            expiry_seconds: 3_600,
        };
        lab.ask(Request::Claim(client.clone(), Box::new(claim(1, 3_600))));
        lab.ask(Request::Release(client, last_save, release));
    }
    lab
}

#[test]
fn a_checkpoint_goes_in_steps_and_a_failover_after_any_loses_no_match() {
    let names = Vec::from_iter((0..2 * DEVICES).map(|offset| name_of(offset % DEVICES)));
    let log = Vec::from_iter(names.iter().map(|name| (name.as_str(), None)));
    let round = i64::try_from(DEVICES).unwrap();

    for (steps, stored_end) in [(1, 0), (2, 0), (3, round)] {
        let mut lab = offline_fleet();
        lab.scan(&log[..DEVICES]);
        lab.now_ms = 10_000;
        for _ in 0..steps {
            let record_count = lab.log.len();
            lab.pass(1, false);
            assert!(lab.log.len() - record_count <= FILTERS_PER_STEP_MAX + 1);
            // The second round of messages arrives during the checkpoint.
            lab.scan(&log);
        }

        lab.fail_over();
        assert_eq!(lab.shard.next_scan_offset(PARTITION), Some(stored_end));
        lab.scan(&log);
        assert_eq!(lab.shard.stats().sessions, DEVICES);
        for (first, session) in (0_i64..).zip(lab.shard.sessions()) {
            let second = first + round;
            let ranges = Vec::from_iter(session.unacknowledged_ranges(PARTITION));
            assert_eq!(ranges, [first..first + 1, second..second + 1], "{steps}");
        }
    }
}

#[test]
fn a_truncation_ends_a_checkpoint_at_once_with_the_new_offsets() {
    let mut lab = offline_fleet();
    lab.scan(&[("other", None); 100]);
    lab.pass(10_000, false);
    assert!(lab.shard.has_pending_steps());

    lab.step(|shard, changes| shard.rewind(PARTITION, 40, 1, changes));
    lab.pass(1, false);
    assert!(!lab.shard.has_pending_steps());
    lab.fail_over();
    assert_eq!(lab.shard.next_scan_offset(PARTITION), Some(40));
}
