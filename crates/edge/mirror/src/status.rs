//! What operators see of mirrors: the metadata, with what the leaders and the controller's node
//! know.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use broker::{Image, TopicId, TopicImage, TopicRef};
use futures_util::future::{BoxFuture, join_all};
use gateway::Result;
use gateway::link::{self};
use insight::{Inspect, Inspector, ReaderBacklog, RequiredPermission};
use metadata::mirrors::{Choice, Mirror, MirrorPhase, MirrorStage, MirroredPartition};
use serde::{Deserialize, Serialize};

use crate::copy_flags::CopyFlags;
use crate::following::settings;
use crate::mirrors::MirrorService;
use crate::progress::Progress;

/// A node that answers later is left out.
const REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// Health names a mirror whose attempts have failed for so long. An election at the source ends
/// sooner.
const STALLED_MS: i64 = 15_000;

/// One mirror.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    /// Its name.
    pub name: String,
    /// The name of the file with the source's address.
    pub source: String,
    /// The stage of the mirror.
    pub stage: MirrorStage,
    /// What it copies.
    pub choice: Choice,
    /// Problems with mirroring, other than the problems of single partitions.
    pub problems: Vec<String>,
    /// By topic and number.
    pub partitions: Vec<PartitionStatus>,
}

/// One partition of a mirror.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(
    feature = "http",
    derive(schemars::JsonSchema),
    schemars(rename = "MirrorPartition")
)]
pub struct PartitionStatus {
    /// The topic.
    pub topic: String,
    /// The partition number.
    pub partition: i32,
    /// `copying`, `waiting`, `paused`, `stopped`, `sealed` or `promoted`.
    pub state: String,
    /// The offset after the last copied record. It is unknown if the leader does not answer.
    pub end: Option<i64>,
    /// How many offsets the source was ahead at its last response.
    pub lag: Option<i64>,
    /// For how many seconds the source may have received records that are not mirrored yet.
    pub lag_seconds: Option<i64>,
    /// Whether a transaction is open in the mirror topic or at the source.
    pub open_transaction: bool,
    /// Whether the mirror of a compacted partition was far behind, and has not yet passed its check for missed deletions.
    #[serde(default)]
    pub may_lack_deletions: bool,
    /// Why the partition is waiting or has stopped.
    pub reason: Option<String>,
}

/// Asks a node what it knows of a mirror.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct ReportRequest(String);

#[derive(Default, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    partitions: Vec<((TopicId, i32), LeaderReport)>,
    problems: Vec<String>,
}

/// A partition at its leader.
#[derive(Serialize, Deserialize)]
struct LeaderReport {
    end: i64,
    progress: Progress,
}

link::request!(ReportRequest, "mirrors.report", Read, Background => gateway::Result<NodeReport>);

/// Handles a [`ReportRequest`] from another node: the progress of the mirror's partitions that this
/// node leads, and the problems that this node has seen.
pub(crate) async fn handle_report_request(
    mirrors: Arc<MirrorService>,
    ReportRequest(name): ReportRequest,
) -> Result<NodeReport> {
    let image = mirrors.node().image();
    let mut node_report = NodeReport::default();
    for topic in image.topics_of_mirror(&name) {
        node_report.partitions.extend(
            mirrors
                .leader_reports(topic)
                .into_iter()
                .map(|(index, report)| ((topic.id, index), report)),
        );
    }

    let problems = mirrors.problems.lock();
    let of_mirror = problems.iter().filter(|((mirror, _), _)| *mirror == name);
    node_report
        .problems
        .extend(of_mirror.flat_map(|(_, problems)| problems.messages.iter().cloned()));
    Ok(node_report)
}

impl MirrorService {
    /// Whether a failure that began at `since_ms` has lasted long enough for the health check to
    /// report it.
    fn has_lasted(&self, since_ms: Option<i64>) -> bool {
        since_ms.is_some_and(|since_ms| self.internal_client.now_ms() - since_ms >= STALLED_MS)
    }

