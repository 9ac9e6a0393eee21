//! The state that only a streams group has: its topology, its status, and the endpoints for
//! interactive queries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::assignors::Tasks;
use super::member::{AssignmentUnit, ManagedMember, MemberProfile, TaskOffsets, UnitSource};
use super::messages::EndpointPartitions;
use super::topology::{Status, Subtopology, Topology, TopologyLayout};
use crate::limits;

/// The state of a Kafka Streams application. Only `topology` and `is_ready` are stored in records.
#[derive(Debug, Default)]
pub(super) struct StreamsApplication {
    /// Its subtopologies are sorted by id.
    pub(super) topology: Topology,
    /// See [`Topology::subtopologies_by_topic`].
    pub(super) subtopologies_by_topic: BTreeMap<Arc<str>, Vec<usize>>,
    /// All topics exist and have the right size.
    pub(super) is_ready: bool,
    /// The member that asked the whole application to shut down.
    pub(super) shutdown_requested_by: Option<Arc<str>>,
    pub(super) layout: TopologyLayout,
    /// The version of the topics that `layout` is for.
    pub(super) layout_version: Option<u64>,
    /// The driver is not asked to create missing internal topics before this time.
    pub(super) next_topic_creation: Duration,
    pub(super) endpoints_epoch: i32,
    /// Computed when the first member needs them.
    pub(super) endpoints: Option<Arc<[EndpointPartitions]>>,
}

impl StreamsApplication {
    pub(super) fn set_topology(&mut self, topology: Topology) {
        self.topology = sort_subtopologies(topology);
        self.subtopologies_by_topic = self.topology.subtopologies_by_topic();
        self.layout_version = None;
    }

    fn subtopology(&self, source: &UnitSource) -> Option<&Subtopology> {
        let subtopologies = &self.topology.subtopologies;
        let id = source.subtopology()?;
        subtopologies.get(
            subtopologies
                .binary_search_by_key(&id, |subtopology| &subtopology.id)
                .ok()?,
        )
    }

    /// Whether the group will become ready without the user's help, because it lacks only internal
    /// topics. `None` if nothing blocks it.
    pub(super) fn will_be_ready(&self) -> Option<bool> {
        self.layout
            .blocking_status
            .as_ref()
            .map(|(status, _)| *status == Status::MissingInternalTopics)
    }

    /// The subtopologies to assign, each with its number of tasks. Those with a changelog are
    /// stateful. There are none while the group lacks topics.
    pub(super) fn tasks_to_assign(&self) -> Tasks {
        let mut tasks = Tasks::default();
        if !self.is_ready {
            return tasks;
        }

        for subtopology in &self.topology.subtopologies {
            let list = if subtopology.changelogs.is_empty() {
                &mut tasks.stateless
            } else {
                &mut tasks.stateful
            };
            list.push((
                UnitSource::Active(Arc::clone(&subtopology.id)),
                subtopology.task_count(&self.layout.partition_counts),
            ));
        }
        tasks
    }

    /// Invalidates the cached endpoints if the member with this profile has one. Call it when the
    /// member or its tasks have changed.
    pub(super) fn invalidate_endpoints_of(&mut self, profile: &MemberProfile) {
        if profile.process.endpoint.is_some() {
            self.bump_endpoints_epoch();
        }
    }

    pub(super) fn bump_endpoints_epoch(&mut self) {
        self.endpoints_epoch = self.endpoints_epoch.checked_add(1).unwrap_or(0);
        self.endpoints = None;
    }

    /// The member's endpoint for interactive queries, with the input partitions of its active and
    /// standby tasks. `None` if it has no endpoint.
    pub(super) fn endpoint_partitions(&self, member: &ManagedMember) -> Option<EndpointPartitions> {
        let endpoint = member.profile.process.endpoint.clone()?;
        let mut active = Vec::new();
        let mut standby = Vec::new();
        for (source, tasks) in AssignmentUnit::group_by_source(member.current.assigned.keys()) {
            let list = if matches!(source, UnitSource::Active(_)) {
                &mut active
            } else {
                &mut standby
            };
            for topic in self
                .subtopology(source)
                .into_iter()
                .flat_map(Subtopology::inputs)
            {
                let partition_count = self
                    .layout
                    .partition_counts
                    .get(topic)
                    .copied()
                    .unwrap_or(0);
                // An input topic may have fewer partitions than the subtopology has tasks.
                let partitions: Vec<i32> = tasks
                    .iter()
                    .copied()
                    .filter(|&partition| partition < partition_count)
                    .collect();
                list.extend((!partitions.is_empty()).then(|| (Arc::clone(topic), partitions)));
            }
        }
        Some(EndpointPartitions {
            endpoint,
            active,
            standby,
        })
    }

    /// Filters the changelog offsets that a Kafka Streams member has reported for its tasks. Drops
    /// those of unknown subtopologies. Keeps at most an equal part of the group's limit, which
    /// `member_count` members share.
    ///
    /// To save memory, the result shares its subtopology ids with the topology.
    pub(super) fn filter_task_offsets(
        &self,
        offsets: &TaskOffsets,
        member_count: usize,
    ) -> TaskOffsets {
        let known_task_offsets = offsets.iter().filter_map(|(task, offset)| {
            let source = UnitSource::Active(Arc::clone(&self.subtopology(&task.source)?.id));
            Some((
                AssignmentUnit {
                    source,
                    partition: task.partition,
                },
                *offset,
            ))
        });
        known_task_offsets
            .take(limits::TASK_OFFSETS_PER_GROUP / member_count.max(1))
            .collect()
    }
}

pub(super) fn sort_subtopologies(mut topology: Topology) -> Topology {
    topology.subtopologies.sort_by(|a, b| a.id.cmp(&b.id));
    topology
}
