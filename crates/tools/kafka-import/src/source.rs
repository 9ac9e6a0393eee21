//! Finds the partitions of the metadata's topics in Kafka's log directories and checks every batch.
//! Reads only.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use config::{BrokerConfig, TopicConfig, validate_broker_override, validate_topic_override};
use env::Disk;
use env::disk::OpenMode;
use log::dump::{Dump, DumpEntry};
use log::{LeaderEpochCache, names};
use records::{LeaderEpoch, Offset};
use uuid::Uuid;

use super::kraft::{self, KraftMetadata};
use crate::error::ImportError;

/// Kafka deletes this file when it starts and writes it after a clean shutdown.
const CLEAN_SHUTDOWN_FILE: &str = ".kafka_cleanshutdown";
const META_PROPERTIES_FILE: &str = "meta.properties";
const LOG_START_CHECKPOINT_FILE: &str = "log-start-offset-checkpoint";
const SMALL_FILE_MAX: u64 = 64 << 20;

/// Topics with states that cannot be used here.
const SKIPPED_STATE_TOPICS: [(&str, &str); 2] = [
    ("__transaction_state", "transactions"),
    ("__share_group_state", "share groups"),
];

/// What the import will copy.
#[derive(Debug)]
pub struct ImportPlan {
    /// The id of Kafka's cluster, which the new one keeps.
    pub cluster_id: String,
    /// The topics.
    pub topics: Vec<Topic>,
    /// Settings for all brokers, changed at run time.
    pub(crate) broker_configs: BTreeMap<String, String>,
    pub(crate) next_producer_id: i64,
    /// Descriptions of what is not imported.
    pub not_imported: Vec<String>,
    /// Whether Kafka had ACLs or SCRAM users.
    pub is_secured: bool,
}

/// A topic to copy.
#[derive(Debug)]
pub struct Topic {
    /// Its id.
    pub id: Uuid,
    /// Its name.
    pub name: String,
    /// Its own settings.
    pub configs: BTreeMap<String, String>,
    pub(crate) resolved_config: TopicConfig,
    /// Sorted by partition number.
    pub partitions: Vec<Partition>,
}

/// A partition to copy.
#[derive(Debug)]
pub struct Partition {
    pub(crate) dir: PathBuf,
    pub(crate) leader_epoch: i32,
    /// Names of the files to copy.
    pub(crate) files: Vec<String>,
    pub(crate) bytes: u64,
    pub(crate) log_start: Offset,
    /// Set by [`ImportPlan::check`], like the fields below.
    pub(crate) log_end: Offset,
    /// The number of its records.
    pub records: u64,
    pub(crate) gaps: Vec<OffsetGap>,
}

/// Offsets missing between the last batch of a segment and the next segment. Kafka's cleaner leaves
/// such gaps. Our logs hold a batch without records there, so that a truncated segment can be told
/// from a compacted one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OffsetGap {
    /// Name of the segment's `.log` file.
    pub file: String,
    pub leader_epoch: LeaderEpoch,
    pub start_offset: Offset,
    pub end_offset: Offset,
}

impl ImportPlan {
    /// The partitions of all topics.
    pub fn partitions(&self) -> impl Iterator<Item = &Partition> {
        self.topics.iter().flat_map(|topic| &topic.partitions)
    }

    /// The size of the copy.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.partitions().map(|partition| partition.bytes).sum()
    }

    /// Reads every batch of the Kafka partitions to import, and fails at the first one that is
    /// corrupt or in an unsupported format. Calls `on_progress` with the size of each checked
    /// partition. Adds a warning to `not_imported` for each topic with open transactions.
    pub fn check(&mut self, disk: &dyn Disk, on_progress: &dyn Fn(u64)) -> Result<(), ImportError> {
        for topic in &mut self.topics {
            let mut partitions_with_open_txn = 0;
            for partition in &mut topic.partitions {
                let has_open_transaction = partition.check(disk)?;
                partitions_with_open_txn += usize::from(has_open_transaction);
                on_progress(partition.bytes);
            }
            if partitions_with_open_txn > 0 {
                self.not_imported.push(format!(
                    "topic {}: the outcome of open transactions in {partitions_with_open_txn} partitions; they hold up \
                     readers with read_committed until kafka-transactions.sh aborts them",
                    topic.name
                ));
            }
        }
        Ok(())
    }
}

