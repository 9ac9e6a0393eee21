//! The topology of a Kafka Streams application, and the partition counts that follow from it.
//!
//! A subtopology has as many tasks as its largest input has partitions. Its changelogs get that
//! many partitions. So do the repartition topics that it writes, unless the application or a join
//! sets their size.

use super::cluster::Topics;
use super::error::DetailedGroupError;
use crate::error::GroupError;
use crate::limits;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The topics that an application reads and writes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Topology {
    /// The version of the topology.
    pub epoch: i32,
    /// Its parts.
    pub subtopologies: Vec<Subtopology>,
}

/// A part of a topology that has its own tasks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Subtopology {
    /// Its id.
    pub id: Arc<str>,
    /// The user's topics that it reads.
    pub sources: Vec<Arc<str>>,
    /// Regular expressions for more sources. They are refused, as in Kafka.
    pub source_regexes: Vec<Arc<str>>,
    /// The changelogs of its state stores.
    pub changelogs: Vec<InternalTopic>,
    /// The repartition topics that it writes.
    pub repartition_sinks: Vec<Arc<str>>,
    /// The repartition topics that it reads.
    pub repartition_sources: Vec<InternalTopic>,
    /// The inputs that it joins.
    pub copartitions: Vec<Copartition>,
}

/// A topic that the broker creates for an application.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InternalTopic {
    /// Its name.
    pub name: Arc<str>,
    /// The number of partitions; 0 if the topology decides.
    pub partitions: i32,
    /// The number of replicas; 0 or less for the broker's default.
    pub replication_factor: i16,
    /// Its settings.
    pub configs: BTreeMap<Arc<str>, Arc<str>>,
}

/// Inputs that need the same number of partitions, as indexes into the lists of their subtopology.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Copartition {
    /// Indexes into `sources`.
    pub sources: Vec<i16>,
    /// Indexes into `source_regexes`.
    pub source_regexes: Vec<i16>,
    /// Indexes into `repartition_sources`.
    pub repartition_sources: Vec<i16>,
}

/// The number of partitions of each topic.
pub(super) type PartitionCounts = BTreeMap<Arc<str>, i32>;

/// A topology, applied to the topics of the cluster.
#[derive(Debug, Default, PartialEq)]
pub(super) struct TopologyLayout {
    pub(super) partition_counts: PartitionCounts,
    /// Why no task can run.
    pub(super) blocking_status: Option<(Status, String)>,
    /// The internal topics to create.
    pub(super) missing_topics: Vec<InternalTopic>,
}

impl Subtopology {
    pub(super) fn inputs(&self) -> impl Iterator<Item = &Arc<str>> {
        self.sources
            .iter()
            .chain(self.repartition_sources.iter().map(|topic| &topic.name))
    }

    pub(super) fn task_count(&self, partition_counts: &PartitionCounts) -> i32 {
        self.inputs()
            .filter_map(|name| partition_counts.get(name))
            .copied()
            .max()
            .unwrap_or(0)
    }

    /// Gives the repartition topics of a join the partition count of the topics that they are
    /// joined with. Only topics without a configured count are changed; if all are such, they get
    /// their largest count. Fails with a message if fixed counts differ.
    fn align_copartitioned(
        &self,
        join: &Copartition,
        partition_counts: &mut PartitionCounts,
    ) -> Result<(), String> {
        let internal =
            select_by_index(&self.repartition_sources, &join.repartition_sources).flatten();
        let (configured, unconfigured): (Vec<_>, Vec<_>) =
            internal.partition(|topic| topic.partitions > 0);
        let fixed = select_by_index(&self.sources, &join.sources)
            .flatten()
            .chain(configured.iter().map(|topic| &topic.name));
        let fixed: Vec<(&Arc<str>, i32)> = fixed
            .filter_map(|topic_name| Some((topic_name, *partition_counts.get(topic_name)?)))
            .collect();
        let size = fixed.first().map(|&(_, size)| size);
        if fixed.iter().any(|&(_, other)| Some(other) != size) {
            let topics = join_first_items(
                fixed
                    .iter()
                    .map(|(name, size)| format!("{name} has {size}")),
            );
            return Err(format!(
                "joined topics need the same number of partitions: {topics}"
            ));
        }
        if let Some(size) = size.or(unconfigured
            .iter()
            .filter_map(|topic| partition_counts.get(&topic.name))
            .copied()
            .max())
        {
            partition_counts.extend(
                unconfigured
                    .iter()
                    .map(|topic| (Arc::clone(&topic.name), size)),
            );
        }
        Ok(())
    }
}

