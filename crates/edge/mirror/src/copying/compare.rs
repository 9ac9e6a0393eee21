//! Finds the leader at the source, and checks that the copy is the beginning of its log.
//!
//! A restored source can use an epoch again, so the last batch is compared too. If that batch has
//! left the disk, only timestamps are compared.

use std::sync::Arc;
use std::time::Duration;

use broker::Partition;
use client::{Admin, ClientError, Isolation, OffsetSpec, TopicPartition};
use metadata::mirrors::MirrorStep;
use records::{BatchHeader, Offset};
use wire::ErrorCode;

use super::source_clients::{self, SourceClients, describe_source_error};
use super::worker::{FetchCursor, PartitionWorker};
use crate::fetch_group::Traffic;
use crate::planted::is_disabled_for_test;

/// Why a partition cannot fetch from its source yet.
pub(super) enum FetchBlocker {
    /// A failure that may end by itself.
    Temporary(String),
    /// The copy does not match the source's log.
    Mismatch(String),
    /// The metadata has to change first.
    NeedsStep(MirrorStep),
}

impl From<ClientError> for FetchBlocker {
    fn from(error: ClientError) -> FetchBlocker {
        match error {
            ClientError::UnknownTopic { .. } => {
                FetchBlocker::Mismatch("the source has deleted the topic".to_owned())
            }
            _ => FetchBlocker::Temporary(error.to_string()),
        }
    }
}

/// The ends of a log, and its last batch.
pub(super) struct LocalLog {
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) last_batch: Option<BatchHeader>,
    /// Where the oldest open transaction begins, or else the end.
    pub(super) last_stable: Offset,
}

impl LocalLog {
    /// Reads the bounds of the worker's local log and the header of its last batch, on a thread
    /// that may block. An empty log that is closed for being idle is not opened.
    pub(super) async fn read(worker: &PartitionWorker) -> Result<LocalLog, String> {
        let read = |partition: Arc<Partition>| {
            if let Some((start, end)) = partition.closed_log_offsets()
                && start == end
                && partition.stored_end() == end
            {
                return Ok(LocalLog {
                    start,
                    end,
                    last_batch: None,
                    last_stable: end,
                });
            }

            let log = partition.log()?;
            let start = log.log_start();
            let end = log.log_end();
            let last_batch = if start < end {
                // With a size limit of 0, the read returns exactly the batch that has the last
                // offset.
                Some(BatchHeader::parse(&log.read(end - 1, end, 0)?.load()?)?)
            } else {
                None
            };
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(LocalLog {
                start: partition.log_start(),
                end,
                last_batch,
                last_stable: log.last_stable_offset(end),
            })
        };
        let partition = worker.partition.clone();
        let result = worker
            .mirrors
            .internal_client
            .replicas
            .cold_reads
            .run(move || read(partition))
            .await;
        result
            .map_err(|error| error.to_string())?
            .map_err(|error| format!("the copy cannot be read: {error}"))
    }
}

fn diverged_before(end: Offset) -> FetchBlocker {
    FetchBlocker::Mismatch(format!(
        "the source has lost or replaced records before offset {end}, as after an unclean election or a restore"
    ))
}

