//! Serves the requests of consumers at the leader of a partition.

use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

use broker::TopicRef;
use broker::config::ConsumeOrder;
use broker::entries::Entry;
use broker::error::PartitionReadError;
use broker::offsets::OffsetSpec;
use broker::queues::{Lease, LeaseSubscription, OrderingKeyHash, PartitionOrder, RecordSelector};
use broker::read::{Isolation, wait_for_records};
use env::clock::timeout;
use messages::message_group;
use records::delivery::QueueId;
use records::{Offset, Timestamp};

use super::RequestHandler;
use crate::error::{Kind, Result, unavailable};
use crate::filter::{Expression, Filter, Properties};
use crate::request::{AwaitRecords, Disposition, LeaseSource, Position, Pull, PullResult};
use crate::stored::{FIRST_DELIVERY, Response, StoredRecord, TopicAndPartition};

/// Applies a consumer's filter to the records of a topic, and finds their ordering keys.
struct MessageSelector {
    topic: Arc<str>,
    filter: Filter,
    /// Whether messages are ordered by their record key too, and not only by an explicit message
    /// group.
    orders_by_record_key: bool,
}

impl RecordSelector for MessageSelector {
    fn matches(&self, partition: i32, entry: &Entry) -> bool {
        self.filter.matches(&Properties {
            topic_partition: (&self.topic, partition),
            entry,
        })
    }

    fn ordering_key(&self, entry: &Entry) -> Option<OrderingKeyHash> {
        let record = entry.record();
        let group = if self.orders_by_record_key {
            record.key?
        } else {
            message_group(&record)?
        };
        Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(group))
    }
}

impl RequestHandler {
    /// The subscription of the source's group to its topic, with the source's partitions added.
    pub(super) fn subscription(&self, source: &LeaseSource) -> Result<Arc<LeaseSubscription>> {
        let topic = self.replicas.topic(TopicRef::Name(&source.topic))?.id;
        self.drivers
            .leases
            .subscribe(&source.group, topic, &source.partitions)
            .map_err(|error| Kind::Busy.error(error))
    }

    /// Leases up to `max_count` messages that match `filter` to a consumer. Does not wait for
    /// messages.
    ///
    /// The response has `is_early` set if a queue that must be read first is still loading.
    pub(super) async fn lease_messages(
        &self,
        source: LeaseSource,
        lease: Lease,
        max_count: usize,
        filter: Expression,
    ) -> Result<Response> {
        let order = self.node.group_settings(&source.group).consume_order;
        let orders_by_record_key = order == ConsumeOrder::Fifo || source.lite_topics.is_some();
        let selector = MessageSelector {
            topic: source.topic.clone(),
            filter: Filter::parse(&filter)?,
            orders_by_record_key,
        };
        if source.lite_topics.is_some() {
            return Box::pin(self.lease_from_lite_topics(&source, &lease, max_count, &selector))
                .await;
        }

        let partition_order = if order == ConsumeOrder::Priority {
            PartitionOrder::Strict
        } else {
            PartitionOrder::SkipUnready
        };
        let leased = self
            .subscription(&source)?
            .lease(
                &source.partitions,
                partition_order,
                &lease,
                max_count,
                &selector,
            )
            .await?;
        Ok(Response {
            is_early: leased.is_none(),
            ..Response::from(leased.unwrap_or_default())
        })
    }

    /// Reads the messages that a consumer still holds under `lease_token` again, without a new
    /// lease. A consumer of RocketMQ lite topics has one queue for each, so all of those are
    /// searched.
    pub(super) async fn reread_leased(
        &self,
        source: LeaseSource,
        lease_token: i64,
    ) -> Result<Response> {
        let holder = Lease::holder_of(lease_token);
        let sources = if source.lite_topics.is_some() {
            self.queues_with_backlog(&source).await?
        } else {
            vec![source]
        };

        let mut leased = Vec::new();
        for source in sources {
            leased.extend(
                self.subscription(&source)?
                    .reread_leased(&source.partitions, &holder)
                    .await?,
            );
        }
        Ok(Response::from(leased))
    }

    /// Waits until one of the requested partitions has records at its fetch offset. Returns false
    /// after a timeout.
    pub(super) async fn await_records(
        self: Arc<RequestHandler>,
        request: AwaitRecords,
    ) -> Result<bool> {
        let AwaitRecords {
            topic,
            from: fetch_offsets,
            is_committed,
            wait: max_wait,
        } = request;
        let topic = self.replicas.topic(TopicRef::Id(topic))?;
        let waiting = async {
            loop {
                let mut high_watermarks = Vec::new();
                for &(partition_index, offset) in &fetch_offsets {
                    // A bad partition or offset also ends the wait. The caller's next fetch reports
                    // the error.
                    let Ok(partition) = topic.leader_partition(partition_index) else {
                        return;
                    };
                    let high_watermark = partition.high_watermark();
                    let visible_end = if is_committed {
                        partition.last_stable_offset()
                    } else {
                        high_watermark
                    };
                    // Keep waiting only if the offset is at the end, or among records that an open
                    // transaction hides.
                    if !(visible_end.0..=high_watermark.0).contains(&offset) {
                        return;
                    }
                    high_watermarks.push((partition, high_watermark));
                }
                wait_for_records(&high_watermarks).await;
            }
        };

        Ok(timeout(max_wait, waiting).await.is_some())
    }

