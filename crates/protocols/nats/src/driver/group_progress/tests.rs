//! One group reads a log through members that refuse events, and leaders that are replaced.

use super::*;

const GROUP: &str = "workers";

fn started_at(offset: i64) -> PartitionProgress {
    let mut progress = PartitionProgress::new(0);
    progress.add_group(&GROUP.into());
    progress.start_groups(&[GROUP.into()], offset);
    progress
}

fn group(progress: &mut PartitionProgress) -> &mut GroupProgress {
    progress.groups.get_mut(GROUP).unwrap()
}

#[test]
fn each_event_is_delivered_once_and_in_the_order_of_its_subject() {
    const LOG_END: i64 = 200;
    for seed in 0..200_u64 {
        let mut draws = 0_u64;
        let mut one_in = |count: u64| {
            draws += 1;
            stable_hash((seed, draws)).is_multiple_of(count)
        };
        let subject_at = |offset: i64| SubjectKey(stable_hash((seed, offset)) % 7);
        let mut leader = started_at(0);
        let mut member_node = started_at(0);
        let mut delivered = Vec::new();
        let mut sweep_from = 0;

        while leader.head() < Some(LOG_END) || leader.backlog(0).is_some() {
            let backlog = leader.backlog(sweep_from).filter(|_| one_in(2));
            let from = backlog.or(leader.head()).unwrap();
            let end = LOG_END.min(from + 10);
            let mut pass = group(&mut leader).begin_pass(from);
            let mut is_full = false;
            for offset in from..end {
                let subject = subject_at(offset);
                if !group(&mut leader).is_due(&pass, subject, offset) {
                    continue;
                }
                is_full |= one_in(8);
                if is_full {
                    pass.hold(subject, offset);
                } else {
                    group(&mut member_node).record_delivery(subject, offset);
                    delivered.push(offset);
                }
            }

            if one_in(10) {
                // The leader dies before the response. The next one has only what it collects.
                leader = member_node.clone();
                continue;
            }
            group(&mut leader).finish_pass(pass, end);
            sweep_from = backlog.map_or(sweep_from, |_| end);
            if one_in(3) {
                member_node.merge(&leader);
            }
        }

        // The sort is stable, so it keeps the order within a subject.
        let mut expected = Vec::from_iter(0..LOG_END);
        expected.sort_by_key(|offset| subject_at(*offset));
        delivered.sort_by_key(|offset| subject_at(*offset));
        assert_eq!(delivered, expected, "seed {seed}");
    }
}

#[test]
fn the_head_waits_while_too_many_subjects_are_held() {
    let end = i64::try_from(HELD_SUBJECTS_MAX).unwrap();
    let mut progress = started_at(0);
    let mut pass = group(&mut progress).begin_pass(0);
    for offset in 0..end {
        pass.hold(SubjectKey(offset.unsigned_abs()), offset);
    }
    group(&mut progress).finish_pass(pass, end);
    assert_eq!((progress.head(), progress.backlog(0)), (None, Some(0)));

    let pass = group(&mut progress).begin_pass(0);
    assert!(!group(&mut progress).is_due(&pass, SubjectKey(u64::MAX), end));
    group(&mut progress).finish_pass(pass, end + 1);
    assert_eq!((progress.head(), progress.backlog(0)), (Some(end), None));
}

#[test]
fn a_truncation_reopens_the_lost_offsets() {
    let mut progress = started_at(10);
    group(&mut progress).record_delivery(SubjectKey(1), 12);
    progress.truncate(5);

    assert_eq!(progress.groups, started_at(5).groups);
}

#[test]
fn a_newer_leader_replaces_the_progress_and_fences_the_older_one() {
    let mut progress = started_at(10);

    assert!(progress.accept_epoch(1));
    assert!(!progress.have_all_started());
    assert!(!progress.accept_epoch(0));
}

#[test]
fn a_node_hands_over_its_old_progress_until_the_new_leader_has_started_the_group() {
    let heads = |progress: &PartitionProgress| {
        Vec::from_iter(
            progress
                .copies(&[GROUP.into()])
                .iter()
                .map(|copy| (copy.epoch, copy.head())),
        )
    };
    let mut progress = started_at(10);
    progress.accept_epoch(1);
    progress.accept_epoch(2);
    assert_eq!(heads(&progress), [(0, Some(10)), (2, None)]);

    progress.merge(&started_at(12));
    assert_eq!(heads(&progress), [(2, Some(12))]);
}

#[test]
fn a_new_group_starts_without_the_progress_of_the_others() {
    let [mut leader, mut follower] = [started_at(5), started_at(5)];
    for progress in [&mut leader, &mut follower] {
        assert!(progress.add_group(&"new".into()));
        assert!(!progress.add_group(&GROUP.into()));
    }

    let new_groups = leader.unstarted_groups();
    let collected = follower.copies(&new_groups);
    let collected = collected.iter().flat_map(PartitionProgress::all_groups);
    assert_eq!(Vec::from_iter(collected), ["new".into()]);

    leader.start_groups(&new_groups, 9);
    let shared = leader.of_groups(&new_groups);
    assert!(shared.are_all_at(9) && !leader.are_all_at(9));
    assert!(leader.have_all_started() && !follower.have_all_started());

    follower.merge(&shared);
    assert!(follower.have_all_started());
    assert_eq!(follower.groups, leader.groups);
}
