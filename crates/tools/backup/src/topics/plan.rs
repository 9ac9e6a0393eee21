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
use super::until::RestorePoint;
use crate::error::{BackupError, malformed};
use crate::index::{Backup, SavedPartition};
use crate::progress::Progress;
use crate::reader::{OnLostObject, TransactionResult, TxnMarkerBuilder, list_objects};
use crate::selection::{TopicSelection, matches_any_glob};
use crate::source::ClusterClient;

/// Retention must leave consumers at least this long to read the oldest restored record.
const RETAINED_MS_MIN: u64 = 86_400_000;
/// These name the nodes of the topic's old replicas.
const REASSIGNMENT_THROTTLE_KEYS: [&str; 2] = [
    "leader.replication.throttled.replicas",
    "follower.replication.throttled.replicas",
];

/// Which topics to restore, and how.
#[derive(Clone, Debug, Default)]
pub struct TopicOptions {
    /// The topics.
    pub selection: TopicSelection,
    /// The new name of the only one.
    pub new_name: Option<String>,
    /// Each partition ends before its first record with a later timestamp.
    pub until_ms: Option<i64>,
    /// The id of the last backup before `until_ms`, which has the positions that the groups had
    /// reached by then.
    pub earlier_backup: Option<String>,
    /// Patterns of the groups whose committed offsets are not restored.
    pub excluded_groups: Vec<String>,
    /// What becomes of a topic that the backup does not have whole.
    pub on_loss: OnLostObject,
}

/// A restore that has not begun, or was interrupted.
#[derive(Debug)]
pub struct RestorePlan<'a> {
    /// The topics that it restores.
    pub topics: Vec<PlannedTopic>,
    /// What it cannot restore.
    pub problems: Vec<String>,
    /// What a person should know.
    pub warnings: Vec<String>,
    pub(super) group_offsets: BTreeMap<Group, Vec<CommittedOffset>>,
    pub(super) client: ClusterClient<'a>,
    pub(super) bucket: &'a Bucket,
    pub(super) options: &'a TopicOptions,
    /// The id of the backup.
    pub(super) backup_id: String,
    /// The options that decide which records it restores, and the name of the mirror, which follows
    /// from them.
    pub(super) command: String,
    pub(super) mirror_name: String,
}

/// One topic of a [`RestorePlan`].
#[derive(Debug)]
pub struct PlannedTopic {
    /// Its partitions, in order.
    pub partitions: Vec<PlannedPartition>,
    /// The settings that the restore changes because they would soon delete records, each with its
    /// earlier value.
    pub overridden_settings: BTreeMap<&'static str, u64>,
    /// Its settings in force.
    log_config: LogConfig,
    pub(super) new_topic: NewTopic,
}

/// One partition of a [`RestorePlan`].
#[derive(Debug)]
pub struct PlannedPartition {
    /// What the backup has.
    pub saved: SavedPartition,
    pub(super) restore_point: RestorePoint,
    /// The time from which retention counts the age of its first batch.
    oldest_timestamp_ms: Option<i64>,
}

