//! Deletes old backups, and then the objects that no other backup needs.
//!
//! In that order, an interruption leaves only unused objects, which the next run finds. It lists
//! only the prefixes that backups name, because a cluster's tiered topics may be in the same
//! bucket.

mod keep;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bucket::{Bucket, BucketError};
use env::Env;
use futures_util::StreamExt;

pub use self::keep::BackupRetention;
use crate::error::BackupError;
use crate::index::{Backup, SavedPartition, index_object_name};
use crate::lock::{BucketLock, LockObject, LockPurpose};
use crate::progress::Progress;

/// Manifests that are read at the same time.
const MAX_CONCURRENT_READS: usize = 16;

/// What `prune` has done, or would do.
#[derive(Debug, Default)]
pub struct PruneReport {
    /// The id of each backup, and whether it stays.
    pub backups: BTreeMap<String, bool>,
    /// The number of objects that are deleted with the removed backups.
    pub objects: usize,
    /// The manifests of kept backups that cannot be read. Their partitions keep all objects.
    pub problems: Vec<String>,
}

/// Whether a prune deletes objects, or only reports them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PruneMode {
    DryRun,
    Delete,
}

/// The objects that a set of backups refers to.
#[derive(Default)]
struct ReferencedObjects {
    names: HashSet<String>,
    /// The prefixes whose manifest cannot be read, so that any object there may be needed. Each has
    /// the reason.
    unreadable_prefixes: BTreeMap<String, String>,
}

/// Deletes the backups that `retention` does not retain, and the objects that no remaining backup
/// needs. Waits for running backups first. With `is_dry_run`, it only reports what it would delete.
#[env::boxed]
pub async fn prune(
    env: &Env,
    bucket: &Bucket,
    retention: BackupRetention,
    is_dry_run: bool,
    progress: &Progress,
) -> Result<PruneReport, BackupError> {
    if is_dry_run || Backup::list_ids(bucket).await?.is_empty() {
        // Nothing will be deleted, so no lock is needed.
        return prune_backups(env, bucket, retention, PruneMode::DryRun).await;
    }

    let lock = BucketLock::acquire(env, bucket, LockPurpose::Prune, progress).await?;
    let outcome = lock
        .run_while_held(prune_backups(env, bucket, retention, PruneMode::Delete))
        .await;
    lock.release().await;
    outcome.ok_or_else(|| {
        BucketError::Failed("the lock cannot be renewed; run the command again".to_owned())
    })?
}

