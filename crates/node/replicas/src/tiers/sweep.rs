//! The controller's node deletes the objects that the metadata no longer needs.
//!
//! The clone of a cluster has the same folder, and cannot know that it is a clone. So a cluster first announces a deletion in the
//! bucket, and carries it out after `remote.storage.delete.grace.ms`. A cluster that needs any of those objects removes the
//! announcement, and the wait begins again.
//!
//! A read-only cluster removes no announcement, because it is usually the clone. It reports those that cover its records.
//!
//! While `remote.storage.delete.paused` is set, a cluster still removes the announcements that it disputes. It makes none, and
//! carries out none.
//!
//! Committed state never goes back, so a deposed controller deletes nothing wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use archive::{Folder, seal};
use bucket::{Bucket, BucketError};
use metadata::{Generation, Tier};
use uuid::Uuid;

use super::garbage::Garbage;
use super::{Place, RoundError, Tiers, folder_of, submit};

const KIND: seal::Kind = *b"WLD1";
const ENDING: &str = ".deletion";
const BYTES_MAX: u64 = 64 << 20;
const ANNOUNCEMENTS_MAX: usize = 1_000;
/// A cluster makes at most this many announcements in one grace period.
const ANNOUNCEMENTS_PER_GRACE: i64 = 16;
/// Health reports a disagreement with a clone for this many rounds. A running clone renews it sooner.
const SHARED_ROUNDS: u32 = 10;
/// A larger step of the wall clock would shorten the grace, so the wait begins again.
const CLOCK_STEP_MAX_MS: i64 = 60_000;
/// A discarded folder has to stay empty for this long, because a leader's last uploads can land late.
const LATE_WRITES: Duration = Duration::from_secs(600);
/// The most objects of one discarded folder in a round.
const DISCARDED_AT_ONCE: usize = 10_000;
/// The most partitions in a round, so that a clone's announcement does not wait for long.
const PARTITIONS_AT_ONCE: usize = 1_000;

struct Announcement {
    time_ms: i64,
    garbage: Garbage,
}

/// What the deletions remember between rounds, to save work. A new controller needs none of it.
#[derive(Default)]
struct Sweeper {
    /// The known announcements, by the names of their objects.
    announced: BTreeMap<String, Announcement>,
    deleted: Garbage,
    /// Since when each discarded folder is known to be empty.
    empty_since: BTreeMap<Generation, Duration>,
    /// The wall time at which this round began.
    now_ms: i64,
    /// The wall time less the monotonic time, which changes only if the clock is set.
    clock_offset_ms: Option<i64>,
}

impl Sweeper {
    /// Reads the clock. Returns whether it has stepped forward since the last round.
    fn begin_round(&mut self, clock: &dyn env::Clock) -> bool {
        self.now_ms = clock.wall_ms();
        let offset_ms = self.now_ms - i64::try_from(clock.monotonic().as_millis()).unwrap_or(0);
        let before = self.clock_offset_ms.get_or_insert(offset_ms);

        let has_stepped = offset_ms - *before > CLOCK_STEP_MAX_MS;
        // After a step, the old offset is retained, so that the step is reported again until the announcements are withdrawn.
        if !has_stepped {
            *before = offset_ms;
        }
        has_stepped
    }
}

impl Tiers {
    /// Runs until the task is aborted.
    #[env::boxed]
    pub(super) async fn run_sweeps(&self, bucket: &Bucket) {
        let node = self.node();
        let mut sweeper = Sweeper::default();
        let mut watched = BTreeMap::new();
        loop {
            self.record_location().await;
            env::clock::sleep(node.config().remote.interval).await;
            node.catch_up().await;

            let mut failure = None;
            if !self.may_sweep() {
                sweeper = Sweeper::default();
            } else if let Err(RoundError::Bucket(error)) = self.sweep(bucket, &mut sweeper).await {
                failure = Some(error);
            }

            if self.may_write() || !self.is_controller() {
                watched.clear();
                self.sweeping.lock().announced_ms = None;
            } else if let Err(RoundError::Bucket(error)) = self.watch(bucket, &mut watched).await {
                failure = Some(error);
            }
            self.sweeping.lock().failure = failure;
        }
    }