impl Partition {
    /// Checks the CRC and the offset of every batch in a Kafka partition directory. Records the log
    /// end offset, the number of records, and the offset gaps that compaction has left between
    /// segments.
    ///
    /// Returns whether a transaction is still open at the end.
    fn check(&mut self, disk: &dyn Disk) -> Result<bool, ImportError> {
        let mut open_transactions = BTreeSet::new();
        let epochs = disk.read(&self.dir.join(names::EPOCHS), SMALL_FILE_MAX);
        let epochs = epochs.ok().and_then(|file| LeaderEpochCache::decode(&file));
        let mut last_epoch = LeaderEpoch::NONE;
        let mut previous_segment: Option<&String> = None;
        for name in &self.files {
            let Some((base_offset, names::LOG)) = names::parse_segment_file(name) else {
                continue;
            };
            let path = self.dir.join(name);
            if let Some(file) = previous_segment.replace(name) {
                if base_offset < self.log_end {
                    return Err(ImportError::Failed(format!(
                        "{} begins before offset {}, where the segment before it ends; nothing was \
                         imported",
                        path.display(),
                        self.log_end
                    )));
                }
                if base_offset > self.log_end {
                    let gap_start = self.log_end;
                    let cached_epoch = epochs
                        .as_ref()
                        .and_then(|epochs| epochs.epoch_for_offset(gap_start));
                    let leader_epoch = cached_epoch.unwrap_or(last_epoch);
                    self.gaps.push(OffsetGap {
                        file: file.clone(),
                        leader_epoch,
                        start_offset: gap_start,
                        end_offset: base_offset,
                    });
                }
            }

            self.log_end = base_offset;
            let entries: Dump = log::dump::open(disk, &path)
                .map_err(|error| ImportError::Failed(error.to_string()))?;
            for entry in entries {
                match entry {
                    DumpEntry::Batch(batch) if batch.crc_is_valid => {
                        let header = batch.header;
                        if header.base_offset < self.log_end {
                            return Err(ImportError::Failed(format!(
                                "{}: the batch at position {} has offset {}, but the log already \
                                 goes up to {}; nothing was imported",
                                path.display(),
                                batch.position,
                                header.base_offset,
                                self.log_end
                            )));
                        }

                        self.log_end = header.next_offset();
                        last_epoch = header.leader_epoch;
                        let attributes = header.attributes;
                        if attributes.is_control() {
                            open_transactions.remove(&header.producer_id);
                        } else {
                            self.records += u64::try_from(header.record_count).unwrap_or(0);
                            open_transactions.extend(
                                attributes.is_transactional().then_some(header.producer_id),
                            );
                        }
                    }
                    other => {
                        return Err(ImportError::Failed(format!(
                            "{}: {other}; nothing was imported",
                            path.display()
                        )));
                    }
                }
            }
        }
        Ok(!open_transactions.is_empty())
    }
}

