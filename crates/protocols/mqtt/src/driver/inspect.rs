//! Sessions and shared subscriptions in the views of `insight`. A node reports those of the shards
//! that it leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::Image;
use broker::access::{Action, Resource};
use broker::queues::anchored;
use env::clock::timeout;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use gateway::{Agent, Gateway, Kind, PartitionId, Result};
use insight::permission::{PermissionDecision, PermissionQuery};
use insight::{
    DeliveryState, DeliveryStatus, Inspect, Inspector, MessageLocation, Progress, Question,
    ReaderBacklog, ReaderProgress, RecordFilter, RequiredPermission, RouteOutcome, RoutePlan,
    RouteStep,
};
use records::{Offset, Record};

use crate::driver::client::ShardClient;
use crate::driver::mapping;
use crate::machine::{
    Generation, RecordDelivery, Request, SessionShard, SessionView, partition_value,
};
use crate::record::{has_qos_0, key_of, mqtt_topic_of};
use crate::special;
use broker::topology::SHARED_EXCHANGE;

/// How long a view waits for the scans, and again for the leaders of the shared subscriptions.
const INSPECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The most backlogs of sessions that one shard reports.
const BACKLOGS_MAX: usize = 10_000;
/// The most sessions of one shard, and the most shared subscriptions, that are reported for one
/// message.
const STATUSES_MAX: usize = 200;
/// The sessions of one shard that a route names because they nearly match.
const NEAR_MISSES_MAX: usize = 5;
const CONCURRENT_COUNTS: usize = 8;

pub(crate) struct SessionInspector(pub Arc<ShardClient>);

