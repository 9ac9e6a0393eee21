//! Makes a backup in which all partitions end at one moment.
//!
//! 1. It copies each partition up to its end. This takes longest.
//! 2. From here on, the nodes neither trim nor compact. It copies what has come since.
//! 3. It takes a [`Moment`], and copies exactly up to that.
//!
//! Steps 2 and 3 run again if records were deleted before they were copied, because their effects may lie after the moment. A partition
//! that keeps failing does not block the others. The backup then has that partition's last good copy, and is incomplete.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use archive::Folder;
use bucket::{Bucket, BucketError, SHORT_PATIENCE};
use client::Cluster;
use futures_util::StreamExt;
use gateway::BackupRequest;
use gateway::admin::AdminRequest;
use metadata::{ConfigResource, Image, TopicImage};
use uuid::Uuid;

use crate::copy::{Goal, PartitionCopy};
use crate::error::{BackupError, malformed};
use crate::index::{Backup, Key, RESTORING, SavedPartition};
use crate::lock::{Lock, Purpose};
use crate::moment::{Moment, is_durable};
use crate::progress::Progress;
use crate::secrets;
use crate::selection::Selection;
use crate::source::{HOLD_EVERY, Source};

/// Partitions that are copied at the same time in step 1, and in the later steps, where each has little.
const LARGE_AT_ONCE: usize = 4;
const SMALL_AT_ONCE: usize = 16;
/// How often steps 2 and 3 may run.
const ROUNDS_MAX: usize = 12;
/// How often a run may lose its lock, and begin again with what it has stored.
const ATTEMPTS_MAX: usize = 10;
/// The time limit of the first pause of acknowledgements in step 3. It doubles with each attempt, to allow for a high latency to the
/// cluster.
const FIRST_PAUSE_MAX: Duration = Duration::from_millis(250);
/// How long to wait for a partition that has no leader.
const LEADER_PATIENCE: Duration = Duration::from_secs(60);
/// Kafka's default of `delete.retention.ms`.
const TOMBSTONES_MS: i64 = 86_400_000;

/// How to make a backup.
#[derive(Clone, Default)]
pub struct Options {
    /// Encrypts the metadata.
    pub password: Option<String>,
    /// Whether to upload all records, also those that the bucket has.
    pub is_full: bool,
    /// The topics whose records it copies.
    pub selection: Selection,
}

impl std::fmt::Debug for Options {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Options")
    }
}

type Copies = BTreeMap<Key, SavedPartition>;

/// One attempt to make a backup, under one lock.
struct Run<'a> {
    source: &'a Source<'a>,
    bucket: &'a Bucket,
    options: &'a Options,
    began_ms: i64,
    identity: Uuid,
    /// The copies that earlier backups have made.
    earlier: Copies,
    /// The copies that this run has checked or made.
    copies: Copies,
    /// Why partitions have failed since the last pass began.
    failures: BTreeMap<Key, String>,
}

/// The work of copying one partition in one pass.
struct Task {
    saved: SavedPartition,
    goal: Goal,
    is_compacted: bool,
    /// Whether the deletion of its topic is a failure.
    must_exist: bool,
}

/// Makes a backup, which shares its objects with earlier runs for this cluster. The result may have [`Backup::lacks`].
#[env::boxed]
pub async fn create(
    cluster: &Cluster,
    bucket: &Bucket,
    options: &Options,
    progress: &Progress,
) -> Result<Backup, BackupError> {
    let source =
        Source::new(cluster, progress, bucket.patience(), bucket.patience().min(LEADER_PATIENCE));
    let began_ms = source.now_ms();
    let image = source.image().await?;
    secrets::check(&image.to_records(), options.password.as_deref())?;
    options.selection.check(image.topics().map(|it| &*it.name))?;
    let identity = image.identity().map(|it| it.id);
    let identity = identity.ok_or_else(|| malformed("the cluster has no identity"))?;

    for _ in 0..ATTEMPTS_MAX {
        let mut run = Run {
            source: &source,
            bucket,
            options,
            began_ms,
            identity,
            earlier: Copies::new(),
            copies: Copies::new(),
            failures: BTreeMap::new(),
        };

        let lock = Lock::take(cluster.env(), bucket, Purpose::Create, progress).await?;
        let outcome = lock.hold(run.make()).await;
        match &outcome {
            Some(Ok(backup)) if backup.lacks().is_empty() => {
                lock.release().await;
                note_complete(&source, backup).await;
            }
            _ => lock.release_unfinished().await,
        }

        if let Some(outcome) = outcome {
            return outcome;
        }
    }
    Err(BucketError::Failed("the lock of this backup cannot be renewed".to_owned()).into())
}

