//! Decides what happens to the records at the head of a queue: which consumer gets each, and which
//! are dropped or dead-lettered.

use std::collections::VecDeque;
use std::time::Duration;

use broker::budget::SMALL_DELIVERY_BYTES_MAX;
use broker::entries::{Entry, RecordWindow};
use broker::queues::{ConsumerId, DirectQueue, SharePartition as Progress};
use broker::topology::{Overflow, QueueArguments};
use bytes::Bytes;
use gateway::Result;
use records::Offset;

use super::backlog::Backlog;
use super::consumers::{ConsumerSet, Urgency};
use super::counting::READS_PER_PASS_MAX;
use super::{Dispatcher, PriorityLevel, WaitingHead};
use crate::driver::dead_letters::{DeadLetter, DeadLetterCause};
use crate::driver::rpc::DispatchedRecord;
use crate::message::DispatchInfo;

/// How long a new dispatcher of a quorum queue looks for high priorities before it delivers. A long
/// backlog must not stop its consumers.
const PRIORITY_SCAN_TIMEOUT: Duration = Duration::from_secs(2);
/// A read window above this size is retained only while consumers are reading from it.
const IDLE_WINDOW_BYTES_MAX: usize = 128 << 10;
/// How long a record with a TTL of zero waits for a consumer that is held up only by deliveries in
/// transit, and how often that is checked.
const ZERO_TTL_WAIT_MS: i64 = 2_000;
const ZERO_TTL_CHECK_INTERVAL_MS: i64 = 100;

/// One dispatch pass over one priority, while its progress is locked.
struct PriorityDispatch<'a> {
    arguments: &'a QueueArguments,
    earlier_ttls: &'a [broker::topology::EarlierTtl],
    queue_manager: &'a crate::driver::queue_manager::QueueManager,
    partition: &'a broker::Partition,
    priority_level: usize,
    progress_store: &'a DirectQueue,
    read_window: &'a RecordWindow,
    waiting_head: &'a mut Option<WaitingHead>,
    consumers: &'a mut ConsumerSet,
    backlog: &'a mut Option<Backlog>,
    dead_letter_holder: &'a ConsumerId,
    dead_letters: &'a mut VecDeque<DeadLetter>,
    /// How many records of the other priorities were requeued.
    requeued_in_other_levels: i64,
    end_offset: Offset,
    /// Records from this offset on have just arrived.
    new_arrivals_start: Offset,
    /// Records from this offset on still count as just arrived in the next pass.
    next_new_arrivals_start: &'a mut Offset,
    epoch_start_offset: Offset,
    now_ms: i64,
}

/// What the read window has at a ready offset.
enum WindowLookup<'a> {
    Record(&'a Entry, DispatchInfo),
    /// The offset has no record of this priority. The progress has been moved past it.
    Gap,
    NotInWindow,
}

/// Returns the bytes of a record for delivery. They are copied if the read `window` is large: the
/// memory budget counts only the record, so the record must not keep a whole batch alive.
pub(super) fn delivery_bytes(window: &RecordWindow, entry: &Entry) -> Bytes {
    if window.retained_bytes > IDLE_WINDOW_BYTES_MAX.max(2 * entry.bytes.len()) {
        Bytes::copy_from_slice(&entry.bytes)
    } else {
        entry.bytes.clone()
    }
}

impl Dispatcher {
    /// Returns how many messages of this partition wait for a consumer: those that were requeued,
    /// and those that were never delivered.
    pub(super) fn ready_count(&self) -> i64 {
        if self.queue.arguments.is_stream() {
            let offsets = self.stream_offsets();
            return (offsets.end - offsets.start - self.stream_gap_count).max(0);
        }

        let requeued: i64 = self
            .priority_levels
            .iter()
            .map(PriorityLevel::requeued_count)
            .sum();
        let undelivered_by_offsets = || {
            (self.partition.last_stable_offset()
                - self.priority_levels[0]
                    .progress
                    .update(|progress| progress.end_offset()))
            .max(0)
        };
        // While a read is stalled, each offset that could not be counted stands for one message.
        let uncounted = |end| {
            if self.read_stall.is_some() {
                self.partition.last_stable_offset().max(end) - end
            } else {
                0
            }
        };
        requeued
            + self
                .backlog
                .as_ref()
                .map_or_else(undelivered_by_offsets, |backlog| {
                    let (count, _) = backlog.count_and_bytes();
                    count + uncounted(backlog.counted_end)
                })
    }