impl Inspect for SessionInspector {
    /// Reports the backlogs of the sessions and shared subscriptions in the shards that this node
    /// leads. It first waits briefly for the shards to scan up to the end offsets.
    fn reader_backlogs<'a>(
        &'a self,
        inspector: &'a Inspector,
        includes_all: bool,
    ) -> BoxFuture<'a, Vec<ReaderBacklog>> {
        Box::pin(async move {
            let shard_client = &self.0;
            let mut readers = Vec::new();
            let mut shares = Vec::new();
            let mut has_sessions = false;
            shard_client
                .drivers
                .for_each_machine(|shard: &SessionShard| {
                    has_sessions |= shard.stats().sessions > 0;
                });

            let scanning = async {
                let barrier = shard_client
                    .end_offsets(&mapping::mapped_partitions(shard_client.node(), |_| true))
                    .await?;
                shard_client
                    .call_all_shards(Request::wait_for_scan(barrier))
                    .await
            };
            if includes_all && has_sessions {
                drop(timeout(INSPECT_TIMEOUT, Box::pin(scanning)).await);
            }

            let image = shard_client.node().image();
            let deadline = shard_client.router.now() + INSPECT_TIMEOUT;
            shard_client
                .drivers
                .for_each_machine(|shard: &SessionShard| {
                    if includes_all {
                        readers.extend(
                            shard
                                .sessions()
                                .flat_map(|view| backlogs(&image, view))
                                .take(BACKLOGS_MAX),
                        );
                        shares.extend(
                            shard
                                .shares()
                                .map(|(name, generation)| (name.clone(), generation.clone())),
                        );
                    }
                });

            let pending = shares
                .iter()
                .flat_map(|(name, generation)| self.pending_for_share(name, generation));
            let counting = Vec::from_iter(
                pending.map(|pending| count_share_backlog(inspector, pending, deadline)),
            );
            readers.extend(
                stream::iter(counting)
                    .buffered(CONCURRENT_COUNTS)
                    .collect::<Vec<_>>()
                    .await,
            );
            readers
        })
    }

    /// The state of one message for each session and shared subscription whose shard this node
    /// leads. For a message without an offset, it also lists the sessions whose filters nearly
    /// match.
    fn delivery_statuses<'a>(
        &'a self,
        inspector: &'a Inspector,
        location: &'a MessageLocation,
    ) -> BoxFuture<'a, Vec<DeliveryStatus>> {
        Box::pin(async move {
            let Some(mapped) = mapping::find(self.0.node(), location.partition) else {
                return Vec::new();
            };

            let name = mqtt_topic_of(
                &mapped.mapping,
                &Record {
                    key: location.key.as_deref(),
                    ..Record::default()
                },
            );
            let mut statuses = Vec::new();
            let mut shares = Vec::new();
            self.0.drivers.for_each_machine(|shard: &SessionShard| {
                let matching_statuses = shard.sessions().filter_map(|view| {
                    let status = delivery_status(view, &name, location)?;
                    if self.0.guard.permits_mqtt_topic(
                        view.owner(),
                        Action::Read,
                        (&name, &location.topic),
                    ) {
                        return Some(status);
                    }

                    Some(DeliveryStatus::new(
                        status.reader,
                        DeliveryState::Skipped,
                        "its user may not read this name",
                    ))
                });

                statuses.extend(matching_statuses.take(STATUSES_MAX));
                if location.offset.is_none() {
                    let near_misses = shard
                        .sessions()
                        .filter_map(|view| near_miss(view, &name, location));
                    statuses.extend(near_misses.take(NEAR_MISSES_MAX));
                }
                let matching = shard
                    .shares()
                    .filter(|(share_name, _)| names::matches(filter_of(share_name), &name));
                shares.extend(matching.map(|(name, generation)| {
                    (
                        share_reader(name, &location.topic),
                        share_queue_name(generation, location.partition),
                    )
                }));
            });

            let share_queries =
                shares
                    .into_iter()
                    .take(STATUSES_MAX)
                    .map(|(reader, queue)| async move {
                        if location.offset.is_some_and(|offset| {
                            Some(Offset(offset)) < anchored::start_offset_of(&queue)
                        }) {
                            DeliveryStatus::new(
                                reader,
                                DeliveryState::Skipped,
                                "the share began after this message",
                            )
                        } else {
                            DeliveryStatus {
                                holder: None,
                                ..inspector
                                    .delivery_status_in_queue(reader, &queue, location)
                                    .await
                            }
                        }
                    });
            let shared: Vec<_> = stream::iter(Vec::from_iter(share_queries))
                .buffered(CONCURRENT_COUNTS)
                .collect()
                .await;
            shared.into_iter().chain(statuses).collect()
        })
    }

    /// Describes the undelivered messages of the session or shared subscription called `name`, for
    /// each partition.
    fn reader_progress<'a>(
        &'a self,
        _: &'a Inspector,
        name: &'a str,
    ) -> BoxFuture<'a, Vec<ReaderProgress>> {
        let image = self.0.node().image();
        let mut pending = Vec::new();
        self.0.drivers.for_each_machine(|shard: &SessionShard| {
            pending.extend(
                shard
                    .sessions()
                    .filter(|view| view.client == name)
                    .flat_map(|view| pending_for_session(&image, view)),
            );
            let named_shares = shard
                .shares()
                .filter(|&(share_name, _)| name.strip_prefix("$share/") == Some(share_name));
            pending.extend(
                named_shares
                    .flat_map(|(name, generation)| self.pending_for_share(name, generation)),
            );
        });
        Box::pin(async { pending })
    }

    /// Returns a predicate for the records that an MQTT session or shared subscription would
    /// receive. `None` for another protocol's consumer.
    fn record_filter<'a>(&self, pending: &'a ReaderProgress) -> Option<RecordFilter<'a>> {
        let kind = pending.reader.backlog.kind.strip_prefix("mqtt-")?;
        let mapping = mapping::find(self.0.node(), pending.partition).map(|mapped| mapped.mapping);
        Some(Box::new(move |record| {
            let Some(name) = mapping
                .as_ref()
                .map(|mapping| mqtt_topic_of(mapping, record))
            else {
                return false;
            };
            // Nothing with QoS 0 waits for a session.
            pending
                .filter_terms
                .iter()
                .any(|filter| names::matches(filter, &name))
                && (kind == "share" || !has_qos_0(record))
        }))
    }

    /// Explains whether the ACLs allow a query on an MQTT topic, without its `$delayed`, `$share`
    /// or `$queue` prefix. `None` for other resources.
    fn authorize(&self, gateway: &Gateway, query: &PermissionQuery) -> Option<PermissionDecision> {
        let mut name = query.resource().mqtt_filter()?;
        if query.action == Action::Write {
            name = match special::published_name(name) {
                Ok(name) => name,
                Err(error) => return Some(PermissionDecision::denied(error.message)),
            };
        } else if let Some(shared) = name.strip_prefix("$share/") {
            name = shared.split_once('/').map_or(name, |(_, filter)| filter);
        } else if let Some(filter) = name.strip_prefix("$queue/") {
            name = filter;
        }

        let config = gateway.config();
        let identity = (&*query.principal, query.address, &*query.client_id);
        let topic = &config.mqtt.rule_for(name).topic;
        Some(
            gateway
                .guard()
                .explain_mqtt_topic(identity, query.action, (name, topic))
                .into(),
        )
    }

    /// Explains in which topics a message to an MQTT topic would be stored, without publishing it.
    /// `None` for other protocols.
    fn plan_route(&self, agent: &Agent, query: &Question) -> Option<Result<RoutePlan>> {
        (query.protocol == "mqtt").then(|| {
            let name = query
                .to
                .as_deref()
                .or(query.key.as_deref())
                .filter(|name| names::is_valid_topic(name));
            let name = name.ok_or_else(|| Kind::Invalid.error("Give a name without + and #."))?;
            let (seconds, name) = special::split_delay(name)?;
            agent.require(Action::Describe, Resource::CLUSTER)?;

            let config = agent.gateway().config();
            Kind::Invalid.ensure(
                !special::is_system_topic(name),
                "Only the broker publishes below $SYS/broker.",
            )?;
            if seconds > 0 {
                self.0.check_delay(&config, name)?;
            }

            let mapping = config.mqtt.rule_for(name);
            let mut steps = vec![RouteStep::new(
                "rule",
                &format!("{}#", mapping.prefix),
                RouteOutcome::Receives,
                "it has the longest prefix of the name",
            )];

            let mut topics = vec![(mapping.topic.clone(), Some(key_of(mapping, name).to_vec()))];
            if let Some(key) = config.mqtt.routing_key_of(name) {
                let image = agent.gateway().image();
                let queues = image
                    .topology()
                    .route_shared(&key, &|_| true)
                    .into_iter()
                    .filter_map(|queue| image.topic_by_id(queue.topic));
                topics.extend(queues.map(|topic| (topic.name.clone(), Some(key.clone().into()))));
                steps.push(RouteStep::new(
                    "exchange",
                    SHARED_EXCHANGE,
                    RouteOutcome::Receives,
                    format!("the name is shared with it as the key '{key}'"),
                ));
            }
            Ok(RoutePlan { steps, topics })
        })
    }
}

