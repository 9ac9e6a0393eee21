//! The heartbeat of all three protocols, its reply, and the checks that need no group.

use super::cluster::ManagedGroupConfig;
use super::error::DetailedGroupError;
use super::kind::GroupType;
use super::member::{
    AssignmentUnits, Endpoint, JOIN_EPOCH, MemberProfile, STATIC_LEAVE_EPOCH, TaskOffsets,
    sorted_names,
};
use super::pattern::TopicPattern;
use super::topology::{InternalTopic, Status, Topology};
use crate::error::GroupError;
use crate::limits;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A member joins, stays or leaves. `None` means that a value has not changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Heartbeat {
    /// The protocol.
    pub kind: GroupType,
    /// The group.
    pub group_id: String,
    /// The member.
    pub member_id: Arc<str>,
    /// The member's epoch; 0 to join, -1 to leave, -2 if a static member will return.
    pub epoch: i32,
    /// `group.instance.id` of a static member.
    pub instance_id: Option<Arc<str>>,
    /// The member's rack.
    pub rack_id: Option<Arc<str>>,
    /// The client id.
    pub client_id: Arc<str>,
    /// The client's address as Kafka shows it.
    pub client_host: Arc<str>,
    /// How long the member may take to revoke units.
    pub rebalance_timeout_ms: Option<i32>,
    /// The topics that it wants.
    pub topics: Option<Vec<Arc<str>>>,
    /// A regular expression for more topics; empty for none.
    pub regex: Option<Arc<str>>,
    /// The assignor that it prefers.
    pub assignor: Option<Arc<str>>,
    /// The units that it works on.
    pub owned: Option<AssignmentUnits>,
    /// The fields that only streams groups have.
    pub streams: StreamsHeartbeat,
}

/// The part of a heartbeat that only streams groups have.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamsHeartbeat {
    /// The topology, sent to join.
    pub topology: Option<Topology>,
    /// The member's process.
    pub process_id: Option<Arc<str>>,
    /// Where the process answers queries.
    pub endpoint: Option<Endpoint>,
    /// Its client tags.
    pub tags: Option<BTreeMap<Arc<str>, Arc<str>>>,
    /// How far its local state has come.
    pub task_offsets: Option<TaskOffsets>,
    /// The ends of the changelogs.
    pub task_end_offsets: Option<TaskOffsets>,
    /// The epoch of the endpoints that it knows.
    pub endpoints_epoch: i32,
    /// Asks all members to shut down.
    pub shutdown: bool,
}

/// The reply to a heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HeartbeatReply {
    /// The member's epoch from now on.
    pub epoch: i32,
    /// The time until its next heartbeat.
    pub interval: Duration,
    /// The units that it may work on; `None` if it knows them.
    pub assignment: Option<AssignmentUnits>,
    /// The fields that only streams groups have.
    pub streams: StreamsReply,
}

impl Heartbeat {
    pub(crate) fn is_join(&self) -> bool {
        self.epoch == JOIN_EPOCH
    }

    /// Checks what needs no group state: the fields, the assignor's name, the regular expression
    /// and the topology.
    pub(crate) fn validate(
        &self,
        group_config: &ManagedGroupConfig,
    ) -> Result<(), DetailedGroupError> {
        if let Some(violation) = self.protocol_violation() {
            return Err(GroupError::InvalidRequest.with_message(violation));
        }

        let offered = || {
            group_config
                .assignors
                .iter()
                .map(|assignor| assignor.name())
        };
        if let Some(name) = self
            .assignor
            .as_deref()
            .filter(|name| !offered().any(|offered_name| offered_name == *name))
        {
            let offered = offered().collect::<Vec<_>>().join(", ");
            let message = format!("there is no assignor {name:.100}; use one of: {offered}");
            return Err(GroupError::UnsupportedAssignor.with_message(message));
        }

        if let Some(regex) = self.regex.as_deref().filter(|regex| !regex.is_empty()) {
            TopicPattern::new(regex)?;
        }
        self.streams
            .topology
            .as_ref()
            .map_or(Ok(()), Topology::validate)
    }

