//! Syncs relaxed topics within their `flush.ms`.
//!
//! One task visits each topic that has the setting once per interval, and asks the [`log::Syncer`]
//! to sync what is not on stable storage. Without such a topic the task sleeps until a setting
//! changes. Only then does it look at all topics, because there may be very many. The task never
//! waits for a disk.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use log::Durability;
use metadata::TopicId;
use tokio::sync::Notify;

use crate::replicas::Replicas;
use crate::topic_table::Topic;
use config::TopicConfig;

/// The shortest interval between two visits to a topic.
const FLUSH_MS_MIN: u64 = 10;

/// How often a topic with relaxed durability has to be synced, by its `flush.ms`. `None` if it
/// needs no timer: with `flush.ms=0`, or without relaxed durability, each record is synced before
/// it is acknowledged.
pub(crate) fn flush_interval(config: &TopicConfig) -> Option<Duration> {
    let ms = config.log.flush_ms.filter(|ms| *ms > 0)?;
    let is_relaxed = config.log.durability == Durability::Relaxed;
    is_relaxed.then(|| Duration::from_millis(ms.max(FLUSH_MS_MIN)))
}

/// A topic with `flush.ms`, and when it was last visited.
struct FlushTimer {
    topic: Weak<Topic>,
    last_flush: Duration,
}

/// Syncs each topic with `flush.ms` at its interval, until the replicas are dropped.
/// `interval_changed` signals that a topic's interval may have changed.
pub async fn run(replicas: Weak<Replicas>, interval_changed: Arc<Notify>) {
    let mut timers = BTreeMap::new();
    let mut has_changed = true;
    loop {
        let Some(replicas) = replicas.upgrade() else {
            return;
        };
        let now = replicas.node.env.clock.monotonic();
        if has_changed {
            update_flush_timers(&replicas.topics.topics(), &mut timers, now);
        }

        let time_to_next_flush = flush_due_topics(&mut timers, now);
        // A sleeping task must not keep the partitions alive.
        drop(replicas);
        has_changed = match time_to_next_flush {
            Some(time_to_next_flush) => {
                env::clock::timeout(time_to_next_flush, interval_changed.notified())
                    .await
                    .is_some()
            }
            None => {
                interval_changed.notified().await;
                true
            }
        };
    }
}

/// Rebuilds `timers` from the topics that have a flush interval. Topics that already had a timer
/// keep the time of their last flush.
fn update_flush_timers(
    topics: &[Arc<Topic>],
    timers: &mut BTreeMap<TopicId, FlushTimer>,
    now: Duration,
) {
    let old_timers = std::mem::take(timers);
    for topic in topics
        .iter()
        .filter(|topic| flush_interval(&topic.config()).is_some())
    {
        let last_flush = old_timers
            .get(&topic.id)
            .map_or(now, |timer| timer.last_flush);
        timers.insert(
            topic.id,
            FlushTimer {
                topic: Arc::downgrade(topic),
                last_flush,
            },
        );
    }
}

/// Requests a sync of each topic whose `flush.ms` has passed. Returns how long until the next one
/// is due; `None` if no topic has a timer.
fn flush_due_topics(timers: &mut BTreeMap<TopicId, FlushTimer>, now: Duration) -> Option<Duration> {
    let mut shortest_wait: Option<Duration> = None;
    for FlushTimer { topic, last_flush } in timers.values_mut() {
        // The topic may have been deleted.
        let Some(topic) = topic.upgrade() else {
            continue;
        };
        let Some(interval) = flush_interval(&topic.config()) else {
            continue;
        };
        if now.saturating_sub(*last_flush) >= interval {
            *last_flush = now;
            for partition in topic.local_partitions() {
                partition.request_sync();
            }
        }
        let time_left = (*last_flush + interval).saturating_sub(now);
        shortest_wait =
            Some(shortest_wait.map_or(time_left, |shortest_wait| shortest_wait.min(time_left)));
    }
    shortest_wait
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use config::BrokerConfig;

    fn topic(id: u128, flush_ms: Option<u64>) -> Arc<Topic> {
        let topic = Topic::new(
            TopicId(Uuid::from_u128(id)),
            "t".into(),
            false,
            config(flush_ms),
            Vec::new(),
        );
        Arc::new(topic)
    }

    fn config(flush_ms: Option<u64>) -> TopicConfig {
        let mut config = BrokerConfig::default().topic_defaults;
        config.log.durability = Durability::Relaxed;
        config.log.flush_ms = flush_ms;
        config
    }

    #[test]
    fn only_topics_with_the_setting_are_looked_at_each_in_its_interval() {
        let ms = Duration::from_millis;
        let topics = vec![
            topic(1, None),
            topic(2, Some(100)),
            topic(3, Some(250)),
            topic(4, Some(0)),
        ];
        let mut flushed = BTreeMap::new();
        update_flush_timers(&topics, &mut flushed, ms(1000));
        assert_eq!(flushed.len(), 2);
        assert_eq!(flush_due_topics(&mut flushed, ms(1000)), Some(ms(100)));
        assert_eq!(flush_due_topics(&mut flushed, ms(1100)), Some(ms(100)));
        assert_eq!(flush_due_topics(&mut flushed, ms(1200)), Some(ms(50)));

        // A change of one topic does not restart the interval of the others.
        topics[0].set_config(config(Some(5000)), |_| 1);
        update_flush_timers(&topics, &mut flushed, ms(1200));
        assert_eq!(flushed.len(), 3);
        assert_eq!(flush_due_topics(&mut flushed, ms(1200)), Some(ms(50)));

        topics[2].set_config(config(None), |_| 1);
        assert_eq!(
            flush_due_topics(&mut flushed, ms(1250)),
            Some(ms(50)),
            "of the one that has 100"
        );
        drop(topics);
        assert_eq!(
            flush_due_topics(&mut flushed, ms(1300)),
            None,
            "they are deleted"
        );
    }
}
