//! The operations that create, grow and delete topics.

use access::{Action, Resource};
use config::Scope;
use metadata::limits::PARTITIONS_PER_OPERATION_MAX;
use metadata::{CreatedTopic, TopicId};
use replicas::SubmitMode;
use replicas::topics::{CreateTopic, GrowTopic, TopicError};

use super::operation::{AdminOperation, Administration, ChangePlan, value_change};
use super::settings::redacted_setting_change;

/// Deletes a topic with its records.
#[derive(Clone, Debug)]
pub struct DeleteTopic {
    /// Its name, for the permission.
    pub name: String,
    /// The topic that the caller has seen, and no later one with that name.
    pub id: TopicId,
}

impl AdminOperation for CreateTopic {
    const IS_CHARGED: bool = true;
    type Output = CreatedTopic;
    type Error = TopicError;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        vec![(Action::Create, Resource::topic(&self.name))]
    }

    /// Describes the new topic for the audit log: its partition count, replication factor and
    /// settings. Its partitions count against the mutation quota, unless the topic exists already.
    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        if admin.replicas.node.image().topic(&self.name).is_some() {
            return ChangePlan::new("CreateTopics", Resource::topic(&self.name), Vec::new());
        }
        let partition_count = match self.assignments.len() {
            0 => chargeable_partitions(
                self.partitions
                    .unwrap_or(admin.replicas.node.config().num_partitions),
            ),
            assigned_count => assigned_count,
        };
        let mut plan =
            partition_count_plan("CreateTopics", &self.name, None, Some(partition_count));
        let assigned_factor = self
            .assignments
            .values()
            .next()
            .map(|replicas| replicas.len().to_string());
        let factor = assigned_factor.or(self.replication_factor.map(|factor| factor.to_string()));
        plan.changes
            .extend(factor.map(|factor| value_change("replication.factor", None, Some(factor))));
        let settings = self.configs.iter();
        plan.changes.extend(
            settings
                .map(|(key, value)| redacted_setting_change(Scope::Topic, key, None, Some(value))),
        );
        plan
    }

    async fn apply_all(
        topics: Vec<Self>,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Vec<Result<CreatedTopic, TopicError>> {
        admin.replicas.create_topics(topics, mode).await
    }
}

impl AdminOperation for GrowTopic {
    const IS_CHARGED: bool = true;
    type Output = ();
    type Error = TopicError;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        vec![(Action::Alter, Resource::topic(&self.name))]
    }

    /// Describes the old and the new partition count for the audit log. Only added partitions of an
    /// existing topic count against the mutation quota.
    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        let old_count = admin
            .replicas
            .node
            .image()
            .topic(&self.name)
            .map(|topic| topic.partitions.len());
        let new_count = chargeable_partitions(self.total);
        ChangePlan {
            mutations: new_count.saturating_sub(old_count.unwrap_or(new_count)),
            ..partition_count_plan("CreatePartitions", &self.name, old_count, Some(new_count))
        }
    }

    async fn apply_all(
        topics: Vec<Self>,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Vec<Result<(), TopicError>> {
        admin.replicas.create_partitions(topics, mode).await
    }
}

impl AdminOperation for DeleteTopic {
    const IS_CHARGED: bool = true;
    type Output = ();
    type Error = TopicError;

    fn permissions(&self) -> Vec<(Action, Resource<'_>)> {
        vec![(Action::Delete, Resource::topic(&self.name))]
    }

    /// Describes for the audit log that the topic loses all its partitions, which count against the
    /// mutation quota.
    async fn plan(&mut self, admin: &Administration) -> ChangePlan {
        let image = admin.replicas.node.image();
        partition_count_plan(
            "DeleteTopics",
            &self.name,
            image
                .topic_by_id(self.id)
                .map(|topic| topic.partitions.len()),
            None,
        )
    }

    /// Deletes the topics by their ids. The results are in order.
    async fn apply_all(
        topics: Vec<Self>,
        admin: &Administration,
        mode: &SubmitMode,
    ) -> Vec<Result<(), TopicError>> {
        let ids = topics.iter().map(|topic| topic.id).collect();
        let results = admin.replicas.delete_topics(ids, mode).await;
        results.into_iter().map(|result| result.map(drop)).collect()
    }
}

/// Describes that a topic's number of partitions changes, for the audit log and the mutation quota.
/// `None` means that the topic does not exist.
fn partition_count_plan(
    name: &'static str,
    topic: &str,
    old: Option<usize>,
    new: Option<usize>,
) -> ChangePlan {
    ChangePlan {
        name,
        subject: Resource::topic(topic).to_string(),
        changes: vec![value_change("partitions", old, new)],
        mutations: old.unwrap_or(0).abs_diff(new.unwrap_or(0)),
    }
}

/// The requested number of partitions, or 0 if the controller will reject it, so that it costs no
/// quota.
fn chargeable_partitions(requested: i32) -> usize {
    usize::try_from(requested)
        .ok()
        .filter(|count| *count <= PARTITIONS_PER_OPERATION_MAX)
        .unwrap_or(0)
}
