//! Sends the records of a stream queue. Each consumer reads the log from its own position, and
//! nothing is stored.

use std::ops::Range;
use std::sync::Arc;

use broker::budget::SMALL_DELIVERY_BYTES_MAX;
use broker::entries::{Entry, RecordWindow};
use fields::Value;
use gateway::Result;
use records::{LeaderEpoch, Offset};

use super::Dispatcher;
use super::consumers::{CachedRead, PartitionConsumer};
use super::dispatching::delivery_bytes;
use crate::driver::rpc::{DispatchedRecord, StreamCursor, StreamFilter};
use crate::message::Message;

impl Dispatcher {
    /// Moves a stream consumer's position back to where the log may differ from what the consumer
    /// has read. After an unclean election, the log can have other records at offsets that the
    /// consumer has passed.
    pub(super) fn rewind_after_truncation(&self, mut stream: StreamCursor) -> StreamCursor {
        let Some(last_read_epoch) = stream.epoch.filter(|epoch| *epoch < self.leader_epoch.0)
        else {
            return stream;
        };
        let last_read_epoch = LeaderEpoch(last_read_epoch);

        // The epochs of records in tiered storage are not known here. After a data loss, the
        // consumer rereads those records so that it skips none.
        let image = self.queue_manager.node().image();
        let topic = image.topic_by_id(self.queue.topic);
        let partition = topic.and_then(|topic| topic.partition(self.partition.id().index));
        let has_lost_data = partition
            .is_some_and(|partition| partition.election_state.last_loss_epoch() > last_read_epoch);
        let fallback_offset = if has_lost_data {
            Offset::ZERO
        } else {
            self.partition.local_start()
        };

        let end = end_offset_for_epoch(&self.earlier_epochs, last_read_epoch, fallback_offset);
        stream.position = stream.position.min(end.0);
        stream
    }

    /// Responds to the waiting fetches of consumers with their records. In a stream queue, a
    /// response has the epoch in which its records were written, which the consumer needs to find
    /// its position after an unclean election.
    pub(super) fn respond_to_fetches(&mut self) {
        let earlier_epochs = if self.queue.arguments.is_stream() {
            &self.earlier_epochs[..]
        } else {
            &[]
        };
        let current_epoch = self.leader_epoch;
        self.consumers.complete_waiting_fetches(
            |offset| epoch_at_offset(earlier_epochs, current_epoch, offset),
            |node| self.queue_manager.last_heard_from(node),
        );
    }

    /// The offsets that a consumer of a stream queue can read.
    pub(super) fn stream_offsets(&self) -> Range<Offset> {
        let id = self.partition.id();
        let first = self
            .queue_manager
            .node()
            .image()
            .topology()
            .queue_start(id.topic_id, id.index);
        let end = self.partition.last_stable_offset();
        self.partition.log_start().max(first).min(end)..end
    }

    /// Counts the offsets of a stream queue that have no message, such as transaction markers, so
    /// that its length can be reported. Skips that unless a request is waiting or the dispatcher
    /// may become idle.
    pub(super) async fn count_stream_gaps(&mut self) {
        if self.postponed_requests.is_empty() && !self.consumers.is_empty() {
            return;
        }

        let offsets = self.stream_offsets();
        let mut bytes_left = broker::counting::COUNTING_BYTES_MAX;
        let count = self
            .queue_manager
            .internal_client
            .replicas
            .count_messages(&self.partition, offsets.clone(), &mut bytes_left)
            .await;
        self.stream_gap_count = offsets.end - offsets.start - count.messages;
    }

    /// Sends each consumer of a stream queue its next records. It reads at most once for each
    /// consumer, so that one that replays the log delays no other. Consumers at the same position
    /// share a read.
    pub(super) async fn dispatch_stream(&mut self) -> Result<()> {
        let start = self.partition.log_start();
        let end = self.partition.last_stable_offset();
        self.has_more_to_stream = false;
        let mut last_read = None::<Arc<CachedRead>>;

        for consumer in self.consumers.iter_mut() {
            consumer.awaits_read = false;
            let position = Offset(consumer.stream.position).max(start);
            if position >= end || !consumer.has_capacity() {
                continue;
            }

            let has_position = |read: &Arc<CachedRead>| read.window.offsets.contains(&position);
            let cached = consumer
                .cached_read
                .clone()
                .filter(has_position)
                .or_else(|| last_read.clone().filter(has_position));
            let read = match cached {
                Some(read) => read,
                None => {
                    let mut stall = None;
                    match super::read_committed(
                        &self.queue_manager,
                        &self.partition,
                        position,
                        &mut stall,
                    )
                    .await
                    {
                        Ok(window) => {
                            let permit = self
                                .queue_manager
                                .internal_client
                                .drivers
                                .leases
                                .reserve_cache(window.retained_bytes);
                            Arc::new(CachedRead { window, permit })
                        }
                        // Tiered storage cannot serve this consumer yet, but the others go on.
                        Err(_) if stall.is_some() => {
                            self.read_stall = stall;
                            consumer.awaits_read = true;
                            continue;
                        }
                        Err(error) => return Err(error),
                    }
                }
            };

            let has_taken_all = consumer.deliver_from_window(&read.window);
            consumer.awaits_read = has_taken_all && consumer.stream.position < end.0;
            self.has_more_to_stream |= consumer.awaits_read;
            // A large read stays cached only if the node's read-ahead budget covers it.
            let may_keep =
                read.permit.is_some() || read.window.retained_bytes <= SMALL_DELIVERY_BYTES_MAX;
            consumer.cached_read = (may_keep && !has_taken_all).then(|| read.clone());
            last_read = Some(read);
        }
        Ok(())
    }
}

