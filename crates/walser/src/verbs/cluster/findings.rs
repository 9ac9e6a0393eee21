//! The health findings, as `cluster status` and `cluster check` get them.

use broker::Condition;
use insight::health::{Finding, Health, Severity};
use insight::request::InsightRequest;

use crate::failure::Failure;
use crate::verbs::insight::VIEW_WITHIN;
use crate::verbs::recover::Node;

/// Asks `node` for all findings with `request`. A node that cannot judge its cluster would answer
/// late or not at all, and its `condition` is all that it knows.
pub(super) async fn ask(
    node: &Node,
    condition: Option<&Condition>,
    request: InsightRequest,
) -> Result<Vec<Finding>, Failure> {
    match condition {
        Some(condition) if !condition.can_judge() => Ok(of(condition)),
        _ => node.administer_within(request, VIEW_WITHIN).await,
    }
}

/// The findings that a node has in memory.
pub(super) fn of(condition: &Condition) -> Vec<Finding> {
    Health::of_condition(condition.problems.clone()).findings
}

/// The word with which a finding's line begins.
pub(super) fn label(finding: &Finding) -> &'static str {
    match finding.severity {
        Severity::Critical => "problem",
        Severity::Warning => "warning",
        Severity::Info => "note",
    }
}
