//! What a dispatcher does with each request.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use broker::queues::ConsumerId;
use futures_util::future::join_all;
use gateway::filter::Selector;
use records::{LeaderEpoch, Offset};

use super::backlog::Backlog;
use super::consumers::PartitionConsumer;
use super::{Dispatcher, PriorityLevel, ReleaseKind};
use crate::driver::dead_letters::{DeadLetter, DeadLetterCause};
use crate::driver::rpc::{
    AttachRequest, ConsumerUpdate, DeliveredRange, Depth, FetchWait, Outcome, QueueRequest,
    QueueResponse,
};
use crate::driver::slots::{DispatcherMessage, Responder};
use crate::limits::MEMBER_SILENCE_MAX;

impl Dispatcher {
    /// Handles a request to the dispatcher, or postpones it until after the next dispatch pass.
    /// `None` is only a wake-up after a change of the metadata.
    pub(super) fn handle_request(&mut self, message: DispatcherMessage) {
        let Some((request, responder)) = message else {
            return self.drop_lost_consumers();
        };
        let now = self.queue_manager.now();
        self.last_request_at = now;
        if self.consumers.non_transient().next().is_some()
            || matches!(
                request,
                QueueRequest::Count {
                    is_client_use: true
                } | QueueRequest::Update { .. }
            )
        {
            self.last_used_at = now;
        }

        match request {
            QueueRequest::Attach(attach) => drop(responder.send(self.attach_consumer(*attach))),
            QueueRequest::Activity => {
                let consumers = self.consumers.non_transient().map(|consumer| {
                    (
                        consumer.identity.clone(),
                        consumer.origin.clone(),
                        consumer.unsettled_count(),
                    )
                });
                let rates = self
                    .consumers
                    .rates_since(now.saturating_sub(2 * super::TICK_INTERVAL));
                drop(responder.send(QueueResponse::Activity(rates, consumers.collect())));
            }
            QueueRequest::Fetch {
                consumer_id,
                received_count,
                wait,
            } => match self.consumers.get_mut(consumer_id) {
                Some(consumer) => {
                    consumer.confirm_received(received_count);
                    consumer.last_heard_at = now;
                    if wait != FetchWait::Never {
                        consumer.waiting_fetch = Some(responder);
                    } else {
                        drop(responder.send(QueueResponse::Fetched {
                            epoch: self.leader_epoch.0,
                            messages: Vec::new(),
                        }));
                    }
                }
                None => drop(responder.send(QueueResponse::UnknownConsumer)),
            },
            QueueRequest::Update {
                consumer_id,
                ref update,
            } => {
                match self.apply_consumer_update(consumer_id, update) {
                    None => drop(responder.send(QueueResponse::UnknownConsumer)),
                    // The last consumer of an auto-delete queue gets its response once the queue is
                    // deleted.
                    Some(sent_count) if self.has_lost_last_consumer() => {
                        self.responses_after_deletion.push((
                            responder,
                            QueueResponse::Updated {
                                sent_count,
                                ready_count: 0,
                            },
                        ));
                    }
                    Some(_) if update.is_drain && !update.is_leaving => {
                        self.postponed_requests.push((request, responder));
                    }
                    Some(sent_count) if update.is_leaving || update.needs_sync => {
                        self.respond_once_stored(
                            responder,
                            QueueResponse::Updated {
                                sent_count,
                                ready_count: 0,
                            },
                        );
                    }
                    Some(sent_count) => {
                        drop(responder.send(QueueResponse::Updated {
                            sent_count,
                            ready_count: 0,
                        }));
                    }
                }
            }
            QueueRequest::Count { .. }
            | QueueRequest::CountAll { .. }
            | QueueRequest::Purge
            | QueueRequest::StoreDeadLetters => self.postponed_requests.push((request, responder)),
            QueueRequest::DescribeConsumer(consumer_id) => {
                let consumers =
                    Vec::from_iter(self.consumers.get_mut(consumer_id).map(|consumer| {
                        let connection = consumer
                            .origin
                            .connection
                            .as_ref()
                            .map(|id| format!(", connection {id}"));
                        let address = format!(
                            "{}{}",
                            consumer.identity.address,
                            connection.unwrap_or_default()
                        );
                        crate::driver::rpc::ConsumerView {
                            address,
                            ..consumer.identity.clone()
                        }
                    }));
                drop(responder.send(QueueResponse::Counted(Depth {
                    consumers,
                    ..Depth::default()
                })));
            }
        }
    }

