//! Reports problems with the bucket, and retention that is on hold after a restore.

use std::time::Duration;

use super::{HealthProblem, critical_problem, warning_problem};
use crate::cluster::Cluster;

impl Cluster {
    /// The health problems of tiered storage that this node sees: a bucket that fails or is not
    /// configured, a clone of the cluster that uses the same bucket, and lost objects.
    pub(super) fn bucket_problems(&self) -> Vec<HealthProblem> {
        let node = self.node.id;
        let status = self.tiers.status();
        let mut problems = Vec::new();
        match self.replicas.downloads.bucket() {
            Some(bucket) => problems.extend(status.failure.map(|failure| {
                let disk_forecast = failure.time_until_disk_full.map_or_else(|| "Its disks are not filling at present.".to_owned(), |time_left| {
                    format!("At the present rate, its disks last {}.", format_rough_duration(time_left))
                });
                warning_problem(
                    "bucket",
                    format!("Node {node} cannot use {}: {}. {disk_forecast}", bucket.url(), failure.reason.trim_end_matches('.')),
                    "Repair the bucket or the settings for it. Until then, readers of older records may wait. Records stay on the disks unless they are uploaded and all running replicas have found the cluster's bucket.",
                )
            })),
            None if self.has_tiered_topics() => problems.push(warning_problem(
                "bucket",
                format!("Node {node} has no bucket, so the tiered partitions with a replica there stay on the disks, and it cannot serve their uploaded records."),
                "Start it with the remote.storage settings of the other nodes.",
            )),
            None => {}
        }

        problems.extend(self.follower_bucket_problem());
        problems.extend(status.is_disputed_by_clone.then(|| warning_problem("bucket_shared",
 "Another cluster uses this cluster's prefix in the bucket, so one of them is a clone. Neither deletes objects while they disagree.".to_owned(),
 "Stop the clone, or run 'walser config set remote.storage.read.only=true' there.")));
        problems.extend(status.deletion_announced_ago.map(|age| warning_problem(
            "bucket_deletion",
            format!("Another cluster announced {} ago that it will delete records which this read-only cluster has in the bucket. They are lost when that cluster's grace period ends, by default after seven days.", format_rough_duration(age)),
            "If this is the original, stop the clone, and run 'walser config set remote.storage.read.only=false' here to cancel the deletion. If this is the clone, do nothing.",
        )));
        problems.extend(status.losses.first().map(|loss| critical_problem(
            "lost_object",
            format!("Partitions of node {node} whose readers stop at a lost object: {}. First: {}.", status.losses.len(), loss.error),
            "Put the object back, move the readers past it, or trim the topic. The log of that node names the topic and the offsets.",
            None,
        )));
        problems
    }

    /// A warning about the followers that lack the cluster's bucket, and so hold back local
    /// retention. The leader has to report them, because a follower that has stopped reports
    /// nothing.
    fn follower_bucket_problem(&self) -> Option<HealthProblem> {
        let followers = self.replicas.followers_without_bucket();
        if followers.is_empty() {
            return None;
        }

        let node = self.node.id;
        let names = Vec::from_iter(followers.iter().map(ToString::to_string)).join(", ");
        Some(warning_problem(
            "bucket_follower",
            format!(
                "Local retention waits and the disks fill for partitions that node {node} leads. Followers that had another bucket, or none, when they last answered: {names}."
            ),
            "Give all nodes the same bucket: mount its directory, or correct remote.storage.url. Start those followers if they are down, or remove them from the cluster if they are gone for good.",
        ))
    }

    fn has_tiered_topics(&self) -> bool {
        self.replicas
            .topics
            .topics()
            .iter()
            .any(|topic| topic.config().log.tiering.is_some())
    }

    /// A warning while `remote.storage.read.only` is set.
    pub(super) fn read_only_bucket_problem(&self) -> Option<HealthProblem> {
        self.node.config().remote.is_read_only.then(|| HealthProblem {
            command: Some("walser cluster adopt".to_owned()),
            ..warning_problem(
                "bucket_read_only",
                "The cluster only reads its bucket, as after a start from copied data directories. Tiered topics stay on the disks without retention.".to_owned(),
                "Let it write once the original cluster is gone for good. Two clusters would mix their objects.",
            )
        })
    }

    /// A warning while the deletion of objects in tiered storage is paused, because a clone of the
    /// cluster may need them.
    pub(super) fn paused_deletions_problem(&self) -> Option<HealthProblem> {
        self.node.config().remote.is_delete_paused.then(|| HealthProblem {
            command: Some("walser cluster adopt".to_owned()),
            ..warning_problem(
                "bucket_ahead",
                "The cluster deletes no objects, because a data directory runs in a new place, or the bucket has unknown uploads. It was moved, is a clone, has a clone, or was rolled back. The bucket grows.".to_owned(),
                "On a clone, do nothing. Adopt the bucket once no other cluster needs the objects.",
            )
        })
    }

    /// A warning while `log.retention.hold` is set.
    pub(super) fn retention_hold_problem(&self) -> Option<HealthProblem> {
        self.node
            .config()
            .remote
            .holds_retention
            .then(|| HealthProblem {
                command: Some("walser config set log.retention.hold=false".to_owned()),
                ..warning_problem(
                    "retention_held",
                    "Retention deletes nothing, as after a restore.".to_owned(),
                    "Let it go on once the readers have caught up.",
                )
            })
    }
}

/// Formats a duration in minutes below two hours, in hours below two days, and otherwise in days.
fn format_rough_duration(time: Duration) -> String {
    match time.as_secs() / 60 {
        minutes @ ..120 => format!("{minutes} minutes"),
        minutes @ ..2_880 => format!("{} hours", minutes / 60),
        minutes => format!("{} days", minutes / 1_440),
    }
}