/// Deletes the backups that `retention` does not retain, then the objects that no retained backup
/// refers to, then expired locks. Except in a dry run, the caller holds the bucket lock.
async fn prune_backups(
    env: &Env,
    bucket: &Bucket,
    retention: BackupRetention,
    mode: PruneMode,
) -> Result<PruneReport, BackupError> {
    let mut backups = Vec::new();
    for id in Backup::list_ids(bucket).await? {
        let backup = Backup::read(bucket, &id).await.map_err(|error| {
            if error.is_lost_object() {
                BackupError::Conflict(format!(
                    "{error}, so its objects are unknown; put it back, or delete it"
                ))
            } else {
                error
            }
        })?;
        backups.push(Backup {
            metadata: String::new(),
            ..backup
        });
    }
    let retained_ids = retention.retained_ids(&backups);
    let (retained_backups, expired_backups): (Vec<_>, Vec<_>) = backups
        .iter()
        .partition(|backup| retained_ids.contains(&backup.id));

    // The objects of an interrupted run are retained until a later backup is complete. A backup of
    // only some topics counts for that only if there is no complete one of the whole cluster.
    let complete_backups = retained_backups
        .iter()
        .filter(|backup| backup.describe_missing_data().is_empty());
    let last_complete_ms = complete_backups
        .max_by_key(|backup| (backup.covers_whole_cluster(), backup.time_ms()))
        .map(|backup| backup.time_ms());
    let is_unfinished = |lock: &LockObject| {
        matches!(lock.purpose, LockPurpose::Create | LockPurpose::Resume)
            && Some(lock.time_ms) > last_complete_ms
    };
    let (unfinished_runs, mut expired_locks): (Vec<_>, Vec<_>) = LockObject::list(bucket)
        .await?
        .into_iter()
        .partition(is_unfinished);
    expired_locks.retain(|lock| !lock.is_active(env.clock.wall_ms()));

    let needed_objects = ReferencedObjects::collect(bucket, &retained_backups).await?;
    let mut unused_objects = Vec::new();
    for identity in BTreeSet::from_iter(backups.iter().map(|backup| backup.identity)) {
        unused_objects.extend(bucket.list(&identity.to_string(), usize::MAX).await?);
    }
    unused_objects.retain(|name| {
        !needed_objects.names.contains(name)
            && !needed_objects
                .unreadable_prefixes
                .contains_key(archive::RemotePartition::prefix_of(name))
    });
    // The command of release 0.4.0 takes no lock.
    let may_be_unlocked = backups
        .last()
        .is_some_and(|backup| backup.moment_ms.is_none());
    // Objects that no backup lists may belong to an unfinished run, so only those of the expired
    // backups are deleted.
    if may_be_unlocked || !unfinished_runs.is_empty() {
        let expired_objects = ReferencedObjects::collect(bucket, &expired_backups).await?;
        unused_objects.retain(|name| expired_objects.names.contains(name));
    }

    if mode == PruneMode::Delete {
        bucket
            .delete(&Vec::from_iter(
                expired_backups
                    .iter()
                    .map(|backup| index_object_name(&backup.id)),
            ))
            .await?;
        bucket.delete(&unused_objects).await?;
        bucket
            .delete(&Vec::from_iter(
                expired_locks.into_iter().map(|lock| lock.name),
            ))
            .await?;
    }
    Ok(PruneReport {
        backups: backups
            .iter()
            .map(|backup| (backup.id.clone(), retained_ids.contains(&backup.id)))
            .collect(),
        objects: unused_objects.len(),
        problems: needed_objects.unreadable_prefixes.into_values().collect(),
    })
}

impl ReferencedObjects {
    /// Reads the manifests of `backups`, and collects the names of all objects that they list. A
    /// lost manifest is no error: its prefix goes into `unreadable_prefixes`.
    async fn collect(
        bucket: &Bucket,
        backups: &[&Backup],
    ) -> Result<ReferencedObjects, BucketError> {
        let mut seen = HashSet::new();
        let mut reads = Vec::new();
        for partition in backups.iter().flat_map(|backup| &backup.partitions) {
            if let Some(name) =
                // Backups often share a manifest, which is read only once for each start offset.
                partition
                    .manifest
                    .as_deref()
                    .filter(|name| seen.insert((*name, partition.start)))
            {
                reads.push(
                    async move { (name, list_manifest_objects(bucket, partition, name).await) },
                );
            }
        }

        let mut referenced = ReferencedObjects::default();
        let mut outcomes = futures_util::stream::iter(reads).buffer_unordered(MAX_CONCURRENT_READS);
        while let Some((manifest, outcome)) = outcomes.next().await {
            match outcome {
                Ok(names) => referenced.names.extend(names),
                Err(failed @ BucketError::Failed(_)) => return Err(failed),
                Err(error) => drop(referenced.unreadable_prefixes.insert(
                    archive::RemotePartition::prefix_of(manifest).to_owned(),
                    format!("{error}, so its partition keeps all objects"),
                )),
            }
        }
        Ok(referenced)
    }
}

/// Returns the names of all bucket objects that one partition of a backup needs. These are the
/// record objects, the manifest that lists them, and the pages (further objects) into which a long
/// manifest is split.
async fn list_manifest_objects(
    bucket: &Bucket,
    partition: &SavedPartition,
    manifest_name: &str,
) -> Result<Vec<String>, BucketError> {
    let object_prefix = partition.object_prefix(bucket);
    let manifest = object_prefix.get_manifest(manifest_name).await?;
    let entries = object_prefix.entries(&manifest, partition.start).await?;
    Ok(entries
        .iter()
        .chain(&manifest.pages)
        .map(|entry| object_prefix.object_key(entry))
        .chain([manifest_name.to_owned()])
        .collect())
}