impl PlannedTopic {
    /// Its name in the running cluster.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.new_topic.name
    }

    /// Overrides a setting of the new topic with `value`, and remembers its `original` value for
    /// the report.
    fn override_setting(&mut self, setting: &'static str, original: u64, value: i64) {
        self.overridden_settings.insert(setting, original);
        self.new_topic
            .configs
            .insert(setting.to_owned(), value.to_string());
    }

    /// Disables `retention.bytes` or `retention.ms` if it would delete restored records at once, or
    /// within a day.
    fn relax_retention(&mut self, now_ms: i64) {
        if !self.log_config.cleanup.delete {
            return;
        }

        if let Some(retention_bytes) = self.log_config.retention_bytes
            && self
                .partitions
                .iter()
                .any(|partition| partition.saved.bytes > retention_bytes)
        {
            self.override_setting("retention.bytes", retention_bytes, -1);
        }

        let oldest_ms = self
            .partitions
            .iter()
            .filter_map(|partition| partition.oldest_timestamp_ms)
            .min();
        let age_ms = oldest_ms
            .map(|timestamp_ms| u64::try_from(now_ms.saturating_sub(timestamp_ms)).unwrap_or(0));
        if let Some(retention_ms) = self.log_config.retention_ms
            && age_ms.is_some_and(|age| age + RETAINED_MS_MIN > retention_ms)
        {
            self.override_setting("retention.ms", retention_ms, -1);
        }
    }

    /// Suspends the compaction of a restored topic, by raising its compaction lag to the maximum.
    /// Otherwise tombstones could vanish before consumers read them: each batch carries its delete
    /// horizon, which may have passed since the backup.
    fn suspend_compaction(&mut self) {
        if self.log_config.cleanup.compact {
            self.override_setting(
                "min.compaction.lag.ms",
                self.log_config.min_compaction_lag_ms,
                i64::MAX,
            );
            // The maximum lag must not be below the minimum.
            if self.new_topic.configs.contains_key("max.compaction.lag.ms") {
                self.override_setting(
                    "max.compaction.lag.ms",
                    self.log_config.max_compaction_lag_ms,
                    i64::MAX,
                );
            }
        }
    }
}

impl PlannedPartition {
    /// The offset after its last restored record.
    #[must_use]
    pub fn end_offset(&self) -> i64 {
        self.restore_point.end_offset
    }
}

impl TopicOptions {
    /// The command line options that select these records from the backup `id`.
    fn to_command_line(&self, id: &str) -> String {
        let TopicSelection { topics, excluded } = &self.selection;
        let words = [
            Some(format!("--id {id} --topics '{}'", topics.join(","))),
            (!excluded.is_empty()).then(|| format!("--exclude '{}'", excluded.join(","))),
            self.new_name.as_ref().map(|name| format!("--as {name}")),
            self.until_ms
                .and_then(|until_ms| jiff::Timestamp::from_millisecond(until_ms).ok())
                .map(|time| format!("--until {time}")),
            (self.on_loss == OnLostObject::Skip).then(|| "--incomplete".to_owned()),
        ];
        Vec::from_iter(words.into_iter().flatten()).join(" ")
    }
}

impl<'a> RestorePlan<'a> {
    /// Plans the restore of the selected topics into a running cluster, without changing anything.
    /// `backup_image` is the metadata of the backup. A topic that cannot be restored does not block
    /// the others, and is named in `problems`.
    pub async fn build(
        cluster: &'a Cluster,
        bucket: &'a Bucket,
        backup: &Backup,
        backup_image: &Image,
        options: &'a TopicOptions,
        progress: &'a Progress,
    ) -> Result<RestorePlan<'a>, BackupError> {
        options.selection.check_patterns_match(backup.topics())?;
        let selected_topics = Vec::from_iter(
            backup_image
                .topics()
                .filter(|topic| !topic.internal && options.selection.includes(&topic.name)),
        );
        if selected_topics.is_empty() || (options.new_name.is_some() && selected_topics.len() > 1) {
            return Err(BackupError::Conflict(format!(
                "the patterns choose {} topics; a restore needs at least one, and --as exactly one",
                selected_topics.len()
            )));
        }

        let command = options.to_command_line(&backup.id);
        let mut plan = RestorePlan {
            topics: Vec::new(),
            problems: Vec::new(),
            warnings: Vec::new(),
            group_offsets: BTreeMap::new(),
            client: ClusterClient::new(
                cluster,
                progress,
                bucket.retry_timeout(),
                bucket.retry_timeout(),
            ),
            bucket,
            options,
            backup_id: backup.id.clone(),
            // The name depends only on the options, so that the same command resumes an interrupted
            // restore.
            mirror_name: format!("restore-{:08x}", records::crc::crc32c(command.as_bytes())),
            command,
        };
        let cluster_image = plan.client.fetch_image().await?;
        for topic in selected_topics {
            match plan
                .plan_topic(topic, backup, backup_image, &cluster_image)
                .await
            {
                Ok(planned) => plan.topics.push(planned),
                Err(BackupError::Conflict(obstacle)) => plan.problems.push(obstacle),
                Err(error) => return Err(error),
            }
        }
        plan.check_consistency(&cluster_image)?;

