//! All that a partition worker does beside fetching: the comparison with the source, state changes
//! in the metadata, and the end of a promotion.

use broker::append::wait_for_acks;
use env::clock::timeout;
use metadata::mirrors::{MirrorPhase, MirrorStep};

use super::compare::{self, FetchBlocker, LocalLog};
use super::deletions;
use super::source_clients::SourceClients;
use super::worker::{NextAction, PartitionWorker};
use crate::limits::{RETRY_PAUSE, SOURCE_WAIT};
use crate::mirrors::MirrorService;
use crate::planted::is_disabled_for_test;

/// Runs one slow `action` for a mirrored partition: verifies its log against the source's, advances
/// the check for missed tombstones, or prepares to open it for writes.
///
/// Stores the result in the worker: where to fetch next, a state change (step) for the controller,
/// or a failure. `rate` is the mirror's limit in bytes per second.
pub(super) async fn run_slow_action(
    worker: &mut PartitionWorker,
    action: NextAction,
    clients: Option<&SourceClients>,
    cluster_id: &str,
    rate: Option<u64>,
) {
    match (action, clients) {
        (NextAction::OpenForWrites, _) => match prepare_opening(worker).await {
            Ok(step) => worker.pending_step = Some(step),
            Err(problem) => worker.fail(problem),
        },
        (NextAction::CheckDeletions, Some(clients)) => {
            let began_ms = worker.mirrors.internal_client.now_ms();
            worker.progress.checking_since_ms = Some(began_ms);
            worker.publish_progress();
            let outcome = deletions::advance_deletion_check(worker, clients, rate).await;
            worker.progress.checking_since_ms = None;

            worker.deletion_check.is_failing = outcome.is_err();
            match outcome {
                Ok(step) => worker.pending_step = step,
                Err(problem) => worker.fail_since(began_ms, problem),
            }
        }
        (NextAction::VerifyAgainstSource, Some(clients)) => {
            let began_ms = worker.mirrors.internal_client.now_ms();
            let verification = timeout(
                SOURCE_WAIT,
                compare::verify_against_source(worker, clients, cluster_id),
            )
            .await;
            let result = verification.unwrap_or_else(|| {
                Err(FetchBlocker::Temporary(
                    "the source does not answer".to_owned(),
                ))
            });
            if result.is_err() {
                // The cached metadata may be the cause, so load it again next time.
                clients
                    .source
                    .cluster
                    .invalidate_topic(&worker.partition.id().topic);
            }

            match result {
                Ok(cursor) => worker.cursor = Some(cursor),
                Err(FetchBlocker::Temporary(problem)) => worker.fail_since(began_ms, problem),
                Err(FetchBlocker::Mismatch(reason)) => worker.record_mismatch(reason),
                Err(FetchBlocker::NeedsStep(step)) => worker.pending_step = Some(step),
            }
        }
        _ => {}
    }
}

/// Submits the state changes (steps) of many mirrored partitions to the controller in one
/// operation, and returns their workers.
pub(super) async fn submit_worker_steps(
    mirrors: &MirrorService,
    batch: Vec<(PartitionWorker, MirrorStep)>,
) -> Vec<PartitionWorker> {
    let mut workers = Vec::new();
    let mut steps = Vec::new();
    for (worker, step) in batch {
        if let MirrorStep::Stop(reason) = &step {
            let id = worker.partition.id();
            tracing::warn!(topic = %id.topic, partition = id.index, reason, "the mirror stops this partition, and keeps its records");
        }
        steps.push((worker.partition_at_epoch(), step));
        workers.push(worker);
    }

    let outcome = mirrors.submit_steps(steps).await;
    for worker in &mut workers {
        worker.pending_step = None;
        match &outcome {
            // The controller ignores a state change that comes too late. Pause briefly, so that the
            // worker does not repeat it in a tight loop.
            Ok(()) => worker.paused_until = worker.now() + RETRY_PAUSE / 20,
            Err(error) => worker.fail(&error.message),
        }
    }
    workers
}

/// Advances a mirrored partition towards taking writes, at the end of a promotion. That takes two
/// state changes. `Seal` ends copying, and records the log end offset. `Open` allows writes, once
/// the transactions that were open at the source are aborted.
///
/// Returns the next state change for the controller, once the in-sync replicas have the whole log.
async fn prepare_opening(worker: &PartitionWorker) -> Result<MirrorStep, String> {
    let partition = worker.partition.clone();
    let epoch = worker.leader_epoch;
    let (end, step) = match worker.metadata.as_ref().map(|(_, state)| &state.phase) {
        // The log has lost records since it was sealed.
        Some(MirrorPhase::Sealed(seal)) if LocalLog::read(worker).await?.end.0 < seal.end => {
            return Ok(MirrorStep::Unseal);
        }
        Some(MirrorPhase::Sealed(_)) if is_disabled_for_test("transactions") => {
            return Ok(MirrorStep::Open);
        }
        Some(MirrorPhase::Sealed(_)) => {
            let aborting = worker
                .mirrors
                .internal_client
                .replicas
                .cold_reads
                .run(move || partition.abort_mirrored_transactions(epoch));
            (
                aborting
                    .await
                    .map_err(|error| error.to_string())?
                    .map_err(|error| error.to_string())?,
                MirrorStep::Open,
            )
        }
        _ => {
            let end = LocalLog::read(worker).await?.end;
            (
                end,
                MirrorStep::Seal(
                    end.0,
                    worker.progress.source_end.unwrap_or(0).max(end.0),
                    epoch.0,
                ),
            )
        }
    };

    match timeout(SOURCE_WAIT, wait_for_acks(&worker.partition, end, epoch)).await {
        Some(outcome) => outcome.map(|()| step).map_err(|error| error.to_string()),
        None => Err("too few replicas are in sync".to_owned()),
    }
}
