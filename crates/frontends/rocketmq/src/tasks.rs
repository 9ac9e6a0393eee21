//! The work that one particular node has to do for a call, and how it finds that node.
//!
//! Tasks travel between nodes by position, so new variants go to the end and the others never change. The rights
//! of the caller are checked before a task exists.

mod groups;
mod lite;
mod reading;
mod writing;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use broker::entries::Entry;
use broker::groups::OFFSETS_TOPIC;
use broker::{NodeId, Partition, TopicImage, TopicRef};
use bytes::Bytes;
use env::clock::{sleep, timeout};
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use records::{Offset, Timestamp};
use serde::{Deserialize, Serialize};

use crate::listener::Shared;
use crate::proto::FilterExpression;
use crate::status::{Code, Result, unavailable};

/// The first pause before a task is repeated. It doubles up to the second, which is also how often a task that is
/// under way looks for a new leader.
const RETRY_MIN: Duration = Duration::from_millis(5);
const RETRY_MAX: Duration = Duration::from_millis(200);

/// A topic and a partition.
pub(crate) type Place = (Arc<str>, i32);

pub(crate) type LiteTopics = Arc<BTreeSet<Arc<str>>>;

/// A group, and partitions of a topic that one node leads.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Source {
    pub group: Arc<str>,
    pub topic: Arc<str>,
    pub partitions: Vec<i32>,
    /// `None` for an ordinary consumer.
    pub lite_topics: Option<LiteTopics>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Task {
    Append {
        place: Place,
        batch: Bytes,
        is_delayed: bool,
    },
    Prepare {
        place: Place,
        batch: Bytes,
        check_after_ms: i64,
    },
    End {
        place: Place,
        offset: i64,
        message_id: String,
        commits: bool,
    },
    Recall {
        place: Place,
        offset: i64,
        message_id: String,
        due: i64,
    },
    /// Passes a half message to a producer that is connected to the node.
    Check {
        topic: Arc<str>,
        half: Stored,
        only_proven: bool,
    },
    Lease {
        source: Source,
        token: i64,
        time: Duration,
        is_sequential: bool,
        count: usize,
        filter: FilterExpression,
    },
    /// Reads the messages of an earlier lease again.
    Repeat {
        source: Source,
        token: i64,
    },
    /// Ends when a lease may find messages.
    Wait {
        source: Source,
    },
    Settle {
        place: Place,
        group: Arc<str>,
        offset: i64,
        token: i64,
        fate: Fate,
    },
    Pull {
        place: Place,
        offset: i64,
        count: usize,
        filter: FilterExpression,
        wait: Duration,
    },
    Locate {
        place: Place,
        at: Position,
    },
    /// Makes a group's queues known to the tools that show lag.
    Register {
        group: Arc<str>,
        topic: Arc<str>,
    },
    CommitOffset {
        group: Arc<str>,
        place: Place,
        offset: i64,
    },
    FetchOffset {
        group: Arc<str>,
        place: Place,
    },
    /// Sets where a group reads a lite topic.
    Seek {
        place: Place,
        group: Arc<str>,
        key: Arc<str>,
        start: Start,
    },
    /// An `End` or a `Recall` that touches only a message of this owner.
    Owned {
        owner: String,
        task: Box<Task>,
    },
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Start {
    At(Position),
    Offset(i64),
    /// Before the last so many messages.
    Tail(usize),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Fate {
    Accept,
    Reject,
    /// The message stays invisible for so long, under the same token.
    Renew(Duration),
    /// The same under the next token.
    Postpone(Duration),
    /// The same, and the delivery does not count.
    Suspend(Duration),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Position {
    Start,
    End,
    Time(i64),
}

/// The result of any task. Each fills in what it has.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Done {
    pub offset: i64,
    pub messages: Vec<Stored>,
    /// A queue that must be read first is still being opened.
    pub is_early: bool,
}

/// A record with its place and its delivery count.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Stored {
    pub partition: i32,
    pub offset: i64,
    pub timestamp: i64,
    pub count: i16,
    pub record: Bytes,
}

impl Stored {
    pub(crate) fn new(partition: i32, count: i16, entry: Entry) -> Stored {
        Stored {
            partition,
            offset: entry.offset.0,
            timestamp: entry.timestamp.0,
            count,
            record: entry.bytes,
        }
    }

    pub(crate) fn entry(&self) -> Entry {
        Entry {
            offset: Offset(self.offset),
            timestamp: Timestamp(self.timestamp),
            bytes: self.record.clone(),
        }
    }
}

impl From<Offset> for Done {
    fn from(offset: Offset) -> Done {
        Done { offset: offset.0, ..Done::default() }
    }
}

impl Shared {
    pub(crate) fn now(&self) -> Duration {
        self.broker.env().clock.monotonic()
    }

    pub(crate) fn wall_ms(&self) -> i64 {
        self.broker.env().clock.wall_ms()
    }

    pub(crate) fn topic(&self, name: &str) -> Result<Arc<TopicImage>> {
        let topic = self.broker.image().topic(name).cloned();
        topic.ok_or_else(|| Code::NoTopic.because(format_args!("there is no topic {name}")))
    }

    /// Has the leader of a partition perform a task. Repeats it through a failover, so it may happen twice.
    pub(crate) async fn at_leader(
        self: &Arc<Shared>,
        place: &Place,
        task: &Task,
        within: Duration,
    ) -> Result<Done> {
        let (until, mut pause) = (self.now() + within, RETRY_MIN);
        loop {
            match self.try_leader(place, task, until).await {
                Err(status) if status.is(Code::Unavailable) && self.now() + pause < until => {
                    sleep(pause).await;
                }
                outcome => return outcome,
            }
            pause = RETRY_MAX.min(2 * pause);
        }
    }

    /// The same at the coordinator of a group.
    pub(crate) async fn at_coordinator(
        self: &Arc<Shared>,
        group: &str,
        task: &Task,
        within: Duration,
    ) -> Result<Done> {
        if self.topic(OFFSETS_TOPIC).is_err() {
            // Another call may be creating it.
            let _ = Box::pin(self.broker.replicas().auto_create(OFFSETS_TOPIC)).await;
        }
        let shard = self
            .broker
            .groups()
            .partition_of(group)
            .ok_or_else(|| unavailable("the group has no coordinator yet"))?;
        self.at_leader(&(OFFSETS_TOPIC.into(), shard), task, within).await
    }

    async fn try_leader(
        self: &Arc<Shared>,
        place: &Place,
        task: &Task,
        until: Duration,
    ) -> Result<Done> {
        let leader = self.leader(place)?;
        let mut asking = pin!(self.at_node(leader, task.clone()));
        loop {
            if let Some(outcome) =
                timeout(RETRY_MAX.min(until.saturating_sub(self.now())), &mut asking).await
            {
                return outcome;
            }
            Code::TimedOut.unless(
                self.now() < until,
                "the replicas of the partition did not answer in time",
            )?;
            Code::Unavailable
                .unless(self.leader(place)? == leader, "the partition has a new leader")?;
        }
    }

    fn leader(&self, (topic, number): &Place) -> Result<NodeId> {
        let topic = self.topic(topic)?;
        let partition = topic
            .partition(*number)
            .ok_or_else(|| Code::BadRequest.because("the topic has no such queue"))?;
        partition.leader.ok_or_else(|| unavailable("the partition has no leader"))
    }

    fn led(&self, (topic, number): &Place) -> Result<Arc<Partition>> {
        Ok(self.broker.topic(TopicRef::Name(topic))?.partition(*number)?)
    }

    /// Performs a task on this node.
    pub(crate) fn perform(&self, task: Task) -> BoxFuture<'_, Result<Done>> {
        self.perform_as(None, task)
    }

    fn perform_as(&self, owner: Option<String>, task: Task) -> BoxFuture<'_, Result<Done>> {
        match task {
            Task::Owned { owner, task } => self.perform_as(Some(owner), *task),
            Task::Append { place, batch, is_delayed } => {
                self.append(place, batch, is_delayed).boxed()
            }
            Task::Prepare { place, batch, check_after_ms } => {
                self.prepare(place, batch, check_after_ms).boxed()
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
                self.pull(place, (offset, count), filter, wait).boxed()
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
