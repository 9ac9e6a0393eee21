//! Sends the records of a stream queue. Each member reads the log from its own position, and nothing is stored.

use std::ops::Range;
use std::sync::Arc;

use broker::budget::FREE_BYTES;
use broker::entries::{Entry, Window};
use fields::Value;
use gateway::Result;
use records::{LeaderEpoch, Offset};

use super::Dispatcher;
use super::dispatching::record_of;
use super::members::{CachedRead, Member};
use crate::driver::rpc::{DispatchedRecord, StreamFilter, StreamReading};
use crate::message::Message;

impl Dispatcher {
    /// Moves a member's position back to where the log may differ from what the member has read. After an unclean election, the log can
    /// have other records at offsets that the member has passed.
    pub(super) fn rewind_after_truncation(&self, mut stream: StreamReading) -> StreamReading {
        let Some(known) = stream.epoch.filter(|epoch| *epoch < self.epoch.0) else { return stream };
        let known = LeaderEpoch(known);

        // The epochs of records in tiered storage are not known here. After a data loss, the member rereads those records so that it skips
        // none.
        let image = self.routing.node().image();
        let topic = image.topic_by_id(self.queue.topic);
        let partition = topic.and_then(|it| it.partition(self.partition.id().index));
        let has_lost = partition.is_some_and(|it| it.safety.last_loss() > known);
        let in_bucket = if has_lost { Offset::ZERO } else { self.partition.local_start() };

        let end = end_of_epoch(&self.earlier_epochs, known, in_bucket);
        stream.position = stream.position.min(end.0);
        stream
    }

    /// Sends the waiting members their records. In a stream queue, an answer has the epoch in which its records were written, which the
    /// consumer needs to find its position after an unclean election.
    pub(super) fn answer_takes(&mut self) {
        let earlier = if self.queue.rules.is_stream() { &self.earlier_epochs[..] } else { &[] };
        let current = self.epoch;
        self.members.flush(|offset| epoch_of(earlier, current, offset));
    }

    /// The offsets that a consumer of a stream queue can read.
    pub(super) fn stream_offsets(&self) -> Range<Offset> {
        let id = self.partition.id();
        let first = self.routing.node().image().topology().queue_start(id.topic_id, id.index);
        let end = self.partition.last_stable();
        self.partition.log_start().max(first).min(end)..end
    }

    /// Counts the offsets of a stream queue that are no messages, if a request may ask for its length.
    pub(super) async fn count_stream_gaps(&mut self) {
        if self.postponed.is_empty() && !self.members.is_empty() {
            return;
        }

        let offsets = self.stream_offsets();
        let mut bytes_left = broker::counting::COUNTING_BYTES_MAX;
        let count = self
            .routing
            .remote
            .replicas
            .count_messages(&self.partition, offsets.clone(), &mut bytes_left)
            .await;
        self.stream_gaps = offsets.end - offsets.start - count.messages;
    }

    /// Sends each member of a stream queue its next records. It reads at most once for each member, so that one that replays the log
    /// delays no other.
    pub(super) async fn dispatch_stream(&mut self) -> Result<()> {
        let start = self.partition.log_start();
        let end = self.partition.last_stable();
        self.has_more_to_stream = false;
        let mut last_read = None::<Arc<CachedRead>>;

        for member in self.members.all_mut() {
            member.awaits_read = false;
            let position = Offset(member.stream.position).max(start);
            if position >= end || !member.has_room() {
                continue;
            }

            let fits = |read: &Arc<CachedRead>| read.window.offsets.contains(&position);
            let known = member.read.clone().filter(fits).or_else(|| last_read.clone().filter(fits));
            let read = match known {
                Some(read) => read,
                None => {
                    let mut stall = None;
                    match super::read(&self.routing, &self.partition, position, &mut stall).await {
                        Ok(window) => {
                            let permit = self.routing.remote.drivers.leases.keep_read(window.bytes);
                            Arc::new(CachedRead { window, permit })
                        }
                        Err(_) if stall.is_some() => {
                            self.stall = stall;
                            member.awaits_read = true;
                            continue;
                        }
                        Err(error) => return Err(error),
                    }
                }
            };

            let is_through = member.take_from(&read.window);
            member.awaits_read = is_through && member.stream.position < end.0;
            self.has_more_to_stream |= member.awaits_read;
            let may_keep = read.permit.is_some() || read.window.bytes <= FREE_BYTES;
            member.read = (may_keep && !is_through).then(|| read.clone());
            last_read = Some(read);
        }
        Ok(())
    }
}