    /// Waits until the consumer's partitions may have messages to lease.
    pub(super) async fn wait_for_messages(&self, source: LeaseSource) -> Result<Response> {
        self.subscription(&source)?.wait(&source.partitions).await;
        Ok(Response::default())
    }

    /// Ends or extends the lease of one message, and waits until that is stored.
    pub(super) async fn settle_lease(
        &self,
        topic_partition: TopicAndPartition,
        group: Arc<str>,
        offset: i64,
        lease_token: i64,
        disposition: Disposition,
    ) -> Result<Response> {
        let (_, partition) = topic_partition;
        let topic_id = self
            .leader_partition(&topic_partition)?
            .id()
            .topic_id
            .0
            .into_bytes();
        let queue_id = QueueId {
            topic: topic_id,
            partition,
        };
        self.drivers
            .leases
            .update_lease(
                &group,
                queue_id,
                Offset(offset),
                lease_token,
                disposition.into(),
            )
            .await?;
        Ok(Response::default())
    }

    /// Reads committed messages that match the request's filter, and waits for the first. Also
    /// returns the next offset to read.
    pub(crate) async fn read_filtered(&self, request: Pull) -> Result<PullResult> {
        let Pull {
            topic_partition,
            offset,
            count: max_count,
            bytes: max_bytes,
            wait: max_wait,
            ..
        } = &request;
        let (topic, partition_index) = topic_partition;
        let filter = Filter::parse(&request.filter)?;
        let deadline = self.now().saturating_add(*max_wait);
        let mut next_offset = Offset(*offset);
        let matches = |entry: &Entry| {
            filter.matches(&Properties {
                topic_partition: (topic, *partition_index),
                entry,
            })
        };

        loop {
            let partition = self.leader_partition(topic_partition)?;
            let high_watermarks = [(partition.clone(), partition.high_watermark())];
            let build_result = |messages, next_offset: Offset| PullResult {
                messages,
                next: next_offset.0,
                start: partition.log_start().0,
                end: partition.last_stable_offset().0,
            };

            let window = match self
                .replicas
                .read_entries(&partition, next_offset, Isolation::Committed)
                .await
            {
                Err(PartitionReadError::OutOfRange { .. })
                    if next_offset > partition.high_watermark() =>
                {
                    Kind::Unavailable.ensure(
                        partition.is_high_watermark_current(),
                        "the new leader is not ready",
                    )?;
                    return Ok(build_result(Vec::new(), partition.last_stable_offset()));
                }
                window => window?,
            };

            let mut messages = Vec::new();
            let mut total_bytes = 0;
            next_offset = window.offsets.end;
            for entry in window.entries.into_iter().filter(matches) {
                total_bytes += entry.bytes.len();
                let is_too_large = total_bytes > *max_bytes && !messages.is_empty();
                if messages.len() >= *max_count || is_too_large {
                    next_offset = entry.offset;
                    break;
                }
                messages.push(StoredRecord::new(*partition_index, FIRST_DELIVERY, entry));
            }

            let remaining = deadline.saturating_sub(self.now());
            if !messages.is_empty() || remaining.is_zero() {
                return Ok(build_result(messages, next_offset));
            }

            if window.offsets.is_empty() {
                timeout(remaining, wait_for_records(&high_watermarks)).await;
            } else {
                // Nothing in this window matched. Let other tasks run before reading the next.
                tokio::task::yield_now().await;
            }
        }
    }

    /// Reads committed messages that match the request's filter, and waits for the first. The
    /// response's `offset` is the next to read. Fails if the requested offset is beyond the end of
    /// the log.
    pub(super) async fn pull(&self, request: Pull) -> Result<Response> {
        let requested_offset = request.offset;
        let PullResult {
            messages,
            next: next_offset,
            ..
        } = self.read_filtered(request).await?;
        Kind::OutOfRange.ensure(
            next_offset >= requested_offset,
            format_args!("the queue ends before the offset {requested_offset}"),
        )?;
        Ok(Response {
            messages,
            offset: next_offset,
            ..Response::default()
        })
    }

    /// Resolves a position (start, end or timestamp) to an offset. A timestamp after the last
    /// record gives the end.
    ///
    /// `AfterWritten` and `WrittenSince` also count the records of open transactions.
    pub(super) async fn resolve_offset(
        &self,
        topic_partition: TopicAndPartition,
        position: Position,
    ) -> Result<Response> {
        let partition = self.leader_partition(&topic_partition)?;
        let (position, isolation) = match position {
            Position::Start => (OffsetSpec::Earliest, Isolation::Committed),
            Position::End => (OffsetSpec::Latest, Isolation::Committed),
            Position::Time(timestamp_ms) => (
                OffsetSpec::Time(Timestamp(timestamp_ms)),
                Isolation::Committed,
            ),
            Position::AfterWritten => (OffsetSpec::Latest, Isolation::Uncommitted),
            Position::WrittenSince(timestamp_ms) => (
                OffsetSpec::Time(Timestamp(timestamp_ms)),
                Isolation::Uncommitted,
            ),
        };
        // Only a search by time falls back to `end_offset`.
        let end_offset = match (position, isolation) {
            (OffsetSpec::Time(_), Isolation::Committed) => self
                .replicas
                .last_stable_offset(&partition)
                .await
                .map_err(unavailable)?,
            _ => isolation.readable_end(&partition),
        };
        let lookup = self
            .replicas
            .find_offset(&partition, position, isolation)
            .await;
        Ok(lookup
            .map_err(unavailable)?
            .offset
            .unwrap_or(end_offset)
            .into())
    }
}
