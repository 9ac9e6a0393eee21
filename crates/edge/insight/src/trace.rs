//! What has become of a message: where it is stored, and where it is for each reader.
//!
//! It searches the topics that the caller may read, and asks the readers for their present state.
//! So it knows no times but that of the record, and cannot tell a settled message from one that was
//! written before its reader began.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;

use broker::TopicImage;
use broker::access::{Action, Resource};
use dead_letters::{ERROR_HEADER_PREFIX, LEDGER_TOPIC};
use env::clock::timeout;
use futures_util::{StreamExt, stream};
use gateway::finding::{SearchQuery, SearchTerm};
use gateway::{Agent, Kind, PartitionId, Result, StoredRecord};
use serde::{Deserialize, Serialize};

use crate::drops::{self, Dropped};
use crate::limits::{AT_ONCE, MATCHES_MAX, SEARCH_TIME};
use crate::nodes::{NodeRequest, NodeResponse, call_all_nodes};
use crate::protocol::{
    DeliveryState, DeliveryStatus, MessageLocation, ReaderBacklog, RequiredPermission,
};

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
    pub items: Vec<TraceEvent>,
    /// False if the time ran out, a partition has failed, or there are more than 20 matches.
    pub complete: bool,
    /// Nodes whose groups, queues and sessions are missing from the trace.
    pub missing_nodes: Vec<i32>,
}

