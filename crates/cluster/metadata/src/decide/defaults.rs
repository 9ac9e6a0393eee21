//! The settings of topics that the controller reads.
//!
//! A value comes from the topic, else from the settings that all nodes share. Until the cluster has
//! those, it comes from a change at run time, else from the start settings of the node that
//! decides.

use crate::ids::NodeId;
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::image::topic::TopicImage;

pub(super) const MIN_IN_SYNC: &str = "min.insync.replicas";

/// The start settings of the node that decides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ControllerDefaults {
    /// The node.
    pub node: NodeId,
    /// `min.insync.replicas`, if it is set.
    pub min_in_sync: Option<usize>,
    /// `unclean.leader.election.enable`.
    pub allows_unclean: bool,
    /// The opposite of `balance.enable`.
    pub is_balancing_disabled: bool,
}

impl ControllerDefaults {
    /// `min.insync.replicas` of a topic that has not set it: of three copies, one may be missing.
    #[must_use]
    pub fn default_min_isr(replicas: usize) -> usize {
        if replicas >= 3 { 2 } else { 1 }
    }

    /// How many replicas of a partition must be in sync for its leader to commit records.
    #[must_use]
    pub fn min_in_sync(&self, image: &Image, topic: &TopicImage, partition_index: i32) -> usize {
        self.min_isr_for_replica_count(image, topic, topic.replication_factor(partition_index))
    }

    /// How many replicas must be in sync for a leader to commit records, if its partition has this
    /// many `replicas`.
    #[must_use]
    pub fn min_isr_for_replica_count(
        &self,
        image: &Image,
        topic: &TopicImage,
        replicas: usize,
    ) -> usize {
        // The key is the same for topics and for brokers.
        let configured = topic_setting(image, topic, self.node, [MIN_IN_SYNC; 2]);
        configured
            .map_or(self.min_in_sync, |value| value.parse().ok())
            .unwrap_or_else(|| ControllerDefaults::default_min_isr(replicas))
    }

    /// Whether `balance.enable` is on, so that the cluster moves replicas without an operator's
    /// request.
    #[must_use]
    pub fn is_balancing_enabled(&self, image: &Image) -> bool {
        let override_of = |resource| image.config(&resource)?.get("balance.enable");
        let configured = override_of(ConfigResource::Broker(self.node))
            .or_else(|| override_of(ConfigResource::ClusterDefault));
        configured.map_or(!self.is_balancing_disabled, |value| value == "true")
    }

    /// Whether `unclean.leader.election.enable` is on for a topic.
    #[must_use]
    pub fn allows_unclean(&self, image: &Image, topic: &TopicImage) -> bool {
        let configured = topic_setting(
            image,
            topic,
            self.node,
            ["unclean.leader.election.enable"; 2],
        );
        configured.map_or(self.allows_unclean, |value| value == "true")
    }
}

/// Whether `node` acknowledges a topic's records before they are on its disk. `default` is the
/// node's static setting, which applies if the metadata has no value.
pub(super) fn has_relaxed_durability(
    image: &Image,
    topic: &TopicImage,
    node: NodeId,
    default: bool,
) -> bool {
    topic_setting(image, topic, node, ["durability", "log.durability"])
        .map_or(default, |value| value == "relaxed")
}

impl Image {
    /// Whether `node` syncs some topic only after it has acknowledged. `default` is the node's
    /// start setting.
    #[must_use]
    pub fn has_relaxed_topic(&self, node: NodeId, default: bool) -> bool {
        self.topics()
            .any(|topic| has_relaxed_durability(self, topic, node, default))
    }
}

/// Looks up a config of `topic` in the metadata: in the topic's overrides, the cluster-wide
/// settings that all brokers agreed on, the overrides of `node`, then the cluster's defaults. The
/// config may have one key for topics and another for brokers.
fn topic_setting<'a>(
    image: &'a Image,
    topic: &TopicImage,
    node: NodeId,
    [topic_key, broker_key]: [&str; 2],
) -> Option<&'a str> {
    let override_of = |resource, key| image.config(&resource)?.get(key).map(String::as_str);
    override_of(ConfigResource::Topic(topic.name.to_string()), topic_key)
        .or_else(|| image.shared_setting(broker_key))
        .or_else(|| override_of(ConfigResource::Broker(node), broker_key))
        .or_else(|| override_of(ConfigResource::ClusterDefault, broker_key))
}
