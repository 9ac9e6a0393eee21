//! Replays a partition into a state machine.

use std::sync::Arc;

use log::{ReadError, Unthrottled};
use records::{Batch, EndTxnMarker, Offset, batches};
use replication::Partition;

use super::machine::Machine;

/// Bytes read at a time.
const CHUNK_BYTES: usize = 1024 * 1024;

/// The records are small, so a batch that decompresses to more than this is damaged.
const BATCH_BYTES_MAX: usize = 64 * 1024 * 1024;

/// How long to wait before damaged records are read again.
const REPAIR_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(100);

/// Builds a coordinator's state machine by replaying its partition from the log start. Returns the
/// machine and the log end offset.
///
/// Waits for damaged records while another replica may repair them, and skips those that are lost.
pub(super) fn replay<M: Machine>(
    partition: &Arc<Partition>,
    config: M::Config,
) -> Result<(M, Offset), String> {
    let log = partition.log().map_err(|error| error.to_string())?;
    let mut machine = M::create(config.clone());
    let mut offset = log.log_start();
    let end = log.log_end();
    while offset < end {
        let damages_before = log.damaged_ranges();
        // Scans the log for damage, and returns whether more is quarantined now, by whomever. The
        // next read then waits for its repair or skips it.
        let scrub_finds_damage = || {
            let _ = log.scrub(&Unthrottled);
            log.damaged_ranges() != damages_before
        };

        let slice = match log.read(offset, end, CHUNK_BYTES) {
            Ok(slice) => slice,
            // `report_damage` returns true if a repair from another replica is worth waiting for.
            Err(error) if error.is_damage() && partition.report_damage() => {
                if !partition.is_leader() || log.is_closed() {
                    return Err(error.to_string());
                }
                // Keeps the log from being closed as idle meanwhile.
                log.touch();
                env::thread::pause(REPAIR_POLL_INTERVAL);
                continue;
            }
            // A replica that is copied anew no longer waits for a repair, but nothing is lost.
            Err(error) if !partition.is_leader() => return Err(error.to_string()),
            Err(ReadError::Quarantined { damage, .. }) => {
                log_lost_records::<M>(partition, damage.start_offset..damage.end_offset);
                machine.skip_damaged(damage.end_offset.0 - damage.start_offset.0);
                offset = damage.end_offset;
                continue;
            }
            // Records were deleted meanwhile, and with them perhaps a tombstone for what has been
            // replayed.
            Err(ReadError::OutOfRange { log_start, .. }) if offset < log_start => {
                return replay(partition, config);
            }
            Err(error) if error.is_damage() && scrub_finds_damage() => continue,
            Err(error) => return Err(error.to_string()),
        };

        let bytes = slice.load().map_err(|error| error.to_string())?;
        if bytes.is_empty() {
            return Err(format!(
                "nothing can be read at offset {offset}, below the log end {end}"
            ));
        }

        for batch in batches(&bytes) {
            let batch = batch.map_err(|error| error.to_string())?;
            offset = batch.header.next_offset();
            let producer = batch.header.producer_id;
            if batch.header.attributes.is_control() {
                if let Some((producer, marker)) = producer.zip(parse_end_marker(&batch)) {
                    machine.end_transaction(producer, marker.committed);
                }
                continue;
            }

            let producer = if batch.header.attributes.is_transactional() {
                producer
            } else {
                None
            };
            let unpacked = batch
                .uncompressed_records(BATCH_BYTES_MAX)
                .map_err(|error| format!("batch at {}: {error}", batch.header.base_offset))?;
            for record in batch.records(&unpacked) {
                let record = record
                    .map_err(|error| format!("batch at {}: {error}", batch.header.base_offset))?;
                if let Some(key) = record.key {
                    machine.replay(key, record.value, producer);
                }
            }
        }
    }
    Ok((machine, end))
}

/// Logs damaged records that the replay skips. Their changes are lost: a group gets its previous
/// committed offsets, for example.
fn log_lost_records<M: Machine>(partition: &Partition, offsets: std::ops::Range<Offset>) {
    tracing::error!(
        topic = M::TOPIC, partition = partition.id().index,
        first = %offsets.start, end = %offsets.end,
        "records of a coordinator are damaged: what they changed is as it was before"
    );
}

/// The end marker in a control batch. `None` if compaction has emptied the batch.
fn parse_end_marker(batch: &Batch<'_>) -> Option<EndTxnMarker> {
    let record = batch.records(batch.record_section()).next()?.ok()?;
    EndTxnMarker::parse(&record).ok()
}
