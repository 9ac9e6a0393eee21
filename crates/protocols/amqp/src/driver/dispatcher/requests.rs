//! What a dispatcher does with each request.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use broker::queues::Holder;
use futures_util::future::join_all;
use gateway::filter::Selector;
use records::{LeaderEpoch, Offset};

use super::Dispatcher;
use super::backlog::Backlog;
use super::members::Member;
use crate::driver::dead_letters::{Cause, DeadLetter};
use crate::driver::rpc::{
    Attach, DeliveredRange, Depth, Outcome, QueueReply, QueueRequest, Update,
};
use crate::driver::slots::{Reply, Request};
use crate::limits::MEMBER_SILENCE_MAX;

impl Dispatcher {
    /// Answers a request, or keeps it for after the next dispatch pass.
    pub(super) fn take(&mut self, request: Request) {
        let Some((ask, reply)) = request else { return self.drop_lost_members() };
        let now = self.routing.now();
        self.asked_at = now;
        if self.members.consumers().next().is_some()
            || matches!(ask, QueueRequest::Count { is_use: true } | QueueRequest::Update { .. })
        {
            self.used_at = now;
        }

        match ask {
            QueueRequest::Attach(attach) => drop(reply.send(self.attach(*attach))),
            QueueRequest::Activity => {
                let consumers = self
                    .members
                    .consumers()
                    .map(|it| (it.who.clone(), it.origin.clone(), it.held()));
                let rates = self.members.rates_since(now.saturating_sub(2 * super::TICK));
                drop(reply.send(QueueReply::Active(rates, consumers.collect())));
            }
            QueueRequest::Take { member, received, wants } => {
                match self.members.find(member) {
                    Some(member) => {
                        member.confirm(received);
                        member.heard_at = now;
                        if wants {
                            member.parked = Some(reply);
                        } else {
                            drop(reply.send(QueueReply::Taken {
                                epoch: self.epoch.0,
                                messages: Vec::new(),
                            }));
                        }
                    }
                    None => drop(reply.send(QueueReply::Unknown)),
                }
            }
            QueueRequest::Update { member, ref update } => match self.update(member, update) {
                None => drop(reply.send(QueueReply::Unknown)),
                Some(sent) if self.is_abandoned() => {
                    self.deferred.push((reply, QueueReply::Updated { sent, ready: 0 }));
                }
                Some(_) if update.drains && !update.leaves => self.postponed.push((ask, reply)),
                Some(sent) => self.reply(
                    reply,
                    QueueReply::Updated { sent, ready: 0 },
                    update.leaves || update.syncs,
                ),
            },
            QueueRequest::Count { .. }
            | QueueRequest::CountAll { .. }
            | QueueRequest::Purge
            | QueueRequest::StoreDeadLetters => self.postponed.push((ask, reply)),
            QueueRequest::Describe(member) => {
                let consumers = Vec::from_iter(self.members.find(member).map(|it| {
                    let connection =
                        it.origin.connection.as_ref().map(|id| format!(", connection {id}"));
                    let address = format!("{}{}", it.who.address, connection.unwrap_or_default());
                    crate::driver::rpc::ConsumerView { address, ..it.who.clone() }
                }));
                drop(reply.send(QueueReply::Counted(Depth { consumers, ..Depth::default() })));
            }
        }
    }

    /// Whether an auto-delete queue has lost its last consumer. Only the first partition decides that.
    pub(super) fn is_abandoned(&self) -> bool {
        self.queue.declared.is_auto_delete
            && self.partition.id().index == 0
            && self.members.had_consumer
            && self.members.consumers().next().is_none()
    }

    /// Sends an answer. With `waits`, it is sent only once all progress so far is stored, and never if storing fails.
    pub(super) fn reply(&self, reply: Reply, answer: QueueReply, waits: bool) {
        if !waits {
            return drop(reply.send(answer));
        }
        let storing = join_all(self.levels.iter().map(|it| it.progress.stored()));
        self.routing.remote.spawn(async move {
            if storing.await.into_iter().all(|it| it) {
                let _ = reply.send(answer);
            }
        });
    }