impl Topology {
    /// Every topic that it names.
    pub fn topic_names(&self) -> impl Iterator<Item = &Arc<str>> {
        let sinks = self
            .subtopologies
            .iter()
            .flat_map(|sub| &sub.repartition_sinks);
        self.source_topics()
            .chain(sinks)
            .chain(self.internal_topics().map(|topic| &topic.name))
    }

    fn source_topics(&self) -> impl Iterator<Item = &Arc<str>> {
        self.subtopologies.iter().flat_map(|sub| &sub.sources)
    }

    fn internal_topics(&self) -> impl Iterator<Item = &InternalTopic> {
        self.subtopologies.iter().flat_map(|subtopology| {
            subtopology
                .repartition_sources
                .iter()
                .chain(&subtopology.changelogs)
        })
    }

    /// Rejects a topology that reads topics by pattern, is too large, or contradicts itself.
    pub(super) fn validate(&self) -> Result<(), DetailedGroupError> {
        let invalid =
            |message: String| Err(GroupError::StreamsInvalidTopology.with_message(message));
        if self
            .subtopologies
            .iter()
            .any(|subtopology| !subtopology.source_regexes.is_empty())
        {
            let message =
                "a streams group cannot read topics by pattern; use group.protocol=classic";
            return Err(GroupError::InvalidRequest.with_message(message));
        }

        if self.topic_names().count() > limits::TOPOLOGY_TOPICS_MAX {
            return invalid(format!(
                "the topology has over {} topics",
                limits::TOPOLOGY_TOPICS_MAX
            ));
        }

        // Any partition count will do to find the repartition topics that a source topic feeds.
        let partition_counts = self.propagate_partition_counts(
            self.source_topics()
                .map(|name| (Arc::clone(name), 1))
                .collect(),
        );
        let mut ids = BTreeSet::new();
        for subtopology in &self.subtopologies {
            let is_dangling = |join: &Copartition| {
                select_by_index(&subtopology.sources, &join.sources).any(|topic| topic.is_none())
                    || select_by_index(&subtopology.repartition_sources, &join.repartition_sources)
                        .any(|topic| topic.is_none())
            };
            let problem =
                if !ids.insert(&subtopology.id) || subtopology.id.len() > limits::ID_BYTES_MAX {
                    "has an id that is too long or not unique"
                } else if subtopology.inputs().next().is_none() {
                    "reads no topic"
                } else if subtopology
                    .inputs()
                    .any(|name| !partition_counts.contains_key(name))
                {
                    "reads a repartition topic that no source topic feeds"
                } else if subtopology
                    .changelogs
                    .iter()
                    .any(|topic| topic.partitions != 0)
                {
                    "sets the number of partitions of a changelog"
                } else if subtopology.copartitions.iter().any(is_dangling) {
                    "joins a topic that it does not read"
                } else {
                    continue;
                };
            return invalid(format!("subtopology {:.100} {problem}", subtopology.id));
        }
        Ok(())
    }

    /// Maps each input topic to the indexes of the subtopologies that read it.
    pub(super) fn subtopologies_by_topic(&self) -> BTreeMap<Arc<str>, Vec<usize>> {
        let mut readers: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (index, subtopology) in self.subtopologies.iter().enumerate() {
            subtopology
                .inputs()
                .for_each(|name| readers.entry(Arc::clone(name)).or_default().push(index));
        }
        readers
    }

    /// Given the partition counts of the source topics, adds those of the repartition topics.
    /// Unless its count is configured, such a topic gets that of the largest input of the
    /// subtopology that writes it. Larger counts spread first, so each subtopology is visited once.
    fn propagate_partition_counts(&self, mut partition_counts: PartitionCounts) -> PartitionCounts {
        let configured = self.internal_topics().filter(|topic| topic.partitions > 0);
        partition_counts
            .extend(configured.map(|topic| (Arc::clone(&topic.name), topic.partitions)));
        let mut frontier: BTreeSet<_> = partition_counts
            .iter()
            .map(|(name, &count)| (count, name.clone()))
            .collect();
        let readers = self.subtopologies_by_topic();

        let mut visited = BTreeSet::new();
        while let Some((count, name)) = frontier.pop_last() {
            let reached = readers
                .get(&name)
                .into_iter()
                .flatten()
                .filter(|&&index| visited.insert(index));
            for sink in reached.flat_map(|&index| &self.subtopologies[index].repartition_sinks) {
                if !partition_counts.contains_key(sink) {
                    partition_counts.insert(Arc::clone(sink), count);
                    frontier.insert((count, Arc::clone(sink)));
                }
            }
        }
        partition_counts
    }

