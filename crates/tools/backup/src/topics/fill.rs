//! Carries out a [`Plan`]: creates the topics, appends their batches, sets the positions, and opens them.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Admin, ConfigChange, ConfigResource, TopicPartition};
use futures_util::StreamExt;
use gateway::admin::AdminRequest;
use metadata::mirrors::{Phase, Stage};
use metadata::{Image, TopicId};
use records::{Offset, batches};

use super::node::{Append, RestoreRequest, Step};
use super::plan::{Plan, PlannedPartition};
use crate::error::{BackupError, malformed};
use crate::index::Backup;
use crate::reader::{OnLoss, Reader};

const PARTITIONS_AT_ONCE: usize = 4;
/// A request takes no further batch at this size. A larger one would hold up the leader's other clients.
const APPEND_BYTES: usize = 1 << 20;

/// The end offset of a restored partition, and a message for each range that was skipped.
struct FilledPartition {
    end: i64,
    losses: Vec<String>,
}

impl Plan<'_> {
    /// Carries out the restore, and adds what it has skipped to `lacks`. After an error, a plan with the same options resumes it.
    #[env::boxed]
    pub async fn run(&mut self) -> Result<(), BackupError> {
        let stage = self.source.image().await?.mirror(&self.mirror).map(|it| it.stage);
        if stage.is_some() && self.options.on_loss == OnLoss::Skip {
            self.lacks.push("the interrupted run may have skipped more; 'walser backup verify' names the lost objects".to_owned());
        }
        if !matches!(stage, Some(Stage::Opening | Stage::Promoted)) {
            self.send_step(Step::Begin(self.command.clone())).await?;
            self.create_topics().await?;
            let ends = self.fill_all().await?;
            self.set_positions(&ends).await?;
            self.lift_settings().await?;
            self.send_step(Step::Open).await?;
        }

        let image = self
            .wait_for(
                &|image| image.mirror(&self.mirror).is_none_or(|it| it.stage == Stage::Promoted),
                "not all partitions have opened",
            )
            .await?;
        self.check_ends(&image);
        self.send_step(Step::End).await
    }

    fn request(&self, step: Step) -> Vec<u8> {
        RestoreRequest { mirror: self.mirror.clone(), step }.encode()
    }

    async fn send_step(&self, step: Step) -> Result<(), BackupError> {
        self.source.at_controller(self.request(step)).await
    }

    /// Polls the metadata until `is_reached` holds, and returns it. After the timeout, fails with the message `otherwise`.
    async fn wait_for(
        &self,
        is_reached: &(dyn Fn(&Image) -> bool + Sync),
        otherwise: &str,
    ) -> Result<Arc<Image>, BackupError> {
        let mut backoff = self.source.backoff(self.bucket.patience());
        loop {
            let image = self.source.image().await?;
            if is_reached(&image) {
                return Ok(image);
            }
            if !backoff.wait().await {
                return Err(malformed(otherwise));
            }
        }
    }

    /// Creates the planned topics. One that the cluster refuses as invalid is dropped from the plan, and named in `lacks`.
    async fn create_topics(&mut self) -> Result<(), BackupError> {
        for topic in std::mem::take(&mut self.topics) {
            match self.send_step(Step::Create(topic.new.clone())).await {
                Ok(()) => self.topics.push(topic),
                Err(BackupError::Refused(error)) if error.kind == gateway::Kind::Invalid => {
                    self.lacks.push(format!("{}: {}", topic.name(), error.message));
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Restores the records of all partitions, and returns the end offset of each. A topic with a damaged object is deleted again, so
    /// that the others can become writable. Adds a message to `self.lacks` for everything that could not be restored.
    async fn fill_all(&mut self) -> Result<HashMap<TopicPartition, i64>, BackupError> {
        let has_all = |image: &Image| self.topics.iter().all(|it| image.topic(it.name()).is_some());
        let image = self.wait_for(&has_all, "a topic was deleted meanwhile").await?;

        let plan = &*self;
        let mut filling = Vec::new();
        for topic in &plan.topics {
            let Some(id) = image.topic(topic.name()).map(|it| it.id) else { continue };
            for partition in &topic.partitions {
                let place = TopicPartition::new(topic.name(), partition.saved.partition);
                filling.push(async move { (place, plan.fill(id, partition).await) });
            }
        }

        let mut ends = HashMap::new();
        let mut loss_messages = Vec::new();
        let mut damaged = BTreeSet::new();
        let mut filled = futures_util::stream::iter(filling).buffer_unordered(PARTITIONS_AT_ONCE);
        while let Some((place, outcome)) = filled.next().await {
            match outcome.map_err(|error| error.of(&place.topic, place.partition)) {
                Ok(done) => {
                    ends.insert(place, done.end);
                    loss_messages.extend(done.losses);
                }
                Err(error) if error.is_loss() => {
                    loss_messages
                        .push(format!("{error}; --incomplete restores the rest of that topic"));
                    damaged.insert(place.topic.to_string());
                }
                Err(error) => return Err(error),
            }
        }
        drop(filled);

        for topic in damaged.iter().filter_map(|name| image.topic(name)) {
            // Checks that the backup still exists. If `prune` has deleted it meanwhile, the restored part is all that is left, so the
            // read fails before the topic is discarded.
            Backup::read(self.bucket, &self.backup).await?;
            self.send_step(Step::Discard(topic.id)).await?;
        }
        self.topics.retain(|it| !damaged.contains(it.name()));
        self.lacks.extend(loss_messages);
        ends.retain(|place, _| !damaged.contains(&*place.topic));
        Ok(ends)
    }

    /// Appends the saved batches that one partition does not have yet, and then the new batches of its `cut`.
    #[env::boxed]
    async fn fill(
        &self,
        topic: TopicId,
        planned: &PlannedPartition,
    ) -> Result<FilledPartition, BackupError> {
        let PlannedPartition { saved, cut, .. } = planned;
        let mut end = self.append(topic, saved.partition, 0, &[]).await?;

        let mut reader = Reader::open(
            self.bucket,
            saved,
            end..cut.stored_end,
            self.options.on_loss,
            self.source.progress,
        )
        .await?;
        while let Some(mut rest) = reader.next().await? {
            while !rest.is_empty() {
                let part = rest.split_to(request_len(&rest));
                end = self.append(topic, saved.partition, end, &part).await?;
            }
        }
        // After a loss at the end, a marker could commit a transaction that was aborted.
        if end >= cut.stored_end {
            end = self.append(topic, saved.partition, end, &cut.tail).await?;
        }
        Ok(FilledPartition { end, losses: reader.losses })
    }

    /// Appends batches at the leader, whose log must already reach the offset `from`. Returns the acknowledged log end offset.
    async fn append(
        &self,
        topic: TopicId,
        partition: i32,
        from: i64,
        batches: &[u8],
    ) -> Result<i64, BackupError> {
        let step =
            Step::Append(Append { topic, partition, from, batches: STANDARD.encode(batches) });
        let end = self.source.at_leader(topic, partition, self.request(step)).await?;
        end.ok_or_else(|| malformed("the topic was deleted meanwhile"))
    }

    /// Applies the relaxed retention and compaction settings of the plan to the topics. An interrupted run may have created the topics
    /// without them, when their records were younger.
    async fn lift_settings(&self) -> Result<(), BackupError> {
        let admin = Admin::new(self.source.cluster);
        for topic in self.topics.iter().filter(|it| !it.lifted.is_empty()) {
            let changes = Vec::from_iter(topic.lifted.keys().filter_map(|setting| {
                Some((*setting, ConfigChange::Set(topic.new.configs.get(*setting)?.clone())))
            }));
            admin.alter_configs(&ConfigResource::topic(topic.name()), &changes, false).await?;
        }
        Ok(())
    }

    /// Restores the committed offsets of the groups, capped at `ends`. Skips the partitions that were not restored.
    async fn set_positions(&self, ends: &HashMap<TopicPartition, i64>) -> Result<(), BackupError> {
        let admin = Admin::new(self.source.cluster);
        for (group, offsets) in &self.groups {
            let mut offsets = offsets.clone();
            offsets.retain_mut(|it| {
                ends.get(&it.place).map(|end| it.offset = it.offset.min(Offset(*end))).is_some()
            });

            let outcome = match group.is_share {
                _ if offsets.is_empty() => Ok(()),
                true => {
                    admin
                        .set_share_offsets(
                            &group.id,
                            &Vec::from_iter(offsets.into_iter().map(|it| (it.place, it.offset))),
                        )
                        .await
                }
                false => admin.copy_group_offsets(&group.id, &offsets).await,
            };
            outcome.map_err(|error| BackupError::Conflict(format!("the group {} takes no positions: {error}; stop its members, or give it to --exclude-groups", group.id)))?;
        }
        Ok(())
    }

    /// Adds to `lacks` each partition that was opened before its planned end offset. An operator may have promoted the mirror early, or
    /// a recovery may have lost records.
    fn check_ends(&mut self, image: &Image) {
        for topic in &self.topics {
            for planned in &topic.partitions {
                let number = planned.saved.partition;
                let mirrored = image
                    .topic(topic.name())
                    .and_then(|it| it.partition(number)?.mirror.as_deref());
                if !mirrored.is_some_and(
                    |it| matches!(it.phase, Phase::Open(seal) if seal.end >= planned.end()),
                ) {
                    self.lacks.push(format!(
                        "{}-{number} was opened before it had reached offset {}",
                        topic.name(),
                        planned.end()
                    ));
                }
            }
        }
    }
}

/// The size in bytes of the leading batches that go into one append request.
fn request_len(all: &[u8]) -> usize {
    let mut len = 0;
    for batch in batches(all).flatten() {
        len += batch.bytes.len();
        if len >= APPEND_BYTES {
            return len;
        }
    }
    all.len()
}