/// Reports a complete backup to the controller, for the metric of the last backup's age. A backup of only some topics is not reported,
/// because it would hide that the backups of the whole cluster fail.
async fn note_complete(source: &Source<'_>, backup: &Backup) {
    if backup.is_of_cluster() {
        // After a failure, the metric errs on the safe side.
        _ = source.at_controller::<()>(BackupRequest::Complete(backup.time_ms()).encode()).await;
    }
}

/// The newest copy of each partition of a cluster, back to the last backup that had all chosen topics.
async fn last_copies(
    bucket: &Bucket,
    identity: Uuid,
    selection: &Selection,
) -> Result<Copies, BackupError> {
    let mut copies = Copies::new();
    for id in Backup::ids(bucket).await?.iter().rev() {
        let backup = match Backup::read(bucket, id).await {
            Ok(backup) if backup.identity == identity => backup,
            Err(error @ BackupError::Bucket(BucketError::Failed(_))) => return Err(error),
            _ => continue,
        };

        for saved in backup.partitions.into_iter().filter(|it| it.manifest.is_some()) {
            copies.entry(saved.key()).or_insert(SavedPartition { failure: None, ..saved });
        }
        if backup.selection == *selection || backup.selection == Selection::default() {
            break;
        }
    }
    Ok(copies)
}

