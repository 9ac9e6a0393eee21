//! Decides when cluster-wide stats are collected, and keeps the latest stats and their history.
//!
//! One task does all collecting, so the cost does not depend on the number of callers. The larger
//! the cluster, the longer its stats are cached. The stats of a large cluster are not collected at
//! all while nobody requests them.

use std::ops::Range;
use std::sync::{Arc, Once, OnceLock};
use std::time::Duration;

use broker::{Broker, NodeId, TopicId};
use dead_letters::{ConsumedDeadLetters, LEDGER_TOPIC, LedgerCache};
use env::clock::timeout;
use futures_util::future::{BoxFuture, join_all};
use monitor::{GetReport, NodeReport, StatsHistory, Survey};
use parking_lot::Mutex;
use records::Offset;
use tokio::sync::{Notify, watch};

use crate::peers::KafkaClientPool;
use crate::remote::InternalClient;
use crate::stored::PartitionId;

/// Up to this many replicas and committed offsets, collecting the stats takes about a millisecond.
const SMALL_CLUSTER_SIZE: usize = 2000;

/// How long stats are cached, for each replica and committed offset. About 200 times what they
/// cost.
const AGE_PER_ITEM: Duration = Duration::from_micros(100);
const AGE_MIN: Duration = Duration::from_secs(1);

/// The interval between two samples for the history.
const HISTORY_INTERVAL: Duration = Duration::from_secs(10);

/// How long the history of a large cluster goes on after the last request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(3600);

/// How often the metadata is checked for changes of leaders.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The timeout for another node's report.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a request waits for new stats if the cached ones are still usable.
const REFRESH_WAIT: Duration = Duration::from_millis(100);

/// Lists the topics of the queues that get dead letters, each with the offsets that its consumers
/// have settled, if those are known.
pub(crate) type DeadLetterQueueLookup = Box<
    dyn for<'a> Fn(&'a Survey) -> BoxFuture<'a, Vec<(TopicId, Option<ConsumedDeadLetters>)>>
        + Send
        + Sync,
>;

/// Caches the statistics of the whole cluster. They name all topics and groups, so a protocol has
/// to filter them.
pub struct StatsCollector {
    broker: Arc<Broker>,
    kafka_clients: Arc<KafkaClientPool>,
    internal_client: Arc<InternalClient>,
    has_started: Once,
    pub(crate) dead_letter_queue_lookup: OnceLock<DeadLetterQueueLookup>,
    latest: watch::Sender<Arc<Survey>>,
    refresh_requested: Notify,
    times: Mutex<Times>,
    /// The stats of the last hour.
    pub history: Mutex<StatsHistory>,
}

/// Times on the monotonic clock.
#[derive(Clone, Copy, Default)]
struct Times {
    last_requested_at: Option<Duration>,
    /// Stats from before this time lack a change that callers must see.
    invalidated_at: Duration,
}

impl StatsCollector {
    pub(crate) fn new(
        broker: Arc<Broker>,
        kafka_clients: Arc<KafkaClientPool>,
        internal_client: Arc<InternalClient>,
    ) -> StatsCollector {
        let has_started = Once::new();
        StatsCollector {
            broker,
            kafka_clients,
            internal_client,
            has_started,
            dead_letter_queue_lookup: Default::default(),
            latest: Default::default(),
            refresh_requested: Default::default(),
            times: Default::default(),
            history: Default::default(),
        }
    }

    /// Starts the background task, which records the history. The first request for stats does so
    /// too.
    pub fn start(self: &Arc<StatsCollector>) {
        self.has_started
            .call_once(|| _ = self.internal_client.spawn(run_collector(self.clone())));
    }

    /// Makes the next request wait for stats that include a change just made, if the cluster is
    /// small.
    pub fn record_change(&self) {
        if self.latest.borrow().item_count <= SMALL_CLUSTER_SIZE {
            self.invalidate();
        }
    }

    /// Makes the next request wait for stats that include a change just made, whatever the size of
    /// the cluster.
    pub fn invalidate(&self) {
        self.times.lock().invalidated_at = self.broker.env().clock.monotonic();
    }

