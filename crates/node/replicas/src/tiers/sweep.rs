//! The controller's node deletes the objects that the metadata no longer needs.
//!
//! The clone of a cluster has the same prefix, and cannot know that it is a clone. So a cluster
//! first announces a deletion in the bucket, and carries it out after
//! `remote.storage.delete.grace.ms`. A cluster that needs any of those objects removes the
//! announcement, and the wait begins again.
//!
//! A read-only cluster removes no announcement, because it is usually the clone. It reports those
//! that cover its records.
//!
//! While `remote.storage.delete.paused` is set, a cluster still removes the announcements that it
//! disputes. It makes none, and carries out none.
//!
//! Committed state never goes back, so a deposed controller deletes nothing wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use archive::{RemotePartition, seal};
use bucket::{Bucket, BucketError};
use metadata::{TierGeneration, TierOperation};
use uuid::Uuid;

use super::garbage::Garbage;
use super::{
    MissingPrefix, PartitionPrefix, TieringError, Tiers, submit_tier_change, topic_prefix,
};

const ANNOUNCEMENT_MAGIC: seal::ObjectKind = *b"WLD1";
const ANNOUNCEMENT_SUFFIX: &str = ".deletion";
const ANNOUNCEMENT_BYTES_MAX: u64 = 64 << 20;
const ANNOUNCEMENTS_MAX: usize = 1_000;
/// A cluster makes at most this many announcements in one grace period.
const ANNOUNCEMENTS_PER_GRACE: i64 = 16;
/// Health reports a disagreement with a clone for this many iterations. A running clone renews it
/// sooner.
const CLONE_WARNING_ITERATIONS: u32 = 10;
/// A larger step of the wall clock would shorten the grace, so the wait begins again.
const CLOCK_STEP_MAX_MS: i64 = 60_000;
/// A deleted topic's prefix has to stay empty for this long, because a leader's last uploads can
/// land late.
const LATE_UPLOAD_WINDOW: Duration = Duration::from_secs(600);
/// The most objects of one deleted topic in an iteration.
const TOPIC_OBJECTS_PER_SWEEP_MAX: usize = 10_000;
/// The most partitions in an iteration, so that a clone's announcement does not wait for long.
const PARTITIONS_PER_SWEEP_MAX: usize = 1_000;

/// An object in the bucket that lists what a cluster will delete after
/// `remote.storage.delete.grace.ms`, so that a clone can object.
struct DeletionAnnouncement {
    time_ms: i64,
    garbage: Garbage,
}

/// What the deletions remember between iterations, to save work. A new controller needs none of it.
#[derive(Default)]
struct SweepState {
    /// The known announcements, by the names of their objects.
    announcements: BTreeMap<String, DeletionAnnouncement>,
    deleted: Garbage,
    /// Since when the prefix of each deleted topic is known to be empty.
    empty_since: BTreeMap<TierGeneration, Duration>,
    /// The wall time at which this iteration began.
    now_ms: i64,
    /// The wall time less the monotonic time, which changes only if the clock is set.
    clock_offset_ms: Option<i64>,
}

impl SweepState {
    /// Records the wall time at the start of an iteration. Returns whether the clock was set
    /// forward since the last one, which would shorten the wait of announced deletions.
    fn update_clock(&mut self, clock: &dyn env::Clock) -> bool {
        self.now_ms = clock.wall_ms();
        let offset_ms = self.now_ms - i64::try_from(clock.monotonic().as_millis()).unwrap_or(0);
        let previous_offset_ms = self.clock_offset_ms.get_or_insert(offset_ms);

        let has_stepped = offset_ms - *previous_offset_ms > CLOCK_STEP_MAX_MS;
        // After a step, the old offset is retained, so that the step is reported again until the
        // announcements are withdrawn.
        if !has_stepped {
            *previous_offset_ms = offset_ms;
        }
        has_stepped
    }
}

