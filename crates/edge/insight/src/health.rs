//! Looks for problems. Every finding says how to fix it.

pub(crate) mod findings;
pub(crate) mod local;
mod mirrors;
mod outdated;
mod policy;
mod queues;
mod stopping;

use broker::access::{Action, Resource};
use gateway::{Agent, Result};
use monitor::{Group, Survey};
use serde::Serialize;

pub use self::findings::Finding;
use self::findings::Severity::{Critical, Info, Warning};
use self::findings::{Findings, Problem};
use self::local::CERTIFICATE_REFUSED;
use self::mirrors::Fault;
pub use self::stopping::{can_restart, can_stop, is_in_sync, others_catch_up, under_replicated};
use crate::limits::SCRAPE_WAIT;
use crate::nodes::{NodeReply, NodeRequest, ask_all_within};

/// A check that needs no request to another node.
struct Check {
    /// What holds if the check finds nothing.
    name: &'static str,
    run: fn(&Agent, &Survey, &mut Findings),
}

const PARTITIONS_CHECK: &str = "Every partition has a leader and its replicas";
const GROUPS_CHECK: &str = "Groups keep up with their topics";
const SECURITY_CHECK: &str = "This node's listeners are protected, and its certificates are valid";
const QUEUES_CHECK: &str = "Every queue with waiting messages has a consumer";

const CHECKS: [Check; 6] = [
    Check { name: "All nodes answer, and a majority has a controller", run: nodes },
    Check { name: PARTITIONS_CHECK, run: partitions },
    Check { name: "All disks work and have room", run: disks },
    Check { name: GROUPS_CHECK, run: groups },
    Check { name: "No dead letter is open", run: letters },
    Check { name: SECURITY_CHECK, run: security },
];

const DAY_MS: i64 = 24 * 3600 * 1000;
const CERTIFICATE_DAYS_MIN: i64 = 14;

/// A group falls behind if its lag is above this, and has grown at each of the last points of its history.
const LAG_MIN: i64 = 1000;
const GROWING_POINTS: usize = 6;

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
    findings: Vec<Finding>,
}

impl Health {
    /// The health of a node that still waits for its cluster.
    #[must_use]
    pub fn of_waiting(problems: Vec<broker::Problem>) -> Health {
        Health {
            status: "critical",
            checks: vec![CHECKS[0].name],
            passed: Vec::new(),
            findings: problems.into_iter().map(Finding::from).collect(),
        }
    }
}

const STATUS: Option<&str> = Some("walser cluster status");

const NODE_DOWN: Problem = Problem {
    id: "node_down",
    severity: Warning,
    fix: "Start it again. If it is gone for good, remove it with 'walser cluster remove'.",
    command: STATUS,
};
const NODE_SILENT: Problem = Problem {
    id: "node_silent",
    severity: Warning,
    fix: "Wait if it has just started. Otherwise read its log, and check that other nodes reach its advertised listener.",
    command: STATUS,
};
const DRAINED: Problem = Problem {
    id: "node_drained",
    severity: Info,
    fix: "Undrain it when its maintenance is over.",
    command: Some("walser cluster undrain NODE"),
};
const TWO_NODES: Problem = Problem {
    id: "two_nodes",
    severity: Info,
    fix: "Add a third node.",
    command: Some("walser start --join HOST:PORT"),
};
const UNDER_MIN: Problem = Problem {
    id: "under_min_in_sync",
    severity: Critical,
    fix: "Start the nodes that are down, or lower min.insync.replicas.",
    command: STATUS,
};
const UNDER_REPLICATED: Problem = Problem {
    id: "under_replicated",
    severity: Warning,
    fix: "Start the nodes that are down. If all run, check the disks and the network of the followers.",
    command: STATUS,
};
const STUCK: Problem = Problem {
    id: "partition_stuck",
    severity: Critical,
    fix: "Check the disks of their replicas, and the network between those nodes.",
    command: STATUS,
};
const NOT_PREFERRED: Problem = Problem {
    id: "not_preferred",
    severity: Info,
    fix: "Elect the preferred leaders once all replicas are in sync.",
    command: None,
};
const DISK_FAILED: Problem = Problem {
    id: "disk_failed",
    severity: Critical,
    fix: "Repair or replace the disk, and restart the node.",
    command: None,
};
const MAKE_ROOM: &str =
    "Lower retention.ms or retention.bytes of the largest topics, delete topics, or add space.";
