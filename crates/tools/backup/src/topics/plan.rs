//! Works out what the restore of topics will do, and finds its obstacles. It changes nothing.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use broker::config::{BrokerConfig, TopicConfig};
use bucket::{Bucket, BucketError};
use client::{Admin, Cluster, CommittedOffset, TopicPartition};
use log::LogConfig;
use metadata::{ConfigResource, Image, TopicImage};
use records::{LeaderEpoch, Offset, Timestamp};

use super::node::NewTopic;
use super::positions::{CoordinatorState, Group};
use super::until::Cut;
use crate::error::{BackupError, malformed};
use crate::index::{Backup, SavedPartition};
use crate::progress::Progress;
use crate::reader::{Markers, OnLoss, entries};
use crate::selection::{Selection, matches};
use crate::source::Source;

/// Retention must leave consumers at least this long to read the oldest restored record.
const RETAINED_MS_MIN: u64 = 86_400_000;
/// These name the nodes of the topic's old replicas.
const SETTINGS_OF_MOVES: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

/// Which topics to restore, and how.
#[derive(Clone, Debug, Default)]
pub struct TopicOptions {
    /// The topics.
    pub selection: Selection,
    /// The new name of the only one.
    pub new_name: Option<String>,
    /// Each partition ends before its first record with a later timestamp.
    pub until_ms: Option<i64>,
    /// The id of the last backup before `until_ms`, which has the positions that the groups had reached by then.
    pub earlier_backup: Option<String>,
    /// Patterns of the groups whose committed offsets are not restored.
    pub excluded_groups: Vec<String>,
    /// What becomes of a topic that the backup does not have whole.
    pub on_loss: OnLoss,
}

/// A restore that has not begun, or was interrupted.
#[derive(Debug)]
pub struct Plan<'a> {
    /// The topics that it restores.
    pub topics: Vec<PlannedTopic>,
    /// What it cannot restore.
    pub lacks: Vec<String>,
    /// What a person should know.
    pub warnings: Vec<String>,
    pub(super) groups: BTreeMap<Group, Vec<CommittedOffset>>,
    pub(super) source: Source<'a>,
    pub(super) bucket: &'a Bucket,
    pub(super) options: &'a TopicOptions,
    /// The id of the backup.
    pub(super) backup: String,
    /// The options that decide which records it restores, and the name of the mirror, which follows from them.
    pub(super) command: String,
    pub(super) mirror: String,
}

/// One topic of a [`Plan`].
#[derive(Debug)]
pub struct PlannedTopic {
    /// Its partitions, in order.
    pub partitions: Vec<PlannedPartition>,
    /// The settings that the restore changes because they would soon delete records, each with its earlier value.
    pub lifted: BTreeMap<&'static str, u64>,
    /// Its settings in force.
    log: LogConfig,
    pub(super) new: NewTopic,
}

/// One partition of a [`Plan`].
#[derive(Debug)]
pub struct PlannedPartition {
    /// What the backup has.
    pub saved: SavedPartition,
    pub(super) cut: Cut,
    /// The time from which retention counts the age of its first batch.
    oldest_ms: Option<i64>,
}

impl PlannedTopic {
    /// Its name in the running cluster.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.new.name
    }

    /// Overrides a setting of the new topic with `value`, and remembers its `earlier` value for the report.
    fn lift(&mut self, setting: &'static str, earlier: u64, value: i64) {
        self.lifted.insert(setting, earlier);
        self.new.configs.insert(setting.to_owned(), value.to_string());
    }

    /// Disables `retention.bytes` or `retention.ms` if it would delete restored records at once, or within a day.
    fn spare_old_records(&mut self, now_ms: i64) {
        if !self.log.cleanup.delete {
            return;
        }

        if let Some(retention_bytes) = self.log.retention_bytes
            && self.partitions.iter().any(|it| it.saved.bytes > retention_bytes)
        {
            self.lift("retention.bytes", retention_bytes, -1);
        }

        let oldest_ms = self.partitions.iter().filter_map(|it| it.oldest_ms).min();
        let age_ms = oldest_ms.map(|it| u64::try_from(now_ms.saturating_sub(it)).unwrap_or(0));
        if let Some(retention_ms) = self.log.retention_ms
            && age_ms.is_some_and(|age| age + RETAINED_MS_MIN > retention_ms)
        {
            self.lift("retention.ms", retention_ms, -1);
        }
    }

    /// Suspends the compaction of a compacted topic. Each batch carries the time after which its tombstones may be removed, and that
    /// time may have passed since the backup.
    fn spare_tombstones(&mut self) {
        if self.log.cleanup.compact {
            self.lift("min.compaction.lag.ms", self.log.min_compaction_lag_ms, i64::MAX);
            if self.new.configs.contains_key("max.compaction.lag.ms") {
                self.lift("max.compaction.lag.ms", self.log.max_compaction_lag_ms, i64::MAX);
            }
        }
    }
}