    /// Dispatches all records that can go now. Returns false if the pass is incomplete, and has to
    /// be repeated.
    pub(super) async fn dispatch(&mut self) -> Result<bool> {
        if self.queue.arguments.is_stream() {
            self.count_stream_gaps().await;
            return self.dispatch_stream().await.map(|()| true);
        }

        let is_complete = match self.dispatch_priority_levels().await {
            // A read that cannot be served yet only postpones the rest of the pass.
            Err(_) if self.read_stall.is_some() => false,
            outcome => outcome?,
        };
        self.release_unneeded_read_windows(is_complete);
        Ok(is_complete)
    }

    /// Frees the large cached reads after a dispatch pass. One stays only if consumers or an
    /// incomplete pass still need it, and the node's read-ahead budget covers it.
    fn release_unneeded_read_windows(&mut self, is_pass_complete: bool) {
        let read_cache = &self.queue_manager.internal_client.drivers.leases;
        for PriorityLevel {
            read_window: window,
            waiting_head: head,
            cache_permit,
            ..
        } in &mut self.priority_levels
        {
            let is_used = !self.consumers.is_empty() && window.entries.len() > 1 && head.is_some();
            let should_keep =
                is_used || !is_pass_complete || window.retained_bytes <= IDLE_WINDOW_BYTES_MAX;
            cache_permit
                .take_if(|permit| !should_keep || permit.num_permits() != window.retained_bytes);
            if window.retained_bytes > SMALL_DELIVERY_BYTES_MAX && cache_permit.is_none() {
                *cache_permit = should_keep
                    .then(|| read_cache.reserve_cache(window.retained_bytes))
                    .flatten();
                if cache_permit.is_none() {
                    *window = RecordWindow::default();
                }
            }
        }
    }

    /// Dispatches the records of each priority level, the highest first, and reads the log as
    /// needed. Returns false if the pass is incomplete because it has reached its limit of reads,
    /// or has more to count.
    async fn dispatch_priority_levels(&mut self) -> Result<bool> {
        let mut reads_left = 0..READS_PER_PASS_MAX;
        let log_start = self.partition.log_start();
        let end = self.partition.last_stable_offset();

        // Retention or an operator has deleted records. The engine may have passed them already.
        let has_lost_records =
            log_start > self.last_log_start && log_start > self.first_unfinished_offset();
        self.last_log_start = log_start;
        if has_lost_records
            || self.priority_levels.iter().any(|priority_level| {
                priority_level
                    .progress
                    .update(|progress| progress.first_available(Offset::ZERO).0 < log_start)
            })
        {
            DirectQueue::skip_deleted(
                self.priority_levels
                    .iter()
                    .map(|priority_level| &priority_level.progress),
            );
            self.reset_backlog();
        }

        let is_counted = self.count_backlog(end).await?;
        // Priorities and length limits cannot be applied before all waiting records are counted.
        let needs_count = || {
            let queue_arguments = &self.queue.arguments;
            let is_early = self.queue_manager.now() < self.started_at + PRIORITY_SCAN_TIMEOUT;
            queue_arguments.priority_max > 0
                || queue_arguments.is_limited()
                || (queue_arguments.has_priority_classes && is_early)
        };
        if !is_counted && needs_count() {
            return Ok(false);
        }

        let end = self
            .backlog
            .as_ref()
            .map_or(end, |backlog| backlog.counted_end);
        let mut next_new_arrivals_start = end;
        let is_limited = self.queue.arguments.is_limited();
        // Only a length limit needs the number of requeued records.
        let requeued_count = |priority_level: &PriorityLevel| {
            if is_limited {
                priority_level.requeued_count()
            } else {
                0
            }
        };

        let mut requeued_in_other_levels: i64 =
            self.priority_levels.iter().map(requeued_count).sum();
        for priority_level in (0..self.priority_levels.len()).rev() {
            requeued_in_other_levels -= requeued_count(&self.priority_levels[priority_level]);
            while let Some(offset) = self.dispatch_level(
                priority_level,
                end,
                requeued_in_other_levels,
                &mut next_new_arrivals_start,
            ) {
                if reads_left.next().is_none() {
                    return Ok(false);
                }
                self.priority_levels[priority_level].read_window = super::read_committed(
                    &self.queue_manager,
                    &self.partition,
                    offset,
                    &mut self.read_stall,
                )
                .await?;
            }
            requeued_in_other_levels += requeued_count(&self.priority_levels[priority_level]);
        }

        if is_counted {
            self.dispatched_end = next_new_arrivals_start;
        }
        Ok(is_counted && !self.start_backlog_if_log_has_gaps(end))
    }

