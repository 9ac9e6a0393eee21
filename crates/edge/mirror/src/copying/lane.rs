//! One partition in one leader epoch: what its leader knows of the source, and what it needs next.

use std::sync::Arc;
use std::time::Duration;

use broker::{Image, Partition, TopicId};
use client::Connection;
use metadata::PartitionAtEpoch;
use metadata::mirrors::{MirroredPartition, MirroredTopic, Phase, Stage, Step};
use records::{LeaderEpoch, Offset};

use super::deletions::state::DeletionCheck;
use crate::limits::{CLOCK_SKEW_MS_MAX, DOUBT, RETRY_PAUSE, STILL};
use crate::marks::Marks;
use crate::mirrors::Mirrors;
use crate::progress::Progress;

/// Kafka's default of `delete.retention.ms`.
const TOMBSTONES_MS: i64 = 86_400_000;
/// The pause between two notes in the metadata of how current a compacted partition is.
const NOTE_MS: std::ops::RangeInclusive<i64> = 2_000..=3_600_000;

pub(super) type Key = (TopicId, i32);

/// The leader at the source, on the connection and in the epoch in which the logs were compared. If either ends, they are compared again.
pub(super) struct Route {
    pub(super) node: i32,
    pub(super) connection: Connection,
    pub(super) epoch: LeaderEpoch,
    /// The offset to ask for. It lies after the log's end if a gap is accepted.
    pub(super) next: Offset,
    /// `end` is the end of the log, and `awaited` its end before the last append. The followers must reach `awaited` before the next
    /// append.
    pub(super) end: Offset,
    pub(super) awaited: Offset,
}

/// The bounds of the source's log at one time.
#[derive(Clone, Copy)]
pub(super) struct SourceBounds {
    pub(super) time_ms: i64,
    pub(super) start: Offset,
    pub(super) end: Offset,
}

/// What a lane has to do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Need {
    Nothing,
    /// The followers have to catch up.
    Followers,
    Comparison,
    /// The next step of the check that the copy lacks no deletion.
    DeletionCheck,
    /// A fetch from this node of the source.
    Fetch(i32),
    /// A step in the metadata.
    Step(Step),
    /// The end of a promotion.
    Opening,
}

/// The state of copying one partition, in one leader epoch of this node.
pub(super) struct Lane {
    pub(super) mirrors: Arc<Mirrors>,
    pub(super) partition: Arc<Partition>,
    pub(super) epoch: LeaderEpoch,
    /// The topic's and the partition's mirror state in the metadata, as of the last `look_at`.
    pub(super) known: Option<(Arc<MirroredTopic>, Arc<MirroredPartition>)>,
    pub(super) route: Option<Route>,
    pub(super) progress: Progress,
    /// The oldest observed bounds of the source whose end the replicas here have not reached.
    pub(super) mark: Option<SourceBounds>,
    /// Monotonic times: since when the source's end stands still, since when the logs do not match, and the end of a pause.
    pub(super) still_since: Option<Duration>,
    doubted_since: Option<Duration>,
    pub(super) paused_until: Duration,
    /// When the copy was last seen without records.
    pub(super) empty_ms: i64,
    /// [`MirroredPartition::synced_ms`], unless the log has lost records since.
    noted_ms: i64,
    /// The end of the empty log for which this lane has sent [`Step::Synced`].
    noted_empty: Option<Offset>,
    /// A metadata step that the lane has yet to submit.
    pub(super) step: Option<Step>,
    /// Why the partition has to stop.
    verdict: Option<String>,
    /// When the lane last got records. The lanes that have waited longest come first in a fetch.
    pub(super) served_at: Duration,
    /// Where the source of a topic for repartitioning began, and the monotonic time from which the copy may begin there too.
    pub(super) trim: Option<(Offset, Duration)>,
    /// Where the source's log began at its last answer.
    pub(super) source_start: Offset,
    pub(super) deletions: DeletionCheck,
}

impl Lane {
    /// Creates the lane for the partition's current leader epoch. It inherits the progress of `earlier`, this node's previous lane.
    pub(super) fn new(
        mirrors: Arc<Mirrors>,
        partition: Arc<Partition>,
        earlier: Option<Lane>,
    ) -> Lane {
        let (progress, empty_ms) = earlier.map(|it| (it.progress, it.empty_ms)).unwrap_or_default();
        let epoch = partition.leader_epoch();
        Lane {
            mirrors,
            partition,
            epoch,
            known: Default::default(),
            route: Default::default(),
            progress,
            mark: Default::default(),
            still_since: Default::default(),
            doubted_since: Default::default(),
            paused_until: Default::default(),
            empty_ms,
            noted_ms: 0,
            noted_empty: None,
            step: None,
            verdict: Default::default(),
            served_at: Default::default(),
            trim: None,
            source_start: Offset::ZERO,
            deletions: DeletionCheck::default(),
        }
    }

    pub(super) fn key(&self) -> Key {
        (self.partition.id().topic_id, self.partition.id().index)
    }

