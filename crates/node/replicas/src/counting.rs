//! Counts the messages that a consumer would get from a partition. Every lag and backlog of offsets takes its count from here.
//!
//! Markers, aborted records and hidden records have offsets too. A log that can have those is read as a consumer reads it, and the leader
//! remembers the counts. One request reads a limited amount, so the count of a long backlog becomes exact over several requests.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use env::JoinSet;
use metadata::TopicId;
use records::Offset;
use replication::{Partition, Span};
use serde::{Deserialize, Serialize};

use crate::read::Isolation;
use crate::replicas::Replicas;
use crate::topic_table::TopicRef;

/// The bytes of the log that one request may read.
pub const COUNTING_BYTES_MAX: usize = 16 << 20;
/// The most bytes in one span, so that a later count from inside it reads little.
const SPAN_BYTES: usize = 1 << 20;
/// What a read costs at least, also if it finds no message.
const READ_BYTES_MIN: usize = 64 << 10;
const ANSWER_WITHIN: Duration = Duration::from_secs(2);

/// A number of messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageCount {
    /// The count. Offsets that were not read count as messages, so it is never too low.
    pub messages: i64,
    /// Whether all offsets are known to be messages or not.
    pub is_exact: bool,
}

/// Where a consumer stands.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Cursor {
    /// The topic.
    pub topic: TopicId,
    /// The number of the partition.
    pub partition: i32,
    /// The next offset to consume.
    pub offset: Offset,
}

/// Asks a leader for the messages after each cursor.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CountMessages(Vec<Cursor>);

link::request!(CountMessages, "replicas.count_messages", Read, Background => Vec<Option<MessageCount>>);

/// Whether some offsets of a partition may be markers, or aborted or hidden records.
#[must_use]
pub fn has_bookkeeping(partition: &Partition) -> bool {
    partition.delays_delivery() || partition.has_ended_transactions()
}

impl Replicas {
    /// Asks the leaders for the messages after each cursor. A count is missing if its leader does not answer.
    #[env::boxed]
    pub async fn lags(self: &Arc<Replicas>, cursors: &[Cursor]) -> Vec<Option<MessageCount>> {
        let image = self.node.image();
        let mut by_leader = BTreeMap::<_, Vec<usize>>::new();
        for (index, cursor) in cursors.iter().enumerate() {
            let partition =
                image.topic_by_id(cursor.topic).and_then(|it| it.partition(cursor.partition));
            if let Some(leader) = partition.and_then(|it| it.leader) {
                by_leader.entry(leader).or_default().push(index);
            }
        }

        let mut asking = JoinSet::new();
        for (leader, indexes) in by_leader {
            let replicas = self.clone();
            let request = CountMessages(indexes.iter().map(|index| cursors[*index]).collect());
            asking.spawn(async move {
                let counts = replicas.node.link().call(leader, &request, ANSWER_WITHIN).await;
                indexes.into_iter().zip(counts.unwrap_or_default())
            });
        }

        let mut lags = vec![None; cursors.len()];
        for (index, count) in asking.join_all().await.into_iter().flatten() {
            lags[index] = count;
        }
        lags
    }

    /// Answers [`CountMessages`].
    #[env::boxed]
    pub async fn count_led(
        self: Arc<Replicas>,
        request: CountMessages,
    ) -> Vec<Option<MessageCount>> {
        let mut bytes_left = COUNTING_BYTES_MAX;
        let mut counts = Vec::with_capacity(request.0.len());
        for Cursor { topic, partition, offset } in request.0 {
            let partition = self.topic(TopicRef::Id(topic)).and_then(|it| it.partition(partition));
            counts.push(match partition.ok().filter(|it| it.is_leader()) {
                Some(led) => Some(
                    self.count_messages(&led, offset..led.high_watermark(), &mut bytes_left).await,
                ),
                None => None,
            });
        }
        counts
    }

    /// Counts the messages from `offsets.start` to the end of a partition that this node leads. Reads at most `bytes_left`, and nothing from
    /// the bucket. The count of a compacted partition can include records that compaction has removed.
    #[env::boxed]
    pub async fn count_messages(
        &self,
        partition: &Arc<Partition>,
        offsets: Range<Offset>,
        bytes_left: &mut usize,
    ) -> MessageCount {
        let start = offsets.start.max(partition.log_start()).min(offsets.end);
        let is_compacted = partition.config().cleanup.compact;
        if start == offsets.end || !has_bookkeeping(partition) {
            return MessageCount {
                messages: offsets.end - start,
                is_exact: !is_compacted || start == offsets.end,
            };
        }

        let local_start = start.max(partition.local_start()).min(offsets.end);
        let mut messages = local_start - start;
        let mut at = local_start;
        while at < offsets.end
            && let Some(span) = self.span_at(partition, at..offsets.end, bytes_left).await
        {
            messages += span.messages;
            at = span.end;
        }

        let unread = (offsets.end - at).max(0);
        let is_exact = unread == 0 && local_start == start && !is_compacted;
        MessageCount { messages: messages + unread, is_exact }
    }

    /// The remembered span at the start of `offsets`, or else a new one. `None` behind an open transaction, after a failure, and without
    /// bytes left.
    async fn span_at(
        &self,
        partition: &Arc<Partition>,
        offsets: Range<Offset>,
        bytes_left: &mut usize,
    ) -> Option<Span> {
        let epoch = partition.leader_epoch();
        let (known, next_start) = partition
            .with_spans(epoch, |it| (it.at(offsets.start), it.next_start(offsets.start)))?;
        if known.is_some() {
            return known;
        }

        let limit = next_start.map_or(offsets.end, |start| start.min(offsets.end));
        let bytes_at_end = bytes_left.saturating_sub(SPAN_BYTES);
        let mut span = Span { end: offsets.start, messages: 0 };
        while span.end < limit && *bytes_left > bytes_at_end {
            let window = self.try_entries(partition, span.end, Isolation::Committed).await.ok()?;
            *bytes_left = bytes_left.saturating_sub(window.bytes.max(READ_BYTES_MIN));
            if window.offsets.end <= span.end {
                break;
            }

            let messages = window.entries.partition_point(|entry| entry.offset < limit);
            span.messages += i64::try_from(messages).ok()?;
            span.end = window.offsets.end.min(limit);
        }

        (span.end > offsets.start).then_some(())?;
        partition.with_spans(epoch, |it| it.insert(offsets.start, span))?;
        Some(span)
    }
}