impl SessionInspector {
    /// Describes where the undelivered messages of the shared subscription `name` are, for the
    /// backlog views. It has one queue in each partition that its filter can match. `generation`
    /// identifies those queues.
    fn pending_for_share(&self, name: &str, generation: &Generation) -> Vec<ReaderProgress> {
        let matching_partitions = mapping::mapped_partitions(self.0.node(), |prefix| {
            names::overlaps_prefix(filter_of(name), prefix)
        });
        let pending = |mapped: mapping::MappedPartition| ReaderProgress {
            reader: share_reader(name, &mapped.mapping.topic),
            partition: mapped.id,
            progress: Progress::Queue(share_queue_name(generation, mapped.id).to_string()),
            filter_terms: vec![filter_of(name).to_owned()],
        };
        matching_partitions.into_iter().map(pending).collect()
    }
}

/// Fills in the backlog of a shared subscription: its waiting and in-flight messages, and the
/// oldest timestamp. It counts by reading the log, until `deadline` at the latest.
async fn count_share_backlog(
    inspector: &Inspector,
    pending: ReaderProgress,
    deadline: Duration,
) -> ReaderBacklog {
    let mut reader = pending.reader.clone();
    let time_left = deadline.saturating_sub(inspector.internal_client.router.now());
    let counted = inspector.scan_backlog(pending, 0, time_left).await;
    let backlog = &mut reader.backlog;
    (backlog.waiting, backlog.in_flight) = counted
        .as_ref()
        .map(|count| (count.waiting, count.in_flight))
        .unzip();
    (backlog.oldest, backlog.estimated) = counted.map_or((None, false), |count| {
        (count.oldest_timestamp, count.is_estimate)
    });
    reader
}

/// Describes what waits for a session in each partition: its cursor, its unacknowledged offsets and
/// its filters.
fn pending_for_session(image: &Image, view: SessionView<'_>) -> Vec<ReaderProgress> {
    let pending = |reader: ReaderBacklog| {
        let (partition, _) = *reader.first_unsettled_offsets.first()?;
        let first_offset = view
            .pending_messages()
            .filter(|waiting| waiting.partition == partition)
            .map(|waiting| waiting.first)
            .min();
        let unacked_offsets = view
            .sent()
            .filter(|(id, _)| *id == partition)
            .map(|(_, offset)| offset)
            .collect();
        let selector = view.filters().map(str::to_owned).collect();
        Some(ReaderProgress {
            reader,
            partition,
            progress: Progress::Cursor(first_offset.unwrap_or(i64::MAX), unacked_offsets),
            filter_terms: selector,
        })
    };
    backlogs(image, view).filter_map(pending).collect()
}

fn filter_of(share: &str) -> &str {
    share.split_once('/').unwrap_or_default().1
}

fn share_reader(name: &str, topic: &str) -> ReaderBacklog {
    ReaderBacklog::new(
        "mqtt-share",
        &format!("$share/{name}"),
        Some(topic),
        RequiredPermission::Cluster,
    )
}

fn share_queue_name(generation: &Generation, partition: PartitionId) -> Arc<str> {
    anchored::queue_name(
        generation.id,
        partition_value(&generation.starts, partition).unwrap_or(0),
    )
}