    /// Whether an auto-delete queue has lost its last consumer. Only the first partition decides
    /// that.
    pub(super) fn has_lost_last_consumer(&self) -> bool {
        self.queue.declaration.is_auto_delete
            && self.partition.id().index == 0
            && self.consumers.had_consumer
            && self.consumers.non_transient().next().is_none()
    }

    /// Sends a response once all progress so far is stored, and never if storing fails.
    pub(super) fn respond_once_stored(&self, responder: Responder, response: QueueResponse) {
        let storing = join_all(
            self.priority_levels
                .iter()
                .map(|priority_level| priority_level.progress.await_stored()),
        );
        self.queue_manager.internal_client.spawn(async move {
            if storing.await.into_iter().all(|is_stored| is_stored) {
                let _ = responder.send(response);
            }
        });
    }

    /// Whether records for a consumer have yet to be read from the log.
    fn awaits_read(&mut self, consumer_id: u64) -> bool {
        if self.queue.arguments.is_stream() {
            self.consumers
                .get_mut(consumer_id)
                .is_some_and(|consumer| consumer.awaits_read)
        } else {
            self.read_stall.is_some()
        }
    }

    /// Handles the requests that have waited for a complete dispatch pass: drains, counts, purges,
    /// and those to store the dead letters. Only such a pass finds all expired messages.
    pub(super) fn handle_postponed_requests(&mut self) {
        for (request, responder) in std::mem::take(&mut self.postponed_requests) {
            // A declaration must not find a queue that is about to be deleted. A drain must not
            // find a queue empty while its head is still in tiered storage.
            if (self.is_deleting
                && matches!(
                    request,
                    QueueRequest::Count {
                        is_client_use: true
                    }
                ))
                || matches!(request, QueueRequest::Update { consumer_id, .. } if self.awaits_read(consumer_id))
            {
                self.postponed_requests.push((request, responder));
                continue;
            }

            // A purge that has failed for its client must not drop the messages that were sent
            // since.
            let has_caller_given_up = || {
                responder.is_closed()
                    || self
                        .queue_manager
                        .node()
                        .link()
                        .check(&responder.validity)
                        .is_err()
            };
            if matches!(request, QueueRequest::Purge) && has_caller_given_up() {
                continue;
            }

            if matches!(request, QueueRequest::StoreDeadLetters) {
                self.dead_letters.request_flush(responder.sender);
                continue;
            }

            let ready = self.ready_count();
            if let QueueRequest::Update {
                consumer_id,
                update,
            } = request
            {
                let response = self.consumers.get_mut(consumer_id).map_or(
                    QueueResponse::UnknownConsumer,
                    |consumer| {
                        // The drain is complete, so the rest of the consumer's credit is forfeited.
                        consumer.send_limit = consumer.sent_count;
                        QueueResponse::Updated {
                            sent_count: consumer.sent_count,
                            ready_count: ready,
                        }
                    },
                );
                if update.needs_sync {
                    self.respond_once_stored(responder, response);
                } else {
                    drop(responder.send(response));
                }
                continue;
            }

            let unacknowledged: i64 = self
                .priority_levels
                .iter()
                .map(PriorityLevel::acquired_count)
                .sum();
            let (extra_count, extra_bytes) = match request {
                QueueRequest::CountAll { for_deletion: true } => {
                    let in_transit = self.dead_letters.len() + self.consumers.in_transit_count();
                    let Range { start, end } = self.unstable_offsets();
                    (
                        (end - start).max(0) + i64::try_from(in_transit).unwrap_or(0),
                        0,
                    )
                }
                QueueRequest::CountAll {
                    for_deletion: false,
                } => {
                    let size = self.unstable_tail.size_max(self.queue.arguments.bytes_max);
                    (size.messages, size.bytes)
                }
                _ => (0, 0),
            };

            let (_, ready_bytes) = self
                .backlog
                .as_ref()
                .map_or((0, 0), Backlog::count_and_bytes);
            let depth = Depth {
                ready: ready + extra_count,
                bytes: ready_bytes + extra_bytes,
                unacknowledged,
                consumers: self
                    .consumers
                    .non_transient()
                    .map(|consumer| consumer.identity.clone())
                    .collect(),
            };

            if matches!(request, QueueRequest::Purge) {
                self.purge_ready_messages();
                self.respond_once_stored(responder, QueueResponse::Counted(depth));
            } else {
                drop(responder.send(QueueResponse::Counted(depth)));
            }
        }
    }

