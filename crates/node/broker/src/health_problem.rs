//! One problem of a cluster's health, as an operator reads it. `health` finds the problems.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};

/// One thing that is wrong.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HealthProblem {
    /// The kind of problem.
    pub id: Cow<'static, str>,
    /// Whether records cannot be written or read because of it.
    pub is_critical: bool,
    /// What is wrong, and what is at risk.
    pub summary: String,
    /// What to do.
    pub fix: Cow<'static, str>,
    /// The command for that.
    pub command: Option<String>,
}

/// The problems of partitions that follow from one version of the metadata.
#[derive(Debug, Default)]
pub(crate) struct PartitionProblems {
    pub metadata_version: Option<u64>,
    pub problems: Vec<HealthProblem>,
}

impl fmt::Display for HealthProblem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.summary, self.fix)?;
        self.command
            .as_ref()
            .map_or(Ok(()), |command| write!(f, " Run: {command}"))
    }
}