    /// Dispatches the records of one priority level up to the offset `end`. Returns an offset if
    /// the log has to be read there first, and `None` when the level is done.
    ///
    /// `requeued_in_other_levels` counts against the queue's length limit.
    /// `next_new_arrivals_start` is lowered to a record with a TTL of zero that still waits for a
    /// consumer.
    fn dispatch_level(
        &mut self,
        priority_level: usize,
        end: Offset,
        requeued_in_other_levels: i64,
        next_new_arrivals_start: &mut Offset,
    ) -> Option<Offset> {
        let PriorityLevel {
            progress: progress_store,
            read_window: window,
            waiting_head: head,
            ..
        } = &mut self.priority_levels[priority_level];
        let mut pass = PriorityDispatch {
            arguments: &self.queue.arguments,
            earlier_ttls: &self.earlier_ttls,
            partition: &self.partition,
            priority_level,
            progress_store,
            read_window: window,
            waiting_head: head,
            consumers: &mut self.consumers,
            backlog: &mut self.backlog,
            dead_letter_holder: &self.dead_letter_holder,
            dead_letters: &mut self.dead_letters.waiting,
            requeued_in_other_levels,
            end_offset: end,
            new_arrivals_start: self.dispatched_end,
            next_new_arrivals_start,
            epoch_start_offset: self.epoch_start_offset,
            queue_manager: &self.queue_manager,
            now_ms: self.queue_manager.internal_client.now_ms(),
        };
        progress_store.update(|progress| {
            pass.dispatch_head(progress)
                .or_else(|| pass.dispatch_to_cursors(progress))
                .or_else(|| pass.skip_other_priorities(progress))
        })
    }
}

/// The approximate bytes that a record takes on the disk besides its body.
const RECORD_OVERHEAD_BYTES: i64 = 256;

impl<'a> PriorityDispatch<'a> {
    /// Delivers the ready records of this priority in order, or discards those that are expired,
    /// over the delivery limit or over the length limit. Stops at the first record that has to wait
    /// for a consumer. Returns an offset if the log has to be read there first.
    fn dispatch_head(&mut self, progress: &mut Progress) -> Option<Offset> {
        loop {
            let (offset, failed_deliveries) = progress.first_available(Offset::ZERO);
            // Nothing of this priority is left.
            if offset >= self.end_offset
                || (offset == progress.end_offset()
                    && self
                        .backlog
                        .as_ref()
                        .is_some_and(|backlog| backlog.undelivered_count(self.priority_level) == 0))
            {
                progress.skip(offset..self.end_offset);
                *self.waiting_head = None;
                return None;
            }

            let is_overflowing = self.is_overflowing(progress);
            let is_head_unchanged = self.waiting_head.is_some_and(|head| {
                head.offset == offset
                    && head.failed_deliveries == failed_deliveries
                    && head.expires_ms.is_none_or(|ms| ms > self.now_ms)
            });

            // The waiting record is unchanged and still cannot go, so the log need not be read
            // again.
            if is_head_unchanged
                && !is_overflowing
                && !self.read_window.offsets.contains(&offset)
                && !self.has_free_consumer()
            {
                return None;
            }

            let (entry, info) = match self.look_up_record(progress, offset) {
                WindowLookup::Record(entry, info) => (entry, info),
                WindowLookup::Gap => continue,
                WindowLookup::NotInWindow => return Some(offset),
            };

            let expires_ms = self.expiry_ms(entry, info);
            let is_first_delivery = offset >= progress.end_offset();
            let is_expired = expires_ms.is_some_and(|ms| ms <= self.now_ms);
            let exceeds_delivery_limit = self.exceeds_delivery_limit(failed_deliveries);

            // A message with a TTL of zero is still delivered if a consumer is waiting for it.
            let is_deliverable = !exceeds_delivery_limit
                && (!is_expired || (is_first_delivery && offset >= self.new_arrivals_start))
                && progress.can_track(offset);
            let dispatched = self.to_dispatched(entry, failed_deliveries, is_first_delivery);
            let urgency = if is_expired || is_overflowing {
                Urgency::LastChance
            } else {
                Urgency::CanWait
            };
            if is_deliverable
                && let Some(consumer) = self.consumers.choose_for_record(
                    entry,
                    info.group_hash,
                    self.arguments,
                    urgency,
                )
            {
                progress.acquire_record(offset, &consumer.holder);
                consumer.push_delivery(dispatched);
            } else if is_deliverable
                && is_expired
                && expires_ms == Some(entry.timestamp.0)
                && self.now_ms < entry.timestamp.plus_ms(ZERO_TTL_WAIT_MS).0
                && self.consumers.will_have_capacity_for(entry, self.arguments)
            {
                // The TTL is zero, and a consumer is held up only by deliveries in transit, so the
                // record waits briefly.
                *self.next_new_arrivals_start = offset.min(*self.next_new_arrivals_start);
                let expires_ms = Some(self.now_ms + ZERO_TTL_CHECK_INTERVAL_MS);
                *self.waiting_head = Some(WaitingHead {
                    offset,
                    failed_deliveries,
                    expires_ms,
                });
                return None;
            } else {
                let cause = if exceeds_delivery_limit {
                    DeadLetterCause::DeliveryLimit
                } else if is_expired {
                    DeadLetterCause::Expired
                } else if is_overflowing {
                    DeadLetterCause::Full
                } else {
                    *self.waiting_head = Some(WaitingHead {
                        offset,
                        failed_deliveries,
                        expires_ms,
                    });
                    return None;
                };
                if !self.discard(progress, offset, failed_deliveries, cause) {
                    *self.waiting_head = None;
                    return None;
                }
            }

            match &mut self.backlog {
                Some(backlog) if is_first_delivery => {
                    backlog.remove_undelivered(self.priority_level, info);
                }
                Some(backlog) => backlog.remove_requeued(offset..offset.next()),
                None => {}
            }
        }
    }

