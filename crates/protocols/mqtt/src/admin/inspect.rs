//! Sessions and shared subscriptions in the views of `insight`. A node reports those of the shards that it leads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use broker::access::{Action, Resource};
use broker::queues::{self, anchored};
use broker::read::Isolation;
use broker::{Image, Level};
use env::clock::timeout;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use gateway::rpc::{Reply, Rpc};
use gateway::{Agent, Gateway, Kind, PartitionId, Result, incomplete};
use insight::{Inspect, Inspector, Need, Question, Reader, Routed, Spot, Standing, State, Step};
use records::delivery::QueueId;
use records::{Offset, Record};
use serde::{Deserialize, Serialize};

use crate::driver::client::ShardClient;
use crate::driver::mapping;
use crate::machine::{Generation, Reached, Request, SessionShard, SessionView, mark_of};
use crate::record::{key_of, name_of};

/// How long a view waits for the scans, and again for the leaders of the shares.
const WAIT: Duration = Duration::from_secs(2);
/// The sessions with a backlog that one shard reports, and those that it reports for one message.
const BACKLOGS_MAX: usize = 10_000;
const STANDINGS_MAX: usize = 200;
/// A share has no index, so its count reads the log. What follows so many bytes or runs counts as if it all matched.
const READ_BYTES_MAX: usize = 16 << 20;
const RUNS_MAX: usize = 100_000;
const COUNTS_AT_ONCE: usize = 8;

struct Sessions(Arc<ShardClient>);

/// Counts the messages of a share in one partition, given the name of its queue and its filter.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct CountShared(Arc<str>, PartitionId, String);

#[derive(Debug, Default, Serialize, Deserialize)]
struct Counted {
    waiting: i64,
    held: i64,
    oldest: Option<i64>,
    is_estimate: bool,
}

impl Rpc for CountShared {
    const ID: &'static [u8] = &[18, 8];
    const LEVEL: Level = Level::FRAMES;
    type Reply = Counted;
}

impl Reply for Counted {
    const ID: &'static [u8] = &[13];
}

pub(crate) fn attach(gateway: &Gateway, client: &Arc<ShardClient>) {
    client.router.serve(client, count_shared);
    insight::add(gateway, Arc::new(Sessions(client.clone())));
}

impl Inspect for Sessions {
    fn readers<'a>(&'a self, _: &'a Inspector, all: bool) -> BoxFuture<'a, Vec<Reader>> {
        Box::pin(async move {
            let (client, mut readers, mut shares) = (&self.0, Vec::new(), Vec::new());
            let mut has_sessions = false;
            client.drivers.look(|it: &SessionShard| has_sessions |= it.census().sessions > 0);
            let scanning = async {
                let barrier = client.barrier(&mapping::all(client.node(), |_| true)).await?;
                client.ask_all(Request::after(barrier)).await
            };
            if all && has_sessions {
                drop(timeout(WAIT, Box::pin(scanning)).await);
            }
            let (image, until) = (client.node().image(), client.router.now() + WAIT);
            client.drivers.look(|shard: &SessionShard| {
                if all {
                    readers.extend(
                        shard.sessions().flat_map(|it| backlogs(&image, it)).take(BACKLOGS_MAX),
                    );
                    shares.extend(shard.shares().map(|(name, it)| (name.clone(), it.clone())));
                }
            });
            let mut counting = Vec::new();
            for (name, generation) in &shares {
                let reached =
                    mapping::all(client.node(), |prefix| names::reaches(filter_of(name), prefix));
                counting.extend(
                    reached.into_iter().map(|it| self.count_share((name, generation), it, until)),
                );
            }
            readers
                .extend(stream::iter(counting).buffered(COUNTS_AT_ONCE).collect::<Vec<_>>().await);
            readers
        })
    }

    fn standings<'a>(
        &'a self,
        here: &'a Inspector,
        spot: &'a Spot,
    ) -> BoxFuture<'a, Vec<Standing>> {
        Box::pin(async move {
            let Some(mapped) = mapping::find(self.0.node(), spot.partition) else {
                return Vec::new();
            };
            let name =
                name_of(&mapped.rule, &Record { key: spot.key.as_deref(), ..Record::default() });
            let (mut all, mut shares) = (Vec::new(), Vec::new());
            self.0.drivers.look(|shard: &SessionShard| {
                all.extend(
                    shard.sessions().filter_map(|it| standing(it, &name, spot)).take(STANDINGS_MAX),
                );
                let own = shard.shares().filter(|it| names::matches(filter_of(it.0), &name));
                shares.extend(
                    own.map(|(name, it)| (share(name, &spot.topic), queue_of(it, spot.partition))),
                );
            });
            let asking = shares.into_iter().take(STANDINGS_MAX).map(|(reader, queue)| async move {
                match spot.offset.is_some_and(|it| Some(Offset(it)) < anchored::start_of(&queue)) {
                    true => {
                        Standing::new(reader, State::Skipped, "the share began after this message")
                    }
                    false => Standing { holder: None, ..here.in_queue(reader, &queue, spot).await },
                }
            });
            let shared: Vec<_> =
                stream::iter(Vec::from_iter(asking)).buffered(COUNTS_AT_ONCE).collect().await;
            shared.into_iter().chain(all).collect()
        })
    }

    fn route(&self, agent: &Agent, question: &Question) -> Option<Result<Routed>> {
        (question.protocol == "mqtt").then(|| {
            let name =
                question.to.as_deref().or(question.key.as_deref()).filter(|it| names::is_name(it));
            let name = name.ok_or_else(|| Kind::Invalid.because("Give a name without + and #."))?;
            agent.require(Action::Describe, Resource::CLUSTER)?;
            let config = agent.gateway().config();
            let rule = config.mqtt.rule_for(name);
            let steps = vec![Step::new(
                "rule",
                &format!("{}#", rule.prefix),
                true,
                "it has the longest prefix of the name",
            )];
            Ok(Routed {
                steps,
                topics: vec![(rule.topic.clone(), Some(key_of(rule, name).to_vec()))],
            })
        })
    }
}

