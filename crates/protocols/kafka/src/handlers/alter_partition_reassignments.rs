//! AlterPartitionReassignments (45), versions 0 to 1: begins and cancels moves of partitions to other brokers
//! (KIP-455, KIP-860).

use std::sync::Arc;

use broker::admin::{Mode, Reassign};
use broker::{NewReplicas, NodeId};
use wire::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};

use crate::answer::Reply;
use crate::call::Call;
use crate::errors::{HasErrorCode, text};
use crate::shared::Shared;

/// Starts or cancels the reassignment of each requested partition, and answers for each in the order of the request.
pub(crate) fn handle(
    shared: &Arc<Shared>,
    call: Call,
    request: AlterPartitionReassignmentsRequest,
) -> Reply {
    let broker = shared.broker.clone();
    let image = broker.image();
    let mut requested = Vec::new();
    for topic in &request.topics {
        // An unknown name may have any length, and is not copied for each partition.
        let name = image.topic(&topic.name).map_or("", |known| &known.name);
        requested.extend(topic.partitions.iter().map(|asked| NewReplicas {
            topic: name.to_owned(),
            partition: asked.partition_index,
            replicas: asked.replicas.as_ref().map(|all| all.iter().copied().map(NodeId).collect()),
        }));
    }

    Reply::later(async move {
        let allow_replication_factor_change = request.allow_replication_factor_change;
        let moves =
            Reassign { partitions: requested, may_change_factor: allow_replication_factor_change };
        let outcome = call.execute_one(&broker, moves, Mode::Apply).await;
        let error_code = outcome.code().number();
        let error_message = outcome.as_ref().err().and_then(text);

        // The Java client reports a top-level error only for the partitions in the response, so repeat it for each.
        let failed = std::iter::repeat((error_code, error_message.clone()));
        let answers = outcome.unwrap_or_default().into_iter();
        let mut answers = answers
            .map(|answer| (answer.code().number(), answer.as_ref().err().and_then(text)))
            .chain(failed);
        let responses = request.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().zip(&mut answers).map(
                |(asked, (error_code, error_message))| ReassignablePartitionResponse {
                    partition_index: asked.partition_index,
                    error_code,
                    error_message,
                },
            );
            ReassignableTopicResponse { name: topic.name, partitions: partitions.collect() }
        });

        call.answer(&AlterPartitionReassignmentsResponse {
            allow_replication_factor_change,
            error_code,
            error_message,
            responses: responses.collect(),
            ..Default::default()
        })
    })
}
