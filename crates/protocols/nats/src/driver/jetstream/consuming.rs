//! Takes pulls, acknowledgements and the answers of flow control to the leader of their stream.
//!
//! They travel as signals, in order with the subscriptions of their inboxes, and are not repeated.
//! A leader that dies cannot end its pulls. So the reader's node does that, and the reader asks
//! again at once.

use std::collections::HashSet;
use std::sync::Arc;

use broker::{Image, TopicId};
use records::LeaderEpoch;
use streams::{Audience, ConsumerOperation, Endpoint, LEADERSHIP_CHANGE, Readiness, status};
use subjects::{Message, headers};

use super::access::StreamUser;
use super::hosted::HostedStream;
use super::state::ForwardedPulls;
use crate::driver::router::SubjectRouter;
use crate::driver::signal::{Identity, Signal};
use crate::driver::sink::DeliveryBatch;

/// The inboxes of a stream's readers are looked up when there are this many, or twice as many as
/// the last time.
const INBOXES_UNCHECKED_MIN: usize = 64;
/// A larger pull or acknowledgement does not wait for a stream that is being loaded.
const DEFERRED_BYTES_MAX: usize = 2 << 10;

fn is_pull(message: Message<'_>) -> bool {
    let operation = Endpoint::parse(message.subject);
    let pulls = matches!(
        operation,
        Some(Endpoint::Consumer(.., ConsumerOperation::Pull))
    );
    !message.reply.is_empty() && (pulls || message.payload.starts_with(b"+NXT"))
}

impl SubjectRouter {
    /// Takes a reader's message to a consumer of the stream `name`.
    pub(crate) fn send_to_consumer(
        self: &Arc<Self>,
        name: &str,
        identity: &Arc<Identity>,
        message: Message<'_>,
        batch: &mut DeliveryBatch,
    ) {
        let image = self.node().image();
        let topic = image
            .topic(name)
            .filter(|_| image.streams().contains_key(name));
        let Some((topic, partition)) =
            topic.and_then(|topic| Some((topic.id, topic.partition(0)?)))
        else {
            return self.reply_status(message.reply, headers::NO_RESPONDERS, batch);
        };

        if partition.leader == Some(self.node().id) {
            return self.consume(topic, identity, message);
        }
        if !message.reply.is_empty() && is_pull(message) {
            self.remember_pull(topic, partition.leader_epoch, message.reply);
            // The metadata may have changed before the pull was noted.
            if self.node().image().version() != image.version() {
                self.recall_forwarded_pulls(&self.node().image());
            }
        }
        if let Some(leader) = partition.leader {
            self.send_data(
                leader.0,
                &Signal::Consume(topic, identity.clone(), message),
                batch,
            );
        }
    }

    /// Handles a reader's message at the node that should lead the stream.
    pub(crate) fn consume(
        self: &Arc<Self>,
        topic: TopicId,
        identity: &Arc<Identity>,
        message: Message<'_>,
    ) {
        let Some(hosted) = self.host_stream(topic) else {
            return self.turn_away(message);
        };
        let is_loaded = hosted.progress.borrow().is_loaded;
        let may_wait = !is_loaded && message.size() <= DEFERRED_BYTES_MAX;
        if !(may_wait && hosted.defer(|| (identity.clone(), message.to_owned_message()))) {
            self.consume_at(&hosted, identity, message);
        }
    }

    pub(super) fn consume_at(
        &self,
        hosted: &HostedStream,
        identity: &Identity,
        message: Message<'_>,
    ) {
        let Some(Endpoint::Consumer(_, consumer, operation)) = Endpoint::parse(message.subject)
        else {
            return;
        };
        let user = StreamUser {
            router: self,
            identity,
            stream: hosted.name(),
        };
        if hosted
            .update(|state, now| {
                state
                    .stream
                    .consume(consumer, operation, message, &user, now);
            })
            .is_err()
        {
            self.turn_away(message);
        }
    }

    /// Ends a pull that has not reached its stream. An acknowledgement gets no answer, because
    /// clients take any answer for its confirmation.
    pub(super) fn turn_away(&self, message: Message<'_>) {
        if is_pull(message) {
            self.reply_status(
                message.reply,
                &status(LEADERSHIP_CHANGE, &[]),
                &mut DeliveryBatch::default(),
            );
        }
    }

    pub(crate) fn reply_status(&self, subject: &str, headers: &[u8], batch: &mut DeliveryBatch) {
        self.send_broker_reply(
            Message {
                subject,
                headers,
                ..Message::default()
            },
            batch,
        );
    }

    fn remember_pull(&self, topic: TopicId, epoch: LeaderEpoch, inbox: &str) {
        let mut all = self.jetstream.forwarded_pulls.lock();
        let pulls = all.entry(topic).or_insert_with(|| ForwardedPulls {
            epoch,
            inboxes: HashSet::new(),
            check_at_len: INBOXES_UNCHECKED_MIN,
        });
        pulls.epoch = pulls.epoch.min(epoch);
        if pulls.inboxes.len() >= pulls.check_at_len {
            pulls
                .inboxes
                .retain(|inbox| self.of_inbox(inbox) != Readiness::Absent);
            // A wildcard keeps the inboxes of finished pulls subscribed.
            if pulls.inboxes.len() > streams::limits::WAITING_MAX {
                pulls.inboxes.clear();
            }
            pulls.check_at_len = INBOXES_UNCHECKED_MIN.max(2 * pulls.inboxes.len());
        }
        if !pulls.inboxes.contains(inbox) {
            pulls.inboxes.insert(inbox.into());
        }
    }

    /// Ends the pulls of the streams that have a new leader.
    pub(super) fn recall_forwarded_pulls(&self, image: &Image) {
        let mut recalled = Vec::new();
        self.jetstream
            .forwarded_pulls
            .lock()
            .retain(|topic, pulls| {
                let Some(partition) = image
                    .topic_by_id(*topic)
                    .and_then(|topic| topic.partition(0))
                else {
                    return false;
                };
                let has_new_leader =
                    partition.leader.is_some() && partition.leader_epoch > pulls.epoch;
                if has_new_leader {
                    recalled.extend(pulls.inboxes.drain());
                }
                !has_new_leader
            });

        let mut batch = DeliveryBatch::default();
        for inbox in recalled {
            self.reply_status(&inbox, &status(LEADERSHIP_CHANGE, &[]), &mut batch);
        }
    }
}
