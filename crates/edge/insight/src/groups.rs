//! The groups that a node coordinates. Kafka and RocketMQ share them, and any protocol can write their topics.

use std::collections::BTreeSet;
use std::sync::Arc;

use broker::access::{Action, RETRY_PREFIX, Resource};
use broker::groups::Mixture;
use broker::{Image, Node};
use env::clock::timeout;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use gateway::{Agent, Kind, PartitionId, Result};
use monitor::{Group, Position};
use records::Offset;

use crate::inspector::{Inspect, Inspector};
use crate::limits::{AT_ONCE, LEADER_WAIT, STANDINGS_MAX, expiry};
use crate::protocol::{Need, Pending, Progress, Question, Reader, Routed, Spot, Standing, State};

pub(crate) struct Groups;

/// The filters of a group that a trace names.
const FILTERS_MAX: usize = 3;

/// A group in one topic.
type Subscription<'a> = (&'a Group, &'a Arc<str>, &'a [Position]);

impl Groups {
    /// A user without rights can cause this call, so the cache limits the CPU time that it takes.
    async fn list(here: &Inspector) -> Arc<[Group]> {
        let remote = &here.remote;
        let mut last = here.groups.lock().await;
        let began = remote.router.now();
        if began >= last.1 {
            let (mut groups, _) = monitor::groups(remote.node(), &remote.drivers, true).await;
            let image = remote.node().image();
            groups.iter_mut().filter(|it| !is_share(it)).for_each(|it| add_uncommitted(&image, it));
            *last = (groups.into(), expiry(began, remote.router.now()));
        }
        last.0.clone()
    }

    /// The groups whose members differ in a way that loses or repeats messages.
    pub(crate) async fn mixed(here: &Inspector) -> Vec<(String, String)> {
        let groups = Groups::list(here).await;
        let harmed = groups.iter().filter(|it| it.interests.mixture != Some(Mixture::Topics));
        let all = harmed.filter_map(|it| Some((it.name.to_string(), warning(it)?.to_owned())));
        all.take(STANDINGS_MAX).collect()
    }
}

/// Adds the topics that the members subscribe to, and in which the group has no offset yet.
fn add_uncommitted(image: &Image, group: &mut Group) {
    let known = BTreeSet::from_iter(group.topics.iter().map(|it| it.0.clone()));
    let is_new = |it: &&Arc<str>| {
        !known.contains(*it) && !it.starts_with(RETRY_PREFIX) && image.topic(it).is_some()
    };
    group
        .topics
        .extend(group.interests.topics.iter().filter(is_new).map(|it| (it.clone(), Vec::new())));
}

fn warning(group: &Group) -> Option<&'static str> {
    Some(match group.interests.mixture? {
        Mixture::Protocols => {
            "RocketMQ 5 clients use the same group name, and get each message a second time"
        }
        Mixture::Filters => {
            "its members have different filters, so one passes over messages that another wants"
        }
        Mixture::UnassignedTopics => {
            "its members subscribe to different topics, so nobody reads some partitions"
        }
        Mixture::Topics => "its members subscribe to different topics",
    })
}

impl Inspect for Groups {
    fn readers<'a>(&'a self, here: &'a Inspector, _: bool) -> BoxFuture<'a, Vec<Reader>> {
        Box::pin(async move {
            let node = here.remote.node();
            let image = here.remote.node().image();
            let groups = Groups::list(here).await;
            let (queues, offsets): (Vec<_>, Vec<_>) =
                subscriptions(&groups).partition(|it| is_share(it.0));
            let heads = here
                .heads(
                    offsets
                        .iter()
                        .flat_map(|it| places(&image, *it).chain(uncommitted(&image, *it)))
                        .collect(),
                )
                .await;

            let counting =
                Vec::from_iter(queues.into_iter().map(|it| count_queues(here, &image, it)));
            let mut readers: Vec<_> = stream::iter(counting).buffered(AT_ONCE).collect().await;
            readers.extend(offsets.into_iter().map(|it| {
                let mut reader = reader(node, it.0, Some(it.1));
                let own = Vec::from_iter(places(&image, it).map(|place| heads.get(&place)));
                // Members that never commit keep their positions to themselves.
                let sum: Option<i64> = own.iter().map(|head| Some((*head)?.offsets)).sum();
                reader.backlog.waiting = sum.filter(|_| !it.2.is_empty());
                reader.backlog.oldest =
                    own.iter().flatten().filter_map(|head| head.timestamp).min();
                reader.backlog.estimated = own.iter().flatten().any(|head| head.has_gaps);
                reader.backlog.behind_transaction =
                    own.iter().flatten().any(|head| head.is_held_up);
                for head in uncommitted(&image, it).filter_map(|place| heads.get(&place)) {
                    reader.backlog.waiting = reader.backlog.waiting.map(|sum| sum + head.offsets);
                    reader.backlog.estimated |= head.offsets > 0;
                }
                reader
            }));
            readers.extend(groups.iter().filter(|it| it.topics.is_empty()).map(|group| {
                let mut reader = reader(node, group, None);
                // It has committed nothing, or its offsets are missing.
                reader.backlog.waiting = (group.members == 0).then_some(0);
                reader
            }));
            readers
        })
    }

