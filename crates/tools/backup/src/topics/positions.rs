//! Replays the internal topics of a backup, to find the committed offsets of groups and the transactions that were being committed.

use std::collections::{BTreeMap, HashMap};

use bucket::Bucket;
use coordinators::queue::StateShard;
use coordinators::schema::{Key as GroupKey, decode_key, decode_offset};
use coordinators::transactions::{self, Phase, Producer};
use metadata::Image;
use metadata::internal::{OFFSETS_TOPIC, SHARE_STATE_TOPIC, TRANSACTION_STATE_TOPIC};
use records::{BatchHeader, EndTxnMarker, Offset, ProducerId, Record, batches};
use uuid::Uuid;

use crate::error::{BackupError, malformed};
use crate::index::{Backup, Key, SavedPartition};
use crate::progress::Progress;
use crate::reader::{OnLoss, Reader, UNPACKED_BYTES_MAX};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group {
    pub(super) id: String,
    pub(super) is_share: bool,
}

#[derive(Debug)]
pub(super) struct Position {
    pub(super) offset: Offset,
    pub(super) metadata: Option<String>,
    /// When the group committed it. A share group does not store that.
    pub(super) committed_ms: Option<i64>,
}

/// What the coordinators knew at the moment of a backup.
#[derive(Debug, Default)]
pub(super) struct CoordinatorState {
    pub(super) groups: BTreeMap<Group, BTreeMap<Key, Position>>,
    /// The producers whose commit was decided, and may lack its marker in a partition.
    pub(super) commits: BTreeMap<Key, Vec<Producer>>,
    /// What the internal topics lack.
    pub(super) lacks: Vec<String>,
}

/// Offsets of one transaction, by group and partition.
type PendingOffsets = BTreeMap<(Group, Key), Position>;

impl CoordinatorState {
    /// Replays the internal topics of a backup to get the coordinators' state: decided transaction commits, and the offsets of consumer and
    /// share groups.
    #[env::boxed]
    pub(super) async fn read(
        bucket: &Bucket,
        backup: &Backup,
        image: &Image,
    ) -> Result<CoordinatorState, BackupError> {
        let partitions_of =
            |topic: &str| Vec::from_iter(backup.partitions.iter().filter(|it| it.topic == topic));
        let mut state = CoordinatorState::default();

        // Without a common moment, a marker could commit a later transaction.
        if backup.moment_ms.is_some() {
            for saved in partitions_of(TRANSACTION_STATE_TOPIC) {
                state.read_commits(bucket, saved, image).await?;
            }
        }
        for saved in partitions_of(OFFSETS_TOPIC) {
            state.read_offsets(bucket, saved, image).await?;
        }
        for saved in partitions_of(SHARE_STATE_TOPIC) {
            state.read_shares(bucket, saved).await?;
        }
        Ok(state)
    }

    /// Replays a partition of the transaction state topic, and collects the transactions whose commit was decided but not completed.
    /// Collects none if the partition is incomplete.
    async fn read_commits(
        &mut self,
        bucket: &Bucket,
        saved: &SavedPartition,
        image: &Image,
    ) -> Result<(), BackupError> {
        let mut states = BTreeMap::new();
        let lacks = replay(bucket, saved, &mut |_, record| {
            let state = record.value.and_then(|it| transactions::schema::decode(it).ok());
            states.insert(record.key.map(<[u8]>::to_vec), state);
        })
        .await?;

        if !lacks.is_empty() {
            self.lacks.extend(lacks);
            return Ok(());
        }

        for state in states.into_values().flatten() {
            let Phase::Ending { committed: true, marker, partitions, .. } = state.phase else {
                continue;
            };
            for key in partitions
                .iter()
                .filter_map(|(topic, number)| Some((image.topic(topic)?.id.0, *number)))
            {
                self.commits.entry(key).or_default().push(marker);
            }
        }
        Ok(())
    }

