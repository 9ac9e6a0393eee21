//! The protocols of one node, and the backlogs of their readers.

use std::collections::{BTreeMap, HashMap};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use broker::activity::Connections;
use broker::counting::COUNTING_BYTES_MAX;
use broker::read::Isolation;
use broker::{Partition, TopicRef};
use env::clock::timeout;
use futures_util::future::{BoxFuture, join_all};
use futures_util::{StreamExt, stream};
use gateway::{Agent, Gateway, InternalClient, PartitionId, Result};
use parking_lot::{Mutex, RwLock};
use records::Offset;
use tokio::sync::oneshot;

use crate::limits::{
    AT_ONCE, LEADER_WAIT, SCRAPE_WAIT, SCRAPED_AGE_MAX, STANDINGS_MAX, TIMES_MAX,
    TRANSACTION_AGE_MS, cache_expiry,
};
use crate::nodes::{NodeRequest, NodeResponse, PartitionLag};
use crate::permission::query::{PermissionDecision, PermissionQuery};
use crate::protocol::{
    DeliveryStatus, MessageLocation, Question, ReaderBacklog, ReaderProgress, RoutePlan, ScanResult,
};

/// What a protocol reports to the views for operators. A reader is one of its consumer groups,
/// queues or sessions.
///
/// All methods but `plan_route` act with a node's permissions, and cover only readers whose state
/// this node holds.
pub trait Inspect: Send + Sync {
    /// Lists the backlogs of the protocol's readers. Without `include_all`, leaves out those that
    /// are too numerous for metrics.
    fn reader_backlogs<'a>(
        &'a self,
        inspector: &'a Inspector,
        include_all: bool,
    ) -> BoxFuture<'a, Vec<ReaderBacklog>>;

    /// The delivery state of a message for each reader (group, queue or session) that consumes it.
    fn delivery_statuses<'a>(
        &'a self,
        _: &'a Inspector,
        _: &'a MessageLocation,
    ) -> BoxFuture<'a, Vec<DeliveryStatus>> {
        Box::pin(async { Vec::new() })
    }

    /// The progress, in each partition, of the readers with this name.
    fn reader_progress<'a>(
        &'a self,
        _: &'a Inspector,
        _name: &'a str,
    ) -> BoxFuture<'a, Vec<ReaderProgress>> {
        Box::pin(async { Vec::new() })
    }

    /// The filter that tells which records of a partition are meant for a reader. `None` if all
    /// are, or if the reader is another protocol's.
    fn record_filter<'a>(&self, _: &'a ReaderProgress) -> Option<RecordFilter<'a>> {
        None
    }

    /// The settings whose memory this node has used up, so that it refuses clients.
    fn exhausted_memory_settings(&self) -> Vec<&'static str> {
        Vec::new()
    }

    /// The names of its mirrors that keep failing to copy a partition of this node.
    fn stalled_mirrors(&self) -> Vec<String> {
        Vec::new()
    }

    /// The names of its mirrors that keep failing to follow topics, groups, ACLs or schemas.
    fn incomplete_mirrors(&self) -> Vec<String> {
        Vec::new()
    }

    /// Explains where the protocol would send a message, as far as the caller may see. `None` if
    /// the message is for another protocol.
    fn plan_route(&self, _: &Agent, _: &Question) -> Option<Result<RoutePlan>> {
        None
    }

    /// Authorizes a hypothetical request with the same code as real ones. `None` if the resource is
    /// not one of this protocol.
    fn authorize(&self, _: &Gateway, _: &PermissionQuery) -> Option<PermissionDecision> {
        None
    }
}

/// Whether a record is meant for a reader.
pub type RecordFilter<'a> = Box<dyn Fn(&records::Record<'_>) -> bool + Send + Sync + 'a>;

/// Serves the requests of the views for operators on one node, by asking its protocols.
pub struct Inspector {
    /// This node, and the router to the others.
    pub internal_client: Arc<InternalClient>,
    pub(crate) connections: Arc<Connections>,
    pub(crate) cluster: Arc<broker::Cluster>,
    pub(crate) protocols: RwLock<Vec<Arc<dyn Inspect>>>,
    /// The groups that this node coordinates. The task that refreshes them holds the lock.
    pub(crate) groups: tokio::sync::Mutex<Cached<monitor::GroupStats>>,
    /// The backlogs of [`ReaderScope::All`]. The task that counts them holds the lock.
    all_backlogs: tokio::sync::Mutex<Cached<ReaderBacklog>>,
    /// The same for [`ReaderScope::Metrics`].
    metrics_backlogs: tokio::sync::Mutex<Cached<ReaderBacklog>>,
    /// The last finished count for metrics, and its time. It can be read while the next count runs.
    last_metrics_backlogs: Mutex<(Arc<[ReaderBacklog]>, Duration)>,
    /// The first message at or after each partition and offset that was looked up.
    first_message_cache: Mutex<HashMap<(PartitionId, i64), FirstMessage>>,
    pub(crate) acl_mistakes: Mutex<crate::acl_mistakes::AclMistakes>,
}

