//! Checks a batch at the leader of a topic that demands schemas.

use broker::schema_gate::SchemaRefusal;
use broker::{AppendRefusal, TopicRef};

use super::Leader;
use crate::error::{Result, unavailable};
use crate::stored::TopicAndPartition;

impl Leader {
    /// Fails if the topic demands schemas that a batch does not have.
    pub(super) async fn require_schemas(
        &self,
        place: &TopicAndPartition,
        batch: &[u8],
    ) -> Result<()> {
        if !self.replicas.topics.may_demand_schemas() {
            return Ok(());
        }

        let (name, _) = place;
        let topic = self.replicas.topic(TopicRef::Name(name))?;
        let checked = Box::pin(self.replicas.schema_gate.check(&topic, batch)).await;
        checked.map_err(|barred| match barred {
            SchemaRefusal::Refused(error) => AppendRefusal::from(error).into(),
            SchemaRefusal::Unknown => {
                unavailable("the topic demands schemas, and the registry does not answer")
            }
        })
    }
}
