//! One partition in one leader epoch: what its leader knows of the source, and what it needs next.

use std::sync::Arc;
use std::time::Duration;

use broker::{Image, Partition, TopicId};
use client::Connection;
use metadata::PartitionAtEpoch;
use metadata::mirrors::{MirrorPhase, MirrorStage, MirrorStep, MirroredPartition, MirroredTopic};
use records::{LeaderEpoch, Offset};

use super::deletions::state::DeletionCheck;
use super::fetch_connections::FetchConnections;
use crate::copy_flags::CopyFlags;
use crate::fetch_group::{FetchGroup, Traffic};
use crate::limits::{CLOCK_SKEW_MS_MAX, DOUBT, RETRY_PAUSE, STILL};
use crate::mirrors::MirrorService;
use crate::progress::Progress;

/// Kafka's default of `delete.retention.ms`.
const DEFAULT_DELETE_RETENTION_MS: i64 = 86_400_000;
/// The time between two checkpoints in the metadata of how current a compacted partition is.
const CHECKPOINT_INTERVAL_MS: std::ops::RangeInclusive<i64> = 2_000..=3_600_000;

pub(super) type PartitionKey = (TopicId, i32);

/// The leader at the source, on the connections and in the epoch in which the logs were compared.
/// If any of these ends, they are compared again.
pub(super) struct FetchCursor {
    pub(super) source_node: i32,
    pub(super) connections: FetchConnections,
    /// Selects the fetch group and its connection. It changes only between two fetches.
    pub(super) traffic: Traffic,
    pub(super) source_epoch: LeaderEpoch,
    /// The offset to ask for. It lies after the log's end if a gap is accepted.
    pub(super) fetch_offset: Offset,
    /// The end of the local log.
    pub(super) log_end: Offset,
    /// The log end before the last append. The followers must reach it before the next append.
    pub(super) required_high_watermark: Offset,
}

impl FetchCursor {
    pub(super) fn connection(&self) -> &Connection {
        self.connections.for_traffic(self.traffic)
    }

    fn fetch_group(&self) -> FetchGroup {
        FetchGroup {
            source_node: self.source_node,
            traffic: self.traffic,
        }
    }
}

/// The bounds of the source's log at one time.
#[derive(Clone, Copy)]
pub(super) struct SourceBounds {
    pub(super) time_ms: i64,
    pub(super) start: Offset,
    pub(super) end: Offset,
}

/// What a partition worker has to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum NextAction {
    Wait,
    /// The followers have to catch up.
    AwaitFollowers,
    VerifyAgainstSource,
    /// The next step of the check that the copy lacks no deletion.
    CheckDeletions,
    /// A fetch together with the other partitions of this group.
    Fetch(FetchGroup),
    /// A change of the partition's mirror state, which goes to the controller.
    SubmitStep(MirrorStep),
    /// The end of a promotion.
    OpenForWrites,
}

/// The state of copying one partition, in one leader epoch of this node.
pub(super) struct PartitionWorker {
    pub(super) mirrors: Arc<MirrorService>,
    pub(super) partition: Arc<Partition>,
    pub(super) leader_epoch: LeaderEpoch,
    /// The topic's and the partition's mirror state in the metadata, as of the last `refresh`.
    pub(super) metadata: Option<(Arc<MirroredTopic>, Arc<MirroredPartition>)>,
    pub(super) cursor: Option<FetchCursor>,
    pub(super) progress: Progress,
    /// The oldest observed bounds of the source whose end the replicas here have not reached.
    pub(super) pending_bounds: Option<SourceBounds>,
    /// Monotonic times: since when the source's end stands still, since when the logs do not match,
    /// and the end of a pause.
    pub(super) source_idle_since: Option<Duration>,
    mismatch_since: Option<Duration>,
    pub(super) paused_until: Duration,
    /// When the copy was last seen without records.
    pub(super) last_empty_ms: i64,
    /// [`MirroredPartition::synced_ms`], unless the log has lost records since.
    checkpoint_ms: i64,
    /// The end of the empty log for which this worker has sent [`MirrorStep::Synced`].
    checkpointed_empty_end: Option<Offset>,
    /// A state change that the worker has yet to submit to the controller.
    pub(super) pending_step: Option<MirrorStep>,
    /// Why the partition has to stop.
    stop_reason: Option<String>,
    /// When the worker last got records. Those that have waited longest come first in a fetch.
    pub(super) last_append_at: Option<Duration>,
    /// Where the source of a topic for repartitioning began, and the monotonic time from which the
    /// copy may begin there too.
    pub(super) pending_trim: Option<(Offset, Duration)>,
    /// Where the source's log began at its last response.
    pub(super) source_start: Offset,
    pub(super) deletion_check: DeletionCheck,
}

