//! Reads topics, partitions, settings and producer ids from a Kafka broker's metadata log.
//!
//! Starts with the newest snapshot in `__cluster_metadata-0`, then replays the log segments after
//! it. Records that have no counterpart here are counted, so that the report can name them. A
//! record consists of a frame version, an API key and a version, each a variable-length integer,
//! followed by fields as in Kafka's other messages, so [`wire::Reader`] reads them. An unknown
//! version is an error for the records needed here; other records are skipped. Nothing is written.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use env::Disk;
use records::{Offset, batches};
use uuid::Uuid;
use wire::{DecodeError, Reader};

use crate::error::ImportError;

/// Name of the metadata log's directory within a log directory.
pub(crate) const METADATA_LOG_DIR: &str = "__cluster_metadata-0";

const FILE_BYTES_MAX: u64 = 1 << 31;
const DECOMPRESSED_BYTES_MAX: usize = 256 << 20;

/// Resource types of settings.
const BROKER_RESOURCE: i8 = 4;
const TOPIC_RESOURCE: i8 = 2;

/// In a partition change, means that the leader stays the same.
const NO_LEADER_CHANGE: i32 = -2;

/// A cluster as Kafka's controller knew it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct KraftMetadata {
    pub topics: BTreeMap<Uuid, Topic>,
    /// Settings of topics, by topic name.
    pub topic_configs: BTreeMap<String, BTreeMap<String, String>>,
    /// Broker settings changed at run time, by node id. Those for all brokers are under "".
    pub broker_configs: BTreeMap<String, BTreeMap<String, String>>,
    pub next_producer_id: i64,
    /// Kinds of records that are not imported, with their counts.
    pub unsupported_counts: BTreeMap<&'static str, i64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Topic {
    pub name: String,
    /// Leader epoch of each partition.
    pub leader_epochs: BTreeMap<i32, i32>,
}

/// Replays Kafka's KRaft metadata log in `dir`: its newest snapshot, and then the segments after
/// it.
pub(crate) fn read_metadata_log(disk: &dyn Disk, dir: &Path) -> Result<KraftMetadata, ImportError> {
    let mut kraft = KraftMetadata::default();
    let names: Vec<String> = disk
        .read_dir(dir)?
        .into_iter()
        .map(|entry| entry.name)
        .collect();
    let snapshot = names
        .iter()
        .filter_map(|name| Some((snapshot_end(name)?, name)))
        .max();
    let mut start_offset = Offset::ZERO;
    if let Some((end, name)) = snapshot {
        replay_file(disk, &dir.join(name), Offset::ZERO, &mut kraft)?;
        start_offset = end;
    }

    let mut segments: Vec<(Offset, PathBuf)> = names
        .iter()
        .filter_map(|name| match log::names::parse_segment_file(name) {
            Some((base_offset, log::names::LOG)) => Some((base_offset, dir.join(name))),
            _ => None,
        })
        .collect();

    segments.sort();
    match segments.first() {
        Some((base_offset, _)) if *base_offset > start_offset => {
            return Err(ImportError::Failed(format!(
                "{} begins at offset {base_offset}, but its newest snapshot ends at {start_offset}: records between \
                 them are missing",
                dir.display()
            )));
        }
        Some(_) => {}
        None => {
            let dir = dir.display();
            return Err(ImportError::NotFound(format!(
                "{dir} holds no metadata log"
            )));
        }
    }

    for (_, path) in segments {
        replay_file(disk, &path, start_offset, &mut kraft)?;
    }
    Ok(kraft)
}

/// The end offset of a snapshot, taken from its file name.
fn snapshot_end(name: &str) -> Option<Offset> {
    let (end, _epoch) = name.strip_suffix(".checkpoint")?.split_once('-')?;
    Some(Offset(end.parse().ok()?))
}

