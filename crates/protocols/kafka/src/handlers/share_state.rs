//! What the five APIs for the state of share partitions have in common. Brokers send them to each
//! other.

use std::collections::HashSet;

use broker::Broker;
use records::delivery::{QueueState, StateError, StateOperation, StateOutcome};

/// Defines `handle`. The file has two functions: `parse_partition` translates a partition of the
/// request, or returns `None` if it is invalid, and `to_partition_result` translates the state for
/// the response.
macro_rules! handler {
    ($operation:ident: $request:ident => $response:ident, $topic:ident) => {
        /// Runs the operation on the state of each requested share partition, and responds in the
        /// order of the request.
        pub(crate) fn handle(
            server: &std::sync::Arc<crate::server_state::ServerState>,
            context: crate::request_context::RequestContext,
            request: $request,
        ) -> crate::reply::Reply {
            use crate::errors::ApiError;
            use crate::handlers::{
                share_fields::share_partition_id, share_state::run_state_operation,
            };
            use records::delivery::StateOperation;

            let (broker, group) = (server.broker.clone(), request.group_id.deep_copy());
            let topics = request.topics;
            let mut states = Vec::new();
            for topic in &topics {
                for data in &topic.partitions {
                    states.push(parse_partition(
                        QueueState::empty(share_partition_id(topic.topic_id, data.partition)),
                        data,
                    ));
                }
            }
            crate::reply::Reply::later(async move {
                let outcomes =
                    run_state_operation(&broker, &group, StateOperation::$operation, states).await;
                let mut outcomes = outcomes.into_iter();
                let results = topics.iter().map(|topic| {
                    let partitions =
                        topic
                            .partitions
                            .iter()
                            .zip(&mut outcomes)
                            .map(|(data, outcome)| {
                                let mut result = outcome
                                    .as_ref()
                                    .map(to_partition_result)
                                    .unwrap_or_default();
                                result.partition = data.partition;
                                (result.error_code, result.error_message) =
                                    ApiError::response_fields(
                                        outcome
                                            .map(drop)
                                            .map_err(|error| ApiError::from_error(&error)),
                                    );
                                result
                            });
                    $topic {
                        topic_id: topic.topic_id,
                        partitions: partitions.collect(),
                    }
                });
                context.encode_response(&$response {
                    results: results.collect(),
                })
            })
        }
    };
}
pub(super) use handler;

/// Runs `operation` on the share partitions at this node's share coordinator. Rejects all of them
/// if one is invalid (`None`) or named twice, because repeats would multiply the size of the
/// response.
pub(super) async fn run_state_operation(
    broker: &Broker,
    group: &str,
    operation: StateOperation,
    partitions: Vec<Option<QueueState>>,
) -> Vec<StateOutcome> {
    let count = partitions.len();
    let mut seen = HashSet::new();
    let valid: Vec<_> = partitions
        .into_iter()
        .flatten()
        .filter(|state| seen.insert(state.id))
        .collect();
    if valid.len() < count {
        return vec![Err(StateError::Invalid); count];
    }
    broker
        .queues()
        .call_local_coordinator(group, operation, &valid)
        .await
}