    /// Drops all messages that wait for a consumer. Pending dead letters go too if the queue has no
    /// dead-letter exchange, or if some are stuck because of an ACL or a removed policy
    /// (`has_protected`).
    fn purge_ready_messages(&mut self) {
        // An overdue queue would otherwise expire before the purge gets its response.
        let now = self.queue_manager.now();
        if self.unused_deadline() <= now && self.deletion_time() == Duration::MAX {
            self.last_used_at = now;
        }

        if self.dead_letters.has_protected() || self.queue.arguments.dead_letter_exchange.is_none()
        {
            for DeadLetter {
                priority_level,
                offset,
                ..
            } in self.dead_letters.purge()
            {
                self.priority_levels[priority_level]
                    .progress
                    .update(|progress| progress.mark_done(offset..offset.next()));
            }
        }

        let end = match &self.backlog {
            Some(backlog) if self.read_stall.is_none() => backlog.counted_end,
            _ => self.partition.last_stable_offset(),
        };
        for priority_level in &self.priority_levels {
            priority_level
                .progress
                .update(|progress| _ = progress.skip(Offset::ZERO..end));
        }
        self.reset_backlog();
    }

    /// Forgets the counts of waiting messages, so that the next pass counts them again.
    pub(super) fn reset_backlog(&mut self) {
        if let Some(backlog) = &mut self.backlog {
            *backlog = Backlog::default();
        }
    }

    /// Adds a consumer, and lets it acquire the unsettled records that it claims from an earlier
    /// dispatcher. A repeated request has no effect. Returns `InUse` if that conflicts with an
    /// exclusive consumer.
    fn attach_consumer(&mut self, attach: AttachRequest) -> QueueResponse {
        let AttachRequest {
            consumer_id: id,
            node,
            options,
            identity,
            was_active,
            claims,
            origin,
            stream,
        } = attach;
        if self.consumers.get_mut(id).is_some() {
            return QueueResponse::Attached;
        }

        // An exclusive consumer is the only one.
        let first_consumer = self.consumers.non_transient().next();
        if !options.is_transient
            && first_consumer
                .is_some_and(|existing| existing.options.is_exclusive || options.is_exclusive)
        {
            return QueueResponse::InUse;
        }

        let holder: ConsumerId = id.to_string().into();
        for (priority_level, offsets) in claims
            .iter()
            .filter_map(|claim| self.validate_delivered_range(claim))
            .collect::<Vec<_>>()
        {
            self.priority_levels[priority_level]
                .progress
                .update(|progress| {
                    for offset in offsets.start.0..offsets.end.0 {
                        _ = progress.acquire_record(Offset(offset), &holder);
                    }
                });
            self.reset_backlog();
        }

        let filter = options
            .selector
            .as_deref()
            .and_then(|text| Selector::parse(text).ok());
        let memory_pool = self
            .queue_manager
            .internal_client
            .replicas
            .budget
            .dispatch_pool();
        let reads_past_head = filter.is_some() || options.is_browser;
        let cursor_count = if reads_past_head {
            self.priority_levels.len()
        } else {
            0
        };
        let consumer = PartitionConsumer {
            id,
            holder,
            node,
            cursors: vec![Offset::ZERO; cursor_count],
            stream: self.rewind_after_truncation(stream),
            cached_read: None,
            awaits_read: false,
            selector: filter.map(|selector| (selector, self.partition.clone())),
            options: *options,
            reservation: memory_pool
                .new_reservation_for(&identity.user, &self.partition.id().topic),
            memory_pool: memory_pool.clone(),
            is_draining: false,
            identity: *identity,
            origin,
            last_update_sequence: 0,
            send_limit: 0,
            sent_count: 0,
            // The claimed records will be settled although this dispatcher has not sent them.
            settled_count: -claims.iter().map(DeliveredRange::len).sum::<i64>(),
            send_buffer: VecDeque::new(),
            send_buffer_bytes: 0,
            waiting_fetch: None,
            last_heard_at: self.last_request_at,
        };
        // Only a consumer that returns before dispatching starts keeps its place as the single
        // active one.
        self.consumers.add(
            consumer,
            was_active && self.last_request_at < self.dispatch_starts_at,
        );
        QueueResponse::Attached
    }

