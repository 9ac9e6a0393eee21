//! A worker with many actors leaves.

use super::*;
use crate::limits::CLEANUPS_PER_STEP_MAX;

const ACTORS: usize = 4 * CLEANUPS_PER_STEP_MAX;

impl Stage {
    /// A shard with [`ACTORS`] idle actors at worker 1.
    fn crowded() -> Stage {
        let mut stage = Stage::new(Keyed::default());
        stage.limits.actors = 2 * ACTORS;
        for key in 0..ACTORS {
            stage.call(&format!("a.{key}"), "p");
            stage.work(&[]);
        }
        stage.heard.clear();
        stage
    }

    fn lose_first_worker(&mut self) {
        self.around.workers = vec![peer(2)];
        self.turn(|shard, turn| shard.handle_disconnects(|worker| worker == peer(1), turn));
    }

    /// The activations that the shard still has in memory.
    fn live_count(&self) -> usize {
        let (_, stats) = self.shard.stats().next().unwrap();
        stats.live.try_into().unwrap()
    }
}

#[test]
fn running_calls_fail_at_once_and_idle_actors_end_in_steps_without_notices() {
    let mut stage = Stage::crowded();
    stage.call("a.7", "running");
    stage.call("a.7", "waiting");
    stage.given.clear();

    stage.lose_first_worker();
    stage.expect("running 504, activated 2");
    assert_eq!(stage.shard.live_actors("a.*").count(), 1);
    assert!(stage.live_count() >= ACTORS - CLEANUPS_PER_STEP_MAX);

    stage.turn(ActorShard::tick);
    assert!(stage.live_count() >= ACTORS - 2 * CLEANUPS_PER_STEP_MAX);

    stage.pass(0);
    stage.work(&[]);
    stage.expect("waiting 1");
    assert_eq!(stage.live_count(), 1);
}

#[test]
fn a_worker_that_returns_during_the_cleanup_gets_new_activations() {
    let mut stage = Stage::crowded();
    stage.lose_first_worker();

    stage.around.workers = vec![peer(1)];
    for key in 0..ACTORS {
        stage.call(&format!("a.{key}"), "p");
        stage.work(&[]);
        stage.expect("activated 1, p 1");
    }
    stage.pass(0);
    assert_eq!(stage.live_count(), ACTORS);

    stage.lose_first_worker();
    stage.pass(0);
    stage.expect("");
    assert_eq!(stage.live_count(), 0);
}