    /// Applies the topology to the cluster's topics: computes their partition counts, and finds the
    /// missing ones. If no task can run, the layout says why.
    pub(super) fn layout(&self, topics: &dyn Topics) -> TopologyLayout {
        let blocked = |status, detail| TopologyLayout {
            blocking_status: Some((status, detail)),
            ..TopologyLayout::default()
        };
        let missing_sources: BTreeSet<_> = self
            .source_topics()
            .filter(|name| topics.topic_info(name).is_none())
            .collect();
        if !missing_sources.is_empty() {
            let detail = format!(
                "these source topics do not exist: {}",
                join_first_items(missing_sources.iter())
            );
            return blocked(Status::MissingSourceTopics, detail);
        }
        self.compute_layout(topics)
            .unwrap_or_else(|detail| blocked(Status::IncorrectlyPartitionedTopics, detail))
    }

    /// Computes the partition counts of all topics, and finds the internal topics that are missing.
    /// The source topics must exist. Fails with a message if a topic has the wrong number of
    /// partitions, or if there are too many tasks.
    fn compute_layout(&self, topics: &dyn Topics) -> Result<TopologyLayout, String> {
        let actual_count = |name: &str| topics.topic_info(name).map(|info| info.partitions);
        let sources = self
            .source_topics()
            .filter_map(|name| Some((Arc::clone(name), actual_count(name)?)));
        let mut partition_counts = self.propagate_partition_counts(sources.collect());
        for subtopology in &self.subtopologies {
            subtopology.copartitions.iter().try_for_each(|join| {
                subtopology.align_copartitioned(join, &mut partition_counts)
            })?;
        }

        let mut task_total = 0;
        for subtopology in &self.subtopologies {
            let count = subtopology.task_count(&partition_counts);
            task_total += (0..count).len();
            for changelog in &subtopology.changelogs {
                let size = partition_counts
                    .entry(Arc::clone(&changelog.name))
                    .or_default();
                *size = count.max(*size);
            }
        }

        if task_total > limits::TASKS_MAX {
            return Err(format!(
                "the topology has {task_total} tasks; the limit is {}",
                limits::TASKS_MAX
            ));
        }

        let mut missing = BTreeMap::new();
        for topic in self.internal_topics() {
            let name = &topic.name;
            let partitions = partition_counts.get(&topic.name).copied().unwrap_or(0);
            match actual_count(name) {
                Some(size) if size == partitions => {}
                Some(size) => {
                    return Err(format!(
                        "topic {name} has {size} partitions and needs {partitions}"
                    ));
                }
                None => missing.extend([(
                    name,
                    InternalTopic {
                        partitions,
                        ..topic.clone()
                    },
                )]),
            }
        }

        let obstacle = (!missing.is_empty()).then(|| {
            let detail = format!(
                "these internal topics do not exist yet: {}",
                join_first_items(missing.keys())
            );
            (Status::MissingInternalTopics, detail)
        });
        Ok(TopologyLayout {
            partition_counts,
            blocking_status: obstacle,
            missing_topics: missing.into_values().collect(),
        })
    }
}

fn select_by_index<'a, T>(items: &'a [T], indexes: &[i16]) -> impl Iterator<Item = Option<&'a T>> {
    indexes
        .iter()
        .map(|&index| items.get(usize::try_from(index).ok()?))
}

/// The first few items, for a message.
fn join_first_items(mut items: impl Iterator<Item = impl ToString>) -> String {
    let mut texts: Vec<String> = items
        .by_ref()
        .take(10)
        .map(|item| item.to_string())
        .collect();
    texts.extend(items.next().map(|_| "and more".to_owned()));
    texts.join(", ")
}

/// A condition that members are told about. The numbers are those of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Status {
    /// The member has an older topology than the group.
    StaleTopology = 0,
    /// A source topic does not exist.
    MissingSourceTopics = 1,
    /// A topic has the wrong number of partitions.
    IncorrectlyPartitionedTopics = 2,
    /// An internal topic does not exist yet.
    MissingInternalTopics = 3,
    /// A member has asked all members to shut down.
    ShutdownApplication = 4,
    /// The assignor waits for more members.
    AssignmentDelayed = 5,
}
