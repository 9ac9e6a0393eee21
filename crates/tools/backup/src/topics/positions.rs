//! Replays the internal topics of a backup, to find the committed offsets of groups and the
//! transactions that were being committed.

use std::collections::{BTreeMap, HashMap};

use bucket::Bucket;
use coordinators::queue::ShareStateShard;
use coordinators::schema::{Key as GroupKey, decode_key, decode_offset};
use coordinators::transactions::{self, Producer, TransactionPhase};
use metadata::Image;
use metadata::internal::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC};
use records::{BatchHeader, EndTxnMarker, Offset, ProducerId, Record, batches};
use uuid::Uuid;

use crate::error::{BackupError, malformed};
use crate::index::{Backup, PartitionKey, SavedPartition};
use crate::progress::Progress;
use crate::reader::{DECOMPRESSED_BYTES_MAX, OnLostObject, PartitionReader};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
    pub(super) id: String,
    pub(super) is_share: bool,
}

#[derive(Debug)]
pub(super) struct GroupOffset {
    pub(super) offset: Offset,
    pub(super) metadata: Option<String>,
    /// When the group committed it. A share group does not store that.
    pub(super) committed_ms: Option<i64>,
}

/// What the coordinators knew at the moment of a backup.
#[derive(Debug, Default)]
pub(super) struct CoordinatorState {
    pub(super) groups: BTreeMap<Group, BTreeMap<PartitionKey, GroupOffset>>,
    /// The producers whose commit was decided, and may lack its marker in a partition.
    pub(super) decided_commits: BTreeMap<PartitionKey, Vec<Producer>>,
    /// What the internal topics lack.
    pub(super) problems: Vec<String>,
}

/// Offsets of one transaction, by group and partition.
type PendingOffsets = BTreeMap<(Group, PartitionKey), GroupOffset>;

impl CoordinatorState {
    /// Replays the internal topics of a backup to get the coordinators' state: decided transaction
    /// commits, and the offsets of consumer and share groups.
    #[env::boxed]
    pub(super) async fn read(
        bucket: &Bucket,
        backup: &Backup,
        image: &Image,
    ) -> Result<CoordinatorState, BackupError> {
        let partitions_of = |topic: &str| {
            Vec::from_iter(
                backup
                    .partitions
                    .iter()
                    .filter(|partition| partition.topic == topic),
            )
        };
        let mut state = CoordinatorState::default();

        // If the partitions do not end at one consistent snapshot, a commit marker could commit a
        // later transaction.
        if backup.moment_ms.is_some() {
            for partition in partitions_of(TRANSACTION_STATE_TOPIC) {
                state
                    .replay_transaction_state(bucket, partition, image)
                    .await?;
            }
        }
        for partition in partitions_of(OFFSETS_TOPIC) {
            state.replay_offsets(bucket, partition, image).await?;
        }
        for partition in partitions_of(SHARE_STATE_TOPIC) {
            state.replay_share_state(bucket, partition).await?;
        }
        Ok(state)
    }

    /// Replays a partition of the transaction state topic, and collects the transactions whose
    /// commit was decided but not completed. Collects none if the partition is incomplete.
    async fn replay_transaction_state(
        &mut self,
        bucket: &Bucket,
        saved_partition: &SavedPartition,
        image: &Image,
    ) -> Result<(), BackupError> {
        let mut states = BTreeMap::new();
        let problems = replay_partition(bucket, saved_partition, &mut |_, record| {
            let state = record
                .value
                .and_then(|value| transactions::schema::decode(value).ok());
            states.insert(record.key.map(<[u8]>::to_vec), state);
        })
        .await?;

        if !problems.is_empty() {
            self.problems.extend(problems);
            return Ok(());
        }

        for state in states.into_values().flatten() {
            let TransactionPhase::Ending {
                committed: true,
                marker,
                partitions,
                ..
            } = state.phase
            else {
                continue;
            };
            for key in partitions.iter().filter_map(|(topic, partition_index)| {
                Some((image.topic(topic)?.id.0, *partition_index))
            }) {
                self.decided_commits.entry(key).or_default().push(marker);
            }
        }
        Ok(())
    }

    /// Replays a partition of the offsets topic into `groups`. Transactional offsets count only if
    /// their transaction was committed.
    async fn replay_offsets(
        &mut self,
        bucket: &Bucket,
        saved_partition: &SavedPartition,
        image: &Image,
    ) -> Result<(), BackupError> {
        let mut pending = HashMap::<ProducerId, PendingOffsets>::new();
        let problems = replay_partition(bucket, saved_partition, &mut |header, record| {
            let producer = header
                .producer_id
                .filter(|_| header.attributes.is_transactional());
            if header.attributes.is_control() {
                let ended_offsets = producer.and_then(|producer_id| pending.remove(&producer_id));
                return self.apply_pending_offsets(
                    ended_offsets.filter(|_| {
                        EndTxnMarker::parse(record).is_ok_and(|marker| marker.committed)
                    }),
                );
            }

            let Some((group, key, position)) = decode_offset_commit(record, image) else {
                return;
            };
            if let Some(producer) = producer {
                return pending
                    .entry(producer)
                    .or_default()
                    .extend(position.map(|position| ((group, key), position)));
            }
            // A plain commit overrides the pending offsets of earlier transactions, whenever those
            // end.
            pending
                .values_mut()
                .for_each(|offsets| drop(offsets.remove(&(group.clone(), key))));
            let positions = self.groups.entry(group).or_default();
            positions.remove(&key);
            positions.extend(position.map(|position| (key, position)));
        })
        .await?;

        // Commits that were decided but have no marker yet count too, unless the backup lacks a
        // part of this partition.
        let committing_producers = self
            .decided_commits
            .remove(&saved_partition.key())
            .unwrap_or_default();
        if problems.is_empty() {
            for producer in committing_producers {
                self.apply_pending_offsets(pending.remove(&producer.id));
            }
        }
        self.problems.extend(problems);
        Ok(())
    }