    pub(super) fn led(&self) -> PartitionAtEpoch {
        let (topic, partition) = self.key();
        PartitionAtEpoch { topic, partition, leader_epoch: self.epoch.0 }
    }

    pub(super) fn is_current(&self) -> bool {
        self.partition.leader_epoch() == self.epoch
            && self.partition.is_mirror()
            && !self.partition.is_retired()
    }

    pub(super) fn now(&self) -> Duration {
        self.mirrors.node().env.clock.monotonic()
    }

    /// Shows the progress to operators.
    pub(super) fn publish(&self) {
        let is_compared = self.route.as_ref().is_some_and(|it| !it.connection.is_lost());
        let source_node = self.route.as_ref().map(|it| it.node);
        let progress = Progress { is_compared, source_node, ..self.progress.clone() };
        self.mirrors.progress.lock().insert(self.key(), progress);
    }

    /// Records a failure that begins now. The lane starts again with a comparison, after a pause.
    pub(super) fn fail(&mut self, problem: impl Into<String>) {
        self.fail_since(self.mirrors.remote.now_ms(), problem);
    }

    /// Records the failure of an attempt that began at `began_ms`. The lane begins again with a comparison, after a pause.
    pub(super) fn fail_since(&mut self, began_ms: i64, problem: impl Into<String>) {
        self.paused_until = self.now() + RETRY_PAUSE;
        self.route = None;
        self.still_since = None;
        self.progress.problem = Some(problem.into());
        self.progress.failing_ms.get_or_insert(began_ms);
        self.publish();
    }

    /// Records a failure, and stops the partition if such failures go on for [`DOUBT`].
    pub(super) fn doubt(&mut self, reason: String) {
        let now = self.now();
        self.fail(&reason);
        if now >= *self.doubted_since.get_or_insert(now) + DOUBT {
            self.verdict = Some(reason);
            self.paused_until = now;
        }
    }

    /// Clears the lane's doubts and its problem, after the source has given an answer that matches the copy.
    pub(super) fn trust(&mut self) {
        self.doubted_since = None;
        self.verdict = None;
        if !self.deletions.is_failing {
            self.progress.problem = None;
            self.progress.failing_ms = None;
        }
    }

    /// A setting of the topic at the source.
    fn setting(&self, key: &str) -> Option<&str> {
        self.known.as_ref()?.0.settings.get(key).map(String::as_str)
    }

    /// How long the source keeps tombstones and markers. `None` if it does not compact the topic.
    pub(super) fn tombstones_ms(&self) -> Option<i64> {
        let is_compacted = match self.setting("cleanup.policy") {
            Some(policy) => policy.contains("compact"),
            None => self.partition.config().cleanup.compact,
        };
        is_compacted.then(|| {
            self.setting("delete.retention.ms")
                .and_then(|it| it.parse().ok())
                .unwrap_or(TOMBSTONES_MS)
        })
    }

    /// Kafka Streams gives a topic for repartitioning no retention, and deletes what it has read of it.
    pub(super) fn is_repartition(&self) -> bool {
        self.partition.id().topic.ends_with("-repartition")
            && self.setting("retention.ms") == Some("-1")
    }

    /// Whether the copy may leave out what the source has deleted.
    pub(super) fn may_skip(&self) -> bool {
        self.known.as_ref().is_some_and(|it| it.1.phase == Phase::Skipping) || self.is_repartition()
    }

    pub(super) fn marks(&self) -> Marks {
        self.known.as_ref().map(|(_, partition)| Marks::of(partition)).unwrap_or_default()
    }

    /// Whether retention explains that the source has deleted a record of a first copy with this timestamp.
    ///
    /// The retention here has to be as short, so that it would delete the record too.
    pub(super) fn has_expired(&self, timestamp_ms: i64) -> bool {
        let own = self.partition.config();
        let both_delete = own.cleanup.delete
            && self.setting("cleanup.policy").is_some_and(|it| it.contains("delete"));

        let theirs = |key| self.setting(key).and_then(|value| value.parse::<u64>().ok());
        let is_by_size = theirs("retention.bytes")
            .zip(own.retention_bytes)
            .is_some_and(|(theirs, own)| own <= theirs);
        let is_by_age =
            theirs("retention.ms").zip(own.retention_ms).is_some_and(|(theirs, own)| {
                let kept_ms = theirs.max(own);
                let age_min_ms = kept_ms - (kept_ms / 10).min(CLOCK_SKEW_MS_MAX);
                timestamp_ms <= self.mirrors.remote.now_ms().saturating_sub_unsigned(age_min_ms)
            });
        self.marks().is_first_copy && both_delete && (is_by_size || is_by_age)
    }

    /// The latest time at which the copy is known to have had every tombstone of the source.
    pub(super) fn synced_ms(&self) -> i64 {
        self.progress.synced_ms.unwrap_or(0).max(self.empty_ms).max(self.noted_ms)
    }

