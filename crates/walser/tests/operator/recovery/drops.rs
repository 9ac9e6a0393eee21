//! The broker's retention takes no waiting message from a queue, and whatever else takes one is
//! counted with its reason.

use super::readers::{Sharer, Stomp, cluster, metric, start};
use crate::operator::fleet::{Fleet, until};
use crate::support::disk;

const QUICK: &str = "log.retention.check.interval.ms=200";

#[track_caller]
fn until_counted(fleet: &Fleet, reader: &str, reason: &str, count: u64) {
    let series = format!(r#"walser_{reader}_dropped_total{{reason="{reason}"}}"#);
    until(&format!("{series} is {count}"), || {
        metric(fleet, &[1], &series) >= count
    });
    assert_eq!(metric(fleet, &[1], &series), count, "{series}");
}

fn until_empty(fleet: &Fleet, topic: &str) {
    until("retention", || {
        fleet
            .out(1, &format!("topic consume {topic} --from start"))
            .is_empty()
    });
}

#[test]
fn the_default_retention_deletes_only_what_a_queue_is_done_with() {
    let fleet = cluster(1, &[QUICK, "log.retention.ms=500"]);
    fleet.out(1, "topic create jobs --partitions 1");
    fleet.out(1, "topic create plain --partitions 1");
    fleet.out(1, "amqp queue declare jobs");
    fleet.write(1, "jobs", 0..3);
    fleet.write(1, "plain", 0..3);
    until_empty(&fleet, "plain");

    let mut queue = Stomp::subscribe(&fleet, 1, "jobs");
    queue.takes(0..3);
    queue.leave();
    until_empty(&fleet, "jobs");
    until_counted(&fleet, "amqp", "retention", 0);
}

#[test]
fn waiting_messages_that_are_dropped_are_counted() {
    let fleet = cluster(1, &[QUICK]);
    fleet.out(1, "amqp queue declare jobs --arg x-max-priority=2");
    fleet.write(1, "jobs", 0..2);
    let mut sharer = Sharer::join(&fleet, 1, "g", "earliest", "jobs");
    sharer.gets(0..2);
    assert!(sharer.accept(0..2));
    fleet.write(1, "jobs", 2..10);

    // The queue has no consumer. The group counts when it reads again.
    fleet.out(1, "topic trim jobs --before 5 --yes");
    until_counted(&fleet, "amqp", "delete_records", 5);
    sharer.gets(5..10);
    assert!(sharer.accept(5..10));
    until_counted(&fleet, "group", "delete_records", 3);

    fleet.write(1, "jobs", 10..12);
    fleet.out(1, "topic alter jobs --config retention.ms=1 --yes");
    until_counted(&fleet, "amqp", "retention", 7);
    fleet.out(1, "topic alter jobs --config retention.ms=3600000");
    fleet.write(1, "jobs", 12..16);
    sharer.gets(12..16);
    assert!(sharer.accept(12..13));
    until_counted(&fleet, "group", "retention", 2);

    drop(sharer);
    fleet.out(1, "topic delete jobs --yes");
    until_counted(&fleet, "amqp", "topic_deleted", 4);
    until_counted(&fleet, "group", "topic_deleted", 3);
}

#[test]
fn compaction_counts_what_it_takes() {
    let fleet = cluster(1, &[QUICK, "log.cleaner.backoff.ms=100"]);
    let compacted =
        "cleanup.policy=compact --config segment.ms=50 --config min.cleanable.dirty.ratio=0";
    fleet.out(
        1,
        &format!("topic create t --partitions 1 --config {compacted}"),
    );
    fleet.out(1, "amqp queue declare t");
    assert_eq!(
        fleet
            .run_with(1, "topic produce t -k =", "k=0\nk=1\nk=2\n")
            .code,
        0
    );
    until("compaction", || {
        fleet.out(1, "topic consume t --from start").lines().count() == 1
    });
    Stomp::subscribe(&fleet, 1, "t").takes(2..3);
    until_counted(&fleet, "amqp", "compaction", 2);
    let mut sharer = Sharer::join(&fleet, 1, "g", "earliest", "t");
    until("the group reads", || sharer.acquire().contains(&2));
    assert!(sharer.accept(2..3));
    until_counted(&fleet, "group", "compaction", 2);
}

#[test]
fn a_deleted_topic_counts_its_delayed_records() {
    // The count is exact only while the log is open, and `QUICK` would close it after 400 ms
    // without use.
    let fleet = cluster(1, &[]);
    fleet.out(
        1,
        "topic create later --partitions 1 --config delivery.delay=true",
    );
    assert_eq!(
        fleet
            .run_with(
                1,
                "topic produce later -H walser-deliver-after=3600000",
                "a\nb\nc\n"
            )
            .code,
        0
    );
    // The schedule has read the records once it refuses to delete them.
    assert_ne!(fleet.run(1, "topic trim later --before 3 --yes").code, 0);
    fleet.out(1, "topic delete later --yes");
    until_counted(&fleet, "delayed", "topic_deleted", 3);
}

#[test]
fn a_queue_passes_over_damage_that_nobody_can_repair() {
    let mut fleet = cluster(1, &[]);
    fleet.out(1, "topic create jobs --partitions 1");
    fleet.out(1, "amqp queue declare jobs");
    [0..3, 777_777..777_778, 3..6]
        .into_iter()
        .for_each(|it| fleet.write(1, "jobs", it));
    fleet.stop(1);

    let segment = fleet.folder(1).join("jobs-0/00000000000000000000.log");
    let mut bytes = disk().read(&segment, 1 << 20).unwrap().to_vec();
    let at = bytes.windows(6).position(|it| it == b"777777").unwrap();
    bytes[at] ^= 1;
    disk().replace(&segment, &bytes).unwrap();
    start(&mut fleet, &[1]);
    Stomp::subscribe(&fleet, 1, "jobs").takes(0..6);
    assert!(metric(&fleet, &[1], "walser_damage_passed_total") > 0);
    assert!(fleet.problem(1, "damaged").is_some(), "{}", fleet.status(1));
}