    fn is_controller(&self) -> bool {
        let node = self.node();
        node.quorum_status().leader == Some(node.id) && !node.is_cut_off()
    }

    /// Whether this node acts on announcements: it is the controller of a cluster that may write to the bucket.
    fn may_sweep(&self) -> bool {
        self.is_controller() && self.may_write()
    }

    /// Whether this node may announce deletions and carry them out.
    fn may_delete(&self) -> bool {
        // The pause comes with the location, and reaches the settings a moment after the image.
        let image = self.node().image();
        let settings = image.config(&metadata::ConfigResource::ClusterDefault);
        let paused = settings.and_then(|all| all.get("remote.storage.delete.paused"));
        let is_paused =
            paused.is_some_and(|it| it == "true") || self.node().config().remote.is_delete_paused;
        self.may_sweep() && self.is_location_recorded(&image) && !is_paused
    }

    /// One round of a read-only cluster: finds the oldest announcement that covers its records, for health. `watched` has the
    /// announcements that earlier rounds have read, by the names of their objects.
    async fn watch(
        &self,
        bucket: &Bucket,
        watched: &mut BTreeMap<String, Announcement>,
    ) -> Result<(), RoundError> {
        let Some(cluster) = self.cluster_folder(bucket, false).await? else { return Ok(()) };
        let mut names = bucket.list(&format!("{cluster}/deletions"), ANNOUNCEMENTS_MAX).await?;
        watched.retain(|name, _| names.contains(name));

        // As in `sweep`, an announcement counts from the round after it was read.
        let image = self.node().image();
        let announced_ms = watched
            .values()
            .filter(|it| it.garbage.covers_records_of(&image))
            .map(|it| it.time_ms)
            .min();
        let before = std::mem::replace(&mut self.sweeping.lock().announced_ms, announced_ms);
        if before.is_none() && announced_ms.is_some() {
            tracing::warn!(
                "another cluster has announced the deletion of records that this read-only cluster has in the bucket. If this is the original, stop the clone"
            );
        }

        names.retain(|it| !watched.contains_key(it));
        for name in names {
            watched.extend(read(bucket, &name).await?.map(|found| (name, found)));
        }
        Ok(())
    }

    /// One round of deletions: withdraws disputed announcements, carries out those whose grace period is over, and announces new
    /// garbage.
    async fn sweep(&self, bucket: &Bucket, sweeper: &mut Sweeper) -> Result<(), RoundError> {
        let Some(cluster) = self.cluster_folder(bucket, false).await? else { return Ok(()) };
        let mut names = bucket.list(&format!("{cluster}/deletions"), ANNOUNCEMENTS_MAX).await?;
        if sweeper.begin_round(&*self.node().env.clock) {
            bucket.delete(&names).await?;
            *sweeper = Sweeper::default();
            return Ok(());
        }

        // An announcement counts from the round after it was read. By then, a new controller has applied all that its author had.
        let listed = BTreeSet::from_iter(names.clone());
        names.retain(|it| !sweeper.announced.contains_key(it));
        self.withdraw_disputed(bucket, sweeper, &listed).await?;
        let deleted = self.delete_due(bucket, cluster, sweeper).await;

        for name in names {
            sweeper.announced.extend(read(bucket, &name).await?.map(|found| (name, found)));
        }
        self.announce(bucket, cluster, sweeper).await.and(deleted)
    }

    /// The wall time up to which announcements have had their grace period.
    fn due_ms(&self, sweeper: &Sweeper) -> i64 {
        sweeper.now_ms.saturating_sub(self.node().config().remote.delete_grace_ms)
    }