/// Applies the records of one KRaft snapshot or segment to `kraft`. Skips batches that end at or
/// before `start_offset`, and aborted metadata transactions.
fn replay_file(
    disk: &dyn Disk,
    path: &Path,
    start_offset: Offset,
    kraft: &mut KraftMetadata,
) -> Result<(), ImportError> {
    let corrupt = |offset: Offset, reason: &dyn std::fmt::Display| {
        ImportError::Failed(format!(
            "{} cannot be read at offset {offset}: {reason}",
            path.display()
        ))
    };
    let bytes = disk.read(path, FILE_BYTES_MAX)?;
    let mut offset = Offset::ZERO;

    // Records of a transaction take effect when it ends.
    let mut open_transaction: Option<Vec<Bytes>> = None;
    for batch in batches(&bytes) {
        let batch = batch.map_err(|error| corrupt(offset, &error))?;
        batch.check_crc().map_err(|error| corrupt(offset, &error))?;
        offset = batch.header.next_offset();
        if offset <= start_offset || batch.header.attributes.is_control() {
            continue;
        }

        let record_bytes = batch
            .uncompressed_records(DECOMPRESSED_BYTES_MAX)
            .map_err(|error| corrupt(offset, &error))?;
        for record in batch.records(&record_bytes) {
            let record = record.map_err(|error| corrupt(offset, &error))?;
            let Some(value) = record.value else { continue };
            let value = Bytes::copy_from_slice(value);
            let key = api_key(&value).map_err(|error| corrupt(offset, &error))?;
            match (key, &mut open_transaction) {
                (key::BEGIN_TRANSACTION, _) => open_transaction = Some(Vec::new()),
                (key::ABORT_TRANSACTION, _) => open_transaction = None,
                (key::END_TRANSACTION, _) => {
                    for value in open_transaction.take().unwrap_or_default() {
                        kraft
                            .apply(&value)
                            .map_err(|error| corrupt(offset, &error))?;
                    }
                }
                (_, Some(open_transaction)) => open_transaction.push(value),
                (_, None) => kraft
                    .apply(&value)
                    .map_err(|error| corrupt(offset, &error))?,
            }
        }
    }
    Ok(())
}

/// API keys of metadata records.
mod key {
    pub(super) const TOPIC: u32 = 2;
    pub(super) const PARTITION: u32 = 3;
    pub(super) const CONFIG: u32 = 4;
    pub(super) const PARTITION_CHANGE: u32 = 5;
    pub(super) const REMOVE_TOPIC: u32 = 9;
    pub(super) const DELEGATION_TOKEN: u32 = 10;
    pub(super) const SCRAM_CREDENTIAL: u32 = 11;
    pub(super) const CLIENT_QUOTA: u32 = 14;
    pub(super) const PRODUCER_IDS: u32 = 15;
    pub(super) const ACCESS_CONTROL_ENTRY: u32 = 18;
    pub(super) const REMOVE_ACCESS_CONTROL_ENTRY: u32 = 19;
    pub(super) const REMOVE_SCRAM_CREDENTIAL: u32 = 22;
    pub(super) const BEGIN_TRANSACTION: u32 = 23;
    pub(super) const END_TRANSACTION: u32 = 24;
    pub(super) const ABORT_TRANSACTION: u32 = 25;
    pub(super) const REMOVE_DELEGATION_TOKEN: u32 = 26;
}

fn api_key(value: &Bytes) -> Result<u32, DecodeError> {
    let mut reader = Reader::new(value);
    reader.read_uvarint()?;
    reader.read_uvarint()
}

impl KraftMetadata {
    /// Replays one KRaft metadata record. Fails if a record that the import needs has a newer
    /// version than it can decode.
    pub(super) fn apply(&mut self, value: &Bytes) -> Result<(), String> {
        let mut reader = Reader::new(value);
        let describe = |error: DecodeError| error.to_string();
        let frame_version = reader.read_uvarint().map_err(describe)?;
        let key = reader.read_uvarint().map_err(describe)?;
        let version = reader.read_uvarint().map_err(describe)?;
        let max_version = match key {
            key::PARTITION | key::PARTITION_CHANGE => 2,
            key::TOPIC | key::CONFIG | key::REMOVE_TOPIC | key::PRODUCER_IDS => 0,
            _ => u32::MAX,
        };

        if frame_version > 1 || version > max_version {
            return Err(format!(
                "a metadata record of kind {key} has version {version} in frame version {frame_version}, \
                 which is newer than what this version of walser reads"
            ));
        }
        self.apply_fields(key, version, &mut reader)
            .map_err(describe)
    }

