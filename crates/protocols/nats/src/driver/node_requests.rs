//! Answers the questions that nodes ask each other about services: figures, live actors, purges and versions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::{Figures, Shard, Turn};
use env::clock::{sleep, timeout};
use gateway::limits::SPREAD_WAIT;

use super::router::SubjectRouter;
use super::signal::{NodeAnswer, Question};
use super::sink::Round;
use crate::limits::BEAT_PERIOD;

impl SubjectRouter {
    /// Answers the question of a node, which may be this one.
    pub(crate) async fn answer(self: &Arc<SubjectRouter>, question: Question) -> NodeAnswer {
        match question {
            Question::Knows(_) => NodeAnswer::Whether(true),
            Question::Follows(version) => NodeAnswer::Whether(
                timeout(SPREAD_WAIT, self.follow_version(version)).await.is_some(),
            ),
            Question::Figures => {
                let figures = self.figures();
                let counts = self.counts.lock();
                let rate = |pattern: &str| counts.rates.get(pattern).map_or([0.0; 2], |it| it.1);
                NodeAnswer::Figures(
                    figures
                        .into_iter()
                        .map(|(pattern, it)| (pattern.clone(), it, rate(&pattern)))
                        .collect(),
                )
            }
            Question::Actors(pattern, count) => {
                let mut all = Vec::new();
                self.actors().look(|shard| {
                    let mut some = Vec::from_iter(shard.live(&pattern));
                    keep_busiest(&mut some, count);
                    all.extend(some.into_iter().map(|it| (it.0.to_owned(), it.1, it.2)));
                });
                keep_busiest(&mut all, count);
                NodeAnswer::Actors(all)
            }
            Question::Purge(pattern, number) => {
                let mut has_found = false;
                let purge = |shard: &mut Shard, turn: &mut Turn<'_>| {
                    shard.purge(&pattern, turn);
                    has_found = !turn.effects.records.is_empty();
                };
                let is_done = self.change_shard(number, purge, &mut Round::default())
                    && self.actors().is_committed(number).await;
                if is_done { NodeAnswer::Purged(has_found) } else { NodeAnswer::Whether(false) }
            }
        }
    }

    /// Returns once this node routes by a version of the metadata, and its shards and feeds are ready.
    async fn follow_version(self: &Arc<SubjectRouter>, version: u64) {
        let _ = self.node().applied.subscribe().wait_for(|it| *it >= version).await;
        self.follow_metadata();
        self.until_feeds_are_placed(">").await;
        while self
            .actors()
            .led()
            .into_iter()
            .any(|it| !self.change_shard(it, |_, _| {}, &mut Round::default()))
        {
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// The figures of each service on this node, summed over its shards, its timers and its services without actors.
    fn figures(&self) -> BTreeMap<Arc<str>, Figures> {
        let mut all = self.counts.lock().figures.clone();
        let mut add = |pattern: &str, figures| {
            let sum: &mut Figures = all.entry(pattern.into()).or_default();
            *sum = *sum + figures;
        };
        self.actors()
            .look(|shard| shard.figures().for_each(|(pattern, figures)| add(pattern, figures)));

        let table = self.table.read();
        for timer in table.timers.values().filter(|it| self.owns(&table, &it.0.subject)) {
            add(&timer.0.pattern, Figures { live: 1, ..Figures::default() });
        }
        all
    }

    /// Updates the calls and errors per second of each service. Each is a moving average that forgets earlier beats within a few
    /// seconds.
    pub(crate) fn measure_rates(&self) {
        let figures = self.figures();
        let mut counts = self.counts.lock();
        let blend = |rate: f64, now: u64, before: u64| {
            (rate + now.saturating_sub(before) as f64 / BEAT_PERIOD.as_secs_f64()) / 2.0
        };
        let measure = |(pattern, now): (Arc<str>, Figures)| {
            let (before, [calls, errors]) = counts.rates.get(&pattern).copied().unwrap_or_default();
            (
                pattern,
                (
                    now,
                    [
                        blend(calls, now.calls, before.calls),
                        blend(errors, now.errors, before.errors),
                    ],
                ),
            )
        };
        counts.rates = figures.into_iter().map(measure).collect();
    }
}

/// Keeps the `count` actors with the most calls, sorted by calls and then by key. Each entry is a key, a worker and its calls.
pub(crate) fn keep_busiest<K: Ord, W>(actors: &mut Vec<(K, W, usize)>, count: usize) {
    let order =
        |one: &(K, W, usize), other: &(K, W, usize)| (other.2, &one.0).cmp(&(one.2, &other.0));
    if actors.len() > count {
        actors.select_nth_unstable_by(count, order);
        actors.truncate(count);
    }
    actors.sort_unstable_by(order);
}
