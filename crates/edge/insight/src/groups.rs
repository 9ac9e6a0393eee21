//! The groups that a node coordinates. Kafka and RocketMQ share them, and any protocol can write
//! their topics.

use std::collections::BTreeSet;
use std::sync::Arc;

use broker::access::{Action, RETRY_PREFIX, Resource};
use broker::groups::SubscriptionMismatch;
use broker::{Image, Node};
use env::clock::timeout;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use gateway::{Agent, Kind, PartitionId, Result};
use monitor::{GroupPosition, GroupStats};
use records::Offset;

use crate::inspector::{Inspect, Inspector};
use crate::limits::{AT_ONCE, LEADER_WAIT, STANDINGS_MAX, cache_expiry};
use crate::protocol::{
    DeliveryState, DeliveryStatus, MessageLocation, Progress, Question, ReaderBacklog,
    ReaderProgress, RequiredPermission, RoutePlan,
};

/// Reports the consumer groups and share groups that this node coordinates to the views for
/// operators.
pub(crate) struct GroupInspection;

/// How many of a group's message filters a trace names.
const TRACED_FILTERS_MAX: usize = 3;

/// A group in one topic.
#[derive(Clone, Copy)]
struct Subscription<'a> {
    group: &'a GroupStats,
    topic: &'a Arc<str>,
    /// The group's offsets in the topic's partitions.
    positions: &'a [GroupPosition],
}

impl GroupInspection {
    /// Lists the groups that this node coordinates, with their committed offsets and subscriptions.
    /// A user without permissions can cause this call, so a cache limits its CPU time.
    async fn list_cached(inspector: &Inspector) -> Arc<[GroupStats]> {
        let client = &inspector.internal_client;
        let mut cache = inspector.groups.lock().await;
        let started_at = client.router.now();
        if started_at >= cache.expires_at {
            let (mut groups, _is_incomplete) = monitor::collect_groups(
                client.node(),
                &client.drivers,
                monitor::GroupDetail::WithSubscriptions,
            )
            .await;
            let image = client.node().image();
            for group in groups.iter_mut().filter(|group| !is_share_group(group)) {
                add_topics_without_offsets(&image, group);
            }
            cache.items = groups.into();
            cache.expires_at = cache_expiry(started_at, client.router.now());
        }
        cache.items.clone()
    }

    /// Lists the groups whose members' subscriptions differ in a way that loses or repeats
    /// messages. Returns each group's name and a description.
    pub(crate) async fn with_mismatched_subscriptions(
        inspector: &Inspector,
    ) -> Vec<(String, String)> {
        let groups = GroupInspection::list_cached(inspector).await;
        // Different topics alone do no harm if the assignor knows about them.
        let affected_groups = groups
            .iter()
            .filter(|group| group.interests.mismatch != Some(SubscriptionMismatch::Topics));
        let warnings = affected_groups.filter_map(|group| {
            Some((
                group.name.to_string(),
                describe_subscription_mismatch(group)?.to_owned(),
            ))
        });
        warnings.take(STANDINGS_MAX).collect()
    }
}

/// Adds to `group.topics` the existing topics that the members subscribe to, but in which the group
/// has no committed offset yet. Leaves out RocketMQ's retry topics.
fn add_topics_without_offsets(image: &Image, group: &mut GroupStats) {
    let committed_topics = BTreeSet::from_iter(group.topics.iter().map(|(topic, _)| topic.clone()));
    let is_new = |topic: &&Arc<str>| {
        !committed_topics.contains(*topic)
            && !topic.starts_with(RETRY_PREFIX)
            && image.topic(topic).is_some()
    };
    group.topics.extend(
        group
            .interests
            .topics
            .iter()
            .filter(is_new)
            .map(|topic| (topic.clone(), Vec::new())),
    );
}

