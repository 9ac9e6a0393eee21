//! Collects the claims on the partitions that this node leads, and deletes what nobody needs.
//!
//! One task does that in rounds. A round asks every node once, for all partitions that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use env::clock::{Deadline, sleep, timeout_at};
use futures_util::future::join_all;
use log::{Log, LogError, OffsetSet};
use metadata::internal::{OFFSETS_TOPIC, SESSIONS_TOPIC, SHARE_STATE_TOPIC};
use metadata::topology::Queue;
use metadata::{ConfigResource, Image, TopicId, TopicImage};
use parking_lot::Mutex;
use records::{LeaderEpoch, Offset, Timestamp};
use replicas::offsets::{OffsetRefusal, delete_records};
use replicas::{Replicas, TopicRef};
use replication::Partition;
use tokio::sync::Notify;

use crate::claims::needs::{self, Bounds, Claims};
use crate::claims::{Claimant, FindClaims, Key};
use crate::delay::Delays;
use crate::queues::{Queues, progress_names};

const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// The least pause between two rounds, in which further partitions become due.
const ROUND_PAUSE: Duration = Duration::from_millis(100);
/// The pause for a partition that waits for something brief, such as a shard that loads.
const SOON: Duration = Duration::from_secs(2);
/// The longest pause for a partition that waits for a reader or a replica. Those tell nobody when they have caught up.
const LATER: Duration = Duration::from_secs(30);

/// Shards of internal topics, each with its topic and its number.
type Shards = BTreeSet<(String, i32)>;

/// What the readers of this node's partitions need. The locks are held for a look-up.
#[derive(Debug)]
pub struct Register {
    replicas: Arc<Replicas>,
    delays: Arc<Delays>,
    queues: Arc<Queues>,
    /// The partitions that wait for a round, each with the time from which it is due.
    due: Mutex<BTreeMap<Key, Deadline>>,
    has_due: Notify,
    known: Mutex<BTreeMap<Key, Known>>,
}

/// The result of a partition's last round.
#[derive(Clone, Copy, Debug)]
struct Known {
    readers: Readers,
    /// No reader needed an offset below this one.
    first_needed: Offset,
    /// All offsets from this one on were needed.
    tail: Offset,
    /// The pause before the next round, if something still holds records back.
    pause: Duration,
}

/// What decides whose claims count in a partition. An answer holds only while this stays the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Readers {
    epoch: LeaderEpoch,
    /// The id of its AMQP queue, unless that is a stream.
    queue: Option<u64>,
    /// Whether the topic was made for that queue, and keeps only what is needed.
    is_transient: bool,
    has_mqtt: bool,
    /// Whether a person has given the topic a retention. That deletes whatever readers need.
    has_own_retention: bool,
    /// MQTT cannot store its progress on a full disk, and only retention makes room there. So its claims then hold as those of groups do.
    is_disk_full: bool,
}

impl Readers {
    fn have_claims(self) -> bool {
        self.include_mqtt() || (self.queue.is_some() && !self.has_own_retention)
    }

    fn include_mqtt(self) -> bool {
        self.has_mqtt && (self.is_transient || !self.is_disk_full)
    }
}

/// A partition in a round.
struct Candidate {
    partition: Arc<Partition>,
    readers: Readers,
    /// The high watermark before the claims were collected. A reader that has begun since needs nothing below it.
    end: Offset,
}

/// What a round has found for a partition, after it has moved the log start.
struct Plan {
    needed: OffsetSet,
    /// The sealed segments below this offset have records that nobody needs.
    sparse_end: Option<Offset>,
    /// Whether readers hold records back that could go otherwise.
    is_held_back: bool,
}

impl Register {
    pub(crate) fn new(
        replicas: Arc<Replicas>,
        delays: Arc<Delays>,
        queues: Arc<Queues>,
    ) -> Register {
        Register {
            replicas,
            delays,
            queues,
            due: Mutex::default(),
            has_due: Notify::new(),
            known: Mutex::default(),
        }
    }

    /// Deletes in the background what the readers of a partition have finished.
    pub fn review(&self, partition: &Partition) {
        self.review_after(key(partition), Duration::ZERO);
    }

    fn review_after(&self, partition: Key, pause: Duration) {
        let at = Deadline::after(pause);
        self.due.lock().entry(partition).and_modify(|due| *due = at.min(*due)).or_insert(at);
        self.has_due.notify_one();
    }