        if !plan.topics.is_empty() {
            let mut coordinator_state =
                CoordinatorState::read(bucket, backup, backup_image).await?;
            if let Some(until_ms) = options.until_ms.filter(|ms| *ms < backup.time_ms()) {
                let earlier_state = match &options.earlier_backup {
                    Some(id) => {
                        CoordinatorState::read(
                            bucket,
                            &Backup::read(bucket, id).await?,
                            backup_image,
                        )
                        .await?
                    }
                    None => CoordinatorState::default(),
                };
                coordinator_state.rewind(until_ms, &earlier_state);
            }
            if let Some(problem) = coordinator_state.problems.first()
                && options.on_loss == OnLostObject::Fail
            {
                return Err(BackupError::Conflict(format!(
                    "{problem}; positions of groups or outcomes of transactions are unknown, and --incomplete restores without them"
                )));
            }
            plan.add_commit_markers(&coordinator_state)?;
            plan.add_group_offsets(coordinator_state).await?;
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
        self.group_offsets.keys().map(|group| &*group.id)
    }

    /// Plans the restore of one topic: its partitions, its settings, its replication factor, and
    /// the topics whose deny ACLs it inherits. A `Conflict` says why this topic cannot be restored.
    #[env::boxed]
    async fn plan_topic(
        &mut self,
        topic: &TopicImage,
        backup: &Backup,
        backup_image: &Image,
        cluster_image: &Image,
    ) -> Result<PlannedTopic, BackupError> {
        if !backup.selection.includes(&topic.name) {
            return Err(BackupError::Conflict(format!(
                "this backup has left out the records of {}; --id chooses another one",
                topic.name
            )));
        }
        let name = self.options.new_name.as_deref().unwrap_or(&topic.name);
        let queue = backup_image.topology().queue_of(topic.id);
        // An AMQP stream keeps all its messages and has no delivery state, so it can be declared on
        // the restored topic. The records of any other queue have to be copied into a new queue.
        let is_copied_to_queue =
            queue.is_some_and(|queue| queue.owns_topic && !queue.arguments.is_stream());
        // A queue on an existing topic would have no policy, and would keep its acknowledged
        // messages.
        if is_copied_to_queue && name == &*topic.name {
            return Err(BackupError::Conflict(format!(
                "{name} belonged to an AMQP queue; give it another name with --as, and see 'Restore an AMQP queue' in the manual"
            )));
        }
        self.check_name_available(name, cluster_image)?;

        let mut partitions = Vec::new();
        for (partition_index, _) in (0..).zip(&topic.partitions) {
            let saved_partition = backup
                .partitions
                .iter()
                .find(|partition| partition.key() == (topic.id.0, partition_index));
            partitions.push(
                self.plan_partition(
                    saved_partition
                        .ok_or_else(|| malformed("the backup lacks a partition of its metadata"))?,
                )
                .await?,
            );
        }
        self.warn_of_missing_records(topic, backup, &partitions);
        if backup_image.streams().contains_key(&topic.name) {
            self.warnings.push(format!(
                "{name} returns as a plain topic, with messages that its stream had removed; only the restore of the whole cluster brings a stream back"
            ));
        }
        self.warnings.extend(queue.map(|queue| {
            format!(
                "the queue {} and its bindings do not return with the topic",
                queue.declaration.name
            )
        }));

        let mut configs = backup_image
            .config(&ConfigResource::Topic(topic.name.to_string()))
            .map(|configs| BTreeMap::clone(configs))
            .unwrap_or_default();
        configs.retain(|key, _| !REASSIGNMENT_THROTTLE_KEYS.contains(&key.as_str()));
        let log_config = TopicConfig::effective(
            &BrokerConfig::default()
                .with_cluster_configs(cluster_image)
                .0,
            &configs,
        )
        .log;

        let mut sources = backup_image
            .policy()
            .acls()
            .copy_sources()
            .sources_of(&topic.name);
        sources.insert(&topic.name);
        // A partition that is being reassigned has both its old and its new replicas.
        let replication_factor = (0..)
            .zip(&topic.partitions)
            .map(
                |(partition_index, partition)| match topic.reassignments.get(&partition_index) {
                    Some(reassignment) => reassignment.origin.len().max(reassignment.target.len()),
                    None => partition.replicas.len(),
                },
            )
            .min()
            .filter(|count| {
                topic.has_fixed_replication_factor && *count <= cluster_image.brokers().count()
            });
        let new_topic = NewTopic {
            name: name.to_owned(),
            configs,
            replication_factor: replication_factor.and_then(|count| count.try_into().ok()),
            partitions: partitions
                .iter()
                .map(|planned| {
                    (
                        planned.saved.start,
                        planned.saved.last.map_or(0, |last| last.epoch),
                    )
                })
                .collect(),
            sources: sources
                .into_iter()
                .filter(|source| *source != name)
                .map(str::to_owned)
                .collect(),
            queue_topic: is_copied_to_queue.then(|| topic.name.to_string()),
        };

        let mut planned = PlannedTopic {
            partitions,
            overridden_settings: BTreeMap::new(),
            log_config,
            new_topic,
        };
        planned.relax_retention(self.client.now_ms());
        Ok(planned)
    }