    /// Serves the consumers that read past the first ready record, each from its own cursor: those
    /// with a JMS selector, and queue browsers, which only get copies. Returns an offset if the log
    /// has to be read there first.
    fn dispatch_to_cursors(&mut self, progress: &mut Progress) -> Option<Offset> {
        if !self.consumers.has_cursors {
            return None;
        }

        let priority_level = self.priority_level;
        let consumer_ids: Vec<u64> = self
            .consumers
            .eligible_in_turn(self.arguments)
            .filter(|(_, consumer)| !consumer.cursors.is_empty())
            .map(|(_, consumer)| consumer.id)
            .collect();

        for consumer_id in consumer_ids {
            while let Some(consumer) = self
                .consumers
                .get_for_delivery(consumer_id)
                .filter(|consumer| consumer.sent_count < consumer.send_limit)
            {
                let is_browser = consumer.options.is_browser;
                let (offset, failed_deliveries) =
                    progress.first_available(consumer.cursors[priority_level]);
                if offset >= self.end_offset
                    || !consumer.has_capacity()
                    || !(is_browser || progress.can_track(offset))
                {
                    break;
                }

                let record = match self.look_up_record(progress, offset) {
                    WindowLookup::Record(entry, info) => Some((entry, info)),
                    WindowLookup::Gap => None,
                    WindowLookup::NotInWindow => return Some(offset),
                };

                if record.is_some() && !is_browser && self.exceeds_delivery_limit(failed_deliveries)
                {
                    if !self.discard(
                        progress,
                        offset,
                        failed_deliveries,
                        DeadLetterCause::DeliveryLimit,
                    ) {
                        break;
                    }
                    if let Some(backlog) = &mut self.backlog {
                        backlog.remove_requeued(offset..offset.next());
                    }
                    continue;
                }

                let is_unexpired = record.is_some_and(|(entry, info)| {
                    self.expiry_ms(entry, info)
                        .is_none_or(|ms| ms > self.now_ms)
                });
                let group_owner = record
                    .and_then(|(entry, info)| self.consumers.group_owner(entry, info.group_hash));
                let dispatched = record.map(|(entry, _)| {
                    self.to_dispatched(entry, failed_deliveries, offset >= progress.end_offset())
                });
                let consumer = self.consumers.get_for_delivery(consumer_id)?;
                let is_match = is_unexpired
                    && record.is_some_and(|(entry, _)| consumer.matches_selector(entry));
                let is_for_other_consumer =
                    !is_browser && group_owner.is_some_and(|owner_id| owner_id != consumer_id);
                // The cursor must not pass a matching record that this consumer cannot take now.
                if is_match
                    && (is_for_other_consumer
                        || record.is_some_and(|(entry, _)| !consumer.try_reserve_memory(entry)))
                {
                    break;
                }

                consumer.cursors[priority_level] = offset.next();
                let Some(((_, info), dispatched)) = record.zip(dispatched) else {
                    continue;
                };
                if !is_browser && offset >= progress.end_offset() {
                    self.track_ready_record(progress, offset, info);
                }

                let consumer = self.consumers.get_for_delivery(consumer_id)?;
                if is_match && (is_browser || progress.acquire_record(offset, &consumer.holder)) {
                    consumer.push_delivery(dispatched);
                    let group = if is_browser { None } else { info.group_hash };
                    self.consumers.assign_group(group, consumer_id);
                    if !is_browser && let Some(backlog) = &mut self.backlog {
                        backlog.remove_requeued(offset..offset.next());
                    }
                }
            }
        }
        None
    }