    /// Returns recent stats of the cluster. If the cached ones are stale, requests a refresh and
    /// waits a limited time for it.
    pub async fn cluster_stats(self: &Arc<StatsCollector>) -> Arc<Survey> {
        self.start();
        let now = self.broker.env().clock.monotonic();
        let invalidated_at = {
            let mut times = self.times.lock();
            times.last_requested_at = Some(now);
            times.invalidated_at
        };

        let cached = self.latest.borrow().clone();
        let age = now.saturating_sub(cached.taken_at);
        let age_max = age_max(&cached);
        // Stats that are somewhat old are still usable: the caller then waits only briefly for new
        // ones. Invalidated or very old ones are worth waiting for a whole collection.
        let is_usable = cached.taken_at > invalidated_at && age < 3 * age_max.max(HISTORY_INTERVAL);
        if is_usable && age < age_max {
            return cached;
        }

        self.refresh_requested.notify_one();
        let max_wait = if is_usable {
            REFRESH_WAIT
        } else {
            4 * REPORT_TIMEOUT
        };
        let mut updates = self.latest.subscribe();
        timeout(
            max_wait,
            updates.wait_for(|stats| stats.taken_at > cached.taken_at.max(invalidated_at)),
        )
        .await;
        self.latest.borrow().clone()
    }
}

/// How long stats count as fresh. That grows with the size of the cluster.
fn age_max(stats: &Survey) -> Duration {
    AGE_MIN.max(AGE_PER_ITEM * u32::try_from(stats.item_count).unwrap_or(u32::MAX))
}

/// The collector's background task. Records metadata changes in the history, and refreshes the
/// cluster stats when they are requested or due.
///
/// A large cluster is refreshed periodically only if someone has requested its stats recently.
async fn run_collector(collector: Arc<StatsCollector>) {
    let clock = &collector.broker.env().clock;
    let mut last_image = collector.broker.image();
    let mut ledger = None;
    loop {
        let is_requested = timeout(POLL_INTERVAL, collector.refresh_requested.notified())
            .await
            .is_some();
        let image = collector.broker.image();
        let now = clock.monotonic();
        let times = *collector.times.lock();
        if image.version() != last_image.version() {
            collector
                .history
                .lock()
                .record_leader_changes(&last_image, &image, clock.wall_ms());
        }

        last_image = image;
        let cached = collector.latest.borrow().clone();
        let age = now.saturating_sub(cached.taken_at);
        let was_requested_recently = times
            .last_requested_at
            .is_some_and(|requested_at| now.saturating_sub(requested_at) < IDLE_TIMEOUT);
        let is_small = || {
            cached.item_count.max(last_image.topic_count()) <= SMALL_CLUSTER_SIZE
                && last_image
                    .topics()
                    .map(|topic| topic.partitions.len())
                    .sum::<usize>()
                    <= SMALL_CLUSTER_SIZE
        };
        let is_due = if is_requested {
            age >= age_max(&cached) || cached.taken_at <= times.invalidated_at
        } else {
            age >= age_max(&cached).max(HISTORY_INTERVAL) && (was_requested_recently || is_small())
        };
        if is_due {
            refresh_stats(&collector, now, cached, &mut ledger).await;
        }
    }
}

/// The settled dead letters, and the log that they were read from.
struct SettledTally {
    ledger_partition: PartitionId,
    /// The ledger's leader epoch at the first read.
    ledger_epoch: i32,
    cache: LedgerCache,
}

/// Refreshes the cluster stats: merges the reports of all live nodes, counts the unsettled dead
/// letters, and publishes the result.
///
/// `ledger` carries the tally of settled (redriven or discarded) dead letters between refreshes.
async fn refresh_stats(
    collector: &Arc<StatsCollector>,
    now: Duration,
    previous: Arc<Survey>,
    ledger: &mut Option<SettledTally>,
) {
    let image = collector.broker.image();
    let live_nodes: Vec<_> = image
        .brokers()
        .filter(|broker| !broker.fenced || broker.id == collector.broker.node_id())
        .map(|broker| broker.id)
        .collect();
    let reports = join_all(
        live_nodes
            .iter()
            .map(|node| fetch_node_report(collector, *node)),
    )
    .await;

    let broker = collector.broker.clone();
    let reports = live_nodes.into_iter().zip(reports).collect();
    let merging = env::blocking(move || Survey::from_reports(&broker, now, reports, &previous));
    let Ok(mut stats) = merging.await else { return };
    Box::pin(stats.count_lags_in_messages(&collector.internal_client.replicas)).await;
    timeout(
        REPORT_TIMEOUT,
        Box::pin(update_settled_tally(collector, &stats, ledger)),
    )
    .await;

    if let Some(tally) = ledger {
        let advancing = advance_tally_epochs(&collector.internal_client, &mut tally.cache);
        timeout(REPORT_TIMEOUT, Box::pin(advancing)).await;
    }

    let empty_tally = LedgerCache::default();
    let tally = ledger.as_ref().map_or(&empty_tally, |tally| &tally.cache);
    let queues = match collector.dead_letter_queue_lookup.get() {
        Some(consumed) => consumed(&stats).await,
        None => Vec::new(),
    };
    let counted_queues = queues
        .into_iter()
        .filter_map(|(id, consumed)| Some((id, consumed?)));
    // Offsets cannot tell dead letters from delayed messages, so a queue with those is not counted.
    let counted_queues = counted_queues.filter(|(_, consumed)| !consumed.is_work_queue);
    let consumed = std::collections::HashMap::<_, _>::from_iter(counted_queues);
    consumed
        .keys()
        .for_each(|id| stats.mark_dead_letter_topic(*id));
    stats.count_open_dead_letters(|topic, partition, retained| {
        let count_unsettled =
            |offsets: Range<i64>| tally.count_unsettled(&topic.0.to_string(), partition, offsets);
        let in_partition = consumed
            .get(&topic)
            .into_iter()
            .flat_map(|queue| &queue.offsets)
            .filter(|(consumed_partition, _)| *consumed_partition == partition);
        let consumed_ranges = in_partition
            .map(|(_, range)| range.start.max(retained.start)..range.end.min(retained.end));
        count_unsettled(retained.clone())
            - consumed_ranges
                .filter(|range| !range.is_empty())
                .map(count_unsettled)
                .sum::<i64>()
    });

    let collector = collector.clone();
    let recording = env::blocking(move || {
        collector.history.lock().record(&stats);
        collector.latest.send_replace(Arc::new(stats));
    });
    let _ = recording.await;
}