    /// Checks that a range of delivered records still means the same records, and returns its
    /// priority level and offsets. `None` if an unclean election since the delivery has given those
    /// offsets to other records.
    fn validate_delivered_range(
        &self,
        DeliveredRange {
            offsets,
            priority_level,
            epoch,
        }: &DeliveredRange,
    ) -> Option<(usize, Range<Offset>)> {
        let priority_level = usize::from(*priority_level);
        let offsets = Offset(offsets.start)..Offset(offsets.end);
        let existed_at_delivery = || {
            let writing_epoch = self
                .earlier_epochs
                .iter()
                .find(|(_, end)| offsets.end <= *end);
            writing_epoch
                .is_some_and(|(written_epoch, _)| *written_epoch <= Some(LeaderEpoch(*epoch)))
        };
        (priority_level < self.priority_levels.len()
            && (*epoch == self.leader_epoch.0 || existed_at_delivery()))
        .then_some((priority_level, offsets))
    }

    /// Applies a consumer's update: its new send limit, its settlements, and perhaps its
    /// cancellation or departure. A repeated update has no effect. Returns how many deliveries the
    /// consumer has got in all, or `None` if it is unknown.
    fn apply_consumer_update(&mut self, consumer_id: u64, update: &ConsumerUpdate) -> Option<u64> {
        let consumer = self.consumers.get_mut(consumer_id)?;
        let holder = consumer.holder.clone();
        let sent_count = consumer.sent_count;
        let last_sequence = std::mem::replace(&mut consumer.last_update_sequence, update.sequence);
        if update.sequence <= last_sequence {
            return Some(sent_count);
        }

        consumer.send_limit = if update.is_cancel {
            sent_count
        } else {
            update.send_limit
        };
        consumer.last_heard_at = self.last_request_at;
        consumer.is_draining = update.is_drain;
        consumer.settled_count += update
            .settlements
            .iter()
            .map(|(range, _)| range.len())
            .sum::<i64>();
        if update.is_drain {
            consumer.reservation.cancel_wait();
        }

        consumer.options.is_transient |= update.is_cancel;
        if self.queue.arguments.is_stream() {
            // The consumer's node releases only records that the client has not seen, and then all
            // later ones too. So the position can go back.
            for (range, outcome) in &update.settlements {
                if *outcome == Outcome::Release {
                    consumer.rewind_to(range.offsets.start);
                }
            }
        }

        for (range, outcome) in &update.settlements {
            if let Some((priority_level, offsets)) = self.validate_delivered_range(range) {
                self.settle_records(&holder, priority_level, offsets, *outcome);
            }
        }

        if update.is_leaving {
            self.consumers
                .remove_where(|consumer| consumer.id == consumer_id);
            // The consumer has settled all that its client has seen, so the other records do not
            // count as failed deliveries.
            self.release_records(&holder, ReleaseKind::NotDelivered);
        }

        Some(sent_count)
    }

