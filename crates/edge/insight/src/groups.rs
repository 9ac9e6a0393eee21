//! The groups that a node coordinates. Kafka and RocketMQ share them, and any protocol can write their topics.

use std::collections::BTreeSet;
use std::sync::Arc;

use broker::access::{Action, RETRY_PREFIX, Resource};
use broker::groups::SubscriptionMismatch;
use broker::{Image, Node};
use env::clock::timeout;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use gateway::{Agent, Kind, PartitionId, Result};
use monitor::{Group, Position};
use records::Offset;

use crate::inspector::{Inspect, Inspector};
use crate::limits::{AT_ONCE, LEADER_WAIT, STANDINGS_MAX, expiry};
use crate::protocol::{
    DeliveryStatus, MessageLocation, Need, Pending, Progress, Question, Reader, RoutePlan, State,
};

pub(crate) struct Groups;

/// The filters of a group that a trace names.
const FILTERS_MAX: usize = 3;

/// A group in one topic.
#[derive(Clone, Copy)]
struct Subscription<'a> {
    group: &'a Group,
    topic: &'a Arc<str>,
    /// The group's offsets in the topic's partitions.
    positions: &'a [Position],
}

impl Groups {
    /// The groups that this node coordinates. A user without permissions can cause this call, so a cache limits its CPU time.
    async fn list(here: &Inspector) -> Arc<[Group]> {
        let remote = &here.remote;
        let mut cache = here.groups.lock().await;
        let (cached, expires_at) = &mut *cache;
        let began = remote.router.now();
        if began >= *expires_at {
            let (mut groups, _) = monitor::groups(remote.node(), &remote.drivers, true).await;
            let image = remote.node().image();
            for group in groups.iter_mut().filter(|group| !is_share(group)) {
                add_uncommitted(&image, group);
            }
            *cached = groups.into();
            *expires_at = expiry(began, remote.router.now());
        }
        cached.clone()
    }

    /// The groups whose members differ in a way that loses or repeats messages.
    pub(crate) async fn mixed(here: &Inspector) -> Vec<(String, String)> {
        let groups = Groups::list(here).await;
        let harmed =
            groups.iter().filter(|it| it.interests.mixture != Some(SubscriptionMismatch::Topics));
        let all = harmed.filter_map(|it| Some((it.name.to_string(), warning(it)?.to_owned())));
        all.take(STANDINGS_MAX).collect()
    }
}

/// Adds the topics that the members subscribe to, and in which the group has no offset yet.
fn add_uncommitted(image: &Image, group: &mut Group) {
    let known = BTreeSet::from_iter(group.topics.iter().map(|(topic, _)| topic.clone()));
    let is_new = |it: &&Arc<str>| {
        !known.contains(*it) && !it.starts_with(RETRY_PREFIX) && image.topic(it).is_some()
    };
    group
        .topics
        .extend(group.interests.topics.iter().filter(is_new).map(|it| (it.clone(), Vec::new())));
}

/// Describes how the members of a group differ in protocol, filter or topics. `None` if they agree.
fn warning(group: &Group) -> Option<&'static str> {
    Some(match group.interests.mixture? {
        SubscriptionMismatch::Protocols => {
            "RocketMQ 5 clients use the same group name, and get each message a second time"
        }
        SubscriptionMismatch::Filters => {
            "its members have different filters, so one passes over messages that another wants"
        }
        SubscriptionMismatch::UnassignedTopics => {
            "its members subscribe to different topics, so nobody reads some partitions"
        }
        SubscriptionMismatch::Topics => "its members subscribe to different topics",
    })
}