impl Tiers {
    /// The loop that deletes objects in the bucket which the cluster no longer needs. It acts only
    /// on the controller's node. In a read-only cluster, it instead watches for deletions that
    /// another cluster has announced. Runs until the task is aborted.
    #[env::boxed]
    pub(super) async fn run_sweep_loop(&self, bucket: &Bucket) {
        let node = self.node();
        let mut state = SweepState::default();
        let mut watched_announcements = BTreeMap::new();
        loop {
            self.record_location().await;
            env::clock::sleep(node.config().remote.interval).await;
            node.wait_until_applied().await;

            let mut failure = None;
            if !self.may_sweep() {
                state = SweepState::default();
            } else if let Err(TieringError::Bucket(error)) = self.sweep(bucket, &mut state).await {
                failure = Some(error);
            }

            if self.may_write_bucket() || !self.is_controller() {
                watched_announcements.clear();
                self.sweep_status.lock().deletion_announced_ms = None;
            } else if let Err(TieringError::Bucket(error)) = self
                .watch_announcements(bucket, &mut watched_announcements)
                .await
            {
                failure = Some(error);
            }
            self.sweep_status.lock().failure = failure;
        }
    }

    fn is_controller(&self) -> bool {
        let node = self.node();
        node.quorum_status().leader == Some(node.id) && !node.is_cut_off_from_quorum()
    }

    /// Whether this node acts on announced deletions: it is the controller of a cluster that may
    /// write to the bucket.
    fn may_sweep(&self) -> bool {
        self.is_controller() && self.may_write_bucket()
    }

    /// Whether this node may announce deletions of objects and carry them out. It has to be the
    /// controller, deletions must not be paused, and the metadata must have its host and path,
    /// which would reveal a clone.
    fn may_delete(&self) -> bool {
        // The pause is committed together with the location, and reaches the node's configuration a
        // moment after the metadata. So check both.
        let image = self.node().image();
        let settings = image.config(&metadata::ConfigResource::ClusterDefault);
        let paused_value =
            settings.and_then(|settings| settings.get("remote.storage.delete.paused"));
        let is_paused = paused_value.is_some_and(|value| value == "true")
            || self.node().config().remote.is_delete_paused;
        self.may_sweep() && self.is_location_recorded(&image) && !is_paused
    }

    /// In a read-only cluster: reads the deletions that another cluster with the same bucket has
    /// announced there. Records the time of the oldest that covers this cluster's records, for
    /// health. `watched` has the announcements that earlier calls have read, by the names of their
    /// objects.
    async fn watch_announcements(
        &self,
        bucket: &Bucket,
        watched: &mut BTreeMap<String, DeletionAnnouncement>,
    ) -> Result<(), TieringError> {
        let Some(cluster_prefix) = self
            .verify_cluster_prefix(bucket, MissingPrefix::Ignore)
            .await?
        else {
            return Ok(());
        };
        let mut names = bucket
            .list(&format!("{cluster_prefix}/deletions"), ANNOUNCEMENTS_MAX)
            .await?;
        watched.retain(|name, _| names.contains(name));

        // An announcement counts only from the call after it was read, when this node's metadata
        // has caught up with its author's.
        let image = self.node().image();
        let announced_ms = watched
            .values()
            .filter(|announcement| announcement.garbage.covers_records_of(&image))
            .map(|announcement| announcement.time_ms)
            .min();
        let previous_ms = std::mem::replace(
            &mut self.sweep_status.lock().deletion_announced_ms,
            announced_ms,
        );
        if previous_ms.is_none() && announced_ms.is_some() {
            tracing::warn!(
                "another cluster has announced the deletion of records that this read-only cluster has in the bucket. If this is the original, stop the clone"
            );
        }

        names.retain(|name| !watched.contains_key(name));
        for name in names {
            watched.extend(
                read_announcement(bucket, &name)
                    .await?
                    .map(|announcement| (name, announcement)),
            );
        }
        Ok(())
    }