    /// Deletes the announcements of objects that this cluster needs, and forgets those that another cluster has
    /// deleted. `listed` has the names of the announcements in the bucket.
    async fn withdraw_disputed(
        &self,
        bucket: &Bucket,
        sweeper: &mut Sweeper,
        listed: &BTreeSet<String>,
    ) -> Result<(), RoundError> {
        // A due announcement that is gone is no dispute, because another controller may have carried it out.
        let due_ms = self.due_ms(sweeper);
        sweeper.announced.retain(|name, it| listed.contains(name) || it.time_ms > due_ms);

        let node = self.node();
        let image = node.image();
        let is_void = |name: &String, it: &mut Announcement| {
            !listed.contains(name) || it.garbage.is_needed_by(&image)
        };
        let void = Vec::from_iter(sweeper.announced.extract_if(.., is_void).map(|(name, _)| name));
        if void.is_empty() || !self.may_sweep() {
            return Ok(());
        }

        let now = node.env.clock.monotonic();
        let until = now + node.config().remote.interval * SHARED_ROUNDS;
        if std::mem::replace(&mut self.sweeping.lock().shared_until, until) <= now {
            tracing::warn!(
                "another cluster disagrees about the objects to delete, so they stay. One of the two is a clone"
            );
        }
        Ok(bucket.delete(&void).await?)
    }

    /// Stores an announcement of the garbage that is neither announced nor deleted yet, unless the last announcement is recent.
    async fn announce(
        &self,
        bucket: &Bucket,
        cluster: Uuid,
        sweeper: &mut Sweeper,
    ) -> Result<(), RoundError> {
        let node = self.node();
        let time_ms = sweeper.now_ms;
        let grace_ms = node.config().remote.delete_grace_ms;
        let is_recent = |it: &Announcement| {
            (0..grace_ms / ANNOUNCEMENTS_PER_GRACE).contains(&time_ms.saturating_sub(it.time_ms))
        };
        if node.quorum.doubts_time()
            || !self.may_delete()
            || sweeper.announced.values().any(is_recent)
        {
            return Ok(());
        }

        let mut garbage = Garbage::of(&node.image());
        sweeper.deleted.partitions.retain(|key, _| garbage.partitions.contains_key(key));
        garbage.subtract(&sweeper.deleted);
        for earlier in sweeper.announced.values().filter(|it| it.time_ms <= time_ms) {
            garbage.subtract(&earlier.garbage);
        }
        if garbage.is_empty() {
            return Ok(());
        }

        let content = postcard::to_stdvec(&garbage)
            .map_err(|error| RoundError::Transient(error.to_string()))?;
        let (content, crc) = seal::seal(content, KIND);
        let name = format!("{cluster}/deletions/{time_ms}-{crc}{ENDING}");
        match bucket.put_verified(&name, content).await {
            Ok(()) => drop(sweeper.announced.insert(name, Announcement { time_ms, garbage })),
            // Without a grace period, delete even though the announcement failed. That lets an operator free space in a full bucket.
            Err(_) if grace_ms == 0 => drop(self.delete(bucket, cluster, sweeper, garbage).await?),
            Err(error) => {
                let advice = "if the bucket is full, remote.storage.delete.grace.ms=0 frees room";
                return Err(BucketError::Failed(format!("{error} ({advice})")).into());
            }
        }
        Ok(())
    }

    /// Carries out the announcements whose grace period is over, and removes each one that is complete. Returns the first failure.
    async fn delete_due(
        &self,
        bucket: &Bucket,
        cluster: Uuid,
        sweeper: &mut Sweeper,
    ) -> Result<(), RoundError> {
        if !self.may_delete() {
            return Ok(());
        }

        let node = self.node();
        let due_ms = self.due_ms(sweeper);
        let due = sweeper
            .announced
            .iter()
            .filter(|(_, it)| it.time_ms <= due_ms && !node.quorum.doubts_time());
        let due = Vec::from_iter(due.map(|(name, it)| (name.clone(), it.garbage.clone())));

        let mut outcome = Ok(());
        for (name, garbage) in due {
            match self.delete(bucket, cluster, sweeper, garbage).await {
                Ok(true) => {
                    sweeper.announced.remove(&name);
                    bucket.delete(&[name]).await?;
                }
                other => outcome = outcome.and(other.map(drop)),
            }
        }
        outcome
    }