impl Member {
    /// Sends the records of a window from the member's position on. Returns false if it has no room for all of them.
    fn take_from(&mut self, window: &Window) -> bool {
        let first = window.entries.partition_point(|entry| entry.offset.0 < self.stream.position);
        for entry in &window.entries[first..] {
            self.stream.position = entry.offset.0;
            if !(self.wants(entry)
                && self.stream.filter.as_ref().is_none_or(|it| passes(it, entry)))
            {
                continue;
            }
            if !(self.has_room() && self.makes_room(entry)) {
                return false;
            }

            self.send(DispatchedRecord {
                offset: entry.offset.0,
                timestamp: entry.timestamp.0,
                level: 0,
                failures: 0,
                is_inherited: false,
                is_first: true,
                record: record_of(window, entry),
            });
        }

        self.stream.position = self.stream.position.max(window.offsets.end.0);
        true
    }

    /// Rewinds the member to `offset` if it is past that, so that it gets the records from there on again.
    pub(super) fn go_back(&mut self, offset: i64) {
        self.stream.position = self.stream.position.min(offset);
    }
}

/// Whether a record's `x-stream-filter-value` matches a consumer's stream filter.
fn passes(filter: &StreamFilter, entry: &Entry) -> bool {
    let record = entry.record();
    let message = Message::of(&record, entry.timestamp, "");
    match message.parsed().header("x-stream-filter-value").and_then(Value::as_text) {
        Some(value) => filter.values.iter().any(|wanted| wanted == value),
        None => filter.matches_unfiltered,
    }
}

/// Returns the offset from which on the log has only records of epochs after `known`. `earlier` has the epochs of the local log, each with
/// its end. If all of those are after `known`, it returns `in_bucket`.
fn end_of_epoch(
    earlier: &[(Option<LeaderEpoch>, Offset)],
    known: LeaderEpoch,
    in_bucket: Offset,
) -> Offset {
    match earlier.iter().rfind(|(epoch, _)| *epoch <= Some(known)) {
        Some((_, end)) => *end,
        None => in_bucket,
    }
}

/// The epoch in which the record at `offset` was written. A record in tiered storage counts as one of the first local epoch.
fn epoch_of(
    earlier: &[(Option<LeaderEpoch>, Offset)],
    current: LeaderEpoch,
    offset: Offset,
) -> LeaderEpoch {
    let written_in = earlier.iter().find(|(_, end)| offset < *end);
    written_in.map_or(current, |(epoch, _)| epoch.unwrap_or(LeaderEpoch(-1)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_goes_back_to_the_first_record_of_a_later_epoch() {
        let earlier = [(Some(LeaderEpoch(2)), Offset(80)), (Some(LeaderEpoch(5)), Offset(110))];
        let end = |known| end_of_epoch(&earlier, LeaderEpoch(known), Offset(60)).0;

        assert_eq!([2, 4, 5, 6].map(end), [80, 80, 110, 110]);
        assert_eq!(end(1), 60, "all local records are of later epochs");
    }

    #[test]
    fn a_position_has_the_epoch_of_its_record_and_not_that_of_the_leader() {
        let earlier = [(Some(LeaderEpoch(1)), Offset(100))];
        let epoch = |offset| epoch_of(&earlier, LeaderEpoch(3), Offset(offset));
        assert_eq!([epoch(99), epoch(100)], [LeaderEpoch(1), LeaderEpoch(3)]);

        // Another replica has written its own records from 80 on, in epoch 2.
        let other = [(Some(LeaderEpoch(1)), Offset(80)), (Some(LeaderEpoch(2)), Offset(90))];
        assert_eq!(end_of_epoch(&other, epoch(99), Offset::ZERO), Offset(80));
    }
}