    /// Whether records for a member have yet to be read.
    fn awaits_read(&mut self, member: u64) -> bool {
        if self.queue.rules.is_stream() {
            self.members.find(member).is_some_and(|it| it.awaits_read)
        } else {
            self.stall.is_some()
        }
    }

    /// Serves the requests that have waited for a complete dispatch pass: drains, counts, purges, and those to store the dead letters.
    /// Only such a pass finds all expired messages.
    pub(super) fn answer_postponed(&mut self) {
        for (ask, reply) in std::mem::take(&mut self.postponed) {
            // A declaration must not find a queue that is about to be deleted. A drain must not find a queue empty while its head is still
            // in tiered storage.
            if (self.is_ending && matches!(ask, QueueRequest::Count { is_use: true }))
                || matches!(ask, QueueRequest::Update { member, .. } if self.awaits_read(member))
            {
                self.postponed.push((ask, reply));
                continue;
            }

            // A purge that has failed for its client must not drop the messages that were sent since.
            let is_void =
                || reply.is_closed() || self.routing.node().link().check(&reply.validity).is_err();
            if matches!(ask, QueueRequest::Purge) && is_void() {
                continue;
            }

            if matches!(ask, QueueRequest::StoreDeadLetters) {
                self.letters.store_all(reply.sender);
                continue;
            }

            let ready = self.ready();
            if let QueueRequest::Update { member, update } = ask {
                let answer = self.members.find(member).map_or(QueueReply::Unknown, |it| {
                    it.limit = it.sent;
                    QueueReply::Updated { sent: it.sent, ready }
                });
                self.reply(reply, answer, update.syncs);
                continue;
            }

            let held: i64 =
                self.levels.iter().map(|it| it.progress.with(|it| it.open_counts().1)).sum();
            let (hidden, hidden_bytes) = match ask {
                QueueRequest::CountAll { for_deletion } => {
                    let on_their_way = self.letters.len() + self.members.undelivered_count();
                    let on_their_way = if for_deletion { on_their_way } else { 0 };
                    let (count, bytes) = self.behind_transactions();
                    (count + i64::try_from(on_their_way).unwrap_or(0), bytes)
                }
                _ => (0, 0),
            };

            let depth = Depth {
                ready: ready + hidden,
                bytes: self.backlog.as_ref().map_or(0, |it| it.total().1) + hidden_bytes,
                unacknowledged: held,
                consumers: self.members.consumers().map(|it| it.who.clone()).collect(),
            };

            let purges = matches!(ask, QueueRequest::Purge);
            if purges {
                self.purge_ready();
            }
            self.reply(reply, QueueReply::Counted(depth), purges);
        }
    }

    /// Upper bounds for the number and the bytes of the messages that [`Dispatcher::ready`] leaves out, because a transaction was open.
    fn behind_transactions(&self) -> (i64, i64) {
        let counted_to = match &self.backlog {
            Some(backlog) if self.stall.is_none() => backlog.end.max(self.partition.log_start()),
            _ => self.partition.last_stable(),
        };
        let end = self.partition.high_watermark();
        let count = (end - counted_to).max(0);
        let Some(bytes_max) = self.queue.rules.bytes_max.filter(|_| count > 0) else {
            return (count, 0);
        };

        // Records that cannot be measured at once count as a full queue.
        let wanted = (usize::try_from(bytes_max).unwrap_or(usize::MAX), true);
        let log = self.partition.log_at_hand();
        let slice =
            log.and_then(|log| log.try_read(counted_to..end, wanted, broker::Wait::Never).ok()?);
        let whole = slice.filter(|slice| slice.next >= end);
        (count, whole.and_then(|slice| slice.len().try_into().ok()).unwrap_or(bytes_max))
    }