/// A list that is used again until it expires.
pub(crate) struct Cached<T> {
    pub items: Arc<[T]>,
    pub expires_at: Duration,
}

impl<T> Default for Cached<T> {
    fn default() -> Cached<T> {
        Cached {
            items: Arc::default(),
            expires_at: Duration::ZERO,
        }
    }
}

/// Which readers (groups, queues and sessions) have their backlog counted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReaderScope {
    All,
    /// Leaves out those that are too numerous for metrics.
    Metrics,
}

/// The first message from an offset on.
#[derive(Clone, Copy)]
enum FirstMessage {
    /// The message has this timestamp.
    Timestamp(i64),
    /// Up to this offset, there are only markers of transactions, or hidden records.
    NoneBefore(Offset),
}

impl Inspector {
    pub(crate) fn new(gateway: &Gateway) -> Inspector {
        let internal_client = gateway.internal_client().clone();
        let connections = gateway.connections().clone();
        Inspector {
            internal_client,
            connections,
            cluster: gateway.cluster().clone(),
            protocols: Default::default(),
            groups: Default::default(),
            all_backlogs: Default::default(),
            metrics_backlogs: Default::default(),
            last_metrics_backlogs: Default::default(),
            first_message_cache: Default::default(),
            acl_mistakes: Default::default(),
        }
    }

    /// Returns the backlogs of the groups, queues and sessions whose state this node holds. Counts
    /// them anew if the cache has expired.
    ///
    /// The count runs in a task of its own, so that it fills the cache even if the caller gives up.
    /// Returns `None` if the node stops.
    pub(crate) async fn cached_backlogs(
        self: &Arc<Inspector>,
        scope: ReaderScope,
    ) -> Option<Arc<[ReaderBacklog]>> {
        let inspector = self.clone();
        let (sender, receiver) = oneshot::channel();
        self.internal_client.spawn(async move {
            let cache = match scope {
                ReaderScope::All => &inspector.all_backlogs,
                ReaderScope::Metrics => &inspector.metrics_backlogs,
            };
            let mut cache = cache.lock().await;
            let started_at = inspector.internal_client.router.now();
            // A caller that gave up while this task waited for the lock starts no new count.
            if started_at >= cache.expires_at && !sender.is_closed() {
                let backlogs = inspector.count_backlogs(scope).await;
                let now = inspector.internal_client.router.now();
                *cache = Cached {
                    items: backlogs.into(),
                    expires_at: cache_expiry(started_at, now),
                };
                if scope == ReaderScope::Metrics {
                    *inspector.last_metrics_backlogs.lock() = (cache.items.clone(), now);
                }
            }
            _ = sender.send(cache.items.clone());
        });
        receiver.await.ok()
    }

    /// Returns this node's backlogs for a scrape of the metrics. If counting takes too long,
    /// returns the previous count, or nothing if that is too old.
    pub(crate) async fn backlogs_for_metrics(self: &Arc<Inspector>) -> Arc<[ReaderBacklog]> {
        timeout(SCRAPE_WAIT, self.cached_backlogs(ReaderScope::Metrics))
            .await
            .flatten()
            .unwrap_or_else(|| {
                let (backlogs, counted_at) = self.last_metrics_backlogs.lock().clone();
                if self.internal_client.router.now() < counted_at + SCRAPED_AGE_MAX {
                    backlogs
                } else {
                    Arc::default()
                }
            })
    }

    /// Collects the backlogs of all protocols' readers (groups, queues and sessions) on this node.
    /// Asks the partition leaders for the timestamp of each one's oldest message.
    async fn count_backlogs(&self, scope: ReaderScope) -> Vec<ReaderBacklog> {
        // Waits for the newest metadata, because another node may have taken over some of these
        // readers.
        self.internal_client.node().quorum.announced_image().await;
        let protocols = self.protocols.read().clone();
        let include_all = scope == ReaderScope::All;
        let counting = Vec::from_iter(
            protocols
                .iter()
                .map(|protocol| protocol.reader_backlogs(self, include_all)),
        );
        let mut readers = Vec::from_iter(join_all(counting).await.into_iter().flatten());
        let lags = self
            .fetch_lags(
                readers
                    .iter()
                    .flat_map(|reader| &reader.first_unsettled_offsets)
                    .copied()
                    .collect(),
            )
            .await;
        for ReaderBacklog {
            backlog,
            first_unsettled_offsets: positions,
            ..
        } in &mut readers
        {
            backlog.behind_transaction |= positions.iter().any(|position| {
                lags.get(position)
                    .is_some_and(|lag| lag.is_behind_transaction)
            });
            let timestamps = std::mem::take(positions)
                .into_iter()
                .filter_map(|position| lags.get(&position)?.first_timestamp);
            backlog.oldest = timestamps.chain(backlog.oldest).min();
        }
        readers
    }

