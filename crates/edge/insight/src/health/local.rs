//! The findings that only one node knows: a line for memory that stands still, refused
//! certificates, logs that cannot be opened, and compactions and dead letters that fail.

use std::time::Duration;

use gateway::{Agent, Remote};

use super::findings::Severity::{Critical, Warning};
use super::findings::{Finding, Findings, Problem};
use crate::limits::SCRAPE_WAIT;
use crate::nodes::{NodeReply, NodeRequest, ask_all_within};

/// A stalled client is closed within a few seconds, so a longer standstill has another cause.
const STANDSTILL_MIN: Duration = Duration::from_secs(10);

const MEMORY_STALLED: Problem = Problem {
    id: "memory_stalled",
    severity: Critical,
    fix: "Look for a full disk or partitions that store nothing, and for slow publishers of large \
          messages. If there are none, raise queued.max.request.bytes.",
    command: Some("walser connection list"),
};

pub(super) const CERTIFICATE_REFUSED: Problem = Problem {
    id: "certificate_refused",
    severity: Warning,
    fix: "Replace the file. Do not restart the node before that, unless the change is intended: \
          a start loads the file as it is.",
    command: Some("walser cert show FILE"),
};

const LOG_UNREADABLE: Problem = Problem {
    id: "log_unreadable",
    severity: Critical,
    fix: "Stop the node and put the partition's files back, or delete the topic.",
    command: None,
};

const COMPACTION_FAILS: Problem = Problem {
    id: "compaction_fails",
    severity: Warning,
    fix: "Check the node's disk. The node keeps trying, and the partition grows meanwhile.",
    command: None,
};

const DEAD_LETTERS_FAIL: Problem = Problem {
    id: "dead_letters_fail",
    severity: Warning,
    fix: "Correct the dead-letter topic, or give the group another one. The messages wait meanwhile.",
    command: None,
};

/// The findings of this node.
pub(crate) fn of_this_node(remote: &Remote) -> Vec<Finding> {
    let node = remote.node().id;
    let mut findings = Findings::default();

    let pressure = remote.replicas.budget.pressure();
    if pressure.standstill >= STANDSTILL_MIN {
        let summary = format!(
            "Connections of node {node} that wait for memory: {}. Their line has not moved for {} s.",
            pressure.waiters,
            pressure.standstill.as_secs()
        );
        findings.add(MEMORY_STALLED, summary);
    }

    for refused in remote.guard.refused_certificates() {
        let summary = format!(
            "Node {node} keeps the old certificate of its listener {}: {}.",
            refused.listener, refused.reason
        );
        findings.add(CERTIFICATE_REFUSED, summary);
    }

    if let failures @ [first, ..] = &remote.replicas.open_failures()[..] {
        let summary = format!(
            "Offline partitions whose only replica node {node} cannot open: {}. The first: {first}.",
            failures.len()
        );
        findings.add(LOG_UNREADABLE, summary);
    }

    for failure in remote.replicas.cleaners.failures() {
        let summary = format!(
            "Node {node} cannot compact partition {} of {}: {}.",
            failure.partition, failure.topic, failure.error
        );
        findings.add(COMPACTION_FAILS, summary);
    }

    for (group, error) in remote.drivers.queues.dead_letter_failures() {
        let summary =
            format!("Node {node} cannot write the dead letters of group {group}: {error}.");
        findings.add(DEAD_LETTERS_FAIL, summary);
    }
    findings.all
}

/// The findings of all nodes that answer.
pub(super) async fn of_all_nodes(agent: &Agent) -> Vec<Finding> {
    let mut all = Vec::new();
    for (_, reply) in ask_all_within(agent, &NodeRequest::Findings, SCRAPE_WAIT).await.replies {
        if let NodeReply::Findings(findings) = reply {
            all.extend(findings);
        }
    }
    all
}
