//! What only one node knows about the cluster's health.

use std::time::Duration;

use broker::security::limits::{DAY_MS, EXPIRY_NOTICE_MS};
use env::clock::timeout;
use gateway::{Agent, Remote};

use super::findings::{Finding, Findings};
use super::outdated;
use super::problems::*;
use super::report::NodeReport;
use crate::groups::Groups;
use crate::inspector::Inspector;
use crate::limits::SCRAPE_WAIT;
use crate::nodes::{NodeReply, NodeRequest, ask_all_within};

/// A stalled client is closed within a few seconds, so a longer standstill has another cause.
const STANDSTILL_MIN: Duration = Duration::from_secs(10);

/// The report of this node.
pub(crate) async fn report(here: &Inspector) -> NodeReport {
    // A coordinator that waits must not hide the rest.
    let mixed_groups = timeout(SCRAPE_WAIT / 2, Groups::mixed(here)).await.unwrap_or_default();
    let remote = &here.remote;
    let stuck = remote.replicas.replicator.stuck_partitions();
    let protocols = here.protocols.read();
    let mut findings = stalled_work(remote);
    findings.extend(here.cluster.own_problems().into_iter().map(Finding::from));
    NodeReport {
        node: remote.node().id,
        findings,
        certificates: certificates(remote),
        stuck_partitions: stuck.iter().map(|id| (id.topic.to_string(), id.index)).collect(),
        mixed_groups,
        outdated_clients: outdated::summaries(),
        stalled_mirrors: protocols.iter().flat_map(|protocol| protocol.stalled()).collect(),
        incomplete_mirrors: protocols.iter().flat_map(|protocol| protocol.incomplete()).collect(),
    }
}

/// The reports of all nodes that answer. A node that does not is a finding of its own.
pub(super) async fn reports_of_all(agent: &Agent) -> Vec<NodeReport> {
    let replies = ask_all_within(agent, &NodeRequest::Health, SCRAPE_WAIT).await.replies;
    let reports = replies.into_iter().filter_map(|(_, reply)| match reply {
        NodeReply::Health(report) => Some(*report),
        _ => None,
    });
    reports.collect()
}

/// The certificates that expire soon, and the renewed ones that the node has refused.
fn certificates(remote: &Remote) -> Vec<Finding> {
    let node = remote.node().id;
    let mut findings = Findings::default();
    for certificate in remote.guard.certificates() {
        let when = match certificate.expires_ms - remote.now_ms() {
            ..=0 => "has expired".to_owned(),
            left @ ..EXPIRY_NOTICE_MS => format!("expires within {} days", left / DAY_MS + 1),
            _ => continue,
        };
        let summary = format!("The certificate {} of node {node} {when}.", certificate.subject);
        findings.add(CERTIFICATE, summary);
    }
    for refused in remote.guard.refused_certificates() {
        let summary = format!(
            "Node {node} keeps the old certificate of its listener {}: {}.",
            refused.listener, refused.reason
        );
        findings.add(CERTIFICATE_REFUSED, summary);
    }

    findings.all
}

/// The work that makes no progress: waits for memory, the opening of logs, compactions and dead letters.
fn stalled_work(remote: &Remote) -> Vec<Finding> {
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

    let (alone, replicated): (Vec<_>, Vec<_>) =
        remote.replicas.open_failures().into_iter().partition(|(replicas, _)| *replicas == 1);
    if let [(_, first), ..] = &alone[..] {
        let summary = format!(
            "Offline partitions whose only replica node {node} cannot open: {}. The first: {first}.",
            alone.len()
        );
        findings.add(LOG_UNREADABLE, summary);
    }
    if let [(_, first), ..] = &replicated[..] {
        let count = replicated.len();
        let summary =
            format!("Replicas that node {node} cannot open: {count}. The first: {first}.");
        findings.add(REPLICA_UNREADABLE, summary);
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
