//! Checks which files of a node the other users of its machine can read or change.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::operator::fleet::{Fleet, until};
use crate::support::disk;

const RECORD: &str = "a-confidential-record";

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().path())
        .collect()
}

/// Everything below `dir`.
fn tree(dir: &Path) -> Vec<PathBuf> {
    let mut found = entries(dir);
    for path in entries(dir).iter().filter(|path| path.is_dir()) {
        found.extend(tree(path));
    }
    found
}

/// The files below `dir` that contain [`RECORD`], and that any user can read.
fn exposed(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for path in entries(dir) {
        if path.is_dir() && mode(&path) & 0o001 != 0 {
            found.extend(exposed(&path));
        } else if path.is_file() && mode(&path) & 0o004 != 0 {
            let content = disk().read(&path, u64::MAX).unwrap();
            if content
                .windows(RECORD.len())
                .any(|part| part == RECORD.as_bytes())
            {
                found.push(path);
            }
        }
    }
    found
}

/// Gives everything the permissions that an earlier release gave it under the umask 022.
fn expose(path: &Path) {
    let mode = if path.is_dir() { 0o755 } else { 0o644 };
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
    if path.is_dir() {
        entries(path).iter().for_each(|entry| expose(entry));
    }
}

fn stopped_node_with_a_record() -> Fleet {
    let mut fleet = Fleet::of(1, &[]);
    fleet.out(1, "topic create t --partitions 1");
    let done = fleet.run_with(1, "topic produce t", RECORD);
    assert_eq!(done.code, 0, "{}", done.err);
    fleet.stop(1);
    fleet
}

#[test]
fn other_users_cannot_read_new_records() {
    let fleet = stopped_node_with_a_record();
    assert_eq!(exposed(&fleet.folder(1)), Vec::<PathBuf>::new());
}

#[test]
fn a_start_hides_the_records_of_an_earlier_release_from_other_users() {
    let mut fleet = stopped_node_with_a_record();
    let folder = fleet.folder(1);
    let unrelated = folder.join("client-certs");
    disk().create_dir_all(&unrelated).unwrap();
    expose(&folder);
    assert!(
        !exposed(&folder).is_empty(),
        "the test does not find the record"
    );

    fleet.start(&[1]);
    assert_eq!(
        fleet.out(1, "topic consume t --from start").trim_end(),
        RECORD
    );
    fleet.stop(1);

    assert_eq!(exposed(&folder), Vec::<PathBuf>::new());
    for private in ["journal", "t-0"] {
        assert_eq!(
            mode(&folder.join(private)),
            0o750,
            "{private} must keep the group's access"
        );
    }
    assert_eq!(
        mode(&folder),
        0o755,
        "clients must reach the CA's certificate"
    );
    assert_eq!(mode(&unrelated), 0o755, "this directory is the operator's");
}

#[test]
fn other_users_can_change_nothing_under_the_umask_000() {
    let mut fleet = Fleet::joining(&[1]);
    fleet.lacks_umask = true;
    fleet.start(&[1]);
    fleet.out(1, "topic create t --partitions 1");
    fleet.write(1, "t", 0..1);
    fleet.stop(1);

    let mut writable = tree(&fleet.folder(1));
    writable.push(fleet.folder(1));
    writable.retain(|path| mode(path) & 0o002 != 0);
    assert_eq!(writable, Vec::<PathBuf>::new());
}

/// Writes [`RECORD`] to the topic `t`, and stops the node once `bucket` has `count` segments.
fn upload_and_stop(fleet: &mut Fleet, bucket: &Path, count: usize) {
    let done = fleet.run_with(1, "topic produce t", RECORD);
    assert_eq!(done.code, 0, "{}", done.err);

    let is_segment = |path: &&PathBuf| path.extension().is_some_and(|it| it == "batches");
    until("the upload", || {
        tree(bucket).iter().filter(is_segment).count() >= count
    });
    fleet.stop(1);
}

#[test]
fn other_users_cannot_read_tiered_records_in_a_directory() {
    let mut fleet = Fleet::joining(&[1]);
    let bucket = fleet.folder(1).with_file_name("bucket");
    disk().create_dir_all(&bucket).unwrap();
    expose(&bucket);
    fleet.settings = vec![
        format!("remote.storage.url=file://{}", bucket.display()).leak(),
        "remote.log.manager.task.interval.ms=100",
        "log.retention.check.interval.ms=100",
    ];

    fleet.start(&[1]);
    fleet.out(
        1,
        "topic create t --partitions 1 --config remote.storage.enable=true --config local.retention.ms=100",
    );
    upload_and_stop(&mut fleet, &bucket, 1);
    assert_eq!(exposed(&bucket), Vec::<PathBuf>::new());

    expose(&bucket);
    assert!(
        !exposed(&bucket).is_empty(),
        "the test does not find the record"
    );
    fleet.start(&[1]);
    upload_and_stop(&mut fleet, &bucket, 2);
    assert_eq!(
        exposed(&bucket),
        Vec::<PathBuf>::new(),
        "an upload corrects an earlier release"
    );
    assert_eq!(mode(&bucket), 0o755, "this directory is the operator's");
}