impl Sessions {
    async fn count_share(
        &self,
        (name, generation): (&str, &Generation),
        at: mapping::Mapped,
        until: Duration,
    ) -> Reader {
        let (mut reader, left) =
            (share(name, &at.rule.topic), until.saturating_sub(self.0.router.now()));
        let ask = CountShared(queue_of(generation, at.id), at.id, filter_of(name).to_owned());
        let (counted, backlog) =
            (Box::pin(self.0.at(at.id, &ask, left)).await.ok(), &mut reader.backlog);
        (backlog.waiting, backlog.in_flight) =
            counted.as_ref().map(|it| (it.waiting, it.held)).unzip();
        (backlog.oldest, backlog.estimated) =
            counted.map_or((None, false), |it| (it.oldest, it.is_estimate));
        reader
    }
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
    (reader.backlog.consumers, reader.backlog.in_flight) =
        (Some(view.is_connected().into()), Some(0));
    reader
}

/// One for each partition in which it has messages.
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
                backlog.waiting = backlog.waiting.map(|sum| sum.saturating_add_unsigned(it.count))
            }
            None => backlog.in_flight = backlog.in_flight.map(|sum| sum + 1),
        }
        *heads = vec![(partition, heads.first().map_or(first, |it| it.1.min(first)))];
    }
    all.into_values()
}

fn standing(view: SessionView<'_>, name: &str, spot: &Spot) -> Option<Standing> {
    let (subscription, reached) =
        view.reached(name, (spot.partition, spot.offset.unwrap_or(i64::MAX)))?;
    let (filter, is_connected) = (&subscription.filter, view.is_connected());
    let (state, why) = match reached {
        Reached::TooOld => (State::Skipped, ", but began after this message"),
        Reached::Untracked if !is_connected && spot.offset.is_none() => {
            (State::Skipped, " with QoS 0, but the client is away")
        }
        Reached::Untracked if spot.offset.is_none() => (State::Waiting, ""),
        Reached::Untracked => (State::Unknown, "; QoS 0 and clean sessions keep no progress"),
        Reached::Unsent => (State::Waiting, ""),
        Reached::Sent if is_connected => (State::Held, ""),
        Reached::Sent => (State::Waiting, "; it was sent and not acknowledged"),
        Reached::Passed => (State::Done, "; it got the message, or subscribed after it"),
    };
    let standing = Standing::new(
        session(view, &spot.topic),
        state,
        &format!("its filter '{filter}' matches{why}"),
    );
    Some(Standing { holder: (state == State::Held).then(|| view.client.to_owned()), ..standing })
}

#[env::boxed]
async fn count_shared(client: Arc<ShardClient>, request: CountShared) -> Result<Counted> {
    let CountShared(name, id, filter) = request;
    let mapped = mapping::find(client.node(), id).ok_or_else(incomplete)?;
    let partition = client.led(&(mapped.rule.topic.clone(), id.number))?;
    let queue = QueueId { topic: id.topic, partition: id.number };
    let excerpt = client
        .drivers
        .queues
        .excerpt(&name, queue, (Offset::ZERO, RUNS_MAX))
        .await?
        .ok_or_else(incomplete)?;
    let (mut from, end) = (excerpt.start().max(partition.log_start()), partition.last_stable());
    let (mut counted, mut bytes) =
        (Counted { is_estimate: excerpt.open.len() == RUNS_MAX, ..Counted::default() }, 0);
    while from < end && bytes < READ_BYTES_MAX {
        let window = client.replicas.read_entries(&partition, from, Isolation::Committed).await?;
        for entry in window
            .entries
            .iter()
            .filter(|it| names::matches(&filter, &name_of(&mapped.rule, &it.record())))
        {
            match excerpt.standing(entry.offset) {
                None => continue,
                Some((queues::Standing::Held(_), _)) => counted.held += 1,
                Some(_) => counted.waiting += 1,
            }
            counted.oldest.get_or_insert(entry.timestamp.0);
        }
        (from, bytes) = (window.offsets.end.max(from.next()), bytes + window.bytes.max(4096));
        tokio::task::consume_budget().await;
    }
    counted.waiting += (end - from).max(0);
    counted.is_estimate |= from < end;
    Ok(counted)
}
