//! The protocols of one node, and the counts of their readers.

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
use gateway::{Agent, Gateway, PartitionId, Remote, Result};
use parking_lot::{Mutex, RwLock};
use records::Offset;
use tokio::sync::oneshot;

use crate::limits::{
    AT_ONCE, LEADER_WAIT, SCRAPE_WAIT, SCRAPED_AGE_MAX, STANDINGS_MAX, TIMES_MAX,
    TRANSACTION_AGE_MS, expiry,
};
use crate::nodes::{Head, NodeReply, NodeRequest};
use crate::permission::query::{PermissionQuery, Verdict};
use crate::protocol::{
    DeliveryStatus, MessageLocation, Pending, Question, Reader, RoutePlan, ScanResult,
};

/// What a protocol shows of itself. All methods but `route` act with a node's rights, and speak only of readers whose state this
/// node holds.
pub trait Inspect: Send + Sync {
    /// Lists the protocol's readers (groups, queues, sessions). Without `all`, leaves out those that are too numerous for metrics.
    fn readers<'a>(&'a self, here: &'a Inspector, all: bool) -> BoxFuture<'a, Vec<Reader>>;

    /// The state of a message for each reader that it is for.
    fn standings<'a>(
        &'a self,
        _: &'a Inspector,
        _: &'a MessageLocation,
    ) -> BoxFuture<'a, Vec<DeliveryStatus>> {
        Box::pin(async { Vec::new() })
    }

    /// The progress, in each partition, of the readers with this name.
    fn pending<'a>(&'a self, _: &'a Inspector, _name: &'a str) -> BoxFuture<'a, Vec<Pending>> {
        Box::pin(async { Vec::new() })
    }

    /// Which records of a partition that this node leads are for a reader. `None` if all are, or if the reader is another protocol's.
    fn selects<'a>(&self, _: &'a Pending) -> Option<Selector<'a>> {
        None
    }

    /// The names of its mirrors that keep failing to copy a partition of this node.
    fn stalled(&self) -> Vec<String> {
        Vec::new()
    }

    /// The names of its mirrors that keep failing to follow topics, groups, ACLs or schemas.
    fn incomplete(&self) -> Vec<String> {
        Vec::new()
    }

    /// Explains where the protocol would send a message, as far as the caller may see. `None` if the message is for another protocol.
    fn route(&self, _: &Agent, _: &Question) -> Option<Result<RoutePlan>> {
        None
    }

    /// Decides about a request with the code that decides about real ones. `None` if the resource
    /// is not one of this protocol.
    fn authorize(&self, _: &Gateway, _: &PermissionQuery) -> Option<Verdict> {
        None
    }
}

/// Whether a record is for a reader.
pub type Selector<'a> = Box<dyn Fn(&records::Record<'_>) -> bool + Send + Sync + 'a>;

/// Answers the requests of the views on one node, by asking its protocols.
pub struct Inspector {
    /// This node, and the router to the others.
    pub remote: Arc<Remote>,
    pub(crate) connections: Arc<Connections>,
    pub(crate) cluster: Arc<broker::Cluster>,
    pub(crate) protocols: RwLock<Vec<Arc<dyn Inspect>>>,
    /// The last list of the groups, with its expiry. The task that refreshes it holds the lock.
    pub(crate) groups: tokio::sync::Mutex<(Arc<[monitor::Group]>, Duration)>,
    /// Caches the count for metrics and the count of all readers, each with its expiry. The task that counts holds the lock.
    counted: [tokio::sync::Mutex<(Arc<[Reader]>, Duration)>; 2],
    /// The last finished count without the numerous readers, and its time.
    finished: Mutex<(Arc<[Reader]>, Duration)>,
    times: Mutex<HashMap<(PartitionId, i64), FirstMessage>>,
}

/// The first message from an offset on.
#[derive(Clone, Copy)]
enum FirstMessage {
    /// The message has this timestamp.
    At(i64),
    /// Up to this offset, there are only markers of transactions, or hidden records.
    NoneBefore(Offset),
}

impl Inspector {
    pub(crate) fn new(gateway: &Gateway) -> Inspector {
        let remote = gateway.remote().clone();
        let connections = gateway.connections().clone();
        Inspector {
            remote,
            connections,
            cluster: gateway.cluster().clone(),
            protocols: Default::default(),
            groups: Default::default(),
            counted: Default::default(),
            finished: Default::default(),
            times: Default::default(),
        }
    }

