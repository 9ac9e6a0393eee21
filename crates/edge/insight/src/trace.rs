//! What has become of a message: where it is stored, and where it is for each reader.
//!
//! It searches the topics that the caller may read, and asks the readers for their present state. So it knows no times but that of
//! the record, and cannot tell a settled message from one that its reader began behind.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use broker::TopicImage;
use broker::access::{Action, Resource};
use dead_letters::{LEDGER, PREFIX};
use env::clock::timeout;
use futures_util::{StreamExt, stream};
use gateway::finding::{SearchQuery, Term};
use gateway::{Agent, Kind, PartitionId, Result, Stored};
use serde::{Deserialize, Serialize};

use crate::drops::{self, Dropped};
use crate::limits::{AT_ONCE, MATCHES_MAX, SEARCH_TIME};
use crate::nodes::{NodeReply, NodeRequest, ask_all};
use crate::protocol::{DeliveryStatus, MessageLocation, Need, Reader, State};

/// What to look for.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ViewQuery {
    /// A key, a message id or a correlation id.
    pub id: String,
    /// Only this topic is searched.
    pub topic: Option<String>,
}

/// What is known of a message.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct Trace {
    /// Each matching record, oldest first, followed by its state in each group, queue or session.
    pub items: Vec<Event>,
    /// False if the time ran out, a partition has failed, or there are more than 20 matches.
    pub complete: bool,
    /// Nodes whose groups, queues and sessions are missing from the trace.
    pub missing_nodes: Vec<i32>,
}

/// A stored message, or its state in one group, queue or session.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema), schemars(rename = "TraceEvent"))]
pub struct Event {
    /// The timestamp of the record, or the time of a drop.
    pub time: Option<i64>,
    /// `stored`, `waiting`, `held`, `done`, `skipped`, `dropped`, `dead letter` or `unknown`.
    pub event: String,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The offset.
    pub offset: i64,
    /// The kind of group, queue or session.
    pub kind: Option<String>,
    /// Its name.
    pub reader: Option<String>,
    /// The deliveries so far.
    pub attempt: Option<i16>,
    /// The consumer that holds it.
    pub client: Option<String>,
    /// Human-readable details.
    pub detail: String,
}

/// What a dead letter says about the message that it stands for.
struct DeadLetter {
    source: Source,
    /// The group that dead-lettered the message.
    group: Option<String>,
    attempt: Option<i16>,
    time: i64,
    /// Where the dead letter is and why, for a person.
    detail: String,
}

/// Where the original of a dead letter is stored.
struct Source {
    topic: String,
    partition: i32,
    offset: i64,
}

impl Source {
    fn is_at(&self, topic: &str, partition: i32, offset: i64) -> bool {
        self.topic == topic && self.partition == partition && self.offset == offset
    }
}

/// Searches for a message, and asks the readers of each match what has become of it.
#[env::boxed]
pub async fn follow(agent: &Agent, query: ViewQuery) -> Result<Trace> {
    Kind::Invalid.unless(!query.id.is_empty(), "The id is empty.")?;

    let (found, complete) = search(agent, &query).await?;
    let asking = found.iter().map(|(topic, stored)| standings(agent, location_of(topic, stored)));
    let answers: Vec<_> = stream::iter(Vec::from_iter(asking)).buffered(AT_ONCE).collect().await;

    // A message that a reader is done with may have become a dead letter, or been dropped.
    let letter_topics: BTreeSet<_> = answers
        .iter()
        .flat_map(|(standings, _)| standings)
        .filter(|standing| standing.state == State::Done)
        .flat_map(|standing| &standing.reader.letter_topics)
        .collect();
    let mut letters: Vec<_> =
        found.iter().filter_map(|(topic, stored)| dead_letter_in(&topic.name, stored)).collect();
    let reading = read_dead_letters(agent, letter_topics, &found, &mut letters);
    let complete = timeout(SEARCH_TIME, reading).await.is_some() && complete;
    let (drops, silent) = drops::of_visible_topics(agent).await;

    let missing = answers.iter().flat_map(|(_, missing)| missing).copied().chain(silent);
    let missing_nodes = BTreeSet::from_iter(missing).into_iter().collect();

    let mut items = Vec::new();
    for ((topic, stored), (standings, _)) in found.iter().zip(answers) {
        let place = Event {
            topic: topic.name.to_string(),
            partition: stored.partition,
            offset: stored.offset,
            time: Some(stored.timestamp),
            ..Event::default()
        };

        let source = dead_letter_in(&topic.name, stored)
            .map(|letter| letter.source)
            .filter(|source| agent.may(Action::Describe, Resource::topic(&source.topic)));
        let detail = match source {
            Some(Source { topic, partition, offset }) => {
                let reason = messages::text(&stored.entry().record(), &format!("{PREFIX}message"))
                    .map(str::to_owned);
                format!(
                    "a dead letter of {topic}:{partition} at offset {offset}: {}",
                    reason.unwrap_or_default()
                )
            }
            None if standings.is_empty() => "no reader that you may see is known".to_owned(),
            None => String::new(),
        };
        items.push(Event { event: "stored".to_owned(), detail, ..place.clone() });
        items.extend(standings.into_iter().map(|it| event(&place, it, &letters, &drops)));
    }
    Ok(Trace { items, complete, missing_nodes })
}

