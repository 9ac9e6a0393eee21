//! The plan for a cluster whose majority is gone for good: who has survived, and what each partition may lose.
//!
//! The survivors may still be starting, with their logs closed. So the plan rests on the metadata and on the saved high
//! watermarks, which understate what they hold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::{LogDir, Watermarks};
use metadata::{Image, NodeId, TopicId, TopicImage, Trust};
use serde::{Deserialize, Serialize};

use crate::waiting::defaults;
use config::BrokerConfig;
use env::Env;
use metadata::{Defaults, Quorum};
use std::path::PathBuf;

/// Asks a node for its saved high watermarks, and whether its data directory has lost records.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReadSaved;
link::request!(ReadSaved, "recovery.saved", Read, Background => Result<Saved, String>);

/// Asks the survivor with the newest metadata what a recovery of the cluster would do.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct PlanCluster;
link::request!(PlanCluster, "recovery.plan", Read, Background => Result<ClusterPlan, String>);

/// Asks the survivor with the newest metadata to recover the cluster, if exactly these nodes are left.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct RecoverCluster(Vec<NodeId>);
link::request!(RecoverCluster, "recovery.recover", Conditional, Background => Result<(), String>);

/// How long a survivor may take to answer, with its own questions to the others.
const ANSWER_WITHIN: Duration = Duration::from_secs(45);

/// What a recovery of the cluster would do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterPlan {
    /// The nodes that stay.
    pub survivors: Vec<NodeId>,
    /// The nodes that are removed.
    pub gone: Vec<NodeId>,
    /// The survivor with the newest metadata.
    pub newest: NodeId,
    /// All partitions.
    pub partitions: Vec<PartitionRisk>,
}

/// What a partition may lose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionRisk {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: i32,
    /// The survivors that have a replica, except those whose log directories are empty.
    pub kept_by: Vec<NodeId>,
    /// They have at least the records below this offset.
    pub kept_end: i64,
    /// What it may lose.
    pub risk: Risk,
    /// Whether it refuses `acks=all` until more nodes join.
    pub lacks_replicas: bool,
    /// Whether the topic has `delivery.delay`.
    pub delays_delivery: bool,
}

/// Which acknowledged records a partition may lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Risk {
    /// None, because each is on more nodes than are gone.
    Nothing,
    /// Those that the others took after a survivor last heard that it was in sync.
    Latest,
    /// Those that the survivors had not copied: they were behind, or their data directories are old.
    Behind,
    /// All, because no survivor has a replica.
    Everything,
}

/// A survivor's saved high watermarks. `is_whole` is false if its data directory is lost, old or a copy.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Saved {
    is_whole: bool,
    /// Whether all its log directories are known to hold no records.
    is_empty: bool,
    offsets: Vec<((TopicId, i32), i64)>,
}

/// What a survivor has saved, with its offsets in a map.
struct Survivor {
    is_whole: bool,
    is_empty: bool,
    offsets: BTreeMap<(TopicId, i32), i64>,
}

/// A node that answers questions about the recovery of the cluster. Its metadata is open, but it may still be starting.
#[derive(Debug)]
pub(crate) struct RecoveryNode {
    pub(crate) env: Env,
    pub(crate) node: NodeId,
    pub(crate) quorum: Quorum,
    pub(crate) log_dirs: Vec<PathBuf>,
    pub(crate) defaults: Defaults,
}

impl RecoveryNode {
    pub(crate) fn new(
        env: &Env,
        node: NodeId,
        quorum: Quorum,
        config: &BrokerConfig,
    ) -> RecoveryNode {
        let log_dirs = config.log_dirs.clone();
        let defaults = defaults(config, node);
        RecoveryNode { env: env.clone(), node, quorum, log_dirs, defaults }
    }

    /// Reads the high watermarks that this node has saved in its log directories.
    pub(crate) async fn saved(&self) -> Result<Saved, String> {
        let disk = self.env.disk.clone();
        let dirs = self.log_dirs.clone();
        let is_trusted = self.quorum.status().trust == Trust::Whole;
        let read = move || {
            let all = dirs.iter().flat_map(|dir| Watermarks::read(&*disk, dir).offsets);
            let offsets = all
                .map(|((topic, partition), offset)| ((TopicId(topic), partition), offset.0))
                .collect();
            let is_empty = dirs.iter().all(|dir| LogDir::holds_no_records(&*disk, dir));
            Saved { is_whole: is_trusted && !is_empty, is_empty, offsets }
        };
        env::blocking(read).await.map_err(|error| error.to_string())
    }

