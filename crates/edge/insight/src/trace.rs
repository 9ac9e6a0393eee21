//! What has become of a message: where it is stored, and where it is for each reader.
//!
//! It searches the topics that the caller may read, and asks the readers for their present state. So it knows no times but that of
//! the record, and cannot tell a settled message from one that its reader began behind.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use broker::access::{Action, Resource};
use broker::{Level, TopicImage};
use dead_letters::{LEDGER, PREFIX};
use env::clock::timeout;
use futures_util::{StreamExt, stream};
use gateway::finding::{Sought, Term};
use gateway::{Agent, Kind, PartitionId, Result, Stored};
use serde::{Deserialize, Serialize};

use crate::drops::{self, Dropped};
use crate::limits::{AT_ONCE, MATCHES_MAX, SEARCH_TIME};
use crate::nodes::{Ask, Told, ask_all};
use crate::protocol::{Need, Reader, Spot, Standing, State};

/// What to look for.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Wanted {
    /// A key, a message id or a correlation id.
    pub id: String,
    /// Only this topic is searched.
    pub topic: Option<String>,
}

/// What is known of a message.
#[derive(Debug, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct Trace {
    /// Each match, the oldest first, and then its readers.
    pub items: Vec<Event>,
    /// False if the time ran out, a partition has failed, or there are more than 20 matches.
    pub complete: bool,
    /// Nodes whose readers are missing.
    pub missing_nodes: Vec<i32>,
}

/// A stored message, or its state for one reader.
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
    /// The kind of the reader.
    pub kind: Option<String>,
    /// Its name.
    pub reader: Option<String>,
    /// The deliveries so far.
    pub attempt: Option<i16>,
    /// The consumer that holds it.
    pub client: Option<String>,
    /// More, for a person.
    pub detail: String,
}

/// A dead letter: the place and the group that it names, and what to say about it.
struct Letter {
    source: (String, i32, i64),
    group: Option<String>,
    attempt: Option<i16>,
    time: i64,
    detail: String,
}

