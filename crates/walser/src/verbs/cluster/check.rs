//! `walser cluster check`: an exit code for scripts and rollouts.

use std::time::Duration;

use env::clock::{Deadline, sleep};
use insight::health::{Finding, Severity};
use insight::request::InsightRequest;
use serde_json::json;

use super::findings;
use super::under_replicated::ALL_IN_SYNC;
use crate::cli::{CheckArgs, OutputFormat};
use crate::failure::{Failure, FailureKind};
use crate::output;
use crate::verbs::insight::VIEW_TIMEOUT;
use crate::verbs::recover::NodeClient;
use crate::verbs::stop_hook::ShutdownDetector;

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Prints whether the cluster is healthy, or with `--can-stop` whether a node can stop, and fails
/// if not. With `--wait`, it checks again until there is no problem or the time is up.
///
/// As a pre-stop hook, it also succeeds if the node is no member, or if the whole cluster is
/// stopping.
#[env::boxed(?Send)]
pub(super) async fn run(args: &CheckArgs) -> Result<(), Failure> {
    let deadline = Deadline::after(Duration::from_secs(args.wait));
    let mut shutdown_detector = ShutdownDetector::new();
    let CheckResult {
        success_text,
        problems,
        other_findings,
    } = loop {
        let result = check_once(args).await;
        let failure_kind = result.as_ref().err().map(|failure| failure.kind);
        if args.stop_hook && failure_kind == Some(FailureKind::NotFound) {
            break CheckResult {
                success_text: "the node is no member".to_owned(),
                ..CheckResult::default()
            };
        }
        if args.stop_hook
            && shutdown_detector
                .is_cluster_stopping(&args.connection)
                .await
        {
            break CheckResult {
                success_text: "no broker answers".to_owned(),
                ..CheckResult::default()
            };
        }

        let may_change = match &result {
            Ok(verdict) => !verdict.problems.is_empty(),
            Err(failure) => {
                matches!(failure.kind, FailureKind::Failed | FailureKind::Unreachable)
            }
        };
        if !may_change || deadline.has_passed() {
            break result?;
        }
        sleep(RETRY_INTERVAL).await;
    };

    if args.connection.output == OutputFormat::Table {
        for finding in &other_findings {
            eprintln!(
                "{}: {}",
                findings::severity_label(finding),
                output::escape_control_chars(&finding.to_string())
            );
        }
    }
    let (notes, warnings): (Vec<_>, Vec<_>) = other_findings
        .iter()
        .partition(|finding| finding.severity == Severity::Info);
    let notes = Vec::from_iter(notes.iter().map(ToString::to_string));
    let warnings = Vec::from_iter(warnings.iter().map(ToString::to_string));
    let lines = problems
        .iter()
        .map(|problem| format!("problem: {}\n", output::escape_control_chars(problem)));
    let text = if problems.is_empty() {
        format!("{success_text}\n")
    } else {
        lines.collect()
    };
    output::print_json_or_text(
        args.connection.output,
        &json!({ "ok": problems.is_empty(), "problems": problems, "warnings": warnings, "notes": notes }),
        &text,
    )?;
    match (problems.is_empty(), args.can_stop) {
        (true, _) => Ok(()),
        (false, None) => Err(Failure::failed("the cluster has a problem")),
        (false, Some(_)) => Err(Failure::failed("the node cannot stop now")),
    }
}

#[derive(Default)]
struct CheckResult {
    /// What to say if there is no problem.
    success_text: String,
    problems: Vec<String>,
    /// The findings that do not change the exit code, which rollouts wait for.
    other_findings: Vec<Finding>,
}

/// Asks a node once for the cluster's problems. With `--can-stop`, it asks for the reasons against
/// stopping a node instead.
async fn check_once(args: &CheckArgs) -> Result<CheckResult, Failure> {
    let node = NodeClient::connect(&args.connection).await?;
    let health = node.fetch_health().await;
    // A node that waits for its cluster or has no majority responds to no other request, or only
    // after a long wait.
    if let Some(health) = health.as_ref().filter(|health| match args.can_stop {
        Some(_) => health.is_waiting || !health.has_majority,
        None => !health.has_current_view(),
    }) {
        let all_findings = findings::from_health(health)
            .into_iter()
            .map(|finding| finding.to_string());
        let fallback = health
            .problems
            .is_empty()
            .then(|| "The node waits for its cluster.".to_owned());
        return Ok(CheckResult {
            problems: all_findings.chain(fallback).collect(),
            ..CheckResult::default()
        });
    }

    if let Some(node_id) = args.can_stop {
        let request = match node_id {
            None if args.stop_hook => {
                // Kubernetes expands no variables in the command of a hook.
                let local_node_id = std::env::var("WALSER_NODE_ID")
                    .ok()
                    .and_then(|id| id.parse().ok());
                InsightRequest::ReserveStop(local_node_id)
            }
            Some(_) if args.stop_hook => InsightRequest::CanRestart(node_id),
            _ => InsightRequest::CanStop(node_id),
        };
        // Fetched first, so that the verdict is the newest thing that the command knows.
        let other_findings =
            findings::fetch_findings(&node, health.as_ref(), InsightRequest::Findings).await?;
        let (id, problems): (i32, _) = node.call_admin_with_wait(request, VIEW_TIMEOUT).await?;
        return Ok(CheckResult {
            success_text: format!("node {id} can stop"),
            problems,
            other_findings,
        });
    }
    let all_findings =
        findings::fetch_findings(&node, health.as_ref(), InsightRequest::FreshFindings).await?;
    let (blocking_findings, other_findings): (Vec<_>, _) =
        all_findings.into_iter().partition(Finding::stops_scripts);
    let mut problems = Vec::from_iter(blocking_findings.iter().map(ToString::to_string));

    let success_text = if args.in_sync {
        problems.extend(under_replication_problem(&node).await?);
        ALL_IN_SYNC
    } else {
        "every partition takes records"
    };
    Ok(CheckResult {
        success_text: success_text.to_owned(),
        problems,
        other_findings,
    })
}

/// Asks the node for the number of under-replicated partitions, and returns it as a problem.
/// Returns `None` if all replicas are in sync.
async fn under_replication_problem(node: &NodeClient) -> Result<Option<String>, Failure> {
    let count: usize = node.call_admin(InsightRequest::UnderReplicated).await?;
    Ok((count > 0).then(|| {
        format!("Under-replicated partitions: {count}. 'walser cluster status' shows their nodes.")
    }))
}