impl PartitionWorker {
    /// Creates the worker that mirrors a partition in its current leader epoch. It inherits the
    /// progress of `previous`, this node's worker for an earlier epoch.
    pub(super) fn new(
        mirrors: Arc<MirrorService>,
        partition: Arc<Partition>,
        previous: Option<PartitionWorker>,
    ) -> PartitionWorker {
        let (progress, empty_ms) = previous
            .map(|worker| (worker.progress, worker.last_empty_ms))
            .unwrap_or_default();
        let epoch = partition.leader_epoch();
        PartitionWorker {
            mirrors,
            partition,
            leader_epoch: epoch,
            metadata: Default::default(),
            cursor: Default::default(),
            progress,
            pending_bounds: Default::default(),
            source_idle_since: Default::default(),
            mismatch_since: Default::default(),
            paused_until: Default::default(),
            last_empty_ms: empty_ms,
            checkpoint_ms: 0,
            checkpointed_empty_end: None,
            pending_step: None,
            stop_reason: Default::default(),
            last_append_at: None,
            pending_trim: None,
            source_start: Offset::ZERO,
            deletion_check: DeletionCheck::default(),
        }
    }

    pub(super) fn key(&self) -> PartitionKey {
        (self.partition.id().topic_id, self.partition.id().index)
    }

    pub(super) fn partition_at_epoch(&self) -> PartitionAtEpoch {
        let (topic, partition) = self.key();
        PartitionAtEpoch {
            topic,
            partition,
            leader_epoch: self.leader_epoch.0,
        }
    }

    pub(super) fn is_current(&self) -> bool {
        self.partition.leader_epoch() == self.leader_epoch
            && self.partition.is_mirror()
            && !self.partition.is_stopped()
    }

    pub(super) fn now(&self) -> Duration {
        self.mirrors.node().env.clock.monotonic()
    }

    /// Shows the progress to operators.
    pub(super) fn publish_progress(&self) {
        let is_verified = self
            .cursor
            .as_ref()
            .is_some_and(|cursor| !cursor.connections.is_any_lost());
        let fetch_group = self.cursor.as_ref().map(FetchCursor::fetch_group);
        let progress = Progress {
            is_verified,
            fetch_group,
            ..self.progress.clone()
        };
        self.mirrors.progress.lock().insert(self.key(), progress);
    }

    /// Records a failure that begins now. After a pause, the worker starts again by comparing its
    /// log with the source's.
    pub(super) fn fail(&mut self, problem: impl Into<String>) {
        self.fail_since(self.mirrors.internal_client.now_ms(), problem);
    }

    /// Records the failure of an attempt that began at `began_ms`. After a pause, the worker starts
    /// again by comparing its log with the source's.
    pub(super) fn fail_since(&mut self, began_ms: i64, problem: impl Into<String>) {
        self.paused_until = self.now() + RETRY_PAUSE;
        self.cursor = None;
        self.source_idle_since = None;
        self.progress.problem = Some(problem.into());
        self.progress.failing_since_ms.get_or_insert(began_ms);
        self.publish_progress();
    }

