//! Decides what happens to the records at the head of a queue: which member gets each, and which are dropped or dead-lettered.

use std::collections::VecDeque;
use std::time::Duration;

use broker::budget::FREE_BYTES;
use broker::entries::{Entry, Window};
use broker::queues::{DirectQueue, Holder, Queue as Progress};
use broker::topology::{Overflow, QueueArguments};
use bytes::Bytes;
use gateway::Result;
use records::Offset;

use super::backlog::Backlog;
use super::counting::READS_MAX;
use super::members::Members;
use super::{Dispatcher, PriorityLevel, WaitingHead};
use crate::driver::dead_letters::{Cause, DeadLetter};
use crate::driver::rpc::DispatchedRecord;
use crate::message::DispatchInfo;

/// How long a new dispatcher of a quorum queue looks for high priorities before it delivers. A long backlog must not stop its consumers.
const CLASSES_WAIT: Duration = Duration::from_secs(2);
/// A read window above this size is retained only while members are consuming from it.
const KEPT_BYTES_MAX: usize = 128 << 10;
/// How long a record with a TTL of zero waits for a consumer that is held up only by deliveries in transit, and how often that is checked.
const PASSING_MS: i64 = 2_000;
const PASSING_CHECK_MS: i64 = 100;

/// One dispatch pass over one priority, while its progress is locked.
struct LevelPass<'a> {
    rules: &'a QueueArguments,
    earlier_ttls: &'a [broker::topology::EarlierTtl],
    routing: &'a crate::driver::routing::Routing,
    partition: &'a broker::Partition,
    level: usize,
    queue: &'a DirectQueue,
    window: &'a Window,
    head: &'a mut Option<WaitingHead>,
    members: &'a mut Members,
    backlog: &'a mut Option<Backlog>,
    dead_letter_holder: &'a Holder,
    dead_letters: &'a mut VecDeque<DeadLetter>,
    /// The records of the other priorities that were put back.
    others_ready: i64,
    end: Offset,
    /// Records from this offset on have just arrived.
    fresh_from: Offset,
    /// Records from this offset on still count as just arrived in the next pass.
    stays_fresh: &'a mut Offset,
    inherited_end: Offset,
    now_ms: i64,
}

/// What the read window has at a ready offset.
enum Lookup<'a> {
    Record(&'a Entry, DispatchInfo),
    /// The offset has no record of this priority. The progress has been moved past it.
    Gap,
    Unread,
}

/// Returns the bytes of a record for delivery. They are copied out of a large window: the memory budget counts only the record, so it must
/// not keep a whole batch alive.
pub(super) fn record_of(window: &Window, entry: &Entry) -> Bytes {
    if window.bytes > KEPT_BYTES_MAX.max(2 * entry.bytes.len()) {
        Bytes::copy_from_slice(&entry.bytes)
    } else {
        entry.bytes.clone()
    }
}

impl Dispatcher {
    /// How many messages wait for a consumer.
    pub(super) fn ready(&self) -> i64 {
        if self.queue.rules.is_stream() {
            let offsets = self.stream_offsets();
            return (offsets.end - offsets.start - self.stream_gaps).max(0);
        }

        let put_back: i64 =
            self.levels.iter().map(|it| it.progress.with(|it| it.open_counts().0)).sum();
        let undelivered =
            || (self.partition.last_stable() - self.levels[0].progress.with(|it| it.end())).max(0);
        let uncounted = |end| {
            if self.stall.is_some() { self.partition.last_stable().max(end) - end } else { 0 }
        };
        put_back
            + self.backlog.as_ref().map_or_else(undelivered, |it| it.total().0 + uncounted(it.end))
    }

    /// Dispatches all records that can go now. Returns false if the pass is incomplete, and has to be repeated.
    pub(super) async fn dispatch(&mut self) -> Result<bool> {
        if self.queue.rules.is_stream() {
            self.count_stream_gaps().await;
            return self.dispatch_stream().await.map(|()| true);
        }

        let is_complete = match self.dispatch_levels().await {
            Err(_) if self.stall.is_some() => false,
            outcome => outcome?,
        };
        self.limit_windows(is_complete);
        Ok(is_complete)
    }

