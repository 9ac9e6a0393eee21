//! What the description of a group contains, for every kind of group.

use crate::metadata::TopicPartition;

/// The protocol of a share group whose members are all RocketMQ 5 clients.
pub(super) const ROCKETMQ_PROTOCOL: &str = "rocketmq";

impl GroupDescription {
    /// Counts the members that track their read positions themselves, and so would overwrite an
    /// offset reset. RocketMQ 5 clients of a share group track none.
    #[must_use]
    pub fn members_with_positions(&self) -> usize {
        if self.kind == GroupKind::Share && self.protocol == ROCKETMQ_PROTOCOL {
            0
        } else {
            self.members.len()
        }
    }
}

/// The protocol that the members of a group speak.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum GroupKind {
    /// JoinGroup and SyncGroup.
    Classic,
    /// KIP-848.
    Consumer,
    /// KIP-932.
    Share,
    /// KIP-1071.
    Streams,
}

impl GroupKind {
    /// The name that ListGroups uses.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            GroupKind::Classic => "classic",
            GroupKind::Consumer => "consumer",
            GroupKind::Share => "share",
            GroupKind::Streams => "streams",
        }
    }

    /// Builds the description of a group of this kind.
    pub(super) fn description(
        self,
        id: &str,
        state: &str,
        assignor: &str,
        members: Vec<GroupMember>,
    ) -> GroupDescription {
        GroupDescription {
            id: id.to_owned(),
            kind: self,
            state: state.to_owned(),
            protocol_type: self.name().to_owned(),
            protocol: assignor.to_owned(),
            members,
        }
    }
}

/// A group and its members.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupDescription {
    /// Name of the group.
    pub id: String,
    /// The protocol of its members.
    pub kind: GroupKind,
    /// State, such as `Stable`, `Empty` or `Reconciling`.
    pub state: String,
    /// Protocol type, `consumer` for consumers.
    pub protocol_type: String,
    /// Name of the assignor.
    pub protocol: String,
    /// Members of the group.
    pub members: Vec<GroupMember>,
}

/// A member of a group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct GroupMember {
    /// Member id.
    pub id: String,
    /// Instance id, if the member is static.
    pub instance_id: Option<String>,
    /// Client id.
    pub client_id: String,
    /// Address the member connects from.
    pub host: String,
    /// Partitions assigned to it, if it is a consumer.
    pub partitions: Vec<TopicPartition>,
    /// The tasks that it runs, in a streams group.
    pub active_tasks: Vec<String>,
    /// The tasks whose state it keeps a copy of, in a streams group.
    pub standby_tasks: Vec<String>,
}

/// Names a group in an error message.
pub(super) fn group_subject(group: &str) -> String {
    format!("group '{group}'")
}
