//! Replays a partition into a state machine.

use std::sync::Arc;

use log::{FullSpeed, ReadError};
use records::{Batch, EndTxnMarker, Offset, batches};
use replication::Partition;

use super::machine::Machine;

/// Bytes read at a time.
const CHUNK_BYTES: usize = 1024 * 1024;

/// The records are small, so a batch that decompresses to more than this is damaged.
const BATCH_BYTES_MAX: usize = 64 * 1024 * 1024;

/// How long to wait before damaged records are read again.
const REPAIRED_AFTER: std::time::Duration = std::time::Duration::from_millis(100);

/// Replays the log. Returns the state machine and the log end.
pub(super) fn replay<M: Machine>(
    partition: &Arc<Partition>,
    config: M::Config,
) -> Result<(M, Offset), String> {
    let log = partition.log().map_err(|error| error.to_string())?;
    let mut machine = M::create(config.clone());
    let mut at = log.log_start();
    let end = log.log_end();
    while at < end {
        let known = log.damages();
        // Once the damage is quarantined, by whomever, the next read waits for its repair or skips it.
        let finds_damage = || {
            let _ = log.scrub(&FullSpeed);
            log.damages() != known
        };

        let slice = match log.read(at, end, CHUNK_BYTES, true) {
            Ok(slice) => slice,
            Err(error) if error.is_damage() && partition.report_damage() => {
                if !partition.is_leader() || log.is_closed() {
                    return Err(error.to_string());
                }
                log.touch();
                env::thread::rest(REPAIRED_AFTER);
                continue;
            }
            Err(ReadError::Quarantined { damage, .. }) => {
                report_loss::<M>(partition, damage.first..damage.end);
                machine.skip(damage.end.0 - damage.first.0);
                at = damage.end;
                continue;
            }
            // Records were deleted meanwhile, and with them perhaps a tombstone for what has been replayed.
            Err(ReadError::OutOfRange { log_start, .. }) if at < log_start => {
                return replay(partition, config);
            }
            Err(error) if error.is_damage() && finds_damage() => continue,
            Err(error) => return Err(error.to_string()),
        };

        let bytes = slice.load().map_err(|error| error.to_string())?;
        if bytes.is_empty() {
            return Err(format!("nothing can be read at offset {at}, below the log end {end}"));
        }

        for batch in batches(&bytes) {
            let batch = batch.map_err(|error| error.to_string())?;
            at = batch.header.next_offset();
            let producer = batch.header.producer_id;
            if batch.header.attributes.is_control() {
                if let Some((producer, marker)) = producer.zip(marker(&batch)) {
                    machine.end_transaction(producer, marker.committed);
                }
                continue;
            }

            let producer = if batch.header.attributes.is_transactional() { producer } else { None };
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

/// Logs damaged records that the replay skips. Their changes are lost: a group gets its previous committed offsets, for example, as the
/// guide says.
fn report_loss<M: Machine>(partition: &Partition, offsets: std::ops::Range<Offset>) {
    tracing::error!(
        topic = M::TOPIC, partition = partition.id().index,
        first = %offsets.start, end = %offsets.end,
        "records of a coordinator are damaged: what they changed is as it was before"
    );
}

/// The end marker in a control batch. `None` if compaction has emptied the batch.
fn marker(batch: &Batch<'_>) -> Option<EndTxnMarker> {
    let record = batch.records(batch.record_section()).next()?.ok()?;
    EndTxnMarker::parse(&record).ok()
}
