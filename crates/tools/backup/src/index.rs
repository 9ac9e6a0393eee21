//! The index object of a backup: where each partition ends, and the cluster's metadata
//! (docs/format/bucket.md).

use archive::{RemotePartition, seal};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bucket::{Bucket, BucketError};
use env::Env;
use metadata::{Image, MetadataRecord};
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::error::{BackupError, malformed};
use crate::secrets::{self, Encryption};
use crate::selection::TopicSelection;

const INDEX_PREFIX: &str = "backups";
const INDEX_SUFFIX: &str = ".backup";
const INDEX_MAGIC: seal::ObjectKind = *b"WLI1";
const INDEX_BYTES_MAX: u64 = 256 << 20;

/// One backup of a cluster.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Backup {
    /// When it was finished, and its checksum. Ids sort by time.
    #[serde(skip)]
    pub id: String,
    /// The `cluster.id` of its cluster.
    pub cluster_id: String,
    /// The identity of that cluster, which is the bucket prefix of its records.
    pub identity: Uuid,
    /// When the backup began. It has all records that were acknowledged before this time, and that
    /// consumers still needed.
    pub began_ms: i64,
    /// All partitions end where they did at this time. Release 0.4.0 had no common moment.
    pub moment_ms: Option<i64>,
    /// The topics whose records the backup has. All other topics are saved empty.
    #[serde(default)]
    pub selection: TopicSelection,
    /// Topics that were deleted around that moment, so that it may lack messages which have moved
    /// out of them.
    #[serde(default)]
    pub(crate) vanished: Vec<String>,
    /// The size of the objects that it has added to the bucket.
    pub new_bytes: u64,
    /// The partitions, by topic and number.
    pub partitions: Vec<SavedPartition>,
    pub(crate) encryption: Option<Encryption>,
    /// The records of the metadata in postcard, perhaps encrypted, in base64.
    pub(crate) metadata: String,
}

/// One partition in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPartition {
    /// The topic's name.
    pub topic: String,
    /// Its id.
    pub topic_id: Uuid,
    /// The partition.
    pub partition: i32,
    /// The first offset.
    pub start: i64,
    /// The offset after the last record.
    pub end: i64,
    /// The size of its objects.
    pub bytes: u64,
    /// The latest timestamp of a record.
    pub newest_ms: Option<i64>,
    /// Why it ends before the moment of its backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) failure: Option<String>,
    /// The offsets that it lacks, because no replica had them intact.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) damaged: Vec<std::ops::Range<i64>>,
    pub(crate) last: Option<broker::stored::LastBatch>,
    pub(crate) is_compacted: bool,
    pub(crate) manifest: Option<String>,
    /// Counts the backups that have reused its objects, and so selects those to verify next.
    #[serde(default)]
    pub(crate) reviews: u32,
}

/// The failure of a partition whose topic was being restored. Such a partial copy must not be
/// mistaken for the whole topic.
pub(crate) const RESTORE_UNFINISHED: &str = "its restore is not finished";

/// A topic id and a partition index.
pub(crate) type PartitionKey = (Uuid, i32);

impl SavedPartition {
    /// Describes the records that the backup could not copy from this partition. `None` if the copy
    /// is complete.
    #[must_use]
    pub fn describe_missing_records(&self) -> Option<String> {
        let SavedPartition {
            topic,
            partition,
            end,
            ..
        } = self;
        let missing_tail = self
            .failure
            .as_ref()
            .map(|cause| format!("the records from offset {end} on: {cause}"));
        let ranges = Vec::from_iter(
            self.damaged
                .iter()
                .map(|range| format!("{} to {}", range.start, range.end - 1)),
        );
        let damaged =
            (!ranges.is_empty()).then(|| format!("the damaged offsets {}", ranges.join(", ")));
        let missing_parts = Vec::from_iter(damaged.into_iter().chain(missing_tail));
        (!missing_parts.is_empty())
            .then(|| format!("{topic}-{partition} lacks {}", missing_parts.join(", and ")))
    }

    /// Whether the copy ends before the end offset that the partition had at the time of the
    /// backup.
    pub(crate) fn ends_early(&self) -> bool {
        self.failure.is_some()
            || self
                .damaged
                .last()
                .is_some_and(|damaged| damaged.end > self.end)
    }

    /// A copy of this partition that keeps its end offset and has no records.
    #[must_use]
    pub fn emptied(&self) -> SavedPartition {
        SavedPartition {
            start: self.end,
            bytes: 0,
            newest_ms: None,
            failure: None,
            damaged: Vec::new(),
            last: None,
            manifest: None,
            ..self.clone()
        }
    }

    pub(crate) fn key(&self) -> PartitionKey {
        (self.topic_id, self.partition)
    }

    pub(crate) fn object_prefix(&self, bucket: &Bucket) -> RemotePartition {
        RemotePartition::new(
            bucket,
            self.manifest
                .as_deref()
                .map(RemotePartition::prefix_of)
                .unwrap_or_default(),
        )
    }
}

/// The name of a backup's index object.
pub(crate) fn index_object_name(id: &str) -> String {
    format!("{INDEX_PREFIX}/{id}{INDEX_SUFFIX}")
}

