//! Decides when a queue deletes itself because of `x-expires` or auto-delete, and deletes it once
//! its dead letters are safe.

use std::time::Duration;

use broker::topology::{Queue, TopologyRequest};
use env::clock::sleep;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use gateway::{Kind, Result, unavailable};
use records::Offset;

use super::{Dispatcher, RETRY_BACKOFF, TICK_INTERVAL};
use crate::driver::rpc::QueueRequest;
use crate::limits::CONSUMERS_WAIT;

impl Dispatcher {
    /// Decides whether the queue's automatic deletion (`x-expires` or auto-delete) is under way.
    /// The deletion begins only after a complete dispatch pass, which finds the expired messages,
    /// or when the last consumer leaves.
    pub(super) fn update_deletion_state(&mut self, now: Duration, is_pass_complete: bool) {
        let may_delete =
            is_pass_complete || self.is_deleting || !self.responses_after_deletion.is_empty();
        self.is_deleting = now >= self.deletion_time() && may_delete;
    }

    /// Returns when the queue is deleted because of `x-expires` or auto-delete, unless it is used
    /// before. `Duration::MAX` means never, which also holds while the queue has dead letters that
    /// must not be lost.
    pub(super) fn deletion_time(&self) -> Duration {
        let deadline = self.unused_deadline();
        let must_stay = deadline == Duration::MAX
            || self.dead_letters.blocks_deletion()
            || self.may_have_requeued_dead_letters();
        if must_stay { Duration::MAX } else { deadline }
    }

    /// Returns when the queue counts as unused, because `x-expires` has passed or because it is
    /// auto-delete and has lost its last consumer. `Duration::MAX` means never. Only the dispatcher
    /// of partition 0 decides that.
    pub(super) fn unused_deadline(&self) -> Duration {
        if self.partition.id().index > 0 || self.consumers.non_transient().next().is_some() {
            return Duration::MAX;
        }

        let expires_at = match self.queue.arguments.expires_ms {
            Some(ms) => (self.last_used_at + Duration::from_millis(ms.unsigned_abs()))
                .max(self.dispatch_starts_at),
            None => Duration::MAX,
        };

        let was_consumed = self.queue.was_consumed && !self.is_redeclared;
        if !was_consumed && !self.has_lost_last_consumer() {
            return expires_at;
        }
        // After a failover, the earlier consumers get some time to attach again.
        let abandoned_at = if self.consumers.had_consumer {
            self.last_used_at
        } else {
            self.started_at + CONSUMERS_WAIT
        };
        expires_at.min(abandoned_at)
    }

    /// Whether the partition has an unfinished message that may have been an at-least-once dead
    /// letter. Such a message keeps the queue.
    ///
    /// Nothing stores that a dead letter waits. So it is a ready message again for the next
    /// dispatcher, or after its policy has been removed.
    pub(super) fn may_have_requeued_dead_letters(&self) -> bool {
        let mut guaranteed_end = self.retained_dead_letters_end();
        if self.queue.arguments.is_at_least_once() {
            guaranteed_end = guaranteed_end.max(self.earlier_dead_letters_end);
        }

        let log_end = self.partition.high_watermark().max(self.epoch_start_offset);
        guaranteed_end > Offset::ZERO
            && !self.queue.arguments.is_stream()
            && self.first_unfinished_offset() < guaranteed_end.min(log_end)
    }

    /// Whether the deletion of the queue could lose an at-least-once dead letter, pending or ready.
    pub(super) fn may_have_guaranteed_dead_letters(&self) -> bool {
        let has_pending = self.queue.arguments.is_at_least_once() && self.dead_letters.len() > 0;
        has_pending || self.may_have_requeued_dead_letters()
    }