/// Describes how the members of a group differ in protocol, filter or topics. `None` if they agree.
fn describe_subscription_mismatch(group: &GroupStats) -> Option<&'static str> {
    Some(match group.interests.mismatch? {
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

impl Inspect for GroupInspection {
    /// Reports the backlog of each group of this node in each of its topics. For a consumer group,
    /// that is the lag behind its committed offsets. For a share group, the partition leaders count
    /// the unacknowledged records.
    fn reader_backlogs<'a>(
        &'a self,
        inspector: &'a Inspector,
        _: bool,
    ) -> BoxFuture<'a, Vec<ReaderBacklog>> {
        Box::pin(async move {
            let node = inspector.internal_client.node();
            let image = inspector.internal_client.node().image();
            let groups = GroupInspection::list_cached(inspector).await;
            let (share_subscriptions, consumer_subscriptions): (Vec<_>, Vec<_>) =
                subscriptions_of(&groups)
                    .partition(|subscription| is_share_group(subscription.group));
            let positions = consumer_subscriptions
                .iter()
                .flat_map(|subscription| {
                    committed_offsets(&image, *subscription)
                        .chain(uncommitted_partitions(&image, *subscription))
                })
                .collect();
            let lags = inspector.fetch_lags(positions).await;

            let share_backlogs = Vec::from_iter(
                share_subscriptions
                    .into_iter()
                    .map(|subscription| share_group_backlog(inspector, &image, subscription)),
            );
            let mut readers: Vec<_> = stream::iter(share_backlogs)
                .buffered(AT_ONCE)
                .collect()
                .await;

            readers.extend(consumer_subscriptions.into_iter().map(|subscription| {
                let mut reader =
                    new_group_backlog(node, subscription.group, Some(subscription.topic));
                let backlog = &mut reader.backlog;
                // `None` for a partition whose leader did not respond.
                let partition_lags = Vec::from_iter(
                    committed_offsets(&image, subscription).map(|position| lags.get(&position)),
                );

                let total_lag: Option<i64> = partition_lags
                    .iter()
                    .map(|lag| Some((*lag)?.message_count))
                    .sum();
                // If the members never commit, the broker cannot know their lag.
                backlog.waiting = if subscription.positions.is_empty() {
                    None
                } else {
                    total_lag
                };
                backlog.oldest = partition_lags
                    .iter()
                    .flatten()
                    .filter_map(|lag| lag.first_timestamp)
                    .min();
                backlog.estimated = partition_lags.iter().flatten().any(|lag| lag.is_estimate);
                backlog.behind_transaction = partition_lags
                    .iter()
                    .flatten()
                    .any(|lag| lag.is_behind_transaction);

                // A partition without a committed offset counts in full, which may be too much.
                for lag in uncommitted_partitions(&image, subscription)
                    .filter_map(|position| lags.get(&position))
                {
                    backlog.waiting = backlog.waiting.map(|sum| sum + lag.message_count);
                    backlog.estimated |= lag.message_count > 0;
                }
                reader
            }));

            readers.extend(
                groups
                    .iter()
                    .filter(|group| group.topics.is_empty())
                    .map(|group| {
                        let mut reader = new_group_backlog(node, group, None);
                        // The group has committed nothing, or its offsets are missing. So its lag
                        // is unknown if it has members.
                        reader.backlog.waiting = (group.members == 0).then_some(0);
                        reader
                    }),
            );
            readers
        })
    }

    /// Reports whether each group of this node that consumes the message's topic has finished with
    /// that message.
    fn delivery_statuses<'a>(
        &'a self,
        inspector: &'a Inspector,
        location: &'a MessageLocation,
    ) -> BoxFuture<'a, Vec<DeliveryStatus>> {
        Box::pin(async move {
            let groups = GroupInspection::list_cached(inspector).await;
            let topic_subscriptions = subscriptions_of(&groups)
                .filter(|subscription| *subscription.topic == location.topic)
                .take(STANDINGS_MAX);
            stream::iter(Vec::from_iter(topic_subscriptions.map(|subscription| {
                delivery_status(inspector, subscription, location)
            })))
            .buffered(AT_ONCE)
            .collect()
            .await
        })
    }

    /// Reports how far the group `name` has come in each partition where it has an offset.
    fn reader_progress<'a>(
        &'a self,
        inspector: &'a Inspector,
        name: &'a str,
    ) -> BoxFuture<'a, Vec<ReaderProgress>> {
        Box::pin(async move {
            let node = inspector.internal_client.node();
            let image = inspector.internal_client.node().image();
            let groups = GroupInspection::list_cached(inspector).await;
            let group_subscriptions =
                subscriptions_of(&groups).filter(|subscription| *subscription.group.name == *name);
            let partition_progress = |subscription: Subscription<'_>, partition, offset| {
                let Subscription { group, topic, .. } = subscription;
                // A share group tracks single records, in a queue at the partition leader.
                let progress = if is_share_group(group) {
                    Progress::Queue(name.to_owned())
                } else {
                    Progress::Cursor(offset, Vec::new())
                };
                ReaderProgress {
                    reader: new_group_backlog(node, group, Some(topic)),
                    partition,
                    progress,
                    filter_terms: Vec::new(),
                }
            };
            group_subscriptions
                .flat_map(|subscription| {
                    committed_offsets(&image, subscription).map(move |(partition, offset)| {
                        partition_progress(subscription, partition, offset)
                    })
                })
                .collect()
        })
    }

    /// Explains where a message would go, for the protocols whose producers name the topic
    /// directly. Returns `None` for the other protocols.
    fn plan_route(&self, agent: &Agent, query: &Question) -> Option<Result<RoutePlan>> {
        matches!(&*query.protocol, "kafka" | "rocketmq" | "remoting" | "http").then(|| {
            let topic = query
                .to
                .as_deref()
                .ok_or_else(|| Kind::Invalid.error("Name the topic."))?;
            agent.require(Action::Describe, Resource::topic(topic))?;
            Ok(RoutePlan {
                steps: Vec::new(),
                topics: vec![(topic.into(), query.key.clone().map(Into::into))],
            })
        })
    }
}