impl Backup {
    /// Returns a message for each partition that lacks records, and for each topic that was deleted
    /// before it was copied. Empty if the backup is complete.
    #[must_use]
    pub fn describe_missing_data(&self) -> Vec<String> {
        let vanished = self
            .vanished
            .iter()
            .map(|topic| format!("{topic} was deleted before it was copied"));
        self.partitions
            .iter()
            .filter_map(SavedPartition::describe_missing_records)
            .chain(vanished)
            .collect()
    }

    /// The time of the backup. It has all records that were acknowledged before then.
    #[must_use]
    pub fn time_ms(&self) -> i64 {
        self.moment_ms.unwrap_or(self.began_ms)
    }

    /// The names of the topics whose records it has.
    pub fn topics(&self) -> impl Iterator<Item = &str> {
        self.partitions
            .iter()
            .filter(|partition| {
                // Partition 0 stands for its topic, so that each name appears once.
                partition.partition == 0 && self.selection.includes(&partition.topic)
            })
            .filter(|partition| partition.failure.as_deref() != Some(RESTORE_UNFINISHED))
            .map(|partition| &*partition.topic)
    }

    /// Whether this counts as a backup of the whole cluster: it names no topics, and does not
    /// exclude all of them.
    #[must_use]
    pub fn covers_whole_cluster(&self) -> bool {
        let TopicSelection { topics, excluded } = &self.selection;
        let excludes_all = !excluded.is_empty() && self.topics().all(broker::is_internal);
        topics.is_empty() && !excludes_all
    }

    /// The cluster's metadata.
    pub fn image(&self, password: Option<&str>) -> Result<Image, BackupError> {
        Ok(Image::default()
            .try_apply(&self.decode_metadata(password)?)
            .map_err(malformed)?
            .0)
    }

    /// The ids of the backups in a bucket, the oldest first.
    pub async fn list_ids(bucket: &Bucket) -> Result<Vec<String>, BucketError> {
        let names = bucket.list(INDEX_PREFIX, 1_000_000).await?;
        let ids = names.iter().filter_map(|name| {
            name.strip_prefix(INDEX_PREFIX)?
                .strip_prefix('/')?
                .strip_suffix(INDEX_SUFFIX)
        });
        let mut ids = Vec::from_iter(ids.map(str::to_owned));
        ids.sort_unstable();
        Ok(ids)
    }

    /// Reads the backup with this id from the bucket.
    #[env::boxed]
    pub async fn read(bucket: &Bucket, id: &str) -> Result<Backup, BackupError> {
        let name = index_object_name(id);
        let content = seal::verify_and_strip(
            &name,
            &bucket.get(&name, INDEX_BYTES_MAX).await?,
            INDEX_MAGIC,
        )?;
        let backup = serde_json::from_slice(&content)
            .map_err(|error| malformed(format_args!("{name}: {error}")))?;
        Ok(Backup {
            id: id.to_owned(),
            ..backup
        })
    }

    /// Writes the index object to the bucket, and sets `id` from the time and the object's
    /// checksum.
    pub(crate) async fn store(&mut self, bucket: &Bucket, now_ms: i64) -> Result<(), BackupError> {
        let (content, crc) =
            seal::append_trailer(serde_json::to_vec(self).map_err(malformed)?, INDEX_MAGIC);
        if content.len() as u64 > INDEX_BYTES_MAX {
            return Err(malformed(
                "the metadata and the list of partitions exceed 256 MiB",
            ));
        }
        let time = jiff::Timestamp::from_millisecond(now_ms).map_err(malformed)?;
        self.id = format!("{}-{crc}", time.strftime("%Y%m%dT%H%M%S%.3fZ"));
        Ok(bucket
            .put_verified(&index_object_name(&self.id), content)
            .await?)
    }

    /// Whether its metadata needs a password.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.encryption.is_some()
    }

    /// The size of all its objects, with those that it shares with other backups.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.partitions
            .iter()
            .map(|partition| partition.bytes)
            .sum()
    }

    /// Decodes the backup's metadata records, and decrypts them if they are encrypted.
    fn decode_metadata(&self, password: Option<&str>) -> Result<Vec<MetadataRecord>, BackupError> {
        let mut bytes = STANDARD.decode(&self.metadata).map_err(malformed)?;
        match (&self.encryption, password) {
            (Some(encryption), Some(password)) => encryption.decrypt(password, &mut bytes)?,
            (Some(_), None) => return Err(BackupError::NoPassword),
            // The caller expects an encrypted backup. Anybody who can write to the bucket could
            // have forged this one, with their own users.
            (None, Some(_)) => return Err(BackupError::NotEncrypted),
            (None, None) => {}
        }
        postcard::from_bytes(&bytes).map_err(|_| {
            malformed("the backup's metadata cannot be read; a newer release may have made it")
        })
    }

    /// Puts the metadata records into the backup, encrypted if there is a password. Fails if they
    /// have secrets and there is none.
    pub(crate) fn set_metadata(
        &mut self,
        env: &Env,
        records: &[MetadataRecord],
        password: Option<&str>,
    ) -> Result<(), BackupError> {
        secrets::require_password_for_secrets(records, password)?;
        let mut bytes = postcard::to_vec(records).map_err(malformed)?;
        self.encryption = password
            .map(|password| Encryption::encrypt(env, password, &mut bytes))
            .transpose()?;
        self.metadata = STANDARD.encode(bytes);
        Ok(())
    }
}
