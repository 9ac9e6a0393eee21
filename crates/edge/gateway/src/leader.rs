//! Performs requests on this node, as the leader of a partition or the coordinator of a group.

mod finding;
mod following;
mod groups;
mod lite;
mod reading;
mod schemas;
mod transacting;
mod writing;

use std::sync::Arc;
use std::time::Duration;

use broker::groups::queue::{LastAttempt, Lease};
use broker::{Drivers, Node, Partition, Replicas, TopicImage, TopicRef};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;

use crate::error::{Kind, Result};
use crate::relays::Relays;
use crate::request::{Pull, Read, Request};
use crate::stored::{Response, TopicAndPartition};

/// The message that a request expects at an offset.
struct ExpectedMessage {
    id: String,
    /// `None` accepts any owner.
    owner: Option<String>,
}

/// The parts of this node that serve the gateway's requests.
pub(crate) struct Leader {
    pub node: Arc<Node>,
    pub replicas: Arc<Replicas>,
    pub drivers: Arc<Drivers>,
    pub relays: Relays,
}

/// Looks a topic up by name in the node's metadata.
pub(crate) fn topic(node: &Node, name: &str) -> Result<Arc<TopicImage>> {
    let topic = node.image().topic(name).cloned();
    topic.ok_or_else(|| Kind::NoTopic.because(format_args!("there is no topic {name}")))
}

impl Leader {
    pub(crate) fn new(node: Arc<Node>, replicas: Arc<Replicas>, drivers: Arc<Drivers>) -> Leader {
        Leader { relays: Relays::new(replicas.clone()), node, replicas, drivers }
    }

    /// Begins to serve the requests that gateways send to this node, such as appends and reads.
    pub(crate) fn serve(self: &Arc<Leader>) {
        let link = self.node.link();
        link.serve(self, |leader, request, validity| leader.perform(request, validity.sender));
        link.serve(self, async |leader: Arc<Leader>, request: Read, validity: link::Validity| {
            let read = || leader.clone().read(request.clone());
            leader.relays.read(validity.sender, Response::messages, read).await
        });
        link.serve(self, |leader, request, _| leader.append_unless(request));
        link.serve(self, async |leader: Arc<Leader>, request, _| leader.find_batches(&request));
        link.serve(self, |leader, request, _| leader.await_records(request));
        link.serve(self, |leader, request, _| leader.find(request));
        link.serve(self, |leader, request, _| leader.transact(request));
    }

    /// Performs a request of `sender`, within the memory for messages to that node.
    async fn perform(
        self: Arc<Leader>,
        request: Request,
        sender: broker::NodeId,
    ) -> Result<Response> {
        match request {
            Request::Pull { .. } | Request::Repeat { .. } => {
                let read = || self.perform_as(None, request.clone());
                Box::pin(self.relays.read(sender, Response::messages, read)).await
            }
            Request::Lease { .. } => {
                // The lease's time begins once there is room.
                let leasing = async { self.perform_as(None, request).await };
                Box::pin(self.relays.lease(sender, leasing)).await
            }
            _ => self.perform_as(None, request).await,
        }
    }

    fn now(&self) -> Duration {
        self.node.env.clock.monotonic()
    }

    /// The partition at `place`. Fails unless this node leads it.
    pub(crate) fn led(&self, place: &TopicAndPartition) -> Result<Arc<Partition>> {
        let (topic, number) = place;
        Ok(self.replicas.topic(TopicRef::Name(topic))?.partition(*number)?)
    }

    /// Dispatches a request to its handler. With an `owner`, an `End` or a `Recall` touches only that owner's message.
    fn perform_as(
        &self,
        owner: Option<String>,
        request: Request,
    ) -> BoxFuture<'_, Result<Response>> {
        match request {
            Request::Owned { owner, task } => self.perform_as(Some(owner), *task),
            Request::Store { place, topic, batch, is_delayed } => {
                let is_transactional = false;
                self.append(place, Some(topic), batch, is_delayed, is_transactional).boxed()
            }
            Request::Prepare { place, batch, check_after_ms } => {
                let is_repeated = false;
                self.prepare(place, batch, check_after_ms, is_repeated).boxed()
            }
            Request::PrepareAgain { place, batch, check_after_ms } => {
                let is_repeated = true;
                self.prepare(place, batch, check_after_ms, is_repeated).boxed()
            }
            Request::End { place, offset, message_id, commits } => {
                self.end(place, offset, ExpectedMessage { id: message_id, owner }, commits).boxed()
            }
            Request::Recall { place, offset, message_id, due } => {
                self.recall(place, offset, ExpectedMessage { id: message_id, owner }, due).boxed()
            }
            Request::Lease {
                source,
                token,
                time,
                is_sequential,
                may_dead_letter,
                count,
                filter,
            } => {
                let last_attempt =
                    if may_dead_letter { LastAttempt::Counts } else { LastAttempt::Repeats };
                let lease = Lease::new(token, self.now().saturating_add(time), is_sequential);
                self.lease(source, lease.with_last_attempt(last_attempt), count, filter).boxed()
            }
            Request::Repeat { source, token } => self.repeat(source, token).boxed(),
            Request::Wait { source } if source.lite_topics.is_some() => {
                self.wait_for_lite(source).boxed()
            }
            Request::Wait { source } => self.wait(source).boxed(),
            Request::Seek { place, group, key, start } => {
                self.seek(place, group, key, start).boxed()
            }

            Request::Settle { place, group, offset, token, disposition } => {
                self.settle(place, group, offset, token, disposition).boxed()
            }
            Request::Pull { place, offset, count, filter, wait } => {
                self.pull(Pull { place, offset, count, bytes: usize::MAX, filter, wait }).boxed()
            }
            Request::Locate { place, at } => self.locate(place, at).boxed(),
            Request::Register { group, topic } => self.register(group, topic).boxed(),
            Request::CommitOffset { group, place, offset } => {
                self.commit_offset(group, place, offset).boxed()
            }
            Request::FetchOffset { group, place } => self.fetch_offset(group, place).boxed(),
        }
    }
}