const DISK_FULL: Problem =
    Problem { id: "disk_full", severity: Critical, fix: MAKE_ROOM, command: None };
const DISK_LOW: Problem =
    Problem { id: "disk_low", severity: Warning, fix: MAKE_ROOM, command: None };
const GROUP: Option<&str> = Some("walser group describe GROUP");
const OVERTAKEN: Problem = Problem {
    id: "group_overtaken",
    severity: Warning,
    fix: "Raise the topic's retention, and reset the group's offsets. Delete the group if nobody uses it.",
    command: GROUP,
};
const IDLE: Problem = Problem {
    id: "group_idle",
    severity: Info,
    fix: "Start its consumers, or delete the group if nobody uses it.",
    command: GROUP,
};
const BEHIND: Problem = Problem {
    id: "group_behind",
    severity: Warning,
    fix: "Check whether a consumer is stuck, or add consumers.",
    command: GROUP,
};
const MIXED: Problem = Problem {
    id: "group_mixed",
    severity: Warning,
    fix: "Give each kind of consumer a group of its own.",
    command: Some("walser backlog"),
};
const QUEUE_IDLE: Problem = Problem {
    id: "queue_idle",
    severity: Info,
    fix: "Start its consumers, or delete the queue if nobody uses it.",
    command: Some("walser backlog --kind queue"),
};
const DEAD_LETTERS: Problem = Problem {
    id: "dead_letters",
    severity: Warning,
    fix: "Find out why they have failed. Then redrive or discard them.",
    command: Some("walser dlq list"),
};
const MIRROR: Option<&str> = Some("walser mirror status");
const MIRROR_STOPPED: Problem = Problem {
    id: "mirror_stopped",
    severity: Warning,
    fix: "Find out what has happened at the source. The copy keeps its records.",
    command: MIRROR,
};
const MIRROR_STALLED: Problem = Problem {
    id: "mirror_stalled",
    severity: Warning,
    fix: "Check the source, and its file on each node. The mirror goes on by itself.",
    command: MIRROR,
};
const MIRROR_INCOMPLETE: Problem = Problem {
    id: "mirror_incomplete",
    severity: Warning,
    fix: "Remove each problem that its status names, or leave that part out.",
    command: MIRROR,
};
const MIRROR_PAUSED: Problem = Problem {
    id: "mirror_paused",
    severity: Info,
    fix: "Resume it before the source deletes what the copy lacks.",
    command: MIRROR,
};
const RESTORE: Problem = Problem {
    id: "restore_unfinished",
    severity: Warning,
    fix: "If its command has ended, run that again, or give the restore up.",
    command: MIRROR,
};
const OUTDATED: Problem = Problem {
    id: "client_outdated",
    severity: Warning,
    fix: broker::refusals::OUTDATED_CURE,
    command: Some("walser message drops"),
};
const UNPROTECTED: Problem = Problem {
    id: "unprotected",
    severity: Warning,
    fix: "Restart the node with TLS and authentication. On loopback, that takes --secure.",
    command: Some("walser start --listen ADDRESS"),
};
const CERTIFICATE: Problem = Problem {
    id: "certificate",
    severity: Warning,
    fix: "Renew it, or replace its file. The node needs no restart.",
    command: Some("walser cert renew"),
};