    /// The offset below which retention may delete now. If that holds retention back, a round follows.
    pub(crate) fn retention_limit(
        &self,
        partition: &Partition,
        log: &Log,
    ) -> Result<Offset, LogError> {
        let readers = self.readers_of(partition);
        let known = self.known_of(partition, readers);
        let mut limit = self.delays.floor(partition, log);
        if readers.have_claims() {
            let first_needed = known.map_or(Offset::ZERO, |known| known.first_needed);
            limit = limit.min(first_needed.max(partition.start_beside(log.log_start())));
        }

        let (expired_end, _) = log.expired(partition.high_watermark())?;
        // The retention in the bucket obeys this limit too.
        let is_tiered = log.config().tiering.is_some();
        let is_new = readers.is_transient && known.is_none() && log.log_start() < log.log_end();
        if is_new || expired_end > limit || (is_tiered && log.active_segment() > limit) {
            self.review(partition);
        }
        if readers.queue.is_some() && expired_end.min(limit) > log.log_start() {
            self.delays.drops.note_shortened(self.led(key(partition)));
        }
        Ok(limit)
    }

    /// For each partition of a topic, the first offset that a reader other than its AMQP queue needs. `None` while a shard does not answer.
    pub async fn first_needed_by_others(&self, topic: &TopicImage) -> Option<Vec<(i32, Offset)>> {
        let wanted = (0..).zip(&topic.partitions).map(|(number, _)| (topic.id, number));
        let (claims, shards) = self.collect(wanted.collect()).await;
        let bounds = Bounds {
            queue_levels: Vec::new(),
            groups_from: Offset::ZERO,
            sessions_from: Offset::ZERO,
            scan_from: Offset::ZERO,
        };
        let first_needed = claims.into_iter().filter_map(|((_, number), claims)| {
            Some((number, needs::needed(&claims, &bounds).first()?.start))
        });
        let is_complete =
            [OFFSETS_TOPIC, SHARE_STATE_TOPIC].iter().all(|topic| self.covers(&shards, topic));
        is_complete.then(|| first_needed.collect())
    }

    /// Whether these shards are all that an internal topic has.
    fn covers(&self, shards: &Shards, topic: &str) -> bool {
        let image = self.replicas.node.image();
        let count = image.topic(topic).map_or(0, |topic| topic.partitions.len());
        (0..).take(count).all(|number| shards.contains(&(topic.to_owned(), number)))
    }

    pub(crate) fn forget(&self, topic: TopicId) {
        self.known.lock().retain(|(id, _), _| *id != topic);
    }

    /// Runs the rounds until the task is aborted. It has no timer while no partition is due.
    pub(crate) async fn run(self: Arc<Register>) {
        loop {
            let next = self.due.lock().values().min().copied();
            match next {
                Some(next) => drop(timeout_at(next, self.has_due.notified()).await),
                None => self.has_due.notified().await,
            }

            let due = Vec::from_iter(self.due.lock().extract_if(.., |_, at| at.has_passed()));
            let candidates = due.into_iter().filter_map(|(partition, _)| self.candidate(partition));
            let began = Deadline::after(Duration::ZERO);
            self.round(candidates.collect()).await;
            // A round reads the progress of all readers, so rounds take a part of the time at most.
            sleep((4 * began.elapsed()).clamp(ROUND_PAUSE, SOON)).await;
        }
    }

    async fn round(self: &Arc<Register>, candidates: Vec<Candidate>) {
        let claimed = candidates.iter().filter(|it| it.readers.have_claims());
        let (mut claims, shards) =
            self.collect(claimed.map(|it| key(&it.partition)).collect()).await;
        let has_groups = self.covers(&shards, OFFSETS_TOPIC);
        let has_queues = self.covers(&shards, SHARE_STATE_TOPIC);
        let has_sessions = self.covers(&shards, SESSIONS_TOPIC);

        let freeing = candidates.into_iter().map(|candidate| {
            let readers = candidate.readers;
            let is_complete = !readers.have_claims()
                || ((has_groups || !readers.is_transient)
                    && (has_queues || readers.has_own_retention)
                    && (has_sessions || !readers.include_mqtt()));
            let claims = claims.remove(&key(&candidate.partition)).unwrap_or_default();
            async move {
                let partition = key(&candidate.partition);
                let pause =
                    if is_complete { self.free(candidate, claims).await } else { Some(SOON) };
                if let Some(pause) = pause {
                    self.review_after(partition, pause);
                }
            }
        });
        join_all(Vec::from_iter(freeing)).await;
    }

