//! The backlog of every reader in the cluster. A reader is a consumer group, a queue, an MQTT
//! session, or something else that consumes a topic.

use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use broker::access::{Action, Resource};
use env::clock::Deadline;
use gateway::{Agent, Kind, Result};
use serde::{Deserialize, Serialize};

use crate::dead_letter_counts::{DEAD_LETTER_READ_TIMEOUT, DeadLetterCounts};
use crate::nodes::{Listing, NodeRequest, NodeResponse, call_all_nodes, page_range};
use crate::protocol::{Backlog, ReaderBacklog};
use crate::rankings::read_page;

const BACKLOG_KINDS: [&str; 9] = [
    "group",
    "share-group",
    "queue",
    "mqtt-session",
    "mqtt-share",
    "jetstream",
    "reminders",
    "notices",
    "mirror",
];

/// Which backlogs to list.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
pub struct ViewQuery {
    /// Only backlogs of this kind.
    pub kind: Option<String>,
    /// Only backlogs in this topic.
    pub topic: Option<String>,
    /// Text that the name of the group, queue or session must contain.
    pub q: String,
    /// The number of rows to skip.
    pub offset: usize,
    /// The maximum number of rows.
    pub limit: Option<usize>,
}

/// Lists the backlogs of consumer groups, queues and sessions (together "readers") that match the
/// query and that the caller may see, the longest first. Each includes the count of its unsettled
/// dead letters.
#[env::boxed]
pub async fn list(agent: &Agent, query: ViewQuery) -> Result<Listing<Backlog>> {
    let rows = page_range(query.offset, query.limit)?;
    let filters = ViewQuery {
        offset: 0,
        limit: None,
        ..query
    };
    read_page(agent, filters.clone(), rows, move |rows| {
        rank(agent, filters, rows)
    })
    .await
}

/// Asks all nodes for the backlogs that match the query, sorts them, and returns these `rows`.
#[env::boxed]
async fn rank(agent: &Agent, query: ViewQuery, rows: Range<usize>) -> Result<Listing<Backlog>> {
    let search_text = query.q.to_lowercase();
    let is_valid_kind = query
        .kind
        .as_deref()
        .is_none_or(|kind| BACKLOG_KINDS.contains(&kind));
    Kind::Invalid.ensure(
        is_valid_kind,
        format_args!("The kinds are {}.", BACKLOG_KINDS.join(", ")),
    )?;

    let (responses, cluster_stats) = tokio::join!(
        call_all_nodes(agent, &NodeRequest::Backlogs),
        agent.gateway().stats_collector().cluster_stats()
    );
    let partial_backlogs = responses
        .by_node
        .into_iter()
        .flat_map(|(_, reply)| match reply {
            NodeResponse::Backlogs(node_backlogs) => node_backlogs,
            _ => Vec::new(),
        });
    let readers = merge_partial_backlogs(partial_backlogs.collect());
    let mut readers_by_dead_letter_topic = BTreeMap::<String, BTreeSet<String>>::new();
    for reader in &readers {
        for topic in &reader.dead_letter_topics {
            readers_by_dead_letter_topic
                .entry(topic.clone())
                .or_default()
                .insert(reader.backlog.reader.clone());
        }
    }

    let matching = readers.into_iter().filter(|reader| {
        let backlog = &reader.backlog;
        query.kind.as_ref().is_none_or(|kind| *kind == backlog.kind)
            && (query.topic.is_none() || query.topic == backlog.topic)
            && (search_text.is_empty() || backlog.reader.to_lowercase().contains(&search_text))
            && reader.is_visible_to(agent)
    });

    let unsettled_dead_letters = |topic: &String| {
        let topic = cluster_stats
            .image
            .topic(topic)
            .filter(|_| agent.is_allowed(Action::Describe, Resource::topic(topic)))?;
        cluster_stats.topic(topic.id).open_dead_letters
    };

    let deadline = Deadline::after(DEAD_LETTER_READ_TIMEOUT);
    let mut shared_topics = BTreeMap::new();
    let mut backlogs = Vec::new();
    for ReaderBacklog {
        mut backlog,
        dead_letter_topics,
        ..
    } in Vec::from_iter(matching)
    {
        let mut counts = Vec::new();
        for name in dead_letter_topics {
            let Some(unsettled) = unsettled_dead_letters(&name) else {
                continue;
            };
            let Some(topic) = cluster_stats.image.topic(&name) else {
                continue;
            };
            if unsettled == 0 || readers_by_dead_letter_topic[&name].len() == 1 {
                counts.push(unsettled);
                continue;
            }

            // Several readers share this dead-letter topic, so only its records tell whose they
            // are.
            let counts_by_origin = match shared_topics.entry(name) {
                Entry::Occupied(entry) => entry.into_mut(),
                Entry::Vacant(entry) => {
                    entry.insert(Box::pin(DeadLetterCounts::read(agent, topic, deadline)).await)
                }
            };
            backlog.estimated |= !counts_by_origin.is_complete;
            counts.push(counts_by_origin.count_for(&backlog));
        }
        if !counts.is_empty() {
            backlog.dead_letters = Some(counts.into_iter().sum());
        }
        backlogs.push(backlog);
    }
    // A backlog of unknown length comes first.
    backlogs.sort_by_key(|backlog| {
        Reverse((
            backlog.waiting.unwrap_or(i64::MAX),
            backlog.in_flight,
            backlog.dead_letters,
        ))
    });
    Ok(Listing::paginate(
        agent,
        backlogs,
        rows,
        responses.missing_nodes,
    ))
}

