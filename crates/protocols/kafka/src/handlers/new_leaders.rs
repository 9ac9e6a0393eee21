//! Names the leaders of partitions that this broker does not lead (KIP-951), so that clients can go
//! there at once instead of asking for metadata first.

use std::sync::Arc;

use broker::{Image, TopicRef};
use wire::ErrorCode;

use super::brokers::{self, BrokerEndpoint};
use crate::server_state::ServerState;

/// The leaders that one response names.
pub(super) struct LeaderHints<'a> {
    server: &'a ServerState,
    image: Arc<Image>,
    endpoints: Vec<BrokerEndpoint>,
}

/// A leader and its epoch.
pub(super) struct Leader {
    pub(super) id: i32,
    pub(super) epoch: i32,
}

impl<'a> LeaderHints<'a> {
    pub(super) fn new(server: &'a ServerState) -> LeaderHints<'a> {
        LeaderHints {
            server,
            image: server.broker.image(),
            endpoints: Vec::new(),
        }
    }

    /// The current leader to name in the response for a partition that has failed with `error_code`
    /// (KIP-951). Remembers that leader's endpoint for the response, too.
    ///
    /// `None` unless the error means that leadership has moved, and another live broker leads.
    pub(super) fn hint_for(
        &mut self,
        topic: TopicRef<'_>,
        partition: i32,
        error_code: i16,
    ) -> Option<Leader> {
        let is_moved = [ErrorCode::NotLeaderOrFollower, ErrorCode::FencedLeaderEpoch]
            .iter()
            .any(|code| code.number() == error_code);
        if !is_moved {
            return None;
        }

        let topic = match topic {
            TopicRef::Name(name) => self.image.topic(name),
            TopicRef::Id(id) => self.image.topic_by_id(id),
        };
        let partition = topic?.partition(partition)?;
        let leader = partition
            .leader
            .filter(|leader| *leader != self.server.broker.node_id())?;
        if !self.endpoints.iter().any(|node| node.id == leader.0) {
            self.endpoints.push(brokers::find_alive(
                &self.image,
                &self.server.listener_name,
                leader,
            )?);
        }
        Some(Leader {
            id: leader.0,
            epoch: partition.leader_epoch.0,
        })
    }

    /// The addresses of the leaders that were named.
    pub(super) fn into_endpoints(self) -> Vec<BrokerEndpoint> {
        self.endpoints
    }
}
