//! Sessions and shared subscriptions in the views of `insight`. A node reports those of the shards that it leads.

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
use insight::permission::{PermissionQuery, Verdict};
use insight::{
    DeliveryStatus, Inspect, Inspector, MessageLocation, Need, Pending, Progress, Question, Reader,
    RoutePlan, Selector, State, Step,
};
use records::{Offset, Record};

use crate::driver::client::ShardClient;
use crate::driver::mapping;
use crate::machine::{Generation, RecordDelivery, Request, SessionShard, SessionView, mark_of};
use crate::record::{has_qos_0, key_of, name_of};
use crate::special;
use broker::topology::SHARED_EXCHANGE;

/// How long a view waits for the scans, and again for the leaders of the shares.
const WAIT: Duration = Duration::from_secs(2);
/// The most backlogs of sessions that one shard reports.
const BACKLOGS_MAX: usize = 10_000;
/// The most sessions of one shard, and the most shared subscriptions, that are reported for one message.
const STANDINGS_MAX: usize = 200;
/// The sessions of one shard that a route names because they nearly match.
const MISSES_MAX: usize = 5;
const COUNTS_AT_ONCE: usize = 8;

pub(crate) struct Sessions(pub Arc<ShardClient>);

impl Inspect for Sessions {
    fn readers<'a>(&'a self, here: &'a Inspector, all: bool) -> BoxFuture<'a, Vec<Reader>> {
        Box::pin(async move {
            let client = &self.0;
            let mut readers = Vec::new();
            let mut shares = Vec::new();
            let mut has_sessions = false;
            client.drivers.look(|it: &SessionShard| has_sessions |= it.census().sessions > 0);

            let scanning = async {
                let barrier = client.barrier(&mapping::all(client.node(), |_| true)).await?;
                client.ask_all(Request::after(barrier)).await
            };
            if all && has_sessions {
                drop(timeout(WAIT, Box::pin(scanning)).await);
            }

            let image = client.node().image();
            let until = client.router.now() + WAIT;
            client.drivers.look(|shard: &SessionShard| {
                if all {
                    readers.extend(
                        shard.sessions().flat_map(|it| backlogs(&image, it)).take(BACKLOGS_MAX),
                    );
                    shares.extend(shard.shares().map(|(name, it)| (name.clone(), it.clone())));
                }
            });

            let pending =
                shares.iter().flat_map(|(name, generation)| self.of_share(name, generation));
            let counting = Vec::from_iter(pending.map(|it| count_share(here, it, until)));
            readers
                .extend(stream::iter(counting).buffered(COUNTS_AT_ONCE).collect::<Vec<_>>().await);
            readers
        })
    }