    /// Decodes the fields of a KRaft metadata record with the API key `key`, and applies them.
    /// ACLs, credentials, tokens and quotas are only counted, for the report of what is not
    /// imported.
    fn apply_fields(
        &mut self,
        key: u32,
        version: u32,
        reader: &mut Reader<'_>,
    ) -> Result<(), DecodeError> {
        match key {
            key::TOPIC => {
                let name = read_compact_string(reader)?.unwrap_or_default();
                let topic = Topic {
                    name,
                    leader_epochs: BTreeMap::new(),
                };
                self.topics.insert(read_uuid(reader)?, topic);
            }
            key::PARTITION => {
                let partition_index = i32::from_be_bytes(reader.read_array()?);
                let topic = read_uuid(reader)?;
                for list in ["Replicas", "Isr", "RemovingReplicas", "AddingReplicas"] {
                    reader.enter(list);
                    skip_array(reader, 4)?;
                }

                let _leader = i32::from_be_bytes(reader.read_array()?);
                let leader_epoch = i32::from_be_bytes(reader.read_array()?);
                let _partition_epoch = i32::from_be_bytes(reader.read_array()?);
                // Newer versions also list the log directory of each replica.
                if version > 0 {
                    skip_array(reader, 16)?;
                }
                if let Some(topic) = self.topics.get_mut(&topic) {
                    topic.leader_epochs.insert(partition_index, leader_epoch);
                }
            }
            key::PARTITION_CHANGE => {
                let partition_index = i32::from_be_bytes(reader.read_array()?);
                let topic = read_uuid(reader)?;
                let mut leader = NO_LEADER_CHANGE;
                // The tagged field 1 is the new leader.
                reader.tagged(|tag, reader| {
                    if tag == 1 {
                        leader = i32::from_be_bytes(reader.read_array()?);
                    }
                    Ok(tag == 1)
                })?;

                let partitions = self
                    .topics
                    .get_mut(&topic)
                    .map(|topic| &mut topic.leader_epochs);
                if let Some(epoch) = partitions.and_then(|epochs| epochs.get_mut(&partition_index))
                    && leader != NO_LEADER_CHANGE
                {
                    *epoch += 1;
                }
            }
            key::REMOVE_TOPIC => {
                if let Some(topic) = self.topics.remove(&read_uuid(reader)?) {
                    self.topic_configs.remove(&topic.name);
                }
            }
            key::CONFIG => {
                let [resource_type] = reader.read_array()?;
                let resource = read_compact_string(reader)?.unwrap_or_default();
                let name = read_compact_string(reader)?.unwrap_or_default();
                let value = read_compact_string(reader)?;
                match i8::from_be_bytes([resource_type]) {
                    TOPIC_RESOURCE => set_config(&mut self.topic_configs, resource, name, value),
                    BROKER_RESOURCE => set_config(&mut self.broker_configs, resource, name, value),
                    _ => self.count_unsupported("settings of groups and client metrics", 1),
                }
            }
            key::PRODUCER_IDS => {
                let _broker = reader.read_array::<4>()?;
                let _broker_epoch = reader.read_array::<8>()?;
                self.next_producer_id = i64::from_be_bytes(reader.read_array()?);
            }
            key::ACCESS_CONTROL_ENTRY => self.count_unsupported(ACLS, 1),
            key::REMOVE_ACCESS_CONTROL_ENTRY => self.count_unsupported(ACLS, -1),
            key::SCRAM_CREDENTIAL => self.count_unsupported(SCRAM, 1),
            key::REMOVE_SCRAM_CREDENTIAL => self.count_unsupported(SCRAM, -1),
            key::DELEGATION_TOKEN => self.count_unsupported(TOKENS, 1),
            key::REMOVE_DELEGATION_TOKEN => self.count_unsupported(TOKENS, -1),
            key::CLIENT_QUOTA => self.count_unsupported("client quotas", 1),
            _ => {}
        }
        Ok(())
    }

    fn count_unsupported(&mut self, kind: &'static str, delta: i64) {
        let count = self.unsupported_counts.entry(kind).or_default();
        *count = (*count + delta).max(0);
    }
}

pub(crate) const ACLS: &str = "access control entries";
pub(crate) const SCRAM: &str = "SCRAM credentials";
const TOKENS: &str = "delegation tokens";

/// Sets one setting of `resource`, or removes it if `value` is `None`.
fn set_config(
    configs: &mut BTreeMap<String, BTreeMap<String, String>>,
    resource: String,
    name: String,
    value: Option<String>,
) {
    let resource_configs = configs.entry(resource).or_default();
    match value {
        Some(value) => resource_configs.insert(name, value),
        None => resource_configs.remove(&name),
    };
}

fn read_uuid(reader: &mut Reader<'_>) -> Result<Uuid, DecodeError> {
    Ok(Uuid::from_bytes(reader.read_array()?))
}

/// A compact string; `None` is null.
fn read_compact_string(reader: &mut Reader<'_>) -> Result<Option<String>, DecodeError> {
    let Some(len) = reader.read_uvarint()?.checked_sub(1) else {
        return Ok(None);
    };
    let len = reader.length(len)?;
    Ok(Some(reader.read_str(len)?.to_string()))
}

/// A compact array of entries of a fixed width.
fn skip_array(reader: &mut Reader<'_>, width: usize) -> Result<(), DecodeError> {
    let Some(count) = reader.read_uvarint()?.checked_sub(1) else {
        return Ok(());
    };
    let count = reader.length(count)?;
    reader.take(count.saturating_mul(width)).map(|_| ())
}

#[cfg(test)]
mod tests;
