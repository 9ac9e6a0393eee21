//! The topology of a Kafka Streams application, and the partition counts that follow from it.
//!
//! A subtopology has as many tasks as its largest input has partitions. Its changelogs get that many
//! partitions. So do the repartition topics that it writes, unless the application or a join sets their
//! size.

use super::cluster::Topics;
use super::refused::Refused;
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
pub(super) type Sizes = BTreeMap<Arc<str>, i32>;

/// A topology, applied to the topics of the cluster.
#[derive(Debug, Default, PartialEq)]
pub(super) struct Layout {
    pub(super) sizes: Sizes,
    /// Why no task can run.
    pub(super) obstacle: Option<(Status, String)>,
    /// The internal topics to create.
    pub(super) missing: Vec<InternalTopic>,
}

impl Subtopology {
    pub(super) fn inputs(&self) -> impl Iterator<Item = &Arc<str>> {
        self.sources.iter().chain(self.repartition_sources.iter().map(|topic| &topic.name))
    }

    pub(super) fn task_count(&self, sizes: &Sizes) -> i32 {
        self.inputs().filter_map(|name| sizes.get(name)).copied().max().unwrap_or(0)
    }

    /// Gives joined repartition topics the size of their partners.
    fn align(&self, join: &Copartition, sizes: &mut Sizes) -> Result<(), String> {
        let internal = pick(&self.repartition_sources, &join.repartition_sources).flatten();
        let (sized, unsized_topics): (Vec<_>, Vec<_>) =
            internal.partition(|topic| topic.partitions > 0);
        let fixed =
            pick(&self.sources, &join.sources).flatten().chain(sized.iter().map(|t| &t.name));
        let fixed: Vec<(&Arc<str>, i32)> =
            fixed.filter_map(|n| Some((n, *sizes.get(n)?))).collect();
        let size = fixed.first().map(|&(_, size)| size);
        if fixed.iter().any(|&(_, other)| Some(other) != size) {
            let topics = listed(fixed.iter().map(|(name, size)| format!("{name} has {size}")));
            return Err(format!("joined topics need the same number of partitions: {topics}"));
        }
        if let Some(size) =
            size.or(unsized_topics.iter().filter_map(|t| sizes.get(&t.name)).copied().max())
        {
            sizes.extend(unsized_topics.iter().map(|topic| (Arc::clone(&topic.name), size)));
        }
        Ok(())
    }
}

impl Topology {
    /// Every topic that it names.
    pub fn topic_names(&self) -> impl Iterator<Item = &Arc<str>> {
        let sinks = self.subtopologies.iter().flat_map(|sub| &sub.repartition_sinks);
        self.sources().chain(sinks).chain(self.internal().map(|topic| &topic.name))
    }

    fn sources(&self) -> impl Iterator<Item = &Arc<str>> {
        self.subtopologies.iter().flat_map(|sub| &sub.sources)
    }

    fn internal(&self) -> impl Iterator<Item = &InternalTopic> {
        self.subtopologies.iter().flat_map(|s| s.repartition_sources.iter().chain(&s.changelogs))
    }

    /// Refuses a topology that reads topics by pattern, is too large, or contradicts itself.
    pub(super) fn validate(&self) -> Result<(), Refused> {
        let invalid = |message: String| Err(GroupError::StreamsInvalidTopology.because(message));
        if self.subtopologies.iter().any(|sub| !sub.source_regexes.is_empty()) {
            let message =
                "a streams group cannot read topics by pattern; use group.protocol=classic";
            return Err(GroupError::InvalidRequest.because(message));
        }

        if self.topic_names().count() > limits::TOPOLOGY_TOPICS_MAX {
            return invalid(format!(
                "the topology has over {} topics",
                limits::TOPOLOGY_TOPICS_MAX
            ));
        }

        let sizes = self.propagate(self.sources().map(|name| (Arc::clone(name), 1)).collect());
        let mut ids = BTreeSet::new();
        for sub in &self.subtopologies {
            let is_dangling = |join: &Copartition| {
                pick(&sub.sources, &join.sources).any(|topic| topic.is_none())
                    || pick(&sub.repartition_sources, &join.repartition_sources)
                        .any(|t| t.is_none())
            };
            let fault = if !ids.insert(&sub.id) || sub.id.len() > limits::ID_BYTES_MAX {
                "has an id that is too long or not unique"
            } else if sub.inputs().next().is_none() {
                "reads no topic"
            } else if sub.inputs().any(|name| !sizes.contains_key(name)) {
                "reads a repartition topic that no source topic feeds"
            } else if sub.changelogs.iter().any(|topic| topic.partitions != 0) {
                "sets the number of partitions of a changelog"
            } else if sub.copartitions.iter().any(is_dangling) {
                "joins a topic that it does not read"
            } else {
                continue;
            };
            return invalid(format!("subtopology {:.100} {fault}", sub.id));
        }
        Ok(())
    }