impl Inspect for Groups {
    fn readers<'a>(&'a self, here: &'a Inspector, _: bool) -> BoxFuture<'a, Vec<Reader>> {
        Box::pin(async move {
            let node = here.remote.node();
            let image = here.remote.node().image();
            let groups = Groups::list(here).await;
            let (with_queues, with_offsets): (Vec<_>, Vec<_>) =
                subscriptions(&groups).partition(|it| is_share(it.group));
            let all_places = with_offsets
                .iter()
                .flat_map(|it| committed_offsets(&image, *it).chain(uncommitted(&image, *it)))
                .collect();
            let heads = here.heads(all_places).await;

            let counting =
                Vec::from_iter(with_queues.into_iter().map(|it| count_queues(here, &image, it)));
            let mut readers: Vec<_> = stream::iter(counting).buffered(AT_ONCE).collect().await;

            readers.extend(with_offsets.into_iter().map(|subscription| {
                let mut reader = reader(node, subscription.group, Some(subscription.topic));
                let backlog = &mut reader.backlog;
                let own = Vec::from_iter(
                    committed_offsets(&image, subscription).map(|place| heads.get(&place)),
                );

                // Members that never commit keep their positions to themselves.
                let sum: Option<i64> = own.iter().map(|head| Some((*head)?.offsets)).sum();
                backlog.waiting = if subscription.positions.is_empty() { None } else { sum };
                backlog.oldest = own.iter().flatten().filter_map(|head| head.timestamp).min();
                backlog.estimated = own.iter().flatten().any(|head| head.has_gaps);
                backlog.behind_transaction = own.iter().flatten().any(|head| head.is_held_up);

                for head in uncommitted(&image, subscription).filter_map(|place| heads.get(&place))
                {
                    backlog.waiting = backlog.waiting.map(|sum| sum + head.offsets);
                    backlog.estimated |= head.offsets > 0;
                }
                reader
            }));

            readers.extend(groups.iter().filter(|it| it.topics.is_empty()).map(|group| {
                let mut reader = reader(node, group, None);
                // The group has committed nothing, or its offsets are missing.
                reader.backlog.waiting = (group.members == 0).then_some(0);
                reader
            }));
            readers
        })
    }

    fn standings<'a>(
        &'a self,
        here: &'a Inspector,
        location: &'a MessageLocation,
    ) -> BoxFuture<'a, Vec<DeliveryStatus>> {
        Box::pin(async move {
            let groups = Groups::list(here).await;
            let own =
                subscriptions(&groups).filter(|it| *it.topic == location.topic).take(STANDINGS_MAX);
            stream::iter(Vec::from_iter(own.map(|it| standing(here, it, location))))
                .buffered(AT_ONCE)
                .collect()
                .await
        })
    }

    fn pending<'a>(&'a self, here: &'a Inspector, name: &'a str) -> BoxFuture<'a, Vec<Pending>> {
        Box::pin(async move {
            let node = here.remote.node();
            let image = here.remote.node().image();
            let groups = Groups::list(here).await;
            let own = subscriptions(&groups).filter(|it| *it.group.name == *name);
            let pending = |subscription: Subscription<'_>, partition, offset| {
                let Subscription { group, topic, .. } = subscription;
                let progress = if is_share(group) {
                    Progress::Queue(name.to_owned())
                } else {
                    Progress::Cursor(offset, Vec::new())
                };
                Pending {
                    reader: reader(node, group, Some(topic)),
                    partition,
                    progress,
                    selector: Vec::new(),
                }
            };
            own.flat_map(|subscription| {
                committed_offsets(&image, subscription)
                    .map(move |(partition, offset)| pending(subscription, partition, offset))
            })
            .collect()
        })
    }

    fn route(&self, agent: &Agent, question: &Question) -> Option<Result<RoutePlan>> {
        matches!(&*question.protocol, "kafka" | "rocketmq" | "remoting" | "http").then(|| {
            let topic =
                question.to.as_deref().ok_or_else(|| Kind::Invalid.because("Name the topic."))?;
            agent.require(Action::Describe, Resource::topic(topic))?;
            Ok(RoutePlan {
                steps: Vec::new(),
                topics: vec![(topic.into(), question.key.clone().map(Into::into))],
            })
        })
    }
}

fn is_share(group: &Group) -> bool {
    group.kind == "share"
}

fn subscriptions(groups: &[Group]) -> impl Iterator<Item = Subscription<'_>> {
    groups.iter().flat_map(|group| {
        group.topics.iter().map(move |(topic, positions)| Subscription { group, topic, positions })
    })
}

/// The partitions in which a subscription has an offset, each with that offset.
fn committed_offsets<'a>(
    image: &'a Image,
    subscription: Subscription<'a>,
) -> impl Iterator<Item = (PartitionId, i64)> {
    let topic = image.topic(subscription.topic);
    subscription.positions.iter().filter_map(move |position| {
        Some((PartitionId::of(topic?, position.partition), position.offset))
    })
}

