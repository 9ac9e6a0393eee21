//! Shows the records of one mapped partition to the shards that this node leads.
//!
//! It reads from the offset of the slowest shard. Only new subscriptions wait for it, so it pauses to read in larger batches.

use std::sync::Arc;
use std::time::Duration;

use env::clock::{sleep, timeout};
use gateway::following::{EpochBoundary, FollowOutcome};
use gateway::limits::RETRY_PAUSE;
use gateway::{PartitionId, Position, Response, Result, Stored};
use tokio::sync::watch;

use super::client::ShardClient;
use super::fanout::SLACK_MS;
use super::mapping::{self, MappedPartition};
use crate::limits::PATROL_PERIOD;
use crate::machine::{Retainable, RetainedMessage, ScanStart, ScannedRecord};
use crate::metrics::Dropped;
use crate::record;

/// The pause after a read that has reached the end of the log.
const GATHERING: Duration = Duration::from_millis(50);
/// A read with fewer bytes has probably reached the end of the log.
const FULL_READ_BYTES: usize = 16 << 10;
const READ_WAIT: Duration = Duration::from_secs(5);
/// A new shard begins this far in the past, because the mapped topic may be that much older than the shard's first leader.
const FIRST_LOOK_BACK_MS: i64 = 300_000;

/// What the shards need next from the scan. An earlier variant is more urgent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ScanNeed {
    /// A shard has offsets of this leader epoch, which the log may have lost by truncation.
    Cut(i32),
    /// A shard has not scanned the partition yet.
    Start(ScanStart),
    From(i64),
    Nothing,
}