    /// Warns if the backup ends before `--until`, or if no record of the topic would be restored.
    fn warn_of_missing_records(
        &mut self,
        topic: &TopicImage,
        backup: &Backup,
        partitions: &[PlannedPartition],
    ) {
        if self
            .options
            .until_ms
            .is_some_and(|until_ms| until_ms > backup.time_ms())
        {
            self.warnings.push(format!(
                "the backup of {} ends before that time",
                topic.name
            ));
        }
        if partitions
            .iter()
            .all(|planned| planned.end_offset() <= planned.saved.start)
        {
            self.warnings.push(format!(
                "this restores no record of {}; --id chooses another backup",
                topic.name
            ));
        }
    }

    /// Fails if a topic with this name exists, unless an interrupted run of this same restore has
    /// created it.
    ///
    /// Each restore attaches its topics to a mirror of its own (a paused replication link). That
    /// mirror's `cluster_id` field holds the restore's command line.
    fn check_name_available(&self, name: &str, cluster_image: &Image) -> Result<(), BackupError> {
        let Some(topic) = cluster_image.topic(name) else {
            return Ok(());
        };
        let owning_mirror = topic.mirror.as_ref().map_or("", |state| &state.mirror);
        match cluster_image
            .mirror(owning_mirror)
            .filter(|mirror| mirror.is_restore())
        {
            _ if owning_mirror == self.mirror_name => Ok(()),
            Some(other_restore) => Err(BackupError::Conflict(format!(
                "the topic {name} belongs to an unfinished restore; go on with {}, or delete the topic and the mirror {owning_mirror}",
                other_restore.cluster_id
            ))),
            None => Err(BackupError::Conflict(format!(
                "the topic {name} exists; delete it, or choose another name with --as"
            ))),
        }
    }

    /// Plans the restore of one partition. If the backup lacks some of its records,
    /// `options.on_loss` decides: either this fails, or the loss is added to `problems`.
    ///
    /// Rejects a point-in-time restore (`--until`) that ends inside a compacted partition.
    async fn plan_partition(
        &mut self,
        saved_partition: &SavedPartition,
    ) -> Result<PlannedPartition, BackupError> {
        let on_loss = self.options.on_loss;
        let incomplete_error = |problem| {
            BackupError::Conflict(format!(
                "{problem}; --id chooses another backup, and --incomplete restores the rest of that topic"
            ))
        };
        match saved_partition.describe_missing_records() {
            Some(problem) if on_loss == OnLostObject::Fail => {
                return Err(incomplete_error(problem));
            }
            problem => self.problems.extend(problem),
        }

        let planned = match self
            .inspect_objects(saved_partition)
            .await
            .map_err(|error| error.in_partition(&saved_partition.topic, saved_partition.partition))
        {
            Err(error) if error.is_lost_object() && on_loss == OnLostObject::Fail => {
                return Err(incomplete_error(error.to_string()));
            }
            Err(error) if error.is_lost_object() => {
                self.problems.push(error.to_string());
                PlannedPartition {
                    saved: saved_partition.emptied(),
                    restore_point: RestorePoint::at_offset(saved_partition.end),
                    oldest_timestamp_ms: None,
                }
            }
            outcome => outcome?,
        };
        if saved_partition.is_compacted && planned.end_offset() < saved_partition.end {
            return Err(BackupError::Conflict(format!(
                "{} is compacted, so it may have dropped the values of that time; choose an earlier backup with --id instead of --until",
                saved_partition.topic
            )));
        }
        Ok(planned)
    }