    /// Keeps a large read window only while it is in use and the node's read-ahead budget has room for it.
    fn limit_windows(&mut self, is_complete: bool) {
        let leases = &self.routing.remote.drivers.leases;
        for PriorityLevel { window, head, permit, .. } in &mut self.levels {
            let is_used = !self.members.is_empty() && window.entries.len() > 1 && head.is_some();
            let is_wanted = is_used || !is_complete || window.bytes <= KEPT_BYTES_MAX;
            permit.take_if(|it| !is_wanted || it.num_permits() != window.bytes);
            if window.bytes > FREE_BYTES && permit.is_none() {
                *permit = is_wanted.then(|| leases.keep_read(window.bytes)).flatten();
                if permit.is_none() {
                    *window = Window::default();
                }
            }
        }
    }

    /// Dispatches each priority, the highest first. Returns false if the pass is incomplete.
    async fn dispatch_levels(&mut self) -> Result<bool> {
        let mut reads = 0..READS_MAX;
        let start = self.partition.log_start();
        let end = self.partition.last_stable();

        // Retention or an operator has deleted records. The engine may have passed them already.
        let has_lost_records = start > self.seen_start && start > self.start();
        self.seen_start = start;
        if has_lost_records
            || self.levels.iter().any(|it| it.progress.with(|it| it.head(Offset::ZERO).0 < start))
        {
            DirectQueue::pass_deleted(self.levels.iter().map(|it| &it.progress));
            self.reset_backlog();
        }

        let is_counted = self.count_backlog(end).await?;
        let needs_count = || {
            let rules = &self.queue.rules;
            let is_early = self.routing.now() < self.began_at + CLASSES_WAIT;
            rules.priority_max > 0 || rules.is_limited() || (rules.has_priority_classes && is_early)
        };
        if !is_counted && needs_count() {
            return Ok(false);
        }

        let end = self.backlog.as_ref().map_or(end, |it| it.end);
        let mut stays_fresh = end;
        let is_limited = self.queue.rules.is_limited();
        let put_back = |level: &PriorityLevel| {
            if is_limited { level.progress.with(|it| it.open_counts().0) } else { 0 }
        };

        let mut others_ready: i64 = self.levels.iter().map(put_back).sum();
        for level in (0..self.levels.len()).rev() {
            others_ready -= put_back(&self.levels[level]);
            while let Some(offset) = self.dispatch_level(level, end, others_ready, &mut stays_fresh)
            {
                if reads.next().is_none() {
                    return Ok(false);
                }
                self.levels[level].window =
                    super::read(&self.routing, &self.partition, offset, &mut self.stall).await?;
            }
            others_ready += put_back(&self.levels[level]);
        }

        if is_counted {
            self.dispatched_end = stays_fresh;
        }
        Ok(is_counted && !self.begin_backlog_for_gaps(end))
    }

    /// Dispatches one priority up to `end`. Returns an offset if the log has to be read there first.
    fn dispatch_level(
        &mut self,
        level: usize,
        end: Offset,
        others_ready: i64,
        stays_fresh: &mut Offset,
    ) -> Option<Offset> {
        let PriorityLevel { progress, window, head, .. } = &mut self.levels[level];
        let mut pass = LevelPass {
            rules: &self.queue.rules,
            earlier_ttls: &self.earlier_ttls,
            partition: &self.partition,
            level,
            queue: progress,
            window,
            head,
            members: &mut self.members,
            backlog: &mut self.backlog,
            dead_letter_holder: &self.dead_letter_holder,
            dead_letters: &mut self.letters.waiting,
            others_ready,
            end,
            fresh_from: self.dispatched_end,
            stays_fresh,
            inherited_end: self.inherited_end,
            routing: &self.routing,
            now_ms: self.routing.remote.now_ms(),
        };
        progress.with(|it| {
            pass.at_head(it)
                .or_else(|| pass.past_head(it))
                .or_else(|| pass.pass_other_priorities(it))
        })
    }
}