impl PlannedPartition {
    /// The offset after its last restored record.
    #[must_use]
    pub fn end(&self) -> i64 {
        self.cut.end
    }
}

impl TopicOptions {
    /// The command line options that select these records from the backup `id`.
    fn command(&self, id: &str) -> String {
        let Selection { topics, excluded } = &self.selection;
        let words = [
            Some(format!("--id {id} --topics '{}'", topics.join(","))),
            (!excluded.is_empty()).then(|| format!("--exclude '{}'", excluded.join(","))),
            self.new_name.as_ref().map(|it| format!("--as {it}")),
            self.until_ms
                .and_then(|it| jiff::Timestamp::from_millisecond(it).ok())
                .map(|it| format!("--until {it}")),
            (self.on_loss == OnLoss::Skip).then(|| "--incomplete".to_owned()),
        ];
        Vec::from_iter(words.into_iter().flatten()).join(" ")
    }
}

impl<'a> Plan<'a> {
    /// Plans the restore of the selected topics. `saved` is the metadata of the backup. A topic that cannot be restored does not block
    /// the others, and is named in `lacks`.
    pub async fn make(
        cluster: &'a Cluster,
        bucket: &'a Bucket,
        backup: &Backup,
        saved: &Image,
        options: &'a TopicOptions,
        progress: &'a Progress,
    ) -> Result<Plan<'a>, BackupError> {
        options.selection.check(backup.topics())?;
        let chosen = Vec::from_iter(
            saved.topics().filter(|it| !it.internal && options.selection.has(&it.name)),
        );
        if chosen.is_empty() || (options.new_name.is_some() && chosen.len() > 1) {
            return Err(BackupError::Conflict(format!(
                "the patterns choose {} topics; a restore needs at least one, and --as exactly one",
                chosen.len()
            )));
        }

        let command = options.command(&backup.id);
        let mut plan = Plan {
            topics: Vec::new(),
            lacks: Vec::new(),
            warnings: Vec::new(),
            groups: BTreeMap::new(),
            source: Source::new(cluster, progress, bucket.patience(), bucket.patience()),
            bucket,
            options,
            backup: backup.id.clone(),
            mirror: format!("restore-{:08x}", records::crc::crc32c(command.as_bytes())),
            command,
        };
        let present = plan.source.image().await?;
        for topic in chosen {
            match plan.plan_topic(topic, backup, saved, &present).await {
                Ok(planned) => plan.topics.push(planned),
                Err(BackupError::Conflict(obstacle)) => plan.lacks.push(obstacle),
                Err(error) => return Err(error),
            }
        }
        plan.check_whole(&present)?;

