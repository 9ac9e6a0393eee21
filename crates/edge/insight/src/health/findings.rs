//! One health finding, its kind, and a list of them.

use std::borrow::Cow;

use serde::{Deserialize, Serialize};

use self::Severity::{Critical, Info, Warning};

/// The most findings of one kind, so that thousands of groups do not hide the rest.
const FINDINGS_PER_KIND_MAX: usize = 10;

/// How urgent a finding is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Records cannot be stored or read.
    Critical,
    /// Something is at risk, or makes no progress.
    Warning,
    /// Worth knowing.
    Info,
}

/// One problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "http", derive(schemars::JsonSchema))]
pub struct Finding {
    /// The code of the health finding. Several findings can have the same code.
    pub id: Cow<'static, str>,
    /// How urgent it is.
    pub severity: Severity,
    summary: String,
    fix: Cow<'static, str>,
    pub(super) command: Option<String>,
}

impl Finding {
    /// Whether a script, such as a rolling restart, should stop because of this finding. That holds
    /// for critical findings, and for those that a restart would make worse.
    #[must_use]
    pub fn stops_scripts(&self) -> bool {
        self.severity == Critical
            || ["clock", "settings", "certificate_refused"].contains(&&*self.id)
    }
    /// Whether the finding is about the object store, retention or the balancer. Such a finding
    /// comes with the node's own problems, but fails none of the named health checks.
    pub(super) fn is_unrelated_to_checks(&self) -> bool {
        self.id.starts_with("bucket")
            || ["lost_object", "retention_held", "balancer_paused"].contains(&&*self.id)
    }
}

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} {}", self.summary, self.fix)?;
        self.command
            .as_ref()
            .map_or(Ok(()), |command| write!(f, " Run: {command}"))
    }
}

impl From<broker::HealthProblem> for Finding {
    fn from(problem: broker::HealthProblem) -> Finding {
        let broker::HealthProblem {
            id,
            is_critical,
            summary,
            fix,
            command,
        } = problem;
        Finding {
            id,
            severity: if is_critical { Critical } else { Warning },
            summary,
            fix,
            command,
        }
    }
}

/// The problems that the health checks have found so far.
#[derive(Default)]
pub(super) struct Findings {
    pub(super) all: Vec<Finding>,
}

/// A kind of problem. A finding adds a summary of one case.
#[derive(Clone, Copy)]
pub(super) struct ProblemKind {
    pub(super) id: &'static str,
    pub(super) severity: Severity,
    /// What an operator should do.
    pub(super) fix: &'static str,
    /// A command that helps.
    pub(super) command: Option<&'static str>,
}

impl Findings {
    /// Sorts the most severe finding first, and returns the status that it gives the cluster.
    pub(super) fn sort_and_get_status(&mut self) -> &'static str {
        self.all.sort_by_key(|finding| finding.severity);
        match self.all.first().map(|finding| finding.severity) {
            Some(Critical) => "critical",
            Some(Warning) => "warning",
            Some(Info) | None => "ok",
        }
    }

    /// Adds a finding of the kind `problem`, unless there are already `FINDINGS_PER_KIND_MAX` of
    /// that kind, which could hide the others.
    pub(super) fn add(&mut self, problem: ProblemKind, summary: String) {
        let ProblemKind {
            id,
            severity,
            fix,
            command,
        } = problem;
        if self.all.iter().filter(|finding| finding.id == id).count() < FINDINGS_PER_KIND_MAX {
            self.all.push(Finding {
                id: id.into(),
                severity,
                summary,
                fix: fix.into(),
                command: command.map(str::to_owned),
            });
        }
    }
}