    /// Records that the local log does not match the source's. A node of the source may only be
    /// behind, so the partition is stopped only if mismatches go on for [`DOUBT`].
    pub(super) fn record_mismatch(&mut self, reason: String) {
        let now = self.now();
        self.fail(&reason);
        let mismatch_since = *self.mismatch_since.get_or_insert(now);
        if now >= mismatch_since + DOUBT {
            self.stop_reason = Some(reason);
            self.paused_until = now;
        }
    }

    /// Clears any mismatch and the reported problem, after a response of the source that matches
    /// the local log. A failing check for missed tombstones keeps its problem.
    pub(super) fn record_success(&mut self) {
        self.mismatch_since = None;
        self.stop_reason = None;
        if !self.deletion_check.is_failing {
            self.progress.problem = None;
            self.progress.failing_since_ms = None;
        }
    }

    /// A setting of the topic at the source.
    fn source_config(&self, key: &str) -> Option<&str> {
        let (topic, _) = self.metadata.as_ref()?;
        topic.settings.get(key).map(String::as_str)
    }

    /// How long the source keeps tombstones and markers. `None` if it does not compact the topic.
    pub(super) fn source_delete_retention_ms(&self) -> Option<i64> {
        let is_compacted = match self.source_config("cleanup.policy") {
            Some(policy) => policy.contains("compact"),
            None => self.partition.config().cleanup.compact,
        };
        is_compacted.then(|| {
            self.source_config("delete.retention.ms")
                .and_then(|value| value.parse().ok())
                .unwrap_or(DEFAULT_DELETE_RETENTION_MS)
        })
    }

    /// Kafka Streams gives a topic for repartitioning no retention, and deletes what it has read of
    /// it.
    pub(super) fn is_repartition_topic(&self) -> bool {
        self.partition.id().topic.ends_with("-repartition")
            && self.source_config("retention.ms") == Some("-1")
    }

    /// Whether the copy may leave out what the source has deleted.
    pub(super) fn can_skip_gaps(&self) -> bool {
        self.metadata
            .as_ref()
            .is_some_and(|(_, state)| state.phase == MirrorPhase::Skipping)
            || self.is_repartition_topic()
    }

    pub(super) fn flags(&self) -> CopyFlags {
        self.metadata
            .as_ref()
            .map(|(_, partition)| CopyFlags::decode(partition))
            .unwrap_or_default()
    }

    /// Whether retention explains that the source has deleted a record with this timestamp before
    /// it was mirrored. That is only accepted during the partition's initial copy.
    ///
    /// The local retention must also be short enough to delete the record, by size or by age.
    pub(super) fn is_explained_by_retention(&self, timestamp_ms: i64) -> bool {
        let local_config = self.partition.config();
        let both_delete = local_config.cleanup.delete
            && self
                .source_config("cleanup.policy")
                .is_some_and(|policy| policy.contains("delete"));

        let source_limit = |key| {
            self.source_config(key)
                .and_then(|value| value.parse::<u64>().ok())
        };
        let is_by_size = source_limit("retention.bytes")
            .zip(local_config.retention_bytes)
            .is_some_and(|(source, local)| local <= source);
        let is_by_age = source_limit("retention.ms")
            .zip(local_config.retention_ms)
            .is_some_and(|(source, local)| {
                let retention_ms = source.max(local);
                // Allow for the source's clock being ahead by a tenth of the retention.
                let age_min_ms = retention_ms - (retention_ms / 10).min(CLOCK_SKEW_MS_MAX);
                timestamp_ms
                    <= self
                        .mirrors
                        .internal_client
                        .now_ms()
                        .saturating_sub_unsigned(age_min_ms)
            });
        self.flags().is_initial_copy && both_delete && (is_by_size || is_by_age)
    }