    /// Reads a partition's list of objects, to find where its restore ends and how old its first
    /// batch is. With [`OnLostObject::Fail`], also checks that all objects exist.
    async fn inspect_objects(
        &self,
        saved_partition: &SavedPartition,
    ) -> Result<PlannedPartition, BackupError> {
        let entries = list_objects(self.bucket, saved_partition).await?;
        if self.options.on_loss == OnLostObject::Fail && !entries.is_empty() {
            let object_prefix = saved_partition.object_prefix(self.bucket);
            let existing_names: HashSet<String> =
                object_prefix.list_names().await?.into_iter().collect();
            if let Some(lost) = entries
                .iter()
                .find(|entry| !existing_names.contains(&entry.name))
            {
                return Err(BucketError::Missing(object_prefix.object_key(lost)).into());
            }
        }

        let restore_point = match self.options.until_ms {
            Some(time_ms) => {
                RestorePoint::at_time(
                    self.bucket,
                    saved_partition,
                    &entries,
                    time_ms,
                    self.options.on_loss,
                )
                .await?
            }
            None => RestorePoint::at_offset(saved_partition.end),
        };
        Ok(PlannedPartition {
            saved: saved_partition.clone(),
            restore_point,
            oldest_timestamp_ms: self
                .first_batch_timestamp(saved_partition, &entries)
                .await?,
        })
    }

    /// Returns the timestamp of the partition's first batch, which decides when retention may
    /// delete the first segment. Falls back to the first object's newest timestamp if that object
    /// is lost. `None` if there is no batch or no timestamp.
    async fn first_batch_timestamp(
        &self,
        saved_partition: &SavedPartition,
        entries: &[archive::ManifestEntry],
    ) -> Result<Option<i64>, BackupError> {
        let Some(first) = entries.first() else {
            return Ok(None);
        };
        match saved_partition
            .object_prefix(self.bucket)
            .get_object(first)
            .await
        {
            Ok(object) => Ok(object
                .batches(Offset(saved_partition.start))
                .next()
                .map(|batch| batch.header.max_timestamp.0)
                .filter(|timestamp| *timestamp >= 0)),
            Err(error @ BucketError::Failed(_)) => Err(error.into()),
            Err(_) => Ok(Some(first.max_timestamp)),
        }
    }

    /// Rejects two kinds of unsafe plans.
    ///
    /// The first omits a topic that an interrupted run has begun to restore: finishing would make
    /// that incomplete topic writable. The second has an `--until` time that leaves out
    /// transactional records while it restores several partitions: it could restore only a part of
    /// a transaction.
    fn check_consistency(&self, cluster_image: &Image) -> Result<(), BackupError> {
        if cluster_image
            .topics_of_mirror(&self.mirror_name)
            .any(|started_topic| {
                self.topics
                    .iter()
                    .all(|planned| planned.name() != &*started_topic.name)
            })
        {
            // `problems` says why the topic could not be planned this time.
            return Err(BackupError::Conflict(self.problems.join("; ")));
        }

        let partitions = Vec::from_iter(self.topics.iter().flat_map(|topic| &topic.partitions));
        match partitions
            .iter()
            .find(|planned| planned.restore_point.drops_transactions && partitions.len() > 1)
        {
            Some(partition) => Err(BackupError::Conflict(format!(
                "{} has transactions after that time, and a cut could tear one; choose an earlier backup with --id instead of --until",
                partition.saved.topic
            ))),
            None => Ok(()),
        }
    }

