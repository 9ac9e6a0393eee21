//! What every reader of the cluster has not finished.

use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use broker::access::{Action, Resource};
use env::clock::Deadline;
use gateway::{Agent, Kind, Result};
use serde::{Deserialize, Serialize};

use crate::letter_counts::{LetterCounts, READING_TIME};
use crate::nodes::{Listing, NodeReply, NodeRequest, ask_all, page};
use crate::protocol::{Backlog, Reader};

const KINDS: [&str; 8] = [
    "group",
    "share-group",
    "queue",
    "mqtt-session",
    "mqtt-share",
    "reminders",
    "notices",
    "mirror",
];

/// Which backlogs to list.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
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

/// Lists the backlogs that match the query and that the caller may see, the longest first.
#[env::boxed]
pub async fn list(agent: &Agent, query: ViewQuery) -> Result<Listing<Backlog>> {
    let page = page(query.offset, query.limit)?;
    let text = query.q.to_lowercase();
    let is_valid_kind = query.kind.as_deref().is_none_or(|it| KINDS.contains(&it));
    Kind::Invalid.unless(is_valid_kind, format_args!("The kinds are {}.", KINDS.join(", ")))?;

    let (answers, survey) =
        tokio::join!(ask_all(agent, &NodeRequest::Readers), agent.gateway().surveyor().survey());
    let parts = answers.replies.into_iter().flat_map(|(_, reply)| match reply {
        NodeReply::Readers(of_node) => of_node,
        _ => Vec::new(),
    });
    let readers = joined(parts.collect());
    let mut readers_by_letter_topic = BTreeMap::<String, BTreeSet<String>>::new();
    for reader in &readers {
        for topic in &reader.letter_topics {
            readers_by_letter_topic
                .entry(topic.clone())
                .or_default()
                .insert(reader.backlog.reader.clone());
        }
    }

    let shown = readers.into_iter().filter(|Reader { backlog: it, need, .. }| {
        query.kind.as_ref().is_none_or(|kind| *kind == it.kind)
            && (query.topic.is_none() || query.topic == it.topic)
            && (text.is_empty() || it.reader.to_lowercase().contains(&text))
            && need.is_met(agent, &it.reader, it.topic.as_deref())
    });

    let open_letters = |topic: &String| {
        let topic = survey
            .image
            .topic(topic)
            .filter(|_| agent.may(Action::Describe, Resource::topic(topic)))?;
        survey.topic(topic.id).open_letters
    };

    let deadline = Deadline::after(READING_TIME);
    let mut shared_topics = BTreeMap::new();
    let mut all = Vec::new();
    for Reader { mut backlog, letter_topics, .. } in Vec::from_iter(shown) {
        let mut counts = Vec::new();
        for name in letter_topics {
            let Some((open, topic)) = open_letters(&name).zip(survey.image.topic(&name)) else {
                continue;
            };
            if open == 0 || readers_by_letter_topic[&name].len() == 1 {
                counts.push(open);
                continue;
            }

            let letters = match shared_topics.entry(name) {
                Entry::Occupied(known) => known.into_mut(),
                Entry::Vacant(new) => {
                    new.insert(Box::pin(LetterCounts::read(agent, topic, deadline)).await)
                }
            };
            backlog.estimated |= !letters.is_complete;
            counts.push(letters.of(&backlog));
        }
        backlog.dead_letters =
            counts.into_iter().reduce(|sum, it| sum + it).or(backlog.dead_letters);
        all.push(backlog);
    }
    all.sort_by_key(|it| Reverse((it.waiting.unwrap_or(i64::MAX), it.in_flight, it.dead_letters)));
    Ok(Listing::of(agent, all, page, answers.missing))
}

/// The number of open dead letters in each topic that has some, as far as the caller may see it.
pub async fn open_letters(agent: &Agent) -> Result<BTreeMap<String, i64>> {
    let survey = agent.gateway().surveyor().survey().await;
    let seen =
        survey.image.topics().filter(|it| agent.may(Action::Describe, Resource::topic(&it.name)));
    let counts = seen
        .filter_map(|topic| Some((topic.name.to_string(), survey.topic(topic.id).open_letters?)));
    Ok(counts.filter(|(_, count)| *count > 0).collect())
}

/// Merges the parts that several nodes report for the same reader and topic, and adds up their counts. The result is sorted by kind and
/// name.
pub(crate) fn joined(mut parts: Vec<Reader>) -> Vec<Reader> {
    fn name(Reader { backlog, .. }: &Reader) -> (&str, &str, Option<&str>) {
        (&backlog.kind, &backlog.reader, backlog.topic.as_deref())
    }
    let both = |one: Option<i64>, other: Option<i64>| Some(one? + other?);
    parts.sort_by(|one, other| name(one).cmp(&name(other)));
    parts.dedup_by(|part, sum| {
        let is_same = name(part) == name(sum);
        if is_same {
            let part = &part.backlog;
            let sum = &mut sum.backlog;
            sum.waiting = both(sum.waiting, part.waiting);
            sum.in_flight = both(sum.in_flight, part.in_flight);
            sum.delayed += part.delayed;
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

    fn part(name: &str, waiting: Option<i64>, consumers: usize, oldest: Option<i64>) -> Reader {
        let backlog = crate::protocol::Backlog {
            kind: "queue".into(),
            reader: name.into(),
            waiting,
            consumers: Some(consumers),
            oldest,
            ..Default::default()
        };
        Reader { backlog, ..Reader::default() }
    }

    #[test]
    fn the_parts_of_one_reader_add_up() {
        let parts = vec![
            part("orders", Some(3), 2, None),
            part("audit", Some(1), 0, Some(5)),
            part("orders", Some(4), 2, Some(70)),
            part("orders", Some(1), 1, Some(90)),
        ];

        let readers = joined(parts);

        assert_eq!(
            Vec::from_iter(readers.iter().map(|it| &it.backlog.reader)),
            ["audit", "orders"]
        );
        let orders = &readers[1].backlog;
        assert_eq!(orders.waiting, Some(8));
        assert_eq!(orders.consumers, Some(2), "each partition has the same consumers");
        assert_eq!(orders.oldest, Some(70));
    }

    #[test]
    fn one_unknown_part_makes_the_sum_unknown() {
        let readers = joined(vec![part("orders", Some(3), 0, None), part("orders", None, 0, None)]);

        assert_eq!(readers[0].backlog.waiting, None);
    }
}
