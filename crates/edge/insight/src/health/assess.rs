//! Turns what is known about a cluster into findings. It asks no node, so every view can call it.

use std::collections::BTreeSet;

use broker::access::{Action, Resource};
use gateway::Agent;
use monitor::{Group, Survey};

use super::findings::{Finding, Findings};
use super::mirrors;
use super::policy;
use super::problems::*;
use super::report::NodeReport;

/// A group falls behind if its lag is above this, and has grown at each of the last points of its history.
const LAG_MIN: i64 = 1000;
const GROWING_POINTS: usize = 6;
/// So many voters survive the loss of one.
const VOTERS_MIN: usize = 3;

/// What the checks look at.
#[derive(Clone, Copy)]
pub(super) struct Evidence<'a> {
    /// The caller, who sees only the topics and groups that it may describe.
    pub agent: &'a Agent,
    pub survey: &'a Survey,
    pub reports: &'a [NodeReport],
}

/// Looks for one family of problems.
pub(super) struct Check {
    /// What holds if the check finds nothing.
    pub name: &'static str,
    run: fn(Evidence<'_>, &mut Findings),
}

pub(super) const CHECKS: [Check; 6] = [
    Check { name: "All nodes answer, and a majority has a controller", run: nodes },
    Check { name: "Every partition has a leader and its replicas", run: partitions },
    Check { name: "All disks work and have room", run: disks },
    Check { name: "Groups keep up with their topics", run: groups },
    Check { name: "No dead letter is open", run: letters },
    Check {
        name: "This node's listeners are protected, and its certificates are valid",
        run: security,
    },
];

/// Runs all checks. Returns the findings, and the names of the checks that have passed.
pub(super) fn assess(evidence: Evidence<'_>) -> (Findings, Vec<&'static str>) {
    let Evidence { agent, reports, .. } = evidence;
    let mut findings = Findings::default();
    let mut passed = Vec::new();
    for Check { name, run } in CHECKS {
        let known = findings.all.len();
        run(evidence, &mut findings);
        if findings.all.iter().skip(known).all(Finding::is_outside_checks) {
            passed.push(name);
        }
    }

    for finding in reports.iter().flat_map(|report| &report.findings) {
        // The answering node has its problems with the bucket in its condition too.
        if !findings.all.contains(finding) {
            findings.all.push(finding.clone());
        }
    }
    // Several nodes may have refused the same client.
    for summary in BTreeSet::from_iter(reports.iter().flat_map(|report| &report.outdated_clients)) {
        findings.add(OUTDATED, summary.clone());
    }
    mirrors::report(&agent.gateway().image(), reports, &mut findings);
    policy::report(agent, &mut findings);
    (findings, passed)
}

/// Reports the problems of the quorum, nodes that are down, drained or silent, and too few voters.
fn nodes(Evidence { agent, survey, .. }: Evidence<'_>, findings: &mut Findings) {
    let gateway = agent.gateway();
    let image = gateway.image();
    findings.all.extend(gateway.condition().problems.into_iter().map(Finding::from));

    for node in image.brokers() {
        // A node with a hung disk still runs, and has a finding of its own.
        if gateway.remote().node().quorum.reports_hung_disk(node.id) {
            continue;
        }
        if node.fenced {
            findings.add(NODE_DOWN, format!("Node {} is down.", node.id));
        } else if image.service(node.id) == broker::Service::Drained {
            findings.add(
                DRAINED,
                format!("Node {} is drained, so it leads only where no other node can.", node.id),
            );
        } else if survey.missing.contains(&node.id.0) {
            findings
                .add(NODE_SILENT, format!("Node {} has not reported all its figures.", node.id));
        }
    }

    match (image.brokers().count(), gateway.quorum_status().voters.len()) {
        (2, _) => {
            findings.add(TWO_NODES, "A cluster of two nodes can stop when one fails.".to_owned());
        }
        (nodes @ VOTERS_MIN.., voters @ ..VOTERS_MIN) => findings.add(
            FEW_VOTERS,
            format!("Voters among the {nodes} nodes: {voters}. The loss of one stops the cluster."),
        ),
        _ => {}
    }
}

/// Reports the partitions that lack in-sync replicas, acknowledge nothing, or that their preferred replica does not lead.
fn partitions(Evidence { agent, survey, reports }: Evidence<'_>, findings: &mut Findings) {
    for (problem, count, which) in [
        (UNDER_MIN, survey.counts.under_min_in_sync, "that refuse records for lack of replicas"),
        (UNDER_REPLICATED, survey.counts.under_replicated, "with a replica that is not in sync"),
        (NOT_PREFERRED, survey.counts.not_preferred, "that their preferred replica does not lead"),
    ] {
        if count > 0 {
            findings.add(
                problem,
                format!("Partitions {which}: {count}, including those of internal topics."),
            );
        }
    }

    for NodeReport { node, stuck_partitions: stuck, .. } in reports {
        if !stuck.is_empty() {
            let visible =
                stuck.iter().find(|(topic, _)| agent.may(Action::Describe, Resource::topic(topic)));
            let example = visible
                .map(|(topic, number)| format!(", such as {topic}-{number}"))
                .unwrap_or_default();
            let count = stuck.len();
            let summary =
                format!("Partitions of node {node} that acknowledge no records: {count}{example}.");
            findings.add(STUCK, summary);
        }
    }
}

/// Reports the disks that have failed, are full, or have less than 10 % free.
fn disks(Evidence { survey, .. }: Evidence<'_>, findings: &mut Findings) {
    for (node, figures) in &survey.nodes {
        for disk in &figures.disks {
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

/// Reports the groups that lost records to retention, that have a lag and no members, whose lag keeps growing, or whose members differ.
fn groups(Evidence { agent, survey, reports }: Evidence<'_>, findings: &mut Findings) {
    let is_growing = |name| {
        let lags = agent.gateway().surveyor().history.lock().lag(name);
        lags.last_chunk::<GROWING_POINTS>()
            .is_some_and(|last| last.is_sorted_by(|(_, earlier), (_, later)| earlier < later))
    };
    for group @ Group { name, lag, .. } in &survey.groups {
        let is_visible = agent.may(Action::Describe, Resource::group(name))
            && group
                .topics
                .iter()
                .all(|(topic, _)| agent.may(Action::Describe, Resource::topic(topic)));
        if !is_visible {
            continue;
        }

        let known = findings.all.len();
        if let Some(topic) = overtaken_in(group, survey) {
            findings.add(
                OVERTAKEN,
                format!("Records of '{topic}' were deleted before the group '{name}' read them."),
            );
        } else if *lag > 0 && group.members == 0 {
            findings.add(IDLE, format!("The group '{name}' has a lag of {lag} and no members."));
        } else if *lag > LAG_MIN && is_growing(name) {
            findings.add(
                BEHIND,
                format!("The group '{name}' has a lag of {lag}, which keeps growing."),
            );
        }

        // Clients choose the name, and people paste the command into a shell.
        let is_plain = name.starts_with(char::is_alphanumeric)
            && name.chars().all(|it| it.is_ascii_alphanumeric() || "._-".contains(it));
        if is_plain && let Some(added) = findings.all.get_mut(known) {
            added.command = GROUP.map(|it| it.replace("GROUP", name));
        }
    }

    for (name, how) in reports.iter().flat_map(|report| &report.mixed_groups) {
        if agent.may(Action::Describe, Resource::group(name)) {
            findings.add(MIXED, format!("The group '{name}' is mixed: {how}."));
        }
    }
}

/// Reports the topics that have open dead letters.
fn letters(Evidence { agent, survey, .. }: Evidence<'_>, findings: &mut Findings) {
    for topic in survey.image.topics() {
        if let Some(count @ 1..) = survey.topic(topic.id).open_letters
            && agent.may(Action::Describe, Resource::topic(&topic.name))
        {
            findings.add(DEAD_LETTERS, format!("Open dead letters in '{}': {count}.", topic.name));
        }
    }
}

/// A topic in which records were deleted before the group read them.
fn overtaken_in<'a>(group: &'a Group, survey: &Survey) -> Option<&'a str> {
    group.topics.iter().find_map(|(topic, positions)| {
        let figures = survey.topic(survey.image.topic(topic)?.id);
        positions
            .iter()
            .any(|at| figures.extent(at.partition).is_some_and(|it| at.offset < it.start))
            .then_some(&**topic)
    })
}

/// Reports listeners that need no authentication, and certificates that expire or were refused.
fn security(Evidence { agent, reports, .. }: Evidence<'_>, findings: &mut Findings) {
    let guard = agent.gateway().guard();
    let config = agent.gateway().config();
    let is_open = guard.permits(&guard.anonymous([0; 4].into()), Action::Alter, Resource::CLUSTER)
        && !config.security.has_login();
    if is_open {
        for listener in config.public_addresses().iter() {
            let summary = format!("Anyone who reaches {listener} can read and delete everything.");
            findings.add(UNPROTECTED, summary);
        }
    }
    if guard.policy().is_secured() && !config.security.has_login() {
        findings.add(
            UNPROTECTED,
            "This cluster was secured, and this node runs without authentication.".to_owned(),
        );
    }
    findings.all.extend(reports.iter().flat_map(|report| &report.certificates).cloned());
}