    /// The index and the progress of each partition of a topic that this node leads and mirrors.
    fn leader_reports(&self, topic: &TopicImage) -> Vec<(i32, LeaderReport)> {
        let Ok(local_topic) = self.internal_client.replicas.topic(TopicRef::Id(topic.id)) else {
            return Vec::new();
        };

        let name = topic
            .mirror
            .as_ref()
            .map_or("", |mirrored| &mirrored.mirror);
        let reports = local_topic
            .local_partitions()
            .into_iter()
            .filter(|replica| replica.is_mirror())
            .map(|replica| {
                let index = replica.id().index;
                let end = replica.high_watermark();
                let mut progress = self.progress_of(name, topic.id, index);
                progress.has_open_transaction |= replica.last_stable_offset() < end;
                (
                    index,
                    LeaderReport {
                        end: end.0,
                        progress,
                    },
                )
            });
        reports.collect()
    }

    /// The partitions of a mirror whose leaders have verified that the local log matches the
    /// source's.
    pub(crate) async fn verified_partitions(
        &self,
        image: &Image,
        name: &str,
    ) -> HashSet<(TopicId, i32)> {
        let (by_partition, _) = self.collect_reports(image, name).await;
        let verified = by_partition
            .into_iter()
            .filter(|(_, report)| report.progress.is_verified);
        verified.map(|(partition, _)| partition).collect()
    }

    /// Asks all live nodes about the mirror `name`. Returns the leaders' reports by partition, and
    /// the distinct problems. Nodes that do not respond are left out.
    #[env::boxed]
    async fn collect_reports(
        &self,
        image: &Image,
        name: &str,
    ) -> (HashMap<(TopicId, i32), LeaderReport>, Vec<String>) {
        let request = ReportRequest(name.to_owned());
        let requests = image
            .brokers()
            .filter(|broker| !broker.fenced)
            .map(|broker| {
                self.internal_client
                    .router
                    .call_node(broker.id, &request, REPORT_TIMEOUT)
            });
        let mut by_partition = HashMap::new();
        let mut problems = Vec::new();
        for report in join_all(Vec::from_iter(requests))
            .await
            .into_iter()
            .flatten()
        {
            by_partition.extend(report.partitions);
            problems.extend(report.problems);
        }

        problems.sort_unstable();
        problems.dedup();
        (by_partition, problems)
    }

    /// Builds the status of a mirror from the metadata and the reports of all nodes. `None` if
    /// there is no such mirror.
    pub(crate) async fn status(&self, image: &Image, name: &str) -> Option<Status> {
        let mirror = image.mirror(name)?;
        let (mut leader_reports, mut problems) = self.collect_reports(image, name).await;
        problems.extend(restore_advice(mirror));
        if mirror.stage == MirrorStage::Copying {
            problems.extend(
                image
                    .topics_of_mirror(name)
                    .flat_map(|topic| settings::describe_waiting_changes(topic)),
            );
            problems.sort_unstable();
            problems.dedup();
        }

        let now_ms = self.internal_client.now_ms();
        let mut partitions = Vec::new();
        for topic in image.topics_of_mirror(name) {
            partitions.extend(topic.mirrored_partitions().map(|(id, state)| {
                let report = leader_reports.remove(&(id.topic, id.partition));
                partition_status(
                    &topic.name,
                    id.partition,
                    mirror.stage,
                    state,
                    report,
                    now_ms,
                )
            }));
        }
        let source = mirror.source.clone();
        let choice = mirror.choice.clone();
        Some(Status {
            name: name.to_owned(),
            source,
            stage: mirror.stage,
            choice,
            problems,
            partitions,
        })
    }
}

/// What a person can do about a mirror that `walser backup restore` has not finished to fill.
pub(crate) fn restore_advice(mirror: &Mirror) -> Option<String> {
    (mirror.is_restore() && mirror.stage == MirrorStage::Paused).then(|| {
        format!(
            "This is an unfinished restore. If its command has ended, 'walser backup restore URL {}' goes on with it. To give it up, delete its topics and then this mirror.",
            mirror.cluster_id
        )
    })
}

