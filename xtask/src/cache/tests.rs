//! Copies of sources: a change is seen whatever the file's time says, and nothing else is written.

use std::fs;
use std::time::{Duration, SystemTime};

use super::sync_tree;

#[test]
#[expect(clippy::disallowed_methods, reason = "automation, not the broker")]
fn only_what_differs_is_written() {
    let scratch = std::env::temp_dir().join(format!("walser-mirror-{}", std::process::id()));
    let from = scratch.join("from");
    let to = scratch.join("to");
    fs::create_dir_all(from.join("src/old")).unwrap();
    fs::create_dir_all(from.join("target")).unwrap();
    fs::write(from.join("src/same.rs"), "same").unwrap();
    fs::write(from.join("src/changed.rs"), "before").unwrap();
    fs::write(from.join("src/old/gone.rs"), "gone").unwrap();
    fs::write(from.join("target/built"), "").unwrap();
    sync_tree(&from, &to).unwrap();

    let time = |name: &str| fs::metadata(to.join(name)).unwrap().modified().unwrap();
    let same = time("src/same.rs");
    let changed = time("src/changed.rs");
    // A new content of the same length, in a file that claims to be older than the copy.
    fs::write(from.join("src/changed.rs"), "after.").unwrap();
    let file = fs::File::options()
        .write(true)
        .open(from.join("src/changed.rs"))
        .unwrap();
    file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1))
        .unwrap();
    fs::remove_dir_all(from.join("src/old")).unwrap();
    fs::write(from.join("src/old"), "now a file").unwrap();
    sync_tree(&from, &to).unwrap();

    assert_eq!(
        fs::read_to_string(to.join("src/changed.rs")).unwrap(),
        "after."
    );
    assert!(time("src/changed.rs") > changed);
    assert_eq!(time("src/same.rs"), same);
    assert_eq!(
        fs::read_to_string(to.join("src/old")).unwrap(),
        "now a file"
    );
    assert!(!to.join("target").exists());
    fs::remove_dir_all(&scratch).unwrap();
}