fn is_share_group(group: &GroupStats) -> bool {
    group.kind == "share"
}

/// Each pair of a group and one of its topics.
fn subscriptions_of(groups: &[GroupStats]) -> impl Iterator<Item = Subscription<'_>> {
    groups.iter().flat_map(|group| {
        group
            .topics
            .iter()
            .map(move |(topic, positions)| Subscription {
                group,
                topic,
                positions,
            })
    })
}

/// The partitions in which a group has committed an offset for one topic, each with that offset.
/// Empty if the topic no longer exists.
fn committed_offsets<'a>(
    image: &'a Image,
    subscription: Subscription<'a>,
) -> impl Iterator<Item = (PartitionId, i64)> {
    let topic = image.topic(subscription.topic);
    subscription.positions.iter().filter_map(move |position| {
        Some((PartitionId::of(topic?, position.partition), position.offset))
    })
}

/// Returns offset 0 for each partition without a committed offset, if a group with members has
/// committed in only some partitions of the topic. The members read the others too, and the broker
/// does not know where they have begun.
fn uncommitted_partitions<'a>(
    image: &'a Image,
    subscription: Subscription<'a>,
) -> impl Iterator<Item = (PartitionId, i64)> {
    let Subscription {
        group,
        topic,
        positions,
    } = subscription;
    let topic = image.topic(topic).filter(|topic| {
        let is_partly_committed = !positions.is_empty() && positions.len() < topic.partitions.len();
        group.members > 0 && is_partly_committed
    });
    topic.into_iter().flat_map(move |topic| {
        let committed = BTreeSet::from_iter(positions.iter().map(|position| position.partition));
        let other_indexes = (0..)
            .take(topic.partitions.len())
            .filter(move |index| !committed.contains(index));
        other_indexes.map(|index| (PartitionId::of(topic, index), 0))
    })
}

/// Creates the backlog entry of a group in one topic, with its member count and its dead-letter
/// topic. The message counts are left for the calling code to fill in.
fn new_group_backlog(node: &Node, group: &GroupStats, topic: Option<&str>) -> ReaderBacklog {
    let mut reader = ReaderBacklog::new(
        if is_share_group(group) {
            "share-group"
        } else {
            "group"
        },
        &group.name,
        topic,
        RequiredPermission::Group,
    );

    reader.backlog.consumers = Some(group.members);
    reader.backlog.warning = describe_subscription_mismatch(group).map(str::to_owned);
    let configured_topic = node
        .group_settings(&group.name)
        .queue
        .dead_letter_topic
        .as_deref()
        .map(str::to_owned);
    let dead_letter_topic =
        configured_topic.unwrap_or_else(|| node.config().dead_letter_topic_of(&group.name));
    if node.image().topic(&dead_letter_topic).is_some() {
        reader.dead_letter_topics.push(dead_letter_topic);
    }
    reader
}