/// The findings that a script should stop for: those that keep records from being stored or read, clocks that are apart,
/// settings that differ, and certificates that a restart would load although they cannot work.
#[env::boxed]
pub async fn check(agent: &Agent) -> Result<Vec<Finding>> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    agent.gateway().surveyor().note_change(true);
    let Health { mut findings, .. } = without_queues(agent).await?;
    let warnings = ["clock", "settings", CERTIFICATE_REFUSED.id];
    findings.retain(|it| it.severity == Critical || warnings.contains(&&*it.id));
    Ok(findings)
}

/// The findings that keep records from being stored or read.
pub async fn critical(agent: &Agent) -> Result<Vec<Finding>> {
    let Health { findings, .. } = without_queues(agent).await?;
    Ok(findings.into_iter().filter(|it| it.severity == Critical).collect())
}

/// Runs all health checks.
#[env::boxed]
pub async fn show(agent: &Agent) -> Result<Health> {
    let mut health = without_queues(agent).await?;
    let idle = queues::idle(agent).await;

    health.checks.push(QUEUES_CHECK);
    if idle.is_complete && idle.summaries.is_empty() {
        health.passed.push(QUEUES_CHECK);
    }

    let mut findings = Findings { all: health.findings };
    for summary in idle.summaries {
        findings.add(QUEUE_IDLE, summary);
    }
    policy::report(agent, &mut findings);
    Ok(Health { status: findings.sort_for_status(), findings: findings.all, ..health })
}

/// Runs all checks but those for idle queues and for ACLs. Probes use this, because these two are
/// costly and find nothing critical.
#[env::boxed]
async fn without_queues(agent: &Agent) -> Result<Health> {
    agent.require(Action::Describe, Resource::CLUSTER)?;
    let survey = agent.gateway().surveyor().survey().await;
    let mut findings = Findings::default();

    let mut passed = Vec::new();
    for Check { name, run } in CHECKS {
        let known = findings.all.len();
        run(agent, &survey, &mut findings);
        if findings.all.iter().skip(known).all(Finding::is_outside_checks) {
            passed.push(name);
        }
    }

    let (local, stuck, outdated, ()) = tokio::join!(
        local::of_all_nodes(agent),
        stuck_partitions(agent),
        outdated::summaries(agent),
        mixed_groups(agent, &mut findings)
    );
    findings.all.extend(local);
    for summary in outdated {
        findings.add(OUTDATED, summary);
    }
    for summary in stuck {
        findings.add(STUCK, summary);
    }
    mirrors(agent, &mut findings).await;
    findings.all.extend(agent.damage().await?.into_iter().map(Finding::from));

    let has = |problem: Problem| findings.all.iter().any(|it| it.id == problem.id);
    passed.retain(|name| match *name {
        PARTITIONS_CHECK => !has(STUCK),
        GROUPS_CHECK => !has(MIXED),
        SECURITY_CHECK => !has(CERTIFICATE_REFUSED),
        _ => true,
    });

    Ok(Health {
        status: findings.sort_for_status(),
        checks: CHECKS.map(|check| check.name).into(),
        passed,
        findings: findings.all,
    })
}

/// A summary for each node that leads partitions whose records get no acknowledgement, whatever the metadata says about their replicas.
async fn stuck_partitions(agent: &Agent) -> Vec<String> {
    let mut summaries = Vec::new();
    for (node, reply) in
        ask_all_within(agent, &NodeRequest::StuckPartitions, SCRAPE_WAIT).await.replies
    {
        if let NodeReply::StuckPartitions(all) = reply
            && let count @ 1.. = all.len()
        {
            let visible =
                all.iter().find(|(topic, _)| agent.may(Action::Describe, Resource::topic(topic)));
            let example = visible
                .map(|(topic, number)| format!(", such as {topic}-{number}"))
                .unwrap_or_default();
            summaries.push(format!(
                "Partitions of node {node} that acknowledge no records: {count}{example}."
            ));
        }
    }
    summaries
}