    /// Refreshes the lane from the metadata, and advances its sync time if the replicas have reached the source's observed end.
    pub(super) fn look_at(&mut self, image: &Image) {
        let topic = image.topic_by_id(self.key().0);
        let own = topic
            .and_then(|it| it.partition(self.key().1))
            .filter(|it| it.leader_epoch == self.epoch);
        let known =
            topic.and_then(|it| it.mirror.clone()).zip(own.and_then(|it| it.mirror.clone()));

        if known.as_ref().map(|it| &it.1.phase) != self.known.as_ref().map(|it| &it.1.phase) {
            // An operator may have resumed the partition before this lane has seen it stopped.
            self.doubted_since = None;
            self.verdict = None;
            self.deletions = DeletionCheck::default();
        }

        self.known = known;
        let noted = own.and_then(|own| {
            own.mirror
                .as_ref()
                .filter(|it| !own.safety.may_be_cut_after(LeaderEpoch(it.synced_epoch)))
        });
        self.noted_ms = noted.map_or(0, |it| it.synced_ms);

        let end = self.partition.high_watermark();
        // After a gap at the end, the copy has all records although its log is shorter.
        let has_all = |mark: &SourceBounds| {
            end >= mark.end
                || self.route.as_ref().is_some_and(|it| it.next >= mark.end && end >= it.end)
        };

        if let Some(mark) = self.mark.filter(has_all) {
            self.mark = None;
            self.progress.synced_ms = Some(mark.time_ms);
            self.partition.set_source_start(mark.start);
            self.publish();
        }
    }

    /// Decides what the lane has to do next, from the partition's phase, the mirror's `stage` and the progress of the copy.
    pub(super) fn need(&mut self, stage: Stage, now: Duration) -> Need {
        if now < self.paused_until {
            return Need::Nothing;
        }
        let Some((_, known)) = self.known.clone() else { return Need::Nothing };
        if let Some(step) = &self.step {
            return Need::Step(step.clone());
        }

        let end = self.partition.high_watermark();
        match (&known.phase, stage) {
            (Phase::Open(_), _) => return Need::Nothing,
            (Phase::Cutting(_), _) => {
                let end = self.partition.own_end();
                if self.partition.log_start() == end {
                    self.empty_ms = self.mirrors.remote.now_ms();
                }
                return Need::Step(Step::Cut(end.0));
            }
            (Phase::Sealed(seal), _)
                if self.partition.knows_high_watermark() && end.0 < seal.end =>
            {
                return Need::Step(Step::Unseal);
            }
            (_, Stage::Opening) => return Need::Opening,
            (Phase::Sealed(_) | Phase::Stopped(_), _) | (_, Stage::Paused | Stage::Promoted) => {
                self.doubted_since = None;
                self.verdict = None;
                if self.route.take().is_some() {
                    self.publish();
                }
                return Need::Nothing;
            }
            (Phase::Copying | Phase::Skipping, Stage::Copying | Stage::Promoting) => {}
        }

        if let Some(reason) = &self.verdict {
            return Need::Step(Step::Stop(reason.clone()));
        }
        let Some(route) = self.route.as_ref().filter(|it| !it.connection.is_lost()) else {
            return Need::Comparison;
        };

        let is_overdue = |kept: i64, synced: i64| {
            synced - self.noted_ms >= (kept / 4).clamp(*NOTE_MS.start(), *NOTE_MS.end())
        };
        let synced = self.synced_ms();
        let has_all = self.progress.source_end.is_some_and(|it| route.next.0 >= it);
        let has_skipped = known.phase == Phase::Skipping && has_all && self.mark.is_none();
        let has_caught_up = self.progress.synced_ms.is_some();
        let marks = if known.phase == Phase::Copying { self.marks() } else { Marks::default() };
        let is_new =
            known.phase == Phase::Copying && known.synced_ms == 0 && route.end.0 <= known.start;

        // The first sync time that is stored ends the first copy. From then on, the partition skips nothing by itself.
        let is_due = if marks.is_first_copy || is_new {
            has_caught_up
        } else {
            self.tombstones_ms().is_some_and(|kept| is_overdue(kept, synced))
        };

        // An empty log has no batch to compare, so the next comparison needs the time of the last sync.
        let is_emptied = end.0 > known.start
            && self.partition.log_start() == end
            && self.noted_empty != Some(end)
            && has_caught_up;
        match route {
            _ if end < route.awaited => Need::Followers,
            _ if is_new && !has_caught_up => {
                Need::Step(Marks { is_first_copy: true, is_unchecked: false }.step())
            }
            _ if marks.is_unchecked && has_all && has_caught_up && self.deletions.is_due(now) => {
                Need::DeletionCheck
            }
            _ if marks.is_unchecked => Need::Fetch(route.node),
            _ if is_emptied && known.phase == Phase::Copying => {
                self.noted_empty = Some(end);
                Need::Step(Step::Synced(synced))
            }
            _ if has_skipped || (known.phase == Phase::Copying && is_due) => {
                Need::Step(Step::Synced(synced))
            }
            _ if stage == Stage::Promoting
                && end == route.end
                && self.still_since.is_some_and(|it| now >= it + STILL) =>
            {
                Need::Step(Step::Seal(end.0, route.next.0, route.epoch.0))
            }
            _ => Need::Fetch(route.node),
        }
    }
}