/// Plans an import: reads Kafka's KRaft metadata, and finds each of its partitions in the broker's
/// `log_dirs`. Fails if a partition is missing, or if the directories are of different clusters.
pub fn plan_import(
    disk: &dyn Disk,
    log_dirs: &[PathBuf],
    metadata_dir: Option<&Path>,
) -> Result<ImportPlan, ImportError> {
    let mut cluster_id = None;
    let mut log_starts = BTreeMap::new();
    for dir in log_dirs {
        let dir_cluster_id = check_dir(disk, dir)?;
        let first_cluster_id = cluster_id.get_or_insert(dir_cluster_id.clone());
        if first_cluster_id != &dir_cluster_id {
            return Err(ImportError::Usage(format!(
                "{} belongs to another cluster, {dir_cluster_id}",
                dir.display()
            )));
        }
        log_starts.extend(read_log_starts(disk, dir));
    }

    let dirs = metadata_dir
        .into_iter()
        .chain(log_dirs.iter().map(PathBuf::as_path));
    let metadata_dir = dirs
        .map(|dir| dir.join(kraft::METADATA_LOG_DIR))
        .find(|dir| disk.exists(dir));
    let Some(metadata_dir) = metadata_dir else {
        return Err(ImportError::NotFound(format!(
            "none of the directories holds {}; give the broker's metadata.log.dir with --metadata",
            kraft::METADATA_LOG_DIR
        )));
    };

    let kraft = kraft::read_metadata_log(disk, &metadata_dir)?;
    let mut plan = ImportPlan {
        cluster_id: cluster_id.unwrap_or_default(),
        topics: Vec::new(),
        broker_configs: BTreeMap::new(),
        next_producer_id: kraft.next_producer_id,
        not_imported: Vec::new(),
        is_secured: false,
    };

    let mut missing = Vec::new();
    for (id, topic) in &kraft.topics {
        if let Some((name, owner)) = SKIPPED_STATE_TOPICS
            .iter()
            .find(|(name, _)| *name == topic.name)
        {
            plan.not_imported
                .push(format!("the states of {owner} in topic {name}"));
            continue;
        }

        let mut partitions = Vec::new();
        for (partition_index, leader_epoch) in &topic.leader_epochs {
            let name = names::partition_dir(&topic.name, *partition_index);
            match log_dirs
                .iter()
                .map(|dir| dir.join(&name))
                .find(|dir| disk.exists(dir))
            {
                Some(dir) => {
                    let log_start = log_starts.get(&(topic.name.clone(), *partition_index));
                    let log_start = log_start.copied().unwrap_or(Offset::ZERO);
                    partitions.push(plan_partition(disk, dir, *id, *leader_epoch, log_start)?);
                }
                None => missing.push(name),
            }
        }

        let configs = kraft.topic_configs.get(&topic.name);
        let (configs, resolved) =
            supported_topic_configs(&topic.name, configs, &mut plan.not_imported);
        plan.topics.push(Topic {
            id: *id,
            name: topic.name.clone(),
            configs,
            resolved_config: resolved,
            partitions,
        });
    }

    if let Some(first) = missing.first() {
        return Err(ImportError::Failed(format!(
            "{} partitions are in none of the directories, for example {first}; give every \
             directory of the broker's log.dirs with --from. A broker that has only some of a \
             cluster's partitions cannot be imported: move them all to one broker first",
            missing.len()
        )));
    }

    plan.topics
        .sort_by(|left, right| left.name.cmp(&right.name));
    plan_other_metadata(&kraft, &mut plan);
    Ok(plan)
}

/// Checks that `dir` is a log directory of a Kafka broker that has shut down cleanly. Returns its
/// cluster id.
fn check_dir(disk: &dyn Disk, dir: &Path) -> Result<String, ImportError> {
    let dir_name = dir.display();
    let Ok(meta) = disk.read(&dir.join(META_PROPERTIES_FILE), SMALL_FILE_MAX) else {
        return Err(ImportError::NotFound(format!(
            "{dir_name} has no {META_PROPERTIES_FILE}: it is not a directory of a Kafka broker's log.dirs"
        )));
    };

    let meta = String::from_utf8_lossy(&meta).into_owned();
    let property = |key: &str| {
        meta.lines()
            .find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
    };
    if property("walser.version").is_some() {
        return Err(ImportError::Usage(format!(
            "{dir_name} is already a data directory of walser: 'walser start --data-dir {dir_name}'"
        )));
    }

    let Some(cluster_id) = property("cluster.id") else {
        return Err(ImportError::Failed(format!(
            "{dir_name}/{META_PROPERTIES_FILE} names no cluster.id"
        )));
    };

    if !disk.exists(&dir.join(CLEAN_SHUTDOWN_FILE)) {
        return Err(ImportError::Failed(format!(
            "{dir_name} is in use, or the broker crashed: it contains no {CLEAN_SHUTDOWN_FILE}. Stop the broker \
             with SIGTERM and wait for its end; after a crash, start it once more before that"
        )));
    }
    Ok(cluster_id.trim().to_owned())
}

/// Lists the files to copy from the directory of one Kafka partition. Fails unless the directory
/// belongs to the topic `topic_id`.
fn plan_partition(
    disk: &dyn Disk,
    dir: PathBuf,
    topic_id: Uuid,
    leader_epoch: i32,
    log_start: Offset,
) -> Result<Partition, ImportError> {
    let metadata_file = disk.read(&dir.join(names::PARTITION_METADATA), SMALL_FILE_MAX)?;
    let metadata_file = String::from_utf8_lossy(&metadata_file).into_owned();
    let id = metadata_file
        .lines()
        .find_map(|line| line.strip_prefix("topic_id:"));
    if id.and_then(|id| names::parse_id(id.trim())) != Some(topic_id) {
        return Err(ImportError::Failed(format!(
            "{} belongs to another topic than the one that the metadata has under this name",
            dir.display()
        )));
    }

    let mut files = Vec::new();
    let mut bytes = 0;
    for entry in disk.read_dir(&dir)? {
        // The other files can be rebuilt from these, or belong to operations that Kafka had not
        // finished.
        let is_needed = match names::parse_segment_file(&entry.name) {
            Some((_, kind)) => [
                names::LOG,
                names::INDEX,
                names::TIME_INDEX,
                names::TXN_INDEX,
                names::SNAPSHOT,
            ]
            .contains(&kind),
            None => [names::EPOCHS, names::PARTITION_METADATA].contains(&entry.name.as_str()),
        };
        if is_needed {
            bytes += disk.open(&dir.join(&entry.name), OpenMode::Read)?.len()?;
            files.push(entry.name);
        }
    }

    // Kafka stores a log start offset only if it lies inside a segment.
    let mut base_offsets = files
        .iter()
        .filter_map(|name| match names::parse_segment_file(name) {
            Some((base, names::LOG)) => Some(base),
            _ => None,
        });
    let log_start = log_start.max(base_offsets.next().unwrap_or(Offset::ZERO));
    let log_end = log_start;
    let records = 0;
    let gaps = Vec::new();
    Ok(Partition {
        dir,
        leader_epoch,
        files,
        bytes,
        log_start,
        log_end,
        records,
        gaps,
    })
}

