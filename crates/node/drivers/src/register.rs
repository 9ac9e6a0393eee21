//! Collects the claims on the partitions that this node leads, and deletes what nobody needs. A
//! claim is a set of offsets that a reader (a group, queue or MQTT session) has not finished.
//!
//! One task does that in reviews. A review asks every node once, for all partitions that are due.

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
use replicas::offsets::{OffsetError, delete_records};
use replicas::{Replicas, TopicRef};
use replication::Partition;
use tokio::sync::Notify;

use crate::claims::needs::{self, ClaimBounds, Claims};
use crate::claims::{Claimant, FindClaims, PartitionKey};
use crate::delay::Delays;
use crate::queues::{Queues, progress_names};

const CLAIMS_TIMEOUT: Duration = Duration::from_secs(5);
/// The least pause between two reviews, in which further partitions become due.
const REVIEW_PAUSE_MIN: Duration = Duration::from_millis(100);
/// The pause for a partition that waits for something brief, such as a shard that loads.
const SHORT_RETRY_DELAY: Duration = Duration::from_secs(2);
/// The longest pause for a partition that waits for a reader or a replica. Those tell nobody when
/// they have caught up.
const LONG_RETRY_DELAY: Duration = Duration::from_secs(30);

/// Shards of internal topics, each with its topic and its partition index.
type ReportedShards = BTreeSet<(String, i32)>;

/// Finds out which offsets the readers of this node's partitions still need, and deletes the
/// others. The locks are held for a look-up.
#[derive(Debug)]
pub struct ClaimCollector {
    replicas: Arc<Replicas>,
    delays: Arc<Delays>,
    queues: Arc<Queues>,
    /// The partitions that wait for a review, each with the time from which it is due.
    scheduled_reviews: Mutex<BTreeMap<PartitionKey, Deadline>>,
    review_scheduled: Notify,
    last_reviews: Mutex<BTreeMap<PartitionKey, LastReview>>,
}

/// The result of a partition's last review.
#[derive(Clone, Copy, Debug)]
struct LastReview {
    policy: ClaimPolicy,
    /// No reader needed an offset below this one.
    first_needed: Offset,
    /// All offsets from this one on were needed.
    needed_tail_start: Offset,
    /// The pause before the next review, if something still holds records back.
    retry_delay: Duration,
}

/// What decides whose claims count in a partition. The result of a review holds only while this
/// stays the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ClaimPolicy {
    epoch: LeaderEpoch,
    /// The id of its AMQP queue, unless that is a stream.
    amqp_queue_id: Option<u64>,
    /// Whether the topic was made for that queue, and keeps only what is needed.
    is_queue_storage: bool,
    has_mqtt: bool,
    /// Whether an operator has given the topic a retention. That deletes whatever readers need.
    has_explicit_retention: bool,
    /// MQTT cannot store its progress on a full disk, and only retention frees space there. So its
    /// claims then hold as those of groups do.
    is_disk_full: bool,
}

impl ClaimPolicy {
    fn honors_claims(self) -> bool {
        self.honors_mqtt_claims() || (self.amqp_queue_id.is_some() && !self.has_explicit_retention)
    }

    fn honors_mqtt_claims(self) -> bool {
        self.has_mqtt && (self.is_queue_storage || !self.is_disk_full)
    }
}

/// A partition in a review.
struct ReviewedPartition {
    partition: Arc<Partition>,
    policy: ClaimPolicy,
    /// The high watermark before the claims were collected. A reader that has begun since needs
    /// nothing below it.
    high_watermark: Offset,
}

/// What a review has found for a partition, after it has moved the log start.
struct TrimOutcome {
    needed: OffsetSet,
    /// The sealed segments below this offset have records that nobody needs.
    gaps_end: Option<Offset>,
    /// Whether readers hold records back that could go otherwise.
    is_held_back: bool,
}

impl ClaimCollector {
    /// Creates a collector of claims (the offsets that readers still need) that has reviewed no
    /// partition yet.
    pub(crate) fn new(
        replicas: Arc<Replicas>,
        delays: Arc<Delays>,
        queues: Arc<Queues>,
    ) -> ClaimCollector {
        ClaimCollector {
            replicas,
            delays,
            queues,
            scheduled_reviews: Mutex::default(),
            review_scheduled: Notify::new(),
            last_reviews: Mutex::default(),
        }
    }