    /// Asks all protocols on this node for the delivery state of a message in each of their groups,
    /// queues and sessions.
    pub(crate) async fn delivery_statuses(
        &self,
        location: &MessageLocation,
    ) -> Vec<DeliveryStatus> {
        // Waits for the newest metadata, because another node may have taken over some of them.
        self.internal_client.node().quorum.announced_image().await;
        let protocols = self.protocols.read().clone();
        let queries = Vec::from_iter(
            protocols
                .iter()
                .map(|protocol| protocol.delivery_statuses(self, location)),
        );
        join_all(queries)
            .await
            .into_iter()
            .flat_map(|statuses| statuses.into_iter().take(STANDINGS_MAX))
            .collect()
    }

    /// Asks the partition leaders how many messages follow each of these positions (a partition and
    /// an offset), with one request for each leader. Leaves out a position whose leader does not
    /// respond.
    pub(crate) async fn fetch_lags(
        &self,
        mut positions: Vec<(PartitionId, i64)>,
    ) -> HashMap<(PartitionId, i64), PartitionLag> {
        let image = self.internal_client.node().image();
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        positions.sort_unstable();
        positions.dedup();
        for position in positions {
            let (partition, _) = position;
            if let Some(leader) = partition.in_image(&image).and_then(|state| state.leader) {
                by_leader.entry(leader).or_default().push(position);
            }
        }

        let calls = by_leader.into_iter().map(|(leader, positions)| async move {
            let request = NodeRequest::Lags(positions.clone());
            match self
                .internal_client
                .router
                .call_node(leader, &request, LEADER_WAIT)
                .await
            {
                Ok(NodeResponse::Lags(lags)) => Vec::from_iter(positions.into_iter().zip(lags)),
                _ => Vec::new(),
            }
        });
        let results = join_all(Vec::from_iter(calls)).await.into_iter().flatten();
        results
            .filter_map(|(position, lag)| Some((position, lag?)))
            .collect()
    }

    /// Asks the leader of a message's partition for the message's delivery state in the queue
    /// `name`, such as that of a share group. The result is labelled with `reader`.
    pub async fn delivery_status_in_queue(
        &self,
        reader: ReaderBacklog,
        name: &str,
        location: &MessageLocation,
    ) -> DeliveryStatus {
        let leader = location
            .partition
            .in_image(&self.internal_client.node().image())
            .and_then(|partition| partition.leader);
        let Some(offset) = location.offset else {
            // The message is hypothetical, and a new message is ready for delivery.
            return DeliveryStatus::from_queue_state(
                reader,
                Some((broker::queues::InFlightState::Ready, 0)),
            );
        };

        let request = NodeRequest::StatusInQueue(name.to_owned(), location.partition, offset);
        let reply = async {
            self.internal_client
                .router
                .call_node(leader?, &request, LEADER_WAIT)
                .await
                .ok()
        }
        .await;
        let status = match reply {
            Some(NodeResponse::DeliveryStatuses(mut statuses)) => statuses.pop(),
            _ => None,
        };
        match status {
            Some(status) => DeliveryStatus { reader, ..status },
            None => DeliveryStatus::new(
                reader,
                crate::protocol::DeliveryState::Unknown,
                "a leader does not answer",
            ),
        }
    }

    /// Asks a partition's leader to count the messages that a reader (a group, queue or session)
    /// has not settled. Unless `message_limit` is 0, the leader stops after that many, and returns
    /// them.
    ///
    /// Returns `None` if there is no leader, or it fails or does not respond in time.
    pub async fn scan_backlog(
        &self,
        progress: ReaderProgress,
        message_limit: usize,
        timeout: Duration,
    ) -> Option<ScanResult> {
        let leader = progress
            .partition
            .in_image(&self.internal_client.node().image())?
            .leader?;
        let request = NodeRequest::ScanBacklog(Box::new(progress), message_limit);
        match self
            .internal_client
            .router
            .call_node(leader, &request, timeout)
            .await
        {
            Ok(NodeResponse::Scanned(result)) => Some(result),
            _ => None,
        }
    }

    /// Returns the partition if this node leads it.
    #[must_use]
    pub fn leader_partition(&self, id: PartitionId) -> Option<Arc<Partition>> {
        let topic = self
            .internal_client
            .replicas
            .topic(TopicRef::Id(id.topic_id()))
            .ok()?;
        topic
            .leader_partition(id.number)
            .ok()
            .filter(|partition| partition.is_leader())
    }

