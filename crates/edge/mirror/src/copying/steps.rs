//! All that a lane does beside fetching: the comparison with the source, steps in the metadata, and the end of a promotion.

use broker::append::acknowledged;
use env::clock::timeout;
use metadata::mirrors::{Phase, Step};

use super::compare::{self, Obstacle, Tail};
use super::deletions;
use super::lane::{Lane, Need};
use super::link::Link;
use crate::limits::{RETRY_PAUSE, SOURCE_WAIT};
use crate::mirrors::Mirrors;
use crate::planted::is_off;

/// Does the slow work that a lane needs: a comparison with the source, a step of the deletion check, or the end of a promotion. Stores
/// the resulting route, metadata step or failure in the lane.
pub(super) async fn prepare(
    lane: &mut Lane,
    need: Need,
    link: Option<&Link>,
    cluster_id: &str,
    rate: Option<u64>,
) {
    match (need, link) {
        (Need::Opening, _) => match end(lane).await {
            Ok(step) => lane.step = Some(step),
            Err(problem) => lane.fail(problem),
        },
        (Need::DeletionCheck, Some(link)) => {
            let began_ms = lane.mirrors.remote.now_ms();
            lane.progress.checking_ms = Some(began_ms);
            lane.publish();
            let outcome = deletions::advance(lane, link, rate).await;
            lane.progress.checking_ms = None;

            lane.deletions.is_failing = outcome.is_err();
            match outcome {
                Ok(step) => lane.step = step,
                Err(problem) => lane.fail_since(began_ms, problem),
            }
        }
        (Need::Comparison, Some(link)) => {
            let began_ms = lane.mirrors.remote.now_ms();
            let routing = timeout(SOURCE_WAIT, compare::route(lane, link, cluster_id)).await;
            let routed = routing.unwrap_or_else(|| {
                Err(Obstacle::Temporary("the source does not answer".to_owned()))
            });
            if routed.is_err() {
                link.source.cluster.forget_topic(&lane.partition.id().topic);
            }

            match routed {
                Ok(route) => lane.route = Some(route),
                Err(Obstacle::Temporary(problem)) => lane.fail_since(began_ms, problem),
                Err(Obstacle::Mismatch(reason)) => lane.doubt(reason),
                Err(Obstacle::Step(step)) => lane.step = Some(step),
            }
        }
        _ => {}
    }
}

/// Submits the metadata steps of many lanes in one operation, and returns the lanes.
pub(super) async fn take(mirrors: &Mirrors, wanted: Vec<(Lane, Step)>) -> Vec<Lane> {
    let mut lanes = Vec::new();
    let mut steps = Vec::new();
    for (lane, step) in wanted {
        if let Step::Stop(reason) = &step {
            let id = lane.partition.id();
            tracing::warn!(topic = %id.topic, partition = id.index, reason, "the mirror stops this partition, and keeps its records");
        }
        steps.push((lane.led(), step));
        lanes.push(lane);
    }

    let outcome = mirrors.take(steps).await;
    for lane in &mut lanes {
        lane.step = None;
        match &outcome {
            // Pause briefly, in case the controller has left the step out.
            Ok(()) => lane.paused_until = lane.now() + RETRY_PAUSE / 20,
            Err(error) => lane.fail(&error.message),
        }
    }
    lanes
}

/// Seals the copy where it ends, or aborts the open transactions of a sealed one. Returns the step once the in-sync replicas have the
/// whole log.
async fn end(lane: &Lane) -> Result<Step, String> {
    let partition = lane.partition.clone();
    let epoch = lane.epoch;
    let (end, step) = match lane.known.as_ref().map(|it| &it.1.phase) {
        Some(Phase::Sealed(seal)) if Tail::of(lane).await?.end.0 < seal.end => {
            return Ok(Step::Unseal);
        }
        Some(Phase::Sealed(_)) if is_off("transactions") => return Ok(Step::Open),
        Some(Phase::Sealed(_)) => {
            let aborting = lane
                .mirrors
                .remote
                .replicas
                .cold_reads
                .run(move || partition.abort_mirrored(epoch));
            (aborting.await.map_err(|it| it.to_string())?.map_err(|it| it.to_string())?, Step::Open)
        }
        _ => {
            let end = Tail::of(lane).await?.end;
            (end, Step::Seal(end.0, lane.progress.source_end.unwrap_or(0).max(end.0), epoch.0))
        }
    };

    match timeout(SOURCE_WAIT, acknowledged(&lane.partition, end, epoch)).await {
        Some(outcome) => outcome.map(|()| step).map_err(|it| it.to_string()),
        None => Err("too few replicas are in sync".to_owned()),
    }
}