/// A stored message, or its state in one group, queue or session.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(
    feature = "http",
    derive(schemars::JsonSchema),
    schemars(rename = "TraceEvent")
)]
pub struct TraceEvent {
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
struct DeadLetterInfo {
    source: SourcePosition,
    /// The group that dead-lettered the message.
    group: Option<String>,
    delivery_count: Option<i16>,
    timestamp: i64,
    /// Where the dead letter is and why, for a person.
    detail: String,
}

/// Where the original of a dead letter is stored.
struct SourcePosition {
    topic: String,
    partition: i32,
    offset: i64,
}

impl SourcePosition {
    fn is_at(&self, topic: &str, partition: i32, offset: i64) -> bool {
        self.topic == topic && self.partition == partition && self.offset == offset
    }
}

/// Traces a message: searches the topics for its key or id, and reports for each match where it is
/// stored, and its delivery state in each reader (group, queue or session).
#[env::boxed]
pub async fn trace_message(agent: &Agent, query: ViewQuery) -> Result<Trace> {
    Kind::Invalid.ensure(!query.id.is_empty(), "The id is empty.")?;

    let (matches, complete) = search_messages(agent, &query).await?;
    let lookups = matches
        .iter()
        .map(|(topic, message)| collect_delivery_statuses(agent, location_of(topic, message)));
    let results: Vec<_> = stream::iter(Vec::from_iter(lookups))
        .buffered(AT_ONCE)
        .collect()
        .await;

    // A message that a reader is done with may have become a dead letter, or been dropped.
    let dead_letter_topics: BTreeSet<_> = results
        .iter()
        .flat_map(|(statuses, _)| statuses)
        .filter(|status| status.state == DeliveryState::Done)
        .flat_map(|status| &status.reader.dead_letter_topics)
        .collect();
    let mut dead_letters: Vec<_> = matches
        .iter()
        .filter_map(|(topic, message)| parse_dead_letter(&topic.name, message))
        .collect();
    let reading = read_dead_letters(agent, dead_letter_topics, &matches, &mut dead_letters);
    let has_read_dead_letters = timeout(SEARCH_TIME, reading).await.is_some();
    let complete = has_read_dead_letters && complete;
    let (drops, unresponsive_nodes) = drops::collect_visible_drops(agent).await;

    let missing = results
        .iter()
        .flat_map(|(_, missing)| missing)
        .copied()
        .chain(unresponsive_nodes);
    let missing_nodes = BTreeSet::from_iter(missing).into_iter().collect();

    let mut items = Vec::new();
    for ((topic, message), (statuses, _)) in matches.iter().zip(results) {
        let base_event = TraceEvent {
            topic: topic.name.to_string(),
            partition: message.partition,
            offset: message.offset,
            time: Some(message.timestamp),
            ..TraceEvent::default()
        };

        let source = parse_dead_letter(&topic.name, message)
            .map(|dead_letter| dead_letter.source)
            .filter(|source| agent.is_allowed(Action::Describe, Resource::topic(&source.topic)));
        let detail = match source {
            Some(SourcePosition {
                topic,
                partition,
                offset,
            }) => {
                let reason = messages::header_text(
                    &message.entry().record(),
                    &format!("{ERROR_HEADER_PREFIX}message"),
                )
                .map(str::to_owned);
                format!(
                    "a dead letter of {topic}:{partition} at offset {offset}: {}",
                    reason.unwrap_or_default()
                )
            }
            None if statuses.is_empty() => "no reader that you may see is known".to_owned(),
            None => String::new(),
        };
        items.push(TraceEvent {
            event: "stored".to_owned(),
            detail,
            ..base_event.clone()
        });
        items.extend(
            statuses
                .into_iter()
                .map(|status| reader_event(&base_event, status, &dead_letters, &drops)),
        );
    }
    Ok(Trace {
        items,
        complete,
        missing_nodes,
    })
}

/// Describes a stored message for a query about its delivery state. MQTT sessions also need its key
/// and its QoS for that.
fn location_of(topic: &TopicImage, message: &StoredRecord) -> MessageLocation {
    let entry = message.entry();
    let record = entry.record();
    MessageLocation {
        topic: topic.name.clone(),
        partition: PartitionId::of(topic, message.partition),
        offset: Some(message.offset),
        key: record.key.map(<[u8]>::to_vec),
        has_qos_0: messages::header_text(&record, "mqtt.qos") == Some("0"),
    }
}

/// Searches for the records with the query's key or id, in its topic or else in all that the caller
/// may read. Returns the newest `MATCHES_MAX`, oldest first, and whether there can be no others.
async fn search_messages(
    agent: &Agent,
    query: &ViewQuery,
) -> Result<(Vec<(Arc<TopicImage>, StoredRecord)>, bool)> {
    let gateway = agent.gateway();
    // One more than is shown, to notice that there are too many.
    let search_query =
        SearchQuery::for_all_time(SearchTerm::Any(query.id.clone()), MATCHES_MAX + 1);
    let topics = match &query.topic {
        Some(name) => {
            agent.require(Action::Read, Resource::topic(name))?;
            vec![gateway.topic(name)?]
        }
        None => {
            let is_searched = |topic: &&Arc<TopicImage>| {
                !topic.internal
                    && ![LEDGER_TOPIC, broker::access::TRACE_TOPIC].contains(&&*topic.name)
                    && agent.is_allowed(Action::Read, Resource::topic(&topic.name))
            };
            gateway
                .image()
                .topics()
                .filter(is_searched)
                .cloned()
                .collect()
        }
    };

    let router = &gateway.internal_client().router;
    let search_query = &search_query;
    let deadline = router.now() + SEARCH_TIME;
    let searches = topics.into_iter().map(|topic| async move {
        let time_left = deadline.checked_sub(router.now())?;
        Some((
            agent.search(&topic, search_query, time_left).await.ok()?,
            topic,
        ))
    });

    let mut searches = stream::iter(Vec::from_iter(searches)).buffer_unordered(AT_ONCE);
    let mut matches = Vec::new();
    let mut is_complete = true;
    while let Some(outcome) = searches.next().await {
        let Some((result, topic)) = outcome else {
            // This topic has failed, or the time has run out.
            is_complete = false;
            continue;
        };
        is_complete &= result.is_complete;

        matches.extend(
            result
                .messages
                .into_iter()
                .map(|message| (topic.clone(), message)),
        );
        // Newest first. With equal timestamps, a dead letter counts as newer than its original.
        matches.sort_by_key(|(_, message)| {
            let is_dead_letter = parse_dead_letter("", message).is_some();
            Reverse((message.timestamp, is_dead_letter, message.offset))
        });
        is_complete &= matches.len() <= MATCHES_MAX;
        matches.truncate(MATCHES_MAX);
    }

    matches.reverse();
    Ok((matches, is_complete))
}

/// Asks all nodes for a message's delivery state in each reader (group, queue or session) that the
/// caller may see. Also returns the nodes that did not respond.
pub(crate) async fn collect_delivery_statuses(
    agent: &Agent,
    location: MessageLocation,
) -> (Vec<DeliveryStatus>, Vec<i32>) {
    let responses = call_all_nodes(agent, &NodeRequest::DeliveryStatuses(location)).await;
    let statuses = responses
        .by_node
        .into_iter()
        .flat_map(|(_, reply)| match reply {
            NodeResponse::DeliveryStatuses(node_statuses) => node_statuses,
            _ => Vec::new(),
        });
    let mut statuses = Vec::from_iter(statuses.filter(|status| status.reader.is_visible_to(agent)));
    statuses.sort_by_cached_key(|status| {
        (
            status.reader.backlog.kind.clone(),
            status.reader.backlog.reader.clone(),
        )
    });
    (statuses, responses.missing_nodes)
}

/// Parses the dead-letter headers (KIP-1191) of a record in `topic`. `None` if the record is not a
/// dead letter.
fn parse_dead_letter(topic: &str, message: &StoredRecord) -> Option<DeadLetterInfo> {
    let entry = message.entry();
    let record = entry.record();
    let header_text =
        |name: &str| messages::header_text(&record, &format!("{ERROR_HEADER_PREFIX}{name}"));
    Some(DeadLetterInfo {
        source: SourcePosition {
            topic: header_text("topic")?.to_owned(),
            partition: header_text("partition")?.parse().ok()?,
            offset: header_text("offset")?.parse().ok()?,
        },
        group: header_text("group").map(str::to_owned),
        delivery_count: header_text("delivery.count").and_then(|count| count.parse().ok()),
        timestamp: message.timestamp,
        detail: format!("in {topic}: {}", header_text("message").unwrap_or_default()),
    })
}

/// Reads the dead-letter `topics` in full, and adds each record that refers to one of the `matches`
/// to `dead_letters`. Skips a topic that the caller may not read, or that fails.
///
/// A search by key or id can miss these, because a dead letter without a copy of its record has
/// neither.
async fn read_dead_letters(
    agent: &Agent,
    topics: BTreeSet<&String>,
    matches: &[(Arc<TopicImage>, StoredRecord)],
    dead_letters: &mut Vec<DeadLetterInfo>,
) {
    for name in topics
        .into_iter()
        .filter(|name| agent.is_allowed(Action::Read, Resource::topic(name)))
    {
        let Ok(topic) = agent.gateway().topic(name) else {
            continue;
        };
        let Ok(mut cursor) = Box::pin(agent.open_dead_letters(&topic, Some)).await else {
            continue;
        };
        while let Ok(Some(record)) = cursor.read().await {
            let Some(dead_letter) = record else { continue };
            let source = SourcePosition {
                topic: dead_letter.source.topic.to_string(),
                partition: dead_letter.source.partition,
                offset: dead_letter.source_offset.0,
            };
            let refers_to_match = matches.iter().any(|(topic, message)| {
                source.is_at(&topic.name, message.partition, message.offset)
            });
            if refers_to_match {
                let detail = format!("in {name}: {}", dead_letter.reason.unwrap_or_default());
                let delivery_count = dead_letter
                    .delivery_count
                    .and_then(|count| count.try_into().ok());
                dead_letters.push(DeadLetterInfo {
                    source,
                    group: dead_letter.group,
                    delivery_count,
                    timestamp: dead_letter.record.timestamp.0,
                    detail,
                });
            }
        }
    }
}

/// Builds the trace event for one reader (a group, queue or session) from its delivery state.
/// `message` gives the topic, partition, offset and time of the record.
///
/// If the reader is done with the message, a matching dead letter or drop says how it ended.
fn reader_event(
    message: &TraceEvent,
    status: DeliveryStatus,
    dead_letters: &[DeadLetterInfo],
    drops: &[Dropped],
) -> TraceEvent {
    let DeliveryStatus {
        reader:
            ReaderBacklog {
                backlog,
                required_permission,
                ..
            },
        state,
        delivery_count,
        holder,
        detail,
    } = status;
    let name = match state {
        DeliveryState::Waiting => "waiting",
        DeliveryState::InFlight => "held",
        DeliveryState::Done => "done",
        DeliveryState::Skipped => "skipped",
        DeliveryState::Unknown => "unknown",
    };

    let is_idle = state == DeliveryState::Waiting && backlog.consumers == Some(0);
    let texts = [
        &*detail,
        if is_idle {
            "no consumer is connected"
        } else {
            ""
        },
    ];
    let detail = Vec::from_iter(texts.into_iter().filter(|text| !text.is_empty())).join("; ");

    // A topic has at most one AMQP queue, which is the kind of reader that needs only the topic's
    // permission. So the dead letters and drops without a group are that queue's.
    let explains_done_state = |group: Option<&str>| {
        let is_of_reader = match group {
            Some(group) => {
                required_permission == RequiredPermission::Group && group == backlog.reader
            }
            None => required_permission == RequiredPermission::Topic,
        };
        state == DeliveryState::Done && is_of_reader
    };

    // What is older than the record belongs to an earlier topic of this name.
    let is_after_message = |time: i64| Some(time) >= message.time;
    let dead_letter = dead_letters.iter().find(|dead_letter| {
        is_after_message(dead_letter.timestamp)
            && explains_done_state(dead_letter.group.as_deref())
            && dead_letter
                .source
                .is_at(&message.topic, message.partition, message.offset)
    });
    let dropped = drops.iter().find(|dropped| {
        is_after_message(dropped.time)
            && explains_done_state(None)
            && dropped.topic.as_ref() == Some(&message.topic)
            && dropped.partition == Some(message.partition)
            && dropped
                .offsets
                .is_some_and(|[first, last]| (first..=last).contains(&message.offset))
    });

    let mut event = TraceEvent {
        time: None,
        event: name.to_owned(),
        kind: Some(backlog.kind),
        reader: Some(backlog.reader),
        attempt: delivery_count,
        client: holder,
        detail,
        ..message.clone()
    };
    if let Some(dead_letter) = dead_letter {
        event.event = "dead letter".to_owned();
        event.time = Some(dead_letter.timestamp);
        event.attempt = dead_letter.delivery_count;
        event.detail = dead_letter.detail.clone();
    } else if let Some(dropped) = dropped {
        event.event = "dropped".to_owned();
        event.time = Some(dropped.time);
        event.attempt = None;
        event.detail = dropped.reason.clone();
    }
    event
}