/// About what a record takes on the disk besides its body.
const RECORD_OVERHEAD: i64 = 256;

impl<'a> LevelPass<'a> {
    /// Delivers or discards the first ready record, until one has to wait. Returns an offset if the log has to be read there first.
    fn at_head(&mut self, progress: &mut Progress) -> Option<Offset> {
        let is_single = self.rules.has_single_consumer;
        loop {
            let (at, failures) = progress.head(Offset::ZERO);
            if at >= self.end
                || (at == progress.end()
                    && self.backlog.as_ref().is_some_and(|it| it.count(self.level) == 0))
            {
                progress.skip(at..self.end);
                *self.head = None;
                return None;
            }

            let is_overflowing = self.is_overflowing(progress);
            let is_known = self.head.is_some_and(|head| {
                head.offset == at
                    && head.failures == failures
                    && head.expires_ms.is_none_or(|ms| ms > self.now_ms)
            });

            if is_known
                && !is_overflowing
                && !self.window.offsets.contains(&at)
                && !self.has_free_consumer()
            {
                return None;
            }

            let (entry, info) = match self.find(progress, at) {
                Lookup::Record(entry, info) => (entry, info),
                Lookup::Gap => continue,
                Lookup::Unread => return Some(at),
            };

            let expires_ms = self.expiry(entry, info);
            let is_new = at >= progress.end();
            let is_expired = expires_ms.is_some_and(|it| it <= self.now_ms);
            let exceeds_delivery_limit = self.exceeds_delivery_limit(failures);

            // A message with a TTL of zero is still delivered if a consumer is waiting for it.
            let may_go = !exceeds_delivery_limit
                && (!is_expired || (is_new && at >= self.fresh_from))
                && progress.reaches(at);
            let dispatched = self.to_dispatched(entry, failures, is_new);
            if may_go
                && let Some(member) =
                    self.members.choose(entry, info.group, is_single, is_expired || is_overflowing)
            {
                progress.hold(at, &member.holder);
                member.send(dispatched);
            } else if may_go
                && is_expired
                && expires_ms == Some(entry.timestamp.0)
                && self.now_ms < entry.timestamp.plus_ms(PASSING_MS).0
                && self.members.await_room(entry, is_single)
            {
                *self.stays_fresh = at.min(*self.stays_fresh);
                let expires_ms = Some(self.now_ms + PASSING_CHECK_MS);
                *self.head = Some(WaitingHead { offset: at, failures, expires_ms });
                return None;
            } else {
                let cause = if exceeds_delivery_limit {
                    Cause::DeliveryLimit
                } else if is_expired {
                    Cause::Expired
                } else if is_overflowing {
                    Cause::Full
                } else {
                    *self.head = Some(WaitingHead { offset: at, failures, expires_ms });
                    return None;
                };
                if !self.discard(progress, at, failures, cause) {
                    *self.head = None;
                    return None;
                }
            }

            match &mut self.backlog {
                Some(backlog) if is_new => backlog.remove(self.level, info),
                Some(backlog) => backlog.remove_returned(at..at.next()),
                None => {}
            }
        }
    }