impl Run<'_> {
    /// Runs the three steps of the module's header, and stores the backup.
    #[env::boxed]
    async fn make(&mut self) -> Result<Backup, BackupError> {
        let source = self.source;
        if !self.options.is_full {
            self.earlier = last_copies(self.bucket, self.identity, &self.options.selection).await?;
        }
        self.catch_up(&*source.image().await?, LARGE_AT_ONCE).await?;

        source.hold_trims(true).await;
        let holding = async {
            loop {
                env::clock::sleep(HOLD_EVERY).await;
                source.hold_trims(true).await;
            }
        };
        let outcome = tokio::select! {
            outcome = self.reach_moment() => outcome,
            never = holding => never,
        };
        source.hold_trims(false).await;
        self.store(outcome?).await
    }

    /// Repeats steps 2 and 3 until all partitions are copied up to one moment, and returns that moment. Stops trying for partitions
    /// that have failed in two consecutive passes, and after [`ROUNDS_MAX`] passes.
    async fn reach_moment(&mut self) -> Result<Moment, BackupError> {
        let mut failed_before = BTreeSet::from_iter(self.failures.keys().copied());
        let mut rounds = 0;
        loop {
            let image = self.source.image().await?;
            self.catch_up(&image, SMALL_AT_ONCE).await?;
            let failed = BTreeSet::from_iter(self.failures.keys().copied());

            let moment = self.take_moment().await?;
            let tasks = self.tasks_up_to(&moment);
            self.copy(tasks, SMALL_AT_ONCE).await?;
            self.note_recoveries(&image).await?;

            rounds += 1;
            let is_hopeless = |key| failed.contains(key) && failed_before.contains(key);
            if rounds == ROUNDS_MAX
                || (moment.vanished.is_empty() && self.failures.keys().all(is_hopeless))
            {
                return Ok(moment);
            }
            failed_before = failed;
        }
    }

    /// The topic and the number of each selected partition.
    fn partitions<'i>(&self, image: &'i Image) -> Vec<(&'i TopicImage, i32)> {
        let chosen = image.topics().filter(|it| self.options.selection.has(&it.name));
        chosen
            .flat_map(|topic| (0..).zip(&topic.partitions).map(|(number, _)| (&**topic, number)))
            .collect()
    }

    /// The newest copy of a partition: from this run, else from an earlier backup, else an empty one.
    fn last_copy(&self, topic: &TopicImage, partition: i32) -> SavedPartition {
        let key = (topic.id.0, partition);
        self.copies
            .get(&key)
            .or_else(|| self.earlier.get(&key))
            .cloned()
            .unwrap_or_else(|| empty(topic, partition))
    }

    /// Copies each selected partition up to its current end, `at_once` of them at a time. Resets `failures` first.
    async fn catch_up(&mut self, image: &Image, at_once: usize) -> Result<(), BackupError> {
        let mut tasks = Vec::new();
        for (topic, number) in self.partitions(image) {
            let is_compacted = is_compacted(image, topic);
            let tombstone_retention_ms =
                setting(image, topic, "delete.retention.ms", "log.cleaner.delete.retention.ms")
                    .and_then(|it| it.parse().ok());
            // Tombstones and markers that came after the first pass may be gone by now.
            let is_stale = is_compacted
                && self.source.now_ms() - self.began_ms
                    >= tombstone_retention_ms.unwrap_or(TOMBSTONES_MS);

            let mut saved = self.last_copy(topic, number);
            saved.is_compacted |= is_compacted;
            let renews = if self.copies.contains_key(&saved.key()) {
                is_stale
            } else {
                !self.options.is_full
            };
            let goal = if renews { Goal::Renew } else { Goal::CatchUp };
            tasks.push(Task { saved, goal, is_compacted, must_exist: false });
        }

        self.failures.clear();
        self.copy(tasks, at_once).await
    }

    /// Takes a moment, and retries with a longer pause while it lacks the end offset of a selected partition, or a topic has vanished.
    /// At the longest pause, it returns the moment as it is.
    async fn take_moment(&self) -> Result<Moment, BackupError> {
        let mut time_max = FIRST_PAUSE_MAX;
        loop {
            let mut moment = Moment::take(self.source, time_max).await?;
            moment.vanished.retain(|it| self.options.selection.has(it));
            let has_all = self.partitions(&moment.image).into_iter().all(|(topic, number)| {
                let key = (topic.id.0, number);
                moment.offsets.contains_key(&key)
                    || self.failures.contains_key(&key)
                    || !is_durable(&moment.image, topic.id)
            });
            if (has_all && moment.vanished.is_empty()) || time_max >= broker::pauses::PAUSE_MAX {
                return Ok(moment);
            }

            env::clock::sleep(time_max).await;
            time_max *= 2;
        }
    }

    /// Returns a task for each partition whose copy ends before `moment`, and records a failure for those without a usable end offset.
    /// New partitions come first, because they are the likeliest to be deleted soon.
    fn tasks_up_to(&mut self, moment: &Moment) -> Vec<Task> {
        let mut tasks = Vec::new();
        for (topic, number) in self.partitions(&moment.image) {
            let key = (topic.id.0, number);
            let must_exist = is_durable(&moment.image, topic.id);
            let saved = self.copies.get(&key).cloned().unwrap_or_else(|| empty(topic, number));
            match moment.offsets.get(&key).cloned() {
                _ if self.failures.contains_key(&key) => {}
                Some(offsets)
                    if offsets.end == saved.end
                        || (offsets.is_empty() && offsets.end > saved.end) =>
                {
                    let saved = if offsets.is_empty() {
                        SavedPartition { end: offsets.end, ..saved }.emptied()
                    } else {
                        saved
                    };
                    self.copies.insert(key, saved);
                }
                Some(offsets) if offsets.end > saved.end => {
                    let goal = Goal::Moment { offsets, may_have_gaps: topic.is_read_only() };
                    tasks.push(Task {
                        saved,
                        goal,
                        is_compacted: is_compacted(&moment.image, topic),
                        must_exist,
                    });
                }
                _ if !must_exist => {}
                _ => drop(
                    self.failures
                        .insert(key, "its leader keeps changing, or answers too slowly".to_owned()),
                ),
            }
        }

        tasks.sort_by_key(|it| it.saved.end);
        tasks
    }

    /// Marks the partitions as failed whose logs a recovery may have truncated since the metadata `before`. In such a log, the moment's
    /// end offset may belong to other records. Fails if the whole cluster was recovered.
    async fn note_recoveries(&mut self, before: &Image) -> Result<(), BackupError> {
        let image = self.source.image().await?;
        if image.identity().map(|it| it.id) != Some(self.identity) {
            return Err(malformed("the cluster was recovered meanwhile; make the backup again"));
        }

        for (topic, number) in self.partitions(before) {
            let now = image.topic_by_id(topic.id).and_then(|it| it.partition(number));
            if topic
                .partition(number)
                .zip(now)
                .is_some_and(|(then, now)| now.safety.may_be_cut_after(then.leader_epoch))
            {
                self.failures.insert((topic.id.0, number), "it was recovered meanwhile".to_owned());
            }
        }
        Ok(())
    }

    /// Runs the tasks, `at_once` at a time, and records each outcome in `copies` or `failures`. Returns an error only if the whole
    /// bucket or the whole cluster fails.
    async fn copy(&mut self, tasks: Vec<Task>, at_once: usize) -> Result<(), BackupError> {
        let Run { source, bucket, identity, .. } = *self;
        let copying = tasks.into_iter().map(|task: Task| async move {
            let key = task.saved.key();
            let folder = Folder::new(
                bucket,
                &format!("{identity}/{}/{}", task.saved.topic_id, task.saved.partition),
            );
            let outcome = match PartitionCopy::new(source, folder, task.saved).run(task.goal).await
            {
                Ok(None) if task.must_exist => {
                    Err("it was deleted before it was copied".to_owned())
                }
                Ok(saved) => {
                    Ok(saved.map(|it| SavedPartition { is_compacted: task.is_compacted, ..it }))
                }
                Err(error) => {
                    check_both_sides(source, bucket, identity).await?;
                    Err(error.to_string())
                }
            };
            Ok::<_, BackupError>((key, outcome))
        });

        let mut copied =
            futures_util::stream::iter(Vec::from_iter(copying)).buffer_unordered(at_once);
        while let Some(next) = copied.next().await {
            match next? {
                (key, Ok(saved)) => self.copies.extend(saved.map(|it| (key, it))),
                (key, Err(cause)) => drop(self.failures.insert(key, cause)),
            }
        }
        Ok(())
    }

    /// Makes the entry of a partition that is not selected: no records, but its end offset. A restore needs that, because the committed
    /// offsets of groups must not lie beyond the end of the log.
    async fn without_records(&self, saved: SavedPartition, moment: &Moment) -> SavedPartition {
        let is_from_earlier_run = false;
        let end = match moment.offsets.get(&saved.key()) {
            Some(offsets) => offsets.end,
            None => match self.source.read(&saved, i64::MAX, is_from_earlier_run).await {
                Ok(bounds) => bounds.map_or(0, |it| it.end),
                Err(error) => return SavedPartition { failure: Some(error.to_string()), ..saved },
            },
        };
        SavedPartition { end, ..saved }.emptied()
    }

    /// Writes the backup's index object, with an entry for each partition and the metadata of `moment`.
    async fn store(&mut self, moment: Moment) -> Result<Backup, BackupError> {
        let mut partitions = Vec::new();
        for topic in moment.image.topics() {
            for (number, _) in (0..).zip(&topic.partitions) {
                let key = (topic.id.0, number);
                if moment.image.is_restoring(topic.id) {
                    self.failures.insert(key, RESTORING.to_owned());
                }
                partitions.push(if self.options.selection.has(&topic.name) {
                    SavedPartition {
                        failure: self.failures.remove(&key),
                        ..self.last_copy(topic, number)
                    }
                } else {
                    self.without_records(empty(topic, number), &moment).await
                });
            }
        }

        let mut backup = Backup {
            cluster_id: moment.image.cluster_id().to_owned(),
            identity: self.identity,
            began_ms: self.began_ms,
            moment_ms: Some(moment.time_ms),
            selection: self.options.selection.clone(),
            vanished: moment.vanished.into_iter().collect(),
            new_bytes: self.source.progress.bytes(),
            partitions,
            ..Backup::default()
        };
        backup.set_metadata(
            self.source.cluster.env(),
            &moment.image.to_records(),
            self.options.password.as_deref(),
        )?;
        backup.store(self.bucket, self.source.now_ms()).await?;
        Ok(backup)
    }
}

