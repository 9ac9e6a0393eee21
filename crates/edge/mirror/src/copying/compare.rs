//! Finds the leader at the source, and checks that the copy is the beginning of its log.
//!
//! A restored source can use an epoch again, so the last batch is compared too. If that batch has left the disk, only timestamps are compared.

use std::sync::Arc;
use std::time::Duration;

use broker::Partition;
use client::{Admin, ClientError, Isolation, OffsetSpec, TopicPartition};
use metadata::mirrors::Step;
use records::{BatchHeader, Offset};
use wire::ErrorCode;

use super::lane::{Lane, Route};
use super::link::{self, Link, refused};
use crate::planted::is_off;

/// Why a lane cannot fetch from its source yet.
pub(super) enum Obstacle {
    /// A failure that may end by itself.
    Temporary(String),
    /// The copy does not match the source's log.
    Mismatch(String),
    /// The metadata has to change first.
    Step(Step),
}

impl From<ClientError> for Obstacle {
    fn from(error: ClientError) -> Obstacle {
        match error {
            ClientError::UnknownTopic { .. } => {
                Obstacle::Mismatch("the source has deleted the topic".to_owned())
            }
            _ => Obstacle::Temporary(error.to_string()),
        }
    }
}

/// The ends of a log, and its last batch.
pub(super) struct Tail {
    pub(super) start: Offset,
    pub(super) end: Offset,
    pub(super) last: Option<BatchHeader>,
    /// Where the oldest open transaction begins, or else the end.
    pub(super) stable: Offset,
}

impl Tail {
    /// Reads the bounds of the lane's local log, and the header of its last batch. An empty log at rest is not opened.
    pub(super) async fn of(lane: &Lane) -> Result<Tail, String> {
        let read = |partition: Arc<Partition>| {
            if let Some((start, end)) =
                partition.at_rest().filter(|it| it.0 == it.1 && partition.own_end() == it.1)
            {
                return Ok(Tail { start, end, last: None, stable: end });
            }

            let log = partition.log()?;
            let start = log.log_start();
            let end = log.log_end();
            let last = if start < end {
                let at_least_one = true;
                Some(BatchHeader::parse(&log.read(end - 1, end, 0, at_least_one)?.load()?)?)
            } else {
                None
            };
            Ok::<_, Box<dyn std::error::Error + Send + Sync>>(Tail {
                start: partition.log_start(),
                end,
                last,
                stable: log.last_stable(end),
            })
        };
        let partition = lane.partition.clone();
        let tail = lane.mirrors.remote.replicas.cold_reads.run(move || read(partition)).await;
        tail.map_err(|it| it.to_string())?.map_err(|it| format!("the copy cannot be read: {it}"))
    }
}

fn diverged(end: Offset) -> Obstacle {
    Obstacle::Mismatch(format!(
        "the source has lost or replaced records before offset {end}, as after an unclean election or a restore"
    ))
}

