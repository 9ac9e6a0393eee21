//! What only one node knows about the cluster's health.

use std::sync::Arc;
use std::time::Duration;

use broker::security::limits::{DAY_MS, EXPIRY_NOTICE_MS};
use env::clock::timeout;
use gateway::{Agent, InternalClient};

use super::findings::{Finding, Findings};
use super::outdated;
use super::problems::*;
use super::report::NodeReport;
use crate::groups::GroupInspection;
use crate::inspector::{Inspect, Inspector};
use crate::limits::SCRAPE_WAIT;
use crate::nodes::{NodeRequest, NodeResponse, call_all_nodes_with_timeout};

/// A stalled client is closed within a few seconds, so a longer wait for memory has another cause.
const MEMORY_STALL_MIN: Duration = Duration::from_secs(10);

/// Collects the health problems that only this node knows, for the node that assesses the cluster.
pub(crate) async fn build_node_report(inspector: &Inspector) -> NodeReport {
    // A group coordinator that is slow to respond must not hide the other problems.
    let mixed_groups = timeout(
        SCRAPE_WAIT / 2,
        GroupInspection::with_mismatched_subscriptions(inspector),
    )
    .await
    .unwrap_or_default();
    let client = &inspector.internal_client;
    let stuck_partitions = client.replicas.replicator.stuck_partitions();
    let protocols = inspector.protocols.read();
    let mut findings = check_stalled_work(client);
    findings.extend(
        inspector
            .cluster
            .local_problems()
            .into_iter()
            .map(Finding::from),
    );
    findings.extend(check_memory_limits(client, &protocols));
    NodeReport {
        node: client.node().id,
        findings,
        certificates: check_certificates(client),
        stuck_partitions: stuck_partitions
            .iter()
            .map(|id| (id.topic.to_string(), id.index))
            .collect(),
        mismatched_groups: mixed_groups,
        outdated_clients: outdated::describe_outdated_clients(),
        stalled_mirrors: protocols
            .iter()
            .flat_map(|protocol| protocol.stalled_mirrors())
            .collect(),
        incomplete_mirrors: protocols
            .iter()
            .flat_map(|protocol| protocol.incomplete_mirrors())
            .collect(),
    }
}

/// Asks all nodes for the health problems that only they know. Leaves out a node that does not
/// respond, which has a finding of its own.
pub(super) async fn collect_node_reports(agent: &Agent) -> Vec<NodeReport> {
    let replies = call_all_nodes_with_timeout(agent, &NodeRequest::Health, SCRAPE_WAIT)
        .await
        .by_node;
    let reports = replies.into_iter().filter_map(|(_, reply)| match reply {
        NodeResponse::Health(report) => Some(*report),
        _ => None,
    });
    reports.collect()
}

/// Reports this node's TLS certificates that expire soon, and the renewed ones that it has
/// rejected.
fn check_certificates(client: &InternalClient) -> Vec<Finding> {
    let node = client.node().id;
    let mut findings = Findings::default();
    for certificate in client.guard.certificates() {
        let expiry = match certificate.expires_ms - client.now_ms() {
            ..=0 => "has expired".to_owned(),
            remaining_ms @ ..EXPIRY_NOTICE_MS => {
                format!("expires within {} days", remaining_ms / DAY_MS + 1)
            }
            _ => continue,
        };
        let summary = format!(
            "The certificate {} of node {node} {expiry}.",
            certificate.subject
        );
        findings.add(CERTIFICATE_EXPIRES, summary);
    }
    for rejected in client.guard.rejected_certificates() {
        let summary = format!(
            "Node {node} keeps the old certificate of its listener {}: {}.",
            rejected.listener, rejected.reason
        );
        findings.add(CERTIFICATE_REJECTED, summary);
    }

    findings.all
}

/// Reports the work on this node that makes no progress: connections that wait for memory, logs
/// that cannot be opened, failing compactions, and dead letters that cannot be written.
fn check_stalled_work(client: &InternalClient) -> Vec<Finding> {
    let node = client.node().id;
    let mut findings = Findings::default();

    let pressure = client.replicas.budget.wait_stats();
    if pressure.time_without_progress >= MEMORY_STALL_MIN {
        let summary = format!(
            "Connections of node {node} that wait for memory: {}. Their line has not moved for {} s.",
            pressure.waiters,
            pressure.time_without_progress.as_secs()
        );
        findings.add(MEMORY_STALLED, summary);
    }

    let (unreplicated, replicated): (Vec<_>, Vec<_>) = client
        .replicas
        .open_failures()
        .into_iter()
        .partition(|(replica_count, _)| *replica_count == 1);
    if let [(_, first_error), ..] = &unreplicated[..] {
        let summary = format!(
            "Offline partitions whose only replica node {node} cannot open: {}. The first: {first_error}.",
            unreplicated.len()
        );
        findings.add(LOG_UNREADABLE, summary);
    }
    if let [(_, first_error), ..] = &replicated[..] {
        let count = replicated.len();
        let summary =
            format!("Replicas that node {node} cannot open: {count}. The first: {first_error}.");
        findings.add(REPLICA_UNREADABLE, summary);
    }
    for failure in client.replicas.cleaners.failures() {
        let summary = format!(
            "Node {node} cannot compact partition {} of {}: {}.",
            failure.partition, failure.topic, failure.error
        );
        findings.add(COMPACTION_FAILS, summary);
    }

    for (group, error) in client.drivers.queues.dead_letter_failures() {
        let summary =
            format!("Node {node} cannot write the dead letters of group {group}: {error}.");
        findings.add(DEAD_LETTERS_FAIL, summary);
    }
    findings.all
}

fn check_memory_limits(client: &InternalClient, protocols: &[Arc<dyn Inspect>]) -> Vec<Finding> {
    let node = client.node().id;
    let mut findings = Findings::default();
    for setting in protocols
        .iter()
        .flat_map(|protocol| protocol.exhausted_memory_settings())
    {
        let summary = format!("Node {node} refuses clients, because it has used up {setting}.");
        findings.add(MEMORY_EXHAUSTED, summary);
    }
    findings.all
}
