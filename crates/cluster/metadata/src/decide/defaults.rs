//! The settings of topics that the controller reads.
//!
//! A value comes from the topic, else from the settings that all nodes share. Until the cluster has those, it comes from a
//! change at run time, else from the start settings of the node that decides.

use crate::ids::NodeId;
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::image::topic::TopicImage;

pub(super) const MIN_IN_SYNC: &str = "min.insync.replicas";

/// The start settings of the node that decides.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Defaults {
    /// The node.
    pub node: NodeId,
    /// `min.insync.replicas`, if it is set.
    pub min_in_sync: Option<usize>,
    /// `unclean.leader.election.enable`.
    pub allows_unclean: bool,
    /// The opposite of `balance.enable`.
    pub keeps_placement: bool,
}

impl Defaults {
    /// `min.insync.replicas` of a topic that has not set it: of three copies, one may be missing.
    #[must_use]
    pub fn min_in_sync_of(replicas: usize) -> usize {
        if replicas >= 3 { 2 } else { 1 }
    }

    /// How many replicas of a partition must be in sync for its leader to commit records.
    #[must_use]
    pub fn min_in_sync(&self, image: &Image, topic: &TopicImage, number: i32) -> usize {
        self.min_in_sync_with(image, topic, topic.factor(number))
    }

    /// How many replicas must be in sync for a leader to commit records, if its partition has this many `replicas`.
    #[must_use]
    pub fn min_in_sync_with(&self, image: &Image, topic: &TopicImage, replicas: usize) -> usize {
        let set = setting(image, topic, self.node, [MIN_IN_SYNC; 2]);
        set.map_or(self.min_in_sync, |it| it.parse().ok())
            .unwrap_or_else(|| Defaults::min_in_sync_of(replicas))
    }

    /// Whether the cluster moves replicas that nobody has asked it to move.
    #[must_use]
    pub fn balances(&self, image: &Image) -> bool {
        let of = |resource| image.config(&resource)?.get("balance.enable");
        let set =
            of(ConfigResource::Broker(self.node)).or_else(|| of(ConfigResource::ClusterDefault));
        set.map_or(!self.keeps_placement, |value| value == "true")
    }

    /// Whether a topic may get a leader that lacks committed records, without a person.
    #[must_use]
    pub fn allows_unclean(&self, image: &Image, topic: &TopicImage) -> bool {
        let set = setting(image, topic, self.node, ["unclean.leader.election.enable"; 2]);
        set.map_or(self.allows_unclean, |value| value == "true")
    }
}

/// Whether `node` acknowledges a topic's records before they are on its disk.
pub(super) fn is_relaxed(image: &Image, topic: &TopicImage, node: NodeId, default: bool) -> bool {
    setting(image, topic, node, ["durability", "log.durability"])
        .map_or(default, |value| value == "relaxed")
}

impl Image {
    /// Whether `node` syncs some topic only after it has acknowledged. `default` is the node's start setting.
    #[must_use]
    pub fn has_relaxed_topic(&self, node: NodeId, default: bool) -> bool {
        self.topics().any(|topic| is_relaxed(self, topic, node, default))
    }
}

/// Looks up a setting of `topic` in the metadata: in the topic's overrides, the shared settings, the overrides of `node`, then
/// the cluster's defaults. The setting may have one name for topics and another for brokers.
fn setting<'a>(
    image: &'a Image,
    topic: &TopicImage,
    node: NodeId,
    [of_topic, of_broker]: [&str; 2],
) -> Option<&'a str> {
    let of = |resource, key| image.config(&resource)?.get(key).map(String::as_str);
    of(ConfigResource::Topic(topic.name.to_string()), of_topic)
        .or_else(|| image.shared_setting(of_broker))
        .or_else(|| of(ConfigResource::Broker(node), of_broker))
        .or_else(|| of(ConfigResource::ClusterDefault, of_broker))
}