    /// The latest time at which the copy is known to have had every tombstone of the source.
    pub(super) fn synced_ms(&self) -> i64 {
        self.progress
            .synced_ms
            .unwrap_or(0)
            .max(self.last_empty_ms)
            .max(self.checkpoint_ms)
    }

    /// Reloads the partition's mirror state from the metadata image, and updates when the copy was
    /// last in sync.
    ///
    /// `pending_bounds` has the source's end offset at an earlier fetch. Once the local high
    /// watermark reaches that offset, the copy has all that the source had at that time.
    pub(super) fn refresh(&mut self, image: &Image) {
        let topic = image.topic_by_id(self.key().0);
        let current_partition = topic
            .and_then(|topic| topic.partition(self.key().1))
            .filter(|partition| partition.leader_epoch == self.leader_epoch);
        let metadata = topic
            .and_then(|topic| topic.mirror.clone())
            .zip(current_partition.and_then(|partition| partition.mirror.clone()));

        let new_phase = metadata.as_ref().map(|(_, state)| &state.phase);
        let old_phase = self.metadata.as_ref().map(|(_, state)| &state.phase);
        if new_phase != old_phase {
            // An operator may have resumed the partition before this worker has seen it stopped.
            self.mismatch_since = None;
            self.stop_reason = None;
            self.deletion_check = DeletionCheck::default();
        }

        self.metadata = metadata;
        // The stored sync time is void if the log may have lost records since.
        let checkpoint = current_partition.and_then(|current_partition| {
            current_partition.mirror.as_ref().filter(|state| {
                !current_partition
                    .election_state
                    .may_be_truncated_after(LeaderEpoch(state.synced_epoch))
            })
        });
        self.checkpoint_ms = checkpoint.map_or(0, |state| state.synced_ms);

        let end = self.partition.high_watermark();
        // After a gap at the end, the copy has all records although its log is shorter.
        let has_all = |bounds: &SourceBounds| {
            end >= bounds.end
                || self.cursor.as_ref().is_some_and(|cursor| {
                    cursor.fetch_offset >= bounds.end && end >= cursor.log_end
                })
        };

        if let Some(bounds) = self.pending_bounds.filter(has_all) {
            self.pending_bounds = None;
            self.progress.synced_ms = Some(bounds.time_ms);
            self.partition.set_mirror_source_start(bounds.start);
            self.publish_progress();
        }
    }