        if !plan.topics.is_empty() {
            let mut coordinator_state = CoordinatorState::read(bucket, backup, saved).await?;
            if let Some(until_ms) = options.until_ms.filter(|ms| *ms < backup.time_ms()) {
                let earlier = match &options.earlier_backup {
                    Some(id) => {
                        CoordinatorState::read(bucket, &Backup::read(bucket, id).await?, saved)
                            .await?
                    }
                    None => CoordinatorState::default(),
                };
                coordinator_state.rewind(until_ms, &earlier);
            }
            if let Some(lack) = coordinator_state.lacks.first()
                && options.on_loss == OnLoss::Fail
            {
                return Err(BackupError::Conflict(format!(
                    "{lack}; positions of groups or outcomes of transactions are unknown, and --incomplete restores without them"
                )));
            }
            plan.add_commits(&coordinator_state)?;
            plan.add_groups(coordinator_state).await?;
        }
        Ok(plan)
    }

    /// The command line options that resume this restore after an interruption.
    #[must_use]
    pub fn command(&self) -> &str {
        &self.command
    }

    /// The ids of the groups whose committed offsets are restored.
    pub fn groups(&self) -> impl Iterator<Item = &str> {
        self.groups.keys().map(|it| &*it.id)
    }

    /// Plans the partitions, the settings and the ACL sources of one topic. `saved` is the backup's metadata, and `present` the
    /// cluster's. A `Conflict` says why this topic cannot be restored.
    #[env::boxed]
    async fn plan_topic(
        &mut self,
        topic: &TopicImage,
        backup: &Backup,
        saved: &Image,
        present: &Image,
    ) -> Result<PlannedTopic, BackupError> {
        if !backup.selection.has(&topic.name) {
            return Err(BackupError::Conflict(format!(
                "this backup has left out the records of {}; --id chooses another one",
                topic.name
            )));
        }
        let name = self.options.new_name.as_deref().unwrap_or(&topic.name);
        let queue = saved.topology().queue_of(topic.id);
        // A stream keeps all its messages and has no progress, so it can be declared on the restored topic, with its offsets.
        let is_copied_to_queue = queue.is_some_and(|it| it.owns_topic && !it.rules.is_stream());
        // A queue on an existing topic would have no policy, and would keep its acknowledged messages.
        if is_copied_to_queue && name == &*topic.name {
            return Err(BackupError::Conflict(format!(
                "{name} belonged to an AMQP queue; give it another name with --as, and see 'Restore an AMQP queue' in the manual"
            )));
        }
        self.check_free(name, present)?;

        let mut partitions = Vec::new();
        for (number, _) in (0..).zip(&topic.partitions) {
            let found = backup.partitions.iter().find(|it| it.key() == (topic.id.0, number));
            partitions.push(
                self.plan_partition(
                    found
                        .ok_or_else(|| malformed("the backup lacks a partition of its metadata"))?,
                )
                .await?,
            );
        }
        self.warn_of_gaps(topic, backup, &partitions);
        self.warnings.extend(queue.map(|it| {
            format!("the queue {} and its bindings do not return with the topic", it.declared.name)
        }));

        let mut configs = saved
            .config(&ConfigResource::Topic(topic.name.to_string()))
            .map(|it| BTreeMap::clone(it))
            .unwrap_or_default();
        configs.retain(|key, _| !SETTINGS_OF_MOVES.contains(&key.as_str()));
        let log =
            TopicConfig::in_force(&BrokerConfig::default().in_cluster(present).0, &configs).log;

        let mut sources = saved.policy().acls().copies().sources_of(&topic.name);
        sources.insert(&topic.name);
        // A partition that is moving has its old replicas and its new ones.
        let replicas = (0..)
            .zip(&topic.partitions)
            .map(|(number, partition)| match topic.reassignments.get(&number) {
                Some(moving) => moving.origin.len().max(moving.target.len()),
                None => partition.replicas.len(),
            })
            .min()
            .filter(|it| topic.fixed_factor && *it <= present.brokers().count());
        let new = NewTopic {
            name: name.to_owned(),
            configs,
            replication_factor: replicas.and_then(|it| it.try_into().ok()),
            partitions: partitions
                .iter()
                .map(|it| (it.saved.start, it.saved.last.map_or(0, |last| last.epoch)))
                .collect(),
            sources: sources.into_iter().filter(|it| *it != name).map(str::to_owned).collect(),
            queue_topic: is_copied_to_queue.then(|| topic.name.to_string()),
        };

        let mut planned = PlannedTopic { partitions, lifted: BTreeMap::new(), log, new };
        planned.spare_old_records(self.source.now_ms());
        Ok(planned)
    }

    /// Warns if the backup ends before `--until`, or if no record of the topic would be restored.
    fn warn_of_gaps(
        &mut self,
        topic: &TopicImage,
        backup: &Backup,
        partitions: &[PlannedPartition],
    ) {
        if self.options.until_ms.is_some_and(|it| it > backup.time_ms()) {
            self.warnings.push(format!("the backup of {} ends before that time", topic.name));
        }
        if partitions.iter().all(|it| it.end() <= it.saved.start) {
            self.warnings.push(format!(
                "this restores no record of {}; --id chooses another backup",
                topic.name
            ));
        }
    }

    /// Fails if a topic with this name exists, unless an interrupted run of this restore has created it.
    fn check_free(&self, name: &str, present: &Image) -> Result<(), BackupError> {
        let Some(topic) = present.topic(name) else { return Ok(()) };
        let owner = topic.mirror.as_ref().map_or("", |it| &it.mirror);
        match present.mirror(owner).filter(|it| it.is_restore()) {
            _ if owner == self.mirror => Ok(()),
            Some(other) => Err(BackupError::Conflict(format!(
                "the topic {name} belongs to an unfinished restore; go on with {}, or delete the topic and the mirror {owner}",
                other.cluster_id
            ))),
            None => Err(BackupError::Conflict(format!(
                "the topic {name} exists; delete it, or choose another name with --as"
            ))),
        }
    }

    /// Plans one partition, and applies `on_loss` if the backup lacks some of its records. Refuses `--until` inside a compacted
    /// partition.
    async fn plan_partition(
        &mut self,
        saved: &SavedPartition,
    ) -> Result<PlannedPartition, BackupError> {
        let on_loss = self.options.on_loss;
        let refuse = |lack| {
            BackupError::Conflict(format!(
                "{lack}; --id chooses another backup, and --incomplete restores the rest of that topic"
            ))
        };
        match saved.lack() {
            Some(lack) if on_loss == OnLoss::Fail => return Err(refuse(lack)),
            lack => self.lacks.extend(lack),
        }

        let planned = match self
            .inspect_objects(saved)
            .await
            .map_err(|error| error.of(&saved.topic, saved.partition))
        {
            Err(error) if error.is_loss() && on_loss == OnLoss::Fail => {
                return Err(refuse(error.to_string()));
            }
            Err(error) if error.is_loss() => {
                self.lacks.push(error.to_string());
                PlannedPartition {
                    saved: saved.emptied(),
                    cut: Cut::at(saved.end),
                    oldest_ms: None,
                }
            }
            outcome => outcome?,
        };
        if saved.is_compacted && planned.end() < saved.end {
            return Err(BackupError::Conflict(format!(
                "{} is compacted, so it may have dropped the values of that time; choose an earlier backup with --id instead of --until",
                saved.topic
            )));
        }
        Ok(planned)
    }

    /// Reads a partition's list of objects, to find where its restore ends and how old its first batch is. With [`OnLoss::Fail`], also
    /// checks that all objects exist.
    async fn inspect_objects(
        &self,
        saved: &SavedPartition,
    ) -> Result<PlannedPartition, BackupError> {
        let entries = entries(self.bucket, saved).await?;
        if self.options.on_loss == OnLoss::Fail && !entries.is_empty() {
            let folder = saved.folder(self.bucket);
            let present: HashSet<String> = folder.names().await?.into_iter().collect();
            if let Some(lost) = entries.iter().find(|it| !present.contains(&it.name)) {
                return Err(BucketError::Missing(folder.path(lost)).into());
            }
        }

        let cut = match self.options.until_ms {
            Some(time_ms) => {
                Cut::at_time(self.bucket, saved, &entries, time_ms, self.options.on_loss).await?
            }
            None => Cut::at(saved.end),
        };
        Ok(PlannedPartition {
            saved: saved.clone(),
            cut,
            oldest_ms: self.oldest_ms(saved, &entries).await?,
        })
    }

    /// The timestamp of the first batch, which may get a segment of its own.
    async fn oldest_ms(
        &self,
        saved: &SavedPartition,
        entries: &[archive::Entry],
    ) -> Result<Option<i64>, BackupError> {
        let Some(first) = entries.first() else { return Ok(None) };
        match saved.folder(self.bucket).object(first).await {
            Ok(object) => Ok(object
                .batches(Offset(saved.start))
                .next()
                .map(|it| it.header.max_timestamp.0)
                .filter(|it| *it >= 0)),
            Err(failed @ BucketError::Failed(_)) => Err(failed.into()),
            Err(_) => Ok(Some(first.max_timestamp)),
        }
    }

    /// Fails if the plan omits a topic that an earlier run has begun to fill, because the promotion would open it incomplete. Also
    /// fails if `--until` could split a transaction that spans partitions.
    fn check_whole(&self, present: &Image) -> Result<(), BackupError> {
        if present
            .topics_of_mirror(&self.mirror)
            .any(|begun| self.topics.iter().all(|it| it.name() != &*begun.name))
        {
            return Err(BackupError::Conflict(self.lacks.join("; ")));
        }

        let partitions = Vec::from_iter(self.topics.iter().flat_map(|it| &it.partitions));
        match partitions.iter().find(|it| it.cut.drops_transactions && partitions.len() > 1) {
            Some(it) => Err(BackupError::Conflict(format!(
                "{} has transactions after that time, and a cut could tear one; choose an earlier backup with --id instead of --until",
                it.saved.topic
            ))),
            None => Ok(()),
        }
    }

    /// Adds the commit markers that the transaction coordinators would have written next. The promotion aborts all other open
    /// transactions.
    fn add_commits(&mut self, coordinated: &CoordinatorState) -> Result<(), BackupError> {
        for PlannedPartition { saved, cut, .. } in
            self.topics.iter_mut().flat_map(|it| &mut it.partitions)
        {
            if saved.ends_early() || cut.drops_transactions {
                continue;
            }
            let Some(last) = saved.last else { continue };

            let mut markers = Markers {
                bytes: std::mem::take(&mut cut.tail),
                next: Offset(cut.end),
                epoch: LeaderEpoch(last.epoch),
                time: Timestamp(saved.newest_ms.unwrap_or(-1)),
            };

            for producer in coordinated.commits.get(&saved.key()).into_iter().flatten() {
                let committed = true;
                markers.push(producer.id, producer.epoch, committed)?;
            }

            cut.tail = markers.bytes;
            cut.end = markers.next.0;
        }
        Ok(())
    }

    /// Adds the committed offsets of the backup's groups to the plan, clamped to the restored ranges. A group with active members is an
    /// error, unless the topic gets a new name: then the group is skipped with a warning.
    async fn add_groups(&mut self, coordinated: CoordinatorState) -> Result<(), BackupError> {
        self.lacks.extend(coordinated.lacks);
        for (group, mut positions) in coordinated.groups {
            if matches(&self.options.excluded_groups, &group.id) {
                continue;
            }
            for topic in &mut self.topics {
                let mut is_behind = false;
                for PlannedPartition { saved, cut, .. } in &topic.partitions {
                    let Some(position) = positions.remove(&saved.key()) else { continue };
                    is_behind |= position.offset.0 < cut.end;
                    self.groups.entry(group.clone()).or_default().push(CommittedOffset {
                        place: TopicPartition::new(topic.name(), saved.partition),
                        offset: position.offset.min(Offset(cut.end)).max(Offset(saved.start)),
                        leader_epoch: None,
                        metadata: position.metadata,
                    });
                }
                if is_behind {
                    topic.spare_tombstones();
                }
            }
        }

        let listed = Admin::new(self.source.cluster).list_groups().await?;
        let active =
            listed.into_iter().filter(|it| !matches!(it.state.as_deref(), Some("Empty" | "Dead")));
        let active = BTreeSet::from_iter(active.map(|it| it.id));
        let active = Vec::from_iter(
            self.groups
                .extract_if(.., |group, _| active.contains(&group.id))
                .map(|(group, _)| group.id),
        )
        .join(", ");
        match &self.options.new_name {
            _ if active.is_empty() => {}
            Some(name) => self.warnings.push(format!(
                "these groups have members, so they get no positions in {name}: {active}"
            )),
            // They would begin to read before they have their positions.
            None => {
                return Err(BackupError::Conflict(format!(
                    "these groups have members: {active}; stop them, or give them to --exclude-groups"
                )));
            }
        }
        Ok(())
    }
}
