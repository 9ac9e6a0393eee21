//! StreamsGroupDescribe (89), versions 0 to 1: state and members of the groups of Kafka Streams
//! applications (KIP-1071). Always flexible.
//!
//! | version | changes |
//! |---|---|
//! | 1 | topology description (KIP-1331); name of the assignor (KIP-1357) |

use wire_derive::Message;

use super::streams_group_topology_description_update::TopologyDescription;
use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = StreamsGroupDescribe, versions = "0-1", flexible = "0+")]
pub struct StreamsGroupDescribeRequest {
    pub group_ids: Vec<Str>,
    pub include_authorized_operations: bool,
    #[field(versions = "1+")]
    pub include_topology_description: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = StreamsGroupDescribe, versions = "0-1", flexible = "0+")]
pub struct StreamsGroupDescribeResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    pub groups: Vec<DescribedGroup>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct DescribedGroup {
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
    pub group_id: Str,
    /// Empty if there is an error.
    pub group_state: Str,
    pub group_epoch: i32,
    /// The group epoch that the assignment was computed for.
    pub assignment_epoch: i32,
    /// `None` if there is an error.
    pub topology: Option<Topology>,
    pub members: Vec<Member>,
    /// Bit set of the operations the client is authorized for; `i32::MIN` if not requested.
    #[field(default = i32::MIN)]
    pub authorized_operations: i32,
    #[field(versions = "1+")]
    pub topology_description: Option<TopologyDescription>,
    /// 0 not requested, 1 not stored, 2 error, 3 available.
    #[field(versions = "1+")]
    pub topology_description_status: i8,
    #[field(versions = "1+", ignorable)]
    pub assignor_name: Option<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct Topology {
    pub epoch: i32,
    /// `None` if topics are missing.
    pub subtopologies: Option<Vec<Subtopology>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct Subtopology {
    pub subtopology_id: Str,
    pub source_topics: Vec<Str>,
    pub repartition_sink_topics: Vec<Str>,
    pub state_changelog_topics: Vec<TopicInfo>,
    pub repartition_source_topics: Vec<TopicInfo>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TopicInfo {
    pub name: Str,
    /// 0 if no number is required; always 0 for changelog topics.
    pub partitions: i32,
    /// 0 uses the broker's default.
    pub replication_factor: i16,
    pub topic_configs: Vec<KeyValue>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct KeyValue {
    pub key: Str,
    pub value: Str,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct Member {
    pub member_id: Str,
    pub member_epoch: i32,
    /// Identifies a static member across restarts.
    pub instance_id: Option<Str>,
    pub rack_id: Option<Str>,
    pub client_id: Str,
    pub client_host: Str,
    pub topology_epoch: i32,
    /// Identifies the process, which may have several members.
    pub process_id: Str,
    /// The address at which the member answers queries.
    pub user_endpoint: Option<Endpoint>,
    pub client_tags: Vec<KeyValue>,
    /// The offset up to which each task has restored its state.
    pub task_offsets: Vec<TaskOffset>,
    /// The end offset of each task's changelog.
    pub task_end_offsets: Vec<TaskOffset>,
    /// The current assignment.
    pub assignment: Assignment,
    /// The target assignment.
    pub target_assignment: Assignment,
    /// Whether the member still uses the classic protocol.
    pub is_classic: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct Endpoint {
    pub host: Str,
    pub port: u16,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TaskOffset {
    pub subtopology_id: Str,
    pub partition: i32,
    pub offset: i64,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct Assignment {
    pub active_tasks: Vec<TaskIds>,
    pub standby_tasks: Vec<TaskIds>,
    pub warmup_tasks: Vec<TaskIds>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TaskIds {
    pub subtopology_id: Str,
    pub partitions: Vec<i32>,
}