/// Scans a partition for the shards of this node, until it is no longer mapped.
pub(crate) async fn run(remote: Arc<ShardClient>, partition: PartitionId) {
    let mut wanted = remote.scan_wanted.subscribe();
    while let Some(mapped) = mapping::find(remote.node(), partition) {
        match step(&remote, &mapped, &mut wanted).await {
            Ok(pause) if pause.is_zero() => tokio::task::yield_now().await,
            Ok(pause) => _ = timeout(pause, wanted.changed()).await,
            Err(error) => {
                tracing::debug!(
                    error = error.message,
                    "cannot scan a partition for MQTT; trying again"
                );
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

/// The most urgent need of this node's shards in a partition. It also updates the leader epochs of their offsets.
fn need(remote: &ShardClient, MappedPartition { id, rule }: &MappedPartition) -> ScanNeed {
    let mut need = ScanNeed::Nothing;
    remote.sessions.change(|shard, _, _| {
        if shard.epoch(*id).is_none()
            && shard.scanned(*id).is_some()
            && let Some(epoch) = mapping::undated_epoch(remote.node(), *id)
        {
            shard.date(*id, epoch);
        }
        let known_epoch = shard.epoch(*id).unwrap_or_else(|| remote.epoch(*id));
        need = need.min(match (shard.scanned(*id), remote.renew(*id, known_epoch)) {
            (None, _) => ScanNeed::Start(shard.beginning(&rule.topic)),
            (Some(_), None) => ScanNeed::Cut(known_epoch),
            (Some(from), Some(epoch)) => {
                shard.date(*id, epoch);
                ScanNeed::From(from)
            }
        });
    });
    need
}

/// Serves the most urgent [`ScanNeed`]: rewinds shards, gives them a start offset, or reads records for them. Returns how long to pause.
async fn step(
    remote: &ShardClient,
    mapped: &MappedPartition,
    wanted: &mut watch::Receiver<()>,
) -> Result<Duration> {
    let id = mapped.id;
    let epoch = remote.epoch(id);
    let from = match need(remote, mapped) {
        ScanNeed::Cut(known_epoch) => {
            let EpochBoundary { end, epoch } = remote.cut(mapped.id, known_epoch).await?;
            remote.sessions.change(|shard, _, changes| {
                if shard.epoch(id) == Some(known_epoch) {
                    shard.rewind(id, end, epoch, changes);
                }
            });
            return Ok(Duration::ZERO);
        }
        ScanNeed::Nothing => return Ok(PATROL_PERIOD),
        ScanNeed::From(from) => from,
        ScanNeed::Start(beginning) => {
            let since = |time_ms| remote.locate(mapped.id, Position::Time(time_ms));
            let start = match beginning {
                ScanStart::Unknown => since(remote.now_ms() - FIRST_LOOK_BACK_MS).await?,
                ScanStart::Since(checked_ms) => since(checked_ms - SLACK_MS).await?,
                ScanStart::Start => 0,
            };
            remote.sessions.change(|shard, _, changes| {
                // A shard that needs all records must not get a start that was found by time, nor the reverse. A later step serves it.
                let fits = (shard.beginning(&mapped.rule.topic) == ScanStart::Start)
                    == (beginning == ScanStart::Start);
                if fits && shard.scanned(id).is_none() {
                    shard.date(id, epoch);
                    shard.start(id, start, changes);
                }
            });
            remote.scan_moved.send_replace(());
            return Ok(Duration::ZERO);
        }
    };

    let new_shard = async {
        while wanted.changed().await.is_ok() && need(remote, mapped) == ScanNeed::From(from) {}
    };
    let read = tokio::select! {
            read = remote.follow(mapped.id, (from, epoch), READ_WAIT) => read?,
    () = new_shard => return Ok(Duration::ZERO),
    };
    let FollowOutcome::Records(read, _) = read else { return Ok(Duration::ZERO) };

    // The rule may have changed during the wait.
    if let Some(mapped) = mapping::find(remote.node(), id) {
        absorb(remote, &mapped, from, &read);
    }
    remote.scan_moved.send_replace(());
    let bytes: usize = read.messages.iter().map(|it| it.record.len()).sum();
    Ok(if bytes < FULL_READ_BYTES { GATHERING } else { Duration::ZERO })
}

/// Passes the records that were read from offset `from` to all shards of this node, and reports what is dropped or not retained.
fn absorb(remote: &ShardClient, mapped: &MappedPartition, from: i64, read: &Response) {
    let topic = &*mapped.rule.topic;
    let id = mapped.id;
    let mut unretained = 0;
    if read.is_early && from > 0 {
        Dropped::Overtaken.count();
        tracing::warn!(
            topic,
            from,
            to = read.offset,
            "records were deleted before MQTT saw them; none of them is retained"
        );
    }

    let records: Vec<_> =
        read.messages.iter().map(|it| scanned_record(remote, mapped, it)).collect();
    remote.sessions.change(|shard, turn, changes| {
        // This shard was loaded during the read, and has to be rewound first.
        if shard.epoch(id).is_some_and(|it| remote.renew(id, it).is_none()) {
            return;
        }
        if read.offset < from && shard.scanned(id).is_some() {
            shard.start(id, read.offset, changes);
        }
        mapping::report_loss(remote.node(), id, shard.rename(id, &mapped.rule.prefix, changes));
        unretained +=
            shard.absorb(id, &(from..read.offset), &records, turn.number, turn.limits, changes);
    });

    for _ in 0..unretained {
        Dropped::NotRetained.count();
        let limit = format_args!(
            "a message in {topic} is not retained: mqtt.max.retained.bytes, or its share of that, is used up"
        );
        broker::refusals::note("mqtt", &limit);
    }
}

/// Converts a stored record for the shards: its MQTT topic name, and its message if it has the retain flag.
fn scanned_record<'a>(
    remote: &ShardClient,
    MappedPartition { id, rule }: &'a MappedPartition,
    stored: &'a Stored,
) -> ScannedRecord<'a> {
    let record = gateway::stored::parse(&stored.record);
    let &Stored { offset, timestamp, .. } = stored;
    let name = record::name_of(rule, &record);
    let shard = record::is_retained(&record).then(|| remote.shard_of(&name).ok()).flatten();
    let kept = shard.map(|shard| {
        let message = record::message_of(&name, &record, &stored.record);
        // If a mapping with a longer prefix now sends this name to another topic, this old record must not replace the messages there.
        let is_own = remote.node().config().mqtt.rule_for(&name).topic == rule.topic;
        let timestamp = if is_own { timestamp } else { 0 };
        let kept = RetainedMessage {
            partition: *id,
            offset,
            timestamp,
            message,
            topic: Some(rule.topic.clone()),
        };
        Box::new(Retainable { shard, kept, now_ms: remote.stamp_ms() })
    });
    ScannedRecord { offset, name, kept }
}
