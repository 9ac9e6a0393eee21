//! Carries out a [`RestorePlan`]: creates the topics, appends their batches, sets the positions,
//! and opens them.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Admin, ConfigChange, ConfigResource, TopicPartition};
use futures_util::StreamExt;
use gateway::admin::AdminRequest;
use metadata::mirrors::{MirrorPhase, MirrorStage};
use metadata::{Image, TopicId};
use records::{Offset, batches};

use super::node::{AppendRequest, RestoreRequest, RestoreStep};
use super::plan::{PlannedPartition, RestorePlan};
use crate::error::{BackupError, malformed};
use crate::index::Backup;
use crate::reader::{OnLostObject, PartitionReader};

const MAX_CONCURRENT_PARTITIONS: usize = 4;
/// A request takes no further batch at this size. A larger one would hold up the leader's other
/// clients.
const APPEND_BYTES: usize = 1 << 20;

/// The end offset of a restored partition, and a message for each range that was skipped.
struct RestoredPartition {
    end_offset: i64,
    loss_messages: Vec<String>,
}

impl RestorePlan<'_> {
    /// Restores the planned topics into the running cluster. Adds what it has skipped to
    /// `problems`. After an error, a plan with the same options resumes the restore.
    ///
    /// During the restore, the topics belong to a paused mirror (a replication link without a
    /// source), which keeps them read-only. The `Open` step promotes that mirror, which makes them
    /// writable. The `End` step deletes it.
    #[env::boxed]
    pub async fn run(&mut self) -> Result<(), BackupError> {
        let stage = self
            .client
            .fetch_image()
            .await?
            .mirror(&self.mirror_name)
            .map(|mirror| mirror.stage);
        if stage.is_some() && self.options.on_loss == OnLostObject::Skip {
            self.problems.push("the interrupted run may have skipped more; 'walser backup verify' names the lost objects".to_owned());
        }
        // In these stages, an interrupted run has already restored everything.
        if !matches!(stage, Some(MirrorStage::Opening | MirrorStage::Promoted)) {
            self.send_step(RestoreStep::Begin(self.command.clone()))
                .await?;
            self.create_topics().await?;
            let end_offsets = self.restore_partitions().await?;
            self.restore_group_offsets(&end_offsets).await?;
            self.apply_config_overrides().await?;
            self.send_step(RestoreStep::Open).await?;
        }

        let image = self
            .wait_for_image(
                &|image| {
                    image
                        .mirror(&self.mirror_name)
                        .is_none_or(|mirror| mirror.stage == MirrorStage::Promoted)
                },
                "not all partitions have opened",
            )
            .await?;
        self.check_end_offsets(&image);
        self.send_step(RestoreStep::End).await
    }

    fn encode_request(&self, step: RestoreStep) -> Vec<u8> {
        RestoreRequest {
            mirror: self.mirror_name.clone(),
            step,
        }
        .encode()
    }

    async fn send_step(&self, step: RestoreStep) -> Result<(), BackupError> {
        self.client.call_controller(self.encode_request(step)).await
    }

    /// Polls the cluster's metadata until `is_reached` holds, and returns it. After the timeout,
    /// fails with `timeout_message`.
    async fn wait_for_image(
        &self,
        is_reached: &(dyn Fn(&Image) -> bool + Sync),
        timeout_message: &str,
    ) -> Result<Arc<Image>, BackupError> {
        let mut backoff = self.client.backoff(self.bucket.retry_timeout());
        loop {
            let image = self.client.fetch_image().await?;
            if is_reached(&image) {
                return Ok(image);
            }
            if !backoff.wait().await {
                return Err(malformed(timeout_message));
            }
        }
    }

    /// Creates the planned topics. One that the cluster rejects as invalid is dropped from the
    /// plan, and named in `problems`.
    async fn create_topics(&mut self) -> Result<(), BackupError> {
        for topic in std::mem::take(&mut self.topics) {
            match self
                .send_step(RestoreStep::Create(topic.new_topic.clone()))
                .await
            {
                Ok(()) => self.topics.push(topic),
                Err(BackupError::Rejected(error)) if error.kind == gateway::Kind::Invalid => {
                    self.problems
                        .push(format!("{}: {}", topic.name(), error.message));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Restores the records of all partitions, and returns the end offset of each. A topic with a
    /// lost object is deleted again, so that the others can become writable. Adds a message to
    /// `problems` for everything that could not be restored.
    async fn restore_partitions(&mut self) -> Result<HashMap<TopicPartition, i64>, BackupError> {
        let has_all_topics = |image: &Image| {
            self.topics
                .iter()
                .all(|topic| image.topic(topic.name()).is_some())
        };
        let image = self
            .wait_for_image(&has_all_topics, "a topic was deleted meanwhile")
            .await?;

        let plan = &*self;
        let mut restores = Vec::new();
        for topic in &plan.topics {
            let Some(topic_id) = image.topic(topic.name()).map(|topic| topic.id) else {
                continue;
            };
            for partition in &topic.partitions {
                let topic_partition = TopicPartition::new(topic.name(), partition.saved.partition);
                restores.push(async move {
                    (
                        topic_partition,
                        plan.restore_partition(topic_id, partition).await,
                    )
                });
            }
        }

        let mut end_offsets = HashMap::new();
        let mut loss_messages = Vec::new();
        let mut damaged_topics = BTreeSet::new();
        let mut outcomes =
            futures_util::stream::iter(restores).buffer_unordered(MAX_CONCURRENT_PARTITIONS);
        while let Some((topic_partition, outcome)) = outcomes.next().await {
            match outcome.map_err(|error| {
                error.in_partition(&topic_partition.topic, topic_partition.partition)
            }) {
                Ok(restored) => {
                    end_offsets.insert(topic_partition, restored.end_offset);
                    loss_messages.extend(restored.loss_messages);
                }
                Err(error) if error.is_lost_object() => {
                    loss_messages.push(format!(
                        "{error}; --incomplete restores the rest of that topic"
                    ));
                    damaged_topics.insert(topic_partition.topic.to_string());
                }
                Err(error) => return Err(error),
            }
        }
        drop(outcomes);

        for topic in damaged_topics.iter().filter_map(|name| image.topic(name)) {
            // Checks that the backup still exists. If `prune` has deleted it meanwhile, the
            // restored part is all that is left, so the read fails before the topic is discarded.
            Backup::read(self.bucket, &self.backup_id).await?;
            self.send_step(RestoreStep::Discard(topic.id)).await?;
        }
        self.topics
            .retain(|topic| !damaged_topics.contains(topic.name()));
        self.problems.extend(loss_messages);
        end_offsets.retain(|topic_partition, _| !damaged_topics.contains(&*topic_partition.topic));
        Ok(end_offsets)
    }

    /// Restores one partition. First appends the backup's batches that the log does not have yet.
    /// Then appends `extra_batches`, which the plan has built: commit markers, and the early part
    /// of a batch that a point-in-time restore splits.
    #[env::boxed]
    async fn restore_partition(
        &self,
        topic: TopicId,
        planned: &PlannedPartition,
    ) -> Result<RestoredPartition, BackupError> {
        let PlannedPartition {
            saved: saved_partition,
            restore_point,
            ..
        } = planned;
        // An empty append returns the log end offset, where an interrupted restore resumes.
        let mut log_end_offset = self
            .append(topic, saved_partition.partition, 0, &[])
            .await?;

        let mut reader = PartitionReader::open(
            self.bucket,
            saved_partition,
            log_end_offset..restore_point.unchanged_end,
            self.options.on_loss,
            self.client.progress,
        )
        .await?;
        while let Some(mut batches) = reader.next_batches().await? {
            while !batches.is_empty() {
                let chunk = batches.split_to(next_append_len(&batches));
                log_end_offset = self
                    .append(topic, saved_partition.partition, log_end_offset, &chunk)
                    .await?;
            }
        }
        // The log ends earlier if the backup's last object was lost. A commit marker could then
        // commit a transaction that was aborted.
        if log_end_offset >= restore_point.unchanged_end {
            log_end_offset = self
                .append(
                    topic,
                    saved_partition.partition,
                    log_end_offset,
                    &restore_point.extra_batches,
                )
                .await?;
        }
        Ok(RestoredPartition {
            end_offset: log_end_offset,
            loss_messages: reader.loss_messages,
        })
    }

    /// Sends batches of a backup to the partition's leader, which appends them with their original
    /// offsets. The leader rejects them if its log ends before `min_log_end`, because it has then
    /// lost restored records. Returns the acknowledged log end offset.
    async fn append(
        &self,
        topic: TopicId,
        partition: i32,
        min_log_end: i64,
        batches: &[u8],
    ) -> Result<i64, BackupError> {
        let step = RestoreStep::Append(AppendRequest {
            topic,
            partition,
            from: min_log_end,
            batches: STANDARD.encode(batches),
        });
        let log_end_offset = self
            .client
            .call_leader(topic, partition, self.encode_request(step))
            .await?;
        log_end_offset.ok_or_else(|| malformed("the topic was deleted meanwhile"))
    }

    /// Sets the retention and compaction overrides that keep the cluster from deleting the restored
    /// records at once.
    ///
    /// New topics get them at creation. But an interrupted run may have created a topic earlier,
    /// when its records were young enough to need no override.
    async fn apply_config_overrides(&self) -> Result<(), BackupError> {
        let admin = Admin::new(self.client.cluster);
        for topic in self
            .topics
            .iter()
            .filter(|topic| !topic.overridden_settings.is_empty())
        {
            let changes = Vec::from_iter(topic.overridden_settings.keys().filter_map(|setting| {
                Some((
                    *setting,
                    ConfigChange::Set(topic.new_topic.configs.get(*setting)?.clone()),
                ))
            }));
            admin
                .alter_configs(&ConfigResource::topic(topic.name()), &changes)
                .await?;
        }
        Ok(())
    }

    /// Restores the committed offsets of the groups, capped at `end_offsets`. Skips the partitions
    /// that were not restored.
    async fn restore_group_offsets(
        &self,
        end_offsets: &HashMap<TopicPartition, i64>,
    ) -> Result<(), BackupError> {
        let admin = Admin::new(self.client.cluster);
        for (group, offsets) in &self.group_offsets {
            let mut offsets = offsets.clone();
            offsets.retain_mut(|committed| {
                let Some(end) = end_offsets.get(&committed.topic_partition) else {
                    return false;
                };
                committed.offset = committed.offset.min(Offset(*end));
                true
            });

            let outcome =
                match group.is_share {
                    _ if offsets.is_empty() => Ok(()),
                    true => {
                        admin
                            .set_share_offsets(
                                &group.id,
                                &Vec::from_iter(offsets.into_iter().map(|committed| {
                                    (committed.topic_partition, committed.offset)
                                })),
                            )
                            .await
                    }
                    false => admin.copy_group_offsets(&group.id, &offsets).await,
                };
            outcome.map_err(|error| BackupError::Conflict(format!("the group {} takes no positions: {error}; stop its members, or give it to --exclude-groups", group.id)))?;
        }
        Ok(())
    }

    /// Adds a message to `problems` for each restored partition that became writable before it
    /// reached its planned end offset. An operator may have opened the topic early, or an unclean
    /// recovery may have lost records.
    fn check_end_offsets(&mut self, image: &Image) {
        for topic in &self.topics {
            for planned in &topic.partitions {
                let partition_index = planned.saved.partition;
                let mirror_state = image
                    .topic(topic.name())
                    .and_then(|topic| topic.partition(partition_index)?.mirror.as_deref());
                // `seal.end` is the log end offset at which the partition was opened for writes.
                if !mirror_state.is_some_and(
                    |state| matches!(state.phase, MirrorPhase::Open(seal) if seal.end >= planned.end_offset()),
                ) {
                    self.problems.push(format!(
                        "{}-{partition_index} was opened before it had reached offset {}",
                        topic.name(),
                        planned.end_offset()
                    ));
                }
            }
        }
    }
}

/// The size in bytes of the leading batches that go into one append request.
fn next_append_len(bytes: &[u8]) -> usize {
    let mut len = 0;
    for batch in batches(bytes).flatten() {
        len += batch.bytes.len();
        if len >= APPEND_BYTES {
            return len;
        }
    }
    bytes.len()
}