    /// Deletes the objects of `garbage`, and returns whether all of them are gone. A failure in one folder does not hold up the others.
    #[env::boxed]
    async fn delete(
        &self,
        bucket: &Bucket,
        cluster: Uuid,
        sweeper: &mut Sweeper,
        mut garbage: Garbage,
    ) -> Result<bool, RoundError> {
        // The announcement may be a clone's, so only what this cluster no longer needs either is deleted.
        let image = self.node().image();
        garbage.subtract(&sweeper.deleted);
        garbage.partitions.retain(|(generation, _), _| {
            image.topic_by_id(generation.topic).is_some_and(|it| it.generation == generation.number)
        });
        garbage.generations.retain(|it| image.discarded().contains(it));
        let is_all =
            garbage.partitions.len() <= PARTITIONS_AT_ONCE && garbage.generations.is_empty();

        // After a failure, `cluster_folder` tells whether the whole bucket is unusable, which ends the sweep.
        let may_create = false;
        let mut outcome = Ok(());
        for ((generation, number), bounds) in
            garbage.partitions.into_iter().take(PARTITIONS_AT_ONCE)
        {
            let folder =
                Folder::new(bucket, &format!("{}/{number}", folder_of(cluster, generation)));
            let place = Place { cluster, generation, partition: number, folder: &folder };
            let compared = self.pause_if_ahead(place, None).await;
            if !self.may_delete() {
                return Ok(false);
            }

            let deleting = async {
                compared?;
                folder.delete_below(bounds.start).await?;
                folder.delete_before(bounds.revision).await.map_err(RoundError::Bucket)
            };

            match deleting.await {
                Ok(()) => drop(sweeper.deleted.partitions.insert((generation, number), bounds)),
                Err(error) => {
                    self.cluster_folder(bucket, may_create).await?;
                    outcome = Err(error);
                }
            }
        }

        for generation in garbage.generations {
            if let Err(round_error) = self.discard(bucket, cluster, sweeper, generation).await {
                self.cluster_folder(bucket, may_create).await?;
                outcome = Err(round_error);
            }
        }
        outcome.map(|()| is_all)
    }

    /// Deletes some objects in the folder of a deleted topic. Once the folder has stayed empty for `LATE_WRITES`, the metadata forgets
    /// it.
    async fn discard(
        &self,
        bucket: &Bucket,
        cluster: Uuid,
        sweeper: &mut Sweeper,
        generation: Generation,
    ) -> Result<(), RoundError> {
        let now = self.node().env.clock.monotonic();
        let waited = sweeper.empty_since.get(&generation).map(|since| now.saturating_sub(*since));
        if !self.may_delete() || waited.is_some_and(|it| it < LATE_WRITES) {
            return Ok(());
        }

        let names = bucket.list(&folder_of(cluster, generation), DISCARDED_AT_ONCE).await?;
        bucket.delete(&names).await?;
        sweeper.empty_since.remove(&generation);
        match (names.is_empty(), waited) {
            (true, Some(_)) => {
                submit(self.node(), Tier::Forget(generation))
                    .await
                    .map_err(RoundError::Transient)?;
            }
            (true, None) => drop(sweeper.empty_since.insert(generation, now)),
            (false, _) => {}
        }
        Ok(())
    }
}

/// Reads the announcement `name`. `None` if it is gone, damaged or no announcement; no cluster acts on it then.
async fn read(bucket: &Bucket, name: &str) -> Result<Option<Announcement>, BucketError> {
    let stem = name.rsplit('/').next().and_then(|it| it.strip_suffix(ENDING));
    let Some(time_ms) = stem.and_then(|it| it.split('-').next()?.parse().ok()) else {
        return Ok(None);
    };
    match bucket.get(name, BYTES_MAX).await.and_then(|it| seal::open(name, &it, KIND)) {
        Ok(content) => {
            Ok(postcard::from_bytes(&content).ok().map(|garbage| Announcement { time_ms, garbage }))
        }
        Err(BucketError::Missing(_) | BucketError::Damaged(_)) => Ok(None),
        Err(error) => Err(error),
    }
}
