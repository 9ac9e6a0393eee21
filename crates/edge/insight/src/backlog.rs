//! What every reader of the cluster has not finished.

use std::cmp::Reverse;

use broker::access::{Action, Resource};
use gateway::{Agent, Kind, Result};
use serde::{Deserialize, Serialize};

use crate::nodes::{Ask, Listing, Told, ask_all, page};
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
pub struct Wanted {
    /// One kind of reader.
    pub kind: Option<String>,
    /// One topic.
    pub topic: Option<String>,
    /// A part of the reader's name.
    pub q: String,
    /// So many rows are left out.
    pub offset: usize,
    /// The most rows.
    pub limit: Option<usize>,
}

/// Lists them, the longest first.
#[env::boxed]
pub async fn list(agent: &Agent, wanted: Wanted) -> Result<Listing<Backlog>> {
    let page = page(wanted.offset, wanted.limit)?;
    let text = wanted.q.to_lowercase();
    let is_known = wanted.kind.as_deref().is_none_or(|it| KINDS.contains(&it));
    Kind::Invalid.unless(is_known, format_args!("The kinds are {}.", KINDS.join(", ")))?;

    let (answers, survey) =
        tokio::join!(ask_all(agent, &Ask::Readers), agent.gateway().surveyor().survey());
    let parts = answers
        .told
        .into_iter()
        .flat_map(|it| if let Told::Readers(some) = it.1 { some } else { Vec::new() });
    let shown = parts.filter(|Reader { backlog: it, need, .. }| {
        wanted.kind.as_ref().is_none_or(|kind| *kind == it.kind)
            && (wanted.topic.is_none() || wanted.topic == it.topic)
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

    let mut all = Vec::from_iter(joined(shown.collect()).into_iter().map(|it| {
        Backlog {
            dead_letters: it
                .letter_topics
                .iter()
                .filter_map(open_letters)
                .reduce(|sum, it| sum + it)
                .or(it.backlog.dead_letters),
            ..it.backlog
        }
    }));
    all.sort_by_key(|it| Reverse((it.waiting.unwrap_or(i64::MAX), it.in_flight, it.dead_letters)));
    Ok(Listing::of(agent, all, page, answers.missing))
}

/// Adds up the parts of each reader. The result is in the order of kinds and names.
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
            (sum.waiting, sum.in_flight) =
                (both(sum.waiting, part.waiting), both(sum.in_flight, part.in_flight));
            (sum.delayed, sum.consumers) =
                (sum.delayed + part.delayed, sum.consumers.max(part.consumers));
            sum.oldest = sum.oldest.into_iter().chain(part.oldest).min();
            sum.dead_letters = both(sum.dead_letters, part.dead_letters);
            sum.estimated |= part.estimated;
            sum.behind_transaction |= part.behind_transaction;
        }
        is_same
    });
    parts
}