/// Finds the source's leader of the lane's partition, and checks that the copy is a prefix of its log. Returns where to fetch next.
///
/// If the source has deleted offsets that the copy lacks, decides whether to skip them, to begin anew, or to stop.
#[env::boxed]
pub(super) async fn route(
    lane: &mut Lane,
    link: &Link,
    cluster_id: &str,
) -> Result<Route, Obstacle> {
    let cluster = &link.source.cluster;
    let id = lane.partition.id().clone();
    let (mirrored, known) =
        lane.known.clone().ok_or(Obstacle::Temporary("the leader has changed".to_owned()))?;
    let Tail { start, end, last, stable } = Tail::of(lane).await.map_err(Obstacle::Temporary)?;
    lane.progress.newest_ms = last.map(|it| it.max_timestamp.0).filter(|it| *it > 0);

    let topic = cluster.topic(&id.topic).await;
    link.source.expect(cluster_id).map_err(Obstacle::Temporary)?;
    let topic = topic?;
    let theirs = topic.partition(id.index).filter(|_| mirrored.is_of(topic.id.unwrap_or_default()));
    let theirs = theirs.ok_or(Obstacle::Mismatch(
        "the source has deleted the topic, and created another with its name".to_owned(),
    ))?;
    let node = theirs.leader.ok_or(Obstacle::Temporary("the source has no leader".to_owned()))?;
    let epoch = theirs
        .leader_epoch
        .ok_or(Obstacle::Temporary("the source tells no leader epoch".to_owned()))?;

    if epoch >= lane.epoch && !is_off("epochs") {
        return Err(Obstacle::Step(Step::Pass(epoch.0)));
    }

    // Connect before the comparison, so that a restart of the source after the comparison ends this connection.
    let connection = link.fetching.node(node).await?;
    let newest_ms = newest_gone(lane, end).filter(|_| last.is_none() && end.0 > known.start);
    let at = if last.is_some() || newest_ms.is_some() { end - 1 } else { end };
    let probing =
        link::fetch(&cluster.node(node).await?, &[(lane, epoch, at)], 1, Duration::ZERO).await;
    let answer = probing.map_err(Obstacle::Temporary)?.0.pop().flatten();
    let answer =
        answer.ok_or(Obstacle::Temporary("the source leaves the partition out".to_owned()))?;

    let mut next = end;
    match ErrorCode::from_wire(answer.error_code) {
        ErrorCode::OffsetOutOfRange => {
            let wanted = [(TopicPartition::new(id.topic.clone(), id.index), OffsetSpec::Earliest)];
            let listed =
                Admin::new(cluster).list_offsets(Isolation::ReadUncommitted, &wanted).await?;
            next = listed
                .first()
                .and_then(|it| it.offset)
                .filter(|it| *it > at)
                .ok_or_else(|| diverged(end))?;
        }
        ErrorCode::None if newest_ms.is_some() => {
            let bytes = answer.records.and_then(|it| it.to_bytes()).unwrap_or_default();
            let is_later =
                |it: BatchHeader| it.base_offset < end && Some(it.max_timestamp.0) > newest_ms;
            if answer.high_watermark < end.0 {
                return Err(diverged(end));
            }

            if BatchHeader::parse(&bytes).is_ok_and(is_later) {
                return Err(Obstacle::Mismatch(format!(
                    "the source's record before offset {end} is newer than the one that was deleted here, as after a restore; if you have only raised the retention, resume with --skip-missing"
                )));
            }
        }
        ErrorCode::None => {
            if let Some(ours) = last
                && !is_off("comparison")
            {
                let is_short =
                    match cluster.end_of_epoch(&id.topic, id.index, ours.leader_epoch).await? {
                        Some(theirs) => theirs < end,
                        None => ours.leader_epoch > epoch,
                    };
                let bytes = answer.records.and_then(|it| it.to_bytes()).unwrap_or_default();
                match BatchHeader::parse(&bytes) {
                    _ if is_short => return Err(diverged(end)),
                    Ok(theirs) if !follows(&ours, &theirs) => {
                        return Err(diverged(end));
                    }
                    Ok(_) => {}
                    Err(_) => {
                        return Err(Obstacle::Temporary(format!(
                            "the source has nothing at offset {at} yet"
                        )));
                    }
                }
            }
        }
        code => return Err(Obstacle::Temporary(refused(code))),
    }

    let has_open_transaction = stable < end;
    let in_bucket = lane.partition.remote().filter(|it| it.start < it.end);
    let copied_ms =
        last.map(|it| it.max_timestamp.0).or(in_bucket.as_ref().map(|it| it.max_timestamp));
    let has_expired = next > end && lane.has_expired(copied_ms.unwrap_or(0));
    if has_expired {
        tracing::info!(topic = %id.topic, partition = id.index, from = end.0, to = next.0,
            "the source's retention has passed the first copy, which goes on at the new start");
    }

    // A gap could hold the tombstone of a copied value, or the outcome of a copied transaction.
    let takes_gap = !has_open_transaction && lane.tombstones_ms().is_none();
    let may_skip = lane.may_skip() || (has_expired && takes_gap);
    let has_nothing_yet =
        end.0 <= known.start && (known.synced_ms == 0 || lane.marks().is_first_copy);
    let begins_anew = lane.is_repartition()
        || (start == end && (has_nothing_yet || may_skip))
        || (has_expired && !takes_gap && in_bucket.is_none());

    match next > end {
        true if begins_anew => Err(Obstacle::Step(Step::Start(next.0))),
        // The producer's next marker would wrongly decide the open transaction.
        true if has_open_transaction => Err(Obstacle::Mismatch(format!(
            "the source has deleted the offsets {end} to {}, and so the outcome of a copied transaction; copy the topic anew",
            next - 1
        ))),
        true if !may_skip => Err(Obstacle::Mismatch(format!(
            "the source has deleted the offsets {end} to {} before they were copied",
            next - 1
        ))),
        _ => {
            if start == end {
                // An empty copy has no value whose tombstone could be missing.
                lane.empty_ms = lane.mirrors.remote.now_ms();
            }
            Ok(Route { node, connection, epoch, next, end, awaited: Offset::ZERO })
        }
    }
}

/// The latest timestamp that the records before `end` can have had, if they have all left the disk.
fn newest_gone(lane: &Lane, end: Offset) -> Option<i64> {
    if let Some(remote) = lane.partition.remote().filter(|it| it.start < it.end && it.end == end.0)
    {
        return Some(remote.max_timestamp);
    }
    let config = lane.partition.config();
    let retention_ms = config.retention_ms?;
    if !config.cleanup.delete || lane.may_skip() {
        return None;
    }
    // The records can be newer if the retention was shorter, or if a trim before a reversal has deleted them.
    Some(lane.mirrors.remote.now_ms().saturating_sub_unsigned(retention_ms).max(lane.synced_ms()))
}

/// Whether `theirs` can be the source's batch at the last offset of `ours`. Compaction or freeing may have rewritten either, or removed theirs.
fn follows(ours: &BatchHeader, theirs: &BatchHeader) -> bool {
    let place = |it: &BatchHeader| {
        (it.base_offset, it.last_offset_delta, it.leader_epoch, it.producer_id, it.base_sequence)
    };
    let is_cleaned = |it: &BatchHeader| {
        it.record_count <= it.last_offset_delta || it.attributes.has_delete_horizon()
    };
    theirs.base_offset > ours.last_offset()
        || (place(ours) == place(theirs)
            && (ours.crc == theirs.crc || is_cleaned(ours) || is_cleaned(theirs)))
}

#[cfg(test)]
mod tests {
    use records::{BatchBuilder, Codec, Timestamp};

    use super::*;

    #[test]
    fn only_a_rewrite_explains_another_checksum() {
        let mut batch = BatchBuilder::new(Codec::None);
        batch.push(Timestamp(1), None, None, &[]).push(Timestamp(1), None, None, &[]);
        let whole = BatchHeader::parse(&batch.build().unwrap()).unwrap();
        let other = |record_count, crc| BatchHeader { crc, record_count, ..whole };
        assert!(!follows(&whole, &other(2, 1)));
        assert!(follows(&other(1, 1), &other(1, 2)), "each cluster writes its own bytes");
        assert!(follows(&whole, &other(0, 2)), "the source has freed the records");
    }
}