    /// Counts the backlogs of this node's readers, or returns a cached count. Without `all`, leaves out those too numerous for metrics.
    ///
    /// Returns `None` if the node stops. The count goes on if the caller leaves.
    pub(crate) async fn readers(self: &Arc<Inspector>, all: bool) -> Option<Arc<[Reader]>> {
        let here = self.clone();
        let (done, counted) = oneshot::channel();
        self.remote.spawn(async move {
            let mut last = here.counted[usize::from(all)].lock().await;
            let began = here.remote.router.now();
            if began >= last.1 && !done.is_closed() {
                let readers = here.count(all).await;
                let now = here.remote.router.now();
                *last = (readers.into(), expiry(began, now));
                if !all {
                    *here.finished.lock() = (last.0.clone(), now);
                }
            }
            _ = done.send(last.0.clone());
        });
        counted.await.ok()
    }

    /// The readers for metrics. If counting takes too long, returns the previous count, provided that it is recent.
    pub(crate) async fn scraped(self: &Arc<Inspector>) -> Arc<[Reader]> {
        timeout(SCRAPE_WAIT, self.readers(false)).await.flatten().unwrap_or_else(|| {
            let (readers, at) = self.finished.lock().clone();
            if self.remote.router.now() < at + SCRAPED_AGE_MAX { readers } else { Arc::default() }
        })
    }

    /// Collects the readers of all protocols, and asks the leaders for the timestamp of each reader's oldest message.
    async fn count(&self, all: bool) -> Vec<Reader> {
        // Another node may have announced that it has taken over some of these readers.
        self.remote.node().quorum.announced_image().await;
        let protocols = self.protocols.read().clone();
        let counting = Vec::from_iter(protocols.iter().map(|it| it.readers(self, all)));
        let mut readers = Vec::from_iter(join_all(counting).await.into_iter().flatten());
        let heads = self.heads(readers.iter().flat_map(|it| &it.heads).copied().collect()).await;
        for Reader { backlog, heads: own, .. } in &mut readers {
            backlog.behind_transaction |=
                own.iter().any(|it| heads.get(it).is_some_and(|it| it.is_held_up));
            let times = std::mem::take(own).into_iter().filter_map(|it| heads.get(&it)?.timestamp);
            backlog.oldest = times.chain(backlog.oldest).min();
        }
        readers
    }

    /// Asks all protocols on this node for the state of a message at each of their readers.
    pub(crate) async fn standings(&self, location: &MessageLocation) -> Vec<DeliveryStatus> {
        self.remote.node().quorum.announced_image().await;
        let protocols = self.protocols.read().clone();
        let asking = Vec::from_iter(protocols.iter().map(|it| it.standings(self, location)));
        join_all(asking)
            .await
            .into_iter()
            .flat_map(|it| it.into_iter().take(STANDINGS_MAX))
            .collect()
    }

    /// Asks the leaders what follows each of these offsets in its partition. Leaves out the offsets whose leader does not answer.
    pub(crate) async fn heads(
        &self,
        mut places: Vec<(PartitionId, i64)>,
    ) -> HashMap<(PartitionId, i64), Head> {
        let image = self.remote.node().image();
        let mut by_leader = BTreeMap::<_, Vec<_>>::new();
        places.sort_unstable();
        places.dedup();
        for place in places {
            if let Some(leader) = place.0.in_image(&image).and_then(|it| it.leader) {
                by_leader.entry(leader).or_default().push(place);
            }
        }

        let asking = by_leader.into_iter().map(|(leader, places)| async move {
            let ask = NodeRequest::Heads(places.clone());
            match self.remote.router.at_node(leader, &ask, LEADER_WAIT).await {
                Ok(NodeReply::Heads(heads)) => Vec::from_iter(places.into_iter().zip(heads)),
                _ => Vec::new(),
            }
        });
        let found = join_all(Vec::from_iter(asking)).await.into_iter().flatten();
        found.filter_map(|(place, head)| Some((place, head?))).collect()
    }

    /// Asks the leader of a message's partition for the state of the message in the queue `name`.
    pub async fn in_queue(
        &self,
        reader: Reader,
        name: &str,
        location: &MessageLocation,
    ) -> DeliveryStatus {
        let leader =
            location.partition.in_image(&self.remote.node().image()).and_then(|it| it.leader);
        let Some(offset) = location.offset else {
            return DeliveryStatus::in_queue(
                reader,
                Some((broker::queues::OpenRecordState::Ready, 0)),
            );
        };

        let ask = NodeRequest::InQueue(name.to_owned(), location.partition, offset);
        let reply =
            async { self.remote.router.at_node(leader?, &ask, LEADER_WAIT).await.ok() }.await;
        match if let Some(NodeReply::Standings(mut found)) = reply { found.pop() } else { None } {
            Some(it) => DeliveryStatus { reader, ..it },
            None => DeliveryStatus::new(
                reader,
                crate::protocol::State::Unknown,
                "a leader does not answer",
            ),
        }
    }