    /// Deletes in the background what the readers of a partition have finished.
    pub fn schedule_review(&self, partition: &Partition) {
        self.schedule_review_after(partition_key(partition), Duration::ZERO);
    }

    fn schedule_review_after(&self, partition: PartitionKey, delay: Duration) {
        let deadline = Deadline::after(delay);
        self.scheduled_reviews
            .lock()
            .entry(partition)
            .and_modify(|due| *due = deadline.min(*due))
            .or_insert(deadline);
        self.review_scheduled.notify_one();
    }

    /// The offset below which retention may delete now. No delayed record waits below it, and no
    /// AMQP queue or MQTT session needed it at the last review. A review asks all readers which
    /// offsets they have not finished (their claims).
    ///
    /// If this limit holds retention back, schedules another review.
    pub(crate) fn retention_limit(
        &self,
        partition: &Partition,
        log: &Log,
    ) -> Result<Offset, LogError> {
        let policy = self.claim_policy_of(partition);
        let last_review = self.last_review(partition, policy);
        let mut limit = self.delays.first_undelivered_offset(partition, log);
        if policy.honors_claims() {
            let first_needed =
                last_review.map_or(Offset::ZERO, |last_review| last_review.first_needed);
            limit = limit.min(first_needed.max(partition.log_start_given_local(log.log_start())));
        }

        let (expired_end, _) = log.preview_retention(partition.high_watermark())?;
        // The retention in tiered storage obeys this limit too.
        let is_tiered = log.config().tiering.is_some();
        // The topic of an AMQP queue has no retention of its own, so only a review deletes from it.
        let needs_first_review =
            policy.is_queue_storage && last_review.is_none() && log.log_start() < log.log_end();
        if needs_first_review
            || expired_end > limit
            || (is_tiered && log.active_base_offset() > limit)
        {
            self.schedule_review(partition);
        }
        if policy.amqp_queue_id.is_some() && expired_end.min(limit) > log.log_start() {
            // Retention is about to delete, so the AMQP queue has to count what it loses.
            self.delays
                .drops
                .record_trim(self.leader_partition(partition_key(partition)));
        }
        Ok(limit)
    }

    /// For each partition of a topic, the first offset that a reader other than its AMQP queue
    /// still needs, such as a consumer group. Leaves out partitions that no such reader needs.
    ///
    /// Returns `None` unless all group and share coordinators have responded.
    pub async fn first_needed_by_others(&self, topic: &TopicImage) -> Option<Vec<(i32, Offset)>> {
        let partitions = (0..)
            .zip(&topic.partitions)
            .map(|(index, _)| (topic.id, index));
        let (claims, reported_shards) = self.collect_claims(partitions.collect()).await;
        // No AMQP queue counts, and the claims of all others count in full.
        let bounds = ClaimBounds {
            amqp_queue_names: Vec::new(),
            groups_from: Offset::ZERO,
            sessions_from: Offset::ZERO,
            retained_scan_from: Offset::ZERO,
        };
        let first_needed = claims.into_iter().filter_map(|((_, index), claims)| {
            Some((
                index,
                needs::needed_offsets(&claims, &bounds).first()?.start,
            ))
        });
        let is_complete = [OFFSETS_TOPIC, SHARE_STATE_TOPIC]
            .iter()
            .all(|topic| self.has_all_shards(&reported_shards, topic));
        is_complete.then(|| first_needed.collect())
    }

    /// Whether `shards` includes every partition of an internal topic.
    fn has_all_shards(&self, shards: &ReportedShards, topic: &str) -> bool {
        let image = self.replicas.node.image();
        let count = image.topic(topic).map_or(0, |topic| topic.partitions.len());
        (0..)
            .take(count)
            .all(|index| shards.contains(&(topic.to_owned(), index)))
    }

    pub(crate) fn forget_topic(&self, topic: TopicId) {
        self.last_reviews.lock().retain(|(id, _), _| *id != topic);
    }