    /// Returns a future that prepares the queue's deletion: it asks all partitions to store their
    /// pending dead letters, until none has any that must not be lost. This dispatcher is asked
    /// too, so it has to go on serving meanwhile.
    ///
    /// Each such request lets dead letters exceed the limits of their target queues. So a partition
    /// that blocks the deletion is asked again only when it has no pending dead letter, and the
    /// others only when none blocks it.
    pub(super) fn flush_dead_letters_before_deletion(&self) -> BoxFuture<'static, Result<()>> {
        let queue_manager = self.queue_manager.clone();
        let queue = self.queue.clone();
        async move {
            loop {
                let mut blocking_partitions = queue_manager.flush_dead_letters(&queue).await?;
                if blocking_partitions.is_empty() {
                    return Ok(());
                }

                while !blocking_partitions.is_empty() {
                    sleep(TICK_INTERVAL).await;
                    for &partition in &blocking_partitions {
                        while !queue_manager.has_no_unacknowledged(&queue, partition).await {
                            sleep(TICK_INTERVAL).await;
                        }
                    }
                    blocking_partitions = queue_manager
                        .flush_partition_dead_letters(&queue, blocking_partitions)
                        .await?;
                }
            }
        }
        .boxed()
    }

    /// Cancels the deletion of a queue that a client is declaring, if the deletion has been pending
    /// for two ticks. Until then, the declaration waits for the deletion.
    pub(super) fn cancel_deletion_if_redeclared(&mut self) {
        // A declaration counts the queue's messages as a use by a client.
        let is_declared = || {
            self.postponed_requests.iter().any(|(request, _)| {
                matches!(
                    request,
                    QueueRequest::Count {
                        is_client_use: true
                    }
                )
            })
        };
        if self.deleting_ticks >= 2 && is_declared() {
            self.is_redeclared = true;
            self.consumers.had_consumer = false;
        }
    }

    /// Records in the metadata that an auto-delete queue has a consumer, so that a later leader
    /// also deletes the queue once it has none. This runs periodically, because a declaration
    /// clears the flag if it comes before the consumer has attached to a new leader.
    pub(super) fn mark_queue_consumed(&self) {
        if self.needs_consumed_mark() {
            let request = TopologyRequest::MarkConsumed(self.queue.topic, self.queue.id);
            let queue_manager = self.queue_manager.clone();
            self.queue_manager
                .internal_client
                .spawn(async move { _ = queue_manager.change_topology(request).await });
        }
    }

    /// Whether an auto-delete queue has a consumer, and the metadata does not say so.
    pub(super) fn needs_consumed_mark(&self) -> bool {
        let queue = &self.queue;
        let is_shared_auto_delete =
            queue.declaration.is_auto_delete && queue.declaration.owner.is_none();
        is_shared_auto_delete
            && !queue.was_consumed
            && self.consumers.non_transient().next().is_some()
    }

    /// Sends the responses that were waiting for the deletion of the queue. That happens if the
    /// queue stays after all, or if storing its dead letters takes long.
    pub(super) fn send_deferred_responses(&mut self) {
        for (responder, response) in std::mem::take(&mut self.responses_after_deletion) {
            self.respond_once_stored(responder, response);
        }
    }

    /// Deletes the unused queue, and responds to its last consumers. Always returns an error,
    /// because the dispatcher has to end.
    ///
    /// A request that has failed may still be committed. So this repeats it while the leader epoch
    /// lasts. Otherwise the next dispatcher could confirm a declaration first, and the queue would
    /// be deleted with that client's messages.
    pub(super) async fn delete_queue(&mut self) -> Result<()> {
        let Queue { topic, id, .. } = *self.queue;
        // Only this partition decides, so the others may have any epoch.
        let image = self.queue_manager.node().image();
        let other_partitions = image
            .topic_by_id(topic)
            .into_iter()
            .flat_map(|topic| topic.partitions.iter().skip(1));
        let leader_epochs = [self.leader_epoch.0]
            .into_iter()
            .chain(other_partitions.map(|other| other.leader_epoch.0));
        let request = TopologyRequest::DeleteUnusedQueue(topic, id, leader_epochs.collect());
        drop(image);

        let mut outcome = self.queue_manager.change_topology(request.clone()).await;
        for (responder, response) in self.responses_after_deletion.drain(..) {
            drop(responder.send(response));
        }

        while outcome
            .as_ref()
            .is_err_and(|error| error.is(Kind::Unavailable))
        {
            sleep(RETRY_BACKOFF).await;
            if self.partition.leader_epoch() != self.leader_epoch || self.partition.is_stopped() {
                break;
            }
            outcome = self.queue_manager.change_topology(request.clone()).await;
        }
        outcome.and(Err(unavailable("the queue was deleted")))
    }
}