    /// Asks the leader to read a backlog. With a `count`, the leader stops after so many messages, and returns them.
    pub async fn scan(
        &self,
        pending: Pending,
        count: usize,
        within: Duration,
    ) -> Option<ScanResult> {
        let leader = pending.partition.in_image(&self.remote.node().image())?.leader?;
        let ask = NodeRequest::Scan(Box::new(pending), count);
        match self.remote.router.at_node(leader, &ask, within).await {
            Ok(NodeReply::Scanned(scanned)) => Some(scanned),
            _ => None,
        }
    }

    /// A partition that this node leads.
    #[must_use]
    pub fn led(&self, id: PartitionId) -> Option<Arc<Partition>> {
        let topic = self.remote.replicas.topic(TopicRef::Id(id.topic_id())).ok()?;
        topic.partition(id.number).ok().filter(|it| it.is_leader())
    }

    pub(crate) async fn led_heads(&self, places: Vec<(PartitionId, i64)>) -> Vec<Option<Head>> {
        let bytes_each = COUNTING_BYTES_MAX / places.len().clamp(1, AT_ONCE);
        let bytes_left = AtomicUsize::new(COUNTING_BYTES_MAX);
        let with_share = |(id, offset)| {
            let bytes_left = &bytes_left;
            async move {
                let granted = bytes_left.load(Relaxed).min(bytes_each);
                let mut unused = granted;
                let head = self.head(id, offset, &mut unused).await;
                _ = bytes_left
                    .fetch_update(Relaxed, Relaxed, |it| Some(it.saturating_sub(granted - unused)));
                head
            }
        };
        let reading = Vec::from_iter(places.into_iter().map(with_share));
        stream::iter(reading).buffered(AT_ONCE).collect().await
    }

    /// Describes a partition from `offset` on: how many messages follow, and the timestamp of the first message. `None` if this node does
    /// not lead the partition or cannot read it.
    async fn head(&self, id: PartitionId, offset: i64, bytes_left: &mut usize) -> Option<Head> {
        let partition = self.led(id)?;
        let from = Offset(offset).max(partition.log_start());
        let end = partition.high_watermark();
        let mut head = Head {
            offsets: (end - from).max(0),
            timestamp: None,
            has_gaps: false,
            is_held_up: false,
        };

        if (partition.last_stable()..end).contains(&from) {
            let window = self
                .remote
                .replicas
                .read_entries(&partition, from, Isolation::Uncommitted)
                .await
                .ok()?;
            let timestamp = window.entries.first().map(|it| it.timestamp.0);
            let is_held_up = timestamp
                .is_some_and(|it| self.remote.now_ms().saturating_sub(it) >= TRANSACTION_AGE_MS);
            return Some(Head { timestamp, has_gaps: true, is_held_up, ..head });
        }

        let first =
            if from < end { Some(self.first(id, &partition, from..end).await?) } else { None };
        match first {
            Some(FirstMessage::At(timestamp)) => head.timestamp = Some(timestamp),
            Some(FirstMessage::NoneBefore(offset)) if offset >= end => head.offsets = 0,
            _ => {}
        }

        if head.offsets > 0 {
            let count =
                self.remote.replicas.count_messages(&partition, from..end, bytes_left).await;
            head.offsets = count.messages;
            head.has_gaps = !count.is_exact;
        }
        Some(head)
    }

    /// Finds the first visible message in `offsets`. Caches the result, so that an idle log is not read again and can close.
    async fn first(
        &self,
        id: PartitionId,
        partition: &Arc<Partition>,
        offsets: Range<Offset>,
    ) -> Option<FirstMessage> {
        let place = (id, offsets.start.0);
        // Hidden records appear when they are due.
        let is_valid = |it: &FirstMessage| match *it {
            FirstMessage::At(_) => true,
            FirstMessage::NoneBefore(end) => end >= offsets.end && !partition.delays_delivery(),
        };
        let known = self.times.lock().get(&place).copied().filter(is_valid);
        if known.is_some() {
            return known;
        }

        let reading =
            self.remote.replicas.read_entries(partition, offsets.start, Isolation::Committed);
        let window = reading.await.ok()?;
        let first =
            window.entries.first().map_or(FirstMessage::NoneBefore(window.offsets.end), |it| {
                FirstMessage::At(it.timestamp.0)
            });
        let mut times = self.times.lock();
        if times.len() >= TIMES_MAX {
            *times = HashMap::new();
        }

        times.insert(place, first);
        Some(first)
    }
}