    /// The subtopologies that read each topic, by position.
    pub(super) fn readers(&self) -> BTreeMap<Arc<str>, Vec<usize>> {
        let mut readers: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for (index, sub) in self.subtopologies.iter().enumerate() {
            sub.inputs().for_each(|name| readers.entry(Arc::clone(name)).or_default().push(index));
        }
        readers
    }

    /// Adds the repartition topics to the sizes of the sources. Larger sizes spread first, so each
    /// subtopology is visited once.
    fn propagate(&self, mut sizes: Sizes) -> Sizes {
        let set = self.internal().filter(|topic| topic.partitions > 0);
        sizes.extend(set.map(|topic| (Arc::clone(&topic.name), topic.partitions)));
        let mut open: BTreeSet<_> =
            sizes.iter().map(|(name, &size)| (size, name.clone())).collect();
        let readers = self.readers();

        let mut visited = BTreeSet::new();
        while let Some((size, name)) = open.pop_last() {
            let reached = readers.get(&name).into_iter().flatten().filter(|&&s| visited.insert(s));
            for sink in reached.flat_map(|&sub| &self.subtopologies[sub].repartition_sinks) {
                if !sizes.contains_key(sink) {
                    sizes.insert(Arc::clone(sink), size);
                    open.insert((size, Arc::clone(sink)));
                }
            }
        }
        sizes
    }

    /// Applies the topology to the cluster's topics. If no task can run, the layout says why.
    pub(super) fn layout(&self, topics: &dyn Topics) -> Layout {
        let blocked =
            |status, detail| Layout { obstacle: Some((status, detail)), ..Layout::default() };
        let absent: BTreeSet<_> = self.sources().filter(|n| topics.shape(n).is_none()).collect();
        if !absent.is_empty() {
            let detail = format!("these source topics do not exist: {}", listed(absent.iter()));
            return blocked(Status::MissingSourceTopics, detail);
        }
        self.fit(topics)
            .unwrap_or_else(|detail| blocked(Status::IncorrectlyPartitionedTopics, detail))
    }

    /// Computes the partition counts of all topics, and finds the internal topics that are missing. The source topics must exist.
    /// Fails with a message if a topic has the wrong number of partitions, or if there are too many tasks.
    fn fit(&self, topics: &dyn Topics) -> Result<Layout, String> {
        let actual = |name: &str| topics.shape(name).map(|shape| shape.partitions);
        let sources = self.sources().filter_map(|name| Some((Arc::clone(name), actual(name)?)));
        let mut sizes = self.propagate(sources.collect());
        for sub in &self.subtopologies {
            sub.copartitions.iter().try_for_each(|join| sub.align(join, &mut sizes))?;
        }

        let mut tasks = 0;
        for sub in &self.subtopologies {
            let count = sub.task_count(&sizes);
            tasks += (0..count).len();
            for changelog in &sub.changelogs {
                let size = sizes.entry(Arc::clone(&changelog.name)).or_default();
                *size = count.max(*size);
            }
        }

        if tasks > limits::TASKS_MAX {
            return Err(format!(
                "the topology has {tasks} tasks; the limit is {}",
                limits::TASKS_MAX
            ));
        }

        let mut missing = BTreeMap::new();
        for topic in self.internal() {
            let name = &topic.name;
            let partitions = sizes.get(&topic.name).copied().unwrap_or(0);
            match actual(name) {
                Some(size) if size == partitions => {}
                Some(size) => {
                    return Err(format!(
                        "topic {name} has {size} partitions and needs {partitions}"
                    ));
                }
                None => missing.extend([(name, InternalTopic { partitions, ..topic.clone() })]),
            }
        }

        let obstacle = (!missing.is_empty()).then(|| {
            let detail =
                format!("these internal topics do not exist yet: {}", listed(missing.keys()));
            (Status::MissingInternalTopics, detail)
        });
        Ok(Layout { sizes, obstacle, missing: missing.into_values().collect() })
    }
}

fn pick<'a, T>(items: &'a [T], indexes: &[i16]) -> impl Iterator<Item = Option<&'a T>> {
    indexes.iter().map(|&index| items.get(usize::try_from(index).ok()?))
}

/// The first few items, for a message.
fn listed(mut items: impl Iterator<Item = impl ToString>) -> String {
    let mut shown: Vec<String> = items.by_ref().take(10).map(|item| item.to_string()).collect();
    shown.extend(items.next().map(|_| "and more".to_owned()));
    shown.join(", ")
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
