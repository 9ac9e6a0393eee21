//! The health of a cluster: one list of findings, each with its fix.
//!
//! The command line, the HTTP API, the metrics and RabbitMQ's checks only filter and print this
//! list.

mod assess;
pub(crate) mod findings;
pub(crate) mod local;
mod mirrors;
mod outdated;
mod policy;
mod problems;
mod queues;
pub(crate) mod report;
mod stopping;

use broker::access::{Action, Resource};
use gateway::{Agent, Result};
use monitor::Survey;
use serde::Serialize;

use self::assess::{CheckInput, HEALTH_CHECKS, run_checks};
use self::findings::Findings;
pub use self::findings::{Finding, Severity};
pub use self::stopping::{
    can_restart, can_stop, count_under_replicated, is_in_sync, is_other_node_catching_up,
    reserve_stop,
};
use crate::inspector::Inspector;

const QUEUES_CHECK: &str = "Every queue with waiting messages has a consumer";

/// The problems of a cluster.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct Health {
    #[cfg_attr(feature = "http", schemars(extend("enum" = ["ok", "warning", "critical"])))]
    status: &'static str,
    /// What was checked, whatever the outcome.
    checks: Vec<&'static str>,
    /// The checks that found no problem.
    passed: Vec<&'static str>,
    /// The health findings, most severe first.
    pub findings: Vec<Finding>,
}

impl Health {
    fn new(mut findings: Findings, checks: Vec<&'static str>, passed: Vec<&'static str>) -> Health {
        Health {
            status: findings.sort_and_get_status(),
            checks,
            passed,
            findings: findings.all,
        }
    }

    /// Builds the health report of a node that cannot assess its cluster, for example because it
    /// has lost the quorum. It lists only the `problems` that the node sees itself, and is always
    /// critical.
    #[must_use]
    pub fn from_node_problems(problems: Vec<broker::HealthProblem>) -> Health {
        let findings = Findings {
            all: problems.into_iter().map(Finding::from).collect(),
        };
        Health {
            status: "critical",
            ..Health::new(findings, vec![HEALTH_CHECKS[0].name], Vec::new())
        }
    }
}

/// Runs all health checks of the cluster, including the costly one for AMQP queues without
/// consumers.
#[env::boxed]
pub async fn check(agent: &Agent) -> Result<Health> {
    let health = check_except_queues(agent).await?;
    // Some checks were skipped, because this node cannot assess its cluster. The same goes for the
    // queues.
    if health.checks.len() < HEALTH_CHECKS.len() {
        return Ok(health);
    }

    let Health {
        mut checks,
        mut passed,
        findings,
        ..
    } = health;
    let mut findings = Findings { all: findings };
    let idle_queues = queues::find_idle_queues(agent).await;
    checks.push(QUEUES_CHECK);
    if idle_queues.is_complete && idle_queues.summaries.is_empty() {
        passed.push(QUEUES_CHECK);
    }
    for summary in idle_queues.summaries {
        findings.add(problems::QUEUE_IDLE, summary);
    }
    Ok(Health::new(findings, checks, passed))
}

/// Runs all health checks on statistics that are collected after this call. A script checks right
/// after a change, so cached ones would mislead it.
pub async fn check_with_fresh_stats(agent: &Agent) -> Result<Health> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    agent.gateway().stats_collector().invalidate();
    check(agent).await
}

/// Runs the health checks, and returns the findings that keep records from being stored or read.
pub async fn critical_findings(agent: &Agent) -> Result<Vec<Finding>> {
    let Health { findings, .. } = check_except_queues(agent).await?;
    Ok(findings
        .into_iter()
        .filter(|finding| finding.severity == Severity::Critical)
        .collect())
}

/// Runs the health checks for this node's metrics, without asking other nodes. What only another
/// node knows is in that node's metrics.
pub(crate) async fn local_findings(agent: &Agent, cluster_stats: &Survey) -> Vec<Finding> {
    let node_health = agent.gateway().cluster_health();
    if !node_health.has_current_view() {
        // The metadata may be long out of date, for example without a quorum.
        return Health::from_node_problems(node_health.problems).findings;
    }
    let reports = [local::build_node_report(&agent.gateway().extension::<Inspector>()).await];
    let (findings, _passed) = run_checks(CheckInput {
        agent,
        cluster_stats,
        node_reports: &reports,
    });
    findings.all
}

/// Runs all health checks but the one for AMQP queues without consumers, which is costly and only
/// informs.
#[env::boxed]
async fn check_except_queues(agent: &Agent) -> Result<Health> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    let node_health = agent.gateway().cluster_health();
    if !node_health.has_current_view() {
        // The metadata may be long out of date, for example without a quorum, and requests would
        // wait.
        return Ok(Health::from_node_problems(node_health.problems));
    }

    let (cluster_stats, reports) = tokio::join!(
        agent.gateway().stats_collector().cluster_stats(),
        local::collect_node_reports(agent)
    );
    let (findings, passed) = run_checks(CheckInput {
        agent,
        cluster_stats: &cluster_stats,
        node_reports: &reports,
    });
    Ok(Health::new(
        findings,
        HEALTH_CHECKS.map(|check| check.name).into(),
        passed,
    ))
}
