//! Reads from a position that consists of an offset and a leader epoch.

use std::time::Duration;

use broker::{LogPosition, PositionValidation};
use records::{LeaderEpoch, Offset};
use tokio::sync::SemaphorePermit;

use crate::error::{Kind, Result, unavailable};
use crate::limits::{CALL_TIME_MAX, NODE_TIMEOUT};
use crate::peers::retry_while_unavailable;
use crate::remote::InternalClient;
use crate::request::{Position, Read, ReadSelection};
use crate::stored::{PartitionId, Response, StoredRecord, read_within_budget};

/// The offset at which a leader epoch ended. The log may have been truncated there.
#[derive(Clone, Copy, Debug)]
pub struct EpochBoundary {
    /// Offsets from that epoch are valid up to this one.
    pub end_offset: i64,
    /// The leader epoch that a consumer uses after it has rewound.
    pub epoch: i32,
}

/// The result of a read at a consumer's position.
pub enum ReadOutcome {
    /// The records, and the leader epoch of the next offset.
    Records(Response, i32),
    /// The log may have been truncated, so the consumer has to rewind.
    Truncated(EpochBoundary),
}

impl ReadOutcome {
    /// The records, if it has any.
    pub fn messages(&mut self) -> &mut [StoredRecord] {
        match self {
            ReadOutcome::Records(response, _) => &mut response.messages,
            ReadOutcome::Truncated(_) => &mut [],
        }
    }
}

impl InternalClient {
    /// [`InternalClient::offset_at`] for a partition with an id.
    #[env::boxed]
    pub async fn resolve_offset(&self, partition: PartitionId, position: Position) -> Result<i64> {
        self.offset_at(
            &self.topic_partition_of(partition)?,
            position,
            CALL_TIME_MAX,
        )
        .await
    }