/// Counts the dead letters that were neither redriven nor discarded, in each topic that has some
/// and that the caller may describe.
pub async fn count_unsettled_dead_letters(agent: &Agent) -> Result<BTreeMap<String, i64>> {
    let cluster_stats = agent.gateway().stats_collector().cluster_stats().await;
    let visible_topics = cluster_stats
        .image
        .topics()
        .filter(|topic| agent.is_allowed(Action::Describe, Resource::topic(&topic.name)));
    let counts = visible_topics.filter_map(|topic| {
        Some((
            topic.name.to_string(),
            cluster_stats.topic(topic.id).open_dead_letters?,
        ))
    });
    Ok(counts.filter(|(_, count)| *count > 0).collect())
}

/// Merges the partial backlogs that several nodes report for the same reader (group, queue or
/// session) and topic, by adding up their counts. The result is sorted by kind and name.
pub(crate) fn merge_partial_backlogs(mut parts: Vec<ReaderBacklog>) -> Vec<ReaderBacklog> {
    fn merge_key(ReaderBacklog { backlog, .. }: &ReaderBacklog) -> (&str, &str, Option<&str>) {
        (&backlog.kind, &backlog.reader, backlog.topic.as_deref())
    }
    // One unknown part makes the sum unknown.
    let both = |one: Option<i64>, other: Option<i64>| Some(one? + other?);
    parts.sort_by(|one, other| merge_key(one).cmp(&merge_key(other)));
    // `dedup_by` keeps `sum`, the first of each run, and removes `part` if this returns true.
    parts.dedup_by(|part, sum| {
        let is_same = merge_key(part) == merge_key(sum);
        if is_same {
            let part = &part.backlog;
            let sum = &mut sum.backlog;
            sum.waiting = both(sum.waiting, part.waiting);
            sum.in_flight = both(sum.in_flight, part.in_flight);
            sum.delayed += part.delayed;
            // Each partition has the same consumers, so they do not add up.
            sum.consumers = sum.consumers.max(part.consumers);
            sum.oldest = sum.oldest.into_iter().chain(part.oldest).min();
            sum.dead_letters = both(sum.dead_letters, part.dead_letters);
            sum.estimated |= part.estimated;
            sum.behind_transaction |= part.behind_transaction;
        }
        is_same
    });
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn part(
        name: &str,
        waiting: Option<i64>,
        consumers: usize,
        oldest: Option<i64>,
    ) -> ReaderBacklog {
        let backlog = crate::protocol::Backlog {
            kind: "queue".into(),
            reader: name.into(),
            waiting,
            consumers: Some(consumers),
            oldest,
            ..Default::default()
        };
        ReaderBacklog {
            backlog,
            ..ReaderBacklog::default()
        }
    }

    #[test]
    fn the_parts_of_one_reader_add_up() {
        let parts = vec![
            part("orders", Some(3), 2, None),
            part("audit", Some(1), 0, Some(5)),
            part("orders", Some(4), 2, Some(70)),
            part("orders", Some(1), 1, Some(90)),
        ];

        let readers = merge_partial_backlogs(parts);

        assert_eq!(
            Vec::from_iter(readers.iter().map(|reader| &reader.backlog.reader)),
            ["audit", "orders"]
        );
        let orders = &readers[1].backlog;
        assert_eq!(orders.waiting, Some(8));
        assert_eq!(
            orders.consumers,
            Some(2),
            "each partition has the same consumers"
        );
        assert_eq!(orders.oldest, Some(70));
    }

    #[test]
    fn one_unknown_part_makes_the_sum_unknown() {
        let readers = merge_partial_backlogs(vec![
            part("orders", Some(3), 0, None),
            part("orders", None, 0, None),
        ]);

        assert_eq!(readers[0].backlog.waiting, None);
    }
}