    /// Reviews the partitions that are due, in batches, until the task is aborted. A review asks
    /// all readers (groups, queues and MQTT sessions) for their progress, and deletes the records
    /// that none needs any more.
    pub(crate) async fn run(self: Arc<ClaimCollector>) {
        loop {
            let next_due = self.scheduled_reviews.lock().values().min().copied();
            match next_due {
                Some(next_due) => {
                    _ = timeout_at(next_due, self.review_scheduled.notified()).await;
                }
                None => self.review_scheduled.notified().await,
            }

            let due = Vec::from_iter(
                self.scheduled_reviews
                    .lock()
                    .extract_if(.., |_, deadline| deadline.has_passed()),
            );
            let candidates = due
                .into_iter()
                .filter_map(|(partition, _)| self.prepare_review(partition));
            let started = Deadline::after(Duration::ZERO);
            self.review_partitions(candidates.collect()).await;
            // A review reads the progress of all readers. So the pause grows with its duration,
            // which limits its share of the time.
            sleep((4 * started.elapsed()).clamp(REVIEW_PAUSE_MIN, SHORT_RETRY_DELAY)).await;
        }
    }

    /// Reviews some partitions: asks all nodes which offsets their readers still need (their
    /// claims), and deletes the rest. Schedules another review for a partition whose records are
    /// held back, or if a coordinator that matters to it has not responded.
    async fn review_partitions(self: &Arc<ClaimCollector>, candidates: Vec<ReviewedPartition>) {
        let with_claims = candidates
            .iter()
            .filter(|candidate| candidate.policy.honors_claims());
        let (mut claims, reported_shards) = self
            .collect_claims(
                with_claims
                    .map(|candidate| partition_key(&candidate.partition))
                    .collect(),
            )
            .await;
        let has_all_groups = self.has_all_shards(&reported_shards, OFFSETS_TOPIC);
        let has_all_queues = self.has_all_shards(&reported_shards, SHARE_STATE_TOPIC);
        let has_all_sessions = self.has_all_shards(&reported_shards, SESSIONS_TOPIC);

        let deletions = candidates.into_iter().map(|candidate| {
            let policy = candidate.policy;
            // Deleting is safe only if all coordinators that matter have responded. Consumer groups
            // matter only in the topic of an AMQP queue, and stored queues only in a topic without
            // an explicit retention.
            let is_complete = !policy.honors_claims()
                || ((has_all_groups || !policy.is_queue_storage)
                    && (has_all_queues || policy.has_explicit_retention)
                    && (has_all_sessions || !policy.honors_mqtt_claims()));
            let claims = claims
                .remove(&partition_key(&candidate.partition))
                .unwrap_or_default();
            async move {
                let partition = partition_key(&candidate.partition);
                let retry_delay = if is_complete {
                    self.delete_unneeded(candidate, claims).await
                } else {
                    Some(SHORT_RETRY_DELAY)
                };
                if let Some(retry_delay) = retry_delay {
                    self.schedule_review_after(partition, retry_delay);
                }
            }
        });
        join_all(Vec::from_iter(deletions)).await;
    }

    /// Asks all live nodes for the claims on `partitions`: the offsets that each reader has not
    /// finished. Also returns the coordinator shards that the responses cover, since a missing one
    /// may have further claims.
    async fn collect_claims(
        &self,
        partitions: BTreeSet<PartitionKey>,
    ) -> (BTreeMap<PartitionKey, Claims>, ReportedShards) {
        let node = &self.replicas.node;
        let image = node.image();
        // Without partitions, no node has to be asked.
        let nodes = image
            .brokers()
            .filter(|broker| !broker.fenced && !partitions.is_empty());
        let nodes = Vec::from_iter(nodes.map(|broker| broker.id));
        let config = node.config();
        let mqtt_topics = config
            .mqtt
            .mapping_rules()
            .filter_map(|mapping| Some(image.topic(&mapping.topic)?.id));
        let request = FindClaims {
            partitions,
            mqtt_topics: mqtt_topics.collect(),
        };
        let calls = nodes
            .into_iter()
            .map(|other| node.link().call(other, &request, CLAIMS_TIMEOUT));

        let mut claims = BTreeMap::<PartitionKey, Claims>::new();
        let mut shards = BTreeSet::new();
        for response in join_all(Vec::from_iter(calls)).await.into_iter().flatten() {
            shards.extend(response.shards);
            for (partition, claimant, ranges) in response.claims {
                let ranges = ranges.into_iter().filter(|(start, end)| start < end);
                let claimed = claims
                    .entry(partition)
                    .or_default()
                    .entry(claimant)
                    .or_default();
                claimed.extend(ranges.map(|(start, end)| Offset(start)..Offset(end)));
            }
        }
        (claims, shards)
    }