    fn standings<'a>(
        &'a self,
        here: &'a Inspector,
        spot: &'a Spot,
    ) -> BoxFuture<'a, Vec<Standing>> {
        Box::pin(async move {
            let groups = Groups::list(here).await;
            let own = subscriptions(&groups).filter(|it| *it.1 == spot.topic).take(STANDINGS_MAX);
            stream::iter(Vec::from_iter(own.map(|it| standing(here, it, spot))))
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
            let own = subscriptions(&groups).filter(|it| *it.0.name == *name);
            let pending = |(group, topic, _): Subscription<'_>, (partition, offset)| {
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
            own.flat_map(|it| places(&image, it).map(move |place| pending(it, place))).collect()
        })
    }

    fn route(&self, agent: &Agent, question: &Question) -> Option<Result<Routed>> {
        matches!(&*question.protocol, "kafka" | "rocketmq" | "remoting" | "http").then(|| {
            let topic =
                question.to.as_deref().ok_or_else(|| Kind::Invalid.because("Name the topic."))?;
            agent.require(Action::Describe, Resource::topic(topic))?;
            Ok(Routed {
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
    groups
        .iter()
        .flat_map(|group| group.topics.iter().map(move |(topic, at)| (group, topic, &at[..])))
}

fn places<'a>(
    image: &'a Image,
    (_, topic, at): Subscription<'a>,
) -> impl Iterator<Item = (PartitionId, i64)> {
    let topic = image.topic(topic);
    at.iter().filter_map(move |it| Some((PartitionId::of(topic?, it.partition), it.offset)))
}

/// The starts of the other partitions, which the members read too. The broker does not know where they have begun.
fn uncommitted<'a>(
    image: &'a Image,
    (group, topic, at): Subscription<'a>,
) -> impl Iterator<Item = (PartitionId, i64)> {
    let topic = image
        .topic(topic)
        .filter(|it| group.members > 0 && (1..it.partitions.len()).contains(&at.len()));
    topic.into_iter().flat_map(|topic| {
        let known = BTreeSet::from_iter(at.iter().map(|it| it.partition));
        let others = (0..).take(topic.partitions.len()).filter(move |it| !known.contains(it));
        others.map(|it| (PartitionId::of(topic, it), 0))
    })
}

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
    let letters = own.unwrap_or_else(|| node.config().dead_letter_topic_of(&group.name));
    reader.letter_topics.extend(node.image().topic(&letters).map(|_| letters.clone()));
    reader
}

async fn count_queues(
    here: &Inspector,
    image: &Image,
    own @ (group, topic, at): Subscription<'_>,
) -> Reader {
    let mut reader = reader(here.remote.node(), group, Some(topic));
    let known = at
        .iter()
        .filter_map(|it| Some(((topic.clone(), it.partition), (Offset(it.offset), it.lag?))));
    let counting = here.remote.drivers.queues.count_queues(&group.name, known.collect());
    let counts = timeout(LEADER_WAIT, counting).await.unwrap_or_default();
    let backlog = &mut reader.backlog;
    let is_whole = counts.len() == at.len();
    backlog.waiting = is_whole.then(|| counts.values().map(|it| it.ready + it.retrying).sum());
    backlog.in_flight = is_whole.then(|| counts.values().map(|it| it.held).sum());
    backlog.delayed = counts.values().map(|it| it.delayed).sum();
    backlog.estimated = counts.values().any(|it| it.is_estimate);

    let is_open = |number| {
        counts.get(&(topic.clone(), number)).is_some_and(|it| it.ready + it.retrying + it.held > 0)
    };
    reader.heads = places(image, own).filter(|it| is_open(it.0.number)).collect();
    reader
}

async fn standing(
    here: &Inspector,
    own @ (group, topic, _): Subscription<'_>,
    spot: &Spot,
) -> Standing {
    let mut standing = standing_by_progress(here, own, spot).await;
    let filters = group
        .interests
        .filters
        .iter()
        .filter(|it| it.0 == *topic && !matches!(it.1.trim(), "" | "*"));

    for (_, text) in filters.take(FILTERS_MAX) {
        let separator = if standing.detail.is_empty() { "" } else { "; " };
        standing.detail = format!(
            "{}{separator}it takes only what passes the filter '{text:.200}'",
            standing.detail
        );
    }
    standing
}

async fn standing_by_progress(
    here: &Inspector,
    (group, topic, at): Subscription<'_>,
    spot: &Spot,
) -> Standing {
    let reader = reader(here.remote.node(), group, Some(topic));
    if is_share(group) {
        let standing = here.in_queue(reader, &group.name, spot).await;
        // The token of a lease names nobody.
        return Standing {
            holder: standing.holder.filter(|it| it.parse::<i64>().is_err()),
            ..standing
        };
    }

    let committed = at.iter().find(|it| it.partition == spot.partition.number).map(|it| it.offset);
    match (committed, spot.offset) {
        (_, None) => Standing::new(reader, State::Waiting, ""),
        (None, _) => {
            Standing::new(reader, State::Unknown, "it has committed no offset in this partition")
        }
        (Some(committed), Some(offset)) => {
            let state = if committed > offset { State::Done } else { State::Waiting };
            Standing::new(reader, state, &format!("it has committed offset {committed}"))
        }
    }
}