    fn apply_pending_offsets(&mut self, offsets: Option<PendingOffsets>) {
        for ((group, key), position) in offsets.into_iter().flatten() {
            self.groups.entry(group).or_default().insert(key, position);
        }
    }

    /// Replays a partition of the share state topic, and adds the start offsets of the share groups
    /// to `groups`.
    async fn replay_share_state(
        &mut self,
        bucket: &Bucket,
        saved_partition: &SavedPartition,
    ) -> Result<(), BackupError> {
        let mut shard = ShareStateShard::default();
        let problems = replay_partition(bucket, saved_partition, &mut |_, record| {
            shard.replay(record.key.unwrap_or_default(), record.value);
        })
        .await?;
        self.problems.extend(problems);

        // AMQP queues store their state here too, under names with control characters, which no
        // share group can have.
        for (name, id, offset) in shard
            .start_offsets()
            .filter(|(name, ..)| !name.contains(char::is_control))
        {
            let positions = self
                .groups
                .entry(Group {
                    id: name.to_owned(),
                    is_share: true,
                })
                .or_default();
            positions.insert(
                (Uuid::from_bytes(id.topic), id.partition),
                GroupOffset {
                    offset,
                    metadata: None,
                    committed_ms: None,
                },
            );
        }
        Ok(())
    }
}

/// Decodes a record of the offsets topic into its group, its partition and the committed offset,
/// which a tombstone lacks. `None` if the record is about no partition of `image`.
fn decode_offset_commit(
    record: &Record<'_>,
    image: &Image,
) -> Option<(Group, PartitionKey, Option<GroupOffset>)> {
    let GroupKey::Offset(key) = decode_key(record.key?).ok()? else {
        return None;
    };
    let topic = image.topic(&key.topic)?.id.0;

    let committed = record.value.map(decode_offset).transpose().ok()?;
    // An offset for an earlier topic with the same name counts as deleted.
    let committed =
        committed.filter(|commit| commit.topic_id.is_none_or(|id| id == *topic.as_bytes()));
    let position = committed.map(|commit| GroupOffset {
        offset: commit.offset,
        metadata: Some(commit.metadata.into()),
        committed_ms: Some(commit.commit_timestamp.0),
    });
    Some((
        Group {
            id: key.group,
            is_share: false,
        },
        (topic, key.partition),
        position,
    ))
}

/// Calls `visit` for each record of a backed-up partition. Returns a message for each range of
/// records that is missing.
async fn replay_partition(
    bucket: &Bucket,
    saved_partition: &SavedPartition,
    visit: &mut (dyn FnMut(&BatchHeader, &Record<'_>) + Send),
) -> Result<Vec<String>, BackupError> {
    let progress = Progress::default();
    let mut reader = PartitionReader::open(
        bucket,
        saved_partition,
        saved_partition.start..saved_partition.end,
        OnLostObject::Skip,
        &progress,
    )
    .await?;
    while let Some(bytes) = reader.next_batches().await? {
        for batch in batches(&bytes).flatten() {
            let record_bytes = batch
                .uncompressed_records(DECOMPRESSED_BYTES_MAX)
                .map_err(malformed)?;
            batch
                .records(&record_bytes)
                .flatten()
                .for_each(|record| visit(&batch.header, &record));
        }
    }
    Ok(reader
        .loss_messages
        .into_iter()
        .chain(saved_partition.describe_missing_records())
        .collect())
}

impl CoordinatorState {
    /// Rewinds the group offsets for a point-in-time restore to `until_ms`. An offset that was
    /// committed later, or at an unknown time, is replaced by the one from an `earlier` backup, or
    /// else by 0.
    ///
    /// So a group may read records again, but skips none that it had not finished at that time.
    pub(super) fn rewind(&mut self, until_ms: i64, earlier: &CoordinatorState) {
        for (group, positions) in &mut self.groups {
            for (key, position) in positions {
                if position.committed_ms.is_none_or(|ms| ms > until_ms) {
                    let earlier_position = earlier
                        .groups
                        .get(group)
                        .and_then(|positions| positions.get(key));
                    position.offset = earlier_position
                        .map_or(Offset::ZERO, |earlier_position| earlier_position.offset);
                    position.metadata = earlier_position
                        .and_then(|earlier_position| earlier_position.metadata.clone());
                }
            }
        }
    }
}
