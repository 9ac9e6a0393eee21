//! Runs the rules through random schedules: a partition with three to five replicas, a controller, messages
//! that are delayed, lost, repeated and reordered, crashes, power cuts, lost disks, old copies,
//! compaction, and changes of `min.insync.replicas`. Every step is checked.
//!
//! A seed determines a schedule completely. `REPLICATION_SEED=123 cargo test -p walser-replication
//! schedules` prints the steps of one, `REPLICATION_SCHEDULES=50000` runs that many.

mod controller;
mod model_log;
mod world;

use self::world::{Summary, World};
use super::mutant::{Mutant, PLANTED};

/// Schedules in an ordinary test run.
const SCHEDULES: u64 = 3_000;

/// Steps before the cluster is left to recover.
const STEPS: u32 = 250;

/// Runs one schedule. Returns a summary of everything that happened, or what went wrong.
fn run(seed: u64, is_verbose: bool) -> Result<Summary, String> {
    run_in(World::new(seed, is_verbose, true))
}

fn run_in(mut world: World) -> Result<Summary, String> {
    for _ in 0..STEPS {
        world.step()?;
    }
    world.recover()?;
    Ok(world.summary())
}

fn number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn schedules_keep_every_promise() {
    if let Some(seed) = number("REPLICATION_SEED") {
        run(seed, true).unwrap();
        return;
    }

    let mut total = Summary::default();
    for seed in 0..number("REPLICATION_SCHEDULES").unwrap_or(SCHEDULES) {
        let summary = run(seed, false).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        total.acknowledged += summary.acknowledged;
        total.elections += summary.elections;
        total.truncations += summary.truncations;
        total.restarts += summary.restarts;
        total.disputes += summary.disputes;
    }

    // Otherwise the schedules do not test what they should.
    assert!(
        total.acknowledged > 1000
            && total.truncations > 100
            && total.restarts > 10
            && total.disputes > 0,
        "{total:?}"
    );
}

#[test]
fn a_follower_that_diverges_at_the_leaders_log_start_does_not_count() {
    run_in(World::new(444_916, false, false)).unwrap();
}

#[test]
fn a_copy_of_a_refused_request_does_not_change_the_in_sync_set() {
    run_in(World::new(799_398, false, false)).unwrap();
}

#[test]
fn a_seed_gives_the_same_schedule_again() {
    for seed in 0..20 {
        assert_eq!(run(seed, false), run(seed, false), "seed {seed}");
    }
}

/// Plants a bug, and returns the first seed that finds it.
fn found_by(mutant: Mutant) -> (u64, String) {
    PLANTED.set(Some(mutant));
    let found = (0..20_000).find_map(|seed| Some((seed, run(seed, false).err()?)));
    PLANTED.set(None);
    found.unwrap_or_else(|| panic!("no schedule finds {mutant:?}"))
}

#[test]
fn planted_bugs_are_found() {
    for mutant in [
        Mutant::LeaderCommitsAlone,
        Mutant::HighWatermarkOneTooHigh,
        Mutant::WaitSurvivesEpoch,
        Mutant::NoTruncation,
        Mutant::NoEpochCheck,
        Mutant::AskedDoesNotCount,
        Mutant::LostDiskCountsAsInSync,
        Mutant::DeposedControllerIsObeyed,
        Mutant::EligibleReplicaIsIgnored,
        Mutant::RestartForgetsHighWatermark,
        Mutant::CommittedRecordsAreCut,
        Mutant::UnsettledLogIsKept,
    ] {
        let (seed, error) = found_by(mutant);
        println!("{mutant:?}: seed {seed}: {error}");
    }
}
