//! Group operations that need more than the group coordinator.

use std::collections::BTreeMap;

use access::RETRY_PREFIX;
use coordinators::limits::TOPIC_CREATION_INTERVAL;
use coordinators::managed::{Heartbeat, HeartbeatReply, InternalTopic, Refused, Status, Topology};
use coordinators::{GroupError, GroupReply, GroupRequest};
use metadata::{
    ConfigAlteration, ConfigChange, ConfigResource, Operation, Refusal, check_topic_name,
};

use crate::drivers::Drivers;
use replicas::topics::{CreateTopic, TopicRefusal, is_internal};

impl Drivers {
    /// Handles a heartbeat in a managed group. Creates the internal topics that a streams group lacks.
    #[env::boxed]
    pub async fn group_heartbeat(
        &self,
        heartbeat: Box<Heartbeat>,
    ) -> Result<HeartbeatReply, Refused> {
        heartbeat.streams.topology.as_ref().map_or(Ok(()), check_names)?;
        let mut accepted =
            match self.groups.request(GroupRequest::ManagedHeartbeat(heartbeat)).await {
                GroupReply::ManagedHeartbeat(outcome) => outcome?,
                other => unreachable!("a heartbeat was answered with {other:?}"),
            };
        let missing = std::mem::take(&mut accepted.streams.topics_to_create);

        if !missing.is_empty()
            && let Some(failure) = Box::pin(self.create_internal_topics(&missing)).await
        {
            let statuses = &mut accepted.streams.statuses;
            statuses.retain(|(status, _)| *status != Status::MissingInternalTopics);
            statuses.push((Status::MissingInternalTopics, failure));
        }
        Ok(accepted)
    }

    /// Creates the internal topics of a streams group, and returns the first failure. The group asks again as long as a topic is
    /// missing.
    async fn create_internal_topics(&self, missing: &[InternalTopic]) -> Option<String> {
        let topics = missing.iter().map(|topic| CreateTopic {
            name: topic.name.to_string(),
            partitions: Some(topic.partitions),
            replication_factor: Some(topic.replication_factor).filter(|factor| *factor > 0),
            configs: topic.configs.iter().map(|(k, v)| (k.to_string(), v.to_string())).collect(),
            ..CreateTopic::default()
        });

        let creation = self.replicas.create_topics(topics.collect(), &replicas::Intent::Apply);
        let outcomes = env::clock::timeout(TOPIC_CREATION_INTERVAL, creation).await?;
        missing.iter().zip(outcomes).find_map(|(topic, outcome)| match outcome {
            Ok(_) | Err(TopicRefusal::Declined(Refusal::TopicExists { .. })) => None,
            Err(refusal) => {
                Some(format!("cannot create topic {}: {:.1000}", topic.name, refusal.to_string()))
            }
        })
    }

    /// Deletes a group without members, with its offsets, its retries and its settings.
    ///
    /// The coordinator goes first, because only it can refuse. A retry topic without a group shows
    /// an interrupted deletion, which this finishes. Settings alone are for a future group, and stay.
    #[env::boxed]
    pub async fn delete_group(&self, group_id: String) -> Result<(), GroupError> {
        self.queues.delete_all_queues(&group_id).await?;
        let request = GroupRequest::Delete { group_id: group_id.clone() };
        let outcome = match self.groups.request(request).await {
            GroupReply::Delete(outcome) => outcome,
            other => unreachable!("a deletion was answered with {other:?}"),
        };

        let image = self.replicas.node.image();
        let retries = image.topic(&[RETRY_PREFIX, &group_id].concat());
        match outcome {
            Err(GroupError::GroupIdNotFound) if retries.is_some() => {}
            outcome => outcome?,
        }

        let resource = ConfigResource::Group(group_id);
        let settings = image.config(&resource).is_some().then(|| {
            let change = ConfigChange::Replace(BTreeMap::new());
            let alterations = vec![ConfigAlteration { resource, change }];
            Operation::AlterConfigs { alterations }
        });
        // The retry topic is a part of the group, so `delete.topic.enable` does not protect it.
        let retries = retries.map(|topic| Operation::DeleteTopics { ids: vec![topic.id] });
        for operation in settings.into_iter().chain(retries) {
            let submitted = self.replicas.node.submit(operation).await;
            submitted.map_err(|_| GroupError::CoordinatorNotAvailable)?;
        }
        Ok(())
    }
}

/// Refuses a topology that names an invalid or a reserved topic.
fn check_names(topology: &Topology) -> Result<(), Refused> {
    match topology.topic_names().find(|name| is_internal(name) || check_topic_name(name).is_err()) {
        Some(name) => {
            let message = format!("the topic name `{name:.300}` is not valid, or is reserved");
            Err(GroupError::StreamsInvalidTopology.because(message))
        }
        None => Ok(()),
    }
}