    /// Whether a consumer without a selector can take another record.
    fn has_free_consumer(&mut self) -> bool {
        self.consumers
            .eligible_in_turn(self.arguments)
            .any(|(_, consumer)| consumer.cursors.is_empty() && consumer.has_capacity())
    }

    /// Moves the progress of this priority forward while its first record waits for a consumer and
    /// most later records are finished. Records of this priority become individually tracked, and
    /// those of other priorities are skipped. This priority would otherwise keep them all on the
    /// disk.
    ///
    /// Returns an offset if the log has to be read there first.
    fn skip_other_priorities(&mut self, progress: &mut Progress) -> Option<Offset> {
        // A consumer that can take a record would move the read window back.
        let has_priorities = self.arguments.priority_level(u8::MAX) > 0;
        if !has_priorities
            || self.waiting_head.is_none()
            || self
                .consumers
                .eligible_in_turn(self.arguments)
                .any(|(_, consumer)| consumer.has_capacity())
            || !self.is_mostly_finished(progress.end_offset())
        {
            return None;
        }
        loop {
            let offset = progress.end_offset();
            let backlog = self.backlog.as_ref()?;
            if offset >= self.end_offset || !progress.can_track(offset) {
                return None;
            }
            if backlog.undelivered_count(self.priority_level) == 0 {
                progress.skip(offset..self.end_offset);
                return None;
            }
            match self.look_up_record(progress, offset) {
                WindowLookup::Record(_, info) => self.track_ready_record(progress, offset, info),
                WindowLookup::Gap => {}
                WindowLookup::NotInWindow => return Some(offset),
            }
        }
    }

    /// Whether fewer than half of the records, or of the stored bytes, from the offset `from` on
    /// still wait for a consumer.
    fn is_mostly_finished(&self, from: Offset) -> bool {
        let Some((waiting_count, waiting_bytes)) =
            self.backlog.as_ref().map(Backlog::count_and_bytes)
        else {
            return false;
        };
        let stored_bytes = || {
            let size = self
                .partition
                .touch_log_if_open()
                .map_or(0, |log| log.size_of_segments(from..self.end_offset));
            i64::try_from(size).unwrap_or(i64::MAX)
        };
        let offset_count = self.end_offset - from;
        offset_count > 2 * waiting_count
            || (offset_count > waiting_count
                && stored_bytes() > 2 * (waiting_bytes + waiting_count * RECORD_OVERHEAD_BYTES))
    }

    /// Moves the progress past a never-delivered record, but leaves that record ready. It then
    /// counts like a requeued one.
    fn track_ready_record(&mut self, progress: &mut Progress, offset: Offset, info: DispatchInfo) {
        progress.track_until(offset.next());
        if let Some(backlog) = &mut self.backlog {
            backlog.remove_undelivered(self.priority_level, info);
            backlog.add_requeued(offset, info);
        }
    }

    /// Looks up the record at `offset` in the cached read. If the offset has no record, or one of
    /// another priority, this moves `progress` past it and returns `Gap`.
    fn look_up_record(&self, progress: &mut Progress, offset: Offset) -> WindowLookup<'a> {
        if !self.read_window.offsets.contains(&offset) {
            return WindowLookup::NotInWindow;
        }