/// Reads Kafka's `log-start-offset-checkpoint`: a version, a count, then topic, partition and
/// offset.
fn read_log_starts(disk: &dyn Disk, dir: &Path) -> BTreeMap<(String, i32), Offset> {
    let bytes = disk
        .read(&dir.join(LOG_START_CHECKPOINT_FILE), SMALL_FILE_MAX)
        .unwrap_or_default();
    let parse_line = |line: &str| {
        let mut words = line.split(' ');
        let topic = words.next()?.to_owned();
        Some((
            (topic, words.next()?.parse().ok()?),
            Offset(words.next()?.parse().ok()?),
        ))
    };
    String::from_utf8_lossy(&bytes)
        .lines()
        .skip(2)
        .filter_map(parse_line)
        .collect()
}

/// Returns those settings of a Kafka topic that Walser supports on one node, as text and typed.
/// Adds a description of each other one to `not_imported`.
fn supported_topic_configs(
    topic: &str,
    configs: Option<&BTreeMap<String, String>>,
    not_imported: &mut Vec<String>,
) -> (BTreeMap<String, String>, TopicConfig) {
    let broker = BrokerConfig::default();
    let mut supported = BTreeMap::new();
    for (key, value) in configs.into_iter().flatten() {
        // The imported cluster has one node, which could not satisfy a higher value.
        let needs_replicas = key == "min.insync.replicas" && value != "1";
        let valid_value = validate_topic_override(key, value)
            .ok()
            .filter(|_| !needs_replicas);
        let is_supported = valid_value.is_some_and(|valid_value| {
            let previous = supported.insert(key.clone(), valid_value);
            let is_consistent = TopicConfig::resolve(&broker, &supported).is_ok();
            if !is_consistent {
                match previous {
                    Some(previous) => supported.insert(key.clone(), previous),
                    None => supported.remove(key),
                };
            }
            is_consistent
        });
        if !is_supported {
            not_imported.push(format!("topic {topic}: {key}={value}"));
        }
    }

    let resolved =
        TopicConfig::resolve(&broker, &supported).unwrap_or_else(|_| broker.topic_defaults.clone());
    (supported, resolved)
}

/// Copies the supported cluster-wide broker settings from Kafka's metadata into `plan`. Lists the
/// other broker settings, and the kinds of metadata that are not imported, in `plan.not_imported`.
fn plan_other_metadata(kraft: &KraftMetadata, plan: &mut ImportPlan) {
    for (node, configs) in &kraft.broker_configs {
        for (key, value) in configs {
            // The imported cluster has one node, which could not satisfy a higher value.
            let needs_replicas = key == "min.insync.replicas" && value != "1";
            match validate_broker_override(key, value) {
                Ok(value) if node.is_empty() && !needs_replicas => {
                    plan.broker_configs.insert(key.clone(), value);
                }
                _ => {
                    let scope = if node.is_empty() {
                        "all brokers"
                    } else {
                        node.as_str()
                    };
                    plan.not_imported
                        .push(format!("setting of {scope}: {key}={value}"));
                }
            }
        }
    }
    for (kind, count) in kraft
        .unsupported_counts
        .iter()
        .filter(|(_, count)| **count > 0)
    {
        plan.not_imported.push(format!("{count} {kind}"));
        plan.is_secured |= [super::kraft::ACLS, super::kraft::SCRAM].contains(kind);
    }
}