/// Reports the mirrors that are stalled, incomplete, stopped or paused, and unfinished restores.
async fn mirrors(agent: &Agent, findings: &mut Findings) {
    for (name, fault) in mirrors::faults(agent).await {
        let (problem, summary) = match fault {
            Fault::Stalled => {
                (MIRROR_STALLED, format!("The mirror '{name}' cannot copy from its source."))
            }
            Fault::Incomplete => (
                MIRROR_INCOMPLETE,
                format!(
                    "The mirror '{name}' does not copy all of its topics, groups, ACLs or schemas."
                ),
            ),
            Fault::Stopped(count) => (
                MIRROR_STOPPED,
                format!("Partitions of the mirror '{name}' that have stopped: {count}."),
            ),
            Fault::Paused => (MIRROR_PAUSED, format!("The mirror '{name}' is paused.")),
            Fault::UnfinishedRestore => {
                (RESTORE, format!("The restore '{name}' has not finished."))
            }
        };
        findings.add(problem, summary);
    }
}

/// Reports the problems of the quorum, nodes that are down, drained or silent, and a cluster of only two nodes.
fn nodes(agent: &Agent, survey: &Survey, findings: &mut Findings) {
    let image = agent.gateway().image();
    findings.all.extend(agent.gateway().condition().problems.into_iter().map(Finding::from));
    for node in image.brokers() {
        // A node with a hung disk still runs, and has a finding of its own.
        if agent.gateway().remote().node().quorum.reports_hung_disk(node.id) {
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

    if image.brokers().count() == 2 {
        findings.add(TWO_NODES, "A cluster of two nodes can stop when one fails.".to_owned());
    }
}

/// Reports the partitions that lack in-sync replicas, or that their preferred replica does not lead.
fn partitions(_: &Agent, survey: &Survey, findings: &mut Findings) {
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
}

/// Reports the disks that have failed, are full, or have less than 10 % free.
fn disks(_: &Agent, survey: &Survey, findings: &mut Findings) {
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

/// Reports the groups that lost records to retention, that have a lag and no members, or whose lag keeps growing.
fn groups(agent: &Agent, survey: &Survey, findings: &mut Findings) {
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
}

/// Reports groups whose members differ in a harmful way. A node that does not answer is a finding of its own, and must not hold the others up.
async fn mixed_groups(agent: &Agent, findings: &mut Findings) {
    for (_, reply) in ask_all_within(agent, &NodeRequest::MixedGroups, SCRAPE_WAIT).await.replies {
        let NodeReply::MixedGroups(all) = reply else { continue };
        for (name, how) in all {
            if agent.may(Action::Describe, Resource::group(&name)) {
                findings.add(MIXED, format!("The group '{name}' is mixed: {how}."));
            }
        }
    }
}

/// Reports the topics that have open dead letters.
fn letters(agent: &Agent, survey: &Survey, findings: &mut Findings) {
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

/// Reports listeners that need no authentication, and certificates that have expired or expire soon.
fn security(agent: &Agent, survey: &Survey, findings: &mut Findings) {
    let guard = agent.gateway().guard();
    let is_open = guard.permits(&guard.anonymous([0; 4].into()), Action::Alter, Resource::CLUSTER)
        && !agent.gateway().config().security.has_login();
    if is_open {
        for listener in agent.gateway().config().public_addresses().iter() {
            let summary = format!("Anyone who reaches {listener} can read and delete everything.");
            findings.add(UNPROTECTED, summary);
        }
    }

    if guard.policy().is_secured() && !agent.gateway().config().security.has_login() {
        findings.add(
            UNPROTECTED,
            "This cluster was secured, and this node runs without authentication.".to_owned(),
        );
    }

    for certificate in guard.certificates() {
        let when = match (certificate.expires_ms - survey.time_ms).div_euclid(DAY_MS) {
            ..0 => "has expired".to_owned(),
            days @ 0..CERTIFICATE_DAYS_MIN => format!("expires within {} days", days + 1),
            _ => continue,
        };
        findings.add(CERTIFICATE, format!("The certificate {} {when}.", certificate.subject));
    }
}
