//! What a streams group has besides its members: the topology, its status, and the endpoints for queries.

use super::assignors::Tasks;
use super::member::Member;
use super::schema::{self, Part};
use super::topology::Layout;
use super::{
    Endpoint, Heartbeat, InternalTopic, Kind, ManagedGroup, Profile, Refused, Source, Subtopology,
    TaskOffsets, Topology, Unit, View,
};
use crate::error::GroupError;
use crate::group::Turn;
use crate::limits;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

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

/// The part of a heartbeat's reply that only streams groups have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsReply {
    /// The conditions that apply, each with a message.
    pub statuses: Vec<(Status, String)>,
    /// The epoch of the endpoints.
    pub endpoints_epoch: i32,
    /// One entry for each member with an endpoint; `None` if the member knows them.
    pub endpoints: Option<Arc<[EndpointPartitions]>>,
    /// The topics that the driver has to create.
    pub topics_to_create: Vec<InternalTopic>,
}

/// The input partitions whose state a member has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndpointPartitions {
    /// Where the member answers queries.
    pub endpoint: Endpoint,
    /// The partitions of its active tasks, by topic.
    pub active: Vec<(Arc<str>, Vec<i32>)>,
    /// The partitions of its standby tasks, by topic.
    pub standby: Vec<(Arc<str>, Vec<i32>)>,
}

/// Only `topology` and `is_ready` are in records.
#[derive(Debug, Default)]
pub(super) struct Application {
    /// Its subtopologies are sorted by id.
    pub(super) topology: Topology,
    /// See [`Topology::readers`].
    pub(super) readers: BTreeMap<Arc<str>, Vec<usize>>,
    /// All topics exist and have the right size.
    pub(super) is_ready: bool,
    pub(super) shutdown_by: Option<Arc<str>>,
    layout: Layout,
    /// The version of the topics that `layout` is for.
    layout_version: Option<u64>,
    create_after: Duration,
    endpoints_epoch: i32,
    /// Computed when the first member needs them.
    endpoints: Option<Arc<[EndpointPartitions]>>,
}

impl Application {
    pub(super) fn set_topology(&mut self, topology: Topology) {
        self.topology = sorted(topology);
        self.readers = self.topology.readers();
        self.layout_version = None;
    }

    fn subtopology(&self, source: &Source) -> Option<&Subtopology> {
        let (all, id) = (&self.topology.subtopologies, source.subtopology()?);
        all.get(all.binary_search_by_key(&id, |sub| &sub.id).ok()?)
    }

    /// Whether the group's obstacle goes away without the user's help; `None` if it has none.
    pub(super) fn will_be_ready(&self) -> Option<bool> {
        self.layout.obstacle.as_ref().map(|(status, _)| *status == Status::MissingInternalTopics)
    }

    pub(super) fn tasks(&self) -> Tasks {
        let mut tasks = Tasks::default();
        for sub in self.topology.subtopologies.iter().filter(|_| self.is_ready) {
            let list =
                if sub.changelogs.is_empty() { &mut tasks.stateless } else { &mut tasks.stateful };
            list.push((Source::Active(Arc::clone(&sub.id)), sub.task_count(&self.layout.sizes)));
        }
        tasks
    }

    /// The member with this profile has changed, or its tasks have.
    pub(super) fn outdate_endpoints(&mut self, profile: &Profile) {
        if profile.process.endpoint.is_some() {
            self.next_endpoints_epoch();
        }
    }

    fn next_endpoints_epoch(&mut self) {
        self.endpoints_epoch = self.endpoints_epoch.checked_add(1).unwrap_or(0);
        self.endpoints = None;
    }

    fn partitions_of(&self, member: &Member) -> Option<EndpointPartitions> {
        let endpoint = member.profile.process.endpoint.clone()?;
        let (mut active, mut standby) = (Vec::new(), Vec::new());
        for (source, tasks) in Unit::by_source(member.progress.assigned.keys()) {
            let list = if matches!(source, Source::Active(_)) { &mut active } else { &mut standby };
            for topic in self.subtopology(source).into_iter().flat_map(Subtopology::inputs) {
                let size = self.layout.sizes.get(topic).copied().unwrap_or(0);
                let partitions: Vec<i32> = tasks.iter().copied().filter(|&p| p < size).collect();
                list.extend((!partitions.is_empty()).then(|| (Arc::clone(topic), partitions)));
            }
        }
        Some(EndpointPartitions { endpoint, active, standby })
    }

