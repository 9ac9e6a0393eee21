//! Performs tasks on this node, as the leader of a partition or the coordinator of a group.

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

use broker::{Drivers, Node, Partition, Replicas, TopicImage, TopicRef};
use futures_util::future::BoxFuture;
use futures_util::{FutureExt, TryFutureExt};

use crate::error::{Kind, Result};
use crate::request::{AwaitMetadata, Pull, Request};
use crate::rpc::{Services, unserved};
use crate::stored::{Place, Response};
use crate::tenure::Tenures;

pub(crate) struct Leader {
    pub node: Arc<Node>,
    pub replicas: Arc<Replicas>,
    pub drivers: Arc<Drivers>,
    pub tenures: Tenures,
}

pub(crate) fn topic(node: &Node, name: &str) -> Result<Arc<TopicImage>> {
    let topic = node.image().topic(name).cloned();
    topic.ok_or_else(|| Kind::NoTopic.because(format_args!("there is no topic {name}")))
}

impl Leader {
    pub(crate) fn new(node: Arc<Node>, replicas: Arc<Replicas>, drivers: Arc<Drivers>) -> Leader {
        Leader { tenures: Tenures::new(node.clone()), node, replicas, drivers }
    }

    /// Serves the gateway's own requests.
    pub(crate) fn serve(self: &Arc<Leader>, services: &Services) {
        services.add(self, |it, task| async move { it.perform_as(None, task).await });
        services.add(self, Leader::read);
        services.add(self, Leader::end_of_epoch);
        services.add(self, Leader::await_metadata);
        services.add(self, Leader::await_records);
        services.add(self, Leader::find);
        services.add(self, Leader::transact);
    }

    fn now(&self) -> Duration {
        self.node.env.clock.monotonic()
    }

    pub(crate) fn led(&self, (topic, number): &Place) -> Result<Arc<Partition>> {
        Ok(self.replicas.topic(TopicRef::Name(topic))?.partition(*number)?)
    }

    async fn await_metadata(
        self: Arc<Leader>,
        AwaitMetadata(version): AwaitMetadata,
    ) -> Result<Response> {
        let _ = self.node.applied.subscribe().wait_for(|it| *it >= version).await;
        Ok(Response::default())
    }

    fn perform_as(&self, owner: Option<String>, task: Request) -> BoxFuture<'_, Result<Response>> {
        match task {
            Request::Owned { owner, task } => self.perform_as(Some(owner), *task),
            Request::Append { place, batch, is_delayed } => {
                // Release 4ae1dc5 knows no reply with a time.
                let appending = self.append((place, None), batch, is_delayed, false);
                appending.map_ok(|it| Response { timestamp: None, ..it }).boxed()
            }
            Request::Store { place, topic, batch, is_delayed } => {
                self.append((place, Some(topic)), batch, is_delayed, false).boxed()
            }
            Request::Prepare { place, batch, check_after_ms } => {
                self.prepare(place, batch, check_after_ms, false).boxed()
            }
            Request::PrepareAgain { place, batch, check_after_ms } => {
                self.prepare(place, batch, check_after_ms, true).boxed()
            }
            Request::End { place, offset, message_id, commits } => {
                self.end(place, offset, (message_id, owner), commits).boxed()
            }
            Request::Recall { place, offset, message_id, due } => {
                self.recall(place, offset, (message_id, owner), due).boxed()
            }
            Request::Taken => std::future::ready(Err(unserved())).boxed(),
            Request::Lease { source, token, time, is_sequential, count, filter } => {
                self.lease(source, (token, time, is_sequential), count, filter).boxed()
            }
            Request::Repeat { source, token } => self.repeat(source, token).boxed(),
            Request::Wait { source } if source.lite_topics.is_some() => {
                self.wait_for_lite(source).boxed()
            }
            Request::Seek { place, group, key, start } => {
                self.seek(place, group, key, start).boxed()
            }
            Request::Wait { source } => self.wait(source).boxed(),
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
