//! No file beside the segments is believed over the log.
//!
//! Every file of every kind is harmed in every way, after a stop and after a kill. The log
//! directory must then show what it shows without the harm ([`seen`]).

mod folder;
mod seen;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use env::Disk;
use env::sim::{CrashLoss, Sim};

use self::folder::{DATA, End};
use crate::{LogDir, LogDirError};

/// The end of each kind's names, and the size of its entries. Files without a checksum get a
/// flipped bit in every byte.
const KINDS: [(&str, usize, Flips); 13] = [
    (".index", 8, Flips::Every),
    (".timeindex", 12, Flips::Every),
    (".txnindex", 34, Flips::Some),
    (".snapshot", 56, Flips::Some),
    (".keys", 52, Flips::Some),
    (".start", 1, Flips::Some),
    ("leader-epoch-checkpoint", 2, Flips::Every),
    ("cleaner-offset-checkpoint", 1, Flips::Every),
    ("high-watermarks", 12, Flips::Some),
    ("durable-ends", 40, Flips::Some),
    ("resume-points", 500, Flips::Some),
    ("quarantine", 40, Flips::Some),
    ("catalogue", 100, Flips::Some),
];

/// What is not derived from the segments.
const ORIGINALS: [&str; 6] = [
    ".log",
    ".journal",
    "partition.metadata",
    "meta.properties",
    ".lock",
    ".in-use",
];

/// What an operator may remove at once.
const REMOVED_TOGETHER: [&[&str]; 3] = [
    &["index"],
    &["index", ".snapshot"],
    &["index", ".snapshot", ".keys", "checkpoint", "catalogue"],
];

#[derive(Clone, Copy, PartialEq)]
enum Flips {
    Every,
    Some,
}

#[derive(Clone, Copy, Debug)]
enum Harm {
    Removed,
    CutTo(usize),
    Flipped { byte: usize, bit: usize },
}

fn harms(len: usize, entry: usize, flips: Flips) -> Vec<Harm> {
    let cuts = (0..len)
        .step_by(entry)
        .chain(len.checked_sub(1))
        .map(Harm::CutTo);
    let step = if flips == Flips::Every {
        1
    } else {
        len.div_ceil(3).max(1)
    };
    // The low bits turn a digit into another one.
    let flips = (0..len).step_by(step).map(|byte| Harm::Flipped {
        byte,
        bit: byte % 3,
    });
    cuts.chain(flips).chain([Harm::Removed]).collect()
}

fn files(disk: &dyn Disk, dir: &Path) -> Vec<PathBuf> {
    let inside = |entry: env::disk::DirEntry| match entry.is_dir {
        true => files(disk, &dir.join(entry.name)),
        false => vec![dir.join(entry.name)],
    };
    disk.read_dir(dir)
        .unwrap()
        .into_iter()
        .flat_map(inside)
        .collect()
}

fn ends_with(path: &Path, endings: &[&str]) -> bool {
    endings
        .iter()
        .any(|ending| path.to_string_lossy().ends_with(ending))
}

/// What a copy of the folder shows after the harm.
fn seen_after(folder: &Sim, paths: &[PathBuf], harm: Harm) -> Vec<String> {
    let sim = Sim {
        disk: Arc::new(folder.disk.duplicate()),
        ..Sim::new(2)
    };
    let env = sim.env();
    for path in paths {
        let mut bytes = env.disk.read(path, u64::MAX).unwrap();
        match harm {
            Harm::Removed => env.disk.remove_file(path).unwrap(),
            Harm::CutTo(len) => env.disk.replace(path, &bytes[..len]).unwrap(),
            Harm::Flipped { byte, bit } => {
                bytes[byte] ^= 1 << bit;
                env.disk.replace(path, &bytes).unwrap();
            }
        }
    }

    let dir = match LogDir::open(&env, Path::new(DATA), 1) {
        Err(LogDirError::Damaged { path, what }) if what.contains("remove the file") => {
            env.disk.remove_file(&path).unwrap();
            LogDir::open(&env, Path::new(DATA), 1)
        }
        opened => opened,
    };

    // What the start has rebuilt must survive a kill.
    drop(dir.unwrap());
    sim.disk.crash(CrashLoss::Nothing);
    seen::all(&sim)
}

fn check(end: End) {
    let folder = folder::written(end);
    let files = files(&*folder.disk, Path::new(DATA));
    let named = |endings: &[&str]| -> Vec<PathBuf> {
        files
            .iter()
            .filter(|path| ends_with(path, endings))
            .cloned()
            .collect()
    };
    let known = [&KINDS.map(|(ending, ..)| ending)[..], &ORIGINALS].concat();
    assert_eq!(named(&known), files, "a kind of file is not in the table");

    let mut cases: Vec<_> = REMOVED_TOGETHER
        .iter()
        .map(|it| (named(it), Harm::Removed))
        .collect();
    for (ending, entry, flips) in KINDS {
        let all = named(&[ending]);
        assert!(!all.is_empty(), "the folder has no {ending}");
        for path in &all {
            let len = (&*folder.disk as &dyn Disk)
                .read(path, u64::MAX)
                .unwrap()
                .len();
            // One log is enough for the many flips in indexes.
            let is_more = ending.ends_with("index") && !path.starts_with("/data/events-0");
            let harms = harms(len, entry, if is_more { Flips::Some } else { flips });
            cases.extend(harms.into_iter().map(|harm| (vec![path.clone()], harm)));
        }
        cases.extend([(all.clone(), Harm::Removed), (all, Harm::CutTo(0))]);
    }

    // Recovery falls back to each snapshot in turn.
    let snapshots = named(&[".snapshot"]);
    cases.extend((1..snapshots.len()).map(|from| (snapshots[from..].to_vec(), Harm::Removed)));

    let expected = seen_after(&folder, &[], Harm::Removed);
    assert!(
        !expected.iter().any(|line| line.contains("Err(")),
        "{expected:#?}"
    );
    let mut wrong = Vec::new();
    for (paths, harm) in &cases {
        let seen = seen_after(&folder, paths, *harm);
        if let Some((seen, expected)) = seen.iter().zip(&expected).find(|(one, other)| one != other)
        {
            let first = paths[0].display();
            let count = paths.len();
            wrong.push(format!(
                "{first} ({count} files) {harm:?}\n  {seen}\n  {expected} is right"
            ));
        }
    }
    assert!(
        wrong.is_empty(),
        "{} of {} cases:\n{}",
        wrong.len(),
        cases.len(),
        wrong.join("\n")
    );
}

#[test]
fn no_harm_to_a_derived_file_shows_after_a_stop() {
    check(End::Stop);
}

#[test]
fn no_harm_to_a_derived_file_shows_after_a_kill() {
    check(End::Kill);
}
