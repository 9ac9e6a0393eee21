//! What operators see of mirrors: the metadata, with what the leaders and the controller's node know.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use broker::{Image, TopicId, TopicImage, TopicRef};
use futures_util::future::{BoxFuture, join_all};
use gateway::Result;
use gateway::link::{self};
use insight::{Inspect, Inspector, Need, Reader};
use metadata::mirrors::{Choice, Mirror, MirroredPartition, Phase, Stage};
use serde::{Deserialize, Serialize};

use crate::following::settings;
use crate::marks::Marks;
use crate::mirrors::Mirrors;
use crate::progress::Progress;

/// A node that answers later is left out.
const REPORT_WITHIN: Duration = Duration::from_secs(3);
/// Health names a mirror whose attempts have failed for so long. An election at the source ends sooner.
const STALLED_MS: i64 = 15_000;

/// One mirror.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    /// Its name.
    pub name: String,
    /// The name of the file with the source's address.
    pub source: String,
    /// The stage of the mirror.
    pub stage: Stage,
    /// What it copies.
    pub choice: Choice,
    /// Problems with mirroring, other than the problems of single partitions.
    pub problems: Vec<String>,
    /// By topic and number.
    pub partitions: Vec<PartitionStatus>,
}

/// One partition of a mirror.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema), schemars(rename = "MirrorPartition"))]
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

/// Answers a [`ReportRequest`]: the progress of the mirror's partitions that this node leads, and the problems that this node has seen.
pub(crate) async fn report(
    mirrors: Arc<Mirrors>,
    ReportRequest(name): ReportRequest,
) -> Result<NodeReport> {
    let image = mirrors.node().image();
    let mut reported = NodeReport::default();
    for topic in image.topics_of_mirror(&name) {
        reported
            .partitions
            .extend(mirrors.led(topic).into_iter().map(|(number, it)| ((topic.id, number), it)));
    }

    let problems = mirrors.problems.lock();
    reported.problems.extend(
        problems.iter().filter(|it| it.0.0 == name).flat_map(|it| it.1.texts.iter().cloned()),
    );
    Ok(reported)
}

impl Mirrors {
    /// Whether a failure that began at `since_ms` has lasted long enough for the health check to report it.
    fn has_lasted(&self, since_ms: Option<i64>) -> bool {
        since_ms.is_some_and(|since_ms| self.remote.now_ms() - since_ms >= STALLED_MS)
    }

    /// The read-only partitions of a topic that this node leads.
    fn led(&self, topic: &TopicImage) -> Vec<(i32, LeaderReport)> {
        let Ok(here) = self.remote.replicas.topic(TopicRef::Id(topic.id)) else {
            return Vec::new();
        };

        let name = topic.mirror.as_ref().map_or("", |it| &it.mirror);
        let led = here.partitions().into_iter().filter(|it| it.is_mirror()).map(|it| {
            let number = it.id().index;
            let end = it.high_watermark();
            let mut progress = self.progress_of(name, topic.id, number);
            progress.has_open_transaction |= it.last_stable() < end;
            (number, LeaderReport { end: end.0, progress })
        });
        led.collect()
    }

    /// The partitions whose leaders know that the source has the copied records.
    pub(crate) async fn compared(&self, image: &Image, name: &str) -> HashSet<(TopicId, i32)> {
        self.reports(image, name)
            .await
            .0
            .into_iter()
            .filter(|it| it.1.progress.is_compared)
            .map(|it| it.0)
            .collect()
    }

    /// Asks all nodes for their partitions and their problems.
    #[env::boxed]
    async fn reports(
        &self,
        image: &Image,
        name: &str,
    ) -> (HashMap<(TopicId, i32), LeaderReport>, Vec<String>) {
        let request = ReportRequest(name.to_owned());
        let asking = image
            .brokers()
            .filter(|it| !it.fenced)
            .map(|it| self.remote.router.at_node(it.id, &request, REPORT_WITHIN));
        let mut led = HashMap::new();
        let mut problems = Vec::new();
        for reported in join_all(Vec::from_iter(asking)).await.into_iter().flatten() {
            led.extend(reported.partitions);
            problems.extend(reported.problems);
        }

        problems.sort_unstable();
        problems.dedup();
        (led, problems)
    }