    /// One iteration of deleting unneeded objects from the bucket. A deletion is first announced in
    /// the bucket, and carried out after a grace period, so that a clone of the cluster can object.
    /// This withdraws disputed announcements, carries out those that are due, and announces new
    /// deletions.
    async fn sweep(&self, bucket: &Bucket, state: &mut SweepState) -> Result<(), TieringError> {
        let Some(cluster_prefix) = self
            .verify_cluster_prefix(bucket, MissingPrefix::Ignore)
            .await?
        else {
            return Ok(());
        };
        let mut names = bucket
            .list(&format!("{cluster_prefix}/deletions"), ANNOUNCEMENTS_MAX)
            .await?;
        if state.update_clock(&*self.node().env.clock) {
            // The clock was set forward, so all grace periods begin again.
            bucket.delete(&names).await?;
            *state = SweepState::default();
            return Ok(());
        }

        // An announcement counts from the iteration after it was read. By then, a new controller
        // has applied all that its author had.
        let listed = BTreeSet::from_iter(names.clone());
        names.retain(|name| !state.announcements.contains_key(name));
        self.withdraw_disputed(bucket, state, &listed).await?;
        let deletion_result = self
            .execute_due_deletions(bucket, cluster_prefix, state)
            .await;

        for name in names {
            state.announcements.extend(
                read_announcement(bucket, &name)
                    .await?
                    .map(|announcement| (name, announcement)),
            );
        }
        self.announce_deletions(bucket, cluster_prefix, state)
            .await
            .and(deletion_result)
    }

    /// The wall time up to which announced deletions have had their grace period.
    fn grace_cutoff_ms(&self, state: &SweepState) -> i64 {
        state
            .now_ms
            .saturating_sub(self.node().config().remote.delete_grace_ms)
    }

    /// Cancels the announced deletions that this cluster and a clone with the same bucket disagree
    /// about. Removes from the bucket those that cover objects which this cluster needs, and
    /// forgets those that the other cluster has removed. Health then warns of the clone. `listed`
    /// has the names of the announcements in the bucket.
    async fn withdraw_disputed(
        &self,
        bucket: &Bucket,
        state: &mut SweepState,
        listed: &BTreeSet<String>,
    ) -> Result<(), TieringError> {
        // A due announcement that is gone is no dispute, because another controller may have
        // carried it out.
        let cutoff_ms = self.grace_cutoff_ms(state);
        state
            .announcements
            .retain(|name, announcement| listed.contains(name) || announcement.time_ms > cutoff_ms);

        let node = self.node();
        let image = node.image();
        let is_disputed = |name: &String, announcement: &mut DeletionAnnouncement| {
            !listed.contains(name) || announcement.garbage.is_needed_by(&image)
        };
        let disputed_names = Vec::from_iter(
            state
                .announcements
                .extract_if(.., is_disputed)
                .map(|(name, _)| name),
        );
        if disputed_names.is_empty() || !self.may_sweep() {
            return Ok(());
        }

        let now = node.env.clock.monotonic();
        let warn_until = now + node.config().remote.interval * CLONE_WARNING_ITERATIONS;
        let warned_until = std::mem::replace(
            &mut self.sweep_status.lock().clone_warning_until,
            warn_until,
        );
        if warned_until <= now {
            tracing::warn!(
                "another cluster disagrees about the objects to delete, so they stay. One of the two is a clone"
            );
        }
        Ok(bucket.delete(&disputed_names).await?)
    }

