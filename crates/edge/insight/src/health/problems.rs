//! The kinds of findings, each with its fix. Those about the quorum and the bucket are in
//! `broker::Condition`.

use super::findings::ProblemKind;
use super::findings::Severity::{Critical, Info, Warning};

const STATUS_COMMAND: Option<&str> = Some("walser cluster status");

pub(super) const NODE_DOWN: ProblemKind = ProblemKind {
    id: "node_down",
    severity: Warning,
    fix: "Start it again. If it is gone for good, remove it with 'walser cluster remove'.",
    command: STATUS_COMMAND,
};
pub(super) const NODE_UNRESPONSIVE: ProblemKind = ProblemKind {
    id: "node_silent",
    severity: Warning,
    fix: "Wait if it has just started. Otherwise read its log, and check that other nodes reach its advertised listener.",
    command: STATUS_COMMAND,
};
pub(super) const NODE_DRAINED: ProblemKind = ProblemKind {
    id: "node_drained",
    severity: Info,
    fix: "Undrain it when its maintenance is over.",
    command: Some("walser cluster undrain NODE"),
};
pub(super) const TWO_NODES: ProblemKind = ProblemKind {
    id: "two_nodes",
    severity: Info,
    fix: "Add a third node.",
    command: Some("walser start --join HOST:PORT"),
};
pub(super) const UNDER_MIN_ISR: ProblemKind = ProblemKind {
    id: "under_min_in_sync",
    severity: Critical,
    fix: "Start the nodes that are down, or lower min.insync.replicas.",
    command: STATUS_COMMAND,
};
pub(super) const UNDER_REPLICATED: ProblemKind = ProblemKind {
    id: "under_replicated",
    severity: Warning,
    fix: "Start the nodes that are down. If all run, check the disks and the network of the followers.",
    command: STATUS_COMMAND,
};
pub(super) const PARTITION_STUCK: ProblemKind = ProblemKind {
    id: "partition_stuck",
    severity: Critical,
    fix: "Check the disks of their replicas, and the network between those nodes.",
    command: STATUS_COMMAND,
};
pub(super) const LEADER_NOT_PREFERRED: ProblemKind = ProblemKind {
    id: "not_preferred",
    severity: Info,
    fix: "Elect the preferred leaders once all replicas are in sync.",
    command: None,
};
pub(super) const DISK_FAILED: ProblemKind = ProblemKind {
    id: "disk_failed",
    severity: Critical,
    fix: "Repair or replace the disk, and restart the node.",
    command: None,
};
const FREE_SPACE_ADVICE: &str =
    "Lower retention.ms or retention.bytes of the largest topics, delete topics, or add space.";
