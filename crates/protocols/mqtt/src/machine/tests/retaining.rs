//! Retained messages keep their order and their topic through scans, failovers and wrong clocks.

use super::*;

#[test]
fn a_deletion_outranks_an_older_message_that_another_partition_shows_later() {
    let mut retained = crate::machine::retained::RetainedStore::default();
    let mut changes = Changes::default();
    for (number, timestamp, payload, count) in [
        (0, 5, "", 0),
        (1, 4, "old", 0),
        (1, 5, "as old", 0),
        (1, 6, "new", 1),
    ] {
        let message = Message {
            name: "a".into(),
            payload: payload.into(),
            ..Message::default()
        };
        let partition = PartitionId {
            number,
            ..PARTITION
        };
        let kept = RetainedMessage {
            partition,
            offset: timestamp,
            timestamp,
            message,
            topic: Some("t".into()),
        };
        retained.store(&kept, 9, usize::MAX, None, &mut changes);
        assert_eq!(retained.count(), count, "after {payload:?}");
    }
}

impl Lab {
    /// Scans the only record of a partition, unless the shard has passed it. The scan happens at
    /// `now_ms`.
    fn scan_one(&mut self, number: i32, timestamp: i64, payload: &'static str, now_ms: i64) {
        let partition = PartitionId {
            number,
            ..PARTITION
        };
        let limits = self.limits;
        let message = Message {
            name: "a".into(),
            payload: payload.into(),
            ..Message::default()
        };
        let kept = RetainedMessage {
            partition,
            offset: 0,
            timestamp,
            message,
            topic: Some("t".into()),
        };
        let kept = Retainable {
            shard: 0,
            retained: kept,
            now_ms,
        };
        let records = [ScannedRecord {
            offset: 0,
            name: "a".into(),
            retainable: Some(Box::new(kept)),
        }];
        self.step(|shard, changes| {
            if shard.next_scan_offset(partition).is_none() {
                shard.start_scan(partition, 0, changes);
            }
            shard.apply_records(partition, &(0..1), &records, 0, limits, changes)
        });
    }
}

#[test]
fn a_failover_does_not_bring_back_a_replaced_message_from_the_future() {
    for (payload, expected) in [("new", &["a=new"][..]), ("", &[])] {
        let mut lab = Lab::new();
        lab.scan_one(1, 60_000, "early", 10);
        assert_eq!(lab.retained("a"), ["a=early"]);
        lab.scan_one(PARTITION.number, 20, payload, 20);
        lab.fail_over();
        lab.scan_one(PARTITION.number, 20, payload, 30);
        lab.scan_one(1, 60_000, "early", 30);
        assert_eq!(lab.retained("a"), expected, "after {payload:?}");
    }
}

#[test]
fn what_a_wrong_clock_has_stamped_outranks_nothing_once_it_is_corrected() {
    for payload in ["old", ""] {
        let mut lab = Lab::new();
        lab.scan_one(1, 9_000_000, payload, 9_000_050);
        lab.scan_one(PARTITION.number, 20, "new", 70);
        assert_eq!(lab.retained("a"), ["a=new"], "after {payload:?}");
    }
}

#[test]
fn a_retained_message_names_its_topic_after_a_failover_and_on_another_node() {
    let mut lab = Lab::new();
    lab.scan_one(PARTITION.number, 20, "m", 70);
    lab.step(|shard, changes| shard.rewind(PARTITION, 0, 1, changes));
    lab.fail_over();

    let sent = postcard::to_vec(
        &lab.ask(Request::wait_for_scan(Vec::new()))
            .with_source_topics(),
    )
    .unwrap();
    assert!(matches!(
        postcard::from_bytes(&sent).unwrap(),
        Reply::Page(_)
    ));
    let sent = postcard::to_vec(
        &lab.ask(Request::Branches(String::new()))
            .with_source_topics(),
    )
    .unwrap();
    let Reply::Branches(found, _) = postcard::from_bytes::<Reply>(&sent)
        .unwrap()
        .unwrap_envelope()
    else {
        panic!("no branches")
    };
    assert_eq!(
        found[0].kept.as_ref().unwrap().0.topic.as_deref(),
        Some("t")
    );
}

#[test]
fn a_new_leader_knows_the_deletions_of_the_last() {
    let mut lab = Lab::new();
    lab.scan_one(PARTITION.number, 20, "", 20);
    lab.pass(60_000, false);
    lab.fail_over();
    lab.scan_one(1, 10, "old", 70_000);
    assert_eq!(lab.retained("a"), [""; 0]);
}

#[test]
fn retained_messages_survive_a_second_scan_and_a_full_shard_keeps_no_outdated_one() {
    let mut lab = Lab::new();
    let mut log = vec![
        ("a/1", Some("old")),
        ("a/1", Some("new")),
        ("a", Some("x")),
        ("ab", Some("y")),
        ("a/2", Some("z")),
        ("a/2", Some("")),
    ];
    lab.scan(&log);
    lab.fail_over();
    lab.scan(&log[..1]);
    assert_eq!(lab.retained("a/#"), ["a=x", "a/1=new"]);
    let barrier = vec![(PARTITION, 2)];
    assert!(matches!(
        lab.ask(Request::Retained {
            filter: "a".into(),
            after: String::new(),
            barrier
        }),
        Reply::Behind
    ));
    lab.scan(&log);
    let Reply::Branches(branches, false) = lab.ask(Request::Branches(String::new())) else {
        panic!("no branches")
    };
    assert_eq!(
        Vec::from_iter(branches.iter().map(|it| &*it.path)),
        ["a", "a/", "ab"]
    );

    lab.limits.retained_bytes = 0;
    log.extend([
        ("a", Some("y")),
        ("ab", Some("longer")),
        ("b", Some("much longer than any")),
    ]);
    assert_eq!(lab.scan(&log), 2);
    assert_eq!(lab.retained("+"), ["a=y"]);
}

#[test]
fn a_filter_with_a_plus_skips_the_names_that_cannot_match() {
    let mut store = crate::machine::retained::RetainedStore::default();
    for number in 0..20_000 {
        let message = Message {
            name: format!("fleet/site{}/device{}/config", number % 4, number / 4),
            payload: "on".into(),
            ..Message::default()
        };
        let retained = RetainedMessage {
            partition: PARTITION,
            offset: number,
            timestamp: 0,
            message,
            topic: None,
        };
        store.store(&retained, 0, usize::MAX, None, &mut Changes::default());
    }

    // A scan would need several pages, because a page ends after a number of names.
    for (filter, count) in [
        ("fleet/+/device17/config", 4),
        ("+/+/device17/#", 4),
        ("fleet/+", 0),
        ("+/site9/#", 0),
    ] {
        let page = store.page(filter, "");
        assert_eq!((page.found.len(), page.resume), (count, None), "{filter}");
    }
}