    /// Acquires a permit for a lagging subscriber that reads the log by itself, from offset `from`.
    ///
    /// Reads from tiered storage have separate permits, so they do not delay reads from the local
    /// disk.
    pub async fn acquire_catch_up_permit(
        &self,
        partition: PartitionId,
        from: i64,
    ) -> Option<SemaphorePermit<'_>> {
        let is_in_remote_log = partition
            .in_image(&self.node().image())
            .is_some_and(|metadata| {
                metadata
                    .remote
                    .as_ref()
                    .is_some_and(|remote_log| from < remote_log.end)
            });
        let permits = if is_in_remote_log {
            &self.remote_read_permits
        } else {
            &self.local_read_permits
        };
        permits.acquire().await.ok()
    }

    /// Reads committed records from offset `from`, and waits up to `max_wait` for the first. The
    /// response's `offset` is the next one to read.
    #[env::boxed]
    pub async fn read(
        &self,
        partition: PartitionId,
        from: i64,
        max_wait: Duration,
    ) -> Result<Response> {
        self.call_leader(
            partition,
            &Read {
                partition,
                from,
                wait: max_wait,
                selection: None,
            },
            max_wait + NODE_TIMEOUT,
        )
        .await
    }

    /// Like [`InternalClient::read`], but the leader returns only the records of `selection`, and
    /// finds them through the key index. The response's `offset` says how far it has looked, so it
    /// can advance without any record.
    #[env::boxed]
    pub async fn read_filtered(
        &self,
        partition: PartitionId,
        from: i64,
        selection: ReadSelection,
        max_wait: Duration,
    ) -> Result<Response> {
        let request = Read {
            partition,
            from,
            wait: max_wait,
            selection: Some(selection),
        };
        self.call_leader(partition, &request, max_wait + NODE_TIMEOUT)
            .await
    }

    /// The partition's current leader epoch, which goes with any offset that is looked up now.
    #[must_use]
    pub fn leader_epoch(&self, partition: PartitionId) -> i32 {
        partition
            .in_image(&self.node().image())
            .map_or(0, |metadata| metadata.leader_epoch.0)
    }

    /// The newest leader epoch in which the offsets of `last_seen_epoch` are still valid.
    ///
    /// `None` if the log may have been truncated since, by an unclean election or because the topic
    /// is not synced. Only the leader knows where.
    #[must_use]
    pub fn latest_valid_epoch(&self, partition: PartitionId, last_seen_epoch: i32) -> Option<i32> {
        let current_epoch = self.leader_epoch(partition);
        let (topic, partition_index) = (partition.topic_id(), partition.number);
        let may_be_truncated = current_epoch > last_seen_epoch
            && self
                .replicas
                .may_be_truncated(topic, partition_index, LeaderEpoch(last_seen_epoch));
        (!may_be_truncated).then_some(current_epoch.max(last_seen_epoch))
    }

    /// Asks the leader at which offset `last_seen_epoch` ended.
    #[env::boxed]
    pub async fn end_offset_for_epoch(
        &self,
        partition: PartitionId,
        last_seen_epoch: i32,
    ) -> Result<EpochBoundary> {
        let (topic, epoch) = (partition.topic_id(), LeaderEpoch(last_seen_epoch));
        // Validating the largest offset of an epoch moves it back to the epoch's end.
        let end_of_epoch = LogPosition {
            topic,
            partition: partition.number,
            epoch,
            offset: Offset::MAX,
        };
        let LogPosition { offset, epoch, .. } =
            retry_while_unavailable(|| self.validate_position(end_of_epoch)).await?;
        Ok(EpochBoundary {
            end_offset: offset.0,
            epoch: epoch.0,
        })
    }

    /// Checks a consumer's position for log truncation, and returns the position at which to
    /// resume.
    ///
    /// Fails if only the leader can tell, and it does not respond.
    pub async fn validate_position(&self, position: LogPosition) -> Result<LogPosition> {
        match self.replicas.validate(&[position]).await.pop() {
            Some(PositionValidation::TopicDeleted) => {
                Err(Kind::NoTopic.error("The topic was deleted."))
            }
            outcome => outcome
                .and_then(PositionValidation::position)
                .ok_or_else(|| {
                    unavailable(format_args!(
                        "The leader of partition {} is not ready.",
                        position.partition
                    ))
                }),
        }
    }

    /// Reads records at a consumer's position and waits up to `max_wait` for the first, or reports
    /// that the log may have been truncated.
    ///
    /// `position` holds the next offset, and the last leader epoch that the consumer has seen.
    #[env::boxed]
    pub async fn read_at_position(
        &self,
        partition: PartitionId,
        position: (i64, i32),
        max_wait: Duration,
    ) -> Result<ReadOutcome> {
        let (from, last_seen_epoch) = position;
        let topic_partition = self.topic_partition_of(partition)?;
        let deadlines = self.router.deadlines_after(max_wait + NODE_TIMEOUT);
        let require_not_truncated = || {
            Kind::Unavailable.ensure(
                self.latest_valid_epoch(partition, last_seen_epoch)
                    .is_some(),
                "the log may be cut",
            )
        };
        let response = self
            .router
            .call_leader_with_precondition(
                &topic_partition,
                &Read {
                    partition,
                    from,
                    wait: max_wait,
                    selection: None,
                },
                deadlines,
                self.router.link().epoch(),
                require_not_truncated,
            )
            .await;
        // Check again after the read: a truncation during the wait makes its result invalid, even
        // an error.
        match self.latest_valid_epoch(partition, last_seen_epoch) {
            Some(epoch) => Ok(ReadOutcome::Records(response?, epoch)),
            None => Box::pin(self.end_offset_for_epoch(partition, last_seen_epoch))
                .await
                .map(ReadOutcome::Truncated),
        }
    }

    /// Reads a partition once for all subscribers of this node, and reserves memory for the
    /// messages. It waits up to `max_wait` for the first record, or reports that the log may have
    /// been truncated.
    ///
    /// `position` holds the next offset, and the last leader epoch that the reader has seen.
    #[env::boxed]
    pub async fn read_for_subscribers(
        &self,
        partition: PartitionId,
        position: (i64, i32),
        max_wait: Duration,
    ) -> Result<ReadOutcome> {
        let read = || self.read_at_position(partition, position, max_wait);
        read_within_budget(
            self.delivery_budget().new_urgent_reservation(),
            ReadOutcome::messages,
            read,
        )
        .await
    }
}
