//! Which nodes are demoted or count as hung, and when a demotion ends.

use super::*;

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// Voters whose syncs take these times.
fn cluster(syncs_ms: &[u64]) -> LatencyComparison {
    let reports = (1..).zip(syncs_ms).map(|(node, sync)| NodeReport {
        node: NodeId(node),
        is_voter: true,
        is_serving: true,
        latencies: Some(Latencies {
            sync: ms(*sync),
            ..Latencies::default()
        }),
        ..NodeReport::default()
    });
    let limits = Latencies {
        stall: ms(1_000),
        sync: ms(20),
        timer: ms(40),
        round_trip: ms(40),
        read: ms(30_000),
    };
    LatencyComparison {
        reports: reports.collect(),
        limits,
    }
}

fn first(all: &mut LatencyComparison) -> &mut Latencies {
    all.reports[0].latencies.as_mut().unwrap()
}

/// Runs for 200 seconds, and returns the second and the node of each verdict.
fn verdicts(
    mut all: LatencyComparison,
    change: impl Fn(&mut LatencyComparison, u64),
) -> Vec<(u64, i32)> {
    let mut outliers = OutlierDetector::default();
    let seconds = (0..200).filter_map(|second| {
        change(&mut all, second);
        let DemotionChange { node, symptom } =
            outliers.next_demotion_change(&all, Duration::from_secs(second))?;
        all.reports
            .iter_mut()
            .find(|it| it.node == node)?
            .is_demoted = symptom.is_some();
        Some((second, node.0))
    });
    seconds.collect()
}

#[test]
fn only_a_minority_that_is_much_slower_is_demoted() {
    let check = |syncs_ms: &[u64], expected: &[(u64, i32)]| {
        assert_eq!(
            verdicts(cluster(syncs_ms), |_, _| {}),
            expected,
            "{syncs_ms:?}"
        );
    };
    check(&[50, 2, 2], &[(2, 1)]);
    check(&[50, 50, 2, 2, 2], &[(2, 1), (3, 2)]);

    for kept in [
        &[50][..],
        &[50, 2],
        &[50, 50, 2],
        &[50, 50, 50],
        &[50, 15, 15],
        &[15, 1, 1],
        &[50, 50, 2, 2],
    ] {
        check(kept, &[]);
    }
}

#[test]
fn a_node_whose_read_hangs_is_demoted_until_it_returns() {
    let changes = verdicts(cluster(&[2, 2, 2]), |all, second| {
        first(all).read = Duration::from_secs(if second < 100 { second } else { 0 });
    });
    assert_eq!(changes, [(32, 1), (115, 1)]);
}

#[test]
fn a_demotion_ends_at_once_when_the_node_is_needed() {
    let changes = verdicts(cluster(&[50, 2, 2]), |all, second| {
        all.reports[1].is_serving = second < 9;
    });
    assert_eq!(changes, [(2, 1), (9, 1)]);
}

#[test]
fn a_node_that_is_slow_only_in_service_returns_ever_later() {
    let changes = verdicts(cluster(&[50, 2, 2]), |all, _| {
        first(all).sync = ms(if all.reports[0].is_demoted { 2 } else { 50 });
    });
    assert_eq!(
        changes,
        [2, 18, 21, 52, 55, 116, 119].map(|second| (second, 1))
    );
}

#[test]
fn a_node_near_the_limit_does_not_flap() {
    let changes = verdicts(cluster(&[0, 2, 2]), |all, second| {
        first(all).sync = ms(if second % 60 < 10 { 21 } else { 17 });
    });
    assert_eq!(changes, [(2, 1)]);
}

#[test]
fn the_far_one_of_two_racks_stays() {
    for (racks, count) in [(["b", "a", "a"], 0), (["a", "b", "c"], 1)] {
        let mut all = cluster(&[2, 2, 2]);
        first(&mut all).round_trip = ms(80);
        all.reports
            .iter_mut()
            .zip(racks)
            .for_each(|(report, rack)| report.rack = Some(rack.to_owned()));
        assert_eq!(verdicts(all, |_, _| {}).len(), count, "{racks:?}");
    }
}

#[test]
fn a_disk_counts_as_hung_only_while_a_majority_works() {
    let mut all = cluster(&[2, 2, 2]);
    first(&mut all).stall = ms(1_000);
    assert!(all.is_hung(NodeId(1)));

    all.reports[1].latencies.as_mut().unwrap().stall = ms(500);
    assert!(!all.is_hung(NodeId(1)), "they share a disk");
    all.reports[1].latencies = None;
    assert!(!all.is_hung(NodeId(1)), "node 2 is down");
}