    /// The state of one message for each session and shared subscription whose shard this node leads. For a message without an offset, it
    /// also lists the sessions whose filters nearly match.
    fn standings<'a>(
        &'a self,
        here: &'a Inspector,
        location: &'a MessageLocation,
    ) -> BoxFuture<'a, Vec<DeliveryStatus>> {
        Box::pin(async move {
            let Some(mapped) = mapping::find(self.0.node(), location.partition) else {
                return Vec::new();
            };

            let name = name_of(
                &mapped.rule,
                &Record { key: location.key.as_deref(), ..Record::default() },
            );
            let mut all = Vec::new();
            let mut shares = Vec::new();
            self.0.drivers.look(|shard: &SessionShard| {
                let standings = shard.sessions().filter_map(|view| {
                    let standing = standing(view, &name, location)?;
                    if self.0.guard.permits_names(
                        view.owner(),
                        Action::Read,
                        (&name, &location.topic),
                    ) {
                        return Some(standing);
                    }

                    Some(DeliveryStatus::new(
                        standing.reader,
                        State::Skipped,
                        "its user may not read this name",
                    ))
                });

                all.extend(standings.take(STANDINGS_MAX));
                if location.offset.is_none() {
                    let misses = shard.sessions().filter_map(|it| near_miss(it, &name, location));
                    all.extend(misses.take(MISSES_MAX));
                }
                let matching = shard.shares().filter(|it| names::matches(filter_of(it.0), &name));
                shares.extend(matching.map(|(name, it)| {
                    (share(name, &location.topic), queue_of(it, location.partition))
                }));
            });

            let asking = shares.into_iter().take(STANDINGS_MAX).map(|(reader, queue)| async move {
                if location.offset.is_some_and(|it| Some(Offset(it)) < anchored::start_of(&queue)) {
                    DeliveryStatus::new(
                        reader,
                        State::Skipped,
                        "the share began after this message",
                    )
                } else {
                    DeliveryStatus { holder: None, ..here.in_queue(reader, &queue, location).await }
                }
            });
            let shared: Vec<_> =
                stream::iter(Vec::from_iter(asking)).buffered(COUNTS_AT_ONCE).collect().await;
            shared.into_iter().chain(all).collect()
        })
    }

    fn pending<'a>(&'a self, _: &'a Inspector, name: &'a str) -> BoxFuture<'a, Vec<Pending>> {
        let image = self.0.node().image();
        let mut all = Vec::new();
        self.0.drivers.look(|shard: &SessionShard| {
            all.extend(
                shard
                    .sessions()
                    .filter(|it| it.client == name)
                    .flat_map(|it| of_session(&image, it)),
            );
            let own = shard.shares().filter(|it| name.strip_prefix("$share/") == Some(it.0));
            all.extend(own.flat_map(|(name, generation)| self.of_share(name, generation)));
        });
        Box::pin(async { all })
    }

    fn selects<'a>(&self, pending: &'a Pending) -> Option<Selector<'a>> {
        let kind = pending.reader.backlog.kind.strip_prefix("mqtt-")?;
        let rule = mapping::find(self.0.node(), pending.partition).map(|it| it.rule);
        Some(Box::new(move |record| {
            let Some(name) = rule.as_ref().map(|it| name_of(it, record)) else { return false };
            // Nothing with QoS 0 waits for a session.
            pending.selector.iter().any(|it| names::matches(it, &name))
                && (kind == "share" || !has_qos_0(record))
        }))
    }

    fn authorize(&self, gateway: &Gateway, query: &PermissionQuery) -> Option<Verdict> {
        let mut name = query.resource().names()?;
        if query.action == Action::Write {
            name = match special::published_name(name) {
                Ok(name) => name,
                Err(error) => return Some(Verdict::refused(error.message)),
            };
        } else if let Some(shared) = name.strip_prefix("$share/") {
            name = shared.split_once('/').map_or(name, |(_, filter)| filter);
        } else if let Some(filter) = name.strip_prefix("$queue/") {
            name = filter;
        }

        let config = gateway.config();
        let who = (&*query.principal, query.address, &*query.client_id);
        let topic = &config.mqtt.rule_for(name).topic;
        Some(gateway.guard().explain_names(who, query.action, (name, topic)).into())
    }

    fn route(&self, agent: &Agent, question: &Question) -> Option<Result<RoutePlan>> {
        (question.protocol == "mqtt").then(|| {
            let name =
                question.to.as_deref().or(question.key.as_deref()).filter(|it| names::is_name(it));
            let name = name.ok_or_else(|| Kind::Invalid.because("Give a name without + and #."))?;
            let (seconds, name) = special::split_delay(name)?;
            agent.require(Action::Describe, Resource::CLUSTER)?;

            let config = agent.gateway().config();
            Kind::Invalid.unless(
                !special::is_system(name),
                "Only the broker publishes below $SYS/broker.",
            )?;
            if seconds > 0 {
                self.0.check_delay(&config, name)?;
            }

            let rule = config.mqtt.rule_for(name);
            let mut steps = vec![Step::new(
                "rule",
                &format!("{}#", rule.prefix),
                true,
                "it has the longest prefix of the name",
            )];

            let mut topics = vec![(rule.topic.clone(), Some(key_of(rule, name).to_vec()))];
            if let Some(key) = config.mqtt.routing_key_of(name) {
                let image = agent.gateway().image();
                let queues = image
                    .topology()
                    .route_shared(&key, &|_| true)
                    .into_iter()
                    .filter_map(|it| image.topic_by_id(it.topic));
                topics.extend(queues.map(|it| (it.name.clone(), Some(key.clone().into()))));
                steps.push(Step::new(
                    "exchange",
                    SHARED_EXCHANGE,
                    true,
                    format!("the name is shared with it as the key '{key}'"),
                ));
            }
            Ok(RoutePlan { steps, topics })
        })
    }
}

impl Sessions {
    /// Describes the queue of a shared subscription in each partition that its filter can match.
    fn of_share(&self, name: &str, generation: &Generation) -> Vec<Pending> {
        let reached = mapping::all(self.0.node(), |prefix| names::reaches(filter_of(name), prefix));
        let pending = |it: mapping::MappedPartition| Pending {
            reader: share(name, &it.rule.topic),
            partition: it.id,
            progress: Progress::Queue(queue_of(generation, it.id).to_string()),
            selector: vec![filter_of(name).to_owned()],
        };
        reached.into_iter().map(pending).collect()
    }
}

/// Counts the backlog of a shared subscription, until `until` at the latest. It has no index, so this reads the log.
async fn count_share(here: &Inspector, pending: Pending, until: Duration) -> Reader {
    let mut reader = pending.reader.clone();
    let left = until.saturating_sub(here.remote.router.now());
    let counted = here.scan(pending, 0, left).await;
    let backlog = &mut reader.backlog;
    (backlog.waiting, backlog.in_flight) = counted.as_ref().map(|it| (it.waiting, it.held)).unzip();
    (backlog.oldest, backlog.estimated) =
        counted.map_or((None, false), |it| (it.oldest, it.is_estimate));
    reader
}

