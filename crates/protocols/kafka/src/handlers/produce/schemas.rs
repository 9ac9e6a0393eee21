//! Schema validation in a produce request: on a topic that demands schemas, records must have schema ids of the topic's subject.

use broker::schema_gate::SchemaRefusal;
use broker::{AppendRefusal, Broker};
use wire::ErrorCode;
use wire::messages::produce::{PartitionProduceResponse, ProduceRequest};

use super::position::{Position, topic_ref};
use super::refusals::{failed, refused};

/// The responses for the partitions whose batches must not be appended, sorted by position.
#[derive(Default)]
pub(super) struct Refusals(Vec<(Position, PartitionProduceResponse)>);

impl Refusals {
    /// The response for the partition at `position`, if its batches are refused.
    pub(super) fn of(&self, position: Position) -> Option<&PartitionProduceResponse> {
        let index = self.0.binary_search_by_key(&position, |(at, _)| *at).ok()?;
        self.0.get(index).map(|(_, response)| response)
    }
}

/// The partitions with schema ids that the registry has to be asked about.
pub(super) fn unverified(broker: &Broker, version: i16, request: &ProduceRequest) -> Vec<Position> {
    let replicas = broker.replicas();
    let mut positions = Vec::new();
    if !replicas.topics.may_demand_schemas() {
        return positions;
    }

    for (topic_at, data) in request.topic_data.iter().enumerate() {
        let Ok(topic) = broker.topic(topic_ref(version, data.topic_id, &data.name)) else {
            continue;
        };
        for (partition_at, part) in data.partition_data.iter().enumerate() {
            if !replicas.schema_gate.knows(&topic, part.records.as_deref().unwrap_or_default()) {
                positions.push(Position { topic: topic_at, partition: partition_at });
            }
        }
    }
    positions
}

/// Asks the registry about each partition. If it does not answer, the remaining partitions do not wait for it again.
pub(super) async fn verify(
    broker: &Broker,
    version: i16,
    request: &ProduceRequest,
    unverified: Vec<Position>,
) -> Refusals {
    let mut refusals = Vec::new();
    let mut is_registry_down = false;
    for at in unverified {
        let Some(data) = request.topic_data.get(at.topic) else { continue };
        let Some(part) = data.partition_data.get(at.partition) else { continue };
        let Ok(topic) = broker.topic(topic_ref(version, data.topic_id, &data.name)) else {
            continue;
        };

        let gate = &broker.replicas().schema_gate;
        let batches = part.records.as_deref().unwrap_or_default();
        let outcome = if !is_registry_down {
            gate.check(&topic, batches).await
        } else if gate.knows(&topic, batches) {
            Ok(())
        } else {
            Err(SchemaRefusal::Unknown)
        };

        match outcome {
            Ok(()) => {}
            Err(SchemaRefusal::Refused(error)) => {
                refusals.push((at, refused(part, &AppendRefusal::from(error))));
            }
            Err(SchemaRefusal::Unknown) => {
                is_registry_down = true;
                // Clients retry this without looking for another leader.
                refusals.push((at, failed(part, ErrorCode::NotEnoughReplicas)));
            }
        }
    }
    Refusals(refusals)
}