impl PartitionConsumer {
    /// Sends the consumer the matching records of a read, from its position in the stream on.
    /// Returns false if it has no capacity for all of them.
    fn deliver_from_window(&mut self, window: &RecordWindow) -> bool {
        let first = window
            .entries
            .partition_point(|entry| entry.offset.0 < self.stream.position);
        for entry in &window.entries[first..] {
            self.stream.position = entry.offset.0;
            if !(self.matches_selector(entry)
                && self
                    .stream
                    .filter
                    .as_ref()
                    .is_none_or(|filter| matches_stream_filter(filter, entry)))
            {
                continue;
            }
            if !(self.has_capacity() && self.try_reserve_memory(entry)) {
                return false;
            }

            self.push_delivery(DispatchedRecord {
                offset: entry.offset.0,
                timestamp: entry.timestamp.0,
                priority_level: 0,
                failed_deliveries: 0,
                is_from_earlier_leader: false,
                is_first_delivery: true,
                record: delivery_bytes(window, entry),
            });
        }

        self.stream.position = self.stream.position.max(window.offsets.end.0);
        true
    }

    /// Rewinds the consumer to `offset` if it is past that, so that it gets the records from there
    /// on again.
    pub(super) fn rewind_to(&mut self, offset: i64) {
        self.stream.position = self.stream.position.min(offset);
    }
}

/// Whether a record's `x-stream-filter-value` matches a consumer's stream filter.
fn matches_stream_filter(filter: &StreamFilter, entry: &Entry) -> bool {
    let record = entry.record();
    let message = Message::from_record(&record, entry.timestamp, "");
    match message
        .parsed_properties()
        .header("x-stream-filter-value")
        .and_then(Value::as_text)
    {
        Some(value) => filter
            .values
            .iter()
            .any(|filter_value| filter_value == value),
        None => filter.matches_unfiltered,
    }
}

/// Returns the offset from which the log has only records of leader epochs after `last_read_epoch`.
/// `earlier_epochs` has the epochs of the local log, each with its end offset. If all of those are
/// later, the epoch lies in tiered storage, and this returns `fallback_offset`.
fn end_offset_for_epoch(
    earlier_epochs: &[(Option<LeaderEpoch>, Offset)],
    last_read_epoch: LeaderEpoch,
    fallback_offset: Offset,
) -> Offset {
    match earlier_epochs
        .iter()
        .rfind(|(epoch, _)| *epoch <= Some(last_read_epoch))
    {
        Some((_, end)) => *end,
        None => fallback_offset,
    }
}

/// Returns the leader epoch in which the record at `offset` was written. `earlier_epochs` has the
/// finished epochs, each with its end offset. A record in tiered storage counts as one of the first
/// local epoch.
fn epoch_at_offset(
    earlier_epochs: &[(Option<LeaderEpoch>, Offset)],
    current_epoch: LeaderEpoch,
    offset: Offset,
) -> LeaderEpoch {
    let writing_epoch = earlier_epochs.iter().find(|(_, end)| offset < *end);
    writing_epoch.map_or(current_epoch, |(epoch, _)| epoch.unwrap_or(LeaderEpoch(-1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_goes_back_to_the_first_record_of_a_later_epoch() {
        let earlier = [
            (Some(LeaderEpoch(2)), Offset(80)),
            (Some(LeaderEpoch(5)), Offset(110)),
        ];
        let end = |known| end_offset_for_epoch(&earlier, LeaderEpoch(known), Offset(60)).0;

        assert_eq!([2, 4, 5, 6].map(end), [80, 80, 110, 110]);
        assert_eq!(end(1), 60, "all local records are of later epochs");
    }

    #[test]
    fn a_position_has_the_epoch_of_its_record_and_not_that_of_the_leader() {
        let earlier = [(Some(LeaderEpoch(1)), Offset(100))];
        let epoch = |offset| epoch_at_offset(&earlier, LeaderEpoch(3), Offset(offset));
        assert_eq!([epoch(99), epoch(100)], [LeaderEpoch(1), LeaderEpoch(3)]);

        // Another replica has written its own records from 80 on, in epoch 2.
        let other = [
            (Some(LeaderEpoch(1)), Offset(80)),
            (Some(LeaderEpoch(2)), Offset(90)),
        ];
        assert_eq!(
            end_offset_for_epoch(&other, epoch(99), Offset::ZERO),
            Offset(80)
        );
    }
}