    /// Asks all live nodes for their claims. Also returns the shards that have answered.
    async fn collect(&self, wanted: BTreeSet<Key>) -> (BTreeMap<Key, Claims>, Shards) {
        let node = &self.replicas.node;
        let image = node.image();
        let asked = image.brokers().filter(|broker| !broker.fenced && !wanted.is_empty());
        let asked = Vec::from_iter(asked.map(|broker| broker.id));
        let config = node.config();
        let mapped = config.mqtt.rules().filter_map(|rule| Some(image.topic(&rule.topic)?.id));
        let request = FindClaims { wanted, mapped: mapped.collect() };
        let asking =
            asked.into_iter().map(|other| node.link().call(other, &request, ANSWER_WITHIN));

        let mut all = BTreeMap::<Key, Claims>::new();
        let mut shards = BTreeSet::new();
        for answer in join_all(Vec::from_iter(asking)).await.into_iter().flatten() {
            shards.extend(answer.shards);
            for (partition, claimant, ranges) in answer.claims {
                let ranges = ranges.into_iter().filter(|(start, end)| start < end);
                let claimed = all.entry(partition).or_default().entry(claimant).or_default();
                claimed.extend(ranges.map(|(start, end)| Offset(start)..Offset(end)));
            }
        }
        (all, shards)
    }

    /// Deletes what nobody needs of a partition. Returns when to try again, if something holds records back.
    async fn free(self: &Arc<Register>, candidate: Candidate, claims: Claims) -> Option<Duration> {
        let partition = candidate.partition.clone();
        let readers = candidate.readers;
        let before = self.known_of(&partition, readers);
        if self.replicas.holds_trims() {
            return Some(SOON);
        }

        let register = self.clone();
        let planning = self.replicas.cold_reads.run(move || register.trim(&candidate, claims));
        let Ok(Ok(Plan { needed, sparse_end, is_held_back })) = planning.await else {
            return Some(if before.is_some() { LATER } else { SOON });
        };

        let mut is_done = !is_held_back;
        if let Some(sparse_end) = sparse_end {
            // Records that consumers are working on are no reason to rewrite a segment, so a gap has to outlast a round.
            let limit = sparse_end.min(before.map_or(Offset::ZERO, |known| known.tail));
            let is_allowed = self.replicas.node.may_apply_retention(&partition);
            is_done &= is_allowed
                && self.replicas.free_everywhere(&partition, readers.epoch, &needed, limit).await;
            if limit < sparse_end {
                return Some(SOON);
            }
        }

        let mut known = self.known.lock();
        let known = known.get_mut(&key(&partition))?;
        let has_moved = before.is_none_or(|before| before.tail != known.tail);
        known.pause = if has_moved { SOON } else { (2 * known.pause).min(LATER) };
        // A topic with a retention gets its next round from that.
        (!is_done && (readers.is_transient || known.pause < LATER)).then_some(known.pause)
    }

    /// Works out which offsets stay, and moves the log start up to the first of them. Waits for the disk.
    fn trim(&self, candidate: &Candidate, mut claims: Claims) -> Result<Plan, OffsetRefusal> {
        let Candidate { partition, readers, end } = candidate;
        let log = partition.log()?;
        let queue = self.queue_of(partition).filter(|_| !readers.has_own_retention);
        let bounds = self.bounds(candidate, queue.as_deref(), &log)?;

        // An open queue is ahead of its stored progress, which a full disk cannot take.
        for level in &bounds.queue_levels {
            if let Some(unfinished) = self.queues.unfinished_offsets(level, partition) {
                claims.insert(Claimant::Queue(level.clone()), unfinished);
            }
        }
        let claimed = needs::needed(&claims, &bounds);
        let first_needed = first_of(&claimed).min(*end);

        let horizon = if readers.is_transient { *end } else { expired_end(partition, &log, *end)? };
        let unexpired = needs::from(horizon);
        let mut needed = &(&claimed | &unexpired) | &self.delays.claims(partition, &log, horizon);
        tracing::debug!(partition = ?partition.id(), ?claimed, ?needed, "worked out what stays");
        let start = first_of(&needed);
        let tail = needed.last().map_or(horizon, |range| range.start);

        // Only the AMQP queue tells this register of its progress.
        claims.retain(|claimant, _| matches!(claimant, Claimant::Queue(name) if bounds.queue_levels.contains(name)));
        let is_held_back = needed != &needs::needed(&claims, &bounds) | &unexpired;

        // In a later epoch, the offsets may be those of other records.
        if self.readers_of(partition) != *readers || !partition.is_leader() {
            return Err(LogError::Closed.into());
        }
        let pause = self.known_of(partition, *readers).map_or(SOON, |known| known.pause);
        let known = Known { readers: *readers, first_needed, tail, pause };
        self.known.lock().insert(key(partition), known);

        if readers.is_transient {
            delete_records(&self.replicas.node, partition, true, Some(start), |_| Ok(()))?;
        } else if start > log.log_start() {
            self.replicas.apply_retention(partition, &log, || Ok(start))?;
        }
        // Readers of the bucket's part get it from the disk while that has it, so it has to stay whole there.
        if let Some(remote) = partition.remote().filter(|remote| remote.end > 0) {
            needed.insert(Offset::ZERO..Offset(remote.end));
        }

        let sealed = log.log_start()..tail.min(log.active_segment());
        let has_gaps = start < tail && !sealed.is_empty() && needed.gaps(&sealed).next().is_some();
        Ok(Plan { needed, sparse_end: has_gaps.then_some(sealed.end), is_held_back })
    }

