//! The object that makes a backup: where each partition ends, and the metadata (docs/format/bucket.md).

use archive::seal;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bucket::{Bucket, BucketError};
use env::Env;
use metadata::MetadataRecord;
use serde::{Deserialize, Serialize};
use uuid::Uuid;

use crate::error::{BackupError, malformed};
use crate::secrets::{self, Encryption};

const FOLDER: &str = "backups";
const ENDING: &str = ".backup";
const KIND: seal::Kind = *b"WLI1";
const BYTES_MAX: u64 = 256 << 20;

/// One backup of a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Backup {
    /// When it was finished, and its checksum. Ids sort by time.
    #[serde(skip)]
    pub id: String,
    /// The `cluster.id` of its cluster.
    pub cluster_id: String,
    /// The identity of that cluster, which names the folder with the records.
    pub identity: Uuid,
    /// It has all that was acknowledged before this time, and that readers still needed.
    pub began_ms: i64,
    /// The size of the objects that it has added to the bucket.
    pub new_bytes: u64,
    /// The partitions, by topic and number.
    pub partitions: Vec<Saved>,
    pub(crate) encryption: Option<Encryption>,
    /// The records of the metadata in postcard, perhaps encrypted, in base64.
    pub(crate) metadata: String,
}

/// One partition in a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Saved {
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
    pub(crate) last: Option<broker::stored::LastBatch>,
    pub(crate) is_compacted: bool,
    pub(crate) manifest: Option<String>,
}

impl Backup {
    /// The ids of the backups in a bucket, the oldest first.
    pub async fn ids(bucket: &Bucket) -> Result<Vec<String>, BucketError> {
        let names = bucket.list(FOLDER, 1_000_000).await?;
        let ids = names
            .iter()
            .filter_map(|it| it.strip_prefix(FOLDER)?.strip_prefix('/')?.strip_suffix(ENDING));
        let mut ids = Vec::from_iter(ids.map(str::to_owned));
        ids.sort_unstable();
        Ok(ids)
    }

    /// Reads one of them.
    #[env::boxed]
    pub async fn read(bucket: &Bucket, id: &str) -> Result<Backup, BackupError> {
        let name = format!("{FOLDER}/{id}{ENDING}");
        let content = seal::open(&name, &bucket.get(&name, BYTES_MAX).await?, KIND)?;
        let backup = serde_json::from_slice(&content)
            .map_err(|error| malformed(format_args!("{name}: {error}")))?;
        Ok(Backup { id: id.to_owned(), ..backup })
    }

    /// Stores it, which gives it its id.
    pub(crate) async fn store(&mut self, bucket: &Bucket, now_ms: i64) -> Result<(), BackupError> {
        let (content, crc) = seal::seal(serde_json::to_vec(self).map_err(malformed)?, KIND);
        if content.len() as u64 > BYTES_MAX {
            return Err(malformed("the metadata and the list of partitions exceed 256 MiB"));
        }
        let time = jiff::Timestamp::from_millisecond(now_ms).map_err(malformed)?;
        self.id = format!("{}-{crc}", time.strftime("%Y%m%dT%H%M%S%.3fZ"));
        Ok(bucket.put_verified(&format!("{FOLDER}/{}{ENDING}", self.id), content).await?)
    }

    /// Whether its metadata needs a password.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.encryption.is_some()
    }

    /// The size of all its objects, with those that it shares with other backups.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.partitions.iter().map(|it| it.bytes).sum()
    }

    /// The records that build the cluster's metadata.
    pub fn metadata(&self, password: Option<&str>) -> Result<Vec<MetadataRecord>, BackupError> {
        let mut bytes = STANDARD.decode(&self.metadata).map_err(malformed)?;
        match (&self.encryption, password) {
            (Some(encryption), Some(password)) => encryption.decrypt(password, &mut bytes)?,
            (Some(_), None) => return Err(BackupError::NoPassword),
            // Anybody who can write to the bucket could have made it, with users of their own.
            (None, Some(_)) => return Err(BackupError::NotEncrypted),
            (None, None) => {}
        }
        postcard::from_bytes(&bytes).map_err(|_| {
            malformed("the backup's metadata cannot be read; a newer release may have made it")
        })
    }

    pub(crate) fn set_metadata(
        &mut self,
        env: &Env,
        records: &[MetadataRecord],
        password: Option<&str>,
    ) -> Result<(), BackupError> {
        secrets::check(records, password)?;
        let mut bytes = postcard::to_stdvec(records).map_err(malformed)?;
        self.encryption =
            password.map(|it| Encryption::encrypt(env, it, &mut bytes)).transpose()?;
        self.metadata = STANDARD.encode(bytes);
        Ok(())
    }
}
