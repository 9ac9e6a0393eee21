//! Crash tests. A trial does random work on partitions that share a log directory, on a simulated
//! disk. It appends to them as a leader and as a follower. A stop at a random disk operation or a
//! fault ends the work. Then a crash takes some or all of what was not synced, and the result is
//! compared with a model of what was promised.
//!
//! Syncs and reads can stall while other work continues, and the machine can crash meanwhile
//! (`stalls.rs`). Some trials damage files after the crash, by flipping a bit or truncating a file.
//! Then the log must never return records that were not written, and must report everything that is
//! lost.
//!
//! `WALSER_CRASH_SEED=n` replays one trial. A failure prints its seed. `WALSER_CRASH_TRIALS=n` runs
//! more trials, starting with `WALSER_CRASH_FROM`. `cargo xtask crash trials` runs them fast.

#![expect(clippy::unwrap_used, reason = "a test reports failures by panicking")]

extern crate walser_log as log;

mod check;
#[path = "../common/mod.rs"]
mod common;
mod damage;
mod model;
mod mutant;
mod stalls;
mod steps;
mod trial;

use common::runner;
use mutant::Mutant;

/// Everything that must happen at least once in an ordinary run.
const ALL: [&str; 32] = [
    "advances",
    "appends",
    "checkpoints",
    "commits",
    "commits beside a filling",
    "copies",
    "crashes",
    "crashes during a stall",
    "cuts",
    "damages",
    "damages after a kill",
    "damages reported",
    "damages without effect",
    "deletions",
    "duplicates",
    "faults",
    "full disks",
    "moves",
    "partitions",
    "proofs",
    "recreations",
    "refusals",
    "relaxed openings",
    "restarts",
    "rests",
    "rolls",
    "stalled reads",
    "stalled syncs",
    "steps during a stall",
    "transactional batches",
    "transactions aborted",
    "truncations",
];

/// The number of trials in an ordinary run.
const TRIALS: u64 = 1_000;
/// The number of trials within which a planted bug must be detected.
const TRIALS_OF_MUTANT: u64 = 400;

#[test]
fn nothing_acknowledged_is_lost_and_no_torn_record_shows() {
    runner::trials("CRASH", TRIALS, &ALL, |seed, verbose| {
        trial::run(seed, Mutant::None, verbose)
    });
}

/// Each of these seeds found a bug, and is beyond those of an ordinary run.
#[test]
fn rare_seeds_pass() {
    for (seed, story) in [
        (
            42_143,
            "a log came to rest, was opened again, and dropped its segments",
        ),
        (
            55_491,
            "a recovery relied on a snapshot that a killed process had not synced",
        ),
        (
            82_097,
            "a damaged batch before a gap hid the valid batches after the durable end",
        ),
    ] {
        if let Err(what) = runner::one(|| trial::run(seed, Mutant::None, false)) {
            panic!("seed {seed}, where {story}: {what}");
        }
    }
}

/// The checks are only worth something if they fail when they should.
#[test]
fn planted_bugs_are_detected() {
    for (mutant, name) in Mutant::PLANTED {
        let trial = |seed| trial::run(seed, mutant, false);
        runner::check_noticed(name, TRIALS_OF_MUTANT, mutant.noticed_by(), trial);
    }
}
