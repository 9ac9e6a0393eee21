//! Performs tasks on this node, as the leader of a partition or the coordinator of a group.

mod finding;
mod groups;
mod lite;
mod named;
mod pulled;
mod reading;
mod schemas;
mod transacting;
mod writing;

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use broker::{Drivers, Node, Partition, Replicas, TopicImage, TopicRef};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::error::{Kind, Result, unavailable};
use crate::named::inbox::Inboxes;
use crate::pulled::asks::{Audience, Pull};
use crate::routed::asks::Routed;
use crate::task::{Done, Place, Stored, Task};
use crate::tenure::Tenures;

/// What performs the tasks about routed messages.
pub(crate) trait Routes: Send + Sync {
    fn perform(self: Arc<Self>, task: Routed) -> BoxFuture<'static, Result<Done>>;
}

/// The members of shared subscriptions on this node.
pub(crate) trait Sharers: Send + Sync {
    /// The answer to `Named::Takers`.
    fn takers(&self, generation: u64, topic: &str, names: &[Box<str>]) -> broker::sessions::Reply;
    /// Another node has a member that may want the messages that this one keeps.
    fn note_return(&self, generation: u64);
}

/// A front end whose producers can tell how a transaction has ended.
pub trait Checker: Send + Sync {
    /// Passes a half message to a producer that is connected to this node. Returns whether there was one.
    /// With `only_proven`, it has to be one that has used transactions.
    fn ask<'a>(
        &'a self,
        topic: &'a str,
        half: &'a Stored,
        only_proven: bool,
    ) -> BoxFuture<'a, bool>;
}

pub(crate) struct Leader {
    pub node: Arc<Node>,
    pub replicas: Arc<Replicas>,
    pub drivers: Arc<Drivers>,
    pub tenures: Tenures,
    pub checkers: Mutex<Vec<Weak<dyn Checker>>>,
    pub audience: OnceLock<Weak<dyn Audience>>,
    pub routing: OnceLock<Weak<dyn Routes>>,
    pub sharers: OnceLock<Weak<dyn Sharers>>,
    /// The connections that hold sessions.
    pub inboxes: Inboxes,
    /// A request waits for the scan of a partition.
    pub scan_wanted: watch::Sender<()>,
    /// A scan has moved on.
    pub scan_moved: watch::Sender<()>,
}

pub(crate) fn topic(node: &Node, name: &str) -> Result<Arc<TopicImage>> {
    let topic = node.image().topic(name).cloned();
    topic.ok_or_else(|| Kind::NoTopic.because(format_args!("there is no topic {name}")))
}

impl Leader {
    pub(crate) fn new(node: Arc<Node>, replicas: Arc<Replicas>, drivers: Arc<Drivers>) -> Leader {
        let (checkers, audience, routing, sharers, inboxes, scan_wanted, scan_moved) =
            Default::default();
        Leader {
            tenures: Tenures::new(node.clone()),
            node,
            replicas,
            drivers,
            checkers,
            audience,
            routing,
            sharers,
            inboxes,
            scan_wanted,
            scan_moved,
        }
    }

    fn now(&self) -> Duration {
        self.node.env.clock.monotonic()
    }

    fn led(&self, (topic, number): &Place) -> Result<Arc<Partition>> {
        Ok(self.replicas.topic(TopicRef::Name(topic))?.partition(*number)?)
    }

    async fn ask_producer(&self, topic: &str, half: &Stored, only_proven: bool) -> Result<Done> {
        let checkers: Vec<_> = self.checkers.lock().iter().filter_map(Weak::upgrade).collect();
        for checker in checkers {
            if checker.ask(topic, half, only_proven).await {
                return Ok(Done::default());
            }
        }
        Err(unavailable("no producer"))
    }

    /// Performs a task on this node.
    pub(crate) fn perform(&self, task: Task) -> BoxFuture<'_, Result<Done>> {
        self.perform_as(None, task)
    }

    fn perform_as(&self, owner: Option<String>, task: Task) -> BoxFuture<'_, Result<Done>> {
        match task {
            Task::Named(task) => self.perform_named(*task),
            Task::Pulled(ask) => self.perform_pulled(*ask).boxed(),
            Task::Await { topic, from, is_committed, wait } => {
                self.await_records(topic, from, is_committed, wait).boxed()
            }
            Task::Transact(step) => self.transact(*step).boxed(),
            Task::Registry(request) => self.ask_registry(request).boxed(),
            Task::Find(ask) => self.find(*ask).boxed(),
            Task::Ledger(partition, request) => self.ask_ledger(partition, *request).boxed(),
            Task::Routed(task) => match self.routing.get().and_then(Weak::upgrade) {
                Some(routing) => routing.perform(*task),
                None => std::future::ready(Err(unavailable("the node starts or stops"))).boxed(),
            },
            Task::Owned { owner, task } => self.perform_as(Some(owner), *task),
            Task::Append { place, batch, is_delayed } => {
                self.append((place, None), batch, (is_delayed, false)).boxed()
            }
            Task::Store { place, topic, batch, is_delayed } => {
                self.append((place, Some(topic)), batch, (is_delayed, false)).boxed()
            }
            Task::Prepare { place, batch, check_after_ms } => {
                self.prepare(place, batch, check_after_ms, false).boxed()
            }
            Task::PrepareAgain { place, batch, check_after_ms } => {
                self.prepare(place, batch, check_after_ms, true).boxed()
            }
            Task::End { place, offset, message_id, commits } => {
                self.end(place, offset, (message_id, owner), commits).boxed()
            }
            Task::Recall { place, offset, message_id, due } => {
                self.recall(place, offset, (message_id, owner), due).boxed()
            }
            Task::Check { topic, half, only_proven } => {
                async move { self.ask_producer(&topic, &half, only_proven).await }.boxed()
            }
            Task::Lease { source, token, time, is_sequential, count, filter } => {
                self.lease(source, (token, time, is_sequential), count, filter).boxed()
            }
            Task::Repeat { source, token } => self.repeat(source, token).boxed(),
            Task::Wait { source } if source.lite_topics.is_some() => {
                self.wait_for_lite(source).boxed()
            }
            Task::Seek { place, group, key, start } => self.seek(place, group, key, start).boxed(),
            Task::Wait { source } => self.wait(source).boxed(),
            Task::Settle { place, group, offset, token, fate } => {
                self.settle(place, group, (offset, token), fate).boxed()
            }
            Task::Pull { place, offset, count, filter, wait } => {
                self.pull(Pull { place, offset, count, bytes: usize::MAX, filter, wait }).boxed()
            }
            Task::Locate { place, at } => self.locate(place, at).boxed(),
            Task::Register { group, topic } => self.register(group, topic).boxed(),
            Task::CommitOffset { group, place, offset } => {
                self.commit_offset(group, place, offset).boxed()
            }
            Task::FetchOffset { group, place } => self.fetch_offset(group, place).boxed(),
        }
    }
}