    /// Deletes the records of a partition that no reader needs. `claims` has the offsets that each
    /// reader has not finished. First moves the log start. Then has all replicas rewrite the sealed
    /// segments that have gaps of unneeded records.
    ///
    /// Returns when to review the partition again, if something holds records back.
    async fn delete_unneeded(
        self: &Arc<ClaimCollector>,
        candidate: ReviewedPartition,
        claims: Claims,
    ) -> Option<Duration> {
        let partition = candidate.partition.clone();
        let policy = candidate.policy;
        let previous_review = self.last_review(&partition, policy);
        if self.replicas.are_deletions_blocked() {
            // A backup is being finished.
            return Some(SHORT_RETRY_DELAY);
        }

        let collector = self.clone();
        let trimming = self
            .replicas
            .cold_reads
            .run(move || collector.trim_log_start(&candidate, claims));
        let Ok(Ok(TrimOutcome {
            needed,
            gaps_end,
            is_held_back,
        })) = trimming.await
        else {
            return Some(if previous_review.is_some() {
                LONG_RETRY_DELAY
            } else {
                SHORT_RETRY_DELAY
            });
        };

        let mut is_done = !is_held_back;
        if let Some(gaps_end) = gaps_end {
            // Records that consumers are working on are no reason to rewrite a segment. So free
            // only the gaps that the previous review has seen too.
            let limit = gaps_end.min(previous_review.map_or(Offset::ZERO, |previous_review| {
                previous_review.needed_tail_start
            }));
            let is_allowed = self.replicas.node.may_apply_retention(&partition);
            is_done &= is_allowed
                && self
                    .replicas
                    .free_records_on_replicas(&partition, policy.epoch, &needed, limit)
                    .await;
            if limit < gaps_end {
                return Some(SHORT_RETRY_DELAY);
            }
        }

        let mut last_reviews = self.last_reviews.lock();
        let review = last_reviews.get_mut(&partition_key(&partition))?;
        // Backs off while the readers make no progress.
        let has_progress = previous_review.is_none_or(|previous_review| {
            previous_review.needed_tail_start != review.needed_tail_start
        });
        review.retry_delay = if has_progress {
            SHORT_RETRY_DELAY
        } else {
            (2 * review.retry_delay).min(LONG_RETRY_DELAY)
        };
        // Retention schedules further reviews of a topic that has one, so stop at the longest
        // delay. The topic of an AMQP queue has none.
        (!is_done && (policy.is_queue_storage || review.retry_delay < LONG_RETRY_DELAY))
            .then_some(review.retry_delay)
    }