/// Searches, and asks the readers of each match.
#[env::boxed]
pub async fn follow(agent: &Agent, wanted: Wanted) -> Result<Trace> {
    let is_upgraded = agent.gateway().image().knows(Level::FRAMES);
    Kind::Unavailable
        .unless(is_upgraded, "This works once all nodes of the cluster are upgraded.")?;
    Kind::Invalid.unless(!wanted.id.is_empty(), "The id is empty.")?;

    let (found, complete) = search(agent, &wanted).await?;
    let asking = found.iter().map(|(topic, it)| {
        let partition = PartitionId::of(topic, it.partition);
        let entry = it.entry();
        let key = entry.record().key.map(<[u8]>::to_vec);
        let has_qos_0 = messages::text(&entry.record(), "mqtt.qos") == Some("0");
        standings(
            agent,
            Spot { topic: topic.name.clone(), partition, offset: Some(it.offset), key, has_qos_0 },
        )
    });

    let answers: Vec<_> = stream::iter(Vec::from_iter(asking)).buffered(AT_ONCE).collect().await;
    let done = answers.iter().flat_map(|it| &it.0).filter(|it| it.state == State::Done);
    let letter_topics = BTreeSet::from_iter(done.flat_map(|it| &it.reader.letter_topics));
    let mut letters =
        Vec::from_iter(found.iter().filter_map(|(topic, it)| letter_in(&topic.name, it)));
    let reading = read_letters(agent, letter_topics, &found, &mut letters);
    let complete = timeout(SEARCH_TIME, reading).await.is_some() && complete;
    let (drops, silent) = drops::of_visible_topics(agent).await;
    let missing = answers.iter().flat_map(|it| &it.1).copied().chain(silent);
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

        let origin = letter_in(&topic.name, stored)
            .filter(|it| agent.may(Action::Describe, Resource::topic(&it.source.0)));
        let detail = match origin {
            Some(Letter { source: (topic, partition, offset), .. }) => {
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

/// The newest matches, the oldest of them first, and whether those are all.
async fn search(agent: &Agent, wanted: &Wanted) -> Result<(Vec<(Arc<TopicImage>, Stored)>, bool)> {
    let gateway = agent.gateway();
    let sought = Sought::ever(Term::Any(wanted.id.clone()), MATCHES_MAX + 1);
    let topics = match &wanted.topic {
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
        is_complete &= outcome.as_ref().is_some_and(|it| it.0.is_complete);
        let Some((found, topic)) = outcome else { continue };
        all.extend(found.messages.into_iter().map(|it| (topic.clone(), it)));
        all.sort_by_key(|(_, it)| Reverse((it.timestamp, letter_in("", it).is_some(), it.offset)));
        is_complete &= all.len() <= MATCHES_MAX;
        all.truncate(MATCHES_MAX);
    }

    all.reverse();
    Ok((all, is_complete))
}

/// The readers that the caller may see, and the nodes that are missing.
pub(crate) async fn standings(agent: &Agent, spot: Spot) -> (Vec<Standing>, Vec<i32>) {
    let answers = ask_all(agent, &Ask::Standings(spot)).await;
    let all = answers
        .told
        .into_iter()
        .flat_map(|it| if let Told::Standings(some) = it.1 { some } else { Vec::new() });
    let is_shown = |Standing { reader: Reader { backlog, need, .. }, .. }: &Standing| {
        need.is_met(agent, &backlog.reader, backlog.topic.as_deref())
    };
    let mut all = Vec::from_iter(all.filter(is_shown));
    all.sort_by_cached_key(|it| (it.reader.backlog.kind.clone(), it.reader.backlog.reader.clone()));
    (all, answers.missing)
}

fn letter_in(topic: &str, stored: &Stored) -> Option<Letter> {
    let entry = stored.entry();
    let record = entry.record();
    let text = |name: &str| messages::text(&record, &format!("{PREFIX}{name}"));
    Some(Letter {
        source: (
            text("topic")?.to_owned(),
            text("partition")?.parse().ok()?,
            text("offset")?.parse().ok()?,
        ),
        group: text("group").map(str::to_owned),
        attempt: text("delivery.count").and_then(|it| it.parse().ok()),
        time: stored.timestamp,
        detail: format!("in {topic}: {}", text("message").unwrap_or_default()),
    })
}

/// A letter without a copy of its record has neither key nor id, so a search misses it.
async fn read_letters(
    agent: &Agent,
    topics: BTreeSet<&String>,
    found: &[(Arc<TopicImage>, Stored)],
    letters: &mut Vec<Letter>,
) {
    for name in topics.into_iter().filter(|it| agent.may(Action::Read, Resource::topic(it))) {
        let Ok(topic) = agent.gateway().topic(name) else { continue };
        let Ok(mut open) = Box::pin(agent.letters(&topic, Some)).await else { continue };
        while let Ok(Some(read)) = open.read().await {
            let Some(letter) = read else { continue };
            let source =
                (letter.source.topic.to_string(), letter.source.partition, letter.source_offset.0);
            if found.iter().any(|(topic, it)| {
                (&*topic.name, it.partition, it.offset) == (&*source.0, source.1, source.2)
            }) {
                let detail = format!("in {name}: {}", letter.reason.unwrap_or_default());
                let attempt = letter.deliveries.and_then(|it| it.try_into().ok());
                letters.push(Letter {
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

fn event(place: &Event, standing: Standing, letters: &[Letter], drops: &[Dropped]) -> Event {
    let Standing { reader: Reader { backlog, need, .. }, state, attempt, holder, detail } =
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

    // A topic has at most one queue, so the letters and drops without a group are its own.
    let is_own = |group: Option<&str>| {
        state == State::Done
            && group.map_or(need == Need::Topic, |it| need == Need::Group && it == backlog.reader)
    };

    // What is older than the record belongs to an earlier topic of this name.
    let is_later = |time: i64| Some(time) >= place.time;
    let letter = letters.iter().filter(|it| is_later(it.time)).find(|it| {
        is_own(it.group.as_deref())
            && (&it.source.0, it.source.1, it.source.2)
                == (&place.topic, place.partition, place.offset)
    });
    let dropped = drops.iter().filter(|it| is_own(None) && is_later(it.time)).find(|it| {
        (it.topic.as_ref(), it.partition) == (Some(&place.topic), Some(place.partition))
            && it.offsets.is_some_and(|[first, last]| (first..=last).contains(&place.offset))
    });
    let (name, time, attempt, detail) = match (letter, dropped) {
        (Some(it), _) => ("dead letter", Some(it.time), it.attempt, it.detail.clone()),
        (_, Some(it)) => ("dropped", Some(it.time), None, it.reason.clone()),
        _ => (name, None, attempt, detail),
    };
    Event {
        time,
        event: name.to_owned(),
        kind: Some(backlog.kind),
        reader: Some(backlog.reader),
        attempt,
        client: holder,
        detail,
        ..place.clone()
    }
}