fn session_reader(view: SessionView<'_>, topic: &str) -> ReaderBacklog {
    let mut reader = ReaderBacklog::new(
        "mqtt-session",
        view.client,
        Some(topic),
        RequiredPermission::Cluster,
    );
    reader.backlog.consumers = Some(view.is_connected().into());
    reader.backlog.in_flight = Some(0);
    let (principal, ..) = view.owner();
    reader.owner = Some(principal.to_owned());
    reader
}

/// The backlog of a session in each partition in which it has unsent or unacknowledged messages.
fn backlogs(image: &Image, view: SessionView<'_>) -> impl Iterator<Item = ReaderBacklog> + use<> {
    let mut readers = BTreeMap::<PartitionId, ReaderBacklog>::new();
    let unsent = view
        .pending_messages()
        .map(|waiting| (waiting.partition, waiting.first, Some(waiting)));
    for (partition, first_offset, waiting) in unsent.chain(
        view.sent()
            .map(|(partition, offset)| (partition, offset, None)),
    ) {
        let Some(topic) = image.topic_by_id(partition.topic_id()) else {
            continue;
        };
        let ReaderBacklog {
            backlog,
            first_unsettled_offsets: first_offsets,
            ..
        } = readers
            .entry(partition)
            .or_insert_with(|| session_reader(view, &topic.name));
        // A second subscription in the partition may match the same messages, so the sum is only an
        // estimate.
        backlog.estimated |=
            waiting.is_some_and(|waiting| waiting.is_estimate || backlog.waiting > Some(0));
        match waiting {
            Some(subscription_backlog) => {
                backlog.waiting = backlog
                    .waiting
                    .map(|sum| sum.saturating_add_unsigned(subscription_backlog.count));
            }
            None => backlog.in_flight = backlog.in_flight.map(|sum| sum + 1),
        }
        *first_offsets = vec![(
            partition,
            first_offsets
                .first()
                .map_or(first_offset, |&(_, head)| head.min(first_offset)),
        )];
    }
    readers.into_values()
}

/// Explains to an operator whether a session has received the message with the MQTT topic `name`.
/// `None` if no unshared subscription matches it. A location without an offset stands for a message
/// that is not published yet.
fn delivery_status(
    view: SessionView<'_>,
    name: &str,
    location: &MessageLocation,
) -> Option<DeliveryStatus> {
    let (subscription, delivery) = view.delivery_state(
        name,
        location.partition,
        location.offset.unwrap_or(i64::MAX),
    )?;
    let filter = &subscription.filter;
    let is_connected = view.is_connected();
    let (state, detail) = match delivery {
        RecordDelivery::TooOld => (DeliveryState::Skipped, ", but began after this message"),
        RecordDelivery::Untracked if !is_connected && location.offset.is_none() => (
            DeliveryState::Skipped,
            " with QoS 0, but the client is away",
        ),
        RecordDelivery::Untracked if location.offset.is_none() => (DeliveryState::Waiting, ""),
        RecordDelivery::Untracked => (
            DeliveryState::Unknown,
            "; QoS 0 and clean sessions keep no progress",
        ),
        RecordDelivery::Unsent if location.has_qos_0 && !is_connected => (
            DeliveryState::Skipped,
            ", but a message with QoS 0 waits for nobody",
        ),
        RecordDelivery::Passed if location.has_qos_0 => (
            DeliveryState::Unknown,
            "; with QoS 0, it got the message only if it was connected",
        ),
        RecordDelivery::Unsent => (DeliveryState::Waiting, ""),
        RecordDelivery::Sent if is_connected => (DeliveryState::InFlight, ""),
        RecordDelivery::Sent => (DeliveryState::Waiting, "; it was sent and not acknowledged"),
        RecordDelivery::Passed => (
            DeliveryState::Done,
            "; it got the message, or subscribed after it",
        ),
    };

    let status = DeliveryStatus::new(
        session_reader(view, &location.topic),
        state,
        &format!("its filter '{filter}' matches{detail}"),
    );
    Some(DeliveryStatus {
        holder: (state == DeliveryState::InFlight).then(|| view.client.to_owned()),
        ..status
    })
}

/// Explains why a session does not get the MQTT topic `name`, if none of its filters matches but
/// one nearly does.
fn near_miss(
    view: SessionView<'_>,
    name: &str,
    location: &MessageLocation,
) -> Option<DeliveryStatus> {
    let filter = view
        .all_filters()
        .find(|filter| insight::route::is_near_miss(filter, name, '/'))?;
    view.all_filters()
        .all(|filter| !names::matches(filter, name))
        .then(|| {
            let reason = format!("its filter '{filter}' does not match the name '{name}'");
            DeliveryStatus::new(
                session_reader(view, &location.topic),
                DeliveryState::Skipped,
                &reason,
            )
        })
}
