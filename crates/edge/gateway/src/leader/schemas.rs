//! Checks a batch at the leader of a topic that demands schemas.

use broker::schema_gate::SchemaCheckError;
use broker::{PartitionAppendError, TopicRef};

use super::RequestHandler;
use crate::error::{Result, unavailable};
use crate::stored::TopicAndPartition;

impl RequestHandler {
    /// Validates a batch against the schema registry, if its topic requires schemas.
    pub(super) async fn validate_schemas(
        &self,
        topic_partition: &TopicAndPartition,
        batch: &[u8],
    ) -> Result<()> {
        if !self.replicas.topics.may_demand_schemas() {
            return Ok(());
        }

        let (topic_name, _) = topic_partition;
        let topic = self.replicas.topic(TopicRef::Name(topic_name))?;
        let validation = Box::pin(self.replicas.schema_gate.check(&topic, batch)).await;
        validation.map_err(|schema_error| match schema_error {
            SchemaCheckError::Rejected(error) => PartitionAppendError::from(error).into(),
            SchemaCheckError::RegistryUnavailable => {
                unavailable("the topic demands schemas, and the registry does not answer")
            }
        })
    }
}