    /// Builds the status of a mirror from the metadata and the reports of all nodes. `None` if there is no such mirror.
    pub(crate) async fn status(&self, image: &Image, name: &str) -> Option<Status> {
        let mirror = image.mirror(name)?;
        let (mut led, mut problems) = self.reports(image, name).await;
        problems.extend(restore_advice(mirror));
        if mirror.stage == Stage::Copying {
            problems
                .extend(image.topics_of_mirror(name).flat_map(|topic| settings::waiting(topic)));
            problems.sort_unstable();
            problems.dedup();
        }

        let now_ms = self.remote.now_ms();
        let mut partitions = Vec::new();
        for topic in image.topics_of_mirror(name) {
            partitions.extend(topic.mirrored().map(|(at, known)| {
                let led = led.remove(&(at.topic, at.partition));
                describe(&topic.name, at.partition, mirror.stage, known, led, now_ms)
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
    (mirror.is_restore() && mirror.stage == Stage::Paused).then(|| {
        format!(
            "This is an unfinished restore. If its command has ended, 'walser backup restore URL {}' goes on with it. To give it up, delete its topics and then this mirror.",
            mirror.cluster_id
        )
    })
}

/// Builds the status of one partition from its metadata and its leader's report, which is `None` if the leader did not answer.
fn describe(
    topic: &str,
    partition: i32,
    stage: Stage,
    known: &MirroredPartition,
    led: Option<LeaderReport>,
    now_ms: i64,
) -> PartitionStatus {
    let (end, progress) = match led {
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
        // Without answers, the source may have more.
        lag: end
            .and_then(|it| progress.lag(it))
            .filter(|it| *it > 0 || ["copying", "sealed"].contains(&state)),
        lag_seconds: progress.complete_until().map(|it| now_ms.saturating_sub(it).max(0) / 1_000),
        open_transaction: progress.has_open_transaction,
        may_lack_deletions: Marks::of(known).is_unchecked,
        reason,
    };
    match &known.phase {
        Phase::Open(seal) => {
            let end = Some(seal.end);
            let lag = Some(seal.source_end.saturating_sub(seal.end));
            PartitionStatus { end, lag, lag_seconds: None, ..status("promoted", None) }
        }
        Phase::Stopped(reason) => status("stopped", Some(reason.clone())),
        Phase::Sealed(_) => {
            status("sealed", progress.problem.clone().filter(|_| stage == Stage::Opening))
        }
        _ if stage == Stage::Paused => status("paused", None),
        _ if progress.problem.is_some() => status("waiting", progress.problem.clone()),
        _ => status("copying", None),
    }
}

/// A mirror is a reader of its source. Its one consumer is this cluster.
impl Inspect for Mirrors {
    fn stalled(&self) -> Vec<String> {
        let image = self.node().image();
        let is_stalled = |name: &str| {
            image.mirrored(name).any(|(led, it)| {
                matches!(it.phase, Phase::Copying | Phase::Skipping)
                    && self.has_lasted(self.progress_of(name, led.topic, led.partition).failing_ms)
            })
        };
        let stalled = image.mirrors().filter(|it| it.1.stage != Stage::Paused && is_stalled(it.0));
        stalled.map(|it| it.0.to_owned()).collect()
    }

    fn incomplete(&self) -> Vec<String> {
        let problems = self.problems.lock();
        let lasting = problems.iter().filter(|(_, problems)| self.has_lasted(problems.since_ms));
        lasting.map(|((name, _), _)| name.clone()).collect()
    }

    /// Reports each mirrored partition that this node leads as a reader, whose backlog is the lag behind the source.
    fn readers<'a>(&'a self, _: &'a Inspector, _: bool) -> BoxFuture<'a, Vec<Reader>> {
        let image = self.node().image();
        let mut readers = Vec::new();
        for (name, mirror) in image.mirrors() {
            for topic in image.topics_of_mirror(name) {
                readers.extend(self.led(topic).into_iter().map(
                    |(_, LeaderReport { end, progress })| {
                        let mut reader =
                            Reader::new("mirror", name, Some(&topic.name), Need::Cluster);
                        let is_current = progress.problem.is_none()
                            && mirror.stage != Stage::Paused
                            && progress.lag(end) == Some(0);
                        reader.backlog.waiting =
                            progress.lag(end).filter(|it| *it > 0 || is_current);
                        reader.backlog.oldest =
                            if is_current { None } else { progress.complete_until() };
                        reader.backlog.consumers = Some((mirror.stage != Stage::Paused).into());
                        reader
                    },
                ));
            }
        }
        Box::pin(async { readers })
    }
}