    /// Decides what the worker of a mirrored partition does next, from the partition's phase, the
    /// mirror's `stage` and the progress of the copy. A step is a change of the partition's state
    /// that goes to the controller.
    ///
    /// A promotion first seals each partition, which ends its copying, and then opens it for
    /// writes.
    pub(super) fn next_action(&mut self, stage: MirrorStage, now: Duration) -> NextAction {
        if now < self.paused_until {
            return NextAction::Wait;
        }
        let Some((_, state)) = self.metadata.clone() else {
            return NextAction::Wait;
        };
        if let Some(step) = &self.pending_step {
            return NextAction::SubmitStep(step.clone());
        }

        let high_watermark = self.partition.high_watermark();
        match (&state.phase, stage) {
            (MirrorPhase::Open(_), _) => return NextAction::Wait,
            (MirrorPhase::Cutting(_), _) => {
                // As the straggler, a leader commits records before it has stored them.
                let end = self.partition.stored_end().max(high_watermark);
                if self.partition.log_start() == end {
                    self.last_empty_ms = self.mirrors.internal_client.now_ms();
                }
                return NextAction::SubmitStep(MirrorStep::Truncated(end.0));
            }
            // The log has lost records since it was sealed, so it has to copy again.
            (MirrorPhase::Sealed(seal), _)
                if self.partition.is_high_watermark_current() && high_watermark.0 < seal.end =>
            {
                return NextAction::SubmitStep(MirrorStep::Unseal);
            }
            (_, MirrorStage::Opening) => return NextAction::OpenForWrites,
            (MirrorPhase::Sealed(_) | MirrorPhase::Stopped(_), _)
            | (_, MirrorStage::Paused | MirrorStage::Promoted) => {
                self.mismatch_since = None;
                self.stop_reason = None;
                if self.cursor.take().is_some() {
                    self.publish_progress();
                }
                return NextAction::Wait;
            }
            (
                MirrorPhase::Copying | MirrorPhase::Skipping,
                MirrorStage::Copying | MirrorStage::Promoting,
            ) => {}
        }

        if let Some(reason) = &self.stop_reason {
            return NextAction::SubmitStep(MirrorStep::Stop(reason.clone()));
        }
        let Some(cursor) = self
            .cursor
            .as_ref()
            .filter(|cursor| !cursor.connections.is_any_lost())
        else {
            return NextAction::VerifyAgainstSource;
        };

        let is_overdue = |retention_ms: i64, synced_ms: i64| {
            synced_ms - self.checkpoint_ms
                >= (retention_ms / 4).clamp(
                    *CHECKPOINT_INTERVAL_MS.start(),
                    *CHECKPOINT_INTERVAL_MS.end(),
                )
        };
        let synced_ms = self.synced_ms();
        let has_all = self
            .progress
            .source_end
            .is_some_and(|source_end| cursor.fetch_offset.0 >= source_end);
        let has_skipped =
            state.phase == MirrorPhase::Skipping && has_all && self.pending_bounds.is_none();
        let has_caught_up = self.progress.synced_ms.is_some();
        let flags = if state.phase == MirrorPhase::Copying {
            self.flags()
        } else {
            CopyFlags::default()
        };
        let is_new = state.phase == MirrorPhase::Copying
            && state.synced_ms == 0
            && cursor.log_end.0 <= state.start;

        // The first sync time that is stored ends the initial copy. From then on, the partition
        // skips nothing by itself.
        let is_checkpoint_due = if flags.is_initial_copy || is_new {
            has_caught_up
        } else {
            self.source_delete_retention_ms()
                .is_some_and(|retention_ms| is_overdue(retention_ms, synced_ms))
        };

        // An empty log has no batch to compare, so the next comparison needs the time of the last
        // sync.
        let is_emptied = high_watermark.0 > state.start
            && self.partition.log_start() == high_watermark
            && self.checkpointed_empty_end != Some(high_watermark)
            && has_caught_up;
        match cursor {
            _ if high_watermark < cursor.required_high_watermark => NextAction::AwaitFollowers,
            _ if is_new && !has_caught_up => NextAction::SubmitStep(
                CopyFlags {
                    is_initial_copy: true,
                    needs_deletion_check: false,
                }
                .to_step(),
            ),
            _ if flags.needs_deletion_check
                && has_all
                && has_caught_up
                && self.deletion_check.is_due(now) =>
            {
                NextAction::CheckDeletions
            }
            _ if flags.needs_deletion_check => NextAction::Fetch(cursor.fetch_group()),
            _ if is_emptied && state.phase == MirrorPhase::Copying => {
                self.checkpointed_empty_end = Some(high_watermark);
                NextAction::SubmitStep(MirrorStep::Synced(synced_ms))
            }
            _ if has_skipped || (state.phase == MirrorPhase::Copying && is_checkpoint_due) => {
                NextAction::SubmitStep(MirrorStep::Synced(synced_ms))
            }
            _ if stage == MirrorStage::Promoting
                && high_watermark == cursor.log_end
                && self
                    .source_idle_since
                    .is_some_and(|since| now >= since + STILL) =>
            {
                NextAction::SubmitStep(MirrorStep::Seal(
                    high_watermark.0,
                    cursor.fetch_offset.0,
                    cursor.source_epoch.0,
                ))
            }
            _ => NextAction::Fetch(cursor.fetch_group()),
        }
    }
}
