//! What the broker of one node requests from that of another, for health and recovery.

use metadata::{NodeId, TopicId};
use serde::{Deserialize, Serialize};

use crate::complete_at_start::StartReport;
use crate::condition::Problem;
use crate::recovery::cluster::{ClusterPlan, Saved};
use crate::recovery::longest::ReplicaState;

/// Asks a node for its problems with the bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct BucketProblems;
link::request!(BucketProblems, "node.bucket_problems", Read, Background => Vec<Problem>);

/// Asks a node which replicas were complete when it started.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReportStart;
link::request!(ReportStart, "node.start", Read, Background => StartReport);

/// Asks a node what its replicas of these partitions hold.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Holdings(pub(crate) Vec<(TopicId, i32)>);
link::request!(Holdings, "recovery.holdings", Read, Background => Result<Vec<ReplicaState>, String>);

/// Asks a node for its saved high watermarks, and whether its data directory has lost records.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ReadSaved;
link::request!(ReadSaved, "recovery.saved", Read, Background => Result<Saved, String>);

/// Asks the survivor with the newest metadata what a recovery of the cluster would do.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PlanCluster;
link::request!(PlanCluster, "recovery.plan", Read, Background => Result<ClusterPlan, String>);

/// Has the survivor with the newest metadata recover the cluster, if exactly these nodes are left.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct RecoverCluster(pub(crate) Vec<NodeId>);
link::request!(RecoverCluster, "recovery.recover", Conditional, Background => Result<(), String>);