/// Checks that the cluster answers and that the bucket accepts writes. This distinguishes the failure of one partition from an outage,
/// in which each partition would wait for its own timeout.
async fn check_both_sides(
    source: &Source<'_>,
    bucket: &Bucket,
    identity: Uuid,
) -> Result<(), BackupError> {
    source.image().await?;
    let bucket = bucket.with_patience(bucket.patience().min(SHORT_PATIENCE * 10));
    Ok(bucket.put_verified(&format!("{identity}/probe"), "probe".into()).await?)
}

fn is_compacted(image: &Image, topic: &TopicImage) -> bool {
    setting(image, topic, "cleanup.policy", "log.cleanup.policy")
        .is_some_and(|it| it.contains("compact"))
}

/// The topic's value of `topic_key`, or else the cluster-wide value of `cluster_key`.
fn setting<'a>(
    image: &'a Image,
    topic: &TopicImage,
    topic_key: &str,
    cluster_key: &str,
) -> Option<&'a str> {
    let of_topic = image
        .config(&ConfigResource::Topic(topic.name.to_string()))
        .and_then(|it| it.get(topic_key));
    of_topic.map(String::as_str).or_else(|| image.shared_setting(cluster_key))
}

fn empty(topic: &TopicImage, partition: i32) -> SavedPartition {
    SavedPartition {
        topic: topic.name.to_string(),
        topic_id: topic.id.0,
        partition,
        ..SavedPartition::default()
    }
}