    /// Begins to serve the requests of other nodes. A node does so while it starts too, because a
    /// cluster without a majority has no running node.
    pub(crate) fn serve(self: &Arc<Self>) {
        let link = self.quorum.link();
        link.serve(self, async |node: Arc<Self>, ReadSaved, _| node.saved().await);
        link.serve(self, async |node: Arc<Self>, PlanCluster, _| node.plan_here().await);
        link.serve(self, async |node: Arc<Self>, RecoverCluster(survivors), _| {
            node.recover_here(survivors).await
        });
    }

    async fn call<T, R: link::Request<Response = Result<T, String>>>(
        &self,
        node: NodeId,
        request: &R,
    ) -> Result<T, String> {
        let response = self.quorum.link().call(node, request, ANSWER_WITHIN).await;
        response.map_err(|error| format!("node {node}: {error}"))?
    }

    /// Asks the survivor with the newest metadata to plan a recovery of the cluster.
    pub(crate) async fn plan(&self) -> Result<ClusterPlan, String> {
        let found = self.quorum.survivors().await.map_err(|error| error.to_string())?;
        self.call(found.newest, &PlanCluster).await
    }

    async fn plan_here(&self) -> Result<ClusterPlan, String> {
        let found = self.quorum.survivors().await.map_err(|error| error.to_string())?;
        if found.newest != self.node {
            return Err("the survivors do not all reach each other; repair that first".to_owned());
        }

        let mut survivors = BTreeMap::new();
        for &node in &found.nodes {
            let Saved { is_whole, is_empty, offsets } = self.call(node, &ReadSaved).await?;
            let offsets = offsets.into_iter().collect();
            survivors.insert(node, Survivor { is_whole, is_empty, offsets });
        }

        let image = self.quorum.image();
        let (internal, others): (Vec<_>, Vec<_>) = image.topics().partition(|topic| topic.internal);
        let topics = others.into_iter().chain(internal);
        let partitions = topics.flat_map(|topic| self.risks(&image, topic, &survivors)).collect();
        Ok(ClusterPlan {
            survivors: found.nodes,
            gone: found.gone,
            newest: found.newest,
            partitions,
        })
    }

    /// What each partition of `topic` may lose if only `survivors` remain.
    fn risks(
        &self,
        image: &Image,
        topic: &TopicImage,
        survivors: &BTreeMap<NodeId, Survivor>,
    ) -> Vec<PartitionRisk> {
        let is_whole = |node: &NodeId| survivors.get(node).is_some_and(|it| it.is_whole);
        let risks = (0..).zip(&topic.partitions).map(|(number, partition)| {
            let kept_by: Vec<NodeId> = partition
                .replicas
                .iter()
                .copied()
                .filter(|node| survivors.get(node).is_some_and(|it| !it.is_empty))
                .collect();

            let saved = kept_by
                .iter()
                .filter_map(|node| survivors.get(node)?.offsets.get(&(topic.id, number)));
            let missing = partition.replicas.iter().filter(|node| !is_whole(node)).count();
            let has_complete = partition.complete().any(|node| is_whole(&node));
            let min_in_sync = self.defaults.min_in_sync(image, topic, number);
            let risk = if kept_by.is_empty() {
                Risk::Everything
            } else if !has_complete {
                Risk::Behind
            } else if missing < min_in_sync.min(partition.replicas.len()) {
                Risk::Nothing
            } else {
                Risk::Latest
            };

            // A topic without a fixed number of replicas drops those of the lost nodes, and its default follows.
            let replicas = if topic.fixed_factor { topic.factor(number) } else { survivors.len() };
            let needed = self.defaults.min_in_sync_with(image, topic, replicas);
            PartitionRisk {
                topic: topic.name.to_string(),
                partition: number,
                kept_end: saved.copied().max().unwrap_or(0),
                kept_by,
                risk,
                lacks_replicas: needed > survivors.len(),
                delays_delivery: super::delays_delivery(image, topic),
            }
        });
        risks.collect()
    }

    /// Has `newest` recover the cluster with `survivors` as its only nodes.
    pub(crate) async fn recover(
        &self,
        survivors: Vec<NodeId>,
        newest: NodeId,
    ) -> Result<(), String> {
        self.call(newest, &RecoverCluster(survivors)).await
    }

    async fn recover_here(&self, survivors: Vec<NodeId>) -> Result<(), String> {
        // In a task of its own, because the node's start continues at once and closes the connection that waits for this.
        let quorum = self.quorum.clone();
        let recovery = env::spawn(async move { quorum.recover(&survivors).await });
        recovery.await.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }
}
