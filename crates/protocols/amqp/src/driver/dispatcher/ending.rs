//! Decides when a queue deletes itself because of `x-expires` or auto-delete, and deletes it once its dead letters are safe.

use std::time::Duration;

use broker::topology::{Queue, TopologyRequest};
use env::clock::sleep;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use gateway::{Kind, Result, unavailable};
use records::Offset;

use super::{Dispatcher, RETRY_PAUSE, TICK};
use crate::driver::rpc::QueueRequest;
use crate::limits::CONSUMERS_WAIT;

impl Dispatcher {
    /// Decides whether the queue is being deleted. That begins only after a complete pass, or when its last consumer leaves.
    pub(super) fn update_ending(&mut self, now: Duration, is_complete: bool) {
        let may_end = is_complete || self.is_ending || !self.deferred.is_empty();
        self.is_ending = now >= self.ends_at() && may_end;
    }

    /// When the queue is deleted because of `x-expires` or auto-delete, unless it is used before. `Duration::MAX` means never. Only the
    /// dispatcher of partition 0 decides that.
    pub(super) fn ends_at(&self) -> Duration {
        let unused_at = self.unused_at();
        let stays = unused_at == Duration::MAX
            || self.letters.keeps_queue()
            || self.may_have_ready_letters();
        if stays { Duration::MAX } else { unused_at }
    }

    /// [`Dispatcher::ends_at`] without regard to dead letters.
    pub(super) fn unused_at(&self) -> Duration {
        if self.partition.id().index > 0 || self.members.consumers().next().is_some() {
            return Duration::MAX;
        }

        let expires_at = match self.queue.rules.expires_ms {
            Some(ms) => {
                (self.used_at + Duration::from_millis(ms.unsigned_abs())).max(self.opens_at)
            }
            None => Duration::MAX,
        };

        let was_consumed = self.queue.was_consumed && !self.is_revived;
        if !was_consumed && !self.is_abandoned() {
            return expires_at;
        }
        let abandoned_at =
            if self.members.had_consumer { self.used_at } else { self.began_at + CONSUMERS_WAIT };
        expires_at.min(abandoned_at)
    }

    /// Whether the partition has an unfinished message that may have been an at-least-once dead letter. Such a message keeps the queue.
    ///
    /// Nothing stores that a dead letter waits. So it is a ready message again for the next dispatcher, or after its policy has ended.
    pub(super) fn may_have_ready_letters(&self) -> bool {
        let mut end = self.kept_letters_end();
        if self.queue.rules.is_at_least_once() {
            end = end.max(self.earlier_letters_end);
        }

        let log_end = self.partition.high_watermark().max(self.inherited_end);
        end > Offset::ZERO && !self.queue.rules.is_stream() && self.start() < end.min(log_end)
    }

    /// Whether the deletion of the queue could lose an at-least-once dead letter, pending or ready.
    pub(super) fn may_have_guaranteed_letters(&self) -> bool {
        let has_pending = self.queue.rules.is_at_least_once() && self.letters.len() > 0;
        has_pending || self.may_have_ready_letters()
    }

    /// Asks all partitions to store their dead letters, until none keeps the queue. This dispatcher is asked too, so it has to go on
    /// serving meanwhile.
    ///
    /// Each such request lets dead letters exceed the limits of their target queues. So a partition that keeps the queue is asked again
    /// only when it has no pending dead letter, and the others only when none keeps it.
    pub(super) fn store_dead_letters(&self) -> BoxFuture<'static, Result<()>> {
        let routing = self.routing.clone();
        let queue = self.queue.clone();
        async move {
            loop {
                let mut keeping = routing.store_dead_letters(&queue).await?;
                if keeping.is_empty() {
                    return Ok(());
                }

                while !keeping.is_empty() {
                    sleep(TICK).await;
                    for &partition in &keeping {
                        while !routing.is_settled(&queue, partition).await {
                            sleep(TICK).await;
                        }
                    }
                    keeping = routing.store_dead_letters_of(&queue, keeping).await?;
                }
            }
        }
        .boxed()
    }

    /// Cancels the deletion of a queue that a client is declaring, if the deletion has been pending for two ticks. Until then, the
    /// declaration waits for the deletion.
    pub(super) fn revive_if_declared(&mut self) {
        let is_declared = || {
            self.postponed
                .iter()
                .any(|(ask, _)| matches!(ask, QueueRequest::Count { is_use: true }))
        };
        if self.ending_ticks >= 2 && is_declared() {
            self.is_revived = true;
            self.members.had_consumer = false;
        }
    }

    /// Records in the metadata that an auto-delete queue has a consumer. A declaration clears that mark if it comes before a consumer has
    /// attached to a new leader.
    pub(super) fn note_consumer(&self) {
        let queue = &self.queue;
        let needs_mark = queue.declared.is_auto_delete && queue.declared.owner.is_none();
        if needs_mark && !queue.was_consumed && self.members.consumers().next().is_some() {
            let request = TopologyRequest::NoteConsumer(queue.topic, queue.id);
            let routing = self.routing.clone();
            self.routing.remote.spawn(async move { _ = routing.change_topology(request).await });
        }
    }

    /// Sends the answers that were waiting for the deletion of the queue. That happens if the queue stays after all, or if storing its
    /// dead letters takes long.
    pub(super) fn answer_deferred(&mut self) {
        for (reply, answer) in std::mem::take(&mut self.deferred) {
            let waits_until_stored = true;
            self.reply(reply, answer, waits_until_stored);
        }
    }

    /// Deletes the queue, and answers its last consumers. Always fails, because the dispatcher ends.
    ///
    /// A request that has failed may still be committed. So this repeats it while the leader epoch lasts. Otherwise the next dispatcher
    /// could answer a declaration first, and the queue would go with that client's messages.
    pub(super) async fn delete(&mut self) -> Result<()> {
        let Queue { topic, id, .. } = *self.queue;
        // Only this partition decides, so the others may have any epoch.
        let image = self.routing.node().image();
        let others =
            image.topic_by_id(topic).into_iter().flat_map(|topic| topic.partitions.iter().skip(1));
        let epochs = [self.epoch.0].into_iter().chain(others.map(|other| other.leader_epoch.0));
        let request = TopologyRequest::DeleteUnusedQueue(topic, id, epochs.collect());
        drop(image);

        let mut outcome = self.routing.change_topology(request.clone()).await;
        for (reply, answer) in self.deferred.drain(..) {
            drop(reply.send(answer));
        }

        while outcome.as_ref().is_err_and(|it| it.is(Kind::Unavailable)) {
            sleep(RETRY_PAUSE).await;
            if self.partition.leader_epoch() != self.epoch || self.partition.is_retired() {
                break;
            }
            outcome = self.routing.change_topology(request.clone()).await;
        }
        outcome.and(Err(unavailable("the queue was deleted")))
    }
}
