//! The topics that a share group has used.
//!
//! The state of a queue is in another topic, by partition. This list says where to look when the
//! group is described or deleted. A topic is recorded before any member gets one of its partitions.

use super::cluster::{ClusterView, TopicInfos};
use super::error::DetailedGroupError;
use super::group::ManagedGroup;
use super::schema::{self, RecordType};
use super::share_topics::{ShareChange, ShareTopic, ShareTopics};
use crate::error::GroupError;
use crate::group::context::Context;
use std::sync::Arc;

impl ManagedGroup {
    /// Applies `change` to the topics that a share group has used, and returns those that still
    /// exist. Only an empty group can be changed.
    pub(crate) fn change_share_topics(
        &mut self,
        context: &mut Context<'_>,
        view: &ClusterView,
        change: ShareChange,
    ) -> Result<ShareTopics, DetailedGroupError> {
        match change {
            ShareChange::None => {}
            _ if !self.is_empty() => return Err(GroupError::NonEmptyGroup.into()),
            ShareChange::Add(topics) => {
                self.add_share_topics(context, view, topics)?;
                self.bump_group_epoch(context);
            }
            ShareChange::Remove(ids) => {
                for id in &ids {
                    self.share_topics.remove(id);
                }
                context.append_record(self.group_record(RecordType::Topics));
            }
        }

        let topics = self
            .share_topics
            .values()
            .filter(|topic| view.topics.topic_name(topic.id).is_some());
        let topics = topics.cloned().collect();
        Ok(ShareTopics {
            epoch: self.epoch,
            is_empty: self.is_empty(),
            topics,
        })
    }

    /// Records that the share group uses the topics in `topic_infos`, before their partitions are
    /// assigned.
    pub(super) fn add_subscribed_share_topics(
        &mut self,
        context: &mut Context<'_>,
        view: &ClusterView,
        topic_infos: &TopicInfos,
    ) -> Result<(), DetailedGroupError> {
        let topics = topic_infos
            .iter()
            .map(|(name, info)| ShareTopic::new(info.id, Arc::clone(name), info.partitions));
        self.add_share_topics(context, view, topics.collect())
    }

    /// Adds `topics` to those for which the share group may have state, and forgets those that were
    /// deleted. Writes a record if the list changes, and fails if that record would be too large.
    fn add_share_topics(
        &mut self,
        context: &mut Context<'_>,
        view: &ClusterView,
        topics: Vec<ShareTopic>,
    ) -> Result<(), DetailedGroupError> {
        let mut share_topics = self.share_topics.clone();
        share_topics.retain(|id, _| view.topics.topic_name(*id).is_some());
        // Remember the last unclean election of the group's state partition. After a later one,
        // missing state may have been lost.
        let state_recovery_epoch = view.topics.last_share_state_recovery_epoch(&self.id);
        for topic @ ShareTopic { partitions, .. } in topics {
            let entry = share_topics.entry(topic.id).or_insert(ShareTopic {
                state_recovery_epoch,
                ..topic
            });
            entry.partitions = entry.partitions.max(partitions);
        }

        if share_topics != self.share_topics {
            let value = schema::encode_share_topics(share_topics.values());
            schema::check_record_size(
                context.config,
                "the list of the group's partitions",
                value.len(),
            )?;
            context.append_record(self.build_record(RecordType::Topics, "", Some(value)));
            self.share_topics = share_topics;
        }
        Ok(())
    }
}