    /// Adds a commit marker to each restored partition for the transactions whose commit was
    /// decided at the time of the backup. All other open transactions are aborted when the topic
    /// becomes writable.
    fn add_commit_markers(
        &mut self,
        coordinator_state: &CoordinatorState,
    ) -> Result<(), BackupError> {
        for PlannedPartition {
            saved,
            restore_point,
            ..
        } in self
            .topics
            .iter_mut()
            .flat_map(|topic| &mut topic.partitions)
        {
            // Records of the transaction may be missing, and a marker would commit only a part of
            // it.
            if saved.ends_early() || restore_point.drops_transactions {
                continue;
            }
            let Some(last_batch) = saved.last else {
                continue;
            };

            let mut markers = TxnMarkerBuilder {
                bytes: std::mem::take(&mut restore_point.extra_batches),
                next_offset: Offset(restore_point.end_offset),
                leader_epoch: LeaderEpoch(last_batch.epoch),
                timestamp: Timestamp(saved.newest_ms.unwrap_or(-1)),
            };

            for producer in coordinator_state
                .decided_commits
                .get(&saved.key())
                .into_iter()
                .flatten()
            {
                markers.push(producer.id, producer.epoch, TransactionResult::Commit)?;
            }

            restore_point.extra_batches = markers.bytes;
            restore_point.end_offset = markers.next_offset.0;
        }
        Ok(())
    }

    /// Adds the committed offsets of the backup's groups to the plan, clamped to the restored
    /// ranges. A group with active members is an error, unless the topic gets a new name: then the
    /// group is skipped with a warning.
    async fn add_group_offsets(
        &mut self,
        coordinator_state: CoordinatorState,
    ) -> Result<(), BackupError> {
        self.problems.extend(coordinator_state.problems);
        for (group, mut positions) in coordinator_state.groups {
            if matches_any_glob(&self.options.excluded_groups, &group.id) {
                continue;
            }
            for topic in &mut self.topics {
                let mut is_behind = false;
                for PlannedPartition {
                    saved,
                    restore_point,
                    ..
                } in &topic.partitions
                {
                    let Some(position) = positions.remove(&saved.key()) else {
                        continue;
                    };
                    is_behind |= position.offset.0 < restore_point.end_offset;
                    self.group_offsets
                        .entry(group.clone())
                        .or_default()
                        .push(CommittedOffset {
                            topic_partition: TopicPartition::new(topic.name(), saved.partition),
                            offset: position
                                .offset
                                .min(Offset(restore_point.end_offset))
                                .max(Offset(saved.start)),
                            leader_epoch: None,
                            metadata: position.metadata,
                        });
                }
                // The group has yet to read some restored records, so compaction must not remove
                // their tombstones.
                if is_behind {
                    topic.suspend_compaction();
                }
            }
        }

        let live_groups = Admin::new(self.client.cluster).list_groups().await?;
        let active_groups = live_groups
            .into_iter()
            .filter(|group| !matches!(group.state.as_deref(), Some("Empty" | "Dead")));
        let active_groups = BTreeSet::from_iter(active_groups.map(|group| group.id));
        let active_groups = Vec::from_iter(
            self.group_offsets
                .extract_if(.., |group, _| active_groups.contains(&group.id))
                .map(|(group, _)| group.id),
        )
        .join(", ");
        match &self.options.new_name {
            _ if active_groups.is_empty() => {}
            Some(name) => self.warnings.push(format!(
                "these groups have members, so they get no positions in {name}: {active_groups}"
            )),
            // They would begin to read before they have their positions.
            None => {
                return Err(BackupError::Conflict(format!(
                    "these groups have members: {active_groups}; stop them, or give them to --exclude-groups"
                )));
            }
        }
        Ok(())
    }
}