    /// Works out which offsets of a partition stay: those that readers have not finished
    /// (`claims`), those that delayed delivery needs, and those that have not expired. Moves the
    /// log start up to the first of them, and remembers the result. Blocks on the disk.
    fn trim_log_start(
        &self,
        candidate: &ReviewedPartition,
        mut claims: Claims,
    ) -> Result<TrimOutcome, OffsetError> {
        let ReviewedPartition {
            partition,
            policy,
            high_watermark,
        } = candidate;
        let log = partition.log()?;
        let queue = self
            .amqp_queue_of(partition)
            .filter(|_| !policy.has_explicit_retention);
        let bounds = self.claim_bounds(candidate, queue.as_deref(), &log)?;

        // An open queue is ahead of its stored progress, which cannot be written on a full disk.
        for level_name in &bounds.amqp_queue_names {
            if let Some(unfinished) = self.queues.unfinished_offsets(level_name, partition) {
                claims.insert(Claimant::Queue(level_name.clone()), unfinished);
            }
        }
        let claimed = needs::needed_offsets(&claims, &bounds);
        let first_needed = first_offset_of(&claimed).min(*high_watermark);

        // The topic of an AMQP queue keeps only what is needed, so all its records count as
        // expired.
        let expired_below = if policy.is_queue_storage {
            *high_watermark
        } else {
            expired_end(partition, &log, *high_watermark)?
        };
        let unexpired = needs::all_offsets_from(expired_below);
        let needed_by_others = &claimed | &unexpired;
        let others_start = first_offset_of(&needed_by_others);
        let needed_by_timers =
            self.delays
                .claimed_offsets(partition, &log, others_start, expired_below);
        let mut needed = &needed_by_others | &needed_by_timers;
        tracing::debug!(partition = ?partition.id(), ?claimed, ?needed, "worked out what stays");
        let start = first_offset_of(&needed);
        let tail_start = needed.last().map_or(expired_below, |range| range.start);

        // The AMQP queue asks for a review when it progresses, and other readers do not. So only
        // those make the partition count as held back.
        claims.retain(|claimant, _| matches!(claimant, Claimant::Queue(name) if bounds.amqp_queue_names.contains(name)));
        let needed_by_amqp_queue = &needs::needed_offsets(&claims, &bounds) | &unexpired;
        let is_held_back = needed != needed_by_amqp_queue;

        // In a later epoch, the offsets may be those of other records.
        if self.claim_policy_of(partition) != *policy || !partition.is_leader() {
            return Err(LogError::Closed.into());
        }
        let retry_delay = self
            .last_review(partition, *policy)
            .map_or(SHORT_RETRY_DELAY, |review| review.retry_delay);
        let review = LastReview {
            policy: *policy,
            first_needed,
            needed_tail_start: tail_start,
            retry_delay,
        };
        self.last_reviews
            .lock()
            .insert(partition_key(partition), review);

        if policy.is_queue_storage {
            delete_records(&self.replicas.node, partition, Some(start), |_| Ok(()))?;
        } else if start > log.log_start() {
            self.replicas
                .apply_retention(partition, &log, || Ok(start))?;
        }
        // Consumers read the uploaded part of the log from the disk while that has it, so it has to
        // stay complete there.
        if let Some(remote) = partition.remote_log().filter(|remote| remote.end > 0) {
            needed.insert(Offset::ZERO..Offset(remote.end));
        }

        let sealed = log.log_start()..tail_start.min(log.active_base_offset());
        let has_gaps =
            start < tail_start && !sealed.is_empty() && needed.gaps(&sealed).next().is_some();
        Ok(TrimOutcome {
            needed,
            gaps_end: has_gaps.then_some(sealed.end),
            is_held_back,
        })
    }

    /// Computes the offset from which the unfinished records (claims) of each kind of reader are
    /// protected from deletion. `Offset::MAX` protects nothing. `queue` is the partition's AMQP
    /// queue.
    ///
    /// Groups are protected for the broker's default retention, and MQTT sessions for their maximum
    /// queueing time. MQTT's search for retained messages has no limit.
    fn claim_bounds(
        &self,
        candidate: &ReviewedPartition,
        queue: Option<&Queue>,
        log: &Log,
    ) -> Result<ClaimBounds, LogError> {
        let ReviewedPartition {
            partition,
            policy,
            high_watermark,
        } = candidate;
        let config = self.replicas.node.config();
        let first_younger_than = |age_ms: Option<u64>| {
            let Some(age_ms) = age_ms else {
                return Ok(Offset::ZERO);
            };
            let cutoff = Timestamp(partition.now().0.saturating_sub_unsigned(age_ms).max(0));
            // Tiered storage has records that are young enough, so nothing is given up.
            let has_young_uploads = partition
                .remote_log()
                .is_some_and(|remote| remote.max_timestamp >= cutoff.0);
            let first = log
                .offset_for_time(cutoff, *high_watermark)?
                .map_or(*high_watermark, |record| record.offset);
            Ok::<_, LogError>(if has_young_uploads {
                Offset::ZERO
            } else {
                first
            })
        };

        let mut bounds = ClaimBounds {
            amqp_queue_names: queue.into_iter().flat_map(progress_names).collect(),
            groups_from: Offset::MAX,
            sessions_from: Offset::MAX,
            retained_scan_from: Offset::ZERO,
        };
        // Groups need protection only in a topic that stores an AMQP queue. Any other topic has a
        // retention of its own.
        if policy.is_queue_storage {
            let defaults = &config.topic_defaults.log;
            let by_size = defaults
                .retention_bytes
                .map_or(Offset::ZERO, |bytes| log.start_offset_retaining(bytes));
            bounds.groups_from = first_younger_than(defaults.retention_ms)?.max(by_size);
        }
        // MQTT cannot store its progress on a full disk, so it gets no more than groups.
        if policy.is_disk_full {
            bounds.sessions_from = bounds.groups_from;
            bounds.retained_scan_from = bounds.groups_from;
        } else if policy.has_mqtt && !policy.has_explicit_retention {
            bounds.sessions_from = first_younger_than(Some(config.mqtt.queued_ms_max))?;
        }
        Ok(bounds)
    }

