//! The clone of a whole disk shares the bucket of its stopped original, and deletes none of the
//! original's later uploads.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::operator::fleet::{Fleet, until};
use crate::support::disk;

fn bucket(fleet: &Fleet) -> PathBuf {
    fleet.folder(1).with_file_name("bucket")
}

/// The objects with records below `dir`.
fn objects(dir: &Path) -> BTreeSet<PathBuf> {
    let mut found = BTreeSet::new();
    for entry in disk().read_dir(dir).unwrap_or_default() {
        let path = dir.join(entry.name);
        if entry.is_dir {
            found.extend(objects(&path));
        } else if path.extension().is_some_and(|it| it == "batches") {
            found.insert(path);
        }
    }
    found
}

/// The size of the committed uploads, if the node reports it.
fn uploaded_bytes(fleet: &Fleet) -> Option<u64> {
    let metrics = fleet.get(1, "/metrics?view=topics");
    let prefix = "walser_topic_bucket_bytes{topic=\"t\"} ";
    metrics
        .lines()
        .find_map(|line| line.strip_prefix(prefix)?.parse().ok())
}

/// Writes one record, and waits until more than `bytes` are uploaded. Returns the new size.
fn upload(fleet: &Fleet, bytes: u64) -> u64 {
    fleet.write(1, "t", 0..1);
    let mut after = 0;
    until("the upload", || {
        after = uploaded_bytes(fleet).unwrap_or(0);
        after > bytes
    });
    after
}

/// Starts the clone of a snapshot after which the original has made so many uploads.
fn clone_behind_by(uploads: usize) -> Fleet {
    let mut fleet = Fleet::joining(&[1]);
    disk().create_dir_all(&bucket(&fleet)).unwrap();
    let url: &'static str =
        format!("remote.storage.url=file://{}", bucket(&fleet).display()).leak();
    fleet.settings = vec![
        url,
        "remote.log.manager.task.interval.ms=100",
        "log.retention.check.interval.ms=100",
        "remote.storage.delete.grace.ms=1",
    ];
    fleet.start(&[1]);
    fleet.out(
        1,
        "topic create t --config remote.storage.enable=true --config local.retention.ms=100",
    );
    let mut bytes = upload(&fleet, 0);
    fleet.stop(1);
    fleet.back_up(1);

    fleet.start(&[1]);
    for _ in 0..uploads {
        bytes = upload(&fleet, bytes);
    }
    assert_eq!(
        fleet.problem(1, "bucket_ahead"),
        None,
        "a restart is no clone"
    );
    fleet.stop(1);

    fleet.restore_in_place(1);
    fleet.start(&[1]);
    fleet
}

/// The clone's retention passes the original's uploads. They stay until an operator resumes the
/// deletions.
fn check(uploads: usize) {
    let mut fleet = clone_behind_by(uploads);
    let originals = objects(&bucket(&fleet));
    until("the pause", || fleet.problem(1, "bucket_ahead").is_some());

    fleet.write(1, "t", 0..10);
    until("the clone uploads", || {
        objects(&bucket(&fleet)).len() > originals.len()
    });
    fleet.out(1, "topic alter t --config retention.ms=100");
    until("retention runs", || {
        let read = fleet.run(1, "topic consume t --from start");
        read.code == 0 && read.out.is_empty()
    });

    // The pause outlasts a restart. The rest only gives a wrong deletion the time to happen.
    fleet.stop(1);
    fleet.start(&[1]);
    until("the finding", || fleet.problem(1, "bucket_ahead").is_some());
    env::thread::pause(Duration::from_secs(1));
    assert!(objects(&bucket(&fleet)).is_superset(&originals));

    // Neither a new leader nor the controller pauses again for the same uploads.
    fleet.out(1, "config set remote.storage.delete.paused=false");
    fleet.stop(1);
    fleet.start(&[1]);
    until("the deletion", || {
        objects(&bucket(&fleet)).is_disjoint(&originals)
    });
    assert_eq!(fleet.problem(1, "bucket_ahead"), None);
}

#[test]
fn a_clone_that_is_many_uploads_behind_pauses_its_deletions() {
    check(6);
}

#[test]
fn a_clone_that_lacks_the_records_of_one_upload_pauses_its_deletions() {
    check(1);
}

#[test]
fn a_disk_in_a_new_place_deletes_no_object_until_it_is_adopted() {
    let mut fleet = clone_behind_by(0);
    fleet.stop(1);
    fleet.settings.push("remote.storage.owner.id=elsewhere");
    fleet.start(&[1]);
    until("the pause", || fleet.problem(1, "bucket_ahead").is_some());

    let uploaded = || has_records(&bucket(&fleet));
    fleet.out(1, "topic delete t --yes");
    env::thread::pause(std::time::Duration::from_secs(2));
    assert!(
        uploaded(),
        "the clone has deleted the history of its original"
    );

    assert_eq!(
        fleet.run(1, "cluster adopt").code,
        2,
        "it needs a confirmation"
    );
    fleet.out(1, "cluster adopt --yes");
    until("the deletion", || !uploaded());
}

/// Whether a folder of the bucket, or one below it, has an object with records.
fn has_records(folder: &std::path::Path) -> bool {
    let entries = disk().read_dir(folder).unwrap_or_default();
    entries
        .iter()
        .any(|it| it.name.ends_with(".batches") || has_records(&folder.join(&it.name)))
}