/// What readers need to know about a stored message to tell its state.
fn location_of(topic: &TopicImage, stored: &Stored) -> MessageLocation {
    let entry = stored.entry();
    let record = entry.record();
    MessageLocation {
        topic: topic.name.clone(),
        partition: PartitionId::of(topic, stored.partition),
        offset: Some(stored.offset),
        key: record.key.map(<[u8]>::to_vec),
        has_qos_0: messages::text(&record, "mqtt.qos") == Some("0"),
    }
}

/// Finds the newest matches, and returns them oldest first. Also returns whether those are all matches.
async fn search(
    agent: &Agent,
    query: &ViewQuery,
) -> Result<(Vec<(Arc<TopicImage>, Stored)>, bool)> {
    let gateway = agent.gateway();
    let sought = SearchQuery::ever(Term::Any(query.id.clone()), MATCHES_MAX + 1);
    let topics = match &query.topic {
        Some(name) => {
            agent.require(Action::Read, Resource::topic(name))?;
            vec![gateway.topic(name)?]
        }
        None => {
            let is_searched = |it: &&Arc<TopicImage>| {
                !it.internal
                    && ![LEDGER, broker::access::TRACE_TOPIC].contains(&&*it.name)
                    && agent.may(Action::Read, Resource::topic(&it.name))
            };
            gateway.image().topics().filter(is_searched).cloned().collect()
        }
    };

    let router = &gateway.remote().router;
    let sought = &sought;
    let until = router.now() + SEARCH_TIME;
    let searching = topics.into_iter().map(|topic| async move {
        let left = until.checked_sub(router.now())?;
        Some((agent.find(&topic, sought, left).await.ok()?, topic))
    });

    let mut searching = stream::iter(Vec::from_iter(searching)).buffer_unordered(AT_ONCE);
    let mut all = Vec::new();
    let mut is_complete = true;
    while let Some(outcome) = searching.next().await {
        let Some((found, topic)) = outcome else {
            is_complete = false;
            continue;
        };
        is_complete &= found.is_complete;

        all.extend(found.messages.into_iter().map(|stored| (topic.clone(), stored)));
        all.sort_by_key(|(_, stored)| {
            let is_dead_letter = dead_letter_in("", stored).is_some();
            Reverse((stored.timestamp, is_dead_letter, stored.offset))
        });
        is_complete &= all.len() <= MATCHES_MAX;
        all.truncate(MATCHES_MAX);
    }

    all.reverse();
    Ok((all, is_complete))
}

/// Asks all nodes for a message's state at each reader that the caller may see. Also returns the nodes that did not answer.
pub(crate) async fn standings(
    agent: &Agent,
    location: MessageLocation,
) -> (Vec<DeliveryStatus>, Vec<i32>) {
    let answers = ask_all(agent, &NodeRequest::Standings(location)).await;
    let all = answers.replies.into_iter().flat_map(|(_, reply)| match reply {
        NodeReply::Standings(standings) => standings,
        _ => Vec::new(),
    });
    let is_shown = |standing: &DeliveryStatus| {
        let Reader { backlog, need, .. } = &standing.reader;
        need.is_met(agent, &backlog.reader, backlog.topic.as_deref())
    };
    let mut all = Vec::from_iter(all.filter(is_shown));
    all.sort_by_cached_key(|it| (it.reader.backlog.kind.clone(), it.reader.backlog.reader.clone()));
    (all, answers.missing)
}

