//! Runs the rules through random schedules: a partition with three to five replicas, a controller,
//! messages that are delayed, lost, repeated and reordered, crashes, power cuts, lost disks, old
//! copies, compaction, and changes of `min.insync.replicas`. Half of them allow a straggler. Every
//! step is checked.
//!
//! A seed determines a schedule completely. `REPLICATION_SEED=123 cargo test -p walser-replication
//! schedules` prints the steps of one, `REPLICATION_SCHEDULES=50000` runs that many.

mod controller;
mod model_log;
mod world;

use self::world::{Summary, World};
use super::injected_bugs::{INJECTED, InjectedBug};

/// Schedules in an ordinary test run.
const SCHEDULES: u64 = 3_000;

/// Steps before the cluster is left to recover.
const STEPS: u32 = 250;

/// Runs one schedule. Returns a summary of everything that happened, or what went wrong.
fn run_schedule(seed: u64, is_verbose: bool) -> Result<Summary, String> {
    run_world(World::new(seed, is_verbose, true))
}

/// Runs random steps in `world`, then ends all failures and checks that the cluster recovers.
fn run_world(mut world: World) -> Result<Summary, String> {
    for _ in 0..STEPS {
        world.step()?;
    }
    world.recover()?;
    Ok(world.summary())
}

fn env_number(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

#[test]
fn schedules_keep_every_promise() {
    if let Some(seed) = env_number("REPLICATION_SEED") {
        run_schedule(seed, true).unwrap();
        return;
    }

    let mut total = Summary::default();
    for seed in 0..env_number("REPLICATION_SCHEDULES").unwrap_or(SCHEDULES) {
        let summary =
            run_schedule(seed, false).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
        total.acknowledged += summary.acknowledged;
        total.elections += summary.elections;
        total.truncations += summary.truncations;
        total.restarts += summary.restarts;
        total.disputes += summary.disputes;
        total.straggler_losses += summary.straggler_losses;
        total.comparisons += summary.comparisons;
    }

    // Otherwise the schedules do not test what they should.
    assert!(
        total.acknowledged > 1000
            && total.truncations > 100
            && total.restarts > 10
            && total.disputes > 0
            && total.straggler_losses > 10
            && total.comparisons > 100,
        "{total:?}"
    );
}

#[test]
fn a_follower_that_diverges_at_the_leaders_log_start_does_not_count() {
    run_world(World::new(444_916, false, false)).unwrap();
}

#[test]
fn a_copy_of_a_refused_request_does_not_change_the_in_sync_set() {
    run_world(World::new(799_398, false, false)).unwrap();
}

#[test]
fn a_seed_gives_the_same_schedule_again() {
    for seed in 0..20 {
        assert_eq!(
            run_schedule(seed, false),
            run_schedule(seed, false),
            "seed {seed}"
        );
    }
}

/// Injects a bug, and returns the first seed that finds it, with the failed check.
fn first_failing_seed(mutant: InjectedBug) -> (u64, String) {
    INJECTED.set(Some(mutant));
    let failure = (0..20_000).find_map(|seed| Some((seed, run_schedule(seed, false).err()?)));
    INJECTED.set(None);
    failure.unwrap_or_else(|| panic!("no schedule finds {mutant:?}"))
}

#[test]
fn planted_bugs_are_found() {
    for mutant in [
        InjectedBug::LeaderCommitsAlone,
        InjectedBug::HighWatermarkOneTooHigh,
        InjectedBug::WaitSurvivesEpoch,
        InjectedBug::NoTruncation,
        InjectedBug::NoEpochCheck,
        InjectedBug::ProposedReplicaIsIgnored,
        InjectedBug::LostDiskCountsAsInSync,
        InjectedBug::DeposedControllerIsObeyed,
        InjectedBug::EligibleReplicaIsIgnored,
        InjectedBug::RestartForgetsHighWatermark,
        InjectedBug::CommittedRecordsAreTruncated,
        InjectedBug::LogWithoutTombstonesIsKept,
        InjectedBug::WriteCountsAsSync,
        InjectedBug::StragglerNeedsNoWrite,
        InjectedBug::StragglerAmongTwo,
        InjectedBug::JoinsByWrittenEnd,
        InjectedBug::WrittenEndSurvivesRestart,
    ] {
        let (seed, error) = first_failing_seed(mutant);
        println!("{mutant:?}: seed {seed}: {error}");
    }
}
