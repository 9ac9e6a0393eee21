//! Finds the partitions of the metadata's topics in Kafka's log directories and checks every batch.
//! Reads only.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use config::{BrokerConfig, TopicConfig, validate_broker_override, validate_topic_override};
use env::Disk;
use env::disk::OpenMode;
use log::dump::{Dump, Entry};
use log::{Epochs, names};
use records::{LeaderEpoch, Offset};
use uuid::Uuid;

use super::kraft::{self, Kraft};
use crate::error::ImportError;

/// Kafka deletes this file when it starts and writes it after a clean shutdown.
const CLEAN: &str = ".kafka_cleanshutdown";
const META: &str = "meta.properties";
const LOG_STARTS: &str = "log-start-offset-checkpoint";
const SMALL_FILE_MAX: u64 = 64 << 20;

/// Topics with states that cannot be used here.
const STATES: [(&str, &str); 2] =
    [("__transaction_state", "transactions"), ("__share_group_state", "share groups")];

/// What the import will copy.
#[derive(Debug)]
pub struct Plan {
    /// The id of Kafka's cluster, which the new one keeps.
    pub cluster_id: String,
    /// The topics.
    pub topics: Vec<Topic>,
    /// Settings for all brokers, changed at run time.
    pub(crate) broker_configs: BTreeMap<String, String>,
    pub(crate) next_producer_id: i64,
    /// Descriptions of what is not imported.
    pub left_out: Vec<String>,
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
    pub(crate) resolved: TopicConfig,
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
    /// Set by [`Plan::check`], like the fields below.
    pub(crate) log_end: Offset,
    /// The number of its records.
    pub records: u64,
    pub(crate) gaps: Vec<Gap>,
}

/// Offsets missing between the last batch of a segment and the next segment. Kafka's cleaner leaves
/// such gaps. Our logs hold a batch without records there, so that a truncated segment can be told
/// from a compacted one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// Name of the segment's `.log` file.
    pub file: String,
    pub leader_epoch: LeaderEpoch,
    pub first: Offset,
    pub end: Offset,
}

impl Plan {
    /// The partitions of all topics.
    pub fn partitions(&self) -> impl Iterator<Item = &Partition> {
        self.topics.iter().flat_map(|topic| &topic.partitions)
    }

    /// The size of the copy.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.partitions().map(|partition| partition.bytes).sum()
    }

    /// Reads every batch, and fails at the first one that is damaged or in an unsupported format. Calls `done` with the size of each
    /// checked partition. Notes open transactions in `left_out`.
    pub fn check(&mut self, disk: &dyn Disk, done: &dyn Fn(u64)) -> Result<(), ImportError> {
        for topic in &mut self.topics {
            let mut open = 0;
            for partition in &mut topic.partitions {
                open += usize::from(partition.check(disk)?);
                done(partition.bytes);
            }
            if open > 0 {
                self.left_out.push(format!(
                    "topic {}: the outcome of open transactions in {open} partitions; they hold up \
                     readers with read_committed until kafka-transactions.sh aborts them",
                    topic.name
                ));
            }
        }
        Ok(())
    }
}

