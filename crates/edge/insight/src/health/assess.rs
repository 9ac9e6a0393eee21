//! Turns what is known about a cluster into findings. It asks no node, so every view can call it.

use std::collections::BTreeSet;

use broker::access::{Action, Resource};
use gateway::Agent;
use monitor::{GroupStats, Survey};

use super::findings::{Finding, Findings};
use super::mirrors;
use super::policy;
use super::problems::*;
use super::report::NodeReport;

/// A group falls behind if its lag is above this, and has grown at each of the last points of its
/// history.
const GROWING_LAG_MIN: i64 = 1000;
const GROWING_LAG_SAMPLES: usize = 6;
/// So many voters survive the loss of one.
const VOTERS_MIN: usize = 3;

/// What the health checks look at.
#[derive(Clone, Copy)]
pub(super) struct CheckInput<'a> {
    /// The caller, who sees only the topics and groups that it may describe.
    pub agent: &'a Agent,
    pub cluster_stats: &'a Survey,
    pub node_reports: &'a [NodeReport],
}

/// Looks for one family of problems.
pub(super) struct HealthCheck {
    /// What holds if the check finds nothing.
    pub name: &'static str,
    run: fn(CheckInput<'_>, &mut Findings),
}

pub(super) const HEALTH_CHECKS: [HealthCheck; 6] = [
    HealthCheck {
        name: "All nodes answer, and a majority has a controller",
        run: check_nodes,
    },
    HealthCheck {
        name: "Every partition has a leader and its replicas",
        run: check_partitions,
    },
    HealthCheck {
        name: "All disks work and have room",
        run: check_disks,
    },
    HealthCheck {
        name: "Groups keep up with their topics",
        run: check_groups,
    },
    HealthCheck {
        name: "No dead letter is open",
        run: check_dead_letters,
    },
    HealthCheck {
        name: "This node's listeners are protected, and its certificates are valid",
        run: check_security,
    },
];

/// Runs all health checks, and adds the problems that single nodes have reported. Returns the
/// findings, and the names of the checks that have passed.
pub(super) fn run_checks(input: CheckInput<'_>) -> (Findings, Vec<&'static str>) {
    let CheckInput {
        agent,
        node_reports: reports,
        ..
    } = input;
    let mut findings = Findings::default();
    let mut passed = Vec::new();
    for HealthCheck { name, run } in HEALTH_CHECKS {
        let count_before = findings.all.len();
        run(input, &mut findings);
        let mut new_findings = findings.all.iter().skip(count_before);
        if new_findings.all(Finding::is_unrelated_to_checks) {
            passed.push(name);
        }
    }

    for finding in reports.iter().flat_map(|report| &report.findings) {
        // `check_nodes` has already added this node's own problems with the object store.
        if !findings.all.contains(finding) {
            findings.all.push(finding.clone());
        }
    }
    // Several nodes may have rejected the same client, so the set removes duplicates.
    for summary in BTreeSet::from_iter(reports.iter().flat_map(|report| &report.outdated_clients)) {
        findings.add(CLIENT_OUTDATED, summary.clone());
    }
    mirrors::check_mirrors(&agent.gateway().image(), reports, &mut findings);
    policy::check_acls_and_quotas(agent, &mut findings);
    (findings, passed)
}

/// Reports the problems of the metadata quorum, nodes that are down, drained or not responding, and
/// too few voters.
fn check_nodes(
    CheckInput {
        agent,
        cluster_stats,
        ..
    }: CheckInput<'_>,
    findings: &mut Findings,
) {
    let gateway = agent.gateway();
    let image = gateway.image();
    findings.all.extend(
        gateway
            .cluster_health()
            .problems
            .into_iter()
            .map(Finding::from),
    );

    for node in image.brokers() {
        // A node with a hung disk still runs, and has a finding of its own.
        if gateway
            .internal_client()
            .node()
            .quorum
            .reports_hung_disk(node.id)
        {
            continue;
        }
        if node.fenced {
            findings.add(NODE_DOWN, format!("Node {} is down.", node.id));
        } else if image.service_state(node.id) == broker::ServiceState::Drained {
            findings.add(
                NODE_DRAINED,
                format!(
                    "Node {} is drained, so it leads only where no other node can.",
                    node.id
                ),
            );
        } else if cluster_stats.missing_nodes.contains(&node.id.0) {
            findings.add(
                NODE_UNRESPONSIVE,
                format!("Node {} has not reported all its figures.", node.id),
            );
        }
    }

    match (
        image.brokers().count(),
        gateway.quorum_status().voters.len(),
    ) {
        (2, _) => {
            findings.add(
                TWO_NODES,
                "A cluster of two nodes can stop when one fails.".to_owned(),
            );
        }
        (nodes @ VOTERS_MIN.., voters @ ..VOTERS_MIN) => findings.add(
            FEW_VOTERS,
            format!("Voters among the {nodes} nodes: {voters}. The loss of one stops the cluster."),
        ),
        _ => {}
    }
}

/// Reports the partitions that lack in-sync replicas, that acknowledge no records, or whose leader
/// is not the preferred replica.
fn check_partitions(
    CheckInput {
        agent,
        cluster_stats,
        node_reports: reports,
    }: CheckInput<'_>,
    findings: &mut Findings,
) {
    for (problem, count, description) in [
        (
            UNDER_MIN_ISR,
            cluster_stats.partition_counts.under_min_in_sync,
            "that refuse records for lack of replicas",
        ),
        (
            UNDER_REPLICATED,
            cluster_stats.partition_counts.under_replicated,
            "with a replica that is not in sync",
        ),
        (
            LEADER_NOT_PREFERRED,
            cluster_stats.partition_counts.not_preferred,
            "that their preferred replica does not lead",
        ),
    ] {
        if count > 0 {
            findings.add(
                problem,
                format!("Partitions {description}: {count}, including those of internal topics."),
            );
        }
    }

    for NodeReport {
        node,
        stuck_partitions,
        ..
    } in reports
    {
        if !stuck_partitions.is_empty() {
            let first_visible = stuck_partitions
                .iter()
                .find(|(topic, _)| agent.is_allowed(Action::Describe, Resource::topic(topic)));
            let example = first_visible
                .map(|(topic, index)| format!(", such as {topic}-{index}"))
                .unwrap_or_default();
            let count = stuck_partitions.len();
            let summary =
                format!("Partitions of node {node} that acknowledge no records: {count}{example}.");
            findings.add(PARTITION_STUCK, summary);
        }
    }
}

/// Reports the disks that have failed, are full, or have less than 10 % free.
fn check_disks(CheckInput { cluster_stats, .. }: CheckInput<'_>, findings: &mut Findings) {
    for (node, node_stats) in &cluster_stats.nodes {
        for disk in &node_stats.disks {
            let name = format!("{} on node {node}", disk.path);
            if let Some(error) = &disk.error {
                findings.add(DISK_FAILED, format!("{name} has failed: {error}"));
            } else if disk.is_full {
                findings.add(DISK_FULL, format!("{name} is full and takes no records."));
            } else if disk.free_bytes < disk.total_bytes.map(|total| total / 10) {
                findings.add(DISK_LOW, format!("{name} has less than 10 % free."));
            }
        }
    }
}

/// Reports the groups that lost records to retention, that have a lag and no members, whose lag
/// keeps growing, or whose members' subscriptions differ. Skips what the caller may not describe.
fn check_groups(
    CheckInput {
        agent,
        cluster_stats,
        node_reports: reports,
    }: CheckInput<'_>,
    findings: &mut Findings,
) {
    let is_lag_growing = |name| {
        let lags = agent.gateway().stats_collector().history.lock().lag(name);
        lags.last_chunk::<GROWING_LAG_SAMPLES>()
            .is_some_and(|samples| samples.is_sorted_by(|(_, earlier), (_, later)| earlier < later))
    };
    for group @ GroupStats { name, lag, .. } in &cluster_stats.groups {
        let is_visible = agent.is_allowed(Action::Describe, Resource::group(name))
            && group
                .topics
                .iter()
                .all(|(topic, _)| agent.is_allowed(Action::Describe, Resource::topic(topic)));
        if !is_visible {
            continue;
        }

        let count_before = findings.all.len();
        if let Some(topic) = find_topic_with_missed_records(group, cluster_stats) {
            findings.add(
                GROUP_MISSED_RECORDS,
                format!("Records of '{topic}' were deleted before the group '{name}' read them."),
            );
        } else if *lag > 0 && group.members == 0 {
            findings.add(
                GROUP_IDLE,
                format!("The group '{name}' has a lag of {lag} and no members."),
            );
        } else if *lag > GROWING_LAG_MIN && is_lag_growing(name) {
            findings.add(
                GROUP_FALLS_BEHIND,
                format!("The group '{name}' has a lag of {lag}, which keeps growing."),
            );
        }

        // The suggested command gets the group's name only if that is safe: clients choose the
        // name, and people paste the command into a shell.
        let is_shell_safe = name.starts_with(char::is_alphanumeric)
            && name
                .chars()
                .all(|c| c.is_ascii_alphanumeric() || "._-".contains(c));
        if is_shell_safe && let Some(new_finding) = findings.all.get_mut(count_before) {
            new_finding.command =
                DESCRIBE_GROUP_COMMAND.map(|command| command.replace("GROUP", name));
        }
    }

    for (name, mismatch) in reports.iter().flat_map(|report| &report.mismatched_groups) {
        if agent.is_allowed(Action::Describe, Resource::group(name)) {
            findings.add(
                GROUP_SUBSCRIPTION_MISMATCH,
                format!("The group '{name}' is mixed: {mismatch}."),
            );
        }
    }
}

/// Reports the topics with dead letters that were neither redriven nor discarded.
fn check_dead_letters(
    CheckInput {
        agent,
        cluster_stats,
        ..
    }: CheckInput<'_>,
    findings: &mut Findings,
) {
    if cluster_stats.total.open_dead_letters.unwrap_or(0) == 0 {
        return;
    }
    for topic in cluster_stats.image.topics() {
        if let Some(count @ 1..) = cluster_stats.topic(topic.id).open_dead_letters
            && agent.is_allowed(Action::Describe, Resource::topic(&topic.name))
        {
            findings.add(
                DEAD_LETTERS,
                format!("Open dead letters in '{}': {count}.", topic.name),
            );
        }
    }
}

/// Finds a topic in which records were deleted before the group read them: a committed offset is
/// below the log start offset.
fn find_topic_with_missed_records<'a>(
    group: &'a GroupStats,
    cluster_stats: &Survey,
) -> Option<&'a str> {
    group.topics.iter().find_map(|(topic, positions)| {
        let topic_stats = cluster_stats.topic(cluster_stats.image.topic(topic)?.id);
        positions
            .iter()
            .any(|position| {
                topic_stats
                    .partition_offsets(position.partition)
                    .is_some_and(|log_range| position.offset < log_range.start)
            })
            .then_some(&**topic)
    })
}

/// Reports listeners that need no authentication, and certificates that expire soon or that a node
/// has rejected on renewal.
fn check_security(
    CheckInput {
        agent,
        node_reports: reports,
        ..
    }: CheckInput<'_>,
    findings: &mut Findings,
) {
    let guard = agent.gateway().guard();
    let config = agent.gateway().config();
    let anonymous = guard.anonymous(std::net::Ipv4Addr::UNSPECIFIED.into());
    let is_unprotected = guard.permits(&anonymous, Action::Alter, Resource::CLUSTER)
        && !config.security.has_authentication();
    if is_unprotected {
        for listener in config.public_addresses().iter() {
            let summary = format!("Anyone who reaches {listener} can read and delete everything.");
            findings.add(UNPROTECTED, summary);
        }
    }
    if guard.policy().is_secured() && !config.security.has_authentication() {
        findings.add(
            UNPROTECTED,
            "This cluster was secured, and this node runs without authentication.".to_owned(),
        );
    }
    findings.all.extend(
        reports
            .iter()
            .flat_map(|report| &report.certificates)
            .cloned(),
    );
}