/// Finds the source's leader of a mirrored partition, and checks that the local log is a prefix of
/// the leader's. Returns where to fetch next.
///
/// If the source has deleted offsets that were not copied yet, decides whether to skip them, to
/// restart the local log at the source's start, or to stop.
#[env::boxed]
pub(super) async fn verify_against_source(
    worker: &mut PartitionWorker,
    clients: &SourceClients,
    cluster_id: &str,
) -> Result<FetchCursor, FetchBlocker> {
    let cluster = &clients.source.cluster;
    let id = worker.partition.id().clone();
    let (mirrored_topic, state) = worker
        .metadata
        .clone()
        .ok_or(FetchBlocker::Temporary("the leader has changed".to_owned()))?;
    let LocalLog {
        start,
        end,
        last_batch,
        last_stable,
    } = LocalLog::read(worker)
        .await
        .map_err(FetchBlocker::Temporary)?;
    worker.progress.last_batch_ms = last_batch
        .map(|header| header.max_timestamp.0)
        .filter(|ms| *ms > 0);

    let topic = cluster.topic(&id.topic).await;
    clients
        .source
        .ensure_cluster_id(cluster_id)
        .map_err(FetchBlocker::Temporary)?;
    let topic = topic?;
    let source_partition = topic
        .partition(id.index)
        .filter(|_| mirrored_topic.is_copy_of(topic.id.unwrap_or_default()));
    let source_partition = source_partition.ok_or(FetchBlocker::Mismatch(
        "the source has deleted the topic, and created another with its name".to_owned(),
    ))?;
    let node = source_partition.leader.ok_or(FetchBlocker::Temporary(
        "the source has no leader".to_owned(),
    ))?;
    let epoch = source_partition
        .leader_epoch
        .ok_or(FetchBlocker::Temporary(
            "the source tells no leader epoch".to_owned(),
        ))?;

    // Copied batches keep the source's leader epochs, so the local epoch has to be raised above
    // them first.
    if epoch >= worker.leader_epoch && !is_disabled_for_test("epochs") {
        return Err(FetchBlocker::NeedsStep(MirrorStep::ExceedEpoch(epoch.0)));
    }

    // Connect before the comparison, so that a restart of the source after the comparison ends
    // these connections.
    let connections = clients.connect_for_fetches(node).await?;
    let removed_max_timestamp = max_timestamp_of_removed(worker, end)
        .filter(|_| last_batch.is_none() && end.0 > state.start);
    // Fetch the last copied offset if there is something to compare it with.
    let probe_offset = if last_batch.is_some() || removed_max_timestamp.is_some() {
        end - 1
    } else {
        end
    };
    let probe = source_clients::send_fetch(
        &cluster.connect_to_node(node).await?,
        &[(worker, epoch, probe_offset)],
        1,
        Duration::ZERO,
    )
    .await;
    let response = probe.map_err(FetchBlocker::Temporary)?.0.pop().flatten();
    let response = response.ok_or(FetchBlocker::Temporary(
        "the source leaves the partition out".to_owned(),
    ))?;

    let mut next_offset = end;
    match ErrorCode::from_wire(response.error_code) {
        ErrorCode::OffsetOutOfRange => {
            let query = [(
                TopicPartition::new(id.topic.clone(), id.index),
                OffsetSpec::Earliest,
            )];
            let listed = Admin::new(cluster)
                .list_offsets(Isolation::ReadUncommitted, &query)
                .await?;
            next_offset = listed
                .first()
                .and_then(|entry| entry.offset)
                .filter(|earliest| *earliest > probe_offset)
                .ok_or_else(|| diverged_before(end))?;
        }
        ErrorCode::None if removed_max_timestamp.is_some() => {
            let bytes = response
                .records
                .and_then(|records| records.to_bytes())
                .unwrap_or_default();
            let is_later = |header: BatchHeader| {
                header.base_offset < end && Some(header.max_timestamp.0) > removed_max_timestamp
            };
            if response.high_watermark < end.0 {
                return Err(diverged_before(end));
            }

            if BatchHeader::parse(&bytes).is_ok_and(is_later) {
                return Err(FetchBlocker::Mismatch(format!(
                    "the source's record before offset {end} is newer than the one that was deleted here, as after a restore; if you have only raised the retention, resume with --skip-missing"
                )));
            }
        }
        ErrorCode::None => {
            if let Some(local_batch) = last_batch
                && !is_disabled_for_test("comparison")
            {
                let source_is_shorter = match cluster
                    .end_offset_for_epoch(&id.topic, id.index, local_batch.leader_epoch)
                    .await?
                {
                    Some(epoch_end) => epoch_end < end,
                    None => local_batch.leader_epoch > epoch,
                };
                let bytes = response
                    .records
                    .and_then(|records| records.to_bytes())
                    .unwrap_or_default();
                match BatchHeader::parse(&bytes) {
                    _ if source_is_shorter => return Err(diverged_before(end)),
                    Ok(source_batch) if !batches_match(&local_batch, &source_batch) => {
                        return Err(diverged_before(end));
                    }
                    Ok(_) => {}
                    Err(_) => {
                        return Err(FetchBlocker::Temporary(format!(
                            "the source has nothing at offset {probe_offset} yet"
                        )));
                    }
                }
            }
        }
        code => return Err(FetchBlocker::Temporary(describe_source_error(code))),
    }

    let has_open_transaction = last_stable < end;
    let tiered_range = worker
        .partition
        .remote_log()
        .filter(|tiered| tiered.start < tiered.end);
    let copied_ms = last_batch
        .map(|header| header.max_timestamp.0)
        .or(tiered_range.as_ref().map(|tiered| tiered.max_timestamp));
    let has_expired = next_offset > end && worker.is_explained_by_retention(copied_ms.unwrap_or(0));
    if has_expired {
        tracing::info!(topic = %id.topic, partition = id.index, from = end.0, to = next_offset.0,
            "the source's retention has passed the first copy, which goes on at the new start");
    }

    // A gap could hold the tombstone of a copied value, or the outcome of a copied transaction.
    let is_gap_safe = !has_open_transaction && worker.source_delete_retention_ms().is_none();
    let can_skip = worker.can_skip_gaps() || (has_expired && is_gap_safe);
    let has_nothing_yet =
        end.0 <= state.start && (state.synced_ms == 0 || worker.flags().is_initial_copy);
    let restarts_log = worker.is_repartition_topic()
        || (start == end && (has_nothing_yet || can_skip))
        || (has_expired && !is_gap_safe && tiered_range.is_none());

    match next_offset > end {
        true if restarts_log => Err(FetchBlocker::NeedsStep(MirrorStep::Start(next_offset.0))),
        // The producer's next marker would wrongly decide the open transaction.
        true if has_open_transaction => Err(FetchBlocker::Mismatch(format!(
            "the source has deleted the offsets {end} to {}, and so the outcome of a copied transaction; copy the topic anew",
            next_offset - 1
        ))),
        true if !can_skip => Err(FetchBlocker::Mismatch(format!(
            "the source has deleted the offsets {end} to {} before they were copied",
            next_offset - 1
        ))),
        _ => {
            if start == end {
                // An empty copy has no value whose tombstone could be missing.
                worker.last_empty_ms = worker.mirrors.internal_client.now_ms();
            }
            Ok(FetchCursor {
                source_node: node,
                connections,
                traffic: Traffic::classify(worker.last_append_at, worker.now()),
                source_epoch: epoch,
                fetch_offset: next_offset,
                log_end: end,
                required_high_watermark: Offset::ZERO,
            })
        }
    }
}