    /// How far the claims hold that yield to time.
    fn bounds(
        &self,
        candidate: &Candidate,
        queue: Option<&Queue>,
        log: &Log,
    ) -> Result<Bounds, LogError> {
        let Candidate { partition, readers, end } = candidate;
        let config = self.replicas.node.config();
        let younger_than = |age_ms: Option<u64>| {
            let Some(age_ms) = age_ms else { return Ok(Offset::ZERO) };
            let oldest = Timestamp(partition.now().0.saturating_sub_unsigned(age_ms).max(0));
            let is_all_young = partition.remote().is_some_and(|it| it.max_timestamp >= oldest.0);
            let first = log.offset_for_time(oldest, *end)?.map_or(*end, |found| found.offset);
            Ok::<_, LogError>(if is_all_young { Offset::ZERO } else { first })
        };

        let mut bounds = Bounds {
            queue_levels: queue.into_iter().flat_map(progress_names).collect(),
            groups_from: Offset::MAX,
            sessions_from: Offset::MAX,
            scan_from: Offset::ZERO,
        };
        // On any other topic, the retention itself is what groups get.
        if readers.is_transient {
            let defaults = &config.topic_defaults.log;
            let by_size = defaults.retention_bytes.map_or(Offset::ZERO, |it| log.start_of_last(it));
            bounds.groups_from = younger_than(defaults.retention_ms)?.max(by_size);
        }
        if readers.is_disk_full {
            bounds.sessions_from = bounds.groups_from;
            bounds.scan_from = bounds.groups_from;
        } else if readers.has_mqtt && !readers.has_own_retention {
            bounds.sessions_from = younger_than(Some(config.mqtt.queued_ms_max))?;
        }
        Ok(bounds)
    }

    fn candidate(&self, partition: Key) -> Option<Candidate> {
        let partition = self.led(partition)?;
        let readers = self.readers_of(&partition);
        Some(Candidate { end: partition.high_watermark(), readers, partition })
    }

    fn led(&self, (topic, number): Key) -> Option<Arc<Partition>> {
        let partition = self.replicas.topic(TopicRef::Id(topic)).ok()?.partition(number).ok()?;
        partition.is_leader().then_some(partition)
    }

    fn known_of(&self, partition: &Partition, readers: Readers) -> Option<Known> {
        self.known.lock().get(&key(partition)).copied().filter(|known| known.readers == readers)
    }

    fn queue_of(&self, partition: &Partition) -> Option<Arc<Queue>> {
        let image = self.replicas.node.image();
        image
            .topology()
            .queue_of(partition.id().topic_id)
            .filter(|it| !it.rules.is_stream())
            .cloned()
    }

    fn readers_of(&self, partition: &Partition) -> Readers {
        let node = &self.replicas.node;
        let image = node.image();
        let topic = &partition.id().topic;
        let queue = self.queue_of(partition);
        let config = partition.config();
        let has_retention = config.retention_ms.or(config.retention_bytes).is_some();

        Readers {
            epoch: partition.leader_epoch(),
            queue: queue.as_ref().map(|queue| queue.id),
            is_transient: queue.is_some_and(|queue| queue.owns_topic) && !has_retention,
            has_mqtt: image.topic(SESSIONS_TOPIC).is_some()
                && node.config().mqtt.rules().any(|rule| rule.topic == *topic),
            has_own_retention: has_retention && has_own_retention(&image, topic),
            is_disk_full: partition.storage().dir.is_full(),
        }
    }
}

/// The offset up to which retention would delete if nobody needed anything.
fn expired_end(partition: &Partition, log: &Log, limit: Offset) -> Result<Offset, LogError> {
    let newest_uploaded =
        partition.remote().map_or(Timestamp::NONE, |it| Timestamp(it.max_timestamp));
    log.expired_in_all_tiers(limit, newest_uploaded)
}

/// Whether the topic has its own setting for retention by time or size.
fn has_own_retention(image: &Image, topic: &str) -> bool {
    image.config(&ConfigResource::Topic(topic.to_owned())).is_some_and(|overrides| {
        let limits =
            ["retention.ms", "retention.bytes"].into_iter().filter_map(|key| overrides.get(key));
        limits.filter_map(|it| it.trim().parse::<i64>().ok()).any(|limit| limit >= 0)
    })
}

fn first_of(offsets: &OffsetSet) -> Offset {
    offsets.first().map_or(Offset::MAX, |range| range.start)
}

fn key(partition: &Partition) -> Key {
    (partition.id().topic_id, partition.id().index)
}