pub(super) const DISK_FULL: ProblemKind = ProblemKind {
    id: "disk_full",
    severity: Critical,
    fix: FREE_SPACE_ADVICE,
    command: None,
};
pub(super) const DISK_LOW: ProblemKind = ProblemKind {
    id: "disk_low",
    severity: Warning,
    fix: FREE_SPACE_ADVICE,
    command: None,
};
pub(super) const DESCRIBE_GROUP_COMMAND: Option<&str> = Some("walser group describe GROUP");
pub(super) const GROUP_MISSED_RECORDS: ProblemKind = ProblemKind {
    id: "group_overtaken",
    severity: Warning,
    fix: "Raise the topic's retention, and reset the group's offsets. Delete the group if nobody uses it.",
    command: DESCRIBE_GROUP_COMMAND,
};
pub(super) const GROUP_IDLE: ProblemKind = ProblemKind {
    id: "group_idle",
    severity: Info,
    fix: "Start its consumers, or delete the group if nobody uses it.",
    command: DESCRIBE_GROUP_COMMAND,
};
pub(super) const GROUP_FALLS_BEHIND: ProblemKind = ProblemKind {
    id: "group_behind",
    severity: Warning,
    fix: "Check whether a consumer is stuck, or add consumers.",
    command: DESCRIBE_GROUP_COMMAND,
};
pub(super) const GROUP_SUBSCRIPTION_MISMATCH: ProblemKind = ProblemKind {
    id: "group_mixed",
    severity: Warning,
    fix: "Give each kind of consumer a group of its own.",
    command: Some("walser backlog"),
};
pub(super) const QUEUE_IDLE: ProblemKind = ProblemKind {
    id: "queue_idle",
    severity: Info,
    fix: "Start its consumers, or delete the queue if nobody uses it.",
    command: Some("walser backlog --kind queue"),
};
pub(super) const DEAD_LETTERS: ProblemKind = ProblemKind {
    id: "dead_letters",
    severity: Warning,
    fix: "Find out why they have failed. Then redrive or discard them.",
    command: Some("walser dlq list"),
};
const MIRROR_STATUS_COMMAND: Option<&str> = Some("walser mirror status");
pub(super) const MIRROR_STOPPED: ProblemKind = ProblemKind {
    id: "mirror_stopped",
    severity: Warning,
    fix: "Find out what has happened at the source. The copy keeps its records.",
    command: MIRROR_STATUS_COMMAND,
};
pub(super) const MIRROR_STALLED: ProblemKind = ProblemKind {
    id: "mirror_stalled",
    severity: Warning,
    fix: "Check the source, and its file on each node. The mirror goes on by itself.",
    command: MIRROR_STATUS_COMMAND,
};
pub(super) const MIRROR_INCOMPLETE: ProblemKind = ProblemKind {
    id: "mirror_incomplete",
    severity: Warning,
    fix: "Remove each problem that its status names, or leave that part out.",
    command: MIRROR_STATUS_COMMAND,
};
pub(super) const MIRROR_PAUSED: ProblemKind = ProblemKind {
    id: "mirror_paused",
    severity: Info,
    fix: "Resume it before the source deletes what the copy lacks.",
    command: MIRROR_STATUS_COMMAND,
};
pub(super) const RESTORE_UNFINISHED: ProblemKind = ProblemKind {
    id: "restore_unfinished",
    severity: Warning,
    fix: "If its command has ended, run that again, or give the restore up.",
    command: MIRROR_STATUS_COMMAND,
};
pub(super) const MEMORY_EXHAUSTED: ProblemKind = ProblemKind {
    id: "memory_exhausted",
    severity: Warning,
    fix: "Raise that setting, or delete what is no longer needed.",
    command: Some("walser message drops"),
};
pub(super) const CLIENT_OUTDATED: ProblemKind = ProblemKind {
    id: "client_outdated",
    severity: Warning,
    fix: broker::refusals::OUTDATED_CLIENT_ADVICE,
    command: Some("walser message drops"),
};
pub(super) const UNPROTECTED: ProblemKind = ProblemKind {
    id: "unprotected",
    severity: Warning,
    fix: "Restart the node with TLS and authentication. On loopback, that takes --secure.",
    command: Some("walser start --listen ADDRESS"),
};
pub(super) const CERTIFICATE_EXPIRES: ProblemKind = ProblemKind {
    id: "certificate",
    severity: Warning,
    fix: "Renew it, or replace its file. The node needs no restart.",
    command: Some("walser cert renew"),
};

pub(super) const MEMORY_STALLED: ProblemKind = ProblemKind {
    id: "memory_stalled",
    severity: Critical,
    fix: "Look for a full disk or partitions that store nothing, and for slow publishers of large \
          messages. If there are none, raise queued.max.request.bytes.",
    command: Some("walser connection list"),
};

pub(super) const CERTIFICATE_REJECTED: ProblemKind = ProblemKind {
    id: "certificate_refused",
    severity: Warning,
    fix: "Replace the file. Do not restart the node before that, unless the change is intended: \
          a start loads the file as it is.",
    command: Some("walser cert show FILE"),
};

pub(super) const LOG_UNREADABLE: ProblemKind = ProblemKind {
    id: "log_unreadable",
    severity: Critical,
    fix: "Stop the node and put the partition's files back, or delete the topic.",
    command: None,
};

pub(super) const COMPACTION_FAILS: ProblemKind = ProblemKind {
    id: "compaction_fails",
    severity: Warning,
    fix: "Check the node's disk. The node keeps trying, and the partition grows meanwhile.",
    command: None,
};

pub(super) const DEAD_LETTERS_FAIL: ProblemKind = ProblemKind {
    id: "dead_letters_fail",
    severity: Warning,
    fix: "Correct the dead-letter topic, or give the group another one. The messages wait meanwhile.",
    command: None,
};

pub(super) const FEW_VOTERS: ProblemKind = ProblemKind {
    id: "few_voters",
    severity: Info,
    fix: "Wait if nodes have just joined. Otherwise start those that are down, so that they can become voters.",
    command: STATUS_COMMAND,
};
pub(super) const REPLICA_UNREADABLE: ProblemKind = ProblemKind {
    id: "replica_unreadable",
    severity: Warning,
    fix: "Stop the node and put the partition's files back. A partition without a leader may wait for this replica.",
    command: Some("walser topic recover"),
};