    /// Serves the members that read past the head: those with a filter, and browsers.
    /// Returns an offset if the log has to be read there first.
    fn past_head(&mut self, progress: &mut Progress) -> Option<Offset> {
        if !self.members.has_cursors {
            return None;
        }

        let level = self.level;
        let has_single_consumer = self.rules.has_single_consumer;
        let ids: Vec<u64> = self
            .members
            .served(has_single_consumer)
            .filter(|(_, member)| !member.cursors.is_empty())
            .map(|(_, member)| member.id)
            .collect();

        for id in ids {
            while let Some(member) = self.members.find_receiver(id).filter(|it| it.sent < it.limit)
            {
                let is_browser = member.options.is_browser;
                let (at, failures) = progress.head(member.cursors[level]);
                if at >= self.end || !member.has_room() || !(is_browser || progress.reaches(at)) {
                    break;
                }

                let found = match self.find(progress, at) {
                    Lookup::Record(entry, info) => Some((entry, info)),
                    Lookup::Gap => None,
                    Lookup::Unread => return Some(at),
                };

                if found.is_some() && !is_browser && self.exceeds_delivery_limit(failures) {
                    if !self.discard(progress, at, failures, Cause::DeliveryLimit) {
                        break;
                    }
                    if let Some(backlog) = &mut self.backlog {
                        backlog.remove_returned(at..at.next());
                    }
                    continue;
                }

                let is_unexpired = found.is_some_and(|(entry, info)| {
                    self.expiry(entry, info).is_none_or(|it| it > self.now_ms)
                });
                let owner = found.and_then(|(entry, info)| self.members.owner(entry, info.group));
                let dispatched = found
                    .map(|(entry, _)| self.to_dispatched(entry, failures, at >= progress.end()));
                let member = self.members.find_receiver(id)?;
                let is_wanted = is_unexpired && found.is_some_and(|(entry, _)| member.wants(entry));
                let is_for_other = !is_browser && owner.is_some_and(|it| it != id);
                if is_wanted
                    && (is_for_other || found.is_some_and(|(entry, _)| !member.makes_room(entry)))
                {
                    break;
                }

                member.cursors[level] = at.next();
                let Some(((_, info), dispatched)) = found.zip(dispatched) else { continue };
                if !is_browser && at >= progress.end() {
                    self.open(progress, at, info);
                }

                let member = self.members.find_receiver(id)?;
                if is_wanted && (is_browser || progress.hold(at, &member.holder)) {
                    member.send(dispatched);
                    let group = if is_browser { None } else { info.group };
                    self.members.assign_group(group, id);
                    if !is_browser && let Some(backlog) = &mut self.backlog {
                        backlog.remove_returned(at..at.next());
                    }
                }
            }
        }
        None
    }

    /// Whether a consumer that reads at the head has room.
    fn has_free_consumer(&mut self) -> bool {
        let is_single = self.rules.has_single_consumer;
        self.members.served(is_single).any(|(_, it)| it.cursors.is_empty() && it.has_room())
    }

    /// While the head waits and most records after it are finished, opens those of this priority and passes the others. This priority
    /// would otherwise keep them all on the disk. Returns an offset if the log has to be read there first.
    fn pass_other_priorities(&mut self, progress: &mut Progress) -> Option<Offset> {
        // A member with room would move the read window back.
        let is_single = self.rules.has_single_consumer;
        if self.rules.level_of(u8::MAX) == 0
            || self.head.is_none()
            || self.members.served(is_single).any(|(_, it)| it.has_room())
            || !self.has_finished_most(progress.end())
        {
            return None;
        }
        loop {
            let at = progress.end();
            let backlog = self.backlog.as_ref()?;
            if at >= self.end || !progress.reaches(at) {
                return None;
            }
            if backlog.count(self.level) == 0 {
                progress.skip(at..self.end);
                return None;
            }
            match self.find(progress, at) {
                Lookup::Record(_, info) => self.open(progress, at, info),
                Lookup::Gap => {}
                Lookup::Unread => return Some(at),
            }
        }
    }

    /// Whether fewer than half of the records or of the bytes from `from` on still wait.
    fn has_finished_most(&self, from: Offset) -> bool {
        let Some((count, bytes)) = self.backlog.as_ref().map(Backlog::total) else { return false };
        let stored_bytes = || {
            let size =
                self.partition.log_at_hand().map_or(0, |log| log.size_of_segments(from..self.end));
            i64::try_from(size).unwrap_or(i64::MAX)
        };
        let offsets = self.end - from;
        offsets > 2 * count
            || (offsets > count && stored_bytes() > 2 * (bytes + count * RECORD_OVERHEAD))
    }

