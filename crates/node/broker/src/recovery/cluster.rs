//! The plan for a cluster whose majority is gone for good: who has survived, and what each
//! partition may lose.
//!
//! The survivors may still be starting, with their logs closed. So the plan rests on the metadata
//! and on the saved high watermarks, which understate what they hold.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use log::{HighWatermarks, LogDir};
use metadata::{DirectoryTrust, Image, NodeId, TopicId, TopicImage};
use serde::{Deserialize, Serialize};

use crate::waiting::to_controller_defaults;
use config::BrokerConfig;
use env::Env;
use metadata::{ControllerDefaults, Quorum};
use std::path::PathBuf;

/// Requests a node's saved high watermarks, and whether its data directory has lost records.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct ReadSavedWatermarks;
link::request!(ReadSavedWatermarks, "recovery.saved", Read, Background => Result<SavedWatermarks, String>);

/// Requests from the survivor with the newest metadata what a recovery of the cluster would do.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct PlanCluster;
link::request!(PlanCluster, "recovery.plan", Read, Background => Result<ClusterRecoveryPlan, String>);

/// Requests that the survivor with the newest metadata recovers the cluster, if exactly these nodes
/// are left.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct RecoverCluster(Vec<NodeId>);
link::request!(RecoverCluster, "recovery.recover", Conditional, Background => Result<(), String>);

/// How long a survivor may take to respond, with its own requests to the others.
const RECOVERY_REQUEST_TIMEOUT: Duration = Duration::from_secs(45);

/// What a recovery of the cluster would do.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterRecoveryPlan {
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
    pub risk: DataLossRisk,
    /// Whether it rejects `acks=all` until more nodes join.
    pub lacks_replicas: bool,
    /// Whether the topic has `delivery.delay`.
    pub delays_delivery: bool,
}

/// Which acknowledged records a partition may lose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DataLossRisk {
    /// None, because each is on more nodes than are gone.
    Nothing,
    /// Those that the others took after a survivor last heard that it was in sync.
    Latest,
    /// Those that the survivors had not copied: they were behind, or their data directories are
    /// old.
    Behind,
    /// All, because no survivor has a replica.
    Everything,
}

/// A survivor's saved high watermarks. `is_trusted` is false if its data directory is lost, old or
/// a copy.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SavedWatermarks {
    is_trusted: bool,
    /// Whether all its log directories are known to hold no records.
    is_empty: bool,
    offsets: Vec<((TopicId, i32), i64)>,
}

/// What a survivor has saved, with its offsets in a map.
struct Survivor {
    is_trusted: bool,
    is_empty: bool,
    offsets: BTreeMap<(TopicId, i32), i64>,
}

/// Plans and performs the recovery of a cluster that has lost its majority, on one node. Its
/// metadata is open, but it may still be starting.
#[derive(Debug)]
pub(crate) struct ClusterRecovery {
    pub(crate) env: Env,
    pub(crate) node: NodeId,
    pub(crate) quorum: Quorum,
    pub(crate) log_dirs: Vec<PathBuf>,
    pub(crate) defaults: ControllerDefaults,
}

impl ClusterRecovery {
    /// Creates the part of `node` that can recover a cluster without a majority. It needs only the
    /// metadata, so it also works while the node starts.
    pub(crate) fn new(
        env: &Env,
        node: NodeId,
        quorum: Quorum,
        config: &BrokerConfig,
    ) -> ClusterRecovery {
        let log_dirs = config.log_dirs.clone();
        let controller_defaults = to_controller_defaults(config, node);
        ClusterRecovery {
            env: env.clone(),
            node,
            quorum,
            log_dirs,
            defaults: controller_defaults,
        }
    }

    /// Reads the high watermarks that this node has saved in its log directories, for the recovery
    /// of a cluster that has lost its majority.
    ///
    /// The result is marked as trusted only if the node's data directory has records, and is
    /// neither rolled back nor a copy.
    pub(crate) async fn read_saved_watermarks(&self) -> Result<SavedWatermarks, String> {
        let disk = self.env.disk.clone();
        let dirs = self.log_dirs.clone();
        let is_trusted = self.quorum.status().trust == DirectoryTrust::Whole;
        let read = move || {
            let watermarks = dirs
                .iter()
                .flat_map(|dir| HighWatermarks::read(&*disk, dir).offsets);
            let offsets = watermarks
                .map(|((topic, partition), offset)| ((TopicId(topic), partition), offset.0))
                .collect();
            let is_empty = dirs.iter().all(|dir| LogDir::holds_no_records(&*disk, dir));
            SavedWatermarks {
                is_trusted: is_trusted && !is_empty,
                is_empty,
                offsets,
            }
        };
        env::blocking(read).await.map_err(|error| error.to_string())
    }

    /// Registers the handlers for the requests of other nodes about a recovery. A node does so
    /// while it starts too, because a cluster without a majority has no running node.
    pub(crate) fn register_handlers(self: &Arc<Self>) {
        let link = self.quorum.link();
        link.serve(self, async |node: Arc<Self>, ReadSavedWatermarks, _| {
            node.read_saved_watermarks().await
        });
        link.serve(self, async |node: Arc<Self>, PlanCluster, _| {
            node.handle_plan().await
        });
        link.serve(
            self,
            async |node: Arc<Self>, RecoverCluster(survivors), _| {
                node.handle_recover(survivors).await
            },
        );
    }