        let gap_end = match self.read_window.first_at_or_after(offset) {
            Some(entry) if entry.offset == offset => {
                match DispatchInfo::from_record(&entry.record()) {
                    info if usize::from(self.arguments.priority_level(info.priority))
                        == self.priority_level =>
                    {
                        return WindowLookup::Record(entry, info);
                    }
                    _ => offset.next(),
                }
            }
            next_entry => next_entry.map_or(self.read_window.offsets.end, |entry| entry.offset),
        };

        // Every priority passes the same gap, so only the lowest one counts it.
        if self.priority_level == 0
            && self
                .read_window
                .first_at_or_after(offset)
                .is_none_or(|entry| entry.offset > offset)
        {
            self.progress_store.skip_missing(progress, offset..gap_end);
        } else {
            progress.skip(offset..gap_end);
        }
        WindowLookup::Gap
    }

    fn exceeds_delivery_limit(&self, failures: i16) -> bool {
        self.arguments
            .delivery_limit
            .is_some_and(|limit| i64::from(failures) > limit)
    }

    /// Returns when a record expires: by the TTL that its queue had when it arrived, or by its own,
    /// whichever comes first. `None` means never.
    fn expiry_ms(&self, entry: &Entry, info: DispatchInfo) -> Option<i64> {
        let ttl_at_arrival = self
            .earlier_ttls
            .iter()
            .find(|ttl| entry.timestamp.0 < ttl.until_ms);
        ttl_at_arrival
            .map_or(self.arguments.message_ttl_ms, |ttl| ttl.ttl_ms)
            .map(|ms| entry.timestamp.plus_ms(ms).0)
            .into_iter()
            .chain(info.expires_ms)
            .min()
    }

    /// Builds the form in which a record is sent to a consumer's node, with its priority level and
    /// what tells a redelivery.
    fn to_dispatched(
        &self,
        entry: &Entry,
        failed_deliveries: i16,
        is_first_delivery: bool,
    ) -> DispatchedRecord {
        let offset = entry.offset.0;
        let timestamp = entry.timestamp.0;
        let priority_level = self.priority_level.try_into().unwrap_or(0);
        DispatchedRecord {
            offset,
            timestamp,
            priority_level,
            failed_deliveries,
            is_first_delivery,
            is_from_earlier_leader: entry.offset < self.epoch_start_offset,
            record: delivery_bytes(self.read_window, entry),
        }
    }

    /// Whether the queue exceeds a length or byte limit, and so has to drop the record at its head.
    fn is_overflowing(&self, progress: &Progress) -> bool {
        let drops_head =
            self.arguments.is_limited() && self.arguments.overflow == Overflow::DropHead;
        if !drops_head {
            return false;
        }

        self.backlog
            .as_ref()
            .map(Backlog::count_and_bytes)
            .is_some_and(|(undelivered_count, bytes)| {
                let (requeued_count, _) = progress.in_flight_counts();
                let ready_count =
                    undelivered_count + self.requeued_in_other_levels + requeued_count;
                self.arguments
                    .length_max
                    .is_some_and(|max| ready_count > max)
                    || self.arguments.bytes_max.is_some_and(|max| bytes > max)
            })
    }

    /// Removes a record from the queue for `cause`. Without dead-lettering, the record is dropped.
    /// Otherwise it stays acquired until its dead letter is stored. Returns false, and does
    /// nothing, if the progress cannot track another record.
    fn discard(
        &mut self,
        progress: &mut Progress,
        offset: Offset,
        delivery_count: i16,
        cause: DeadLetterCause,
    ) -> bool {
        let priority_level = self.priority_level;
        let missing_queues = Vec::new();
        let dead_letter = DeadLetter {
            offset,
            priority_level,
            cause,
            delivery_count,
            missing_queues,
            was_rejected: false,
        };
        let partition_id = self.partition.id();
        // Messages below this offset keep the guarantee of an at-least-once policy that has been
        // removed.
        let retained_end = || {
            self.queue_manager
                .node()
                .image()
                .topology()
                .retained_dead_letters_end(partition_id.topic_id, partition_id.index)
        };

        if self.arguments.dead_letter_exchange.is_none() && offset.0 >= retained_end() {
            dead_letter.cause.count_dropped(self.partition, offset);
            progress.skip(dead_letter.offset..dead_letter.offset.next());
            return true;
        }

        let is_acquired = progress.acquire_record(dead_letter.offset, self.dead_letter_holder);
        if is_acquired {
            self.dead_letters.push_back(dead_letter);
        }
        is_acquired
    }
}