/// Builds the backlog of a share group in one topic, from the counts of the partition leaders. The
/// totals are unknown if a leader does not respond in time.
async fn share_group_backlog(
    inspector: &Inspector,
    image: &Image,
    subscription: Subscription<'_>,
) -> ReaderBacklog {
    let Subscription {
        group,
        topic,
        positions,
    } = subscription;
    let mut reader = new_group_backlog(inspector.internal_client.node(), group, Some(topic));
    let stored_progress = positions.iter().filter_map(|position| {
        Some((
            (topic.clone(), position.partition),
            (Offset(position.offset), position.lag?),
        ))
    });
    let counting = inspector
        .internal_client
        .drivers
        .queues
        .count_queues(&group.name, stored_progress.collect());
    let counts = timeout(LEADER_WAIT, counting).await.unwrap_or_default();

    let backlog = &mut reader.backlog;
    let is_complete = counts.len() == positions.len();
    backlog.waiting = is_complete.then(|| {
        counts
            .values()
            .map(|stats| stats.ready + stats.retrying)
            .sum()
    });
    backlog.in_flight = is_complete.then(|| counts.values().map(|stats| stats.acquired).sum());
    backlog.delayed = counts.values().map(|stats| stats.delayed).sum();
    backlog.estimated = counts.values().any(|stats| stats.is_estimate);

    let has_backlog = |partition_index| {
        counts
            .get(&(topic.clone(), partition_index))
            .is_some_and(|stats| stats.ready + stats.retrying + stats.acquired > 0)
    };
    reader.first_unsettled_offsets = committed_offsets(image, subscription)
        .filter(|(partition, _)| has_backlog(partition.number))
        .collect();
    reader
}

/// Tells whether a group has finished with a message. The broker does not evaluate the group's
/// RocketMQ filters here, so the detail text only names them.
async fn delivery_status(
    inspector: &Inspector,
    subscription: Subscription<'_>,
    location: &MessageLocation,
) -> DeliveryStatus {
    let mut status = delivery_status_by_progress(inspector, subscription, location).await;
    // An empty filter and `*` let every message pass.
    let filters = subscription
        .group
        .interests
        .filters
        .iter()
        .filter(|(topic, text)| topic == subscription.topic && !matches!(text.trim(), "" | "*"));

    for (_, text) in filters.take(TRACED_FILTERS_MAX) {
        let separator = if status.detail.is_empty() { "" } else { "; " };
        status.detail = format!(
            "{}{separator}it takes only what passes the filter '{text:.200}'",
            status.detail
        );
    }
    status
}

/// Tells whether a group has finished with a message, ignoring its filters. A consumer group's
/// committed offset decides that. For a share group, the partition leader knows each record's
/// state.
async fn delivery_status_by_progress(
    inspector: &Inspector,
    subscription: Subscription<'_>,
    location: &MessageLocation,
) -> DeliveryStatus {
    let Subscription {
        group,
        topic,
        positions,
    } = subscription;
    let reader = new_group_backlog(inspector.internal_client.node(), group, Some(topic));
    if is_share_group(group) {
        let status = inspector
            .delivery_status_in_queue(reader, &group.name, location)
            .await;
        // A numeric holder is the token of a lease, which does not identify a consumer.
        return DeliveryStatus {
            holder: status
                .holder
                .filter(|holder| holder.parse::<i64>().is_err()),
            ..status
        };
    }

    let committed = positions
        .iter()
        .find(|position| position.partition == location.partition.number)
        .map(|position| position.offset);
    match (committed, location.offset) {
        // A message without an offset is hypothetical: the caller asks who would get it.
        (_, None) => DeliveryStatus::new(reader, DeliveryState::Waiting, ""),
        (None, _) => DeliveryStatus::new(
            reader,
            DeliveryState::Unknown,
            "it has committed no offset in this partition",
        ),
        (Some(committed), Some(offset)) => {
            let state = if committed > offset {
                DeliveryState::Done
            } else {
                DeliveryState::Waiting
            };
            DeliveryStatus::new(
                reader,
                state,
                &format!("it has committed offset {committed}"),
            )
        }
    }
}
