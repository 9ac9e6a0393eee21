//! The streams that this node leads, in the views of `insight` and in the metrics.
//!
//! A stream that is being loaded does not know its consumers yet. One row with unknown counts stands
//! for them, so that `walser topic delete` still asks before it drops their messages.

use std::sync::Arc;

use gateway::PartitionId;
use insight::{
    DeliveryState, DeliveryStatus, MessageLocation, Progress, ReaderBacklog, ReaderProgress,
    RecordFilter, RequiredPermission,
};
use records::Offset;
use streams::{ConsumerBacklog, ConsumerSummary, MessageState, MessageStatus};

use super::hosted::HostedStream;
use super::offsets::{offset_of, sequence_of};
use crate::driver::router::SubjectRouter;
use crate::metrics::{StreamHost, StreamTotals};
use crate::record::StreamRecord;

const BACKLOG_KIND: &str = "jetstream";

impl SubjectRouter {
    /// A copy of the list, so that no stream is locked under the lock of the list.
    fn current_streams(&self) -> Vec<Arc<HostedStream>> {
        let mut all = Vec::from_iter(self.jetstream.hosted.read().values().cloned());
        all.retain(|hosted| hosted.is_current());
        all.sort_unstable_by_key(|hosted| hosted.topic());
        all
    }

    /// The backlog of each consumer. Without `include_all`, only the durable ones count, because the
    /// names of the others would make ever new series of metrics.
    pub(crate) async fn jetstream_backlogs(&self, include_all: bool) -> Vec<ReaderBacklog> {
        let mut readers = Vec::new();
        for hosted in self.current_streams() {
            let names = hosted.update(|state, _| {
                if include_all {
                    state.stream.all_consumer_names()
                } else {
                    state.stream.durable_consumer_names()
                }
            });
            let Ok(names) = names else {
                readers.extend(include_all.then(|| unknown_readers(hosted.name())));
                continue;
            };

            // The search for an oldest message can be long, so each consumer takes the lock anew.
            for name in names {
                if let Ok(Some(backlog)) =
                    hosted.update(|state, _| state.stream.backlog_of(&name, self))
                {
                    readers.push(to_reader_backlog(hosted.name(), &backlog));
                }
                tokio::task::coop::consume_budget().await;
            }
        }
        readers
    }

    /// How far the consumers with this name have come.
    pub(crate) fn jetstream_progress(&self, name: &str) -> Vec<ReaderProgress> {
        let image = self.node().image();
        let progress_in = |hosted: Arc<HostedStream>| {
            let position = hosted
                .update(|state, _| state.stream.position_of(name, self))
                .ok()??;
            let unacked = position
                .unacked
                .iter()
                .map(|sequence| offset_of(*sequence).0);
            Some(ReaderProgress {
                reader: to_reader(hosted.name(), &position.consumer),
                partition: PartitionId::of(image.topic_by_id(hosted.topic())?, 0),
                progress: Progress::Cursor(offset_of(position.next).0, unacked.collect()),
                filter_terms: position.filters,
            })
        };
        self.current_streams()
            .into_iter()
            .filter_map(progress_in)
            .collect()
    }

    /// Whether the streams of this node, or their consumers, have used up their memory.
    pub(crate) fn lacks_stream_memory(&self) -> bool {
        // All streams of a node share the limits.
        let hosted = self.jetstream.hosted.read();
        hosted
            .values()
            .next()
            .is_some_and(|hosted| hosted.lacks_memory() || hosted.consumers_lack_memory())
    }

