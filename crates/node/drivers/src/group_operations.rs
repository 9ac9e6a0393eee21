//! Group operations that need more than the group coordinator.

use std::collections::BTreeMap;

use access::RETRY_PREFIX;
use coordinators::limits::TOPIC_CREATION_INTERVAL;
use coordinators::managed::{
    DetailedGroupError, Heartbeat, HeartbeatReply, InternalTopic, Status, Topology,
};
use coordinators::{GroupError, GroupReply, GroupRequest};
use metadata::{
    ConfigAlteration, ConfigChange, ConfigResource, ControllerError, Operation, check_topic_name,
};

use crate::drivers::Drivers;
use replicas::SubmitMode;
use replicas::topics::{CreateTopic, TopicError, is_internal};

impl Drivers {
    /// Handles a heartbeat in a group whose assignment the broker computes (a consumer, share or
    /// streams group). Creates the internal topics that a streams group lacks, and reports a
    /// failure to do so in the reply's status.
    #[env::boxed]
    pub async fn group_heartbeat(
        &self,
        heartbeat: Box<Heartbeat>,
    ) -> Result<HeartbeatReply, DetailedGroupError> {
        heartbeat
            .streams
            .topology
            .as_ref()
            .map_or(Ok(()), check_topic_names)?;
        let mut reply = match self
            .groups
            .request(GroupRequest::ManagedHeartbeat(heartbeat))
            .await
        {
            GroupReply::ManagedHeartbeat(outcome) => outcome?,
            other => unreachable!("a heartbeat was answered with {other:?}"),
        };
        let missing_topics = std::mem::take(&mut reply.streams.topics_to_create);

        if !missing_topics.is_empty()
            && let Some(failure) = Box::pin(self.create_internal_topics(&missing_topics)).await
        {
            let statuses = &mut reply.streams.statuses;
            statuses.retain(|(status, _)| *status != Status::MissingInternalTopics);
            statuses.push((Status::MissingInternalTopics, failure));
        }
        Ok(reply)
    }

    /// Creates the internal topics of a streams group, and returns the message of the first
    /// failure. A timeout returns `None` too, because the group's heartbeats ask again as long as a
    /// topic is missing.
    async fn create_internal_topics(&self, missing: &[InternalTopic]) -> Option<String> {
        let topics = missing.iter().map(|topic| CreateTopic {
            name: topic.name.to_string(),
            partitions: Some(topic.partitions),
            replication_factor: Some(topic.replication_factor).filter(|factor| *factor > 0),
            configs: topic
                .configs
                .iter()
                .map(|(name, value)| (name.to_string(), value.to_string()))
                .collect(),
            ..CreateTopic::default()
        });

        let creation = self
            .replicas
            .create_topics(topics.collect(), &SubmitMode::Apply);
        let outcomes = env::clock::timeout(TOPIC_CREATION_INTERVAL, creation).await?;
        missing
            .iter()
            .zip(outcomes)
            .find_map(|(topic, outcome)| match outcome {
                Ok(_) | Err(TopicError::Rejected(ControllerError::TopicExists { .. })) => None,
                Err(error) => Some(format!(
                    "cannot create topic {}: {:.1000}",
                    topic.name,
                    error.to_string()
                )),
            })
    }

    /// Deletes a group without members, with its offsets, its share partitions, its RocketMQ retry
    /// topic and its settings.
    ///
    /// The coordinator goes first, because only it can reject the deletion. A retry topic without a
    /// group shows an interrupted deletion, which this finishes. Settings alone are for a future
    /// group, and stay.
    ///
    /// The controller keeps the settings and the retry topic if the login in `mode` has ended.
    /// `mode` must not be a dry run, because the coordinator has none.
    #[env::boxed]
    pub async fn delete_group(
        &self,
        group_id: String,
        mode: &SubmitMode,
    ) -> Result<(), GroupError> {
        self.queues.delete_all_queues(&group_id).await?;
        let request = GroupRequest::Delete {
            group_id: group_id.clone(),
        };
        let outcome = match self.groups.request(request).await {
            GroupReply::Delete(outcome) => outcome,
            other => unreachable!("a deletion was answered with {other:?}"),
        };

        let image = self.replicas.node.image();
        let retry_topic = image.topic(&[RETRY_PREFIX, &group_id].concat());
        match outcome {
            Err(GroupError::GroupIdNotFound) if retry_topic.is_some() => {}
            outcome => outcome?,
        }

        let resource = ConfigResource::Group(group_id);
        let clear_settings = image.config(&resource).is_some().then(|| {
            let change = ConfigChange::Replace(BTreeMap::new());
            let alterations = vec![ConfigAlteration { resource, change }];
            Operation::AlterConfigs { alterations }
        });
        // The retry topic is a part of the group, so `delete.topic.enable` does not protect it.
        let delete_retry_topic = retry_topic.map(|topic| Operation::DeleteTopics {
            ids: vec![topic.id],
        });
        for operation in clear_settings.into_iter().chain(delete_retry_topic) {
            let submitted = self.replicas.node.submit(mode.wrap(operation)).await;
            submitted.map_err(|_| GroupError::CoordinatorNotAvailable)?;
        }
        Ok(())
    }
}

/// Rejects a streams topology that names an invalid or a reserved topic.
fn check_topic_names(topology: &Topology) -> Result<(), DetailedGroupError> {
    match topology
        .topic_names()
        .find(|name| is_internal(name) || check_topic_name(name).is_err())
    {
        Some(name) => {
            let message = format!("the topic name `{name:.300}` is not valid, or is reserved");
            Err(GroupError::StreamsInvalidTopology.with_message(message))
        }
        None => Ok(()),
    }
}