    /// Writes an announcement to the bucket that lists the unneeded objects which are neither
    /// announced nor deleted yet. They are deleted after a grace period, unless a clone of the
    /// cluster objects. Does nothing while the clock is unconfirmed, deletions are paused, or the
    /// last announcement is recent.
    async fn announce_deletions(
        &self,
        bucket: &Bucket,
        cluster_prefix: Uuid,
        state: &mut SweepState,
    ) -> Result<(), TieringError> {
        let node = self.node();
        let time_ms = state.now_ms;
        let grace_ms = node.config().remote.delete_grace_ms;
        let is_recent = |announcement: &DeletionAnnouncement| {
            (0..grace_ms / ANNOUNCEMENTS_PER_GRACE)
                .contains(&time_ms.saturating_sub(announcement.time_ms))
        };
        if node.quorum.is_clock_unverified()
            || !self.may_delete()
            || state.announcements.values().any(is_recent)
        {
            return Ok(());
        }

        let mut garbage = Garbage::from_image(&node.image());
        state
            .deleted
            .partitions
            .retain(|key, _| garbage.partitions.contains_key(key));
        garbage.subtract(&state.deleted);
        for earlier in state
            .announcements
            .values()
            .filter(|announcement| announcement.time_ms <= time_ms)
        {
            garbage.subtract(&earlier.garbage);
        }
        if garbage.is_empty() {
            return Ok(());
        }

        let content = postcard::to_vec(&garbage)
            .map_err(|error| TieringError::Transient(error.to_string()))?;
        // Adds the format's magic and a checksum.
        let (content, crc) = seal::append_trailer(content, ANNOUNCEMENT_MAGIC);
        let name = format!("{cluster_prefix}/deletions/{time_ms}-{crc}{ANNOUNCEMENT_SUFFIX}");
        match bucket.put_verified(&name, content).await {
            Ok(()) => {
                drop(
                    state
                        .announcements
                        .insert(name, DeletionAnnouncement { time_ms, garbage }),
                );
            }
            // Without a grace period, delete even though the announcement failed. That lets an
            // operator free space in a full bucket.
            Err(_) if grace_ms == 0 => {
                self.delete_garbage(bucket, cluster_prefix, state, garbage)
                    .await?;
            }
            Err(error) => {
                let advice = "if the bucket is full, remote.storage.delete.grace.ms=0 frees room";
                return Err(BucketError::Failed(format!("{error} ({advice})")).into());
            }
        }
        Ok(())
    }

    /// Carries out the announced deletions of objects whose grace period is over, and removes each
    /// announcement that is complete. None is due while the node's clock is unconfirmed. Returns
    /// the first failure.
    async fn execute_due_deletions(
        &self,
        bucket: &Bucket,
        cluster_prefix: Uuid,
        state: &mut SweepState,
    ) -> Result<(), TieringError> {
        if !self.may_delete() {
            return Ok(());
        }

        let node = self.node();
        let cutoff_ms = self.grace_cutoff_ms(state);
        let due = state.announcements.iter().filter(|(_, announcement)| {
            announcement.time_ms <= cutoff_ms && !node.quorum.is_clock_unverified()
        });
        let due = Vec::from_iter(
            due.map(|(name, announcement)| (name.clone(), announcement.garbage.clone())),
        );

        let mut result = Ok(());
        for (name, garbage) in due {
            match self
                .delete_garbage(bucket, cluster_prefix, state, garbage)
                .await
            {
                Ok(true) => {
                    state.announcements.remove(&name);
                    bucket.delete(&[name]).await?;
                }
                other => result = result.and(other.map(drop)),
            }
        }
        result
    }

