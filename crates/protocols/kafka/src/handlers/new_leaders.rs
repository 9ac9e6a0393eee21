//! Names the leaders of partitions that this broker does not lead (KIP-951), so that clients can go there at
//! once instead of asking for metadata first.

use std::sync::Arc;

use broker::{Image, TopicRef};
use wire::ErrorCode;

use super::brokers::{self, Node};
use crate::shared::Shared;

/// The leaders that one response names.
pub(super) struct NewLeaders<'a> {
    shared: &'a Shared,
    image: Arc<Image>,
    nodes: Vec<Node>,
}

/// A leader and its epoch.
pub(super) struct Leader {
    pub(super) id: i32,
    pub(super) epoch: i32,
}

impl<'a> NewLeaders<'a> {
    pub(super) fn new(shared: &'a Shared) -> NewLeaders<'a> {
        NewLeaders { shared, image: shared.broker.image(), nodes: Vec::new() }
    }

    /// The leader of a partition that was refused with `error`, if another broker leads it.
    pub(super) fn of(&mut self, topic: TopicRef<'_>, partition: i32, error: i16) -> Option<Leader> {
        let is_moved = [ErrorCode::NotLeaderOrFollower, ErrorCode::FencedLeaderEpoch]
            .iter()
            .any(|code| code.number() == error);
        if !is_moved {
            return None;
        }

        let topic = match topic {
            TopicRef::Name(name) => self.image.topic(name),
            TopicRef::Id(id) => self.image.topic_by_id(id),
        };
        let partition = topic?.partition(partition)?;
        let leader = partition.leader.filter(|leader| *leader != self.shared.broker.node())?;
        if !self.nodes.iter().any(|node| node.id == leader.0) {
            self.nodes.push(brokers::find(&self.image, &self.shared.listener, leader)?);
        }
        Some(Leader { id: leader.0, epoch: partition.leader_epoch.0 })
    }

    /// The addresses of the leaders that were named.
    pub(super) fn into_nodes(self) -> Vec<Node> {
        self.nodes
    }
}