    /// Drops all ready messages. Pending dead letters go too, if some are protected or the queue has no dead-letter exchange.
    fn purge_ready(&mut self) {
        // An overdue queue would otherwise expire before the purge is answered.
        let now = self.routing.now();
        if self.unused_at() <= now && self.ends_at() == Duration::MAX {
            self.used_at = now;
        }

        if self.letters.has_protected() || self.queue.rules.dead_letter_exchange.is_none() {
            for DeadLetter { level, offset, .. } in self.letters.purge() {
                self.levels[level].progress.with(|it| it.finish(offset..offset.next()));
            }
        }

        let end = match &self.backlog {
            Some(backlog) if self.stall.is_none() => backlog.end,
            _ => self.partition.last_stable(),
        };
        for level in &self.levels {
            level.progress.with(|it| _ = it.skip(Offset::ZERO..end));
        }
        self.reset_backlog();
    }

    /// Forgets the counts of the backlog, so that the next pass counts it again.
    pub(super) fn reset_backlog(&mut self) {
        if let Some(backlog) = &mut self.backlog {
            *backlog = Backlog::default();
        }
    }

    /// Adds a member, and gives it the records that it claims from an earlier dispatcher.
    fn attach(&mut self, attach: Attach) -> QueueReply {
        let Attach { member: id, node, options, who, was_active, claims, origin, stream } = attach;
        if self.members.find(id).is_some() {
            return QueueReply::Attached;
        }

        // An exclusive consumer is the only one.
        let first = self.members.consumers().next();
        if !options.is_transient
            && first.is_some_and(|it| it.options.is_exclusive || options.is_exclusive)
        {
            return QueueReply::InUse;
        }

        let holder: Holder = id.to_string().into();
        for (level, offsets) in
            claims.iter().filter_map(|it| self.level_and_offsets(it)).collect::<Vec<_>>()
        {
            self.levels[level].progress.with(|progress| {
                for offset in offsets.start.0..offsets.end.0 {
                    _ = progress.hold(Offset(offset), &holder);
                }
            });
            self.reset_backlog();
        }

        let filter = options.selector.as_deref().and_then(|it| Selector::parse(it).ok());
        let outboxes = self.routing.remote.replicas.budget.outboxes();
        let reads_past_head = filter.is_some() || options.is_browser;
        let cursor_count = if reads_past_head { self.levels.len() } else { 0 };
        let member = Member {
            id,
            holder,
            node,
            cursors: vec![Offset::ZERO; cursor_count],
            stream: self.rewind_after_truncation(stream),
            read: None,
            awaits_read: false,
            filter: filter.map(|selector| (selector, self.partition.clone())),
            options: *options,
            room: (outboxes.room_for(&who.user, &self.partition.id().topic), outboxes.clone()),
            is_draining: false,
            who: *who,
            origin,
            sequence: 0,
            limit: 0,
            sent: 0,
            settled: -claims.iter().map(DeliveredRange::len).sum::<i64>(),
            outbox: VecDeque::new(),
            outbox_bytes: 0,
            parked: None,
            heard_at: self.asked_at,
        };
        self.members.add(member, was_active && self.asked_at < self.opens_at);
        QueueReply::Attached
    }

    /// Returns the priority and the offsets of delivered records. `None` if an unclean election has given those offsets to other records.
    fn level_and_offsets(
        &self,
        DeliveredRange { offsets, level, epoch }: &DeliveredRange,
    ) -> Option<(usize, Range<Offset>)> {
        let level = usize::from(*level);
        let offsets = Offset(offsets.start)..Offset(offsets.end);
        let was_there = || {
            let written_in = self.earlier_epochs.iter().find(|(_, end)| offsets.end <= *end);
            written_in.is_some_and(|(written, _)| *written <= Some(LeaderEpoch(*epoch)))
        };
        (level < self.levels.len() && (*epoch == self.epoch.0 || was_there()))
            .then_some((level, offsets))
    }