    /// Opens the first record that no member has looked at, and leaves it ready.
    fn open(&mut self, progress: &mut Progress, at: Offset, info: DispatchInfo) {
        progress.open_until(at.next());
        if let Some(backlog) = &mut self.backlog {
            backlog.remove(self.level, info);
            backlog.add_returned(at, info);
        }
    }

    /// Looks up the record at an offset in the read window. Moves the progress past a gap, or past a record of another priority.
    fn find(&self, progress: &mut Progress, at: Offset) -> Lookup<'a> {
        if !self.window.offsets.contains(&at) {
            return Lookup::Unread;
        }

        let gap_end = match self.window.since(at) {
            Some(entry) if entry.offset == at => match DispatchInfo::of(&entry.record()) {
                info if usize::from(self.rules.level_of(info.priority)) == self.level => {
                    return Lookup::Record(entry, info);
                }
                _ => at.next(),
            },
            next => next.map_or(self.window.offsets.end, |it| it.offset),
        };

        // Every priority passes the same gap, so only the lowest one counts it.
        if self.level == 0 && self.window.since(at).is_none_or(|it| it.offset > at) {
            self.queue.pass(progress, at..gap_end);
        } else {
            progress.skip(at..gap_end);
        }
        Lookup::Gap
    }

    fn exceeds_delivery_limit(&self, failures: i16) -> bool {
        self.rules.delivery_limit.is_some_and(|it| i64::from(failures) > it)
    }

    /// When a record expires: by the TTL that its queue had when it arrived, or by its own, whichever comes first.
    fn expiry(&self, entry: &Entry, info: DispatchInfo) -> Option<i64> {
        let earlier = self.earlier_ttls.iter().find(|it| entry.timestamp.0 < it.until_ms);
        earlier
            .map_or(self.rules.message_ttl_ms, |it| it.ttl_ms)
            .map(|ms| entry.timestamp.plus_ms(ms).0)
            .into_iter()
            .chain(info.expires_ms)
            .min()
    }

    /// Packs a record for a member, with its priority level and the number of its failed deliveries.
    fn to_dispatched(&self, entry: &Entry, failures: i16, is_first: bool) -> DispatchedRecord {
        let offset = entry.offset.0;
        let timestamp = entry.timestamp.0;
        let level = self.level.try_into().unwrap_or(0);
        DispatchedRecord {
            offset,
            timestamp,
            level,
            failures,
            is_first,
            is_inherited: entry.offset < self.inherited_end,
            record: record_of(self.window, entry),
        }
    }

    /// Whether the queue exceeds a length or byte limit, and so has to drop the record at its head.
    fn is_overflowing(&self, progress: &Progress) -> bool {
        let drops_head = self.rules.is_limited() && self.rules.overflow == Overflow::DropHead;
        if !drops_head {
            return false;
        }

        self.backlog.as_ref().map(Backlog::total).is_some_and(|(count, bytes)| {
            let count = count + self.others_ready + progress.open_counts().0;
            self.rules.length_max.is_some_and(|it| count > it)
                || self.rules.bytes_max.is_some_and(|it| bytes > it)
        })
    }

    /// Drops a record, or holds it until its dead letter is stored. Returns false if too many records are open.
    fn discard(
        &mut self,
        progress: &mut Progress,
        offset: Offset,
        deliveries: i16,
        cause: Cause,
    ) -> bool {
        let level = self.level;
        let missing_queues = Vec::new();
        let dead =
            DeadLetter { offset, level, cause, deliveries, missing_queues, was_refused: false };
        let id = self.partition.id();
        let kept_end =
            || self.routing.node().image().topology().kept_letters_end(id.topic_id, id.index);

        if self.rules.dead_letter_exchange.is_none() && offset.0 >= kept_end() {
            dead.cause.count_dropped(self.partition, offset);
            progress.skip(dead.offset..dead.offset.next());
            return true;
        }

        let is_held = progress.hold(dead.offset, self.dead_letter_holder);
        if is_held {
            self.dead_letters.push_back(dead);
        }
        is_held
    }
}
