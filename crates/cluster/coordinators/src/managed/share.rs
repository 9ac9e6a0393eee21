//! The topics that a share group has used.
//!
//! The state of a queue is in another topic, by partition. This list says where to look when the group is
//! described or deleted. A topic is recorded before any member gets one of its partitions.

use super::cluster::{Shapes, View};
use super::group::ManagedGroup;
use super::refused::Refused;
use super::schema::{self, Part};
use super::share_topics::{ShareChange, ShareTopic, ShareTopics};
use crate::error::GroupError;
use crate::group::turn::Context;
use std::sync::Arc;

impl ManagedGroup {
    /// Applies `change` to the topics that a share group has used, and returns those that still exist. Only an empty group can be
    /// changed.
    pub(crate) fn change_share(
        &mut self,
        context: &mut Context<'_>,
        view: &View,
        change: ShareChange,
    ) -> Result<ShareTopics, Refused> {
        match change {
            ShareChange::None => {}
            _ if !self.is_empty() => return Err(GroupError::NonEmptyGroup.into()),
            ShareChange::Add(topics) => {
                self.use_topics(context, view, topics)?;
                self.raise_epoch(context);
            }
            ShareChange::Remove(ids) => {
                for id in &ids {
                    self.used.remove(id);
                }
                context.record(self.group_record(Part::Topics));
            }
        }

        let topics = self.used.values().filter(|topic| view.topics.name(topic.id).is_some());
        let topics = topics.cloned().collect();
        Ok(ShareTopics { epoch: self.epoch, is_empty: self.is_empty(), topics })
    }

    /// Records the subscribed topics in `shapes` as used, before their partitions are assigned.
    pub(super) fn use_shapes(
        &mut self,
        context: &mut Context<'_>,
        view: &View,
        shapes: &Shapes,
    ) -> Result<(), Refused> {
        let topics = shapes
            .iter()
            .map(|(name, shape)| ShareTopic::new(shape.id, Arc::clone(name), shape.partitions));
        self.use_topics(context, view, topics.collect())
    }

    /// Adds topics, and forgets those that were deleted.
    fn use_topics(
        &mut self,
        context: &mut Context<'_>,
        view: &View,
        topics: Vec<ShareTopic>,
    ) -> Result<(), Refused> {
        let mut used = self.used.clone();
        used.retain(|id, _| view.topics.name(*id).is_some());
        let state_recovery = view.topics.last_state_recovery(&self.id);
        for topic @ ShareTopic { partitions, .. } in topics {
            let entry = used.entry(topic.id).or_insert(ShareTopic { state_recovery, ..topic });
            entry.partitions = entry.partitions.max(partitions);
        }

        if used != self.used {
            let value = schema::encode_used(used.values());
            schema::check_size(context.config, "the list of the group's partitions", value.len())?;
            context.record(self.record(Part::Topics, "", Some(value)));
            self.used = used;
        }
        Ok(())
    }
}
