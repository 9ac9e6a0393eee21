//! A model test of compaction. It runs random sequences of appends, rolls, compactions, restarts
//! and crashes on a simulated disk, including crashes in the middle of a swap, and checks after
//! each step what must hold of the log. Other partitions, compacted or not, share the log directory
//! and its journal.
//!
//! The disk also fails a write, a sync or another change, fills up, returns short reads, and
//! stalls. While a compaction stalls, other operations append, read and commit. While a slow reader
//! stalls, the records that it reads are compacted (`stalls.rs`). Flipped bits are covered by the
//! trials in `tests/crash`.
//!
//! `WALSER_COMPACTION_SEED=n` replays one trial. A failure prints its seed.
//! `WALSER_COMPACTION_TRIALS=n` runs more trials, starting at `WALSER_COMPACTION_FROM`. `cargo
//! xtask crash trials` runs them in a release build.

#![expect(clippy::unwrap_used, reason = "a test says what broke by panicking")]

extern crate walser_log as log;

mod check;
#[path = "../common/mod.rs"]
mod common;
mod faults;
mod model;
mod mutant;
mod stalls;
mod steps;
mod swap;
mod trial;

use common::runner;
use mutant::Mutant;

/// Number of trials in an ordinary run.
const TRIALS: u64 = 400;
/// Number of trials within which a planted bug must be noticed.
const TRIALS_OF_MUTANT: u64 = 400;

/// Events that must all occur in an ordinary run.
const ALL: [&str; 22] = [
    "appends",
    "behind",
    "compactions",
    "compactions given up",
    "compactions in part",
    "compactions refused",
    "crashes",
    "crashes during a stall",
    "crashes in compaction",
    "faults",
    "full disks",
    "merges",
    "partitions",
    "records removed",
    "refusals",
    "restarts",
    "stalled reads",
    "stalled syncs",
    "steps during a stall",
    "swaps finished",
    "transactions aborted",
    "truncations",
];

#[test]
fn the_last_value_of_each_key_is_kept_and_readers_see_a_valid_history() {
    runner::trials("COMPACTION", TRIALS, &ALL, |seed, verbose| {
        trial::run(seed, Mutant::None, verbose)
    });
}

/// In this seed, a producer's newest batch is truncated while a compaction would drop the one
/// before it.
#[test]
fn a_producer_keeps_its_last_committed_batch() {
    runner::one(|| trial::run(6_135, Mutant::None, false)).unwrap();
}

/// The checks are worth nothing if they miss one of these bugs.
#[test]
fn planted_bugs_are_noticed() {
    for (mutant, name) in Mutant::PLANTED {
        let trial = |seed| trial::run(seed, mutant, false);
        runner::check_noticed(name, TRIALS_OF_MUTANT, mutant.noticed_by(), trial);
    }
}
