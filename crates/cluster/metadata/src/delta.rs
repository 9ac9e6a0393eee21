//! The difference between two images.
//!
//! Brokers react to deltas: they open and delete logs, become leader or follower, and apply new
//! settings. A delta contains only the net result. A topic that was created and deleted between the
//! two images does not appear in it.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::ids::{NodeId, TopicId};
use crate::image::Image;
use crate::image::settings::ConfigResource;
use crate::image::topic::{PartitionImage, TopicImage};
use crate::shared_settings::SHARED_SETTINGS;

/// A partition of the newer image.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionRef {
    /// The topic.
    pub topic: Arc<TopicImage>,
    /// The partition number.
    pub partition: i32,
}

impl PartitionRef {
    /// The partition's state.
    #[must_use]
    pub fn image(&self) -> Option<&PartitionImage> {
        self.topic.partition(self.partition)
    }
}

/// The difference between two images. A topic that was deleted and created again under the same
/// name appears in both lists, with different ids. Handle the removal first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delta {
    /// New topics with all their partitions.
    pub topics_created: Vec<Arc<TopicImage>>,
    /// Deleted topics, in their last state.
    pub topics_removed: Vec<Arc<TopicImage>>,
    /// New partitions of existing topics.
    pub partitions_added: Vec<PartitionRef>,
    /// Existing partitions whose leader, epochs, replicas or ISR changed.
    pub partitions_changed: Vec<PartitionRef>,
    /// Resources whose overrides changed. Topics that were created or deleted are not listed.
    /// A new value of a shared setting counts as a change for all brokers.
    pub configs_changed: Vec<ConfigResource>,
    /// Brokers that were registered, unregistered, fenced or unfenced, or whose registration
    /// changed.
    pub brokers_changed: Vec<NodeId>,
    /// Whether a feature level differs.
    pub features_changed: bool,
    /// Whether the quorum has a new leader.
    pub controller_changed: bool,
}

/// The items that replay changed. The comparison looks only at these.
#[derive(Debug, Default)]
pub(crate) struct TouchedItems {
    pub(crate) topics: BTreeSet<TopicId>,
    pub(crate) configs: BTreeSet<ConfigResource>,
    pub(crate) brokers: BTreeSet<NodeId>,
}

impl Delta {
    /// Whether the delta contains nothing that a broker reacts to.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Delta::default()
    }

    /// Compares two whole images. Needed after a snapshot from another node.
    #[must_use]
    pub fn between(before: &Image, after: &Image) -> Delta {
        let mut touched = TouchedItems::default();
        for image in [before, after] {
            touched
                .topics
                .extend(image.topics.iter().map(|(id, _)| *id));
            touched
                .configs
                .extend(image.configs.iter().map(|(resource, _)| resource.clone()));
            touched.brokers.extend(image.brokers.keys());
        }
        Delta::between_touched(before, after, &touched)
    }

    /// Compares two images, looking only at the items in `touched`.
    pub(crate) fn between_touched(before: &Image, after: &Image, touched: &TouchedItems) -> Delta {
        let mut delta = Delta {
            features_changed: before.features != after.features,
            controller_changed: before.controller != after.controller,
            ..Delta::default()
        };

        for id in &touched.topics {
            match (before.topics.get(id), after.topics.get(id)) {
                (Some(old), Some(new)) => delta.add_partition_changes(old, new),
                (Some(old), None) => delta.topics_removed.push(old.clone()),
                (None, Some(new)) => delta.topics_created.push(new.clone()),
                (None, None) => {}
            }
        }

        for resource in &touched.configs {
            let is_same_resource = match resource {
                ConfigResource::Topic(name) => {
                    let id = after.topic_ids.get(name.as_str());
                    id.is_some() && id == before.topic_ids.get(name.as_str())
                }
                _ => true,
            };
            if is_same_resource && before.config(resource) != after.config(resource) {
                delta.configs_changed.push(resource.clone());
            }
        }

        for node in &touched.brokers {
            if before.broker(*node) != after.broker(*node)
                || before.demotion(*node) != after.demotion(*node)
            {
                delta.brokers_changed.push(*node);
            }
        }

        // Whether a slow broker is excluded from ISRs also depends on the state of the others.
        for node in after.demotions.keys() {
            if before.is_excluded_from_isr(*node) != after.is_excluded_from_isr(*node)
                && !delta.brokers_changed.contains(node)
            {
                delta.brokers_changed.push(*node);
            }
        }

        // The value of a cluster-wide setting also depends on which brokers exist.
        let may_differ = !touched.brokers.is_empty()
            || !Arc::ptr_eq(&before.agreed_settings, &after.agreed_settings);
        let differs =
            |(key, _): &(&str, _)| before.shared_setting(key) != after.shared_setting(key);
        if may_differ && SHARED_SETTINGS.iter().any(differs) {
            delta.configs_changed.push(ConfigResource::ClusterDefault);
        }
        delta
    }

    /// Adds the partitions of a topic that are new or changed between its `old` and `new` state.
    fn add_partition_changes(&mut self, old: &Arc<TopicImage>, new: &Arc<TopicImage>) {
        if Arc::ptr_eq(old, new) {
            return;
        }
        for (partition_index, partition) in (0..).zip(&new.partitions) {
            let list = match old.partition(partition_index) {
                None => &mut self.partitions_added,
                Some(before) if before != partition => &mut self.partitions_changed,
                Some(_) => continue,
            };
            list.push(PartitionRef {
                topic: new.clone(),
                partition: partition_index,
            });
        }
    }
}