    /// Drops the offsets of unknown subtopologies. The others share their id with the topology.
    fn known_offsets(&self, offsets: &TaskOffsets, members: usize) -> TaskOffsets {
        let known = offsets.iter().filter_map(|(task, offset)| {
            let source = Source::Active(Arc::clone(&self.subtopology(&task.source)?.id));
            Some((Unit { source, partition: task.partition }, *offset))
        });
        known.take(limits::TASK_OFFSETS_PER_GROUP / members.max(1)).collect()
    }
}

fn sorted(mut topology: Topology) -> Topology {
    topology.subtopologies.sort_by(|a, b| a.id.cmp(&b.id));
    topology
}

impl ManagedGroup {
    /// Compares the topology of a joining member with the group's. The first member sets it.
    pub(super) fn adopt_topology(
        &mut self,
        turn: &mut Turn<'_>,
        topology: &Topology,
    ) -> Result<(), Refused> {
        let topology = sorted(topology.clone());
        let is_stale = topology.epoch < self.streams.topology.epoch && !self.is_empty();
        if is_stale || topology == self.streams.topology {
            return Ok(());
        }
        if !self.is_empty() {
            let message = "the group runs another topology; stop all its members to change that";
            return Err(GroupError::InvalidRequest.because(message));
        }
        let value = schema::encode_topology(&topology);
        schema::check_size(turn.config, "the topology", value.len())?;
        turn.record(self.record(Part::Topics, "", Some(value)));
        self.streams.set_topology(topology);
        Ok(())
    }

    /// Applies the topology to the topics, if they have changed.
    pub(super) fn follow_topology(&mut self, turn: &mut Turn<'_>, view: &View) {
        let (streams, version) = (&mut self.streams, view.topics.version());
        if self.kind != Kind::Streams || streams.layout_version.replace(version) == Some(version) {
            return;
        }
        let layout = streams.topology.layout(&*view.topics);
        if layout != streams.layout {
            streams.layout = layout;
            streams.next_endpoints_epoch();
        }
        if streams.is_ready != streams.layout.obstacle.is_none() {
            streams.is_ready = !streams.is_ready;
            self.raise_epoch(turn);
        }
    }

    /// Keeps the parts of a heartbeat that get no record.
    pub(super) fn note_streams(&mut self, request: &Heartbeat) {
        let members = self.roster.members.len();
        let Some(member) = self.roster.members.get_mut(&request.member_id) else { return };
        if request.streams.shutdown {
            self.streams.shutdown_by.get_or_insert_with(|| Arc::clone(&member.id));
        }
        if let Some(offsets) = &request.streams.task_offsets {
            member.task_offsets = self.streams.known_offsets(offsets, members);
        }
        if let Some(offsets) = &request.streams.task_end_offsets {
            member.task_end_offsets = self.streams.known_offsets(offsets, members);
        }
    }

    pub(super) fn streams_reply(&mut self, turn: &Turn<'_>, request: &Heartbeat) -> StreamsReply {
        let mut reply = StreamsReply::default();
        if self.kind != Kind::Streams {
            return reply;
        }
        let Some(member) = self.roster.members.get_mut(&request.member_id) else { return reply };
        let was_told = std::mem::replace(&mut member.knows_endpoints, true) && !request.is_join();
        let (streams, process) = (&mut self.streams, &member.profile.process);
        let mut tell = |status, detail| reply.statuses.push((status, detail));
        if process.topology_epoch < streams.topology.epoch {
            tell(
                Status::StaleTopology,
                format!("the group has topology epoch {}", streams.topology.epoch),
            );
        }
        if self.epoch > self.target_epoch {
            tell(Status::AssignmentDelayed, "the assignor waits for more members".to_owned());
        }
        if let Some(id) = &streams.shutdown_by {
            tell(Status::ShutdownApplication, format!("member {id} asked the application to stop"));
        }
        reply.statuses.extend(streams.layout.obstacle.clone());
        if !streams.layout.missing.is_empty() && turn.now >= streams.create_after {
            streams.create_after = turn.at(limits::TOPIC_CREATION_INTERVAL);
            reply.topics_to_create.clone_from(&streams.layout.missing);
        }
        reply.endpoints_epoch = streams.endpoints_epoch;
        if !was_told || request.streams.endpoints_epoch != streams.endpoints_epoch {
            if streams.endpoints.is_none() {
                let all = self.roster.iter().filter_map(|member| streams.partitions_of(member));
                streams.endpoints = Some(all.collect());
            }
            reply.endpoints.clone_from(&streams.endpoints);
        }
        reply
    }
}