    /// The first protocol rule that the heartbeat's fields violate, as a message for the client.
    fn protocol_violation(&self) -> Option<&'static str> {
        let streams = &self.streams;
        let ids = [&self.instance_id, &self.rack_id, &streams.process_id];
        let mut ids = ids
            .into_iter()
            .flatten()
            .map(|id| &**id)
            .chain([&*self.group_id, &*self.member_id]);
        let is_join = self.is_join();
        // Members of a share group never have to revoke partitions.
        let joins_with_revocation = is_join && self.kind != GroupType::Share;
        let has_subscription = match self.kind {
            GroupType::Consumer => self.topics.is_some() || self.regex.is_some(),
            GroupType::Share => self
                .topics
                .as_ref()
                .is_some_and(|topics| !topics.is_empty()),
            GroupType::Streams => streams.topology.is_some(),
        };
        let violations = [
            (
                ids.any(|id| id.trim().is_empty() || id.len() > limits::ID_BYTES_MAX),
                "the id of the group, member, instance, rack or process is empty or too long",
            ),
            (
                self.epoch < STATIC_LEAVE_EPOCH,
                "the member epoch is below -2",
            ),
            (
                self.epoch == STATIC_LEAVE_EPOCH && self.instance_id.is_none(),
                "epoch -2 needs an instance id",
            ),
            (
                is_join && !has_subscription,
                "a member needs a subscription or a topology to join",
            ),
            (
                !is_join && streams.topology.is_some(),
                "only a member that joins may send a topology",
            ),
            (
                joins_with_revocation && self.rebalance_timeout_ms.is_none(),
                "a member needs a rebalance timeout to join",
            ),
            (
                joins_with_revocation
                    && !self.owned.as_ref().is_some_and(AssignmentUnits::is_empty),
                "a member must join with an empty assignment",
            ),
            (
                self.owned
                    .as_ref()
                    .is_some_and(|owned| owned.len() > limits::OWNED_UNITS_MAX),
                "the member claims more partitions or tasks than it can have",
            ),
        ];
        violations
            .into_iter()
            .find_map(|(applies, message)| applies.then_some(message))
    }

    /// The member's profile (settings and subscription) after this heartbeat. A field that the
    /// heartbeat leaves out keeps its value from `current`.
    pub(super) fn updated_profile(&self, current: Option<&MemberProfile>) -> MemberProfile {
        // A member that joins sends everything.
        let old = if self.is_join() {
            MemberProfile::default()
        } else {
            current.cloned().unwrap_or_default()
        };
        let mut subscription = old.subscription;
        let mut process = old.process;
        if let Some(topics) = &self.topics {
            subscription.names = sorted_names(topics.iter().cloned());
        }

        // An empty expression removes the subscription by regular expression.
        subscription.regex = self
            .regex
            .clone()
            .or(subscription.regex)
            .filter(|regex| !regex.is_empty());
        if let Some(topology) = &self.streams.topology {
            process.topology_epoch = topology.epoch;
        }

        process.id = self.streams.process_id.clone().unwrap_or(process.id);
        process.endpoint = self.streams.endpoint.clone().or(process.endpoint);
        process.tags = self.streams.tags.clone().unwrap_or(process.tags);
        MemberProfile {
            instance_id: self.instance_id.clone().or(old.instance_id),
            rack_id: self.rack_id.clone().or(old.rack_id),
            client_id: Arc::clone(&self.client_id),
            client_host: Arc::clone(&self.client_host),
            rebalance_timeout_ms: self
                .rebalance_timeout_ms
                .unwrap_or(old.rebalance_timeout_ms),
            subscription,
            assignor: self.assignor.clone().or(old.assignor),
            classic: None,
            process,
        }
    }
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