    /// Replays a partition of the offsets topic into `groups`. Transactional offsets count only if their transaction was committed.
    async fn read_offsets(
        &mut self,
        bucket: &Bucket,
        saved: &SavedPartition,
        image: &Image,
    ) -> Result<(), BackupError> {
        let mut pending = HashMap::<ProducerId, PendingOffsets>::new();
        let lacks = replay(bucket, saved, &mut |header, record| {
            let producer = header.producer_id.filter(|_| header.attributes.is_transactional());
            if header.attributes.is_control() {
                let ended = producer.and_then(|it| pending.remove(&it));
                return self.commit(
                    ended.filter(|_| EndTxnMarker::parse(record).is_ok_and(|it| it.committed)),
                );
            }

            let Some((group, key, position)) = decode_position(record, image) else { return };
            if let Some(producer) = producer {
                return pending
                    .entry(producer)
                    .or_default()
                    .extend(position.map(|it| ((group, key), it)));
            }
            // A plain commit overrides the pending offsets of earlier transactions, whenever those end.
            pending.values_mut().for_each(|it| drop(it.remove(&(group.clone(), key))));
            let positions = self.groups.entry(group).or_default();
            positions.remove(&key);
            positions.extend(position.map(|it| (key, it)));
        })
        .await?;

        // Commits that were decided but have no marker yet count too, unless the backup lacks a part of this partition.
        let decided = self.commits.remove(&saved.key()).unwrap_or_default();
        if lacks.is_empty() {
            for producer in decided {
                self.commit(pending.remove(&producer.id));
            }
        }
        self.lacks.extend(lacks);
        Ok(())
    }

    fn commit(&mut self, offsets: Option<PendingOffsets>) {
        for ((group, key), position) in offsets.into_iter().flatten() {
            self.groups.entry(group).or_default().insert(key, position);
        }
    }

    /// Replays a partition of the share state topic, and adds the start offsets of the share groups to `groups`.
    async fn read_shares(
        &mut self,
        bucket: &Bucket,
        saved: &SavedPartition,
    ) -> Result<(), BackupError> {
        let mut shard = StateShard::default();
        let lacks = replay(bucket, saved, &mut |_, record| {
            shard.replay(record.key.unwrap_or_default(), record.value);
        })
        .await?;
        self.lacks.extend(lacks);

        // The queues of AMQP have names that no group can have.
        for (name, id, offset) in
            shard.starts().filter(|(name, ..)| !name.contains(char::is_control))
        {
            let positions =
                self.groups.entry(Group { id: name.to_owned(), is_share: true }).or_default();
            positions.insert(
                (Uuid::from_bytes(id.topic), id.partition),
                Position { offset, metadata: None, committed_ms: None },
            );
        }
        Ok(())
    }
}

/// Decodes a record of the offsets topic into its group, its partition and the committed offset, which a tombstone lacks. `None` if the
/// record is about no partition of `image`.
fn decode_position(record: &Record<'_>, image: &Image) -> Option<(Group, Key, Option<Position>)> {
    let GroupKey::Offset(key) = decode_key(record.key?).ok()? else { return None };
    let topic = image.topic(&key.topic)?.id.0;

    let committed = record.value.map(decode_offset).transpose().ok()?;
    let committed = committed.filter(|it| it.topic_id.is_none_or(|id| id == *topic.as_bytes()));
    let position = committed.map(|it| Position {
        offset: it.offset,
        metadata: Some(it.metadata.into()),
        committed_ms: Some(it.commit_timestamp.0),
    });
    Some((Group { id: key.group, is_share: false }, (topic, key.partition), position))
}

/// Calls `visit` for each record of a saved partition. Returns a message for each range of records that is missing.
async fn replay(
    bucket: &Bucket,
    saved: &SavedPartition,
    visit: &mut (dyn FnMut(&BatchHeader, &Record<'_>) + Send),
) -> Result<Vec<String>, BackupError> {
    let progress = Progress::default();
    let mut reader =
        Reader::open(bucket, saved, saved.start..saved.end, OnLoss::Skip, &progress).await?;
    while let Some(all) = reader.next().await? {
        for batch in batches(&all).flatten() {
            let section = batch.uncompressed_records(UNPACKED_BYTES_MAX).map_err(malformed)?;
            batch.records(&section).flatten().for_each(|record| visit(&batch.header, &record));
        }
    }
    Ok(reader.losses.into_iter().chain(saved.lack()).collect())
}

impl CoordinatorState {
    /// Replaces the positions that the groups may have reached after `until_ms` by those of an `earlier` backup. A group that had none
    /// there begins at the start. So it may repeat records, but skips none that it had not finished at that time.
    pub(super) fn rewind(&mut self, until_ms: i64, earlier: &CoordinatorState) {
        for (group, positions) in &mut self.groups {
            for (key, position) in positions {
                if position.committed_ms.is_none_or(|ms| ms > until_ms) {
                    let before = earlier.groups.get(group).and_then(|positions| positions.get(key));
                    position.offset = before.map_or(Offset::ZERO, |before| before.offset);
                    position.metadata = before.and_then(|before| before.metadata.clone());
                }
            }
        }
    }
}
