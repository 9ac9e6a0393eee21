//! Answers from the image which nodes may take replicas, and how willing each replica is to lead.

use uuid::Uuid;

use super::Image;
use super::topic::TopicImage;
use crate::ids::{NodeId, TopicId};
use crate::steering::{Balancing, Service};

/// How little a replica wants to lead. An in-sync replica that is less reluctant takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Reluctance {
    None,
    /// Its node is drained or leaving.
    Drained,
    /// Its readers would wait.
    Damaged,
    /// It would refuse records.
    Ailing,
}

impl Image {
    /// What a person wants of a node.
    #[must_use]
    pub fn service(&self, node: NodeId) -> Service {
        self.services.get(&node).copied().unwrap_or_default()
    }

    /// The log directories of a node that are full or have failed.
    #[must_use]
    pub fn ailing(&self, node: NodeId) -> &[Uuid] {
        self.ailing.get(&node).map(Vec::as_slice).unwrap_or_default()
    }

    /// The replicas of a node with damage that could not be repaired at once, in order.
    #[must_use]
    pub fn damaged(&self, node: NodeId) -> &[(TopicId, i32)] {
        self.damaged.get(&node).map(Vec::as_slice).unwrap_or_default()
    }

    /// Whether a replica is one of those.
    #[must_use]
    pub fn is_damaged(&self, node: NodeId, topic: TopicId, partition: i32) -> bool {
        self.damaged(node).binary_search(&(topic, partition)).is_ok()
    }

    /// The state of the balancer.
    #[must_use]
    pub fn balancing(&self) -> Balancing {
        self.balancing
    }

    /// The log directory of a replica, if its node has reported any.
    #[must_use]
    pub fn directory_of(&self, topic: &TopicImage, number: i32, node: NodeId) -> Option<Uuid> {
        topic.directory(number, node).or_else(|| Some(self.directories(node).first()?.id))
    }

    /// `directory` is that of the replica; `None` stands for the node's home.
    pub(crate) fn reluctance(&self, node: NodeId, directory: Option<Uuid>) -> Reluctance {
        let is_ailing = self.ailing.get(&node).is_some_and(|ailing| {
            let home = || Some(self.directories(node).first()?.id);
            directory.or_else(home).is_some_and(|id| ailing.contains(&id))
        });
        match self.service(node) {
            _ if is_ailing => Reluctance::Ailing,
            Service::Drained | Service::Leaving => Reluctance::Drained,
            Service::Serving => Reluctance::None,
        }
    }

    /// Whether a node may get a new replica.
    pub(crate) fn takes_replicas(&self, node: NodeId) -> bool {
        self.is_alive(node) && self.service(node) != Service::Leaving
    }
}
