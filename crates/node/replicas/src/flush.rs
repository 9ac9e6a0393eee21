//! Syncs relaxed topics within their `flush.ms`.
//!
//! One task visits each topic that has the setting once per interval, and asks the [`log::Syncer`] to sync
//! what is not on stable storage. Without such a topic the task sleeps until a setting changes. Only then
//! does it look at all topics, because there may be very many. The task never waits for a disk.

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

/// How often the topic has to be synced; `None` if the clock does not matter. With `flush.ms=0` each record
/// is synced before it is acknowledged.
pub(crate) fn interval(config: &TopicConfig) -> Option<Duration> {
    let ms = config.log.flush_ms.filter(|ms| *ms > 0)?;
    let relaxed = config.log.durability == Durability::Relaxed;
    relaxed.then(|| Duration::from_millis(ms.max(FLUSH_MS_MIN)))
}

/// A topic with `flush.ms`, and when it was last visited.
struct FlushTimer {
    topic: Weak<Topic>,
    last: Duration,
}

/// Runs until the replicas are dropped. `changed` signals that a topic's interval may have changed.
pub async fn run(replicas: Weak<Replicas>, changed: Arc<Notify>) {
    let mut flushed = BTreeMap::new();
    let mut has_changed = true;
    loop {
        let Some(replicas) = replicas.upgrade() else { return };
        let now = replicas.node.env.clock.monotonic();
        if has_changed {
            find(&replicas.topics.topics(), &mut flushed, now);
        }

        let wait = flush(&mut flushed, now);
        drop(replicas);
        has_changed = match wait {
            Some(wait) => env::clock::timeout(wait, changed.notified()).await.is_some(),
            None => {
                changed.notified().await;
                true
            }
        };
    }
}

/// Updates the list of topics with the setting. Topics already on it keep the time of their last visit.
fn find(topics: &[Arc<Topic>], flushed: &mut BTreeMap<TopicId, FlushTimer>, now: Duration) {
    let before = std::mem::take(flushed);
    for topic in topics.iter().filter(|topic| interval(&topic.config()).is_some()) {
        let last = before.get(&topic.id).map_or(now, |known| known.last);
        flushed.insert(topic.id, FlushTimer { topic: Arc::downgrade(topic), last });
    }
}

/// Requests the syncs that are due. Returns how long until the next one is.
fn flush(flushed: &mut BTreeMap<TopicId, FlushTimer>, now: Duration) -> Option<Duration> {
    let mut next: Option<Duration> = None;
    for FlushTimer { topic, last } in flushed.values_mut() {
        // The topic may have been deleted.
        let Some(topic) = topic.upgrade() else { continue };
        let Some(interval) = interval(&topic.config()) else { continue };
        if now.saturating_sub(*last) >= interval {
            *last = now;
            for partition in topic.partitions() {
                partition.flush();
            }
        }
        let left = (*last + interval).saturating_sub(now);
        next = Some(next.map_or(left, |next| next.min(left)));
    }
    next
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
        let topics =
            vec![topic(1, None), topic(2, Some(100)), topic(3, Some(250)), topic(4, Some(0))];
        let mut flushed = BTreeMap::new();
        find(&topics, &mut flushed, ms(1000));
        assert_eq!(flushed.len(), 2);
        assert_eq!(flush(&mut flushed, ms(1000)), Some(ms(100)));
        assert_eq!(flush(&mut flushed, ms(1100)), Some(ms(100)));
        assert_eq!(flush(&mut flushed, ms(1200)), Some(ms(50)));

        // A change of one topic does not restart the interval of the others.
        topics[0].set_config(config(Some(5000)), |_| 1);
        find(&topics, &mut flushed, ms(1200));
        assert_eq!(flushed.len(), 3);
        assert_eq!(flush(&mut flushed, ms(1200)), Some(ms(50)));

        topics[2].set_config(config(None), |_| 1);
        assert_eq!(flush(&mut flushed, ms(1250)), Some(ms(50)), "of the one that has 100");
        drop(topics);
        assert_eq!(flush(&mut flushed, ms(1300)), None, "they are deleted");
    }
}