    /// Sends a request about the recovery to `node`. A failure to reach it becomes an error text
    /// that names it.
    async fn call<T, R: link::Request<Response = Result<T, String>>>(
        &self,
        node: NodeId,
        request: &R,
    ) -> Result<T, String> {
        let response = self
            .quorum
            .link()
            .call(node, request, RECOVERY_REQUEST_TIMEOUT)
            .await;
        response.map_err(|error| format!("node {node}: {error}"))?
    }

    /// Has the surviving node with the newest metadata plan a recovery of a cluster that has lost
    /// its majority.
    pub(crate) async fn plan(&self) -> Result<ClusterRecoveryPlan, String> {
        let survivors = self
            .quorum
            .survivors()
            .await
            .map_err(|error| error.to_string())?;
        self.call(survivors.newest, &PlanCluster).await
    }

    /// Plans the recovery of a cluster that has lost its majority, on the surviving node with the
    /// newest metadata. Collects the saved high watermarks of all survivors, and lists what each
    /// partition may lose, internal topics last. Changes nothing.
    async fn handle_plan(&self) -> Result<ClusterRecoveryPlan, String> {
        let reachable = self
            .quorum
            .survivors()
            .await
            .map_err(|error| error.to_string())?;
        if reachable.newest != self.node {
            return Err("the survivors do not all reach each other; repair that first".to_owned());
        }

        let mut survivors = BTreeMap::new();
        for &node in &reachable.nodes {
            let SavedWatermarks {
                is_trusted,
                is_empty,
                offsets,
            } = self.call(node, &ReadSavedWatermarks).await?;
            let offsets = offsets.into_iter().collect();
            survivors.insert(
                node,
                Survivor {
                    is_trusted,
                    is_empty,
                    offsets,
                },
            );
        }

        let image = self.quorum.image();
        let (internal_topics, user_topics): (Vec<_>, Vec<_>) =
            image.topics().partition(|topic| topic.internal);
        let topics = user_topics.into_iter().chain(internal_topics);
        let partitions = topics
            .flat_map(|topic| self.partition_risks(&image, topic, &survivors))
            .collect();
        Ok(ClusterRecoveryPlan {
            survivors: reachable.nodes,
            gone: reachable.gone,
            newest: reachable.newest,
            partitions,
        })
    }

    /// Estimates which acknowledged records each partition of `topic` may lose if only the nodes
    /// `survivors` remain.
    fn partition_risks(
        &self,
        image: &Image,
        topic: &TopicImage,
        survivors: &BTreeMap<NodeId, Survivor>,
    ) -> Vec<PartitionRisk> {
        let is_trusted_survivor = |node: &NodeId| {
            survivors
                .get(node)
                .is_some_and(|survivor| survivor.is_trusted)
        };
        let risks = (0..)
            .zip(&topic.partitions)
            .map(|(partition_index, partition)| {
                let surviving_replicas: Vec<NodeId> = partition
                    .replicas
                    .iter()
                    .copied()
                    .filter(|node| {
                        survivors
                            .get(node)
                            .is_some_and(|survivor| !survivor.is_empty)
                    })
                    .collect();

                let saved_watermarks = surviving_replicas.iter().filter_map(|node| {
                    survivors
                        .get(node)?
                        .offsets
                        .get(&(topic.id, partition_index))
                });
                let missing_count = partition
                    .replicas
                    .iter()
                    .filter(|node| !is_trusted_survivor(node))
                    .count();
                // The replicas in the ISR and the ELR (eligible leader replicas) have all committed
                // records.
                let has_complete_survivor = partition
                    .isr_and_elr()
                    .any(|node| is_trusted_survivor(&node));
                let min_in_sync = self.defaults.min_in_sync(image, topic, partition_index);
                let risk = if surviving_replicas.is_empty() {
                    DataLossRisk::Everything
                } else if !has_complete_survivor {
                    DataLossRisk::Behind
                } else if missing_count < min_in_sync.min(partition.replicas.len()) {
                    // Each acknowledged record is on at least `min_in_sync` replicas, so one of
                    // them has survived.
                    DataLossRisk::Nothing
                } else {
                    DataLossRisk::Latest
                };

                // A topic without a fixed number of replicas drops those of the lost nodes, and its
                // default follows.
                let replication_factor = if topic.has_fixed_replication_factor {
                    topic.replication_factor(partition_index)
                } else {
                    survivors.len()
                };
                let min_in_sync_after =
                    self.defaults
                        .min_isr_for_replica_count(image, topic, replication_factor);
                PartitionRisk {
                    topic: topic.name.to_string(),
                    partition: partition_index,
                    kept_end: saved_watermarks.copied().max().unwrap_or(0),
                    kept_by: surviving_replicas,
                    risk,
                    lacks_replicas: min_in_sync_after > survivors.len(),
                    delays_delivery: super::delays_delivery(image, topic),
                }
            });
        risks.collect()
    }

    /// Has `newest`, the surviving node with the newest metadata, recover the cluster with
    /// `survivors` as its only nodes.
    pub(crate) async fn recover(
        &self,
        survivors: Vec<NodeId>,
        newest: NodeId,
    ) -> Result<(), String> {
        self.call(newest, &RecoverCluster(survivors)).await
    }

    async fn handle_recover(&self, survivors: Vec<NodeId>) -> Result<(), String> {
        // In a task of its own, because the node's start continues at once and closes the
        // connection that waits for this.
        let quorum = self.quorum.clone();
        let recovery = env::spawn(async move { quorum.recover(&survivors).await });
        recovery
            .await
            .map_err(|error| error.to_string())?
            .map_err(|error| error.to_string())
    }
}
