//! Deletes old backups, and then the objects that no other backup needs.
//!
//! In that order, an interruption leaves only unused objects, which the next run finds. It lists only the prefixes that backups name,
//! because a cluster's tiered topics may be in the same bucket.

mod keep;

use std::collections::{BTreeMap, BTreeSet, HashSet};

use bucket::{Bucket, BucketError};
use env::Env;
use futures_util::StreamExt;

pub use self::keep::BackupRetention;
use crate::error::BackupError;
use crate::index::{Backup, SavedPartition, name_of};
use crate::lock::{Lock, LockObject, Purpose};
use crate::progress::Progress;

/// Manifests that are read at the same time.
const READS_AT_ONCE: usize = 16;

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

/// The objects that a set of backups refers to.
#[derive(Default)]
struct ReferencedObjects {
    names: HashSet<String>,
    /// The folders in which any object may be needed, each with the reason.
    unknown: BTreeMap<String, String>,
}

/// Deletes the backups that `keep` does not retain, and the objects that no remaining backup needs. Waits for running backups first.
/// With `is_dry`, it only reports what it would delete.
#[env::boxed]
pub async fn prune(
    env: &Env,
    bucket: &Bucket,
    keep: BackupRetention,
    is_dry: bool,
    progress: &Progress,
) -> Result<PruneReport, BackupError> {
    if is_dry || Backup::ids(bucket).await?.is_empty() {
        // Nothing will be deleted, so no lock is needed.
        let is_dry = true;
        return run(env, bucket, keep, is_dry).await;
    }

    let lock = Lock::take(env, bucket, Purpose::Prune, progress).await?;
    let outcome = lock.hold(run(env, bucket, keep, is_dry)).await;
    lock.release().await;
    outcome.ok_or_else(|| {
        BucketError::Failed("the lock cannot be renewed; run the command again".to_owned())
    })?
}

/// Does the work of [`prune`]. Unless `is_dry`, the caller holds the lock.
async fn run(
    env: &Env,
    bucket: &Bucket,
    keep: BackupRetention,
    is_dry: bool,
) -> Result<PruneReport, BackupError> {
    let mut backups = Vec::new();
    for id in Backup::ids(bucket).await? {
        let backup = Backup::read(bucket, &id).await.map_err(|error| {
            if error.is_loss() {
                BackupError::Conflict(format!(
                    "{error}, so its objects are unknown; put it back, or delete it"
                ))
            } else {
                error
            }
        })?;
        backups.push(Backup { metadata: String::new(), ..backup });
    }
    let kept_ids = keep.choose(&backups);
    let (kept, removed): (Vec<_>, Vec<_>) =
        backups.iter().partition(|it| kept_ids.contains(&it.id));

    // The objects of an interrupted run are retained until a later backup is complete. A backup of only some topics counts for that
    // only if there is no complete one of the whole cluster.
    let complete = kept.iter().filter(|it| it.lacks().is_empty());
    let complete_ms =
        complete.max_by_key(|it| (it.is_of_cluster(), it.time_ms())).map(|it| it.time_ms());
    let is_unfinished = |it: &LockObject| {
        matches!(it.purpose, Purpose::Create | Purpose::Resume) && Some(it.time_ms) > complete_ms
    };
    let (unfinished, mut locks): (Vec<_>, Vec<_>) =
        LockObject::all(bucket).await?.into_iter().partition(is_unfinished);
    locks.retain(|it| !it.is_alive(env.clock.wall_ms()));

    let needed = ReferencedObjects::by(bucket, &kept).await?;
    let mut unused = Vec::new();
    for identity in BTreeSet::from_iter(backups.iter().map(|it| it.identity)) {
        unused.extend(bucket.list(&identity.to_string(), usize::MAX).await?);
    }
    unused.retain(|name| {
        !needed.names.contains(name) && !needed.unknown.contains_key(archive::Folder::name_of(name))
    });
    // The command of release 0.4.0 takes no lock.
    let may_be_unlocked = backups.last().is_some_and(|it| it.moment_ms.is_none());
    if may_be_unlocked || !unfinished.is_empty() {
        let freed = ReferencedObjects::by(bucket, &removed).await?;
        unused.retain(|name| freed.names.contains(name));
    }

    if !is_dry {
        bucket.delete(&Vec::from_iter(removed.iter().map(|it| name_of(&it.id)))).await?;
        bucket.delete(&unused).await?;
        bucket.delete(&Vec::from_iter(locks.into_iter().map(|it| it.name))).await?;
    }
    Ok(PruneReport {
        backups: backups.iter().map(|it| (it.id.clone(), kept_ids.contains(&it.id))).collect(),
        objects: unused.len(),
        problems: needed.unknown.into_values().collect(),
    })
}

impl ReferencedObjects {
    /// Reads the manifests of `backups`, and collects the names of all objects that they list.
    async fn by(bucket: &Bucket, backups: &[&Backup]) -> Result<ReferencedObjects, BucketError> {
        let mut seen = HashSet::new();
        let mut reading = Vec::new();
        for saved in backups.iter().flat_map(|it| &it.partitions) {
            if let Some(name) =
                saved.manifest.as_deref().filter(|name| seen.insert((*name, saved.start)))
            {
                reading.push(async move { (name, objects_of(bucket, saved, name).await) });
            }
        }

        let mut needed = ReferencedObjects::default();
        let mut read = futures_util::stream::iter(reading).buffer_unordered(READS_AT_ONCE);
        while let Some((manifest, outcome)) = read.next().await {
            match outcome {
                Ok(names) => needed.names.extend(names),
                Err(failed @ BucketError::Failed(_)) => return Err(failed),
                Err(lost) => drop(needed.unknown.insert(
                    archive::Folder::name_of(manifest).to_owned(),
                    format!("{lost}, so its partition keeps all objects"),
                )),
            }
        }
        Ok(needed)
    }
}

/// The full object names of the manifest `name`, of its pages, and of the record objects that it lists.
async fn objects_of(
    bucket: &Bucket,
    saved: &SavedPartition,
    name: &str,
) -> Result<Vec<String>, BucketError> {
    let folder = saved.folder(bucket);
    let manifest = folder.manifest(name).await?;
    let entries = folder.entries(&manifest, saved.start).await?;
    Ok(entries
        .iter()
        .chain(&manifest.pages)
        .map(|it| folder.path(it))
        .chain([name.to_owned()])
        .collect())
}
