//! What a node tells the one that assesses the cluster's health.

use broker::NodeId;
use serde::{Deserialize, Serialize};

use super::findings::Finding;

/// The health problems that only one node knows. Names of topics and groups stay apart from the
/// findings, because not every caller may see them.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeReport {
    pub node: NodeId,
    pub findings: Vec<Finding>,
    pub certificates: Vec<Finding>,
    /// The partitions that it leads and that acknowledge no records.
    pub stuck_partitions: Vec<(String, i32)>,
    /// The name of each group, and how its members differ.
    pub mismatched_groups: Vec<(String, String)>,
    pub outdated_clients: Vec<String>,
    pub stalled_mirrors: Vec<String>,
    pub incomplete_mirrors: Vec<String>,
}
