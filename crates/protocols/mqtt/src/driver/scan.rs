//! Passes the records of one mapped partition to the shards that this node leads.
//!
//! It reads from the offset of the slowest shard. Only new subscriptions wait for it, so it pauses
//! to read in larger batches.

use std::sync::Arc;
use std::time::Duration;

use env::clock::{sleep, timeout};
use gateway::following::{EpochBoundary, ReadOutcome};
use gateway::limits::RETRY_BACKOFF;
use gateway::{PartitionId, Position, Response, Result, StoredRecord};
use tokio::sync::watch;

use super::client::ShardClient;
use super::fanout::MAPPING_GRACE_MS;
use super::mapping::{self, MappedPartition};
use crate::limits::MAINTENANCE_PERIOD;
use crate::machine::{Retainable, RetainedMessage, ScanStart, ScannedRecord};
use crate::metrics::Dropped;
use crate::{legacy, record};

/// The pause after a read that has reached the end of the log.
const LINGER: Duration = Duration::from_millis(50);
/// A read with fewer bytes has probably reached the end of the log.
const FULL_READ_BYTES: usize = 16 << 10;
const FETCH_WAIT: Duration = Duration::from_secs(5);
/// A new shard begins this far in the past, because the mapped topic may be that much older than
/// the shard's first leader.
const FIRST_LOOK_BACK_MS: i64 = 300_000;

/// What the shards need next from the scan. An earlier variant is more urgent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ScanAction {
    /// A shard has offsets of this leader epoch, which the log may have lost by truncation.
    CheckTruncation(i32),
    /// A shard has not scanned the partition yet.
    Start(ScanStart),
    ReadFrom(i64),
    Nothing,
}

/// Reads a partition, and passes its records to the session shards that this node leads, which
/// store retained messages and index the matches of filters. Ends when no MQTT topic prefix is
/// mapped to the partition any more.
pub(crate) async fn run(shard_client: Arc<ShardClient>, partition: PartitionId) {
    let mut scan_requests = shard_client.scan_requested.subscribe();
    while let Some(mapped) = mapping::find(shard_client.node(), partition) {
        match scan_once(&shard_client, &mapped, &mut scan_requests).await {
            Ok(pause) if pause.is_zero() => tokio::task::yield_now().await,
            Ok(pause) => _ = timeout(pause, scan_requests.changed()).await,
            Err(error) => {
                tracing::debug!(
                    error = error.message,
                    "cannot scan a partition for MQTT; trying again"
                );
                sleep(RETRY_BACKOFF).await;
            }
        }
    }
}

/// Decides what to do next to feed a partition's records to this node's session shards. Each shard
/// needs a check for a log truncation, a start offset, or a read. The most urgent need wins, and
/// among reads the lowest offset.
///
/// It also moves each shard to the latest leader epoch in which its offsets are still valid.
fn next_action(
    shard_client: &ShardClient,
    MappedPartition { id, mapping }: &MappedPartition,
) -> ScanAction {
    let mut need = ScanAction::Nothing;
    shard_client.local_shards.update_all(|shard, _, _| {
        if shard.epoch(*id).is_none()
            && shard.next_scan_offset(*id).is_some()
            && let Some(epoch) = legacy::offset_epoch(shard_client.node(), *id)
        {
            shard.set_epoch(*id, epoch);
        }
        let last_seen_epoch = shard
            .epoch(*id)
            .unwrap_or_else(|| shard_client.leader_epoch(*id));
        need = need.min(
            match (
                shard.next_scan_offset(*id),
                shard_client.latest_valid_epoch(*id, last_seen_epoch),
            ) {
                (None, _) => ScanAction::Start(shard.scan_start(&mapping.topic)),
                (Some(_), None) => ScanAction::CheckTruncation(last_seen_epoch),
                (Some(from), Some(epoch)) => {
                    shard.set_epoch(*id, epoch);
                    ScanAction::ReadFrom(from)
                }
            },
        );
    });
    need
}

