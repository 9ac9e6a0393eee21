//! The bucket is a directory that the nodes do not share, as after a forgotten mount. The records
//! stay on the disks of all replicas.

use std::path::PathBuf;
use std::time::Duration;

use crate::operator::fleet::{Fleet, until};
use crate::support::disk;

const NODES: [i32; 3] = [1, 2, 3];

/// The directory that only `node` uses at first.
fn bucket(fleet: &Fleet, node: i32) -> PathBuf {
    fleet.folder(node).with_file_name(format!("bucket-{node}"))
}

/// Gives the nodes that start from now on the directory of `owner` as their bucket.
fn use_bucket_of(fleet: &mut Fleet, owner: i32) {
    let dir = bucket(fleet, owner);
    disk().create_dir_all(&dir).unwrap();
    let url: &'static str = format!("remote.storage.url=file://{}", dir.display()).leak();
    fleet.settings = vec![
        url,
        "remote.log.manager.task.interval.ms=100",
        "log.retention.check.interval.ms=100",
    ];
}

fn has_uploaded(fleet: &Fleet, node: i32) -> bool {
    let metrics = fleet.get(node, "/metrics?view=topics");
    let prefix = "walser_topic_bucket_bytes{topic=\"t\"} ";
    metrics
        .lines()
        .filter_map(|line| line.strip_prefix(prefix))
        .any(|bytes| bytes != "0")
}

fn has_first_segment(fleet: &Fleet, node: i32) -> bool {
    let entries = disk()
        .read_dir(&fleet.folder(node).join("t-0"))
        .unwrap_or_default();
    entries
        .iter()
        .any(|entry| entry.name == "00000000000000000000.log")
}

/// Starts three nodes with a bucket each, and has ten records uploaded. Also returns the node whose
/// bucket has them.
fn uploaded_to_one_node() -> (Fleet, i32) {
    let mut fleet = Fleet::joining(&NODES);
    for node in NODES {
        use_bucket_of(&mut fleet, node);
        fleet.launch(&[node]);
    }
    fleet.start(&[]);
    until("all vote", || fleet.voters(1).len() == 3);
    fleet.until_whole(1, 3);

    fleet.out(
        1,
        "topic create t --config remote.storage.enable=true --config local.retention.ms=100",
    );
    fleet.write(1, "t", 0..10);
    until("the upload", || {
        NODES.into_iter().any(|node| has_uploaded(&fleet, node))
    });

    // This only gives a wrong deletion the time to happen.
    env::thread::pause(Duration::from_secs(2));
    until("all replicas have the records", || {
        NODES
            .into_iter()
            .all(|node| has_first_segment(&fleet, node))
    });

    let is_used = |node: &i32| !disk().read_dir(&bucket(&fleet, *node)).unwrap().is_empty();
    let owner = NODES.into_iter().find(is_used).unwrap();
    (fleet, owner)
}

#[test]
fn records_outlive_the_only_node_that_has_the_bucket() {
    let (mut fleet, owner) = uploaded_to_one_node();
    fleet.until_whole(owner, 3);
    fleet.stop(owner);

    // The next leader has another bucket, so it must not delete them either.
    let survivor = owner % 3 + 1;
    fleet.until_holds(survivor, "t", 0..10);
    env::thread::pause(Duration::from_secs(1));
    fleet.until_holds(survivor, "t", 0..10);
}

#[test]
fn local_retention_resumes_once_all_replicas_have_the_bucket() {
    let (mut fleet, owner) = uploaded_to_one_node();
    use_bucket_of(&mut fleet, owner);
    for node in NODES.into_iter().filter(|node| *node != owner) {
        fleet.stop(node);
        fleet.start(&[node]);
        fleet.until_whole(owner, 3);
    }

    until("local retention", || {
        NODES
            .into_iter()
            .all(|node| !has_first_segment(&fleet, node))
    });
    fleet.until_holds(owner, "t", 0..10);
}

#[test]
fn the_leader_names_a_stopped_follower_that_holds_back_local_retention() {
    let (mut fleet, owner) = uploaded_to_one_node();
    let repaired = owner % 3 + 1;
    let stopped = repaired % 3 + 1;
    let names_only_stopped = |fleet: &Fleet| {
        let summary = fleet.problem(owner, "bucket_follower");
        summary.is_some_and(|it| it.ends_with(&format!(": {stopped}.")))
    };

    use_bucket_of(&mut fleet, owner);
    fleet.stop(repaired);
    fleet.start(&[repaired]);
    fleet.until_whole(owner, 3);
    until("the finding", || names_only_stopped(&fleet));

    fleet.stop(stopped);
    until("the follower is down", || {
        let status = fleet.status(owner);
        status["nodes"]
            .as_array()
            .is_some_and(|all| all.iter().any(|it| it["state"] != "alive"))
    });
    until("the finding without the follower", || {
        names_only_stopped(&fleet)
    });
    assert!(has_first_segment(&fleet, owner));

    fleet.start(&[stopped]);
    until("local retention", || !has_first_segment(&fleet, owner));
    until("the end of the finding", || {
        fleet.problem(owner, "bucket_follower").is_none()
    });
}

#[test]
fn total_retention_frees_the_disks_of_replicas_without_the_bucket() {
    let (fleet, owner) = uploaded_to_one_node();
    fleet.out(owner, "topic alter t --config retention.ms=100");
    until("retention", || {
        NODES
            .into_iter()
            .all(|node| !has_first_segment(&fleet, node))
    });
}
