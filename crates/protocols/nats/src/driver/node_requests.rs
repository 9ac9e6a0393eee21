//! Handles the requests that nodes send each other about services: stats, live actors, purges and
//! versions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actors::{ActorShard, ServiceStats, Turn};
use env::clock::{sleep, timeout};
use gateway::limits::SPREAD_WAIT;

use super::router::SubjectRouter;
use super::signal::{NodeRequest, NodeResponse};
use super::sink::DeliveryBatch;
use crate::limits::BEAT_PERIOD;

impl SubjectRouter {
    /// Handles a request about NATS services from a node, which may be this one.
    pub(crate) async fn handle_node_request(
        self: &Arc<SubjectRouter>,
        request: NodeRequest,
    ) -> NodeResponse {
        match request {
            // Only a node's request to itself gets here, and it knows its own subscriptions.
            NodeRequest::HasInterestVersion(_) => NodeResponse::Confirmed(true),
            NodeRequest::AwaitMetadataVersion(version) => NodeResponse::Confirmed(
                timeout(SPREAD_WAIT, self.wait_for_metadata_version(version))
                    .await
                    .is_some(),
            ),
            NodeRequest::AwaitFeeds(filter) => {
                self.wait_for_feed_positions(&filter).await;
                NodeResponse::Confirmed(true)
            }
            NodeRequest::ServiceStats => {
                let stats = self.service_stats();
                let counters = self.service_counters.lock();
                let rate = |pattern: &str| {
                    counters
                        .rates
                        .get(pattern)
                        .map_or([0.0; 2], |(_, rates)| *rates)
                };
                NodeResponse::ServiceStats(
                    stats
                        .into_iter()
                        .map(|(pattern, stats)| (pattern.clone(), stats, rate(&pattern)))
                        .collect(),
                )
            }
            NodeRequest::LiveActors(pattern, count) => {
                let mut busiest = Vec::new();
                self.actors().for_each_shard(|shard| {
                    let mut of_shard = Vec::from_iter(shard.live_actors(&pattern));
                    keep_busiest(&mut of_shard, count);
                    busiest.extend(
                        of_shard
                            .into_iter()
                            .map(|(key, worker, calls)| (key.to_owned(), worker, calls)),
                    );
                });
                keep_busiest(&mut busiest, count);
                NodeResponse::LiveActors(busiest)
            }
            NodeRequest::Purge(pattern, shard_index) => {
                let mut had_records = false;
                let purge = |shard: &mut ActorShard, turn: &mut Turn<'_>| {
                    shard.purge_service(&pattern, turn);
                    had_records = !turn.effects.records.is_empty();
                };
                let is_done = self.update_shard(shard_index, purge, &mut DeliveryBatch::default())
                    && self.actors().wait_for_commit(shard_index).await;
                if is_done {
                    NodeResponse::Purged(had_records)
                } else {
                    NodeResponse::Confirmed(false)
                }
            }
        }
    }

    /// Returns once this node routes by this version of the cluster metadata, follows the topics
    /// that its subscribers need, and has loaded the actor shards that it leads.
    async fn wait_for_metadata_version(self: &Arc<SubjectRouter>, version: u64) {
        let _ = self
            .node()
            .applied_version
            .subscribe()
            .wait_for(|applied| *applied >= version)
            .await;
        self.apply_metadata();
        // The filter `>` matches all subjects.
        self.wait_for_feed_positions(">").await;
        // An empty change succeeds exactly if the shard is ready.
        while self
            .actors()
            .leader_partitions()
            .into_iter()
            .any(|shard_index| {
                !self.update_shard(shard_index, |_, _| {}, &mut DeliveryBatch::default())
            })
        {
            sleep(Duration::from_millis(2)).await;
        }
    }

    /// The stats of each service on this node, summed over its actor shards, its push timers and
    /// its services without actors.
    fn service_stats(&self) -> BTreeMap<Arc<str>, ServiceStats> {
        let mut totals = self.service_counters.lock().stats.clone();
        let mut add = |pattern: &str, stats| {
            let sum: &mut ServiceStats = totals.entry(pattern.into()).or_default();
            *sum = *sum + stats;
        };
        self.actors().for_each_shard(|shard| {
            shard
                .stats()
                .for_each(|(pattern, stats)| add(pattern, stats));
        });

        let table = self.table.read();
        for timer in table
            .timers
            .values()
            .filter(|timer| self.owns_timer(&table, &timer.state.subject))
        {
            add(
                &timer.state.pattern,
                ServiceStats {
                    live: 1,
                    ..ServiceStats::default()
                },
            );
        }
        totals
    }

    /// Updates the calls and errors per second of each service, once per heartbeat. Each is a
    /// moving average that forgets earlier periods within a few seconds.
    pub(crate) fn update_rates(&self) {
        let stats = self.service_stats();
        let mut counters = self.service_counters.lock();
        let moving_average = |rate: f64, current: u64, previous: u64| {
            (rate + current.saturating_sub(previous) as f64 / BEAT_PERIOD.as_secs_f64()) / 2.0
        };
        let measure = |(pattern, current): (Arc<str>, ServiceStats)| {
            let (previous, [calls, errors]) =
                counters.rates.get(&pattern).copied().unwrap_or_default();
            (
                pattern,
                (
                    current,
                    [
                        moving_average(calls, current.calls, previous.calls),
                        moving_average(errors, current.errors, previous.errors),
                    ],
                ),
            )
        };
        counters.rates = stats.into_iter().map(measure).collect();
    }
}

/// Keeps the `count` actors with the most calls, sorted by calls and then by key. Each entry is a
/// key, a worker and its calls.
pub(crate) fn keep_busiest<K: Ord, W>(actors: &mut Vec<(K, W, usize)>, count: usize) {
    let order =
        |one: &(K, W, usize), other: &(K, W, usize)| (other.2, &one.0).cmp(&(one.2, &other.0));
    if actors.len() > count {
        actors.select_nth_unstable_by(count, order);
        actors.truncate(count);
    }
    actors.sort_unstable_by(order);
}
