//! The health of a cluster: one list of findings, each with its fix.
//!
//! The command line, the HTTP API, the metrics and RabbitMQ's checks only filter and print this list.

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

use self::assess::{CHECKS, Evidence, assess};
use self::findings::Findings;
pub use self::findings::{Finding, Severity};
pub use self::stopping::{
    can_restart, can_stop, is_in_sync, others_catch_up, reserve_stop, under_replicated,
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
        Health { status: findings.sort_for_status(), checks, passed, findings: findings.all }
    }

    /// The health as a node knows it that [cannot judge](broker::Condition::can_judge) its cluster.
    #[must_use]
    pub fn of_condition(problems: Vec<broker::Problem>) -> Health {
        let findings = Findings { all: problems.into_iter().map(Finding::from).collect() };
        Health { status: "critical", ..Health::new(findings, vec![CHECKS[0].name], Vec::new()) }
    }
}

/// Runs all health checks.
#[env::boxed]
pub async fn show(agent: &Agent) -> Result<Health> {
    let health = without_queues(agent).await?;
    if health.checks.len() < CHECKS.len() {
        return Ok(health);
    }

    let Health { mut checks, mut passed, findings, .. } = health;
    let mut findings = Findings { all: findings };
    let idle = queues::idle(agent).await;
    checks.push(QUEUES_CHECK);
    if idle.is_complete && idle.summaries.is_empty() {
        passed.push(QUEUES_CHECK);
    }
    for summary in idle.summaries {
        findings.add(problems::QUEUE_IDLE, summary);
    }
    Ok(Health::new(findings, checks, passed))
}

/// Like [`show`], with figures that are newer than the call. A script checks right after a change.
pub async fn show_fresh(agent: &Agent) -> Result<Health> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    agent.gateway().surveyor().note_change(true);
    show(agent).await
}

/// The findings that keep records from being stored or read.
pub async fn critical(agent: &Agent) -> Result<Vec<Finding>> {
    let Health { findings, .. } = without_queues(agent).await?;
    Ok(findings.into_iter().filter(|finding| finding.severity == Severity::Critical).collect())
}

/// The findings for the metrics of this node. What only another node knows is in that node's metrics.
pub(crate) async fn of_this_node(agent: &Agent, survey: &Survey) -> Vec<Finding> {
    let condition = agent.gateway().condition();
    if !condition.can_judge() {
        return Health::of_condition(condition.problems).findings;
    }
    let reports = [local::report(&agent.gateway().part::<Inspector>()).await];
    assess(Evidence { agent, survey, reports: &reports }).0.all
}

/// Runs all checks but that for idle queues, which is costly and only informs.
#[env::boxed]
async fn without_queues(agent: &Agent) -> Result<Health> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    let condition = agent.gateway().condition();
    if !condition.can_judge() {
        return Ok(Health::of_condition(condition.problems));
    }

    let (survey, reports) =
        tokio::join!(agent.gateway().surveyor().survey(), local::reports_of_all(agent));
    let (findings, passed) = assess(Evidence { agent, survey: &survey, reports: &reports });
    Ok(Health::new(findings, CHECKS.map(|check| check.name).into(), passed))
}
