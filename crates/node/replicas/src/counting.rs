//! Counts the messages that a consumer would get from a partition. Every lag and backlog of offsets
//! takes its count from here.
//!
//! Markers, aborted records and hidden records have offsets too. A log that can have those is read
//! as a consumer reads it, and the leader remembers the counts. One request reads a limited amount,
//! so the count of a long backlog becomes exact over several requests.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use metadata::TopicId;
use records::Offset;
use replication::{CountedRange, Partition};
use serde::{Deserialize, Serialize};

use crate::read::Isolation;
use crate::replicas::Replicas;
use crate::topic_table::TopicRef;

/// The bytes of the log that one request may read.
pub const COUNTING_BYTES_MAX: usize = 16 << 20;
/// The most bytes in one span, which is a range of offsets with a cached message count. So a later
/// count from inside it reads little.
const SPAN_BYTES: usize = 1 << 20;
/// What a read costs at least, also if it finds no message.
const READ_COST_BYTES_MIN: usize = 64 << 10;
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// A number of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageCount {
    /// The count. Offsets that were not read count as messages, so it is never too low.
    pub messages: i64,
    /// Whether all offsets are known to be messages or not.
    pub is_exact: bool,
}

/// A consumer's position in a partition.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct ConsumerPosition {
    /// The topic.
    pub topic: TopicId,
    /// The index of the partition.
    pub partition: i32,
    /// The next offset to consume.
    pub offset: Offset,
}

/// Requests from a leader the number of messages after each consumer position.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountMessages(Vec<ConsumerPosition>);

link::request!(CountMessages, "replicas.count_messages", Read, Background => Vec<Option<MessageCount>>);

/// Whether some offsets of a partition may be markers, or aborted or hidden records.
#[must_use]
pub fn may_have_non_message_offsets(partition: &Partition) -> bool {
    partition.delays_delivery() || partition.may_have_transaction_markers()
}

impl Replicas {
    /// Fetches the lag of each consumer position, in messages, from the leader of its partition.
    /// The results are in order. A lag is `None` if the partition has no leader, or that does not
    /// respond.
    #[env::boxed]
    pub async fn fetch_lags(
        self: &Arc<Replicas>,
        positions: &[ConsumerPosition],
    ) -> Vec<Option<MessageCount>> {
        let image = self.node.image();
        let mut indexes_by_leader = BTreeMap::<_, Vec<usize>>::new();
        for (index, position) in positions.iter().enumerate() {
            let partition = image
                .topic_by_id(position.topic)
                .and_then(|topic| topic.partition(position.partition));
            if let Some(leader) = partition.and_then(|partition| partition.leader) {
                indexes_by_leader.entry(leader).or_default().push(index);
            }
        }

        let mut calls = JoinSet::new();
        for (leader, indexes) in indexes_by_leader {
            let replicas = self.clone();
            let request = CountMessages(indexes.iter().map(|index| positions[*index]).collect());
            calls.spawn(async move {
                let counts = replicas
                    .node
                    .link()
                    .call(leader, &request, COUNT_TIMEOUT)
                    .await;
                indexes.into_iter().zip(counts.unwrap_or_default())
            });
        }

        let mut lags = vec![None; positions.len()];
        for (index, count) in calls.join_all().await.into_iter().flatten() {
            lags[index] = count;
        }
        lags
    }

    /// Handles a [`CountMessages`] request: counts the messages from each position to the high
    /// watermark. A count is `None` if this node does not lead the partition. All partitions share
    /// one limit on the bytes to read.
    #[env::boxed]
    pub async fn handle_count_messages(
        self: Arc<Replicas>,
        request: CountMessages,
    ) -> Vec<Option<MessageCount>> {
        let mut bytes_left = COUNTING_BYTES_MAX;
        let mut counts = Vec::with_capacity(request.0.len());
        for ConsumerPosition {
            topic,
            partition,
            offset,
        } in request.0
        {
            let partition = self
                .topic(TopicRef::Id(topic))
                .and_then(|topic| topic.leader_partition(partition));
            counts.push(
                match partition.ok().filter(|partition| partition.is_leader()) {
                    Some(leader_partition) => Some(
                        self.count_messages(
                            &leader_partition,
                            offset..leader_partition.high_watermark(),
                            &mut bytes_left,
                        )
                        .await,
                    ),
                    None => None,
                },
            );
        }
        counts
    }

    /// Counts the messages that a consumer would get at `offsets` of a partition that this node
    /// leads. Transaction markers, aborted records and records that wait for a delay are no
    /// messages.
    ///
    /// Reads at most `bytes_left`, and nothing from tiered storage. Offsets that were not read
    /// count as messages, and so can records that compaction has removed. The count is then not
    /// exact.
    #[env::boxed]
    pub async fn count_messages(
        &self,
        partition: &Arc<Partition>,
        offsets: Range<Offset>,
        bytes_left: &mut usize,
    ) -> MessageCount {
        let start = offsets.start.max(partition.log_start()).min(offsets.end);
        let is_compacted = partition.config().cleanup.compact;
        if start == offsets.end || !may_have_non_message_offsets(partition) {
            return MessageCount {
                messages: offsets.end - start,
                is_exact: !is_compacted || start == offsets.end,
            };
        }

        let local_start = start.max(partition.local_start()).min(offsets.end);
        let mut messages = local_start - start;
        let mut next_offset = local_start;
        while next_offset < offsets.end
            && let Some(span) = self
                .count_span(partition, next_offset..offsets.end, bytes_left)
                .await
        {
            messages += span.messages;
            next_offset = span.end;
        }

        let unread_offsets = (offsets.end - next_offset).max(0);
        let is_exact = unread_offsets == 0 && local_start == start && !is_compacted;
        MessageCount {
            messages: messages + unread_offsets,
            is_exact,
        }
    }

    /// Counts the messages from `offsets.start` up to some later offset, and caches the result on
    /// the leader as a span. Uses a cached span if there is one. Subtracts what it reads from
    /// `bytes_left`.
    ///
    /// Returns `None` if it makes no progress: behind an open transaction, after a failure, or
    /// without bytes left.
    async fn count_span(
        &self,
        partition: &Arc<Partition>,
        offsets: Range<Offset>,
        bytes_left: &mut usize,
    ) -> Option<CountedRange> {
        let epoch = partition.leader_epoch();
        let (cached_span, next_span_start) = partition.with_range_cache(epoch, |spans| {
            (
                spans.counted_range_at(offsets.start),
                spans.next_start(offsets.start),
            )
        })?;
        if cached_span.is_some() {
            return cached_span;
        }

        // A new span must not overlap the next cached one.
        let limit = next_span_start.map_or(offsets.end, |start| start.min(offsets.end));
        let stop_at_bytes_left = bytes_left.saturating_sub(SPAN_BYTES);
        let mut span = CountedRange {
            end: offsets.start,
            messages: 0,
        };
        while span.end < limit && *bytes_left > stop_at_bytes_left {
            let window = self
                .try_read_entries(partition, span.end, Isolation::Committed)
                .await
                .ok()?;
            *bytes_left = bytes_left.saturating_sub(window.retained_bytes.max(READ_COST_BYTES_MIN));
            if window.offsets.end <= span.end {
                break;
            }

            let messages = window.entries.partition_point(|entry| entry.offset < limit);
            span.messages += i64::try_from(messages).ok()?;
            span.end = window.offsets.end.min(limit);
        }

        if span.end <= offsets.start {
            return None;
        }
        partition.with_range_cache(epoch, |spans| spans.insert(offsets.start, span))?;
        Some(span)
    }
}