    /// Deletes the objects in the bucket that `garbage` lists, for a limited number of partitions.
    /// Returns whether nothing is left for a later call. Stops if it finds uploads of a clone,
    /// which pause deletions. A failure under one prefix does not hold up the others.
    #[env::boxed]
    async fn delete_garbage(
        &self,
        bucket: &Bucket,
        cluster_prefix: Uuid,
        state: &mut SweepState,
        mut garbage: Garbage,
    ) -> Result<bool, TieringError> {
        // The announcement may be a clone's, so only what this cluster no longer needs either is
        // deleted.
        let image = self.node().image();
        garbage.subtract(&state.deleted);
        garbage.partitions.retain(|(generation, _), _| {
            image
                .topic_by_id(generation.topic)
                .is_some_and(|topic| topic.tier_generation == generation.number)
        });
        garbage
            .generations
            .retain(|generation| image.discarded_generations().contains(generation));
        let is_complete =
            garbage.partitions.len() <= PARTITIONS_PER_SWEEP_MAX && garbage.generations.is_empty();

        // After a failure, `verify_cluster_prefix` tells whether the whole bucket is unusable,
        // which ends the call.
        let mut result = Ok(());
        for ((generation, partition_index), bounds) in garbage
            .partitions
            .into_iter()
            .take(PARTITIONS_PER_SWEEP_MAX)
        {
            let prefix = RemotePartition::new(
                bucket,
                &format!(
                    "{}/{partition_index}",
                    topic_prefix(cluster_prefix, generation)
                ),
            );
            let partition_prefix = PartitionPrefix {
                cluster_prefix,
                generation,
                partition: partition_index,
                prefix: &prefix,
            };
            let clone_check = self.pause_on_unknown_uploads(partition_prefix, None).await;
            if !self.may_delete() {
                return Ok(false);
            }

            let deletion = async {
                clone_check?;
                prefix.delete_below(bounds.start).await?;
                prefix
                    .delete_before(bounds.revision)
                    .await
                    .map_err(TieringError::Bucket)
            };

            match deletion.await {
                Ok(()) => {
                    state
                        .deleted
                        .partitions
                        .insert((generation, partition_index), bounds);
                }
                Err(error) => {
                    self.verify_cluster_prefix(bucket, MissingPrefix::Ignore)
                        .await?;
                    result = Err(error);
                }
            }
        }

        for generation in garbage.generations {
            if let Err(error) = self
                .delete_topic_objects(bucket, cluster_prefix, state, generation)
                .await
            {
                self.verify_cluster_prefix(bucket, MissingPrefix::Ignore)
                    .await?;
                result = Err(error);
            }
        }
        result.map(|()| is_complete)
    }

    /// Deletes some objects under the prefix of a deleted topic in the bucket. Once the prefix has
    /// stayed empty for `LATE_UPLOAD_WINDOW`, in which a last upload could still land, the metadata
    /// forgets it.
    async fn delete_topic_objects(
        &self,
        bucket: &Bucket,
        cluster_prefix: Uuid,
        state: &mut SweepState,
        generation: TierGeneration,
    ) -> Result<(), TieringError> {
        let now = self.node().env.clock.monotonic();
        let empty_for = state
            .empty_since
            .get(&generation)
            .map(|since| now.saturating_sub(*since));
        if !self.may_delete() || empty_for.is_some_and(|duration| duration < LATE_UPLOAD_WINDOW) {
            return Ok(());
        }

        let names = bucket
            .list(
                &topic_prefix(cluster_prefix, generation),
                TOPIC_OBJECTS_PER_SWEEP_MAX,
            )
            .await?;
        bucket.delete(&names).await?;
        state.empty_since.remove(&generation);
        match (names.is_empty(), empty_for) {
            (true, Some(_)) => {
                submit_tier_change(self.node(), TierOperation::ForgetGeneration(generation))
                    .await
                    .map_err(TieringError::Transient)?;
            }
            (true, None) => drop(state.empty_since.insert(generation, now)),
            (false, _) => {}
        }
        Ok(())
    }
}

/// Reads the object `name`, which announces a deletion, from the bucket. Its name begins with its
/// time. `None` if it is gone, damaged or no announcement; no cluster acts on it then.
async fn read_announcement(
    bucket: &Bucket,
    name: &str,
) -> Result<Option<DeletionAnnouncement>, BucketError> {
    let stem = name
        .rsplit('/')
        .next()
        .and_then(|file_name| file_name.strip_suffix(ANNOUNCEMENT_SUFFIX));
    let Some(time_ms) = stem.and_then(|stem| stem.split('-').next()?.parse().ok()) else {
        return Ok(None);
    };
    match bucket
        .get(name, ANNOUNCEMENT_BYTES_MAX)
        .await
        .and_then(|bytes| seal::verify_and_strip(name, &bytes, ANNOUNCEMENT_MAGIC))
    {
        Ok(content) => Ok(postcard::from_bytes(&content)
            .ok()
            .map(|garbage| DeletionAnnouncement { time_ms, garbage })),
        Err(BucketError::Missing(_) | BucketError::Damaged(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
