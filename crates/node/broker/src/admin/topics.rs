//! The operations that create, grow and delete topics.

use access::{Action, Resource};
use config::Scope;
use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
use metadata::{CreatedTopic, TopicId};
use replicas::Intent;
use replicas::topics::{CreateTopic, GrowTopic, TopicRefusal};

use super::operation::{AdminOperation, Administration, Plan, change};
use super::settings::change_of;

/// Deletes a topic with its records.
#[derive(Clone, Debug)]
pub struct DeleteTopic {
    /// Its name, for the permission.
    pub name: String,
    /// The topic that the caller has seen, and no later one with that name.
    pub id: TopicId,
}

impl AdminOperation for CreateTopic {
    const NAME: &'static str = "CreateTopics";
    type Output = CreatedTopic;
    type Refusal = TopicRefusal;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        vec![(Action::Create, Resource::topic(&self.name))]
    }

    fn plan(&self, admin: &Administration) -> Plan {
        if admin.replicas.node.image().topic(&self.name).is_some() {
            return Plan::of(Resource::topic(&self.name), Vec::new());
        }
        let count = match self.assignments.len() {
            0 => {
                valid_count(self.partitions.unwrap_or(admin.replicas.node.config().num_partitions))
            }
            assigned => assigned,
        };
        let mut plan = resizing(&self.name, None, Some(count));
        let assigned = self.assignments.values().next().map(|replicas| replicas.len().to_string());
        let factor = assigned.or(self.replication_factor.map(|factor| factor.to_string()));
        plan.changes.extend(factor.map(|factor| change("replication.factor", None, Some(factor))));
        let settings = self.configs.iter();
        plan.changes
            .extend(settings.map(|(key, value)| change_of(Scope::Topic, key, None, Some(value))));
        plan
    }

    async fn apply(
        all: Vec<Self>,
        admin: &Administration,
        intent: &Intent,
    ) -> Vec<Result<CreatedTopic, TopicRefusal>> {
        admin.replicas.create_topics(all, intent).await
    }
}

impl AdminOperation for GrowTopic {
    const NAME: &'static str = "CreatePartitions";
    type Output = ();
    type Refusal = TopicRefusal;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        vec![(Action::Alter, Resource::topic(&self.name))]
    }

    fn plan(&self, admin: &Administration) -> Plan {
        let old = admin.replicas.node.image().topic(&self.name).map(|topic| topic.partitions.len());
        let new = valid_count(self.total);
        Plan {
            mutations: new.saturating_sub(old.unwrap_or(new)),
            ..resizing(&self.name, old, Some(new))
        }
    }

    async fn apply(
        all: Vec<Self>,
        admin: &Administration,
        intent: &Intent,
    ) -> Vec<Result<(), TopicRefusal>> {
        admin.replicas.grow_topics(all, intent).await
    }
}

impl AdminOperation for DeleteTopic {
    const NAME: &'static str = "DeleteTopics";
    type Output = ();
    type Refusal = TopicRefusal;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        vec![(Action::Delete, Resource::topic(&self.name))]
    }

    fn plan(&self, admin: &Administration) -> Plan {
        let image = admin.replicas.node.image();
        resizing(&self.name, image.topic_by_id(self.id).map(|topic| topic.partitions.len()), None)
    }

    async fn apply(
        all: Vec<Self>,
        admin: &Administration,
        intent: &Intent,
    ) -> Vec<Result<(), TopicRefusal>> {
        let ids = all.iter().map(|topic| topic.id).collect();
        let outcomes = admin.replicas.delete_topics(ids, intent).await;
        outcomes.into_iter().map(|outcome| outcome.map(drop)).collect()
    }
}

/// The plan for a topic whose number of partitions changes. `None` means that it does not exist.
fn resizing(topic: &str, old: Option<usize>, new: Option<usize>) -> Plan {
    Plan {
        subject: Resource::topic(topic).to_string(),
        changes: vec![change("partitions", old, new)],
        mutations: old.unwrap_or(0).abs_diff(new.unwrap_or(0)),
    }
}

/// A number of partitions that the controller refuses counts as none, and so costs no quota.
fn valid_count(asked: i32) -> usize {
    usize::try_from(asked).ok().filter(|count| *count <= PARTITIONS_PER_OPERATION_MAX).unwrap_or(0)
}