/// An upper bound for the timestamps of the mirrored records before offset `end`, for when none of
/// them is left on the local disk. A newer record at the source shows that its log was replaced.
///
/// The bound comes from tiered storage, or else from the topic's retention. `None` if there is
/// neither.
fn max_timestamp_of_removed(worker: &PartitionWorker, end: Offset) -> Option<i64> {
    if let Some(remote_log) = worker
        .partition
        .remote_log()
        .filter(|tiered| tiered.start < tiered.end && tiered.end == end.0)
    {
        return Some(remote_log.max_timestamp);
    }
    let config = worker.partition.config();
    let retention_ms = config.retention_ms?;
    // Then retention may not be what has removed the records.
    if !config.cleanup.delete || worker.can_skip_gaps() {
        return None;
    }
    // The records can be newer than the retention allows: it may have been shorter, or an operator
    // may have deleted them. But none is newer than the last time at which the copy was in sync.
    Some(
        worker
            .mirrors
            .internal_client
            .now_ms()
            .saturating_sub_unsigned(retention_ms)
            .max(worker.synced_ms()),
    )
}

/// Whether `source` can be the source cluster's batch at the last offset of the copied batch
/// `local`. Compaction or another cleanup may have rewritten either, which changes its CRC, or
/// removed the source's batch.
fn batches_match(local: &BatchHeader, source: &BatchHeader) -> bool {
    let identity = |header: &BatchHeader| {
        (
            header.base_offset,
            header.last_offset_delta,
            header.leader_epoch,
            header.producer_id,
            header.base_sequence,
        )
    };
    let is_cleaned = |header: &BatchHeader| {
        header.record_count <= header.last_offset_delta || header.attributes.has_delete_horizon()
    };
    source.base_offset > local.last_offset()
        || (identity(local) == identity(source)
            && (local.crc == source.crc || is_cleaned(local) || is_cleaned(source)))
}

#[cfg(test)]
mod tests {
    use records::{BatchBuilder, Codec, Timestamp};

    use super::*;

    #[test]
    fn only_a_rewrite_explains_another_checksum() {
        let mut batch = BatchBuilder::new(Codec::None);
        batch
            .push(Timestamp(1), None, None, &[])
            .push(Timestamp(1), None, None, &[]);
        let whole = BatchHeader::parse(&batch.build().unwrap()).unwrap();
        let other = |record_count, crc| BatchHeader {
            crc,
            record_count,
            ..whole
        };
        assert!(!batches_match(&whole, &other(2, 1)));
        assert!(
            batches_match(&other(1, 1), &other(1, 2)),
            "each cluster writes its own bytes"
        );
        assert!(
            batches_match(&whole, &other(0, 2)),
            "the source has freed the records"
        );
    }
}
