//! AlterPartitionReassignments (45), versions 0 to 1: begins and cancels moves of partitions to
//! other brokers (KIP-455, KIP-860).

use std::sync::Arc;

use broker::admin::{ExecutionMode, Reassign};
use broker::{NewReplicas, NodeId};
use wire::messages::alter_partition_reassignments::{
    AlterPartitionReassignmentsRequest, AlterPartitionReassignmentsResponse,
    ReassignablePartitionResponse, ReassignableTopicResponse,
};

use crate::errors::{HasErrorCode, to_error_message};
use crate::reply::Reply;
use crate::request_context::RequestContext;
use crate::server_state::ServerState;

/// Starts or cancels the reassignment of each requested partition, and returns their results in the
/// order of the request.
pub(crate) fn handle(
    server: &Arc<ServerState>,
    context: RequestContext,
    request: AlterPartitionReassignmentsRequest,
) -> Reply {
    let broker = server.broker.clone();
    let image = broker.image();
    let mut reassignments = Vec::new();
    for topic in &request.topics {
        // An unknown name may have any length, and is not copied for each partition.
        let name = image
            .topic(&topic.name)
            .map_or("", |existing| &existing.name);
        reassignments.extend(topic.partitions.iter().map(|partition| {
            NewReplicas {
                topic: name.to_owned(),
                partition: partition.partition_index,
                replicas: partition
                    .replicas
                    .as_ref()
                    .map(|ids| ids.iter().copied().map(NodeId).collect()),
            }
        }));
    }

    Reply::later(async move {
        let allow_replication_factor_change = request.allow_replication_factor_change;
        let reassign = Reassign {
            partitions: reassignments,
            allow_replication_factor_change,
        };
        let outcome = context
            .execute_one_admin(&broker, reassign, ExecutionMode::Apply)
            .await;
        let error_code = outcome.error_code().number();
        let error_message = outcome.as_ref().err().and_then(to_error_message);

        // The Java client reports a top-level error only for the partitions in the response, so
        // repeat it for each.
        let top_level_errors = std::iter::repeat((error_code, error_message.clone()));
        let results = outcome.unwrap_or_default().into_iter();
        let mut results = results
            .map(|result| {
                (
                    result.error_code().number(),
                    result.as_ref().err().and_then(to_error_message),
                )
            })
            .chain(top_level_errors);
        let responses = request.topics.into_iter().map(|topic| {
            let partitions = topic.partitions.iter().zip(&mut results).map(
                |(partition, (error_code, error_message))| ReassignablePartitionResponse {
                    partition_index: partition.partition_index,
                    error_code,
                    error_message,
                },
            );
            ReassignableTopicResponse {
                name: topic.name,
                partitions: partitions.collect(),
            }
        });

        context.encode_response(&AlterPartitionReassignmentsResponse {
            allow_replication_factor_change,
            error_code,
            error_message,
            responses: responses.collect(),
            ..Default::default()
        })
    })
}