    /// Counts the messages after each position (a partition that this node leads, and an offset).
    /// An entry is `None` if the node does not lead its partition, or cannot read it.
    ///
    /// All counts share one budget of bytes to read from the logs.
    pub(crate) async fn measure_lags(
        &self,
        positions: Vec<(PartitionId, i64)>,
    ) -> Vec<Option<PartitionLag>> {
        let bytes_per_position = COUNTING_BYTES_MAX / positions.len().clamp(1, AT_ONCE);
        let bytes_left = AtomicUsize::new(COUNTING_BYTES_MAX);
        let measure_within_budget = |(id, offset)| {
            let bytes_left = &bytes_left;
            async move {
                let granted = bytes_left.load(Relaxed).min(bytes_per_position);
                let mut unused = granted;
                let lag = self.measure_lag(id, offset, &mut unused).await;
                _ = bytes_left.try_update(Relaxed, Relaxed, |bytes| {
                    Some(bytes.saturating_sub(granted - unused))
                });
                lag
            }
        };
        let measurements = Vec::from_iter(positions.into_iter().map(measure_within_budget));
        stream::iter(measurements).buffered(AT_ONCE).collect().await
    }

    /// Counts the messages of a partition from `offset` to the high watermark, and finds the
    /// timestamp of the first. What it reads for counting is deducted from `bytes_left`.
    ///
    /// Returns `None` if this node does not lead the partition or cannot read it.
    async fn measure_lag(
        &self,
        id: PartitionId,
        offset: i64,
        bytes_left: &mut usize,
    ) -> Option<PartitionLag> {
        let partition = self.leader_partition(id)?;
        let from = Offset(offset).max(partition.log_start());
        let high_watermark = partition.high_watermark();
        let mut lag = PartitionLag {
            message_count: (high_watermark - from).max(0),
            first_timestamp: None,
            is_estimate: false,
            is_behind_transaction: false,
        };

        // The position is in or behind an open transaction, so only an uncommitted read finds the
        // next record, and the count is an estimate.
        if (partition.last_stable_offset()..high_watermark).contains(&from) {
            let window = self
                .internal_client
                .replicas
                .read_entries(&partition, from, Isolation::Uncommitted)
                .await
                .ok()?;
            let timestamp = window.entries.first().map(|entry| entry.timestamp.0);
            let is_behind_transaction = timestamp.is_some_and(|timestamp| {
                self.internal_client.now_ms().saturating_sub(timestamp) >= TRANSACTION_AGE_MS
            });
            return Some(PartitionLag {
                first_timestamp: timestamp,
                is_estimate: true,
                is_behind_transaction,
                ..lag
            });
        }

        let first_message = if from < high_watermark {
            Some(
                self.find_first_message(id, &partition, from..high_watermark)
                    .await?,
            )
        } else {
            None
        };
        match first_message {
            Some(FirstMessage::Timestamp(timestamp)) => lag.first_timestamp = Some(timestamp),
            // Only transaction markers or hidden delayed records follow.
            Some(FirstMessage::NoneBefore(offset)) if offset >= high_watermark => {
                lag.message_count = 0;
            }
            _ => {}
        }

        if lag.message_count > 0 {
            let count = self
                .internal_client
                .replicas
                .count_messages(&partition, from..high_watermark, bytes_left)
                .await;
            lag.message_count = count.messages;
            lag.is_estimate = !count.is_exact;
        }
        Some(lag)
    }

    /// Finds the timestamp of the first message in `offsets` that consumers can see. Returns `None`
    /// if the log cannot be read.
    ///
    /// Caches the result, so that an idle log is not read again and can close its files.
    async fn find_first_message(
        &self,
        id: PartitionId,
        partition: &Arc<Partition>,
        offsets: Range<Offset>,
    ) -> Option<FirstMessage> {
        let position = (id, offsets.start.0);
        // "No message" stays true only if it covers the whole range, and the topic has no delayed
        // messages, which appear when they are due.
        let is_valid = |cached: &FirstMessage| match *cached {
            FirstMessage::Timestamp(_) => true,
            FirstMessage::NoneBefore(end) => end >= offsets.end && !partition.delays_delivery(),
        };
        let cached_result = self
            .first_message_cache
            .lock()
            .get(&position)
            .copied()
            .filter(is_valid);
        if cached_result.is_some() {
            return cached_result;
        }

        let reading = self.internal_client.replicas.read_entries(
            partition,
            offsets.start,
            Isolation::Committed,
        );
        let window = reading.await.ok()?;
        let first_message = window
            .entries
            .first()
            .map_or(FirstMessage::NoneBefore(window.offsets.end), |entry| {
                FirstMessage::Timestamp(entry.timestamp.0)
            });
        let mut cache = self.first_message_cache.lock();
        if cache.len() >= TIMES_MAX {
            *cache = HashMap::new();
        }

        cache.insert(position, first_message);
        Some(first_message)
    }
}
