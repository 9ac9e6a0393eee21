//! Schema validation in a produce request: on a topic that demands schemas, records must have
//! schema ids of the topic's subject.

use broker::schema_gate::SchemaCheckError;
use broker::{Broker, PartitionAppendError};
use wire::ErrorCode;
use wire::messages::produce::{PartitionProduceResponse, ProduceRequest};

use super::errors::{append_error_response, error_code_response};
use super::position::{RequestPosition, topic_ref};

/// The responses for the partitions whose batches must not be appended, sorted by position.
#[derive(Default)]
pub(super) struct SchemaErrors(Vec<(RequestPosition, PartitionProduceResponse)>);

impl SchemaErrors {
    /// The response for the partition at `position`, if its batches have failed validation.
    pub(super) fn get(&self, position: RequestPosition) -> Option<&PartitionProduceResponse> {
        let index = self
            .0
            .binary_search_by_key(&position, |(entry_position, _)| *entry_position)
            .ok()?;
        self.0.get(index).map(|(_, response)| response)
    }
}

/// The positions in the request of partitions whose topic requires schemas, and whose batches have
/// schema ids that are not cached as valid. The schema registry has to be asked about those.
pub(super) fn unverified_partitions(
    broker: &Broker,
    version: i16,
    request: &ProduceRequest,
) -> Vec<RequestPosition> {
    let replicas = broker.replicas();
    let mut positions = Vec::new();
    if !replicas.topics.may_demand_schemas() {
        return positions;
    }

    for (topic_index, data) in request.topic_data.iter().enumerate() {
        let Ok(topic) = broker.topic(topic_ref(version, data.topic_id, &data.name)) else {
            continue;
        };
        for (partition_index, partition_data) in data.partition_data.iter().enumerate() {
            if !replicas.schema_gate.passes_from_cache(
                &topic,
                partition_data.records.as_deref().unwrap_or_default(),
            ) {
                positions.push(RequestPosition {
                    topic: topic_index,
                    partition: partition_index,
                });
            }
        }
    }
    positions
}

/// Verifies the schema ids of the `unverified` partitions with the schema registry, and returns
/// responses for those that must not be appended. Once the registry has failed to respond, the
/// remaining partitions use only the cache.
pub(super) async fn verify_schema_ids(
    broker: &Broker,
    version: i16,
    request: &ProduceRequest,
    unverified: Vec<RequestPosition>,
) -> SchemaErrors {
    let mut errors = Vec::new();
    let mut is_registry_down = false;
    for position in unverified {
        let Some(data) = request.topic_data.get(position.topic) else {
            continue;
        };
        let Some(partition_data) = data.partition_data.get(position.partition) else {
            continue;
        };
        let Ok(topic) = broker.topic(topic_ref(version, data.topic_id, &data.name)) else {
            continue;
        };

        let validator = &broker.replicas().schema_gate;
        let batches = partition_data.records.as_deref().unwrap_or_default();
        let outcome = if !is_registry_down {
            validator.check(&topic, batches).await
        } else if validator.passes_from_cache(&topic, batches) {
            Ok(())
        } else {
            Err(SchemaCheckError::RegistryUnavailable)
        };

        match outcome {
            Ok(()) => {}
            Err(SchemaCheckError::Rejected(error)) => {
                errors.push((
                    position,
                    append_error_response(partition_data, &PartitionAppendError::from(error)),
                ));
            }
            Err(SchemaCheckError::RegistryUnavailable) => {
                is_registry_down = true;
                // Clients retry this without looking for another leader.
                errors.push((
                    position,
                    error_code_response(partition_data, ErrorCode::NotEnoughReplicas),
                ));
            }
        }
    }
    SchemaErrors(errors)
}