    /// The state of a message for each consumer of its stream, if this node leads that.
    pub(crate) fn jetstream_statuses(&self, location: &MessageLocation) -> Vec<DeliveryStatus> {
        let topic = location.partition.topic_id();
        let hosted = self.jetstream.hosted.read().get(&topic).cloned();
        let Some(hosted) = hosted.filter(|hosted| hosted.is_current()) else {
            return Vec::new();
        };

        let key = location.key.as_deref();
        let subject = key.and_then(|key| str::from_utf8(key).ok());
        let statuses = hosted.update(|state, _| match location.offset {
            Some(offset) => state
                .stream
                .statuses_of_stored(sequence_of(Offset(offset)), self),
            None => state.stream.statuses_of_new(subject, self),
        });
        let Ok(mut statuses) = statuses else {
            return vec![DeliveryStatus::new(
                unknown_readers(hosted.name()),
                DeliveryState::Unknown,
                "the stream is being loaded",
            )];
        };

        // A trace shows only the first ones, so those that never get the message come last.
        statuses.sort_by_key(|status| status.state == MessageState::Unselected);
        statuses
            .iter()
            .map(|status| to_delivery_status(hosted.name(), status))
            .collect()
    }
}

/// Selects the records of a consumer. `None` if the reader is no consumer of JetStream.
pub(crate) fn consumer_filter(progress: &ReaderProgress) -> Option<RecordFilter<'_>> {
    let backlog = &progress.reader.backlog;
    let stream = backlog
        .topic
        .as_deref()
        .filter(|_| backlog.kind == BACKLOG_KIND)?;
    Some(Box::new(move |record| {
        let subject = StreamRecord::new(stream, record).subject;
        progress
            .filter_terms
            .iter()
            .any(|filter| subjects::covers(filter, subject))
    }))
}

impl StreamHost for SubjectRouter {
    fn add_stream_totals(&self, totals: &mut StreamTotals) {
        for hosted in self.current_streams() {
            totals.streams += 1;
            // A stream that is being loaded counts as empty.
            let _ = hosted.update(|state, _| {
                let stream = &state.stream;
                totals.consumers += stream.consumer_count();
                totals.messages += stream.message_count();
                totals.bytes += stream.bytes();
                totals.index_bytes += stream.memory_bytes();
            });
        }
    }
}

/// Stands for all consumers of a stream that is being loaded. No consumer can have this name.
fn unknown_readers(stream: &str) -> ReaderBacklog {
    let mut reader = ReaderBacklog::new(BACKLOG_KIND, "*", Some(stream), RequiredPermission::Topic);
    reader.backlog.waiting = None;
    reader
}

fn to_reader(stream: &str, consumer: &ConsumerSummary) -> ReaderBacklog {
    // The ACLs treat a durable name as that of a group. No ACL names the other consumers.
    let permission = if consumer.is_durable {
        RequiredPermission::Group
    } else {
        RequiredPermission::Cluster
    };
    let mut reader = ReaderBacklog::new(BACKLOG_KIND, &consumer.name, Some(stream), permission);
    reader.backlog.consumers = Some(consumer.reader_count);
    reader
}

fn to_reader_backlog(stream: &str, counts: &ConsumerBacklog) -> ReaderBacklog {
    let mut reader = to_reader(stream, &counts.consumer);
    reader.backlog.waiting = Some(counts.waiting.cast_signed());
    reader.backlog.in_flight = Some(counts.in_flight.cast_signed());
    reader.backlog.oldest = counts.oldest_ms;
    reader
}

fn to_delivery_status(stream: &str, status: &MessageStatus) -> DeliveryStatus {
    let (state, detail) = match status.state {
        MessageState::Pending => (DeliveryState::Waiting, ""),
        MessageState::Due => (DeliveryState::Waiting, "for its next attempt"),
        MessageState::InFlight => (DeliveryState::InFlight, ""),
        MessageState::Exhausted => (
            DeliveryState::Done,
            "exhausted: it has reached max_deliver without an acknowledgement",
        ),
        MessageState::Settled => (
            DeliveryState::Done,
            "acknowledged, terminated, or before the consumer's start",
        ),
        MessageState::Removed => (DeliveryState::Done, "the stream has removed it"),
        MessageState::Unselected => (DeliveryState::Skipped, "its filters do not match"),
    };
    let delivery_count = i16::try_from(status.delivery_count).unwrap_or(i16::MAX);
    DeliveryStatus {
        delivery_count: (delivery_count > 0).then_some(delivery_count),
        ..DeliveryStatus::new(to_reader(stream, &status.consumer), state, detail)
    }
}
