//! StreamsGroupTopologyDescriptionUpdate (93), version 0: a member sends the processors of its
//! topology, for display (KIP-1331). Always flexible.

use wire_derive::Message;

use crate::text::Str;

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = StreamsGroupTopologyDescriptionUpdate, versions = "0", flexible = "0+")]
pub struct StreamsGroupTopologyDescriptionUpdateRequest {
    pub group_id: Str,
    pub member_id: Str,
    pub topology_epoch: i32,
    pub topology_description: TopologyDescription,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TopologyDescription {
    pub subtopologies: Vec<TopologyDescriptionSubtopology>,
    pub global_stores: Vec<TopologyDescriptionGlobalStore>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TopologyDescriptionSubtopology {
    pub subtopology_id: Str,
    pub nodes: Vec<TopologyDescriptionNode>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TopologyDescriptionNode {
    pub name: Str,
    /// 1 source, 2 processor, 3 sink.
    pub node_type: i8,
    pub source_topics: Vec<Str>,
    pub sink_topic: Option<Str>,
    pub stores: Vec<Str>,
    /// The nodes that get its output.
    pub successors: Vec<Str>,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
pub struct TopologyDescriptionGlobalStore {
    pub source: TopologyDescriptionNode,
    pub processor: TopologyDescriptionNode,
}

#[derive(Debug, Clone, PartialEq, Eq, Message)]
#[message(api = StreamsGroupTopologyDescriptionUpdate, versions = "0", flexible = "0+")]
pub struct StreamsGroupTopologyDescriptionUpdateResponse {
    /// How long the client is throttled because of a quota, in milliseconds.
    pub throttle_time_ms: i32,
    /// An [`ErrorCode`](crate::ErrorCode).
    pub error_code: i16,
    /// A message for people.
    pub error_message: Option<Str>,
}