/// Builds the status of one mirrored partition from its metadata and its leader's `report`, which
/// is `None` if the leader did not respond.
fn partition_status(
    topic: &str,
    partition: i32,
    stage: MirrorStage,
    mirrored: &MirroredPartition,
    report: Option<LeaderReport>,
    now_ms: i64,
) -> PartitionStatus {
    let (end, progress) = match report {
        Some(LeaderReport { end, progress }) => (Some(end), progress),
        None => (
            None,
            Progress {
                problem: Some("its leader here does not answer".to_owned()),
                ..Progress::default()
            },
        ),
    };
    let status = |state: &str, reason| PartitionStatus {
        topic: topic.to_owned(),
        partition,
        state: state.to_owned(),
        end,
        // Without responses from the source, a lag of zero may be out of date.
        lag: end
            .and_then(|end| progress.lag(end))
            .filter(|lag| *lag > 0 || ["copying", "sealed"].contains(&state)),
        lag_seconds: progress
            .complete_until()
            .map(|complete_ms| now_ms.saturating_sub(complete_ms).max(0) / 1_000),
        open_transaction: progress.has_open_transaction,
        may_lack_deletions: CopyFlags::decode(mirrored).needs_deletion_check,
        reason,
    };
    match &mirrored.phase {
        MirrorPhase::Open(seal) => {
            let end = Some(seal.end);
            let lag = Some(seal.source_end.saturating_sub(seal.end));
            PartitionStatus {
                end,
                lag,
                lag_seconds: None,
                ..status("promoted", None)
            }
        }
        MirrorPhase::Stopped(reason) => status("stopped", Some(reason.clone())),
        MirrorPhase::Sealed(_) => status(
            "sealed",
            progress
                .problem
                .clone()
                .filter(|_| stage == MirrorStage::Opening),
        ),
        _ if stage == MirrorStage::Paused => status("paused", None),
        _ if progress.problem.is_some() => status("waiting", progress.problem.clone()),
        _ => status("copying", None),
    }
}

/// A mirror is a reader of its source. Its one consumer is this cluster.
impl Inspect for MirrorService {
    /// The names of the mirrors that the health check reports as stalled. They are not paused, and
    /// copying one of their partitions on this node has been failing for `STALLED_MS`.
    fn stalled_mirrors(&self) -> Vec<String> {
        let image = self.node().image();
        let is_stalled = |name: &str| {
            image.mirrored_partitions(name).any(|(id, state)| {
                matches!(state.phase, MirrorPhase::Copying | MirrorPhase::Skipping)
                    && self.has_lasted(
                        self.progress_of(name, id.topic, id.partition)
                            .failing_since_ms,
                    )
            })
        };
        let stalled = image
            .mirrors()
            .filter(|(name, mirror)| mirror.stage != MirrorStage::Paused && is_stalled(name));
        stalled.map(|(name, _)| name.to_owned()).collect()
    }

    fn incomplete_mirrors(&self) -> Vec<String> {
        let problems = self.problems.lock();
        let lasting = problems
            .iter()
            .filter(|(_, problems)| self.has_lasted(problems.since_ms));
        lasting.map(|((name, _), _)| name.clone()).collect()
    }

    /// Reports each mirrored partition that this node leads as a consumer for monitoring, whose
    /// backlog is the lag behind the source.
    fn reader_backlogs<'a>(
        &'a self,
        _: &'a Inspector,
        _: bool,
    ) -> BoxFuture<'a, Vec<ReaderBacklog>> {
        let image = self.node().image();
        let mut readers = Vec::new();
        for (name, mirror) in image.mirrors() {
            for topic in image.topics_of_mirror(name) {
                readers.extend(self.leader_reports(topic).into_iter().map(
                    |(_, LeaderReport { end, progress })| {
                        let mut reader = ReaderBacklog::new(
                            "mirror",
                            name,
                            Some(&topic.name),
                            RequiredPermission::Cluster,
                        );
                        let is_current = progress.problem.is_none()
                            && mirror.stage != MirrorStage::Paused
                            && progress.lag(end) == Some(0);
                        // A lag of zero is only reported while the source responds, because it may
                        // be out of date otherwise.
                        reader.backlog.waiting =
                            progress.lag(end).filter(|lag| *lag > 0 || is_current);
                        reader.backlog.oldest = if is_current {
                            None
                        } else {
                            progress.complete_until()
                        };
                        // The mirror counts as one connected consumer, unless it is paused.
                        reader.backlog.consumers =
                            Some((mirror.stage != MirrorStage::Paused).into());
                        reader
                    },
                ));
            }
        }
        Box::pin(async { readers })
    }
}