/// Describes what waits for a session in each partition: its cursor, its unacknowledged offsets and its filters.
fn of_session(image: &Image, view: SessionView<'_>) -> Vec<Pending> {
    let pending = |reader: Reader| {
        let (partition, _) = *reader.heads.first()?;
        let first = view.waiting().filter(|it| it.partition == partition).map(|it| it.first).min();
        let held = view.sent().filter(|it| it.0 == partition).map(|it| it.1).collect();
        let selector = view.filters().map(str::to_owned).collect();
        Some(Pending {
            reader,
            partition,
            progress: Progress::Cursor(first.unwrap_or(i64::MAX), held),
            selector,
        })
    };
    backlogs(image, view).filter_map(pending).collect()
}

fn filter_of(share: &str) -> &str {
    share.split_once('/').unwrap_or_default().1
}

fn share(name: &str, topic: &str) -> Reader {
    Reader::new("mqtt-share", &format!("$share/{name}"), Some(topic), Need::Cluster)
}

fn queue_of(generation: &Generation, partition: PartitionId) -> Arc<str> {
    anchored::name(generation.id, mark_of(&generation.starts, partition).unwrap_or(0))
}

fn session(view: SessionView<'_>, topic: &str) -> Reader {
    let mut reader = Reader::new("mqtt-session", view.client, Some(topic), Need::Cluster);
    reader.backlog.consumers = Some(view.is_connected().into());
    reader.backlog.in_flight = Some(0);
    let (principal, ..) = view.owner();
    reader.owner = Some(principal.to_owned());
    reader
}

/// The backlog of a session in each partition in which it has unsent or unacknowledged messages.
fn backlogs(image: &Image, view: SessionView<'_>) -> impl Iterator<Item = Reader> + use<> {
    let mut all = BTreeMap::<PartitionId, Reader>::new();
    let unsent = view.waiting().map(|it| (it.partition, it.first, Some(it)));
    for (partition, first, waiting) in unsent.chain(view.sent().map(|it| (it.0, it.1, None))) {
        let Some(topic) = image.topic_by_id(partition.topic_id()) else { continue };
        let Reader { backlog, heads, .. } =
            all.entry(partition).or_insert_with(|| session(view, &topic.name));
        backlog.estimated |= waiting.is_some_and(|it| it.is_estimate || backlog.waiting > Some(0));
        match waiting {
            Some(it) => {
                backlog.waiting = backlog.waiting.map(|sum| sum.saturating_add_unsigned(it.count));
            }
            None => backlog.in_flight = backlog.in_flight.map(|sum| sum + 1),
        }
        *heads = vec![(partition, heads.first().map_or(first, |it| it.1.min(first)))];
    }
    all.into_values()
}

/// The delivery state of one message for a session, with the reason. `None` if no unshared subscription matches `name`.
fn standing(view: SessionView<'_>, name: &str, spot: &MessageLocation) -> Option<DeliveryStatus> {
    let (subscription, reached) =
        view.reached(name, spot.partition, spot.offset.unwrap_or(i64::MAX))?;
    let filter = &subscription.filter;
    let is_connected = view.is_connected();
    let (state, why) = match reached {
        RecordDelivery::TooOld => (State::Skipped, ", but began after this message"),
        RecordDelivery::Untracked if !is_connected && spot.offset.is_none() => {
            (State::Skipped, " with QoS 0, but the client is away")
        }
        RecordDelivery::Untracked if spot.offset.is_none() => (State::Waiting, ""),
        RecordDelivery::Untracked => {
            (State::Unknown, "; QoS 0 and clean sessions keep no progress")
        }
        RecordDelivery::Unsent if spot.has_qos_0 && !is_connected => {
            (State::Skipped, ", but a message with QoS 0 waits for nobody")
        }
        RecordDelivery::Passed if spot.has_qos_0 => {
            (State::Unknown, "; with QoS 0, it got the message only if it was connected")
        }
        RecordDelivery::Unsent => (State::Waiting, ""),
        RecordDelivery::Sent if is_connected => (State::Held, ""),
        RecordDelivery::Sent => (State::Waiting, "; it was sent and not acknowledged"),
        RecordDelivery::Passed => (State::Done, "; it got the message, or subscribed after it"),
    };

    let standing = DeliveryStatus::new(
        session(view, &spot.topic),
        state,
        &format!("its filter '{filter}' matches{why}"),
    );
    Some(DeliveryStatus {
        holder: (state == State::Held).then(|| view.client.to_owned()),
        ..standing
    })
}

/// Explains why a session does not get the MQTT topic `name`, if none of its filters matches but one nearly does.
fn near_miss(view: SessionView<'_>, name: &str, spot: &MessageLocation) -> Option<DeliveryStatus> {
    let filter = view.all_filters().find(|it| insight::route::is_near(it, name, '/'))?;
    view.all_filters().all(|it| !names::matches(it, name)).then(|| {
        let why = format!("its filter '{filter}' does not match the name '{name}'");
        DeliveryStatus::new(session(view, &spot.topic), State::Skipped, &why)
    })
}