    /// Applies an AMQP outcome to records that the consumer `holder` was given: finishes them,
    /// requeues them, or turns them into dead letters. An acknowledgement counts even if another
    /// consumer holds the record by now.
    fn settle_records(
        &mut self,
        holder: &ConsumerId,
        priority_level: usize,
        offsets: Range<Offset>,
        outcome: Outcome,
    ) {
        // A rejected record below this offset becomes a dead letter.
        let dead_letters_end = match outcome {
            Outcome::Reject if self.queue.arguments.dead_letter_exchange.is_none() => {
                self.retained_dead_letters_end()
            }
            _ => Offset::MAX,
        };
        let dead_letter_holder = &self.dead_letter_holder;
        let pending_dead_letters = &mut self.dead_letters.waiting;
        let partition = &self.partition;
        let has_moved_end = self.priority_levels[priority_level]
            .progress
            .update(|progress| {
                let end = progress.end_offset();
                match outcome {
                    Outcome::Accept => progress.mark_done(offsets.clone()),
                    Outcome::Requeue | Outcome::Release => {
                        progress.release_records(
                            holder,
                            offsets.clone(),
                            outcome == Outcome::Requeue,
                        );
                    }
                    Outcome::Reject => {
                        for offset in (offsets.start.0..offsets.end.0).map(Offset) {
                            if !progress.is_held_by(offset, holder) {
                                continue;
                            }

                            // `false`: the delivery is not stored as a failed one.
                            progress.release_records(holder, offset..offset.next(), false);
                            let (_, earlier_deliveries) = progress.first_available(offset);
                            let delivery_count = earlier_deliveries.saturating_add(1);
                            if offset < dead_letters_end
                                && progress.acquire_record(offset, dead_letter_holder)
                            {
                                pending_dead_letters.push_back(DeadLetter {
                                    offset,
                                    priority_level,
                                    cause: DeadLetterCause::Rejected,
                                    delivery_count,
                                    missing_queues: Vec::new(),
                                    was_rejected: false,
                                });
                            } else {
                                DeadLetterCause::Rejected.count_dropped(partition, offset);
                                progress.mark_done(offset..offset.next());
                            }
                        }
                    }
                }
                progress.end_offset() > end
            });

        // The settlement has passed records that were counted as never delivered.
        if has_moved_end {
            self.reset_backlog();
        }
        match outcome {
            Outcome::Requeue | Outcome::Release => {
                self.on_records_requeued(offsets);
            }
            Outcome::Accept => {
                if let Some(backlog) = &mut self.backlog {
                    backlog.remove_requeued(offsets);
                }
            }
            Outcome::Reject => {}
        }
    }

    /// Removes the consumers whose node is fenced or has restarted, and those that have been silent
    /// for too long. Their records are requeued as failed deliveries.
    pub(super) fn drop_lost_consumers(&mut self) {
        let image = self.queue_manager.node().image();
        let now = self.queue_manager.now();
        // A node may know of its own registration before this one does.
        let is_node_gone = |(node, epoch)| {
            image.broker(node).is_none_or(|broker| {
                broker.epoch > epoch || (broker.epoch == epoch && broker.fenced)
            })
        };
        if self.consumers.non_transient().next().is_some() {
            self.last_used_at = now;
        }

        self.consumers
            .update_last_heard(|node| self.queue_manager.last_heard_from(node));
        for holder in self.consumers.remove_where(|consumer| {
            is_node_gone(consumer.node) || now > consumer.last_heard_at + MEMBER_SILENCE_MAX
        }) {
            self.release_records(&holder, ReleaseKind::FailedDelivery);
        }
    }
}