    /// Applies a member's limit and settlements, unless the update is a repeat. Returns how many deliveries the member has got.
    fn update(&mut self, id: u64, update: &Update) -> Option<u64> {
        let member = self.members.find(id)?;
        let holder = member.holder.clone();
        let sent = member.sent;
        if update.sequence <= std::mem::replace(&mut member.sequence, update.sequence) {
            return Some(sent);
        }

        member.limit = if update.cancels { sent } else { update.limit };
        member.heard_at = self.asked_at;
        member.is_draining = update.drains;
        member.settled += update.settlements.iter().map(|(range, _)| range.len()).sum::<i64>();
        if update.drains {
            member.room.0.give_up();
        }

        member.options.is_transient |= update.cancels;
        if self.queue.rules.is_stream() {
            // The member's node releases only records that the client has not seen, and then all later ones too. So the position can go
            // back.
            for (range, outcome) in &update.settlements {
                if *outcome == Outcome::Release {
                    member.go_back(range.offsets.start);
                }
            }
        }

        for (range, outcome) in &update.settlements {
            if let Some((level, offsets)) = self.level_and_offsets(range) {
                self.settle(&holder, level, offsets, *outcome);
            }
        }

        if update.leaves {
            self.members.remove_where(|it| it.id == id);
            // The member has settled all that its client has seen, so the other records do not count as failed deliveries.
            let counts_as_failure = false;
            self.put_back(&holder, counts_as_failure);
        }

        Some(sent)
    }

    /// Applies an outcome to records that `holder` was given. An acknowledgement counts even if another member holds the record by now.
    fn settle(&mut self, holder: &Holder, level: usize, offsets: Range<Offset>, outcome: Outcome) {
        // A rejected record below this offset becomes a dead letter.
        let letters_end = match outcome {
            Outcome::Reject if self.queue.rules.dead_letter_exchange.is_none() => {
                self.kept_letters_end()
            }
            _ => Offset::MAX,
        };
        let dead_letter_holder = &self.dead_letter_holder;
        let dead = &mut self.letters.waiting;
        let partition = &self.partition;
        let moves_end = self.levels[level].progress.with(|progress| {
            let end = progress.end();
            match outcome {
                Outcome::Accept => progress.finish(offsets.clone()),
                Outcome::Requeue | Outcome::Release => {
                    progress.put_back(holder, offsets.clone(), outcome == Outcome::Requeue);
                }
                Outcome::Reject => {
                    for offset in (offsets.start.0..offsets.end.0).map(Offset) {
                        if !progress.is_held_by(offset, holder) {
                            continue;
                        }

                        progress.put_back(holder, offset..offset.next(), false);
                        let deliveries = progress.head(offset).1.saturating_add(1);
                        if offset < letters_end && progress.hold(offset, dead_letter_holder) {
                            dead.push_back(DeadLetter {
                                offset,
                                level,
                                cause: Cause::Rejected,
                                deliveries,
                                missing_queues: Vec::new(),
                                was_refused: false,
                            });
                        } else {
                            Cause::Rejected.count_dropped(partition, offset);
                            progress.finish(offset..offset.next());
                        }
                    }
                }
            }
            progress.end() > end
        });

        if moves_end {
            self.reset_backlog();
        }
        match outcome {
            Outcome::Requeue | Outcome::Release => {
                self.note_returned(offsets);
            }
            Outcome::Accept => {
                if let Some(backlog) = &mut self.backlog {
                    backlog.remove_returned(offsets);
                }
            }
            Outcome::Reject => {}
        }
    }

    /// Takes back the records of members whose node is gone or silent.
    pub(super) fn drop_lost_members(&mut self) {
        let image = self.routing.node().image();
        let now = self.routing.now();
        // A node may know of its own registration before this one does.
        let is_gone = |(node, epoch)| {
            image.broker(node).is_none_or(|it| it.epoch > epoch || (it.epoch == epoch && it.fenced))
        };
        if self.members.consumers().next().is_some() {
            self.used_at = now;
        }

        for holder in self
            .members
            .remove_where(|it| is_gone(it.node) || now > it.heard_at + MEMBER_SILENCE_MAX)
        {
            let counts_as_failure = true;
            self.put_back(&holder, counts_as_failure);
        }
    }
}