/// Reads the dead-letter headers of a record in `topic`. `None` if the record is not a dead letter.
fn dead_letter_in(topic: &str, stored: &Stored) -> Option<DeadLetter> {
    let entry = stored.entry();
    let record = entry.record();
    let text = |name: &str| messages::text(&record, &format!("{PREFIX}{name}"));
    Some(DeadLetter {
        source: Source {
            topic: text("topic")?.to_owned(),
            partition: text("partition")?.parse().ok()?,
            offset: text("offset")?.parse().ok()?,
        },
        group: text("group").map(str::to_owned),
        attempt: text("delivery.count").and_then(|it| it.parse().ok()),
        time: stored.timestamp,
        detail: format!("in {topic}: {}", text("message").unwrap_or_default()),
    })
}

/// Reads dead-letter topics, and adds the dead letters of the `found` messages to `letters`.
///
/// A search can miss these: a dead letter without a copy of its record has neither key nor id.
async fn read_dead_letters(
    agent: &Agent,
    topics: BTreeSet<&String>,
    found: &[(Arc<TopicImage>, Stored)],
    letters: &mut Vec<DeadLetter>,
) {
    for name in topics.into_iter().filter(|it| agent.may(Action::Read, Resource::topic(it))) {
        let Ok(topic) = agent.gateway().topic(name) else { continue };
        let Ok(mut open) = Box::pin(agent.letters(&topic, Some)).await else { continue };
        while let Ok(Some(read)) = open.read().await {
            let Some(letter) = read else { continue };
            let source = Source {
                topic: letter.source.topic.to_string(),
                partition: letter.source.partition,
                offset: letter.source_offset.0,
            };
            let is_of_match = found
                .iter()
                .any(|(topic, stored)| source.is_at(&topic.name, stored.partition, stored.offset));
            if is_of_match {
                let detail = format!("in {name}: {}", letter.reason.unwrap_or_default());
                let attempt = letter.deliveries.and_then(|it| it.try_into().ok());
                letters.push(DeadLetter {
                    source,
                    group: letter.group,
                    attempt,
                    time: letter.record.timestamp.0,
                    detail,
                });
            }
        }
    }
}

/// Describes the state of the message at `place` for one reader. A dead letter or a drop explains a message that is done.
fn event(
    place: &Event,
    standing: DeliveryStatus,
    letters: &[DeadLetter],
    drops: &[Dropped],
) -> Event {
    let DeliveryStatus { reader: Reader { backlog, need, .. }, state, attempt, holder, detail } =
        standing;
    let name = match state {
        State::Waiting => "waiting",
        State::Held => "held",
        State::Done => "done",
        State::Skipped => "skipped",
        State::Unknown => "unknown",
    };

    let is_idle = state == State::Waiting && backlog.consumers == Some(0);
    let texts = [&*detail, if is_idle { "no consumer is connected" } else { "" }];
    let detail = Vec::from_iter(texts.into_iter().filter(|it| !it.is_empty())).join("; ");

    // A topic has at most one queue, so the dead letters and drops without a group are its own.
    let is_own = |group: Option<&str>| {
        let is_of_reader = match group {
            Some(group) => need == Need::Group && group == backlog.reader,
            None => need == Need::Topic,
        };
        state == State::Done && is_of_reader
    };

    // What is older than the record belongs to an earlier topic of this name.
    let is_later = |time: i64| Some(time) >= place.time;
    let letter = letters.iter().find(|letter| {
        is_later(letter.time)
            && is_own(letter.group.as_deref())
            && letter.source.is_at(&place.topic, place.partition, place.offset)
    });
    let dropped = drops.iter().find(|dropped| {
        is_later(dropped.time)
            && is_own(None)
            && dropped.topic.as_ref() == Some(&place.topic)
            && dropped.partition == Some(place.partition)
            && dropped.offsets.is_some_and(|[first, last]| (first..=last).contains(&place.offset))
    });

    let mut event = Event {
        time: None,
        event: name.to_owned(),
        kind: Some(backlog.kind),
        reader: Some(backlog.reader),
        attempt,
        client: holder,
        detail,
        ..place.clone()
    };
    if let Some(letter) = letter {
        event.event = "dead letter".to_owned();
        event.time = Some(letter.time);
        event.attempt = letter.attempt;
        event.detail = letter.detail.clone();
    } else if let Some(dropped) = dropped {
        event.event = "dropped".to_owned();
        event.time = Some(dropped.time);
        event.attempt = None;
        event.detail = dropped.reason.clone();
    }
    event
}