/// Updates the cached tally of settled (redriven or discarded) dead letters. It reads the new
/// records of the ledger, a topic with one partition that lists them.
///
/// Returns `None` if there is nothing to read, or the read fails. Dead letters that the tally lacks
/// count as unsettled for now.
async fn update_settled_tally(
    collector: &StatsCollector,
    stats: &Survey,
    ledger: &mut Option<SettledTally>,
) -> Option<()> {
    let client = &collector.internal_client;
    let ledger_topic = stats.image.topic(LEDGER_TOPIC);
    let ledger_partition = ledger_topic.map(|topic| PartitionId::of(topic, 0));
    // Discard the tally if the ledger topic was deleted or recreated, or may have lost entries.
    ledger.take_if(|tally| {
        Some(tally.ledger_partition) != ledger_partition
            || client
                .latest_valid_epoch(tally.ledger_partition, tally.ledger_epoch)
                .is_none()
    });

    let ledger_partition = ledger_partition?;
    let SettledTally { cache: tally, .. } = ledger.get_or_insert_with(|| SettledTally {
        ledger_partition,
        ledger_epoch: client.leader_epoch(ledger_partition),
        cache: LedgerCache::default(),
    });
    let retained = stats
        .topic(ledger_partition.topic_id())
        .partition_offsets(0)
        .filter(|offsets| tally.is_behind(Offset(offsets.end)))?;
    let cluster = collector.kafka_clients.connect_to_cluster().await.ok()?;
    tally
        .catch_up(&cluster, Offset(retained.start)..Offset(retained.end))
        .await
        .ok()
}

/// Moves the tally's entries to the current leader epoch of their partition. Drops those for
/// offsets that a recovery has given to other dead letters.
async fn advance_tally_epochs(client: &InternalClient, tally: &mut LedgerCache) {
    let mut truncated = Vec::new();
    for earlier in tally.epochs() {
        let Ok(topic_id) = uuid::Uuid::parse_str(&earlier.topic_id) else {
            continue;
        };
        let partition = PartitionId {
            topic: topic_id.into_bytes(),
            number: earlier.partition,
        };
        let epoch = earlier
            .epoch
            .unwrap_or_else(|| client.leader_epoch(partition));
        match client.latest_valid_epoch(partition, epoch) {
            Some(current) if Some(current) == earlier.epoch => {}
            Some(current) => tally.advance_epoch(earlier, current, i64::MAX),
            None => truncated.push((earlier, partition, epoch)),
        }
    }

    // These come last, because each needs a leader that responds.
    for (earlier, partition, epoch) in truncated {
        if let Ok(boundary) = client.end_offset_for_epoch(partition, epoch).await {
            tally.advance_epoch(earlier, boundary.epoch, boundary.end_offset);
        }
    }
}

/// Gets the stats of one node. `None` if it does not respond in time.
async fn fetch_node_report(collector: &StatsCollector, node: NodeId) -> Option<NodeReport> {
    if node == collector.broker.node_id() {
        return NodeReport::collect(&collector.broker).await;
    }
    let encoded = collector
        .broker
        .local_node()
        .link()
        .call(node, &GetReport, REPORT_TIMEOUT)
        .await
        .ok()??;
    env::blocking(move || encoded.decode()).await.ok()?
}