    fn prepare_review(&self, partition: PartitionKey) -> Option<ReviewedPartition> {
        let partition = self.leader_partition(partition)?;
        let policy = self.claim_policy_of(&partition);
        Some(ReviewedPartition {
            high_watermark: partition.high_watermark(),
            policy,
            partition,
        })
    }

    fn leader_partition(&self, (topic, index): PartitionKey) -> Option<Arc<Partition>> {
        let partition = self
            .replicas
            .topic(TopicRef::Id(topic))
            .ok()?
            .leader_partition(index)
            .ok()?;
        partition.is_leader().then_some(partition)
    }

    /// The result of a partition's last review, unless its policy has changed since.
    fn last_review(&self, partition: &Partition, policy: ClaimPolicy) -> Option<LastReview> {
        self.last_reviews
            .lock()
            .get(&partition_key(partition))
            .copied()
            .filter(|review| review.policy == policy)
    }

    /// The AMQP queue on a partition's topic, unless it is a stream queue, which stores no
    /// progress.
    fn amqp_queue_of(&self, partition: &Partition) -> Option<Arc<Queue>> {
        let image = self.replicas.node.image();
        image
            .topology()
            .queue_of(partition.id().topic_id)
            .filter(|queue| !queue.arguments.is_stream())
            .cloned()
    }

    /// Collects what decides whose unfinished records hold retention back in a partition: its AMQP
    /// queue, whether MQTT stores messages in its topic, its retention settings, and whether the
    /// disk is full.
    fn claim_policy_of(&self, partition: &Partition) -> ClaimPolicy {
        let node = &self.replicas.node;
        let image = node.image();
        let topic = &partition.id().topic;
        let queue = self.amqp_queue_of(partition);
        let config = partition.config();
        let has_retention = config.retention_ms.or(config.retention_bytes).is_some();

        ClaimPolicy {
            epoch: partition.leader_epoch(),
            amqp_queue_id: queue.as_ref().map(|queue| queue.id),
            // The topic was created for the queue, and keeps only the records that are needed.
            is_queue_storage: queue.is_some_and(|queue| queue.owns_topic) && !has_retention,
            has_mqtt: image.topic(SESSIONS_TOPIC).is_some()
                && node
                    .config()
                    .mqtt
                    .mapping_rules()
                    .any(|mapping| mapping.topic == *topic),
            has_explicit_retention: has_retention && has_retention_override(&image, topic),
            is_disk_full: partition.storage().dir.is_full(),
        }
    }
}

/// The offset up to which retention would delete if nobody needed anything.
fn expired_end(partition: &Partition, log: &Log, limit: Offset) -> Result<Offset, LogError> {
    let newest_uploaded = partition
        .remote_log()
        .map_or(Timestamp::NONE, |remote| Timestamp(remote.max_timestamp));
    log.total_retention_end(limit, newest_uploaded)
}

/// Whether the topic overrides `retention.ms` or `retention.bytes` with a limit.
fn has_retention_override(image: &Image, topic: &str) -> bool {
    image
        .config(&ConfigResource::Topic(topic.to_owned()))
        .is_some_and(|overrides| {
            let limits = ["retention.ms", "retention.bytes"]
                .into_iter()
                .filter_map(|key| overrides.get(key));
            limits
                .filter_map(|value| value.trim().parse::<i64>().ok())
                .any(|limit| limit >= 0)
        })
}

fn first_offset_of(offsets: &OffsetSet) -> Offset {
    offsets.first().map_or(Offset::MAX, |range| range.start)
}

fn partition_key(partition: &Partition) -> PartitionKey {
    (partition.id().topic_id, partition.id().index)
}
