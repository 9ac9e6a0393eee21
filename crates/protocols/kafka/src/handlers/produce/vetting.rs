//! Schemas in a produce request: the batches for a topic that demands them need ids of its subject.

use broker::schema_gate::Barred;
use broker::{AppendRefusal, Broker, TopicId, TopicRef};
use wire::ErrorCode;
use wire::messages::produce::{PartitionProduceResponse, ProduceRequest};

use super::joining::At;
use super::refusals::{IDS_SINCE, failed, refused};

/// The answers for the partitions whose batches must not be appended.
pub(super) type Refusals = Vec<(At, PartitionProduceResponse)>;

/// The partitions that the registry has to be asked about.
pub(super) fn doubtful(broker: &Broker, version: i16, request: &ProduceRequest) -> Vec<At> {
    let replicas = broker.replicas();
    let mut found = Vec::new();
    if !replicas.topics.may_demand_schemas() {
        return found;
    }

    for (topic_at, data) in request.topic_data.iter().enumerate() {
        let Ok(topic) = broker.topic(named(version, data.topic_id, &data.name)) else { continue };
        for (partition_at, part) in data.partition_data.iter().enumerate() {
            if !replicas.schema_gate.knows(&topic, part.records.as_deref().unwrap_or_default()) {
                found.push((topic_at, partition_at));
            }
        }
    }
    found
}

/// Asks the registry. If it does not answer, the other partitions do not wait for it again.
pub(super) async fn ask(
    broker: &Broker,
    version: i16,
    request: &ProduceRequest,
    doubtful: Vec<At>,
) -> Refusals {
    let mut refusals = Vec::new();
    let mut is_away = false;
    for at in doubtful {
        let Some(data) = request.topic_data.get(at.0) else { continue };
        let Some(part) = data.partition_data.get(at.1) else { continue };
        let Ok(topic) = broker.topic(named(version, data.topic_id, &data.name)) else { continue };
        let replicas = broker.replicas();
        let batches = part.records.as_deref().unwrap_or_default();
        let outcome = match is_away {
            true => {
                replicas.schema_gate.knows(&topic, batches).then_some(()).ok_or(Barred::Unknown)
            }
            false => replicas.schema_gate.check(&topic, batches).await,
        };

        match outcome {
            Ok(()) => {}
            Err(Barred::Refused(error)) => {
                refusals.push((at, refused(part, &AppendRefusal::from(error))));
            }
            Err(Barred::Unknown) => {
                is_away = true;
                // Clients retry this without looking for another leader.
                refusals.push((at, failed(part, ErrorCode::NotEnoughReplicas)));
            }
        }
    }
    refusals
}

pub(super) fn named(version: i16, id: uuid::Uuid, name: &str) -> TopicRef<'_> {
    if version >= IDS_SINCE { TopicRef::Id(TopicId(id)) } else { TopicRef::Name(name) }
}