/// Serves the most urgent [`ScanAction`]: rewinds shards, gives them a start offset, or reads
/// records for them. Returns how long to pause.
async fn scan_once(
    shard_client: &ShardClient,
    mapped: &MappedPartition,
    scan_requests: &mut watch::Receiver<()>,
) -> Result<Duration> {
    let id = mapped.id;
    let epoch = shard_client.leader_epoch(id);
    let from = match next_action(shard_client, mapped) {
        ScanAction::CheckTruncation(last_seen_epoch) => {
            let EpochBoundary {
                end_offset: end,
                epoch,
            } = shard_client
                .end_offset_for_epoch(mapped.id, last_seen_epoch)
                .await?;
            shard_client.local_shards.update_all(|shard, _, changes| {
                if shard.epoch(id) == Some(last_seen_epoch) {
                    shard.rewind(id, end, epoch, changes);
                }
            });
            return Ok(Duration::ZERO);
        }
        ScanAction::Nothing => return Ok(MAINTENANCE_PERIOD),
        ScanAction::ReadFrom(from) => from,
        ScanAction::Start(scan_start) => {
            let offset_for_time =
                |time_ms| shard_client.resolve_offset(mapped.id, Position::Time(time_ms));
            let start = match scan_start {
                ScanStart::Unknown => {
                    offset_for_time(shard_client.now_ms() - FIRST_LOOK_BACK_MS).await?
                }
                ScanStart::Since(checked_ms) => {
                    offset_for_time(checked_ms - MAPPING_GRACE_MS).await?
                }
                ScanStart::Start => 0,
            };
            shard_client.local_shards.update_all(|shard, _, changes| {
                // A shard that needs all records must not get a start that was found by time, nor
                // the reverse. A later step serves it.
                let is_same_kind = (shard.scan_start(&mapped.mapping.topic) == ScanStart::Start)
                    == (scan_start == ScanStart::Start);
                if is_same_kind && shard.next_scan_offset(id).is_none() {
                    shard.set_epoch(id, epoch);
                    shard.start_scan(id, start, changes);
                }
            });
            shard_client.scan_advanced.send_replace(());
            return Ok(Duration::ZERO);
        }
    };

    let new_shard = async {
        while scan_requests.changed().await.is_ok()
            && next_action(shard_client, mapped) == ScanAction::ReadFrom(from)
        {}
    };
    let response = tokio::select! {
            response = shard_client.read_at_position(mapped.id, (from, epoch), FETCH_WAIT) => response?,
    () = new_shard => return Ok(Duration::ZERO),
    };
    let ReadOutcome::Records(response, _) = response else {
        return Ok(Duration::ZERO);
    };

    // The topic mapping may have changed during the wait.
    if let Some(mapped) = mapping::find(shard_client.node(), id) {
        apply_to_shards(shard_client, &mapped, from, &response);
    }
    shard_client.scan_advanced.send_replace(());
    let bytes: usize = response
        .messages
        .iter()
        .map(|stored| stored.record.len())
        .sum();
    Ok(if bytes < FULL_READ_BYTES {
        LINGER
    } else {
        Duration::ZERO
    })
}

/// Passes the records that were read from offset `from` to all shards of this node, and reports
/// what is dropped or not retained.
fn apply_to_shards(
    shard_client: &ShardClient,
    mapped: &MappedPartition,
    from: i64,
    response: &Response,
) {
    let topic = &*mapped.mapping.topic;
    let id = mapped.id;
    let mut not_retained_count = 0;
    // `is_early` says that retention has deleted the records at `from`.
    if response.is_early && from > 0 {
        Dropped::Overtaken.count();
        tracing::warn!(
            topic,
            from,
            to = response.offset,
            "records were deleted before MQTT saw them; none of them is retained"
        );
    }

    let records: Vec<_> = response
        .messages
        .iter()
        .map(|stored| scanned_record(shard_client, mapped, stored))
        .collect();
    shard_client
        .local_shards
        .update_all(|shard, context, changes| {
            // This shard was loaded during the read, and has to be rewound first.
            if shard
                .epoch(id)
                .is_some_and(|epoch| shard_client.latest_valid_epoch(id, epoch).is_none())
            {
                return;
            }
            // The log now ends before `from`, so move the shard's scan back.
            if response.offset < from && shard.next_scan_offset(id).is_some() {
                shard.start_scan(id, response.offset, changes);
            }
            mapping::report_dropped(
                shard_client.node(),
                id,
                shard.set_prefix(id, &mapped.mapping.prefix, changes),
            );
            not_retained_count += shard.apply_records(
                id,
                &(from..response.offset),
                &records,
                context.shard_index,
                context.limits,
                changes,
            );
        });

    for _ in 0..not_retained_count {
        Dropped::NotRetained.count();
        let limit = format_args!(
            "a message in {topic} is not retained: mqtt.max.retained.bytes, or its share of that, is used up"
        );
        broker::refusals::record_limit_hit("mqtt", &limit);
    }
}

/// Converts a stored record for the session shards: its offset and its MQTT topic. A record with
/// the retain flag also gets its message, and the index of the shard that retains it.
fn scanned_record<'a>(
    shard_client: &ShardClient,
    MappedPartition { id, mapping }: &'a MappedPartition,
    stored: &'a StoredRecord,
) -> ScannedRecord<'a> {
    let record = gateway::stored::parse_record(&stored.record);
    let &StoredRecord {
        offset, timestamp, ..
    } = stored;
    let name = record::mqtt_topic_of(mapping, &record);
    let shard = record::is_retained(&record)
        .then(|| shard_client.shard_of(&name).ok())
        .flatten();
    let retained = shard.map(|shard| {
        let message = record::message_of(&name, &record, &stored.record);
        // The MQTT topic may be mapped to another Kafka topic by now. Timestamp 0 keeps this old
        // record from replacing a retained message from there.
        let is_current_mapping =
            shard_client.node().config().mqtt.rule_for(&name).topic == mapping.topic;
        let timestamp = if is_current_mapping { timestamp } else { 0 };
        let retained = RetainedMessage {
            partition: *id,
            offset,
            timestamp,
            message,
            topic: Some(mapping.topic.clone()),
        };
        Box::new(Retainable {
            shard,
            retained,
            now_ms: shard_client.message_timestamp_ms(),
        })
    });
    ScannedRecord {
        offset,
        name,
        retainable: retained,
    }
}
