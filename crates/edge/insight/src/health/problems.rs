//! The kinds of findings, each with its fix. Those about the quorum and the bucket are in `broker::Condition`.

use super::findings::Problem;
use super::findings::Severity::{Critical, Info, Warning};

const STATUS: Option<&str> = Some("walser cluster status");

pub(super) const NODE_DOWN: Problem = Problem {
    id: "node_down",
    severity: Warning,
    fix: "Start it again. If it is gone for good, remove it with 'walser cluster remove'.",
    command: STATUS,
};
pub(super) const NODE_SILENT: Problem = Problem {
    id: "node_silent",
    severity: Warning,
    fix: "Wait if it has just started. Otherwise read its log, and check that other nodes reach its advertised listener.",
    command: STATUS,
};
pub(super) const DRAINED: Problem = Problem {
    id: "node_drained",
    severity: Info,
    fix: "Undrain it when its maintenance is over.",
    command: Some("walser cluster undrain NODE"),
};
pub(super) const TWO_NODES: Problem = Problem {
    id: "two_nodes",
    severity: Info,
    fix: "Add a third node.",
    command: Some("walser start --join HOST:PORT"),
};
pub(super) const UNDER_MIN: Problem = Problem {
    id: "under_min_in_sync",
    severity: Critical,
    fix: "Start the nodes that are down, or lower min.insync.replicas.",
    command: STATUS,
};
pub(super) const UNDER_REPLICATED: Problem = Problem {
    id: "under_replicated",
    severity: Warning,
    fix: "Start the nodes that are down. If all run, check the disks and the network of the followers.",
    command: STATUS,
};
pub(super) const STUCK: Problem = Problem {
    id: "partition_stuck",
    severity: Critical,
    fix: "Check the disks of their replicas, and the network between those nodes.",
    command: STATUS,
};
pub(super) const NOT_PREFERRED: Problem = Problem {
    id: "not_preferred",
    severity: Info,
    fix: "Elect the preferred leaders once all replicas are in sync.",
    command: None,
};
pub(super) const DISK_FAILED: Problem = Problem {
    id: "disk_failed",
    severity: Critical,
    fix: "Repair or replace the disk, and restart the node.",
    command: None,
};
const MAKE_ROOM: &str =
    "Lower retention.ms or retention.bytes of the largest topics, delete topics, or add space.";
pub(super) const DISK_FULL: Problem =
    Problem { id: "disk_full", severity: Critical, fix: MAKE_ROOM, command: None };
pub(super) const DISK_LOW: Problem =
    Problem { id: "disk_low", severity: Warning, fix: MAKE_ROOM, command: None };
pub(super) const GROUP: Option<&str> = Some("walser group describe GROUP");
pub(super) const OVERTAKEN: Problem = Problem {
    id: "group_overtaken",
    severity: Warning,
    fix: "Raise the topic's retention, and reset the group's offsets. Delete the group if nobody uses it.",
    command: GROUP,
};
pub(super) const IDLE: Problem = Problem {
    id: "group_idle",
    severity: Info,
    fix: "Start its consumers, or delete the group if nobody uses it.",
    command: GROUP,
};
pub(super) const BEHIND: Problem = Problem {
    id: "group_behind",
    severity: Warning,
    fix: "Check whether a consumer is stuck, or add consumers.",
    command: GROUP,
};
pub(super) const MIXED: Problem = Problem {
    id: "group_mixed",
    severity: Warning,
    fix: "Give each kind of consumer a group of its own.",
    command: Some("walser backlog"),
};
pub(super) const QUEUE_IDLE: Problem = Problem {
    id: "queue_idle",
    severity: Info,
    fix: "Start its consumers, or delete the queue if nobody uses it.",
    command: Some("walser backlog --kind queue"),
};
pub(super) const DEAD_LETTERS: Problem = Problem {
    id: "dead_letters",
    severity: Warning,
    fix: "Find out why they have failed. Then redrive or discard them.",
    command: Some("walser dlq list"),
};
const MIRROR: Option<&str> = Some("walser mirror status");
pub(super) const MIRROR_STOPPED: Problem = Problem {
    id: "mirror_stopped",
    severity: Warning,
    fix: "Find out what has happened at the source. The copy keeps its records.",
    command: MIRROR,
};
pub(super) const MIRROR_STALLED: Problem = Problem {
    id: "mirror_stalled",
    severity: Warning,
    fix: "Check the source, and its file on each node. The mirror goes on by itself.",
    command: MIRROR,
};
pub(super) const MIRROR_INCOMPLETE: Problem = Problem {
    id: "mirror_incomplete",
    severity: Warning,
    fix: "Remove each problem that its status names, or leave that part out.",
    command: MIRROR,
};
pub(super) const MIRROR_PAUSED: Problem = Problem {
    id: "mirror_paused",
    severity: Info,
    fix: "Resume it before the source deletes what the copy lacks.",
    command: MIRROR,
};
pub(super) const RESTORE: Problem = Problem {
    id: "restore_unfinished",
    severity: Warning,
    fix: "If its command has ended, run that again, or give the restore up.",
    command: MIRROR,
};
pub(super) const OUTDATED: Problem = Problem {
    id: "client_outdated",
    severity: Warning,
    fix: broker::refusals::OUTDATED_CURE,
    command: Some("walser message drops"),
};
pub(super) const UNPROTECTED: Problem = Problem {
    id: "unprotected",
    severity: Warning,
    fix: "Restart the node with TLS and authentication. On loopback, that takes --secure.",
    command: Some("walser start --listen ADDRESS"),
};
pub(super) const CERTIFICATE: Problem = Problem {
    id: "certificate",
    severity: Warning,
    fix: "Renew it, or replace its file. The node needs no restart.",
    command: Some("walser cert renew"),
};

pub(super) const MEMORY_STALLED: Problem = Problem {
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

pub(super) const LOG_UNREADABLE: Problem = Problem {
    id: "log_unreadable",
    severity: Critical,
    fix: "Stop the node and put the partition's files back, or delete the topic.",
    command: None,
};

pub(super) const COMPACTION_FAILS: Problem = Problem {
    id: "compaction_fails",
    severity: Warning,
    fix: "Check the node's disk. The node keeps trying, and the partition grows meanwhile.",
    command: None,
};

pub(super) const DEAD_LETTERS_FAIL: Problem = Problem {
    id: "dead_letters_fail",
    severity: Warning,
    fix: "Correct the dead-letter topic, or give the group another one. The messages wait meanwhile.",
    command: None,
};

pub(super) const FEW_VOTERS: Problem = Problem {
    id: "few_voters",
    severity: Info,
    fix: "Wait if nodes have just joined. Otherwise start those that are down, so that they can become voters.",
    command: STATUS,
};
pub(super) const REPLICA_UNREADABLE: Problem = Problem {
    id: "replica_unreadable",
    severity: Warning,
    fix: "Stop the node and put the partition's files back. A partition without a leader may wait for this replica.",
    command: Some("walser topic recover"),
};