impl Partition {
    /// Checks every batch of the partition, and fills in `log_end`, `records` and `gaps`. Returns whether a transaction is still open at
    /// the end.
    fn check(&mut self, disk: &dyn Disk) -> Result<bool, ImportError> {
        let mut open = BTreeSet::new();
        let epochs = disk.read(&self.dir.join(names::EPOCHS), SMALL_FILE_MAX);
        let epochs = epochs.ok().and_then(|file| Epochs::decode(&file));
        let mut last_epoch = LeaderEpoch::NONE;
        let mut before: Option<&String> = None;
        for name in &self.files {
            let Some((base, names::LOG)) = names::parse_segment_file(name) else { continue };
            let path = self.dir.join(name);
            if let Some(file) = before.replace(name) {
                if base < self.log_end {
                    return Err(ImportError::Failed(format!(
                        "{} begins before offset {}, where the segment before it ends; nothing was \
                         imported",
                        path.display(),
                        self.log_end
                    )));
                }
                if base > self.log_end {
                    let first = self.log_end;
                    let known = epochs.as_ref().and_then(|epochs| epochs.of(first));
                    let leader_epoch = known.unwrap_or(last_epoch);
                    self.gaps.push(Gap { file: file.clone(), leader_epoch, first, end: base });
                }
            }

            self.log_end = base;
            let entries: Dump = log::dump::open(disk, &path)
                .map_err(|error| ImportError::Failed(error.to_string()))?;
            for entry in entries {
                match entry {
                    Entry::Batch(batch) if batch.crc_is_valid => {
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
                            open.remove(&header.producer_id);
                        } else {
                            self.records += u64::try_from(header.record_count).unwrap_or(0);
                            open.extend(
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
        Ok(!open.is_empty())
    }
}

/// Reads Kafka's metadata, and finds each of its partitions in the log directories `from`. Fails if a partition is missing, or if the
/// directories are of different clusters.
pub fn plan(
    disk: &dyn Disk,
    from: &[PathBuf],
    metadata: Option<&Path>,
) -> Result<Plan, ImportError> {
    let mut cluster_id = None;
    let mut log_starts = BTreeMap::new();
    for dir in from {
        let found = check_dir(disk, dir)?;
        if cluster_id.get_or_insert(found.clone()) != &found {
            return Err(ImportError::Usage(format!(
                "{} belongs to another cluster, {found}",
                dir.display()
            )));
        }
        log_starts.extend(read_log_starts(disk, dir));
    }

    let dirs = metadata.into_iter().chain(from.iter().map(PathBuf::as_path));
    let metadata = dirs.map(|dir| dir.join(kraft::DIRECTORY)).find(|dir| disk.exists(dir));
    let Some(metadata) = metadata else {
        return Err(ImportError::NotFound(format!(
            "none of the directories holds {}; give the broker's metadata.log.dir with --metadata",
            kraft::DIRECTORY
        )));
    };

    let kraft = kraft::read(disk, &metadata)?;
    let mut plan = Plan {
        cluster_id: cluster_id.unwrap_or_default(),
        topics: Vec::new(),
        broker_configs: BTreeMap::new(),
        next_producer_id: kraft.next_producer_id,
        left_out: Vec::new(),
        is_secured: false,
    };

    let mut missing = Vec::new();
    for (id, topic) in &kraft.topics {
        if let Some((name, whose)) = STATES.iter().find(|(name, _)| *name == topic.name) {
            plan.left_out.push(format!("the states of {whose} in topic {name}"));
            continue;
        }

        let mut partitions = Vec::new();
        for (number, leader_epoch) in &topic.partitions {
            let name = names::partition_dir(&topic.name, *number);
            match from.iter().map(|dir| dir.join(&name)).find(|dir| disk.exists(dir)) {
                Some(dir) => {
                    let log_start = log_starts.get(&(topic.name.clone(), *number));
                    let log_start = log_start.copied().unwrap_or(Offset::ZERO);
                    partitions.push(partition(disk, dir, *id, *leader_epoch, log_start)?);
                }
                None => missing.push(name),
            }
        }

        let configs = kraft.topic_configs.get(&topic.name);
        let (configs, resolved) = topic_configs(&topic.name, configs, &mut plan.left_out);
        plan.topics.push(Topic {
            id: *id,
            name: topic.name.clone(),
            configs,
            resolved,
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

    plan.topics.sort_by(|left, right| left.name.cmp(&right.name));
    plan_other_metadata(&kraft, &mut plan);
    Ok(plan)
}

/// Checks that `dir` is a log directory of a Kafka broker that has shut down cleanly. Returns its cluster id.
fn check_dir(disk: &dyn Disk, dir: &Path) -> Result<String, ImportError> {
    let shown = dir.display();
    let Ok(meta) = disk.read(&dir.join(META), SMALL_FILE_MAX) else {
        return Err(ImportError::NotFound(format!(
            "{shown} has no {META}: it is not a directory of a Kafka broker's log.dirs"
        )));
    };

    let meta = String::from_utf8_lossy(&meta).into_owned();
    let value = |key: &str| meta.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    if value("walser.version").is_some() {
        return Err(ImportError::Usage(format!(
            "{shown} is already a data directory of walser: 'walser start --data-dir {shown}'"
        )));
    }

    let Some(cluster) = value("cluster.id") else {
        return Err(ImportError::Failed(format!("{shown}/{META} names no cluster.id")));
    };

    if !disk.exists(&dir.join(CLEAN)) {
        return Err(ImportError::Failed(format!(
            "{shown} is in use, or the broker crashed: it contains no {CLEAN}. Stop the broker \
             with SIGTERM and wait for its end; after a crash, start it once more before that"
        )));
    }
    Ok(cluster.trim().to_owned())
}

/// Lists the files to copy from the directory of one partition. Fails unless the directory belongs to the topic with the id `topic`.
fn partition(
    disk: &dyn Disk,
    dir: PathBuf,
    topic: Uuid,
    leader_epoch: i32,
    log_start: Offset,
) -> Result<Partition, ImportError> {
    let metadata_file = disk.read(&dir.join(names::PARTITION_METADATA), SMALL_FILE_MAX)?;
    let metadata_file = String::from_utf8_lossy(&metadata_file).into_owned();
    let id = metadata_file.lines().find_map(|line| line.strip_prefix("topic_id:"));
    if id.and_then(|id| names::parse_id(id.trim())) != Some(topic) {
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
            Some((_, kind)) => {
                [names::LOG, names::INDEX, names::TIME_INDEX, names::TXN_INDEX, names::SNAPSHOT]
                    .contains(&kind)
            }
            None => [names::EPOCHS, names::PARTITION_METADATA].contains(&entry.name.as_str()),
        };
        if is_needed {
            bytes += disk.open(&dir.join(&entry.name), OpenMode::Read)?.len()?;
            files.push(entry.name);
        }
    }

    // Kafka stores a log start offset only if it lies inside a segment.
    let mut bases = files.iter().filter_map(|name| match names::parse_segment_file(name) {
        Some((base, names::LOG)) => Some(base),
        _ => None,
    });
    let log_start = log_start.max(bases.next().unwrap_or(Offset::ZERO));
    let log_end = log_start;
    let records = 0;
    let gaps = Vec::new();
    Ok(Partition { dir, leader_epoch, files, bytes, log_start, log_end, records, gaps })
}

/// Reads Kafka's `log-start-offset-checkpoint`: a version, a count, then topic, partition and
/// offset.
fn read_log_starts(disk: &dyn Disk, dir: &Path) -> BTreeMap<(String, i32), Offset> {
    let bytes = disk.read(&dir.join(LOG_STARTS), SMALL_FILE_MAX).unwrap_or_default();
    let entry = |line: &str| {
        let mut words = line.split(' ');
        let topic = words.next()?.to_owned();
        Some(((topic, words.next()?.parse().ok()?), Offset(words.next()?.parse().ok()?)))
    };
    String::from_utf8_lossy(&bytes).lines().skip(2).filter_map(entry).collect()
}

/// Returns those settings of a topic that Walser supports on one node, as text and typed. Adds a description of each other one to
/// `left_out`.
fn topic_configs(
    topic: &str,
    configs: Option<&BTreeMap<String, String>>,
    left_out: &mut Vec<String>,
) -> (BTreeMap<String, String>, TopicConfig) {
    let broker = BrokerConfig::default();
    let mut kept = BTreeMap::new();
    for (key, value) in configs.into_iter().flatten() {
        let needs_replicas = key == "min.insync.replicas" && value != "1";
        let checked = validate_topic_override(key, value).ok().filter(|_| !needs_replicas);
        let is_kept = checked.is_some_and(|checked| {
            let before = kept.insert(key.clone(), checked);
            let is_consistent = TopicConfig::resolve(&broker, &kept).is_ok();
            if !is_consistent {
                match before {
                    Some(before) => kept.insert(key.clone(), before),
                    None => kept.remove(key),
                };
            }
            is_consistent
        });
        if !is_kept {
            left_out.push(format!("topic {topic}: {key}={value}"));
        }
    }

    let resolved =
        TopicConfig::resolve(&broker, &kept).unwrap_or_else(|_| broker.topic_defaults.clone());
    (kept, resolved)
}

/// Copies the supported settings for all brokers into `plan`. Lists the other broker settings, and the kinds of metadata that are not
/// imported, in `plan.left_out`.
fn plan_other_metadata(kraft: &Kraft, plan: &mut Plan) {
    for (node, configs) in &kraft.broker_configs {
        for (key, value) in configs {
            let needs_replicas = key == "min.insync.replicas" && value != "1";
            match validate_broker_override(key, value) {
                Ok(value) if node.is_empty() && !needs_replicas => {
                    plan.broker_configs.insert(key.clone(), value);
                }
                _ => {
                    let whose = if node.is_empty() { "all brokers" } else { node.as_str() };
                    plan.left_out.push(format!("setting of {whose}: {key}={value}"));
                }
            }
        }
    }
    for (what, count) in kraft.others.iter().filter(|(_, count)| **count > 0) {
        plan.left_out.push(format!("{count} {what}"));
        plan.is_secured |= [super::kraft::ACLS, super::kraft::SCRAM].contains(what);
    }
}