/// The starts of the partitions without a committed offset, if a group with members has committed in only some partitions.
/// The members read those too, and the broker does not know where they have begun.
fn uncommitted<'a>(
    image: &'a Image,
    subscription: Subscription<'a>,
) -> impl Iterator<Item = (PartitionId, i64)> {
    let Subscription { group, topic, positions } = subscription;
    let topic = image.topic(topic).filter(|topic| {
        group.members > 0 && (1..topic.partitions.len()).contains(&positions.len())
    });
    topic.into_iter().flat_map(move |topic| {
        let known = BTreeSet::from_iter(positions.iter().map(|it| it.partition));
        let others = (0..).take(topic.partitions.len()).filter(move |it| !known.contains(it));
        others.map(|it| (PartitionId::of(topic, it), 0))
    })
}

/// Describes a group as a reader, without the counts of its backlog.
fn reader(node: &Node, group: &Group, topic: Option<&str>) -> Reader {
    let mut reader = Reader::new(
        if is_share(group) { "share-group" } else { "group" },
        &group.name,
        topic,
        Need::Group,
    );

    reader.backlog.consumers = Some(group.members);
    reader.backlog.warning = warning(group).map(str::to_owned);
    let own =
        node.group_settings(&group.name).queue.dead_letter_topic.as_deref().map(str::to_owned);
    let dead_letter_topic = own.unwrap_or_else(|| node.config().dead_letter_topic_of(&group.name));
    if node.image().topic(&dead_letter_topic).is_some() {
        reader.letter_topics.push(dead_letter_topic);
    }
    reader
}

/// Describes a share group as a reader of one topic, with the backlog that the leaders count.
async fn count_queues(here: &Inspector, image: &Image, subscription: Subscription<'_>) -> Reader {
    let Subscription { group, topic, positions } = subscription;
    let mut reader = reader(here.remote.node(), group, Some(topic));
    let known = positions
        .iter()
        .filter_map(|it| Some(((topic.clone(), it.partition), (Offset(it.offset), it.lag?))));
    let counting = here.remote.drivers.queues.count_queues(&group.name, known.collect());
    let counts = timeout(LEADER_WAIT, counting).await.unwrap_or_default();

    let backlog = &mut reader.backlog;
    let is_whole = counts.len() == positions.len();
    backlog.waiting = is_whole.then(|| counts.values().map(|it| it.ready + it.retrying).sum());
    backlog.in_flight = is_whole.then(|| counts.values().map(|it| it.held).sum());
    backlog.delayed = counts.values().map(|it| it.delayed).sum();
    backlog.estimated = counts.values().any(|it| it.is_estimate);

    let is_open = |number| {
        counts.get(&(topic.clone(), number)).is_some_and(|it| it.ready + it.retrying + it.held > 0)
    };
    reader.heads = committed_offsets(image, subscription)
        .filter(|(partition, _)| is_open(partition.number))
        .collect();
    reader
}

/// The state of a message for a group, with a note about each of the group's filters.
async fn standing(
    here: &Inspector,
    subscription: Subscription<'_>,
    location: &MessageLocation,
) -> DeliveryStatus {
    let mut standing = standing_by_progress(here, subscription, location).await;
    let filters =
        subscription.group.interests.filters.iter().filter(|(topic, text)| {
            topic == subscription.topic && !matches!(text.trim(), "" | "*")
        });

    for (_, text) in filters.take(FILTERS_MAX) {
        let separator = if standing.detail.is_empty() { "" } else { "; " };
        standing.detail = format!(
            "{}{separator}it takes only what passes the filter '{text:.200}'",
            standing.detail
        );
    }
    standing
}

/// The state of a message according to a group's queue or committed offset, whatever its filters.
async fn standing_by_progress(
    here: &Inspector,
    subscription: Subscription<'_>,
    location: &MessageLocation,
) -> DeliveryStatus {
    let Subscription { group, topic, positions } = subscription;
    let reader = reader(here.remote.node(), group, Some(topic));
    if is_share(group) {
        let standing = here.in_queue(reader, &group.name, location).await;
        // A numeric holder is the token of a lease, which does not identify a consumer.
        return DeliveryStatus {
            holder: standing.holder.filter(|it| it.parse::<i64>().is_err()),
            ..standing
        };
    }

    let committed =
        positions.iter().find(|it| it.partition == location.partition.number).map(|it| it.offset);
    match (committed, location.offset) {
        (_, None) => DeliveryStatus::new(reader, State::Waiting, ""),
        (None, _) => DeliveryStatus::new(
            reader,
            State::Unknown,
            "it has committed no offset in this partition",
        ),
        (Some(committed), Some(offset)) => {
            let state = if committed > offset { State::Done } else { State::Waiting };
            DeliveryStatus::new(reader, state, &format!("it has committed offset {committed}"))
        }
    }
}
