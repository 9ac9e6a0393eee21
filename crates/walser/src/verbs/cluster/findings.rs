//! The health findings, as `cluster status` and `cluster check` get them.

use broker::ClusterHealth;
use insight::health::{Finding, Health, Severity};
use insight::request::InsightRequest;

use crate::failure::Failure;
use crate::verbs::insight::VIEW_TIMEOUT;
use crate::verbs::recover::NodeClient;

/// Fetches the cluster's health findings from `node` with `request`. A node without a majority, or
/// with a hung disk, would respond late or not at all, so the findings then come from the `health`
/// that it has already reported.
pub(super) async fn fetch_findings(
    node: &NodeClient,
    health: Option<&ClusterHealth>,
    request: InsightRequest,
) -> Result<Vec<Finding>, Failure> {
    match health {
        Some(health) if !health.has_current_view() => Ok(from_health(health)),
        _ => node.call_admin_with_wait(request, VIEW_TIMEOUT).await,
    }
}

/// The findings that a node has in memory.
pub(super) fn from_health(health: &ClusterHealth) -> Vec<Finding> {
    Health::from_node_problems(health.problems.clone()).findings
}

/// The word with which a finding's line begins.
pub(super) fn severity_label(finding: &Finding) -> &'static str {
    match finding.severity {
        Severity::Critical => "problem",
        Severity::Warning => "warning",
        Severity::Info => "note",
    }
}
